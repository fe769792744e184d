//! Receives snapshots.
//!
//! The driver handles a snapshot offer itself. It requests one chunk at a time and retries on
//! timeout, so a broken connection costs at most one chunk. Once the snapshot is complete and
//! verified, the log installs it and the replica restarts from it. Only then is the offer passed to
//! Raft, which finds the entry present and acknowledges it. Raft therefore never waits for a
//! snapshot to be persisted.
//!
//! A snapshot whose last entry is already in the log, committed or not, is never installed: later
//! entries may have been acknowledged to a leader.

use super::Driver;
use crate::{
    members::Membership,
    replica::Replica,
    snapshot::Incoming,
    wire::{CHUNK_BYTES_MAX, Payload, SnapshotChunk, SnapshotEnd, snapshot_number},
};
use bytes::{Bytes, BytesMut};
use millpond_log::{
    LogError, Lsn, Manifest, Received,
    snapshot::{MANIFEST_BYTES_MAX, Ready},
};
use millpond_runtime::{
    GroupId, Index, NodeId, Rt, SchedulingClass, Term, limits::BLOCK_BYTES, rt::timeout,
};
use raft::eraftpb::{Message, MessageType};
use std::rc::Rc;

/// Reason an incoming snapshot transfer failed.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("the sender stopped responding or no longer has the snapshot")]
    Gone,
    #[error("the snapshot does not match the offer: {0}")]
    Invalid(String),
    #[error("the replica is temporarily unavailable")]
    ReplicaUnavailable,
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Result of an attempt to install a snapshot.
enum InstallOutcome {
    /// Installed, and durable once the journal has synced to this position.
    Installed(Lsn),
    /// The installation must be retried later.
    Later(Received),
    /// The snapshot is no longer needed.
    Obsolete(Received),
    /// The installation failed permanently.
    Refused(LogError, Received),
}

impl Driver {
    /// Handles a leader's snapshot offer.
    pub(super) fn on_snapshot_offer(&self, replica: &mut Replica, node: NodeId, offer: Message) {
        if offer.term < replica.raft().term {
            return;
        }
        let group = replica.group();
        let incoming = Incoming::new(node, offer);
        if has_entry(replica, incoming.last_entry()) {
            return step_offer(replica, incoming.offer().clone());
        }
        if let Some(current) = self.0.incoming_snapshots.get(group) {
            // The current transfer continues while its sender is alive, even across leader changes.
            return current.defer_offer(incoming);
        }
        let incoming = Rc::new(incoming);
        if !self.0.incoming_snapshots.try_insert(group, &incoming) {
            return self.send(node, group, Payload::End(incoming.failure()));
        }
        let this = self.clone();
        self.0.rt.spawn("raft snapshot receipt", SchedulingClass::Background, async move {
            let outcome = this.receive_snapshot(group, &incoming).await;
            this.0.incoming_snapshots.remove(group);
            if let Err(error) = &outcome {
                let (Index(entry), Term(term)) = incoming.last_entry();
                tracing::info!(
                    group = group.0,
                    term,
                    entry,
                    node = incoming.node().0,
                    %error,
                    "snapshot transfer failed"
                );
                this.count(|c| c.snapshots_failed += 1);
            }
            let damaged = matches!(&outcome, Err(ReceiveError::Log(error)) if error.is_damage());
            let end = SnapshotEnd { done: outcome.is_ok(), damaged, ..incoming.failure() };
            this.send(node, group, Payload::End(end));
            this.respond_to_other_offer(group, &incoming, outcome.is_ok());
        });
    }

    /// Responds to an offer that another leader made during the transfer. The response reports the
    /// replica's new position, from which entries may suffice.
    fn respond_to_other_offer(&self, group: GroupId, incoming: &Incoming, done: bool) {
        let Some((node, offer)) = incoming.take_deferred_offer() else { return };
        let (from, to, number) = (offer.to, offer.from, snapshot_number(offer.get_snapshot()));
        if done {
            let mut updated = offer;
            *updated.mut_snapshot() = incoming.offer().get_snapshot().clone();
            self.with(group, |replica| {
                if updated.term >= replica.raft().term && has_entry(replica, incoming.last_entry())
                {
                    step_offer(replica, updated);
                }
            });
        }
        self.send(
            node,
            group,
            Payload::End(SnapshotEnd { from, to, number, done, damaged: false }),
        );
    }

    /// Handles a received snapshot chunk.
    pub(super) fn on_chunk(&self, group: GroupId, node: NodeId, chunk: SnapshotChunk) {
        if let Some(incoming) = self.0.incoming_snapshots.get(group) {
            incoming.deliver(node, chunk);
        }
    }

    /// Sends keepalives for snapshots that are being verified or installed. Called on every tick.
    pub(super) fn send_snapshot_keepalives(&self) {
        for (group, incoming) in self.0.incoming_snapshots.finishing() {
            self.send(incoming.node(), group, incoming.request(0, 0, 0));
        }
    }

    async fn receive_snapshot(
        &self,
        group: GroupId,
        incoming: &Incoming,
    ) -> Result<(), ReceiveError> {
        let manifest = self.manifest(group, incoming).await?;
        let mut receiving = self.0.log.receive(group, manifest).await?;
        let chunk_max = self.0.config.snapshot_chunk_bytes.clamp(BLOCK_BYTES, CHUNK_BYTES_MAX)
            / BLOCK_BYTES
            * BLOCK_BYTES;
        while let Some((file, position, left)) = receiving.wanted() {
            let bytes = usize::try_from(left).map_or(chunk_max, |left| left.min(chunk_max));
            let written =
                match self.fetch_chunk(group, incoming, file as u64 + 1, position, bytes).await {
                    Ok(chunk) => receiving.write(&chunk.data).await.map_err(ReceiveError::Log),
                    Err(error) => Err(error),
                };
            if let Err(error) = written {
                receiving.abandon().await?;
                return Err(error);
            }
        }
        incoming.begin_finishing();
        let received = receiving.finish().await?;
        self.install_and_restart(group, incoming, received).await
    }

    async fn manifest(
        &self,
        group: GroupId,
        incoming: &Incoming,
    ) -> Result<Manifest, ReceiveError> {
        let mut bytes = BytesMut::new();
        loop {
            let chunk =
                self.fetch_chunk(group, incoming, 0, bytes.len() as u64, CHUNK_BYTES_MAX).await?;
            if chunk.len > MANIFEST_BYTES_MAX as u64 || chunk.data.is_empty() {
                return Err(ReceiveError::Invalid(format!(
                    "manifest of {} bytes with a chunk of {} bytes",
                    chunk.len,
                    chunk.data.len()
                )));
            }
            bytes.extend_from_slice(&chunk.data);
            if bytes.len() as u64 >= chunk.len {
                break;
            }
        }
        let manifest =
            Manifest::decode(&bytes).map_err(|error| ReceiveError::Invalid(error.to_string()))?;
        if (manifest.index, manifest.term) != incoming.last_entry() {
            return Err(ReceiveError::Invalid(format!(
                "it ends with entry {} of term {}",
                manifest.index, manifest.term
            )));
        }
        Membership::decode(&manifest.members.bytes)
            .map_err(|error| ReceiveError::Invalid(error.to_string()))?;
        Ok(manifest)
    }

    /// Fetches a chunk or a prefix of it, retrying until the snapshot timeout.
    async fn fetch_chunk(
        &self,
        group: GroupId,
        incoming: &Incoming,
        file: u64,
        position: u64,
        bytes: usize,
    ) -> Result<SnapshotChunk, ReceiveError> {
        let rt = &self.0.rt;
        let since = rt.mono();
        let mut tries = 0_u64;
        loop {
            if self.is_stopping()
                || incoming.is_gone()
                || u128::from(rt.mono() - since) > self.0.config.snapshot_timeout().as_nanos()
            {
                return Err(ReceiveError::Gone);
            }
            self.count(|c| c.snapshots_resumed += u64::from(tries > 0));
            tries += 1;
            self.send(incoming.node(), group, incoming.request(file, position, bytes));
            if let Ok(chunk) =
                timeout(rt, self.0.config.chunk_timeout(), incoming.wait_for_chunk(file, position))
                    .await
            {
                let Some(chunk) = chunk else { return Err(ReceiveError::Gone) };
                let len = chunk.data.len();
                let fits =
                    (1..=bytes).contains(&len) && (file == 0 || len.is_multiple_of(BLOCK_BYTES));
                return if fits {
                    Ok(chunk)
                } else {
                    Err(ReceiveError::Invalid(format!("received {len} bytes, requested {bytes}")))
                };
            }
        }
    }

    /// Installs a received snapshot and restarts the replica from it.
    async fn install_and_restart(
        &self,
        group: GroupId,
        incoming: &Incoming,
        mut received: Received,
    ) -> Result<(), ReceiveError> {
        let since = self.0.rt.mono();
        loop {
            let ready = received.ready().await;
            received = match self.install(group, incoming, ready) {
                InstallOutcome::Installed(lsn) => {
                    self.0.log.synced(lsn).await?;
                    return self.restart_from_snapshot(group, incoming);
                }
                InstallOutcome::Obsolete(received) => return Ok(received.abandon().await?),
                InstallOutcome::Refused(error, received) => {
                    received.abandon().await?;
                    return Err(error.into());
                }
                InstallOutcome::Later(received) => received,
            };
            if self.is_stopping()
                || u128::from(self.0.rt.mono() - since)
                    > self.0.config.snapshot_timeout().as_nanos()
            {
                received.abandon().await?;
                return Err(ReceiveError::ReplicaUnavailable);
            }
            self.0.rt.sleep(self.0.config.tick).await;
        }
    }

    fn install(&self, group: GroupId, incoming: &Incoming, ready: Ready) -> InstallOutcome {
        let mut replicas = self.0.replicas.borrow_mut();
        let Some(replica) = replicas.get(&group) else {
            return InstallOutcome::Later(ready.postpone());
        };
        if has_entry(replica, incoming.last_entry()) || replica.is_leader() {
            return InstallOutcome::Obsolete(ready.postpone());
        }
        let mut members = match Membership::decode(&ready.manifest().members.bytes) {
            Ok(members) => members,
            Err(error) => {
                return InstallOutcome::Refused(
                    LogError::Replica { group, what: error.to_string() },
                    ready.postpone(),
                );
            }
        };
        members.me = replica.members().me;
        match self.0.log.install(ready, members.encode()) {
            Ok(lsn) => {
                // Messages held until the next sync are dropped.
                replicas.remove(&group).into_iter().for_each(|mut replica| replica.fail_waiters());
                InstallOutcome::Installed(lsn)
            }
            Err(refused) => match *refused {
                (error, received) if error.is_retryable() => {
                    let (Index(entry), Term(term)) = incoming.last_entry();
                    tracing::debug!(
                        group = group.0,
                        term,
                        entry,
                        node = incoming.node().0,
                        %error,
                        "snapshot installation deferred"
                    );
                    InstallOutcome::Later(received)
                }
                (error, received) => InstallOutcome::Refused(error, received),
            },
        }
    }

    /// Reopens the replica once the snapshot is durable.
    fn restart_from_snapshot(
        &self,
        group: GroupId,
        incoming: &Incoming,
    ) -> Result<(), ReceiveError> {
        if self.is_stopping() {
            return Err(ReceiveError::ReplicaUnavailable);
        }
        let (Index(entry), Term(term)) = incoming.last_entry();
        if let Err(error) = self.open(group) {
            tracing::error!(
                group = group.0,
                term,
                entry,
                node = incoming.node().0,
                %error,
                "failed to restart replica from snapshot"
            );
            self.0.health.borrow_mut().mark_broken(group, error.to_string());
            return Err(ReceiveError::Invalid(error.to_string()));
        }
        self.count(|c| c.snapshots_installed += 1);
        tracing::info!(
            group = group.0,
            term,
            entry,
            node = incoming.node().0,
            "snapshot installed"
        );
        self.0.callbacks.notify_installed(group, Index(entry));
        self.with(group, |replica| {
            replica.record_sender(incoming.offer().from, incoming.node());
            step_offer(replica, incoming.offer().clone());
        });
        Ok(())
    }
}

/// Returns whether the replica has committed `index` or has an entry with this index and term.
fn has_entry(replica: &Replica, (index, term): (Index, Term)) -> bool {
    let log = &replica.raft().raft_log;
    index.0 <= log.committed || log.match_term(index.0, term.0)
}

/// Passes Raft an offer whose last entry is already in the log. Raft acknowledges it and stores
/// nothing.
fn step_offer(replica: &mut Replica, mut offer: Message) {
    let mut conf = replica.members().conf.clone();
    if !conf.voters.contains(&replica.members().me) {
        // This replica is not a voter in its own view, so Raft would not respond.
        conf.voters.push(replica.members().me);
    }
    let metadata = offer.mut_snapshot();
    metadata.data = Bytes::new();
    metadata.mut_metadata().set_conf_state(conf);
    debug_assert_eq!(offer.get_msg_type(), MessageType::MsgSnapshot);
    // A message that Raft rejects has no effect.
    let _ = replica.with_raft(|raw| raw.step(offer));
}
