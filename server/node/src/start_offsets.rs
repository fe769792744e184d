//! Propagates the leader's log start offset to followers, because record deletion is not a Raft
//! entry.
//!
//! The leader applies retention and the followers trim after it. A request to delete records
//! completes once a majority has trimmed. A follower that was down gets the offset when it returns.
//! A new leader adopts a follower's higher start offset, so deleted records do not reappear after a
//! leader change.

use crate::Core;
use millpond_metadata::catalog::LogDirId;
use millpond_partition::{NodeError, Partition};
use millpond_runtime::{GroupId, NodeId, Offset, Rt, SchedulingClass, Term, rt::timeout};
use millpond_wire::messages::{Code, Failure, Kind, Starts};
use std::{collections::BTreeMap, rc::Rc, time::Duration};

/// Request timeout; the update is retried later.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Sends the log start offsets of those `groups` that this core leads to followers that may not
    /// have them.
    pub(crate) fn propagate_start_offsets(self: &Rc<Self>, groups: &[GroupId]) {
        let mut by_node: BTreeMap<NodeId, Vec<(GroupId, Term, Offset)>> = BTreeMap::new();
        for group in groups {
            let Some((driver, wanted)) = self.replica_assignment(*group) else { continue };
            let (Some(partition), Some(status)) =
                (self.partition(*group), driver.status(*group).filter(|s| s.serves))
            else {
                continue;
            };
            let Ok(state) = partition.state() else { continue };
            for replica in wanted
                .now
                .iter()
                .filter(|r| r.node != self.identity.node_id && driver.is_peer_alive(NodeId(r.node)))
            {
                let node = NodeId(replica.node);
                if !self.follower_starts.has(*group, node, status.term, state.start_offset) {
                    by_node.entry(node).or_default().push((
                        *group,
                        status.term,
                        state.start_offset,
                    ));
                }
            }
        }
        for (node, starts) in by_node {
            let core = Rc::clone(self);
            self.rt.spawn("send log start offsets", SchedulingClass::Background, async move {
                // Failures are retried in a later round.
                let _ = core.send_start_offsets(node, &starts).await;
            });
        }
    }

    async fn send_start_offsets(
        self: &Rc<Self>,
        node: NodeId,
        starts: &[(GroupId, Term, Offset)],
    ) -> Result<Vec<Offset>, Failure> {
        let request = Starts {
            groups: starts.iter().map(|(group, ..)| group.0).collect(),
            offsets: starts.iter().map(|(.., start)| start.0).collect(),
        };
        let late = |e: millpond_runtime::rt::Deadline| {
            Failure::new(Code::Unavailable, e.to_string(), "retry").retry_after(100)
        };
        let there: Starts =
            timeout(&self.rt, REQUEST_TIMEOUT, self.peers.call(node, Kind::Starts, &request))
                .await
                .map_err(late)??;
        let mut offsets = Vec::with_capacity(starts.len());
        for ((group, term, start), there) in starts.iter().zip(&there.offsets) {
            let there = Offset(*there);
            offsets.push(there);
            if there > *start {
                // The follower has deleted more. Adopt its offset so that no leader serves those
                // records.
                if let Some(partition) = self.partition(*group) {
                    trim(&partition, there).await?;
                }
            } else {
                self.follower_starts.record(*group, node, *term, there);
            }
        }
        Ok(offsets)
    }

    /// Sends a group's log start offset to its followers. Succeeds if a majority of the replicas
    /// has applied it.
    pub async fn replicate_start_offset(self: &Rc<Self>, group: GroupId) -> Result<(), NodeError> {
        let Some((driver, wanted)) = self.replica_assignment(group) else { return Ok(()) };
        let partition = self.partition(group).ok_or(NodeError::NoLeader)?;
        let (term, start) = (partition.leads()?, partition.state()?.start_offset);
        let mut trimmed = 1;
        for replica in wanted
            .now
            .iter()
            .filter(|r| r.node != self.identity.node_id && driver.is_peer_alive(NodeId(r.node)))
        {
            let reported =
                self.send_start_offsets(NodeId(replica.node), &[(group, term, start)]).await;
            trimmed += usize::from(
                reported.is_ok_and(|starts| starts.first().is_some_and(|there| *there >= start)),
            );
        }
        if trimmed * 2 > wanted.now.len() {
            return Ok(());
        }
        Err(NodeError::TrimNotReplicated { trimmed, replicas: wanted.now.len() })
    }

    /// Applies log start offsets sent by a leader and returns the resulting local start offsets.
    pub async fn apply_start_offsets(
        self: &Rc<Self>,
        from: NodeId,
        starts: Starts,
    ) -> Result<Starts, Failure> {
        let mut reply = Starts {
            groups: starts.groups.clone(),
            offsets: Vec::with_capacity(starts.groups.len()),
        };
        for (group, offset) in starts.groups.iter().zip(&starts.offsets) {
            let (group, offset) = (GroupId(*group), Offset(*offset));
            let log_dir = self
                .catalog
                .borrow()
                .partition_of(group)
                .map(|(topic, n)| topic.partitions[n as usize].log_dir);
            let here =
                self.at(self.owner(log_dir.unwrap_or(LogDirId(0))), move |core| async move {
                    let partition = core.partition(group).ok_or(NodeError::NoLeader)?;
                    let leader = core
                        .log_dirs
                        .drivers()
                        .find_map(|driver| driver.status(group))
                        .and_then(|status| status.leader_node);
                    if leader.is_some_and(|leader| leader != from) {
                        return Err(NodeError::not_leader(leader));
                    }
                    trim(&partition, offset).await?;
                    Ok(partition.state()?.start_offset)
                });
            reply.offsets.push(here.await??.0);
        }
        Ok(reply)
    }
}

/// Advances the log start offset to `start`, capped at the local high watermark.
async fn trim(partition: &Partition, start: Offset) -> Result<(), NodeError> {
    let state = partition.state()?;
    let start = start.min(state.high_watermark);
    if start > state.start_offset {
        let lsn = partition.log.trim(partition.group, start)?;
        partition.log.synced(lsn).await?;
    }
    Ok(())
}
