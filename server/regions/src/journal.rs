//! The format of a region's journal: a plain topic with one partition, which only that region
//! writes.
//!
//! A cut is a sequence of [`Part`]s. Each is encoded, compressed, and divided into *fragments*, so
//! that the smallest log takes it. A fragment is a batch with one record, whose key is:
//!
//! ```text
//!   | offset of the cut's first fragment u64 | 0: more follows, 1: ends a part, 2: ends the cut |
//! ```
//!
//! A cut without its last fragment counts for nothing. A new leader and a failover can leave one.

use crate::{
    messages::{Address, GroupPosition, Piece, Result, pack, unavailable, unpack},
    worker::Worker,
};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, DecompressLimits, Header, records};
use millpond_bson::Document;
use millpond_log::DiskUse;
use millpond_metadata::catalog::regions::RegionId;
use millpond_partition::CAPACITY_WAIT;
use millpond_runtime::{GroupId, Offset, Rt};
use millpond_shard::{proto, proto_structs, shipping::Shipped};
use std::{collections::VecDeque, ops::Range};

/// Size at which a part ends, before compression.
pub(crate) const PART_BYTES: usize = 1 << 20;
const FRAGMENT_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 1 << 20;

const CONTINUES: u8 = 0;
const ENDS_PART: u8 = 1;
const ENDS_CUT: u8 = 2;

/// A part of a cut. Its contents are applied in the order of the fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Part {
    /// The version of the map that a region needs to apply it.
    pub(crate) version: u64,
    /// The offsets of other journals that must be applied before.
    pub(crate) after: Vec<(RegionId, Offset)>,
    /// Changes of documents. No transaction is divided, unless `is_continued` is set.
    pub(crate) changes: Vec<(Address, Vec<Shipped>)>,
    /// Whether any of them belongs to a transaction, and whether the last goes on in the next part.
    pub(crate) has_transactions: bool,
    pub(crate) is_continued: bool,
    /// The first shards of collections whose indexes may have changed, with all specifications.
    pub(crate) indexes: Vec<(Address, Vec<Document>)>,
    /// Records of plain topics.
    pub(crate) pieces: Vec<(Address, Piece)>,
    /// The progress of projections.
    pub(crate) progress: Vec<Document>,
    pub(crate) offsets: Vec<GroupPosition>,
    /// In the last part, for the owner: the positions that the cut has changed.
    pub(crate) moved: Option<Checkpoint>,
    /// In the last part: the number of records that each stream has in the cut.
    pub(crate) counts: Vec<(u64, u64)>,
}

/// Positions of a journal in the logs of its region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoint {
    /// A hash of the regions and the streams. When that changes, all offsets are sent again.
    pub(crate) audience: u64,
    pub(crate) positions: Vec<(GroupId, Position)>,
    /// In one that is saved: the records of each stream that a region has not applied.
    pub(crate) backlog: Vec<(u64, u64)>,
}

/// How far a journal has come in one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The [`Member::epoch`](crate::logs::Member) to which this belongs.
    pub(crate) epoch: u32,
    pub(crate) start: Offset,
    /// No transaction that was open at `next` begins before this offset.
    pub(crate) stable: Offset,
    pub(crate) next: Offset,
}

proto_structs! {
    Part {
        1: version, 2: after, 3: changes, 4: has_transactions, 5: is_continued, 6: pieces,
        7: progress, 8: offsets, 9: moved, 10: counts, 11: indexes,
    }
    Checkpoint { 1: audience, 2: positions, 3: backlog }
    Position { 1: epoch, 2: start, 3: stable, 4: next }
}

impl Worker {
    /// Appends a part of the cut that begins at `first`, without waiting for its commit.
    pub(crate) async fn append_part(&self, first: Offset, part: &Part) -> Result<()> {
        let (partition, packed) =
            (&self.partition, pack(&self.core.rt, proto::encode(part)).await?);
        let mut fragments = packed.chunks(FRAGMENT_BYTES).peekable();
        while let Some(fragment) = fragments.next() {
            if !partition.log.admits() {
                partition.log.wait_turn(CAPACITY_WAIT).await;
            }
            self.check_current()?;
            let last = if part.moved.is_some() { ENDS_CUT } else { ENDS_PART };
            let kind = if fragments.peek().is_some() { CONTINUES } else { last };
            let (key, now_ms) =
                ([&first.0.to_be_bytes()[..], &[kind]].concat(), self.core.record_ms());
            let mut batch = Builder::new(Compression::None, fragment.len() + 128);
            batch.append(now_ms, Some(&key), Some(fragment), &[("", None::<&[u8]>); 0]);
            let batch = batch.build(None).map_err(unavailable)?;
            let header = Header::parse(&batch).map_err(unavailable)?;
            // On a full disk, the journal must still bring the deletes to the other regions.
            partition.append_unchanged(batch, header, now_ms, DiskUse::Reserve)?;
            self.core.rt.yield_if_needed().await;
        }
        Ok(())
    }
}

struct Fragment {
    offset: Offset,
    first: Offset,
    kind: u8,
    bytes: Bytes,
}

/// A position in the journal that this core leads.
pub(crate) struct Reader<'a> {
    worker: &'a Worker,
    /// The offset after the fragments in `ahead`.
    next: Offset,
    ahead: VecDeque<Fragment>,
    /// The start of the cut that the last fragment has left incomplete.
    incomplete: Option<Range<Offset>>,
}

impl<'a> Reader<'a> {
    /// Begins between two cuts.
    pub(crate) fn new(worker: &'a Worker, from: Offset) -> Self {
        Self { worker, next: from, ahead: VecDeque::new(), incomplete: None }
    }

    /// The offset up to which it has returned all cuts.
    pub(crate) fn examined(&self) -> Offset {
        self.ahead.front().map_or(self.next, |it| it.offset)
    }

    /// The last offset between two cuts that it has passed.
    pub(crate) fn boundary(&self) -> Offset {
        let growing = self.incomplete.as_ref().filter(|it| it.end == self.examined());
        growing.map_or(self.examined(), |it| it.start)
    }

    /// Returns the offsets of the next cut that is complete before `limit`.
    pub(crate) async fn next_cut(&mut self, limit: Offset) -> Result<Option<Range<Offset>>> {
        while let Some(Fragment { offset, first, kind, .. }) = self.next_fragment(limit).await? {
            self.incomplete = Some(first..offset.plus(1));
            if kind == ENDS_CUT {
                return Ok(self.incomplete.take());
            }
        }
        Ok(None)
    }

    /// Returns the next part of a cut that another reader has found, and that begins no earlier
    /// than this one stands.
    pub(crate) async fn next_part(
        &mut self,
        cut: &Range<Offset>,
        limit: Offset,
    ) -> Result<Option<Part>> {
        let mut packed = BytesMut::new();
        while self.examined() < cut.end {
            let missing = || unavailable("the journal lacks a part of a cut");
            let fragment = self.next_fragment(limit).await?.ok_or_else(missing)?;
            if fragment.first == cut.start {
                packed.extend_from_slice(&fragment.bytes);
                if fragment.kind != CONTINUES {
                    return unpack(&packed.freeze()).map(Some);
                }
            }
        }
        Ok(None)
    }

    async fn next_fragment(&mut self, limit: Offset) -> Result<Option<Fragment>> {
        let partition = &self.worker.partition;
        while self.ahead.is_empty() {
            self.next = self.next.max(partition.state()?.start_offset);
            let read = partition.read_until(self.next..limit, READ_BYTES).await?;
            if read.next <= self.next {
                return Ok(None);
            }
            for batch in &read.batches {
                for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
                    let record = record.map_err(unavailable)?;
                    let key = record.key.unwrap_or_default();
                    let Some((first, &[kind])) = key.split_first_chunk() else {
                        return Err(unavailable("the journal has a record of an unknown format"));
                    };
                    let (offset, first) =
                        (Offset(record.offset), Offset(u64::from_be_bytes(*first)));
                    self.ahead.push_back(Fragment {
                        offset,
                        first,
                        kind,
                        bytes: record.value.unwrap_or_default(),
                    });
                }
            }
            self.next = read.next;
            self.worker.core.rt.yield_if_needed().await;
        }
        Ok(self.ahead.pop_front())
    }
}
