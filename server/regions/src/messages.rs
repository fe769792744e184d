//! The calls between regions, in the encoding of [`millpond_shard::proto`], and their failures.

use bytes::Bytes;
use millpond_batch::{Builder, Compression, DecompressLimits, check, records};
use millpond_calls::CallClass;
use millpond_metadata::catalog::regions::RegionId;
use millpond_partition::regional::Takeover;
use millpond_resources::MemoryPermit;
use millpond_router::Caller;
use millpond_runtime::{Offset, Rt, Runtime};
use millpond_shard::{
    Request,
    proto::{self, Field},
    proto_enums, proto_structs,
};
use millpond_wire::messages::{Code, Failure};
use std::fmt::Display;

/// Sizes of a page from which it is compressed, and from which that happens off the core.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
const OFFLOADED_BYTES_MIN: usize = 64 << 10;
/// Maximum size of a page after decompression: it ends with the batch that reaches its limit.
const UNPACKED_BYTES_MAX: usize = 40 << 20;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// A call and its sender.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    /// The id of the sender's region map.
    pub(crate) map_id: u64,
    pub(crate) from: RegionId,
    /// The cluster that it is for, if the sender knows it. Another may have taken its address.
    pub(crate) to_cluster: Option<u64>,
    pub(crate) call: Call,
}

/// A request to a region.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// Returns the id of the cluster, and that of its region map if it is a member.
    Identify,
    /// Returns a [`Beat`].
    Heartbeat { version: u64, wants_map: bool },
    /// Holds a `Vote`, and returns the `Regions` after it, both as JSON.
    Vote(Bytes),
    /// Returns whether a topic has this name.
    HasTopic(String),
    /// Returns the specifications of a collection's indexes.
    Indexes(String),
    /// Returns the [`GroupPage`] of a partition of `__consumer_offsets`, once the region has this
    /// version of the map.
    ReadOffsets { number: u32, from: Offset, version: u64 },
    /// Returns whether all of these offsets of a group are dealt with.
    ImportOffsets(String, Vec<GroupPosition>),
    /// Executes at the leader of a partition.
    Partition(Address, Box<PartitionCall>),
}

/// A partition in any region: its topic, the id of its stream, and its number.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) topic: String,
    pub(crate) stream: u64,
    pub(crate) number: u32,
}

/// A request to the leader of a partition.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a call is encoded or executed at once")]
pub(crate) enum PartitionCall {
    /// Returns a [`Page`].
    Pull(Pull),
    /// Appends a client's batch. Returns [`Appended`].
    Append { batch: Bytes, synced: bool, may_skip: bool },
    /// Executes a client's write. Returns the shard's result, and the end of its log.
    Write(Request),
    /// Waits until the shard has merged another region's log up to an offset.
    AwaitMerged(RegionId, Offset),
    /// Returns [`Progress`].
    Progress,
}

/// A read of a log. It also confirms that the sender has made all before `from` durable.
#[derive(Clone, Debug)]
pub(crate) struct Pull {
    /// The revision of the sender's role, which must be that of the receiver's.
    pub(crate) revision: u64,
    pub(crate) from: Offset,
    /// Whether the sender is the new home, and needs to know where the writes of earlier homes end.
    pub(crate) is_takeover: bool,
    /// Why the sender's copy does not follow, if that has lasted.
    pub(crate) problem: Option<String>,
}

/// The response to a [`Pull`].
#[derive(Clone, Debug)]
pub(crate) struct Page {
    /// The result of [`pack`]: the batches of a plain topic, or the changes of a collection.
    pub(crate) packed: Bytes,
    /// The log start offset.
    pub(crate) start: Offset,
    pub(crate) next: Offset,
    /// For a takeover: whether the region has no further writes of earlier homes.
    pub(crate) is_last: bool,
}

/// The response to a heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Beat {
    /// The version of the region's map; 0 if it has not learned the sender's.
    pub(crate) version: u64,
    pub(crate) suspects: Vec<RegionId>,
    /// The map as JSON, if it is newer and was requested.
    pub(crate) map: Option<Bytes>,
}

/// The fields of a [`Produced`](millpond_partition::Produced).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Appended {
    pub(crate) base_offset: Offset,
    pub(crate) duplicate: bool,
    pub(crate) append_time_ms: Option<i64>,
    pub(crate) start_offset: Offset,
}

/// How far a partition is in its role.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) revision: u64,
    /// For each other region, if this one writes: the records that it lacks, and the age of the
    /// oldest in milliseconds.
    pub(crate) lags: Vec<(RegionId, (u64, u64))>,
    /// The number of regions that are pulling, and have nearly all of the log.
    pub(crate) current_peers: u32,
    /// For a new home that has caught up: the result.
    pub(crate) takeover: Option<Takeover>,
    /// For the home of a collection: the regions that have caught up since the last failover.
    pub(crate) settled: Vec<RegionId>,
    /// The offset before which all other regions have the log.
    pub(crate) received: Offset,
    /// Whether the log extends beyond all gaps, so that its records in them are conflicts.
    pub(crate) has_passed_gaps: bool,
    pub(crate) problem: Option<String>,
}

/// The committed offsets in a part of `__consumer_offsets`.
#[derive(Clone, Debug)]
pub(crate) struct GroupPage {
    /// The number of partitions of that topic.
    pub(crate) partitions: u32,
    pub(crate) next: Offset,
    pub(crate) positions: Vec<GroupPosition>,
}

/// The fields of a [`CommittedOffset`](millpond_coordinator::CommittedOffset).
#[derive(Clone, Debug)]
pub(crate) struct GroupPosition {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) metadata: String,
    pub(crate) committed_ms: i64,
}

proto_enums! {
    Call {
        1 => Identify, 2 => Heartbeat { 1: version, 2: wants_map }, 3 => Vote(1: vote),
        4 => HasTopic(1: name), 5 => Indexes(1: name),
        6 => ReadOffsets { 1: number, 2: from, 3: version },
        7 => ImportOffsets(1: group, 2: positions), 8 => Partition(1: address, 2: call),
    }
    PartitionCall {
        1 => Pull(1: pull), 2 => Append { 1: batch, 2: synced, 3: may_skip },
        3 => Write(1: request), 4 => AwaitMerged(1: source, 2: end), 5 => Progress,
    }
}

proto_structs! {
    Envelope { 1: map_id, 2: from, 3: to_cluster, 4: call }
    Address { 1: topic, 2: stream, 3: number }
    Pull { 1: revision, 2: from, 3: is_takeover, 4: problem }
    Page { 1: packed, 2: start, 3: next, 4: is_last }
    Beat { 1: version, 2: suspects, 3: map }
    Appended { 1: base_offset, 2: duplicate, 3: append_time_ms, 4: start_offset }
    Progress {
        1: revision, 2: lags, 3: current_peers, 4: takeover, 5: settled, 6: received,
        7: has_passed_gaps, 8: problem,
    }
    GroupPage { 1: partitions, 2: next, 3: positions }
    GroupPosition { 1: group, 2: topic, 3: partition, 4: offset, 5: metadata, 6: committed_ms }
}

impl Call {
    /// The class of the call between regions, and within one.
    pub(crate) fn classes(&self) -> (CallClass, CallClass) {
        match self {
            Self::Partition(_, call) => match **call {
                PartitionCall::Pull(_) => (CallClass::RegionPull, CallClass::RelayedPull),
                PartitionCall::Progress => (CallClass::RegionControl, CallClass::RelayedControl),
                _ => (CallClass::RegionWrite, CallClass::RelayedWrite),
            },
            Self::ReadOffsets { .. } => (CallClass::RegionPull, CallClass::RelayedPull),
            _ => (CallClass::RegionControl, CallClass::RelayedControl),
        }
    }
}

impl Address {
    /// Returns a call to the leader of this partition.
    pub(crate) fn call(self, call: PartitionCall) -> Call {
        Call::Partition(self, Box::new(call))
    }
}

/// An encoded response, and its memory if it is large.
pub(crate) struct Reply {
    pub(crate) body: Bytes,
    pub(crate) permit: Option<MemoryPermit>,
}

impl Reply {
    pub(crate) fn of(value: &impl Field) -> Self {
        Self { body: proto::encode(value), permit: None }
    }

    pub(crate) fn decode<T: Field>(&self) -> Result<T> {
        proto::decode(&self.body).map_err(unavailable)
    }
}

/// Returns bytes with a checksum, compressed unless they are few: as the one record of a batch.
pub(crate) async fn pack(rt: &Runtime, bytes: Bytes) -> Result<Bytes> {
    let len = bytes.len();
    let codec = if len < COMPRESSED_BYTES_MIN { Compression::None } else { Compression::Zstd };
    let build = move || {
        let (mut batch, no_headers) = (Builder::new(codec, len), [("", None::<&[u8]>); 0]);
        batch.append(0, None, Some(&bytes), &no_headers);
        batch.build(None).map(Bytes::from).map_err(unavailable)
    };
    if len < OFFLOADED_BYTES_MIN {
        return build();
    }
    rt.offload("compress a page", build).await.map_err(unavailable)?
}

/// Decodes the result of [`pack`].
pub(crate) fn unpack<T: Field>(packed: &Bytes) -> Result<T> {
    check(packed).map_err(unavailable)?;
    let limits = DecompressLimits::bytes(UNPACKED_BYTES_MAX);
    let first = records(packed, limits).map_err(unavailable)?.next().transpose();
    let value = first.map_err(unavailable)?.and_then(|record| record.value);
    proto::decode(&value.unwrap_or_default()).map_err(unavailable)
}

/// Returns a failure that a retry may overcome.
pub(crate) fn unavailable(why: impl Display) -> Failure {
    let advice = "retry; if this persists, see `millpond region status`";
    Failure::new(Code::Unavailable, why.to_string(), advice).retry_after(100)
}

/// Returns a final failure of an operator's request.
pub(crate) fn refused(why: impl Display) -> Failure {
    Failure::new(Code::InvalidArgument, why.to_string(), "see `millpond region --help`")
}

/// Returns the caller for which this module uses collections.
pub(crate) fn caller() -> Caller {
    Caller { user: "regions".into(), ..Caller::default() }
}
