//! The produce path: appends a batch to a partition on any core.
//!
//! The owning core appends directly. Other cores forward the batch as an owned message; it is appended in arrival order and acknowledged after the sync. If the log has no capacity, the request and all later ones on its connection wait, which provides backpressure. It fails only if the log has admitted no producer for [`CAPACITY_WAIT`] or the disk is full.
//!
//! Errors based on producer state are final, and a deposed leader may have stale state. With `acks=all` they are returned only after a quorum confirms leadership. Later batches fail likewise or are appended by a leader that has seen all earlier ones, so order is preserved either way.

use super::{
    budget::Held,
    core::Core,
    failure_of, learning,
    mesh::{Call, Lost},
    not_owner,
    partition::{Partition, Pending},
    unknown_partition,
};
use bytes::BytesMut;
use millpond_batch::Header;
use millpond_log::{Log, LogError};
use millpond_runtime::{GroupId, NodeId, Rt, Share, Term};
use millpond_wire::messages::{Argument, Code, Failure, ProduceResult};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::Duration,
};
use tokio::sync::oneshot;
pub use validate::Accepts;
pub(super) use validate::Validator;
pub(super) use validate::check_length;

/// How long producers wait for capacity in a log that makes no progress.
pub const ROOM_WAIT: Duration = Duration::from_secs(10);
/// Memory overhead of a forwarded batch, in bytes.
const HOP_BYTES: usize = 512;

/// Result of an append on the owning core.
type Appended = Result<Pending, Failure>;

/// Progress of one produced batch.
pub enum Outcome<R: Rt> {
    /// The result is final.
    Done(Result<ProduceResult, Failure>),
    /// Appended on this core and waiting to become durable.
    Here(Log<R>, Pending),
    /// Forwarded to the owning core, which responds when the result can be returned.
    There(oneshot::Receiver<Appended>),
}

impl<R: Rt> Outcome<R> {
    /// Whether the result is available without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        match self {
            Self::Done(_) => true,
            Self::Here(log, pending) => pending.is_ready(log),
            Self::There(_) => false,
        }
    }

    /// Waits for the result and becomes [`Outcome::Done`]. Cancel safe.
    pub async fn settle(&mut self) {
        let settled = match self {
            Self::Done(_) => return,
            Self::Here(log, pending) => pending.settle(log).await.map(|()| pending.result()),
            Self::There(answer) => answer.await.unwrap_or_else(|_| Err(Lost.into())).map(|pending| pending.result()),
        };
        *self = Self::Done(settled);
    }

    /// Converts a ready outcome into the produce result.
    #[must_use]
    pub fn into_result(self) -> ProduceResult {
        let result = match self {
            Self::Done(result) => result,
            Self::Here(_, pending) => pending.outcome(),
            Self::There(_) => Err(Lost.into()),
        };
        result.unwrap_or_else(|failure| ProduceResult { append_time_ms: -1, failure: Some(failure), ..ProduceResult::default() })
    }
}

/// Metadata of a validated batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checked {
    header: Header,
    /// For a verified transactional batch: the producer's last transaction that had ended in the partition before verification.
    ended: Option<i32>,
}

/// A batch forwarded over the mesh.
pub struct Hop {
    pub(super) group: GroupId,
    batch: BytesMut,
    checked: Checked,
    /// Whether the response waits for the sync.
    synced: bool,
    answer: oneshot::Sender<Appended>,
    /// The sending core's memory, released once the batch is in the tail.
    _charge: Held,
}

/// Forwarded batches that wait for log capacity, in arrival order.
#[derive(Default)]
pub(super) struct Landing {
    queue: RefCell<VecDeque<Hop>>,
    draining: Cell<bool>,
}

impl<R: Rt> Core<R> {
    /// Appends one client batch.
    ///
    /// Completes immediately unless the log has no capacity or the batch is large. If a caller awaits each call, its batches to a partition are appended in call order. `ended` applies to transactional batches; see [`Partition::check_transaction`].
    pub async fn produce(
        self: &Rc<Self>,
        topic: &str,
        partition: u32,
        mut batch: BytesMut,
        synced: bool,
        ended: Option<i32>,
    ) -> Outcome<R> {
        if self.cluster.learning.get() && !self.leads(topic, partition) {
            return Outcome::Done(Err(learning()));
        }
        let Some(route) = self.route(topic) else { return Outcome::Done(Err(unknown_partition(topic, partition))) };
        let Some(place) = route.places.get(partition as usize) else {
            return Outcome::Done(Err(unknown_partition(topic, partition)));
        };
        if route.internal {
            let failure = Failure::new(Code::InvalidArgument, format!("{topic} is an internal topic"), "write to another topic");
            return Outcome::Done(Err(failure.about(Argument::Topic)));
        }
        if !place.lives {
            return Outcome::Done(Err(self.told_where(not_owner(self.leads_elsewhere(place.group)), place.group)));
        }
        if synced && place.lacks_replicas {
            let failure = Failure::new(
                Code::NotEnoughReplicas,
                format!("{topic}-{partition} has fewer replicas than min.insync.replicas requires"),
                "give the topic more replicas, or lower min.insync.replicas",
            );
            return Outcome::Done(Err(failure));
        }
        let checked = match self.validate(route.accepts, &mut batch).await {
            Ok(header) => Checked { header, ended },
            Err(failure) => return Outcome::Done(Err(failure)),
        };
        let Some(here) = &place.here else { return self.hop(place.group, place.core, batch, checked, synced).await };
        if !here.log.admits() {
            Box::pin(here.log.wait_turn(ROOM_WAIT)).await;
        }
        if self.holds(here) {
            return self.hold_here(here, batch, checked, synced).await;
        }
        match self.append(here, batch, checked, synced) {
            Err(failure) => match here.doubts(&failure).filter(|_| synced) {
                None => Outcome::Done(Err(failure)),
                Some(term) => {
                    let (answer, answered) = oneshot::channel();
                    self.refuse(Rc::clone(here), failure, term, answer);
                    Outcome::There(answered)
                }
            },
            Ok(pending) if !synced => Outcome::Done(Ok(pending.result())),
            Ok(pending) => Outcome::Here(here.log.clone(), pending),
        }
    }

    /// Whether this node leads a partition. A leader with a quorum has current state for it, even while catching up on metadata.
    fn leads(&self, topic: &str, partition: u32) -> bool {
        let Some(route) = self.route(topic) else { return false };
        let Some(place) = route.places.get(partition as usize) else { return false };
        match &place.here {
            Some(here) => here.is_replica() && here.serves().is_ok(),
            None => place.lives && self.leader_of(place.group) == Some(NodeId(self.identity.node_id)),
        }
    }

    fn append(
        &self,
        partition: &Partition<R>,
        batch: BytesMut,
        Checked { header, ended }: Checked,
        synced: bool,
    ) -> Result<Pending, Failure> {
        let may = if header.is_transactional() { partition.check_transaction(&header, ended) } else { Ok(()) };
        let appended = may.and_then(|()| partition.append(batch, header, self.record_ms()));
        let pending = appended.map_err(|failure| self.told_where(failure, partition.group))?;
        if !pending.duplicate {
            let mut counters = self.counters.borrow_mut();
            counters.batches_in += 1;
            counters.records_in += u64::from(header.count);
        }
        if !synced {
            partition.note_acknowledged();
        }
        Ok(pending)
    }

    /// Rejects a batch after confirming that this node still leads in `term`.
    fn refuse(self: &Rc<Self>, partition: Rc<Partition<R>>, failure: Failure, term: Term, answer: oneshot::Sender<Appended>) {
        let core = Rc::clone(self);
        self.rt.spawn("confirm a refusal", Share::Serve, async move {
            let certain = partition.confirm_in(term).await.err().unwrap_or(failure);
            // The caller may have dropped the receiver.
            let _ = answer.send(Err(core.told_where(certain, partition.group)));
        });
    }

    async fn hop(&self, group: GroupId, core: millpond_runtime::CoreId, batch: BytesMut, checked: Checked, synced: bool) -> Outcome<R> {
        let (hop, answered) = self.prepare_hop(group, batch, checked, synced).await;
        match self.mesh[usize::from(core.0)].send(Call::Append(hop)).await {
            Ok(()) => Outcome::There(answered),
            Err(_) => Outcome::Done(Err(Lost.into())),
        }
    }

    /// Acquires forwarding memory and wraps a batch in a message. Also returns the receiver for the result.
    pub(super) async fn prepare_hop(
        &self,
        group: GroupId,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> (Hop, oneshot::Receiver<Appended>) {
        let (answer, answered) = oneshot::channel();
        let charge = self.hopping.take(batch.len() + HOP_BYTES).await;
        (Hop { group, batch, checked, synced, answer, _charge: charge }, answered)
    }

    /// Accepts a forwarded batch. It is appended immediately if the log has capacity, and always in arrival order.
    pub(super) fn landed(self: &Rc<Self>, hop: Hop) {
        let room = self.partition(hop.group).is_none_or(|p| p.log.admits());
        if !self.landing.draining.get() && room {
            return self.append_hop(hop);
        }
        self.landing.queue.borrow_mut().push_back(hop);
        if !self.landing.draining.replace(true) {
            let core = Rc::clone(self);
            self.rt.spawn("forwarded appends", Share::Serve, async move { core.drain_landing().await });
        }
    }

    async fn drain_landing(self: &Rc<Self>) {
        loop {
            let next = self.landing.queue.borrow_mut().pop_front();
            let Some(hop) = next else { break };
            if let Some(partition) = self.partition(hop.group) {
                partition.log.wait_turn(ROOM_WAIT).await;
            }
            self.append_hop(hop);
        }
        self.landing.draining.set(false);
    }

    fn append_hop(self: &Rc<Self>, hop: Hop) {
        match self.partition(hop.group) {
            Some(partition) if self.holds(&partition) => self.hold(partition, hop),
            partition => self.append_now(partition, hop),
        }
    }

    /// Appends a forwarded or queued batch and sends the result to its caller.
    pub(super) fn append_now(self: &Rc<Self>, partition: Option<Rc<Partition<R>>>, hop: Hop) {
        let Some(partition) = partition else {
            let _ = hop.answer.send(Err(failure_of(&LogError::UnknownGroup { group: hop.group })));
            return;
        };
        match self.append(&partition, hop.batch, hop.checked, hop.synced) {
            Ok(mut pending) if hop.synced => {
                let log = partition.log.clone();
                self.rt.spawn("ack over mesh", Share::Serve, async move {
                    let synced = pending.settle(&log).await.map(|()| pending);
                    // The caller may have dropped the receiver.
                    let _ = hop.answer.send(synced);
                });
            }
            Err(failure)
                if hop.synced
                    && let Some(term) = partition.doubts(&failure) =>
            {
                self.refuse(partition, failure, term, hop.answer)
            }
            appended => {
                let _ = hop.answer.send(appended);
            }
        }
    }
}

mod validate;

#[cfg(test)]
mod tests;
