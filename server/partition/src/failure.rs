//! Converts [`NodeError`] to the native protocol's [`Failure`].
//!
//! The conversion is in this crate because calls between nodes use that protocol too. Operations
//! on groups and on the catalog return `Failure` directly.

use crate::error::{CoreStopped, NodeError};
use millpond_batch::RecordError;
use millpond_log::LogError;
use millpond_runtime::NodeId;
use millpond_wire::messages::{Argument, BadRecord, Code, Failure};

/// Returns the native code of an error, which is also its label in metrics.
#[must_use]
pub fn code_of(error: &NodeError) -> Code {
    match error {
        NodeError::UnknownPartition { .. } | NodeError::NegativePartition => Code::UnknownTopic,
        NodeError::InternalTopicWrite { .. }
        | NodeError::InternalTopicTrim { .. }
        | NodeError::CollectionTopicWrite { .. }
        | NodeError::InvalidLookupTime { .. } => Code::InvalidArgument,
        NodeError::CatchingUp
        | NodeError::Restoring
        | NodeError::LeaderNotReady
        | NodeError::LeadershipUnconfirmed => Code::Unavailable,
        NodeError::NotLeader { .. }
        | NodeError::NoLeader
        | NodeError::ReplicaStarting
        | NodeError::ReplicaOffline { .. } => Code::NotOwner,
        NodeError::StaleEpoch { .. } => Code::LeaderFenced,
        NodeError::FutureEpoch { .. } => Code::LeaderUnknown,
        NodeError::NotEnoughReplicas { .. } => Code::NotEnoughReplicas,
        NodeError::BatchTooLarge { .. } => Code::TooLarge,
        NodeError::DamagedBatch(_) => Code::DamagedBatch,
        NodeError::BadTimestamp(_) => Code::BadTimestamp,
        NodeError::InvalidBatch(_)
        | NodeError::UnverifiedTransaction
        | NodeError::BatchRejected { .. } => Code::BadBatch,
        NodeError::TransactionEnded => Code::Outdated,
        NodeError::ReplicaBusy => Code::Overloaded,
        NodeError::OutcomeUnknown(_)
        | NodeError::TrimNotReplicated { .. }
        | NodeError::Stopped(_) => Code::MaybeDone,
        NodeError::Log(error) => code_of_log(error),
        NodeError::Forwarded(failure) => failure.code(),
    }
}

fn code_of_log(error: &LogError) -> Code {
    match error {
        LogError::UnknownGroup { .. } => Code::UnknownTopic,
        LogError::OffsetOutOfRange { .. } => Code::OffsetOutOfRange,
        LogError::OutOfOrderSequence { .. } => Code::OutOfOrderSequence,
        LogError::ProducerFenced { .. } => Code::ProducerFenced,
        LogError::BadBatch { .. } | LogError::DuplicateForgotten { .. } => Code::BadBatch,
        LogError::Full { .. } => Code::Overloaded,
        LogError::Corrupt { .. } => Code::Corrupt,
        LogError::Stopped { .. } => Code::MaybeDone,
        // The partition has just changed from unreplicated to replicated.
        LogError::Replica { .. } => Code::NotOwner,
        // Another replica leads soon.
        LogError::Damaged { .. } => Code::NotOwner,
        full if full.is_disk_full() => Code::DiskFull,
        _ => Code::Internal,
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        let bad_record = |record: &RecordError| BadRecord {
            index: record.index,
            message: record.fault.to_string(),
        };
        let failure = Self {
            retry_after_ms: error.retry_after_ms(),
            bad_records: error.bad_records().iter().map(bad_record).collect(),
            ..Self::new(code_of(&error), error.to_string(), error.advice())
        };
        match error {
            NodeError::NotLeader { leader, address } => {
                let (host, port) = address.unwrap_or_default();
                Self { node_id: leader.0, host, port: u32::from(port), ..failure }
            }
            NodeError::InternalTopicWrite { .. } | NodeError::CollectionTopicWrite { .. } => {
                failure.about(Argument::Topic)
            }
            NodeError::Forwarded(original) => *original,
            _ => failure,
        }
    }
}

impl From<CoreStopped> for Failure {
    fn from(stopped: CoreStopped) -> Self {
        NodeError::from(stopped).into()
    }
}

/// Builds a `NotOwner` failure that names the leader, if there is one.
pub fn not_owner(leader: Option<NodeId>) -> Failure {
    NodeError::not_leader(leader).into()
}

/// Builds the failure for an error that a client cannot correct.
pub fn internal(what: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, what.to_string(), "see the server's log")
}
