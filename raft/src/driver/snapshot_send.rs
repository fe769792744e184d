//! Sends snapshots to followers that need entries the log has deleted.
//!
//! Raft requests a snapshot ([`crate::storage`]), the driver takes it in the background, and Raft
//! retries. Raft's message is only an offer: the follower then requests the chunks (see
//! `snapshot_receive`), which are rate limited. Raft sends that follower nothing else until the
//! outcome is reported, which always happens, at the latest on timeout. A snapshot stays valid
//! across leader changes, so chunks are served as long as they are requested.

use super::Driver;
use crate::{
    members::{Membership, RaftId},
    storage::Offer,
    wire::{Envelope, Payload, SnapshotChunk, SnapshotEnd, SnapshotRequest, snapshot_number},
};
use bytes::Bytes;
use millpond_log::{LogError, Snapshot};
use millpond_runtime::{GroupId, Nanos, NodeId, Rt, SchedulingClass, limits::BLOCK_BYTES};
use raft::{ProgressState, SnapshotStatus, eraftpb::MessageType};

impl Driver {
    /// Takes a snapshot in the background unless the limit is reached. Raft retries its request.
    pub(super) fn take_snapshot(&self, group: GroupId) {
        if !self.0.outgoing_snapshots.borrow_mut().begin_taking(group) {
            return;
        }
        let this = self.clone();
        self.0.rt.spawn("raft snapshot", SchedulingClass::Background, async move {
            let taken = this.0.log.take_snapshot(group).await;
            this.0.outgoing_snapshots.borrow_mut().end_taking(group);
            match taken {
                Ok(Some(snapshot)) => this.hold(group, snapshot),
                Ok(None) => {}
                Err(LogError::Stopped { .. }) => {}
                Err(error) => {
                    tracing::warn!(
                        group = group.0,
                        %error,
                        "failed to take a snapshot for a follower"
                    );
                    this.on_read_error(group, &error);
                }
            }
        });
    }

    fn hold(&self, group: GroupId, snapshot: Snapshot) {
        let m = &snapshot.manifest;
        let members = match Membership::decode(&m.members.bytes) {
            Ok(members) => members,
            Err(error) => {
                return tracing::error!(
                    group = group.0,
                    term = m.term.0,
                    entry = m.index.0,
                    %error,
                    "failed to decode snapshot membership"
                );
            }
        };
        let number = self.0.rt.rand();
        let offer = Offer { number, index: m.index, term: m.term, conf: members.conf };
        self.0.outgoing_snapshots.borrow_mut().hold(group, number, snapshot, self.0.rt.mono());
        self.with(group, |replica| replica.storage().offer(Some(offer)));
    }

    /// Tracks an outgoing message if it is a snapshot offer, because Raft waits for the outcome.
    pub(super) fn note_offer(&self, node: NodeId, envelope: &Envelope) {
        let Payload::Raft(message) = &envelope.payload else { return };
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let (to, now) = ((envelope.group, message.to), self.0.rt.mono());
            let number = snapshot_number(message.get_snapshot());
            self.0.outgoing_snapshots.borrow_mut().add_offer(to, node, number, now);
            self.count(|c| c.snapshots_offered += 1);
            let entry = message.get_snapshot().get_metadata().index;
            tracing::info!(
                group = envelope.group.0,
                term = message.term,
                entry,
                node = node.0,
                replica = message.to,
                "snapshot offered"
            );
        }
    }

    /// Fails the offers to an unreachable node whose transfer has not started, because they may
    /// have been lost.
    pub(super) fn fail_unstarted_offers(&self, node: NodeId) {
        let missed = self.0.outgoing_snapshots.borrow().unstarted_offers(node);
        for (group, to) in missed {
            self.report(group, to, SnapshotStatus::Failure);
        }
    }

    /// Reports the outcome of a snapshot transfer to Raft.
    fn report(&self, group: GroupId, to: RaftId, status: SnapshotStatus) {
        self.0.outgoing_snapshots.borrow_mut().remove_offer((group, to));
        if status == SnapshotStatus::Finish {
            self.0.outgoing_snapshots.borrow_mut().mark_delivered(group);
        }
        self.count(|c| c.snapshots_failed += u64::from(status == SnapshotStatus::Failure));
        self.with(group, |replica| replica.with_raft(|raw| raw.report_snapshot(to, status)));
    }

    /// Serves a request for a snapshot chunk.
    pub(super) fn serve_chunk(&self, group: GroupId, node: NodeId, request: SnapshotRequest) {
        let SnapshotRequest { from, to, number, file, position, bytes } = request;
        let failure = SnapshotEnd { from: to, to: from, number, done: false, damaged: false };
        let mut outgoing = self.0.outgoing_snapshots.borrow_mut();
        let Some(snapshot) = outgoing.record_request((group, from), number, self.0.rt.mono())
        else {
            return self.send(node, group, Payload::End(failure));
        };
        if bytes == 0 {
            // The request is a keepalive.
            return;
        }
        let Some(serving) = outgoing.begin_serving((group, from)) else { return };
        let bytes = (bytes as usize).min(self.chunk_max(serving));
        let this = self.clone();
        self.0.rt.spawn("raft snapshot piece", SchedulingClass::Background, async move {
            let chunk = read(&snapshot, file, position, bytes).await;
            if let Ok((_, data)) = &chunk {
                this.0.throttle.admit_chunk(&this.0.rt, &this.0.config, data.len()).await;
            }
            this.0.outgoing_snapshots.borrow_mut().end_serving((group, from));
            match chunk {
                Ok((len, data)) => {
                    this.count(|c| {
                        c.snapshot_chunks += 1;
                        c.snapshot_bytes += data.len() as u64;
                    });
                    let chunk =
                        SnapshotChunk { from: to, to: from, number, file, position, len, data };
                    this.send(node, group, Payload::Chunk(chunk));
                }
                Err(error) => {
                    tracing::error!(
                        group = group.0,
                        node = node.0,
                        replica = from,
                        %error,
                        "failed to read snapshot"
                    );
                    this.on_read_error(group, &error);
                    this.send(node, group, Payload::End(failure));
                }
            }
        });
    }

    /// Returns the maximum chunk size in bytes (whole blocks, at least one) at which `serving`
    /// concurrent chunks arrive before their requests are retried.
    fn chunk_max(&self, serving: usize) -> usize {
        let rate = self.0.throttle.snapshot_rate(&self.0.config);
        let bytes = u128::from(rate) * self.0.config.chunk_timeout().as_nanos() / 2_000_000_000;
        let share = usize::try_from(bytes).unwrap_or(usize::MAX) / serving.max(1);
        (share / BLOCK_BYTES * BLOCK_BYTES).max(BLOCK_BYTES)
    }

    /// Handles a peer's notice that a snapshot transfer has ended.
    pub(super) fn end_snapshot(&self, group: GroupId, node: NodeId, end: SnapshotEnd) {
        let offered = self.0.outgoing_snapshots.borrow().is_offered((group, end.from), end.number);
        if offered {
            self.report(
                group,
                end.from,
                if end.done { SnapshotStatus::Finish } else { SnapshotStatus::Failure },
            );
        }
        if end.damaged && offered {
            self.verify_segments(group);
        }
        if let Some(incoming) = self.0.incoming_snapshots.get(group) {
            incoming.end(node, &end);
        }
    }

    /// Releases unused snapshots and fails timed-out transfers. Called on every tick.
    pub(super) fn expire_outgoing_snapshots(&self) {
        let (now, timeout_ns) =
            (self.0.rt.mono(), self.0.config.snapshot_timeout().as_nanos() as Nanos);
        let offers = self.0.outgoing_snapshots.borrow().offers();
        for ((group, to), last_activity) in offers {
            let waits = self.0.replicas.borrow().get(&group).is_some_and(|replica| {
                replica.is_leader()
                    && replica
                        .raft()
                        .prs()
                        .get(to)
                        .is_some_and(|progress| progress.state == ProgressState::Snapshot)
            });
            if !waits {
                self.0.outgoing_snapshots.borrow_mut().remove_offer((group, to));
            } else if now.saturating_sub(last_activity) > timeout_ns {
                self.report(group, to, SnapshotStatus::Failure);
            }
        }
        let idle = 2 * self.0.config.chunk_timeout().as_nanos() as Nanos;
        let released = self.0.outgoing_snapshots.borrow_mut().release_unused(now, idle);
        for group in released {
            if let Some(replica) = self.0.replicas.borrow().get(&group) {
                replica.storage().offer(None);
            }
        }
    }
}

/// Reads a chunk and returns it with the total file length.
async fn read(
    snapshot: &Snapshot,
    file: u64,
    position: u64,
    len: usize,
) -> Result<(u64, Bytes), LogError> {
    let manifest = snapshot.manifest_bytes();
    if file == 0 {
        let from = usize::try_from(position).unwrap_or(usize::MAX).min(manifest.len());
        return Ok((
            manifest.len() as u64,
            manifest.slice(from..manifest.len().min(from.saturating_add(len))),
        ));
    }
    let at = usize::try_from(file - 1).unwrap_or(usize::MAX);
    let whole = snapshot.manifest.files.get(at).map_or(0, |file| file.bytes);
    if position >= whole {
        return Ok((position, Bytes::new()));
    }
    Ok((whole, snapshot.read(at, position, len).await?.into()))
}
