//! Forced recovery after permanent quorum loss: a local replica becomes the only member of its
//! group.
//!
//! Raft never does this, because writes that only the other replicas had are lost even if
//! acknowledged. So an operator runs it on a stopped node, after a preview. Everything in the
//! replica then counts as committed, including unacknowledged entries.
//!
//! The replica keeps its id and term and, as the only voter, leads the next term. Pending
//! membership changes are skipped: the new membership applies as of the last entry.

use super::identity;
use crate::{NodeConfig, config::log_dir_name, internal_topic, shared::StartFailed};
use millpond_log::{HardState, Log, LogConfig, LogError, Members};
use millpond_metadata::catalog::{Catalog, LogDirId, META, META_GROUP};
use millpond_raft::Membership;
use millpond_runtime::{GroupId, NodeId, Runtime};
use std::collections::BTreeMap;

/// State of a local replica, for judging what a forced recovery would lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurvivingReplica {
    /// Topic name; `__meta` for the catalog.
    pub topic: String,
    /// Partition number; 0 for the catalog.
    pub partition: u32,
    /// Number of voters in the group, including this replica if it votes.
    pub voters: usize,
    /// Log end offset.
    pub end: u64,
    /// High watermark known to this replica.
    pub committed: u64,
    /// Timestamp of the newest record, in ms since 1970. Later acknowledged records may be lost.
    pub newest_ms: Option<i64>,
    /// Whether the replica was made the only member of its group.
    pub recovered: bool,
}

/// Lists all replicas of a stopped node and makes each `chosen` one (by topic and partition) the
/// only member of its group.
pub async fn recover(
    rt: &Runtime,
    config: &NodeConfig,
    chosen: impl Fn(&str, u32) -> bool,
) -> Result<Vec<SurvivingReplica>, StartFailed> {
    let data = config.data.display();
    let nothing = || {
        StartFailed::new(
            format!("cannot recover {data}"),
            "there is no node in it",
            "give the data directory of a node: --data DIR",
        )
    };
    let (node, _) = identity::read(rt, config).await?.ok_or_else(nothing)?;
    let (mut catalog, mut all) = (Catalog::new(), Vec::new());
    for log_dir in 0..node.log_dirs {
        let dir = config.data.join(log_dir_name(log_dir));
        let settings = LogConfig {
            cluster_id: node.cluster_id,
            node_id: node.node_id,
            ..config.log_config(log_dir, 1, usize::from(node.log_dirs))
        };
        let failed = |e: LogError| {
            StartFailed::new(format!("cannot recover {}", dir.display()), &e, e.advice())
        };
        let (log, _) = Log::open(rt.clone(), dir.clone(), settings).await.map_err(failed)?;
        if LogDirId(log_dir) == LogDirId(0) {
            internal_topic::replay(rt, &log, META_GROUP, |key, value| {
                catalog.apply(key, value).map(drop)
            })
            .await?;
        }
        let mut groups = log.groups();
        groups.sort_unstable();
        for group in groups {
            let (topic, partition) = match catalog.partition_of(group) {
                Some((topic, number)) => (topic.name.clone(), number),
                None if group == META_GROUP => (META.to_owned(), 0),
                // The group belongs to no topic and is dropped at the next start.
                None => continue,
            };
            let act = chosen(&topic, partition);
            all.extend(
                recover_group(&log, group, NodeId(node.node_id), (topic, partition), act)
                    .await
                    .map_err(failed)?,
            );
        }
        log.close().await;
    }
    all.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(all)
}

/// Inspects one group and recovers it if `act` is set; `None` if it is unreplicated.
async fn recover_group(
    log: &Log,
    group: GroupId,
    node: NodeId,
    (topic, partition): (String, u32),
    act: bool,
) -> Result<Option<SurvivingReplica>, LogError> {
    let (Some(replica), Some(state)) = (log.replica(group), log.state(group)) else {
        return Ok(None);
    };
    let known = Membership::decode(&replica.members.bytes)
        .map_err(|e| LogError::Replica { group, what: e.to_string() })?;
    let left = SurvivingReplica {
        topic,
        partition,
        voters: known.conf.voters.len(),
        end: state.end_offset.0,
        committed: state.high_watermark.0,
        newest_ms: state.max_timestamp,
        recovered: act,
    };
    if act {
        // Keep the others as known non-members so that the leader logs their removal; otherwise new
        // replicas replaying the log would count them.
        let nodes = known.nodes.into_iter().chain([(known.me, node)]).collect();
        let single_voter =
            Membership { nodes, ..Membership::first(known.me, BTreeMap::from([(known.me, node)])) };
        log.set_members(
            group,
            Members { index: replica.last_index, bytes: single_voter.encode() },
        )?;
        let lsn =
            log.set_hard_state(group, HardState { commit: replica.last_index, ..replica.hard })?;
        log.synced(lsn).await?;
    }
    Ok(Some(left))
}
