//! The produce path: appends a batch to a partition on any core.
//!
//! The owning core appends directly. Other cores forward the batch as an owned message; it is
//! appended in arrival order and acknowledged after the sync. If the log has no capacity, the
//! request and all later ones on its connection wait, which provides backpressure. It fails only if
//! the log has admitted no producer for [`CAPACITY_WAIT`] or the disk is full.
//!
//! Errors based on producer state are final, and a deposed leader may have stale state. With
//! `acks=all` they are returned only after a quorum confirms leadership. Later batches fail
//! likewise or are appended by a leader that has seen all earlier ones, so order is preserved
//! either way.

mod attempts;
mod provisional;
mod regional;
mod transfer;

pub use attempts::Attempts;

use crate::core::{
    Core,
    append_queues::{Appended, Checked, ForwardedAppend},
    backup::Arrival,
    mesh::Call,
};
use bytes::BytesMut;
use millpond_batch::Header;
use millpond_log::{Log, LogError};
use millpond_metadata::catalog::regions::Mode;
use millpond_partition::{CAPACITY_WAIT, CoreStopped, NodeError, Partition, Pending, Produced};
use millpond_runtime::{CoreId, GroupId, NodeId, Offset, Rt, SchedulingClass, Term};
use std::rc::Rc;
use tokio::sync::oneshot;

/// Memory overhead of a forwarded batch, in bytes.
const FORWARD_OVERHEAD_BYTES: usize = 512;

/// Progress of one produced batch.
pub enum Outcome {
    /// The result is final.
    Done(Result<Produced, NodeError>),
    /// Appended on this core and waiting to become durable.
    Local(Log, Pending),
    /// Forwarded to the owning core, which responds when the result can be returned.
    Forwarded(oneshot::Receiver<Appended>),
}

impl Outcome {
    /// Whether the result is available without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        match self {
            Self::Done(_) => true,
            Self::Local(log, pending) => pending.is_ready(log),
            Self::Forwarded(_) => false,
        }
    }

    /// Waits for the result and becomes [`Outcome::Done`]. Cancel safe.
    pub async fn wait(&mut self) {
        let result = match self {
            Self::Done(_) => return,
            Self::Local(log, pending) => pending.wait_durable(log).await.map(|()| pending.result()),
            Self::Forwarded(reply) => reply
                .await
                .unwrap_or_else(|_| Err(CoreStopped.into()))
                .map(|pending| pending.result()),
        };
        *self = Self::Done(result);
    }

    /// Converts a ready outcome into the produce result.
    pub fn into_result(self) -> Result<Produced, NodeError> {
        match self {
            Self::Done(result) => result,
            Self::Local(_, pending) => pending.outcome(),
            Self::Forwarded(_) => Err(CoreStopped.into()),
        }
    }
}

impl Core {
    /// Like [`Core::produce_from`], for a producer that has one batch in flight at a time.
    pub async fn produce(
        self: &Rc<Self>,
        topic: &str,
        partition: u32,
        batch: BytesMut,
        synced: bool,
        ended: Option<i32>,
    ) -> Outcome {
        self.produce_from(None, topic, partition, batch, synced, ended).await
    }

    /// Appends one batch of a client's connection.
    ///
    /// Completes immediately unless the log has no capacity, the batch is large or the topic is
    /// provisional. If a caller awaits each call, its batches to a partition are appended in call
    /// order. `ended` applies to transactional batches; see [`Partition::check_transaction`].
    pub async fn produce_from(
        self: &Rc<Self>,
        connection: Option<&Attempts>,
        topic: &str,
        partition: u32,
        mut batch: BytesMut,
        synced: bool,
        ended: Option<i32>,
    ) -> Outcome {
        let mut route = self.route(topic);
        let may_skip = connection.zip(route.as_ref()).and_then(|(attempts, route)| {
            let header = Header::parse(&batch).ok().filter(Header::is_idempotent)?;
            let group = route.partitions.get(partition as usize)?.group;
            Some(attempts.note(group, &header, route.stream.is_some()))
        });
        let may_skip = may_skip.unwrap_or(true);
        if self.lifecycle.is_catching_up() && !self.leads(topic, partition) {
            return Outcome::Done(Err(NodeError::CatchingUp));
        }
        if route.as_ref().is_some_and(|route| route.provisional) {
            match Box::pin(self.make_permanent(topic)).await {
                Ok(current) => route = current,
                Err(error) => return Outcome::Done(Err(error)),
            }
        }
        let Some(route) = route else {
            return Outcome::Done(Err(NodeError::unknown_partition(topic, partition)));
        };
        let Some(place) = route.partitions.get(partition as usize) else {
            return Outcome::Done(Err(NodeError::unknown_partition(topic, partition)));
        };
        if route.internal {
            return Outcome::Done(Err(NodeError::InternalTopicWrite { topic: topic.to_owned() }));
        }
        if route.collection.is_some() {
            return Outcome::Done(Err(NodeError::CollectionTopicWrite { topic: topic.to_owned() }));
        }
        // A transaction is never forwarded to another region: its coordinator is in this one.
        if route.stream.is_some() && !Header::parse(&batch).is_ok_and(|it| it.is_transactional()) {
            let produced = self.produce_replicated(topic, partition, batch, synced, may_skip);
            return Box::pin(produced).await;
        }
        if !place.is_local {
            return Outcome::Done(Err(self.catalog.with_leader_address(
                NodeError::not_leader(self.remote_leader(place.group)),
                place.group,
            )));
        }
        if synced && place.lacks_replicas {
            let error = NodeError::NotEnoughReplicas { topic: topic.to_owned(), partition };
            return Outcome::Done(Err(error));
        }
        let checked = match self
            .validator
            .validate(&self.rt, self.record_ms(), route.accepts, &mut batch)
            .await
        {
            Ok(header) => Checked { header, ended, may_skip },
            Err(error) => return Outcome::Done(Err(error)),
        };
        let Some(here) = &place.here else {
            return self.forward_append(place.group, place.core, batch, checked, synced).await;
        };
        if !here.log.admits() {
            Box::pin(here.log.wait_turn(CAPACITY_WAIT)).await;
        }
        if self.transfer_queues.must_queue(here) {
            return self.queue_local_append(here, batch, checked, synced).await;
        }
        match self.append(here, batch, checked, synced) {
            Err(error) => match here.term_to_confirm(&error).filter(|_| synced) {
                None => Outcome::Done(Err(error)),
                Some(term) => {
                    let (reply, reply_rx) = oneshot::channel();
                    self.confirm_and_reject(Rc::clone(here), error, term, reply);
                    Outcome::Forwarded(reply_rx)
                }
            },
            Ok(pending) if !synced => Outcome::Done(Ok(pending.result())),
            Ok(pending) => Outcome::Local(here.log.clone(), pending),
        }
    }

    /// Whether this node leads a partition. A leader with a quorum has current state for it, even
    /// while catching up on metadata.
    fn leads(&self, topic: &str, partition: u32) -> bool {
        let Some(route) = self.route(topic) else { return false };
        let Some(place) = route.partitions.get(partition as usize) else { return false };
        match &place.here {
            Some(here) => here.is_replica() && here.serves().is_ok(),
            None => {
                place.is_local
                    && self.leaders.leader_of(place.group) == Some(NodeId(self.identity.node_id))
            }
        }
    }

    fn append(
        &self,
        partition: &Partition,
        mut batch: BytesMut,
        Checked { mut header, ended, may_skip }: Checked,
        synced: bool,
    ) -> Result<Pending, NodeError> {
        let mut allowed = self.prepare_for_region(partition, &mut batch, &mut header);
        if allowed.is_ok() && header.is_transactional() {
            allowed = partition.check_transaction(&header, ended);
        }
        if allowed.is_ok() && !may_skip {
            allowed = attempts::refuse_skip(partition, &header, self.record_ms());
        }
        let appended = allowed.and_then(|()| partition.append(batch, header, self.record_ms()));
        let pending =
            appended.map_err(|error| self.catalog.with_leader_address(error, partition.group))?;
        if !pending.result().duplicate {
            self.note_append(partition, &header, pending.result().base_offset);
        }
        if !synced {
            partition.note_acknowledged();
        }
        Ok(pending)
    }

    /// Counts a new batch, and tells the backup when it has arrived.
    pub(crate) fn note_append(&self, partition: &Partition, header: &Header, offset: Offset) {
        self.counters.borrow_mut().count_batch(header.count.into());
        if self.backup.is_on() {
            let (group, ms) = (partition.group, self.cluster_ms());
            if partition.arrival_ms.replace(ms) != ms {
                let epoch = partition.term().map_or(-1, millpond_log::epoch_of);
                self.backup.note_arrival(Arrival { group, offset, epoch, ms });
            }
        }
    }

    /// Rejects a batch after confirming that this node still leads in `term`.
    fn confirm_and_reject(
        self: &Rc<Self>,
        partition: Rc<Partition>,
        error: NodeError,
        term: Term,
        reply: oneshot::Sender<Appended>,
    ) {
        let core = Rc::clone(self);
        self.rt.spawn("confirm a refusal", SchedulingClass::Serve, async move {
            let confirmed = partition.confirm_in(term).await.err().unwrap_or(error);
            // The caller may have dropped the receiver.
            let _ = reply.send(Err(core.catalog.with_leader_address(confirmed, partition.group)));
        });
    }

    async fn forward_append(
        &self,
        group: GroupId,
        core: CoreId,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> Outcome {
        let (forwarded, reply_rx) = self.prepare_forward(group, batch, checked, synced).await;
        match self.mesh.send(core, Call::Append(forwarded)).await {
            Ok(()) => Outcome::Forwarded(reply_rx),
            Err(_) => Outcome::Done(Err(CoreStopped.into())),
        }
    }

    /// Acquires forwarding memory and wraps a batch in a message. Also returns the receiver for the
    /// result.
    async fn prepare_forward(
        &self,
        group: GroupId,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> (ForwardedAppend, oneshot::Receiver<Appended>) {
        let (reply, reply_rx) = oneshot::channel();
        let charge = self.memory.forwarding().take(batch.len() + FORWARD_OVERHEAD_BYTES).await;
        (ForwardedAppend { group, batch, checked, synced, reply, _charge: charge }, reply_rx)
    }

    /// Accepts a forwarded batch. It is appended immediately if the log has capacity, and always in
    /// arrival order.
    pub(crate) fn accept_forwarded(self: &Rc<Self>, forwarded: ForwardedAppend) {
        let has_capacity = self.partition(forwarded.group).is_none_or(|p| p.log.admits());
        if !self.forwarded.is_draining() && has_capacity {
            return self.append_forwarded(forwarded);
        }
        if self.forwarded.push(forwarded) {
            let core = Rc::clone(self);
            self.rt.spawn("forwarded appends", SchedulingClass::Serve, async move {
                core.drain_forwarded().await
            });
        }
    }

    async fn drain_forwarded(self: &Rc<Self>) {
        while let Some(forwarded) = self.forwarded.pop() {
            if let Some(partition) = self.partition(forwarded.group) {
                partition.log.wait_turn(CAPACITY_WAIT).await;
            }
            self.append_forwarded(forwarded);
        }
    }

    fn append_forwarded(self: &Rc<Self>, forwarded: ForwardedAppend) {
        match self.partition(forwarded.group) {
            Some(partition) if self.transfer_queues.must_queue(&partition) => {
                self.queue_append(partition, forwarded)
            }
            partition => self.append_now(partition, forwarded),
        }
    }

    /// Appends a forwarded or queued batch and sends the result to its caller.
    fn append_now(self: &Rc<Self>, partition: Option<Rc<Partition>>, forwarded: ForwardedAppend) {
        let Some(partition) = partition else {
            let _ = forwarded
                .reply
                .send(Err(NodeError::Log(LogError::UnknownGroup { group: forwarded.group })));
            return;
        };
        // The commit of a transaction waits for the other regions, so its batches need not.
        let is_final = !forwarded.checked.header.is_transactional();
        match self.append(&partition, forwarded.batch, forwarded.checked, forwarded.synced) {
            Ok(mut pending) if forwarded.synced => {
                let role =
                    partition.regional.role().filter(|it| it.mode == Mode::Quorum && is_final);
                let role = role.map(|role| (Rc::clone(self), role));
                self.rt.spawn("ack over mesh", SchedulingClass::Serve, async move {
                    let mut synced = pending.wait_durable(&partition.log).await;
                    if let (Ok(()), Some((core, role))) = (&synced, role) {
                        let confirmed = core.home.await_majority(role.tenure).await;
                        synced = confirmed.map_err(|it| NodeError::Forwarded(Box::new(it)));
                    }
                    let synced = synced.map(|()| pending);
                    // The caller may have dropped the receiver.
                    let _ = forwarded.reply.send(synced);
                });
            }
            Err(error)
                if forwarded.synced
                    && let Some(term) = partition.term_to_confirm(&error) =>
            {
                self.confirm_and_reject(partition, error, term, forwarded.reply)
            }
            appended => {
                let _ = forwarded.reply.send(appended);
            }
        }
    }
}

#[cfg(test)]
mod tests;
