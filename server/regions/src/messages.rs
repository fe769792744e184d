//! The calls between regions, in the encoding of [`millpond_shard::proto`], and their failures.

use bytes::Bytes;
use millpond_batch::{Builder, Compression, DecompressLimits, check, records};
use millpond_calls::CallClass;
use millpond_coordinator::CommittedOffset;
use millpond_metadata::catalog::regions::{RegionId, Stream};
use millpond_resources::MemoryPermit;
use millpond_router::Caller;
use millpond_runtime::{GroupId, Offset, Rt, Runtime, rt::timeout};
use millpond_shard::{
    Request,
    proto::{self, Field},
    proto_enums, proto_structs,
};
use millpond_wire::messages::{Code, Failure, Position};
use std::{fmt::Display, time::Duration};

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
    /// Returns the name of a topic that matches this pattern, and is not replicated.
    FindTopic(String),
    /// Returns the name of a projection that reads this topic.
    FindProjection(String),
    /// Returns a digest of all users and ACLs.
    AccessDigest,
    /// Returns those whose buckets have other digests than these, as JSON.
    Access(Vec<u64>),
    /// Returns the specifications of the indexes of the collection that has this topic.
    Indexes(String),
    /// Returns whether all of these offsets of a group are dealt with.
    ImportOffsets(String, Vec<GroupPosition>),
    /// Writes these keys and values for the offsets of a group.
    ResetOffsets(String, Vec<(Bytes, Option<Bytes>)>),
    /// Executes at the leader of a partition.
    Partition(Address, Box<PartitionCall>),
    /// Executes at the leader of a log of this region.
    Log(GroupId, LogCall),
    /// Executes on all cores of a node whose map has this version. Returns a [`Report`].
    Round(u64, Step),
}

/// A request to the leader of any partition, from its own region.
#[derive(Clone, Debug)]
pub(crate) enum LogCall {
    /// Returns the [`Piece`] that begins at the first offset and ends at the second, or earlier.
    /// No gap hides any of it.
    Read(Offset, Offset),
    /// For a partition of `__consumer_offsets`: fences these producers.
    Fence(Vec<u64>),
    /// Aborts what each of these producers has written from an offset on.
    Revoke(Vec<(u64, Offset)>),
}

/// A round of the barrier.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Holds commits back for so many milliseconds, and waits for those that are under way.
    Hold(u32),
    /// Only reports.
    Read,
    /// Lets commits go on, and also reports the terms of all replicas.
    Release,
    /// Reports only these partitions, once their groups have confirmed their leaders.
    Confirm(Vec<GroupId>),
}

/// The response to a [`Step`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) led: Vec<Mark>,
    pub(crate) terms: Vec<(GroupId, u64)>,
}

/// A log as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) group: GroupId,
    pub(crate) term: u64,
    /// Changes when a commit begins there, and when the node starts.
    pub(crate) commits: u64,
    pub(crate) start: Offset,
    /// The last stable offset, and the high watermark.
    pub(crate) stable: Offset,
    pub(crate) end: Offset,
    pub(crate) has_open_transaction: bool,
}

/// A partition in any region: its topic, the id of its stream, and its number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Executes a client's write. Returns the shard's result, and the end of the journal.
    Write(Request),
    /// Returns [`Progress`].
    Progress,
    /// Returns the revision of the role, and the end of the log once all of it is committed.
    End,
    /// At the home: returns an end of the log that no failover voids, and that of the journal then.
    ConfirmedEnd,
    /// Appends a piece of a journal to a plain topic.
    Copy(Piece),
    /// At a copy of a journal: appends to it. Returns a [`Receipt`].
    Push(Push),
    /// At a copy of a journal: waits until it is applied up to an offset, and for good if `saved`.
    AwaitApplied { end: Offset, saved: bool },
    /// At a region's own journal: notes that there is something to cut.
    Changed,
    /// At a region's own journal: waits for a new cut. Returns a [`Cut`].
    Cut(Demand),
}

/// A read of a log. It also confirms that the sender has made all before `from` durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pull {
    /// The revision of the sender's role, which must be that of the receiver's.
    pub(crate) revision: u64,
    pub(crate) from: Offset,
    /// Where the read ends at the latest. With this, it does not wait for records.
    pub(crate) until: Option<Offset>,
    /// For a shard: the authors whose changes the sender reads from themselves.
    pub(crate) direct: Vec<RegionId>,
    /// For a shard: the offset before which the sender has the changes of all authors.
    pub(crate) complete: Offset,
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
    /// Whether the page has reached the end that the log had when the pull arrived.
    pub(crate) is_last: bool,
    /// For a journal: the offset before which it is known to be on a majority.
    pub(crate) committed: Offset,
}

/// All batches that a log has in a range of offsets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Piece {
    pub(crate) from: Offset,
    pub(crate) next: Offset,
    pub(crate) batches: Vec<Bytes>,
    /// The log start offset.
    pub(crate) start: Offset,
}

/// A piece of a journal from its owner.
#[derive(Clone, Debug)]
pub(crate) struct Push {
    /// As in [`Pull`] and [`Page`].
    pub(crate) revision: u64,
    pub(crate) committed: Offset,
    pub(crate) piece: Piece,
}

/// How far a region is with another's journal. The last two offsets lie between cuts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receipt {
    pub(crate) held: Offset,
    pub(crate) applied: Offset,
    /// Where it would continue after a restart.
    pub(crate) saved: Offset,
    pub(crate) problem: Option<String>,
}

/// What the caller of [`PartitionCall::Cut`] needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The tenure that the journal must have.
    pub(crate) tenure: u32,
    /// The version of the map that all partitions must have reached.
    pub(crate) version: u64,
    /// Whether a majority of the regions must have the cut.
    pub(crate) majority: bool,
}

/// A cut that is in its journal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cut {
    /// The offset after it.
    pub(crate) end: Offset,
    /// The version of the map at that time.
    pub(crate) version: u64,
    /// The ids of the streams in which a producer's transaction was open.
    pub(crate) open: Vec<u64>,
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
    /// What the other regions lack of the streams that travel in this partition.
    pub(crate) lags: Vec<Backlog>,
    /// The start and the end of the log.
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// For the journal of a region that is failing over: its end, once the heir has all of it.
    pub(crate) drained: Option<Offset>,
    /// Whether it has finished copying the history, for each of the two stages.
    pub(crate) has_copied: bool,
    pub(crate) has_joined: bool,
    /// For a region's own journal: for how long a partition without a leader has prevented cuts.
    pub(crate) leaderless_ms: u64,
    /// In active mode: the offset before which all other regions have the log.
    pub(crate) received: Offset,
    /// Whether the log extends beyond all gaps, so that its records in them are conflicts.
    pub(crate) has_passed_gaps: bool,
    pub(crate) problem: Option<String>,
}

/// The records of a stream that a region lacks, and the age of the oldest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub(crate) stream: u64,
    pub(crate) region: RegionId,
    pub(crate) records: u64,
    pub(crate) ms: u64,
}

/// The fields of a [`CommittedOffset`] that other regions need.
#[derive(Clone, Debug)]
pub(crate) struct GroupPosition {
    pub(crate) group: String,
    pub(crate) topic: String,
    /// The id of its stream. A later topic may have the name.
    pub(crate) stream: u64,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) metadata: String,
    pub(crate) committed_ms: i64,
    /// Set if a transaction in the home of the topic has committed it.
    pub(crate) producer_id: Option<u64>,
}

impl From<CommittedOffset> for GroupPosition {
    fn from(
        CommittedOffset { group, position, committed_ms, producer_id, .. }: CommittedOffset,
    ) -> Self {
        let Position { topic, partition, offset, metadata, .. } = position;
        Self { group, topic, stream: 0, partition, offset, metadata, committed_ms, producer_id }
    }
}

impl From<GroupPosition> for CommittedOffset {
    fn from(from: GroupPosition) -> Self {
        let GroupPosition {
            group,
            topic,
            partition,
            offset,
            metadata,
            committed_ms,
            producer_id,
            ..
        } = from;
        let position = Position { topic, partition, offset, metadata, leader_epoch: None };
        Self { group, position, committed_ms, producer_id, is_imported: true }
    }
}

proto_enums! {
    Call {
        1 => Identify, 2 => Heartbeat { 1: version, 2: wants_map }, 3 => Vote(1: vote),
        5 => Indexes(1: name), 7 => ImportOffsets(1: group, 2: positions),
        8 => Partition(1: address, 2: call), 9 => FindTopic(1: pattern),
        10 => ResetOffsets(1: group, 2: records), 11 => Log(1: group, 2: call),
        12 => Round(1: version, 2: step), 13 => AccessDigest, 14 => Access(1: digests),
        15 => FindProjection(1: source),
    }
    PartitionCall {
        2 => Append { 1: batch, 2: synced, 3: may_skip }, 3 => Write(1: request),
        6 => Pull(1: pull),
        7 => Progress, 8 => End, 9 => ConfirmedEnd, 10 => Copy(1: piece), 11 => Push(1: push),
        12 => AwaitApplied { 1: end, 2: saved }, 13 => Changed, 14 => Cut(1: demand),
    }
    LogCall { 1 => Read(1: from, 2: end), 2 => Fence(1: producers), 3 => Revoke(1: transactions) }
    Step { 1 => Hold(1: ms), 2 => Read, 3 => Release, 4 => Confirm(1: groups) }
}

proto_structs! {
    Envelope { 1: map_id, 2: from, 3: to_cluster, 4: call }
    Address { 1: topic, 2: stream, 3: number }
    Report { 1: led, 2: terms }
    Mark { 1: group, 2: term, 3: commits, 4: start, 5: stable, 6: end, 7: has_open_transaction }
    Pull { 1: revision, 2: from, 3: until, 4: direct, 5: complete, 6: problem }
    Page { 1: packed, 2: start, 3: next, 4: is_last, 5: committed }
    Piece { 1: from, 2: next, 3: batches, 4: start }
    Push { 1: revision, 2: committed, 3: piece }
    Receipt { 1: held, 2: applied, 3: saved, 4: problem }
    Demand { 1: tenure, 2: version, 3: majority }
    Cut { 1: end, 2: version, 3: open }
    Beat { 1: version, 2: suspects, 3: map }
    Appended { 1: base_offset, 2: duplicate, 3: append_time_ms, 4: start_offset }
    Progress {
        1: revision, 2: lags, 3: end, 4: drained, 5: has_copied, 6: has_joined, 7: leaderless_ms,
        8: received, 9: has_passed_gaps, 10: problem, 11: start,
    }
    Backlog { 1: stream, 2: region, 3: records, 4: ms }
    GroupPosition {
        1: group, 2: topic, 3: partition, 4: offset, 5: metadata, 6: committed_ms, 7: producer_id,
        8: stream,
    }
}

impl Call {
    /// The class of the call between regions, and within one.
    pub(crate) fn classes(&self) -> (CallClass, CallClass) {
        use PartitionCall as To;
        let control = (CallClass::RegionControl, CallClass::RelayedControl);
        let journal = (CallClass::RegionJournal, CallClass::RelayedJournal);
        match self {
            Self::Partition(_, call) => match **call {
                To::Pull(_) | To::Cut(_) | To::AwaitApplied { .. } => {
                    (CallClass::RegionPull, CallClass::RelayedPull)
                }
                To::Append { .. } | To::Write(_) | To::ConfirmedEnd => {
                    (CallClass::RegionWrite, CallClass::RelayedWrite)
                }
                To::Copy(_) | To::Push(_) => journal,
                To::Progress | To::End | To::Changed => control,
            },
            Self::Log(..) | Self::ImportOffsets(..) | Self::ResetOffsets(..) => journal,
            _ => control,
        }
    }
}

impl Address {
    /// Returns the addresses of all partitions of a stream.
    pub(crate) fn all(topic: &str, stream: &Stream) -> impl Iterator<Item = Self> {
        (0..stream.partitions()).map(|number| Self {
            topic: topic.into(),
            stream: stream.id,
            number,
        })
    }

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

/// Fails if a step takes longer than `limit`.
pub(crate) async fn within<T>(
    rt: &Runtime,
    limit: Duration,
    step: impl Future<Output = Result<T>>,
) -> Result<T> {
    timeout(rt, limit, Box::pin(step)).await.map_err(unavailable)?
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
