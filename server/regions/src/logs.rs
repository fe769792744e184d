//! Reads the logs of this region, wherever their leaders are.

use crate::{
    Regions,
    messages::{Address, Call, LogCall, Piece, Result, unavailable, within},
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Record, records};
use millpond_log::ReadLimits;
use millpond_metadata::catalog::{
    COMPANION_LOGS, Catalog, Partition as Placement, regions::Opening,
};
use millpond_partition::Partition;
use millpond_runtime::{GroupId, Offset, Rt, Runtime};
use millpond_shard::record::Change;
use std::{collections::BTreeMap, ops::Range, time::Duration};

/// Size at which a piece ends.
const PIECE_BYTES: usize = 512 << 10;
/// How long the leader of a log may take to respond.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A log that the cuts of this region cover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Covered {
    pub(crate) group: GroupId,
    pub(crate) kind: Kind,
}

/// What a [`Covered`] log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A partition of a stream to which this region has written last.
    Member(Member),
    /// One of [`COMPANION_LOGS`].
    Companion(&'static str),
}

/// A partition of a stream that has a home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Address,
    pub(crate) is_shard: bool,
    /// The epoch in which this region began to write to it, and the offset, if the journal has all.
    pub(crate) epoch: u32,
    pub(crate) start: Option<Offset>,
    /// Whether a failover has taken it.
    pub(crate) is_voided: bool,
}

impl Covered {
    /// Returns the logs that a cut covers, or that a failover has left records in.
    pub(crate) fn all(catalog: &Catalog) -> Vec<Self> {
        let (map, Some(me)) = (&catalog.regions().map, catalog.regions().me()) else {
            return Vec::new();
        };
        let (mut all, journal) = (Vec::new(), map.journals.get(&me));
        for (name, stream) in map.topics() {
            let voided = journal.and_then(|it| it.voided.get(&stream.id));
            let own = (stream.author() == Some(me)).then_some(&stream.opening);
            let topic = catalog.topic(name).filter(|topic| catalog.stream_of(topic).is_some());
            let Some((topic, Opening { epoch, starts })) = topic.zip(voided.or(own)) else {
                continue;
            };
            all.extend(Address::all(name, stream).zip(&topic.partitions).map(
                |(address, place)| {
                    let start = starts.get(address.number as usize).copied().map(Offset);
                    let (is_shard, is_voided) = (topic.collection.is_some(), voided.is_some());
                    let member = Member { address, is_shard, epoch: *epoch, start, is_voided };
                    Self { group: place.group, kind: Kind::Member(member) }
                },
            ));
        }
        for name in COMPANION_LOGS {
            let of = |it: &Placement| Self { group: it.group, kind: Kind::Companion(name) };
            all.extend(catalog.topic(name).into_iter().flat_map(|it| it.partitions.iter().map(of)));
        }
        all
    }

    pub(crate) fn member(&self) -> Option<&Member> {
        if let Kind::Member(member) = &self.kind { Some(member) } else { None }
    }
}

impl Regions {
    /// Calls the leader of a log of this region.
    pub(crate) async fn call_log<T: millpond_shard::proto::Field>(
        &self,
        group: GroupId,
        call: LogCall,
    ) -> Result<T> {
        within(&self.core.rt, CALL_TIMEOUT, self.call_here(Call::Log(group, call))).await?.decode()
    }

    /// Reads the next piece of a committed range, and removes it from that.
    pub(crate) async fn read_piece(
        &self,
        group: GroupId,
        left: &mut Range<Offset>,
    ) -> Result<Piece> {
        let piece: Piece = self.call_log(group, LogCall::Read(left.start, left.end)).await?;
        left.start = piece.next;
        Ok(piece)
    }

    /// Like [`Regions::read_piece`], for the records of a shard.
    pub(crate) async fn read_changes(
        &self,
        group: GroupId,
        left: &mut Range<Offset>,
    ) -> Result<Vec<(Offset, Change)>> {
        let (end, piece) = (left.end, self.read_piece(group, left).await?);
        changes_in(&self.core.rt, &piece.batches, piece.from..end).await
    }

    /// Returns the last value of each key in a range of a log.
    pub(crate) async fn last_values(
        &self,
        group: GroupId,
        mut left: Range<Offset>,
    ) -> Result<BTreeMap<Bytes, Option<Bytes>>> {
        let mut last = BTreeMap::new();
        while !left.is_empty() {
            let (end, piece) = (left.end, self.read_piece(group, &mut left).await?);
            for Record { key, value, .. } in
                records_in(&self.core.rt, &piece.batches, piece.from..end).await?
            {
                // The copies do not keep the whole piece in memory.
                let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
                last.insert(key.map(copy).unwrap_or_default(), value.map(copy));
            }
        }
        Ok(last)
    }
}

/// Executes a [`LogCall::Read`].
pub(crate) async fn read(partition: &Partition, from: Offset, end: Offset) -> Result<Piece> {
    partition.wait_high_watermark(end).await?;
    let start = partition.state()?.start_offset;
    if start >= end || from >= end {
        return Ok(Piece { from, next: end, batches: Vec::new(), start });
    }
    let limits = ReadLimits { bytes_max: PIECE_BYTES, end };
    let read =
        partition.log.read(partition.group, from.max(start), limits).await.map_err(unavailable)?;
    if read.next <= from {
        return Err(unavailable("a log has returned no records"));
    }
    Ok(Piece { from, next: read.next.min(end), batches: read.batches, start })
}

async fn records_in(
    rt: &Runtime,
    batches: &[Bytes],
    offsets: Range<Offset>,
) -> Result<Vec<Record>> {
    let mut all = Vec::new();
    for batch in batches {
        for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
            let record = record.map_err(unavailable)?;
            all.extend(offsets.contains(&Offset(record.offset)).then_some(record));
        }
        rt.yield_if_needed().await;
    }
    Ok(all)
}

/// Decodes the records that the batches of a shard have at these offsets.
pub(crate) async fn changes_in(
    rt: &Runtime,
    batches: &[Bytes],
    offsets: Range<Offset>,
) -> Result<Vec<(Offset, Change)>> {
    let mut all = Vec::new();
    for record in records_in(rt, batches, offsets).await? {
        all.push((Offset(record.offset), Change::decode(&record).map_err(unavailable)?));
        rt.yield_if_needed().await;
    }
    Ok(all)
}

/// Whether a record of a stream's shard is the copy of a change, or reverts one.
pub(crate) fn is_copy(change: &Change, stream: u64) -> bool {
    change.provenance.as_ref().is_some_and(|it| it.stream == stream && it.copied.is_some())
}
