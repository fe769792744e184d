//! Errors of operations on a node.

use millpond_log::LogError;
use millpond_runtime::NodeId;
use millpond_wire::messages::{Code, Failure};

/// The target core did not respond because the node is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node stopped while the request was under way")]
pub struct CoreStopped;

impl From<CoreStopped> for Failure {
    fn from(stopped: CoreStopped) -> Self {
        Self::new(
            Code::MaybeDone,
            stopped.to_string(),
            "retry after the restart; idempotent producers do so by themselves",
        )
        .retry_after(500)
    }
}

/// Maps a log error to the failure returned to clients.
#[must_use]
pub fn failure_of(error: &LogError) -> Failure {
    let (code, retry_ms) = match error {
        LogError::UnknownGroup { .. } => (Code::UnknownTopic, 0),
        LogError::OffsetOutOfRange { .. } => (Code::OffsetOutOfRange, 0),
        LogError::OutOfOrderSequence { .. } => (Code::OutOfOrderSequence, 0),
        LogError::ProducerFenced { .. } => (Code::ProducerFenced, 0),
        LogError::BadBatch { .. } | LogError::DuplicateForgotten { .. } => (Code::BadBatch, 0),
        LogError::Full { .. } => (Code::Overloaded, 50),
        LogError::Corrupt { .. } => (Code::Corrupt, 0),
        LogError::Stopped { .. } => (Code::MaybeDone, 500),
        // The partition has just changed from unreplicated to replicated.
        LogError::Replica { .. } => (Code::NotOwner, 20),
        // Another replica leads soon.
        LogError::Damaged { .. } => (Code::NotOwner, 50),
        full if full.is_disk_full() => (Code::DiskFull, 1_000),
        _ => (Code::Internal, 0),
    };
    Failure::new(code, error.to_string(), error.advice()).retry_after(retry_ms)
}

/// Whether clients treat a failure as final: it has no retry delay and is not a redirect.
#[must_use]
pub fn is_final(failure: &Failure) -> bool {
    failure.retry_after_ms == 0 && failure.code() != Code::NotOwner
}

/// Builds a `NotOwner` failure that names the leader, if there is one.
#[must_use]
pub fn not_owner(node: Option<NodeId>) -> Failure {
    let (message, retry_ms) = match node {
        Some(node) => (format!("node {node} leads this partition"), 0),
        None => ("no node leads this partition at the moment".to_owned(), 50),
    };
    let advice = match node {
        Some(_) => "refresh the metadata and retry on the leader",
        None => {
            "retry; if this persists, start the nodes that are down: a majority must run (see \
             `millpond cluster health`)"
        }
    };
    let node_id = node.map_or(0, |node| node.0);
    Failure { node_id, ..Failure::new(Code::NotOwner, message, advice).retry_after(retry_ms) }
}

/// Builds the failure returned while a node is catching up on metadata.
#[must_use]
pub fn catching_up() -> Failure {
    let message = "this node is catching up on cluster metadata";
    Failure::new(Code::Unavailable, message, "retry, or use another node").retry_after(200)
}

/// Builds the failure for a partition that does not exist.
#[must_use]
pub fn unknown_partition(topic: &str, partition: u32) -> Failure {
    let shown: String = topic.chars().take(80).collect();
    Failure::new(
        Code::UnknownTopic,
        format!("there is no partition {shown}-{partition}"),
        "refresh the metadata; the topic may have been deleted",
    )
}

pub(crate) fn internal(what: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, what.to_string(), "see the server's log")
}
