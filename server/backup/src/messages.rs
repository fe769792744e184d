//! The calls between nodes, and their encoding.

use bytes::Bytes;
use millpond_repository::Generation;
use millpond_runtime::{GroupId, NodeId, Offset};
use millpond_shard::{
    Malformed,
    proto::{Decoded, Proto, Raw},
    proto_enums, proto_structs,
};
use millpond_wire::messages::CommitOffsets;

/// A request to a node. Times are milliseconds since 1970.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// For each of its cores.
    Cores(Step),
    /// For the leader of the catalog: an operator's request, as JSON.
    Admin(Bytes),
    /// For the coordinator of a group: raises its offsets.
    Offsets(Encoded<CommitOffsets>),
}

/// A request to a core. The first six are the rounds of a cut.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Moves the clock past the time of the cut.
    Close(i64),
    /// Waits until the partitions that the core leads have ended all transactions up to the time.
    Settle(i64),
    /// Reports how far these partitions reach.
    Mark,
    /// Reports those that it has led throughout, and the terms of the others. These nodes are silent.
    Confirm(i64, Vec<NodeId>),
    /// Begins the upload with this id for a cut of this session, unless it has begun, and reports
    /// on it.
    Upload { id: u64, session: u64, cut: u64, tasks: Vec<Upload> },
    /// Lets the logs remove what precedes these offsets.
    Release(Vec<(GroupId, Offset)>),
    /// Works on those of the logs that it leads, and reports on them. Without logs, ends the job.
    Fill(Job, Vec<Fill>),
}

/// The response of a core, or of all cores of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reply {
    pub(crate) marks: Vec<Mark>,
    /// The partitions that it has led throughout, each with its term.
    pub(crate) led: Vec<(GroupId, u64)>,
    /// The terms of its other replicas.
    pub(crate) terms: Vec<(GroupId, u64)>,
    pub(crate) is_uploading: bool,
    pub(crate) uploaded: Vec<Uploaded>,
    pub(crate) filled: Vec<Filled>,
    /// What has failed, and is worth another attempt.
    pub(crate) problem: Option<String>,
    /// Why a job cannot succeed.
    pub(crate) fatal: Option<String>,
    /// The response to [`Call::Admin`], as JSON.
    pub(crate) status: Bytes,
}

impl Reply {
    pub(crate) fn add(mut self, other: Self) -> Self {
        self.marks.extend(other.marks);
        self.led.extend(other.led);
        self.terms.extend(other.terms);
        self.is_uploading |= other.is_uploading;
        self.uploaded.extend(other.uploaded);
        self.filled.extend(other.filled);
        Self { problem: self.problem.or(other.problem), fatal: self.fatal.or(other.fatal), ..self }
    }
}

/// The committed part of a log, as its leader finds it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    pub(crate) group: GroupId,
    pub(crate) term: u64,
    pub(crate) time_ms: i64,
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The size of the log, if it is compacted.
    pub(crate) compacted_bytes: Option<u64>,
    /// See [`Generation::gaps`].
    pub(crate) gaps: u32,
}

/// Extends a generation up to a mark.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    pub(crate) head: Encoded<Generation>,
    pub(crate) mark: Mark,
    /// A time before which none of the new records was committed, if one is known.
    pub(crate) after_ms: Option<i64>,
}

/// The result of an [`Upload`].
#[derive(Clone, Debug)]
pub(crate) struct Uploaded {
    /// The generation with its new extents.
    pub(crate) change: Encoded<Generation>,
    /// Whether the log has lost records that the generation lacks.
    pub(crate) is_broken: bool,
}

/// A restore or a drill. The other fields are those of a restore's record in the catalog.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) is_drill: bool,
    pub(crate) time_ms: i64,
    pub(crate) cut: u64,
    pub(crate) started_ms: i64,
    /// Whether it fails if it cannot tell which changes came after its time.
    pub(crate) is_exact: bool,
}

/// One log of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fill {
    /// The log to write or to compare.
    pub(crate) group: GroupId,
    /// The group and the number of the generation to read; `None` for a log that was empty.
    pub(crate) source: Option<(u64, u64)>,
    /// The offset up to which groups had consumed it.
    pub(crate) consumed: u64,
    /// The offset of its first new record; `None` to continue after the last restored one.
    pub(crate) next_offset: Option<u64>,
}

/// How far a [`Fill`] has come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Filled {
    pub(crate) group: GroupId,
    pub(crate) is_done: bool,
    /// The size of the frames that are read.
    pub(crate) bytes: u64,
    /// The records that a drill has compared.
    pub(crate) records: u64,
}

/// A message that has an encoding of its own.
#[derive(Clone, Debug)]
pub(crate) struct Encoded<M>(pub(crate) M);

impl<M: prost::Message + Default> Proto for Encoded<M> {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        Bytes::from(self.0.encode_to_vec()).put_as(number, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        Ok(Self(M::decode(Bytes::from_raw(raw)?).map_err(|_| Malformed("a nested message"))?))
    }
}

proto_enums! {
    Call { 1 => Cores(1: step), 2 => Admin(1: request), 3 => Offsets(1: offsets) }
    Step {
        1 => Close(1: time_ms), 2 => Settle(1: time_ms), 3 => Mark,
        4 => Confirm(1: time_ms, 2: silent), 5 => Upload { 1: id, 2: cut, 3: tasks, 4: session },
        6 => Release(1: pins), 7 => Fill(1: job, 2: logs),
    }
}

proto_structs! {
    Reply {
        1: marks, 2: led, 3: terms, 4: is_uploading, 5: uploaded, 6: filled, 7: problem, 8: fatal,
        9: status
    }
    Mark { 1: group, 2: term, 3: time_ms, 4: start, 5: end, 6: compacted_bytes, 7: gaps }
    Upload { 1: head, 2: mark, 3: after_ms }
    Uploaded { 1: change, 2: is_broken }
    Job { 1: id, 2: is_drill, 3: time_ms, 4: cut, 5: started_ms, 6: is_exact }
    Fill { 1: group, 2: source, 3: consumed, 4: next_offset }
    Filled { 1: group, 2: is_done, 3: bytes, 4: records }
}
