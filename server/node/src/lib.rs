//! Request handling on a core: the partitions it owns and its copy of the cluster metadata.
//!
//! The code is generic over the runtime trait ([`millpond_runtime::Rt`]), so it runs both in
//! production and in the simulator. A core owns the log directories `core-NN` for which
//! `NN % cores` is its number, and their partitions. Other cores are reached over the mesh
//! ([`Core::at`]). Only core 0 changes the catalog; the others apply what it has synced.
//!
//! - [`config`]: node configuration
//! - [`budget`]: memory pools for in-flight requests
//! - [`shared`]: state shared by the cores and the control thread
//! - `watch`: waiting for changes of that state
//! - [`core`]: per-core state
//! - [`mesh`]: calls between cores
//! - [`partition`]: a partition on its owning core
//! - [`produce`]: appends
//! - `transfer_queue`: appends queued during a leadership transfer
//! - [`read`]: fetches
//! - [`offset_lookup`]: offset lookups
//! - [`apply_metadata`]: applying catalog changes on a core
//! - [`meta`]: making catalog changes
//! - [`groups`]: consumer groups
//! - [`cluster`]: peers and the leader cache
//! - [`addresses`]: peer addresses by host name
//! - [`remote`]: requests to other nodes
//! - [`reconcile`]: reconciling replicas with the catalog
//! - `rebuild`: rebuilding damaged replicas
//! - `start_offsets`: propagating the leader's log start offset
//! - [`health`]: cluster health
//! - `disk`: disk space
//! - [`clock`]: cluster time
//! - [`replica_stats`]: replica statistics for metrics

pub mod addresses;
pub mod apply_metadata;
pub mod budget;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod core;
mod disk;
pub mod groups;
pub mod health;
pub mod mesh;
pub mod meta;
pub mod metrics;
pub mod offset_lookup;
pub mod partition;
pub mod produce;
mod promotion;
pub mod read;
mod rebuild;
pub mod reconcile;
pub mod remote;
pub mod replica_stats;
pub mod shared;
mod start_offsets;
pub mod startup;
mod transfer_queue;
mod watch;

pub use config::NodeConfig;
pub use core::Core;
pub use shared::{Shared, Stage};

use millpond_log::LogError;
use millpond_runtime::{NodeId, Rt, rt::timeout};
use millpond_wire::messages::{Code, Failure};
use std::time::Duration;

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

/// How long a request waits for capacity on a full disk. Short, because space is unlikely to appear
/// soon; not zero, to bound the retry rate of internal tasks.
const FULL_DISK_WAIT: Duration = Duration::from_millis(200);
/// Interval between disk-full checks while waiting for capacity.
const CAPACITY_POLL: Duration = Duration::from_millis(500);

/// Waits up to `wait` for capacity in a log, and only briefly if the disk is full. If there is
/// still none, the following append fails with the reason.
pub(crate) async fn await_capacity<R: Rt>(rt: &R, log: &millpond_log::Log<R>, wait: Duration) {
    let until = rt.mono() + wait.as_nanos() as u64;
    while !log.has_capacity() && rt.mono() < until {
        let is_full = log.stats().disk_full;
        let waited = timeout(
            rt,
            if is_full { FULL_DISK_WAIT } else { CAPACITY_POLL },
            log.wait_for_capacity(),
        )
        .await;
        if is_full && waited.is_err() {
            return;
        }
    }
}
