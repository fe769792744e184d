//! Uploads what the partitions of a core have gained: blocks of all of them, in few objects.

use crate::{
    local::{compute, open, unavailable},
    messages::{Encoded, Reply, Upload, Uploaded},
};
use bytes::Bytes;
use futures_lite::future::{or, zip};
use millpond_batch::Header;
use millpond_node::Core;
use millpond_partition::Partition;
use millpond_repository::{Arrival, Block, Cipher, Extent, Generation, ObjectId, Result};
use millpond_runtime::{GroupId, Nanos, Offset, Rt, SchedulingClass, rt::timeout};
use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Size at which a block ends, before compression.
const BLOCK_BYTES: usize = 1 << 20;
/// Size at which an object ends. One is filled while the one before is sent.
const OBJECT_BYTES: usize = 8 << 20;
/// The time for the generations that restores depend on, and then for those that still catch up.
const LIVE_NS: Nanos = 10_000_000_000;
const CATCH_UP_NS: Nanos = 2_000_000_000;
/// How long a call waits for the result.
const RESULT_WAIT: Duration = Duration::from_millis(200);

/// The latest upload of a core. Replacing it ends its task.
#[derive(Default)]
struct Uploads {
    latest: RefCell<Option<(u64, watch::Receiver<Option<Reply>>)>>,
    /// Differs with each start of the node.
    start: OnceCell<u64>,
}

/// Begins the upload with this id, unless it has begun. Returns its result if that comes soon.
/// `cut` is the session and the number of the cut.
pub(crate) async fn poll(
    core: &Rc<Core>,
    id: u64,
    cut: (u64, u64),
    mut tasks: Vec<Upload>,
) -> Reply {
    let uploads = core.extensions.get::<Uploads>();
    let known = uploads.latest.borrow().clone().filter(|(known, _)| *known == id);
    tasks.retain(|task| core.partition(task.mark.group).is_some());
    let mut result = match known {
        Some((_, result)) => result,
        None if tasks.is_empty() => return Reply::default(),
        None => {
            let ((done, result), core) = (watch::channel(None), Rc::clone(core));
            uploads.latest.replace(Some((id, result.clone())));
            core.rt.clone().spawn("upload", SchedulingClass::Background, async move {
                let work = async {
                    done.send_replace(Some(match Box::pin(upload(&core, cut, tasks)).await {
                        Ok(uploaded) => Reply { uploaded, ..Reply::default() },
                        Err(error) => {
                            Reply { problem: Some(error.to_string()), ..Reply::default() }
                        }
                    }));
                };
                or(work, done.closed()).await;
            });
            result
        }
    };
    let _ = timeout(&core.rt, RESULT_WAIT, result.wait_for(Option::is_some)).await;
    result.borrow().clone().unwrap_or(Reply { is_uploading: true, ..Reply::default() })
}

async fn upload(
    core: &Core,
    (session, cut): (u64, u64),
    mut tasks: Vec<Upload>,
) -> Result<Vec<Uploaded>> {
    // With other settings, the objects would go to another repository than the cut.
    let settings = core.catalog.borrow().backup().filter(|it| it.session == session).cloned();
    let settings = settings.ok_or_else(|| unavailable("a node lags behind the catalog"))?;
    let repository = open(core, &settings.location).await?;
    tasks.sort_by_key(|it| (it.head.0.first_point == 0, it.mark.end.saturating_sub(it.head.0.end)));
    let mut packer = Packer {
        core,
        cipher: Arc::clone(&repository.cipher),
        cut,
        arrivals: arrivals(core),
        tasks: tasks.into(),
        live_until: core.rt.mono() + LIVE_NS,
        catch_up_until: None,
        uploaded: Vec::new(),
    };
    let mut names = Vec::new();
    let write_all = async {
        let mut next = packer.fill().await?;
        while let Some((object, contents)) = next {
            let name = object.name();
            let (written, filled) =
                zip(repository.write_object(&name, contents), packer.fill()).await;
            next = written.and(filled)?;
            names.push(name);
        }
        Ok(())
    };
    if let Err(error) = write_all.await {
        // No cut will name them, and each further attempt would leave more in a full repository.
        for name in names {
            repository.objects.delete(&name).await?;
        }
        return Err(error);
    }
    Ok(packer.uploaded)
}

/// The times of arrival, by the log, the offset and the leader's epoch of a batch.
type Arrivals = BTreeMap<(GroupId, u64, i32), i64>;

fn arrivals(core: &Core) -> Arrivals {
    let mut all = Arrivals::new();
    core.backup.retain_arrivals(|new| {
        all.insert((new.group, new.offset.0, new.epoch), new.ms);
        true
    });
    all
}

/// Turns tasks into objects.
struct Packer<'a> {
    core: &'a Core,
    cipher: Arc<Cipher>,
    cut: u64,
    arrivals: Arrivals,
    /// The first one is under way.
    tasks: VecDeque<Upload>,
    live_until: Nanos,
    catch_up_until: Option<Nanos>,
    uploaded: Vec<Uploaded>,
}

/// The result of reading a log.
enum Read {
    Block(Block),
    /// The task is done, or this replica cannot continue it now.
    End,
    Broken,
}

impl Packer<'_> {
    /// Returns the next object; `None` if no task is left.
    async fn fill(&mut self) -> Result<Option<(ObjectId, Bytes)>> {
        let mut object = ObjectId { cut: self.cut, nonce: self.core.rt.rand(), bytes: 0 };
        let (mut contents, first_ended) = (Vec::new(), self.uploaded.len());
        while contents.len() < OBJECT_BYTES
            && let Some(mut task) = self.tasks.pop_front()
        {
            match self.read(&mut task).await {
                Read::Block(block) => {
                    let (cipher, &Block { sequence, cut, time_ms, start, end, .. }) =
                        (Arc::clone(&self.cipher), &block);
                    let bytes = block.batches.iter().map(Bytes::len).sum();
                    let frame = compute(&self.core.rt, bytes, move || cipher.seal(&block)).await?;
                    let (head, at) = (&mut task.head.0, contents.len() as u64);
                    contents.extend_from_slice(&frame);
                    let before = head.extents.pop_if(|last| last.object == object);
                    let (at, first_block) =
                        before.map_or((at, sequence), |it| (it.at, it.first_block));
                    let (bytes, end_block) = (contents.len() as u64 - at, sequence + 1);
                    head.extents.push(Extent {
                        object,
                        at,
                        bytes,
                        first_block,
                        end_block,
                        cut,
                        time_ms,
                        start,
                        end,
                        level: 0,
                    });
                    (head.start, head.end, head.end_block) = (start, end, end_block);
                    self.tasks.push_front(task);
                }
                end => self
                    .uploaded
                    .push(Uploaded { change: task.head, is_broken: matches!(end, Read::Broken) }),
            }
        }
        let (unsized_object, ended) = (object, self.uploaded[first_ended..].iter_mut());
        object.bytes = contents.len() as u64;
        let heads =
            ended.map(|it| &mut it.change).chain(self.tasks.front_mut().map(|it| &mut it.head));
        for last in heads.filter_map(|Encoded(head)| head.extents.last_mut()) {
            if last.object == unsized_object {
                last.object = object;
            }
        }
        Ok((!contents.is_empty()).then(|| (object, contents.into())))
    }

    fn has_time(&mut self, head: &Generation) -> bool {
        let now = self.core.rt.mono();
        match head.first_point {
            0 => now < *self.catch_up_until.get_or_insert(now + CATCH_UP_NS),
            _ => now < self.live_until,
        }
    }

    async fn read(&mut self, Upload { head: Encoded(head), mark, after_ms }: &mut Upload) -> Read {
        let (group, from) = (mark.group, Offset(head.end));
        let has_work = head.end < mark.end || head.start < mark.start;
        let Some(partition) =
            self.core.partition(group).filter(|_| has_work && self.has_time(head))
        else {
            return Read::End;
        };
        if head.first_point == 0 && !partition.log.is_pinned_before(group, from.plus(1)) {
            partition.log.pin(group, from);
        }
        let (mut batches, mut end) = (Vec::new(), head.end);
        if head.end < mark.end {
            let read = partition.read(from, BLOCK_BYTES, true, false).await;
            if !self.continues(&partition, head) {
                return Read::Broken;
            }
            let Some(read) = read.ok().filter(|read| read.next > from) else { return Read::End };
            (batches, end) = (read.batches, read.next.0.min(mark.end));
            batches.retain(|batch| Header::parse(batch).is_ok_and(|it| it.base_offset < mark.end));
        }
        let known = batches.iter().filter_map(|batch| {
            let Header { base_offset: offset, leader_epoch, .. } = Header::parse(batch).ok()?;
            Some(Arrival { offset, ms: *self.arrivals.get(&(group, offset, leader_epoch))? })
        });
        let implied = after_ms.take().map(|ms| Arrival { offset: head.end, ms });
        let trim = self.core.backup.trims.borrow().get(&group).copied();
        Read::Block(Block {
            start_ms: trim
                .filter(|(start, _)| start.0 == mark.start)
                .map_or(mark.time_ms, |it| it.1.min(mark.time_ms)),
            group: group.0,
            generation: head.number,
            sequence: head.end_block,
            cut: self.cut,
            time_ms: mark.time_ms,
            start: mark.start,
            end,
            arrivals: implied.into_iter().chain(known).collect(),
            batches,
        })
    }

    /// Returns whether what was just read from a log continues its generation.
    ///
    /// A generation that catches up may read compacted records. It then restores only later times,
    /// and must come from one state of one replica: another may have removed a tombstone whose
    /// value the generation has.
    fn continues(&self, partition: &Partition, head: &mut Generation) -> bool {
        let (log, group, rt) = (&partition.log, partition.group, &self.core.rt);
        let start = *self.core.extensions.get::<Uploads>().start.get_or_init(|| rt.rand());
        let replica =
            start ^ log.pin_breaches(group) ^ u64::from(log.installs(group).unwrap_or(0)) << 32;
        let is_same =
            std::mem::replace(&mut head.replica, replica) == replica || head.end_block == 0;
        if log.start_offset(group) > Some(Offset(head.end)) {
            return false;
        } else if log.compacted_end(group).0 <= head.end {
            return true;
        } else if head.first_point > 0 {
            return false;
        }
        head.since_ms = self.core.cluster_time().ms();
        head.compacted_end = log.compacted_end(group).0;
        is_same
    }
}
