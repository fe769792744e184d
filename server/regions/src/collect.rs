//! Writes a cut: reads what the logs have gained, and appends it to the journal in parts.
//!
//! The changes of all shards are merged by commit time, so that a part can end between any two
//! transactions. Another region applies each part as one transaction.

use crate::{
    barrier::Passed,
    journal::{Checkpoint, PART_BYTES, Part, Position},
    logs::{Covered, Kind, Member, is_copy},
    messages::{Address, GroupPosition, Mark, Piece, Result},
    worker::Worker,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_bson::Document;
use millpond_coordinator::CommittedOffset;
use millpond_metadata::{
    catalog::{Catalog, OFFSETS, PROJECTIONS, regions::Stream},
    security::fingerprint,
};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, Offset, Rt};
use millpond_shard::{CommitTime, record::ChangeKind, shipping::Shipped};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The logs that are read at once.
const READS: usize = 16;

/// Where a journal stands in the logs of its region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Positions {
    audience: u64,
    all: BTreeMap<GroupId, Position>,
}

impl Positions {
    pub(crate) fn apply(&mut self, moved: Checkpoint) {
        self.audience = moved.audience;
        self.all.extend(moved.positions);
    }

    /// Returns all positions, after forgetting those of logs that no longer exist.
    pub(crate) fn checkpoint(&mut self, catalog: &Catalog) -> Checkpoint {
        self.all.retain(|group, _| catalog.partition_of(*group).is_some());
        let positions = self.all.clone().into_iter().collect();
        Checkpoint { audience: self.audience, positions, backlog: Vec::new() }
    }

    /// Returns the position in a log; `None` if the journal has nothing of it yet.
    fn known(&self, log: &Covered) -> Option<Position> {
        let epoch = log.member().map_or(0, |member| member.epoch);
        self.all.get(&log.group).copied().filter(|it| it.epoch == epoch)
    }

    /// Returns the position from which the journal continues in a log that now has this mark.
    pub(crate) fn of(&self, log: &Covered, mark: &Mark) -> Position {
        let (epoch, start) = log.member().map_or((0, Some(Offset(0))), |it| (it.epoch, it.start));
        let (stable, next) = start.map_or((mark.stable, mark.end), |start| (start, start));
        self.known(log).unwrap_or(Position { epoch, start: Offset(0), stable, next })
    }

    /// Returns what a cut with these marks changes.
    pub(crate) fn moved_by(&self, catalog: &Catalog, passed: &Passed) -> Option<Checkpoint> {
        let moved = passed.logs.iter().filter_map(|log| {
            let (epoch, mark) = (log.member().map_or(0, |it| it.epoch), passed.marks[&log.group]);
            let new = Position { epoch, start: mark.start, stable: mark.stable, next: mark.end };
            (self.known(log) != Some(new)).then_some((log.group, new))
        });
        let moved = Checkpoint {
            audience: audience_of(catalog),
            positions: moved.collect(),
            backlog: Vec::new(),
        };
        (!moved.positions.is_empty() || moved.audience != self.audience).then_some(moved)
    }
}

/// Returns a number that changes whenever a region may lack offsets or progress that it needs.
fn audience_of(catalog: &Catalog) -> u64 {
    let map = &catalog.regions().map;
    let streams = Vec::from_iter(map.streams.values().map(|it| (it.id, it.lacking.keys())));
    u64::from_le_bytes(fingerprint(&format!("{streams:?}")))
}

/// Returns the prefixes that the progress of a projection has if one of these holds its results.
pub(crate) fn progress_prefixes<'a>(
    catalog: &Catalog,
    members: impl Iterator<Item = &'a Member>,
) -> BTreeSet<String> {
    let collections =
        members.filter_map(|it| catalog.topic(&it.address.topic)?.collection.as_ref());
    collections.map(|it| format!("{:032x}", u128::from_be_bytes(it.uuid))).collect()
}

/// Decodes the value of a record of [`PROJECTIONS`], if it is a progress with one of the prefixes.
pub(crate) fn progress_in(value: &Bytes, prefixes: &BTreeSet<String>) -> Option<Document> {
    let document = Document::from_bytes(value.clone()).ok()?;
    prefixes.contains(document.get("_id")?.as_str()?.split_once('/')?.0).then(|| document.clone())
}

/// A cut that is being written.
struct Writer<'a> {
    worker: &'a Worker,
    first: Offset,
    part: Part,
    /// The size of `part`.
    bytes: usize,
    counts: BTreeMap<u64, u64>,
}

/// The changes of one shard that are not in a part yet.
struct Feed<'a> {
    group: GroupId,
    member: &'a Member,
    left: Range<Offset>,
    /// All changes in `left` commit after this time.
    closed: CommitTime,
    /// The offsets of the changes that are read, and wait for their turn.
    waiting: BTreeSet<Offset>,
    /// The highest offset that is in a part.
    taken: Offset,
    /// Whether a record has changed the indexes.
    has_indexes: bool,
}

/// Changes by their commit times, the indexes of their feeds, and their offsets. Each has whether
/// it belongs to a transaction.
type Queue = BTreeMap<(CommitTime, usize, Offset), (Shipped, bool)>;

impl Worker {
    /// Appends the cut from `positions` to `passed`, which makes these changes to them. Returns the
    /// number of records of each stream.
    pub(crate) async fn write_cut(
        &self,
        positions: &Positions,
        passed: &Passed,
        moved: Checkpoint,
    ) -> Result<BTreeMap<u64, u64>> {
        let range = |log: &Covered| {
            let mark = &passed.marks[&log.group];
            positions.of(log, mark).next..mark.end
        };
        let members = || passed.logs.iter().filter_map(|log| Some((log, log.member()?)));
        let mut part = Part { version: passed.version, ..Part::default() };
        for (_, member) in members().filter(|(log, _)| positions.known(log).is_none()) {
            let catalog = self.core.catalog.borrow();
            let after =
                catalog.regions().map.streams.get(&member.address.topic).map(|it| &it.after);
            part.after.extend(after.into_iter().flatten().map(|(id, end)| (*id, Offset(*end))));
        }
        part.after = BTreeSet::from_iter(part.after).into_iter().collect();
        let first = self.partition.state()?.end_offset;
        let mut writer = Writer { worker: self, first, part, bytes: 0, counts: BTreeMap::new() };

        let shards = members().filter(|(log, it)| it.is_shard && !range(log).is_empty());
        let feed = |(log, member): (&Covered, _)| {
            let (group, left, closed) = (log.group, range(log), CommitTime::default());
            Feed {
                group,
                member,
                left,
                closed,
                waiting: BTreeSet::new(),
                taken: Offset(0),
                has_indexes: false,
            }
        };
        let mut feeds = Vec::from_iter(shards.map(feed));
        writer.add_changes(&mut feeds).await?;
        // The first shard of a collection changes its indexes last.
        let changed = feeds.iter().filter(|it| it.has_indexes).map(|it| it.member);
        let new = members().filter(|(log, _)| positions.known(log).is_none()).map(|it| it.1);
        let firsts = changed.chain(new).filter(|it| it.is_shard && it.address.number == 0);
        writer.add_indexes(firsts.map(|it| &it.address).collect()).await?;

        let has_moved = BTreeSet::from_iter(moved.positions.iter().map(|(group, _)| *group));
        let topics = members().filter(|(log, it)| !it.is_shard && has_moved.contains(&log.group));
        writer
            .add_pieces(topics.map(|(log, it)| (log.group, &it.address, range(log))).collect())
            .await?;

        let is_repeated = moved.audience != positions.audience;
        for log in &passed.logs {
            let Range { start, end } = range(log);
            let offsets = if is_repeated { Offset(0) } else { start }..end;
            match log.kind {
                _ if offsets.is_empty() => {}
                Kind::Companion(OFFSETS) => {
                    writer.add_offsets(log.group, offsets, is_repeated).await?
                }
                Kind::Companion(PROJECTIONS) => {
                    let prefixes =
                        progress_prefixes(&self.core.catalog.borrow(), members().map(|it| it.1));
                    writer.add_progress(log.group, offsets, &prefixes).await?;
                }
                _ => {}
            }
        }
        writer.part.moved = Some(moved);
        writer.part.counts = writer.counts.clone().into_iter().collect();
        writer.flush().await.map(|()| writer.counts)
    }
}

impl Writer<'_> {
    async fn flush(&mut self) -> Result<()> {
        let next = Part { version: self.part.version, ..Part::default() };
        self.bytes = 0;
        self.worker.append_part(self.first, &std::mem::replace(&mut self.part, next)).await
    }

    /// Counts an addition to the part, and appends that once it is full.
    async fn grow(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes >= PART_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn add_changes(&mut self, feeds: &mut [Feed<'_>]) -> Result<()> {
        let (mut queue, mut transaction) = (Queue::new(), Pending::default());
        loop {
            // The feeds with the earliest time hold all others back.
            let closed = feeds.iter().filter(|it| !it.left.is_empty()).map(|it| it.closed).min();
            let limit = closed.map_or(CommitTime::END, CommitTime::next);
            while let Some(entry) = queue.first_entry().filter(|it| it.key().0 <= limit) {
                let ((time, index, offset), change) = entry.remove_entry();
                if time != transaction.time {
                    self.end_transaction(&mut transaction, feeds).await?;
                }
                let feed = &mut feeds[index];
                feed.waiting.remove(&offset);
                feed.taken = feed.taken.max(offset);
                transaction.add(time, index, change);
                if transaction.bytes >= PART_BYTES {
                    self.continue_transaction(&mut transaction, feeds).await?;
                }
            }
            let Some(closed) = closed else {
                return self.end_transaction(&mut transaction, feeds).await;
            };
            let slowest = feeds
                .iter_mut()
                .enumerate()
                .filter(|(_, it)| !it.left.is_empty() && it.closed == closed);
            let reads = slowest.take(READS).map(|(index, feed)| feed.read(self.worker, index));
            queue.extend(try_join_all(&self.worker.core.rt, reads).await?.into_iter().flatten());
        }
    }

    /// Moves the changes of one commit time into the part.
    fn take(&mut self, transaction: &mut Pending, feeds: &[Feed<'_>]) {
        self.bytes += std::mem::take(&mut transaction.bytes);
        for (index, (change, is_transactional)) in transaction.changes.drain(..) {
            let (address, all) = (&feeds[index].member.address, &mut self.part.changes);
            self.part.has_transactions |= is_transactional;
            *self.counts.entry(address.stream).or_default() += 1;
            match all.iter_mut().find(|(known, _)| known == address) {
                Some((_, changes)) => changes.push(change),
                None => all.push((address.clone(), vec![change])),
            }
        }
    }

    /// Gives a large transaction parts of its own.
    async fn continue_transaction(
        &mut self,
        transaction: &mut Pending,
        feeds: &[Feed<'_>],
    ) -> Result<()> {
        if self.bytes > 0 {
            self.flush().await?;
        }
        self.take(transaction, feeds);
        (self.part.is_continued, transaction.is_large) = (true, true);
        self.flush().await
    }

    async fn end_transaction(
        &mut self,
        transaction: &mut Pending,
        feeds: &[Feed<'_>],
    ) -> Result<()> {
        self.take(transaction, feeds);
        // A change stream that moves to another region relies on the order of each log.
        let keeps_order =
            || feeds.iter().all(|it| it.waiting.first().is_none_or(|next| *next >= it.taken));
        if std::mem::take(&mut transaction.is_large)
            || self.bytes >= PART_BYTES && (keeps_order() || self.bytes >= 4 * PART_BYTES)
        {
            return self.flush().await;
        }
        self.worker.core.rt.yield_if_needed().await;
        Ok(())
    }

    async fn add_indexes(&mut self, firsts: BTreeSet<&Address>) -> Result<()> {
        let Worker { core, regions, .. } = self.worker;
        let read = async |first: &Address| {
            Result::<_>::Ok((first.clone(), regions.index_specs(&first.topic).await?))
        };
        for (first, specs) in try_join_all(&core.rt, firsts.into_iter().map(read)).await? {
            let bytes = 64 + specs.iter().map(Document::byte_len).sum::<usize>();
            self.part.indexes.push((first, specs));
            self.grow(bytes).await?;
        }
        Ok(())
    }

    async fn add_pieces(
        &mut self,
        mut left: Vec<(GroupId, &Address, Range<Offset>)>,
    ) -> Result<()> {
        let (regions, rt) = (&self.worker.regions, &self.worker.core.rt);
        while !left.is_empty() {
            let mut some = left.split_off(left.len().saturating_sub(READS));
            let reads =
                some.iter_mut().map(|(group, _, offsets)| regions.read_piece(*group, offsets));
            let pieces: Vec<Piece> = try_join_all(rt, reads).await?;
            for ((_, address, _), piece) in some.iter().zip(pieces) {
                let headers = piece.batches.iter().filter_map(|batch| Header::parse(batch).ok());
                let count = headers.filter(|it| !it.is_control()).map(|it| u64::from(it.count));
                *self.counts.entry(address.stream).or_default() += count.sum::<u64>();
                let bytes = 64 + piece.batches.iter().map(Bytes::len).sum::<usize>();
                self.part.pieces.push(((*address).clone(), piece));
                self.grow(bytes).await?;
            }
            left.extend(some.into_iter().filter(|(_, _, offsets)| !offsets.is_empty()));
        }
        Ok(())
    }

    /// Adds the offsets in replicated topics that were committed here; with `all`, also the others.
    async fn add_offsets(
        &mut self,
        group: GroupId,
        offsets: Range<Offset>,
        all: bool,
    ) -> Result<()> {
        let (core, me) = (&self.worker.core, self.worker.role.me);
        for (key, value) in self.worker.regions.last_values(group, offsets).await? {
            let found = CommittedOffset::read(&key, value.as_deref());
            let found = found
                .filter(|(it, id)| core.catalog.is_replicated(*id) && (all || !it.is_imported));
            let Some(mut offset) = found.map(|(it, _)| GroupPosition::from(it)) else { continue };
            let of = |it: &Stream| (it.id, it.author());
            let stream = core.catalog.borrow().regions().map.streams.get(&offset.topic).map(of);
            let Some((stream, home)) = stream else { continue };
            (offset.stream, offset.producer_id) =
                (stream, offset.producer_id.filter(|_| home == Some(me)));
            self.part.offsets.push(offset);
            self.grow(key.len() + value.map_or(0, |it| it.len())).await?;
        }
        Ok(())
    }

    async fn add_progress(
        &mut self,
        group: GroupId,
        offsets: Range<Offset>,
        prefixes: &BTreeSet<String>,
    ) -> Result<()> {
        let last = self.worker.regions.last_values(group, offsets).await?;
        for progress in last.values().flatten().filter_map(|it| progress_in(it, prefixes)) {
            let bytes = progress.byte_len();
            self.part.progress.push(progress);
            self.grow(bytes).await?;
        }
        Ok(())
    }
}

/// The changes of one commit time that are not in a part yet.
#[derive(Default)]
struct Pending {
    time: CommitTime,
    changes: Vec<(usize, (Shipped, bool))>,
    bytes: usize,
    /// Whether earlier ones are in parts of their own.
    is_large: bool,
}

impl Pending {
    fn add(&mut self, time: CommitTime, feed: usize, change: (Shipped, bool)) {
        (self.time, self.bytes) = (time, self.bytes + change.0.bytes());
        self.changes.push((feed, change));
    }
}

impl Feed<'_> {
    async fn read(&mut self, worker: &Worker, index: usize) -> Result<Queue> {
        let (mut queue, stream) = (Queue::new(), self.member.address.stream);
        for (offset, change) in worker.regions.read_changes(self.group, &mut self.left).await? {
            self.closed = self.closed.max(change.closed());
            self.has_indexes |= change.kind == ChangeKind::Indexes;
            let (time, is_transactional) = (change.commit_time(), change.committed.is_some());
            if !is_copy(&change, stream)
                && let Some(shipped) = Shipped::of(change, stream, worker.role.me)
            {
                self.waiting.insert(offset);
                queue.insert((time, index, offset), (shipped, is_transactional));
            }
        }
        Ok(queue)
    }
}
