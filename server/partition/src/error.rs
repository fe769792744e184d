//! Errors of operations on partitions. Each protocol maps them to its own codes.

use millpond_batch::{BatchError, RecordError};
use millpond_log::LogError;
use millpond_raft::{OutcomeUnknown, ProposeError};
use millpond_runtime::NodeId;
use millpond_wire::messages::Failure;

/// The target core did not respond because the node is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node stopped while the request was under way")]
pub struct CoreStopped;

/// Failure of an operation on a partition.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The topic or the partition does not exist.
    #[error("there is no partition {topic}-{partition}")]
    UnknownPartition {
        /// Name of the topic, shortened if it is long.
        topic: String,
        /// Number of the partition.
        partition: u32,
    },
    /// A protocol with signed numbers named a negative partition.
    #[error("a partition below zero")]
    NegativePartition,
    /// A client tried to append to an internal topic.
    #[error("{topic} is an internal topic")]
    InternalTopicWrite {
        /// Name of the topic.
        topic: String,
    },
    /// A client tried to delete records of an internal topic.
    #[error("{topic} is an internal topic")]
    InternalTopicTrim {
        /// Name of the topic.
        topic: String,
    },
    /// A client tried to append to the topic of a collection, or to delete its records.
    #[error("{topic} is the topic of a collection and is read-only")]
    CollectionTopicWrite {
        /// Name of the topic.
        topic: String,
    },
    /// The node's metadata may be stale.
    #[error("this node is catching up on cluster metadata")]
    CatchingUp,
    /// Another node leads the partition.
    #[error("node {leader} leads this partition")]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: NodeId,
        /// Host and port of the leader's owning core, if known.
        address: Option<(String, u16)>,
    },
    /// No leader is known.
    #[error("no node leads this partition at the moment")]
    NoLeader,
    /// The local replica is not running yet.
    #[error("the local replica is starting")]
    ReplicaStarting,
    /// The local replica has failed.
    #[error("the local replica is offline until it is repaired: {why}")]
    ReplicaOffline {
        /// The cause of the failure.
        why: String,
    },
    /// The leader has not applied the entries of earlier terms yet.
    #[error("this replica was just elected leader and is still catching up on acknowledged writes")]
    LeaderNotReady,
    /// A restore has not completed the topic yet.
    #[error("the topic or collection is being restored")]
    Restoring,
    /// No quorum confirmed the leadership.
    #[error("could not confirm that this node is still the leader")]
    LeadershipUnconfirmed,
    /// The client's leader epoch is older than the local one.
    #[error("the request has leader epoch {requested}, but the current epoch is {current}")]
    StaleEpoch {
        /// The client's epoch.
        requested: i32,
        /// The local epoch.
        current: i32,
    },
    /// The client's leader epoch is newer than the local one.
    #[error("the request has leader epoch {requested}, but the current epoch is {current}")]
    FutureEpoch {
        /// The client's epoch.
        requested: i32,
        /// The local epoch.
        current: i32,
    },
    /// `min.insync.replicas` exceeds the replication factor.
    #[error("{topic}-{partition} has fewer replicas than min.insync.replicas requires")]
    NotEnoughReplicas {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
    },
    /// A batch is longer than its topic allows.
    #[error("a batch of {bytes} bytes, max.message.bytes of the topic is {bytes_max}")]
    BatchTooLarge {
        /// Length of the batch.
        bytes: usize,
        /// The topic's limit.
        bytes_max: usize,
    },
    /// The checksum of a batch is wrong.
    #[error(transparent)]
    DamagedBatch(BatchError),
    /// The topic does not accept the timestamps of a batch.
    #[error(transparent)]
    BadTimestamp(BatchError),
    /// A batch is malformed, or lacks keys that its topic requires.
    #[error(transparent)]
    InvalidBatch(BatchError),
    /// A transactional batch was not verified with its coordinator.
    #[error("transactional batch without a verified transaction")]
    UnverifiedTransaction,
    /// A batch was refused before validation, for example by a rule of the client's protocol.
    #[error("{reason}")]
    BatchRejected {
        /// The rule that the batch violates.
        reason: String,
        /// What the client can do.
        advice: &'static str,
    },
    /// The verification of a transactional batch is out of date.
    #[error("another transaction of the producer has ended meanwhile")]
    TransactionEnded,
    /// Raft accepts no proposal at the moment.
    #[error("{}", ProposeError::Busy)]
    ReplicaBusy,
    /// Leadership changed before the batch committed; it may still take effect.
    #[error(transparent)]
    OutcomeUnknown(#[from] OutcomeUnknown),
    /// An offset lookup has a negative time.
    #[error("invalid timestamp {time_ms}: -1 is the end, -2 the start, -3 the newest record")]
    InvalidLookupTime {
        /// The requested time.
        time_ms: i64,
    },
    /// Records were deleted on less than a majority of the replicas.
    #[error("the records are deleted on {trimmed} of {replicas} replicas")]
    TrimNotReplicated {
        /// Replicas that have deleted them.
        trimmed: usize,
        /// All replicas.
        replicas: usize,
    },
    /// The node is stopping; the operation may have taken effect.
    #[error(transparent)]
    Stopped(#[from] CoreStopped),
    /// The partition's log failed or refused the operation.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The request was forwarded to another node, and this is the failure of that call.
    #[error("{}", .0.message)]
    Forwarded(Box<Failure>),
}

impl NodeError {
    /// Builds the error that redirects a client to the leader, if there is one.
    pub fn not_leader(leader: Option<NodeId>) -> Self {
        leader.map_or(Self::NoLeader, |leader| Self::NotLeader { leader, address: None })
    }

    /// Returns the error for a topic or a partition that does not exist.
    pub fn unknown_partition(topic: &str, partition: u32) -> Self {
        Self::UnknownPartition { topic: topic.chars().take(80).collect(), partition }
    }

    /// Returns what the client or the operator can do about the error.
    #[must_use]
    pub fn advice(&self) -> &str {
        match self {
            Self::BadTimestamp(BatchError::Records { .. }) => {
                "correct the records' timestamps or the clocks, or change \
                 message.timestamp.before.max.ms or message.timestamp.after.max.ms of the topic"
            }
            Self::InvalidBatch(BatchError::Records { .. }) => {
                "give every record a key, or change cleanup.policy of the topic"
            }
            Self::UnknownPartition { .. } => {
                "refresh the metadata; the topic may have been deleted"
            }
            Self::NegativePartition => "correct the producer",
            Self::InternalTopicWrite { .. } => "write to another topic",
            Self::InternalTopicTrim { .. } => "do not modify internal topics",
            Self::CollectionTopicWrite { .. } => "change its documents with a MongoDB driver",
            Self::CatchingUp => "retry, or use another node",
            Self::Restoring => "wait for the restore: see `millpond restore status`",
            Self::NotLeader { .. } => "refresh the metadata and retry on the leader",
            Self::NoLeader | Self::ReplicaStarting | Self::ReplicaOffline { .. } => {
                "retry; if this persists, start the nodes that are down: a majority must run (see \
                 `millpond cluster health`)"
            }
            Self::LeaderNotReady
            | Self::LeadershipUnconfirmed
            | Self::TransactionEnded
            | Self::ReplicaBusy => "retry",
            Self::StaleEpoch { .. } => "refresh the metadata and retry with the newer epoch",
            Self::FutureEpoch { .. } => "retry: this node has not seen that epoch yet",
            Self::NotEnoughReplicas { .. } => {
                "give the topic more replicas, or lower min.insync.replicas"
            }
            Self::BatchTooLarge { .. } => "send smaller batches, or raise max.message.bytes",
            Self::DamagedBatch(_) => "send it again",
            Self::BadTimestamp(_) | Self::InvalidBatch(_) | Self::UnverifiedTransaction => {
                "correct the producer: this batch will be refused again"
            }
            Self::OutcomeUnknown(_) => "retry: an idempotent producer's batch takes effect once",
            Self::InvalidLookupTime { .. } => "use milliseconds since 1970",
            Self::TrimNotReplicated { .. } => "delete them again once the others are back",
            Self::Stopped(_) => "retry after the restart; idempotent producers do so by themselves",
            Self::BatchRejected { advice, .. } => advice,
            Self::Log(error) => error.advice(),
            Self::Forwarded(failure) => &failure.advice,
        }
    }

    /// Minimum delay before a retry, in milliseconds; 0 if a retry is useless or needs no delay.
    #[must_use]
    pub fn retry_after_ms(&self) -> u32 {
        match self {
            Self::CatchingUp | Self::TrimNotReplicated { .. } => 200,
            Self::NoLeader
            | Self::ReplicaStarting
            | Self::ReplicaOffline { .. }
            | Self::OutcomeUnknown(_) => 50,
            Self::LeaderNotReady
            | Self::LeadershipUnconfirmed
            | Self::TransactionEnded
            | Self::ReplicaBusy => 20,
            Self::Stopped(_) | Self::Restoring => 500,
            Self::Log(LogError::Replica { .. }) => 20,
            Self::Log(LogError::Full { .. } | LogError::Damaged { .. }) => 50,
            Self::Log(LogError::Stopped { .. }) => 500,
            Self::Log(error) if error.is_disk_full() => 1_000,
            Self::Forwarded(failure) => failure.retry_after_ms,
            _ => 0,
        }
    }

    /// Returns the first invalid records, if individual records caused a batch to be refused.
    #[must_use]
    pub fn bad_records(&self) -> &[RecordError] {
        match self {
            Self::BadTimestamp(BatchError::Records { first, .. })
            | Self::InvalidBatch(BatchError::Records { first, .. }) => first,
            _ => &[],
        }
    }
}
