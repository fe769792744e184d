//! Appends the batches of another log at the offsets that they have there ([`Import`]).
//!
//! Offsets without a record are taken by empty batches, as after compaction. The end of the log shows
//! how far it is imported, so a request can be repeated, also at another leader.

use crate::{core::Core, produce::Outcome};
use bytes::BytesMut;
use millpond_batch::{Header, Rules};
use millpond_log::{DiskUse, LogError};
use millpond_partition::{CAPACITY_WAIT, NodeError, Partition, Produced, empty_batch};
use millpond_runtime::{GroupId, Offset, Rt, SchedulingClass, Term};
use millpond_wire::messages::Import;
use std::rc::Rc;

/// The most offsets that one request covers. It bounds the number of empty batches.
const OFFSETS_MAX: u64 = 1 << 44;

/// Appends the batches of a request, on the core that leads its partition. The outcome is ready once
/// they are committed.
pub async fn import(core: &Rc<Core>, request: Import, batches: BytesMut) -> Outcome {
    let route = core.route(&request.topic);
    let place = route.as_ref().and_then(|route| route.partitions.get(request.partition as usize));
    let Some(place) = place else {
        return Outcome::Done(Err(NodeError::unknown_partition(&request.topic, request.partition)));
    };
    let (group, owner) = (place.group, place.core);
    let appended = if route.as_ref().is_some_and(|route| route.stream.is_some()) {
        Err(rejected("the topic is replicated to other regions"))
    } else if place.is_local {
        let work = move |core| append_all(core, group, request, batches);
        core.at(owner, work).await.unwrap_or_else(|stopped| Err(stopped.into()))
    } else {
        Err(NodeError::not_leader(core.remote_leader(group)))
    };
    appended.map_or_else(
        |error| Outcome::Done(Err(core.catalog.with_leader_address(error, group))),
        Outcome::Forwarded,
    )
}

fn rejected(reason: impl Into<String>) -> NodeError {
    NodeError::BatchRejected { reason: reason.into(), advice: "see `millpond migrate status`" }
}

type Committed = tokio::sync::oneshot::Receiver<crate::core::append_queues::Appended>;

async fn append_all(
    core: Rc<Core>,
    group: GroupId,
    Import { from, to, .. }: Import,
    mut batches: BytesMut,
) -> Result<Committed, NodeError> {
    let partition = core.partition(group).ok_or(LogError::UnknownGroup { group })?;
    let writer = Writer { term: partition.serves()?, core: Rc::clone(&core), partition };
    writer.check_current()?;
    let end = writer.end()?;
    if from > end || !(from..=from + OFFSETS_MAX).contains(&to) {
        return Err(rejected(format!("the log ends at {end}, so it cannot take {from}..{to}")));
    }
    while !batches.is_empty() {
        let len = Header::parse(&batches).map_err(NodeError::InvalidBatch)?.batch_len;
        // The copy keeps the log from holding on to the whole request.
        let mut batch = BytesMut::from(&batches.split_to(len.min(batches.len()))[..]);
        let rules = Rules { is_import: true, ..Rules::ANY };
        let header = core.validator.validate_by(&core.rt, rules, &mut batch).await?;
        if header.base_offset >= to || header.next_offset() > to {
            return Err(rejected(format!("a batch ends after the offset {to}")));
        }
        writer.extend_to(header.base_offset).await?;
        writer.put(batch, header).await?;
    }
    writer.extend_to(to).await?;
    let (reply, committed) = tokio::sync::oneshot::channel();
    core.rt.spawn("commit an import", SchedulingClass::Serve, async move {
        let done = writer.wait_committed(Offset(from), Offset(to)).await;
        // The connection may have been closed.
        let _ = reply.send(done.map(millpond_partition::Pending::confirmed));
    });
    Ok(committed)
}

/// Appends to a partition in one term.
struct Writer {
    core: Rc<Core>,
    partition: Rc<Partition>,
    term: Term,
}

impl Writer {
    fn end(&self) -> Result<u64, NodeError> {
        Ok(self.partition.state()?.end_offset.0)
    }

    fn check_current(&self) -> Result<(), NodeError> {
        if self.partition.serves()? != self.term {
            Err(NodeError::LeadershipUnconfirmed)
        } else if self.partition.is_import_only() {
            Ok(())
        } else {
            Err(rejected("the topic takes no imports: it lacks the setting import.only"))
        }
    }

    /// Waits until the log has capacity. Another request may append meanwhile.
    async fn wait_turn(&self) -> Result<(), NodeError> {
        self.core.rt.yield_if_needed().await;
        if !self.partition.log.admits() {
            self.partition.log.wait_turn(CAPACITY_WAIT).await;
        }
        self.check_current()
    }

    async fn extend_to(&self, offset: u64) -> Result<(), NodeError> {
        while self.end()? < offset {
            self.wait_turn().await?;
            if let missing @ 1.. = offset.saturating_sub(self.end()?) {
                let batch = empty_batch(missing);
                let header = Header::parse(&batch).map_err(NodeError::InvalidBatch)?;
                self.append(batch, header)?;
            }
        }
        Ok(())
    }

    /// Appends a batch at its base offset, unless the log has it.
    async fn put(&self, batch: BytesMut, header: Header) -> Result<(), NodeError> {
        self.wait_turn().await?;
        match self.end()? {
            end if end == header.base_offset => self.append(batch, header),
            end if end >= header.next_offset() => Ok(()),
            end => Err(rejected(format!("the log ends at {end}, which is within a batch"))),
        }
    }

    fn append(&self, batch: BytesMut, header: Header) -> Result<(), NodeError> {
        let (partition, now_ms) = (&self.partition, self.core.record_ms());
        let appended = partition.append_unchanged(batch, header, now_ms, DiskUse::Normal)?;
        self.core.note_append(partition, &header, appended.result().base_offset);
        Ok(())
    }

    async fn wait_committed(&self, from: Offset, to: Offset) -> Result<Produced, NodeError> {
        self.partition.wait_high_watermark(to).await?;
        self.check_current()?;
        let start_offset = self.partition.state()?.start_offset;
        Ok(Produced { base_offset: from, duplicate: false, append_time_ms: None, start_offset })
    }
}
