//! Sends snapshots to followers that need entries the log has deleted.
//!
//! Raft requests a snapshot ([`crate::storage`]), the driver takes it in the background, and Raft
//! retries. Raft's message is only an offer: the follower then requests the chunks (see
//! `snapshot_receive`), which are rate limited. Raft sends that follower nothing else until the
//! outcome is reported, which always happens, at the latest on timeout. A snapshot stays valid
//! across leader changes, so chunks are served as long as they are requested.

use super::{Driver, snapshot_receive::Incoming};
use crate::{
    members::{Membership, RaftId},
    storage::Offer,
    throttle::RateLimiter,
    wire::{Envelope, Payload, SnapshotChunk, SnapshotEnd, SnapshotRequest, snapshot_number},
};
use bytes::Bytes;
use millpond_log::{LogError, Snapshot};
use millpond_runtime::{GroupId, Nanos, NodeId, Rt, SchedulingClass, limits::BLOCK_BYTES};
use raft::{ProgressState, SnapshotStatus, eraftpb::MessageType};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// Maximum number of chunks served concurrently.
const SERVED_MAX: usize = 32;

/// State of all outgoing and incoming snapshots.
pub(super) struct Snapshots<R: Rt> {
    /// Groups whose snapshot is being taken.
    taking: BTreeSet<GroupId>,
    held: BTreeMap<GroupId, HeldSnapshot<R>>,
    /// Offers whose outcome Raft is waiting for, by recipient.
    offers: BTreeMap<(GroupId, RaftId), Offered>,
    /// Replicas for which a chunk is being read.
    serving: BTreeSet<(GroupId, RaftId)>,
    /// Rate limiter for outgoing chunks.
    limiter: RateLimiter,
    /// Incoming transfers.
    pub(super) incoming: BTreeMap<GroupId, Rc<Incoming>>,
}

impl<R: Rt> Default for Snapshots<R> {
    fn default() -> Self {
        Self {
            taking: BTreeSet::new(),
            held: BTreeMap::new(),
            offers: BTreeMap::new(),
            serving: BTreeSet::new(),
            limiter: RateLimiter::default(),
            incoming: BTreeMap::new(),
        }
    }
}

/// A snapshot retained for sending.
struct HeldSnapshot<R: Rt> {
    number: u64,
    snapshot: Rc<Snapshot<R>>,
    used: Nanos,
    /// Whether a follower has received the snapshot, so that it can be released unless other
    /// transfers use it.
    done: bool,
}

/// An outstanding snapshot offer.
struct Offered {
    number: u64,
    node: NodeId,
    /// Whether the replica has requested a chunk.
    begun: bool,
    last_activity: Nanos,
}

impl<R: Rt> Driver<R> {
    /// Returns the inactivity timeout of a snapshot transfer.
    pub(super) fn snapshot_timeout(&self) -> Duration {
        self.0.config.tick * self.0.config.snapshot_timeout_ticks as u32
    }

    /// Returns the time after which a chunk request is retried.
    pub(super) fn chunk_timeout(&self) -> Duration {
        self.0.config.tick * (4 * self.0.config.heartbeat_ticks) as u32
    }

    pub(super) fn send(&self, node: NodeId, group: GroupId, payload: Payload) {
        self.queue(node).push(Envelope { group, payload });
    }

    /// Takes a snapshot in the background unless the limit is reached. Raft retries its request.
    pub(super) fn take_snapshot(&self, group: GroupId) {
        {
            let mut all = self.0.snapshots.borrow_mut();
            let others =
                all.held.keys().chain(&all.taking).filter(|other| **other != group).count();
            if others >= self.0.config.snapshots_max || !all.taking.insert(group) {
                return;
            }
        }
        let this = self.clone();
        self.0.rt.spawn("raft snapshot", SchedulingClass::Background, async move {
            let taken = this.0.log.take_snapshot(group).await;
            this.0.snapshots.borrow_mut().taking.remove(&group);
            match taken {
                Ok(Some(snapshot)) => this.hold(group, snapshot),
                Ok(None) => {}
                Err(LogError::Stopped { .. }) => {}
                Err(error) => {
                    tracing::warn!(group = group.0, %error, "failed to take a snapshot for a follower");
                    this.on_read_error(group, &error);
                }
            }
        });
    }

    fn hold(&self, group: GroupId, snapshot: Snapshot<R>) {
        let m = &snapshot.manifest;
        let members = match Membership::decode(&m.members.bytes) {
            Ok(members) => members,
            Err(error) => {
                return tracing::error!(group = group.0, term = m.term.0, entry = m.index.0, %error, "failed to decode snapshot membership");
            }
        };
        let number = self.0.rt.rand();
        let offer = Offer { number, index: m.index, term: m.term, conf: members.conf };
        let held = HeldSnapshot {
            number,
            snapshot: Rc::new(snapshot),
            used: self.0.rt.mono(),
            done: false,
        };
        self.0.snapshots.borrow_mut().held.insert(group, held);
        self.with(group, |replica| replica.raw.store().offer(Some(offer)));
    }

    /// Tracks an outgoing message if it is a snapshot offer, because Raft waits for the outcome.
    pub(super) fn note_offer(&self, node: NodeId, envelope: &Envelope) {
        let Payload::Raft(message) = &envelope.payload else { return };
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let offered = Offered {
                number: snapshot_number(message.get_snapshot()),
                node,
                begun: false,
                last_activity: self.0.rt.mono(),
            };
            self.0.snapshots.borrow_mut().offers.insert((envelope.group, message.to), offered);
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
        let missed: Vec<_> = {
            let all = self.0.snapshots.borrow();
            all.offers
                .iter()
                .filter(|(_, offered)| offered.node == node && !offered.begun)
                .map(|(at, _)| *at)
                .collect()
        };
        for (group, to) in missed {
            self.report(group, to, SnapshotStatus::Failure);
        }
    }

    /// Reports the outcome of a snapshot transfer to Raft.
    fn report(&self, group: GroupId, to: RaftId, status: SnapshotStatus) {
        {
            let all = &mut *self.0.snapshots.borrow_mut();
            all.offers.remove(&(group, to));
            if let Some(held) =
                all.held.get_mut(&group).filter(|_| status == SnapshotStatus::Finish)
            {
                held.done = true;
            }
        }
        self.count(|c| c.snapshots_failed += u64::from(status == SnapshotStatus::Failure));
        self.with(group, |replica| replica.with_raft(|raw| raw.report_snapshot(to, status)));
    }

    /// Serves a request for a snapshot chunk.
    pub(super) fn serve_chunk(&self, group: GroupId, node: NodeId, request: SnapshotRequest) {
        let SnapshotRequest { from, to, number, file, position, bytes } = request;
        let now = self.0.rt.mono();
        let all = &mut *self.0.snapshots.borrow_mut();
        let Some(held) = all.held.get_mut(&group).filter(|held| held.number == number) else {
            return self.send(
                node,
                group,
                Payload::End(SnapshotEnd {
                    from: to,
                    to: from,
                    number,
                    done: false,
                    damaged: false,
                }),
            );
        };
        (held.used, held.done) = (now, false);
        if let Some(offered) =
            all.offers.get_mut(&(group, from)).filter(|offered| offered.number == number)
        {
            (offered.begun, offered.last_activity) = (true, now);
        }
        if bytes == 0 || all.serving.len() >= SERVED_MAX || !all.serving.insert((group, from)) {
            return;
        }
        let bytes = (bytes as usize).min(self.chunk_max(all.serving.len()));
        let (this, snapshot) = (self.clone(), Rc::clone(&held.snapshot));
        self.0.rt.spawn("raft snapshot piece", SchedulingClass::Background, async move {
            let chunk = read(&snapshot, file, position, bytes).await;
            if let Ok((_, data)) = &chunk {
                this.throttle_snapshot(data.len()).await;
            }
            this.0.snapshots.borrow_mut().serving.remove(&(group, from));
            match chunk {
                Ok((len, data)) => {
                    this.count(|c| (c.snapshot_chunks, c.snapshot_bytes) = (c.snapshot_chunks + 1, c.snapshot_bytes + data.len() as u64));
                    let chunk = SnapshotChunk { from: to, to: from, number, file, position, len, data };
                    this.send(node, group, Payload::Chunk(chunk));
                }
                Err(error) => {
                    tracing::error!(group = group.0, node = node.0, replica = from, %error, "failed to read snapshot");
                    this.on_read_error(group, &error);
                    this.send(node, group, Payload::End(SnapshotEnd { from: to, to: from, number, done: false, damaged: false }));
                }
            }
        });
    }

    /// Returns the maximum chunk size in bytes (whole blocks, at least one) at which `serving`
    /// concurrent chunks arrive before their requests are retried.
    fn chunk_max(&self, serving: usize) -> usize {
        let bytes =
            u128::from(self.snapshot_rate()) * self.chunk_timeout().as_nanos() / 2_000_000_000;
        let share = usize::try_from(bytes).unwrap_or(usize::MAX) / serving.max(1);
        (share / BLOCK_BYTES * BLOCK_BYTES).max(BLOCK_BYTES)
    }

    /// Returns the current snapshot rate limit, in bytes per second.
    fn snapshot_rate(&self) -> u64 {
        self.0.catch_up_rate.borrow_mut().allowed(self.0.config.snapshot_bytes_per_second)
    }

    /// Waits until the rate limit allows sending `bytes`.
    async fn throttle_snapshot(&self, bytes: usize) {
        let wait = self.0.snapshots.borrow_mut().limiter.wait(
            self.0.rt.mono(),
            bytes,
            self.snapshot_rate(),
        );
        if wait > 0 {
            self.0.rt.sleep(Duration::from_nanos(wait)).await;
        }
    }

    /// Handles a peer's notice that a snapshot transfer has ended.
    pub(super) fn end_snapshot(&self, group: GroupId, node: NodeId, end: SnapshotEnd) {
        let (offered, incoming) = {
            let all = self.0.snapshots.borrow();
            let offered = all
                .offers
                .get(&(group, end.from))
                .is_some_and(|offered| offered.number == end.number);
            (offered, all.incoming.get(&group).cloned())
        };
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
        if let Some(incoming) = incoming {
            incoming.end(node, &end);
        }
    }

    /// Releases unused snapshots and fails timed-out transfers. Called on every tick.
    pub(super) fn tick_snapshots(&self) {
        self.send_snapshot_keepalives();
        let (now, timeout_ns) = (self.0.rt.mono(), self.snapshot_timeout().as_nanos() as Nanos);
        let offers: Vec<_> = self
            .0
            .snapshots
            .borrow()
            .offers
            .iter()
            .map(|(at, offered)| (*at, offered.last_activity))
            .collect();
        for ((group, to), last_activity) in offers {
            let waits = self.0.replicas.borrow().get(&group).is_some_and(|replica| {
                replica.is_leader()
                    && replica
                        .raw
                        .raft
                        .prs()
                        .get(to)
                        .is_some_and(|progress| progress.state == ProgressState::Snapshot)
            });
            if !waits {
                self.0.snapshots.borrow_mut().offers.remove(&(group, to));
            } else if now.saturating_sub(last_activity) > timeout_ns {
                self.report(group, to, SnapshotStatus::Failure);
            }
        }
        let idle = 2 * self.chunk_timeout().as_nanos() as Nanos;
        let unused: Vec<GroupId> = {
            let all = self.0.snapshots.borrow();
            let is_used = |group: &GroupId, held: &HeldSnapshot<R>| {
                (!held.done && now.saturating_sub(held.used) <= idle)
                    || all.offers.keys().chain(&all.serving).any(|(of, _)| of == group)
            };
            all.held
                .iter()
                .filter(|(group, held)| !is_used(group, held))
                .map(|(group, _)| *group)
                .collect()
        };
        for group in unused {
            self.0.snapshots.borrow_mut().held.remove(&group);
            if let Some(replica) = self.0.replicas.borrow().get(&group) {
                replica.raw.store().offer(None);
            }
        }
    }
}

/// Reads a chunk and returns it with the total file length.
async fn read<R: Rt>(
    snapshot: &Snapshot<R>,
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
