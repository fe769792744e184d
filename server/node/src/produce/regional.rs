//! Produces to a topic that is replicated to other regions.
//!
//! A batch goes to the partition that takes this region's writes: its own lane in active mode, and
//! else the addressed partition in the home. If another node leads that, the batch is forwarded.

use super::{FORWARD_OVERHEAD_BYTES, Outcome};
use crate::{
    core::{Core, append_queues::Checked, partitions::Route},
    error::NodeError,
    partition::{Partition, Pending},
};
use bytes::BytesMut;
use millpond_batch::{Header, Producer, stamp_producer};
use millpond_metadata::catalog::regions::{Mode, Stream};
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use millpond_wire::messages::{Code, Failure};
use std::rc::Rc;
use tokio::sync::oneshot;

impl<R: Rt> Core<R> {
    /// Like [`Core::produce`], for a route with a stream.
    pub(super) async fn produce_replicated(
        self: &Rc<Self>,
        topic: &str,
        route: &Route<R>,
        addressed: u32,
        mut batch: BytesMut,
        synced: bool,
    ) -> Outcome<R> {
        let me = self.catalog.borrow().regions().me();
        let Some((stream, me)) = route.stream.as_ref().zip(me) else {
            return Outcome::Done(Err(unavailable("its replication has just ended")));
        };
        let number = stream.fold(addressed, me);
        let Some((place, writer)) =
            route.partitions.get(number as usize).zip(stream.writer_of(number))
        else {
            return Outcome::Done(Err(unavailable("this region's lane is being created")));
        };
        let synced = synced || stream.mode == Mode::Quorum;
        if synced && place.lacks_replicas {
            let error = NodeError::NotEnoughReplicas { topic: topic.to_owned(), partition: number };
            return Outcome::Done(Err(error));
        }
        let validated =
            self.validator.validate(&self.rt, self.record_ms(), route.accepts, &mut batch);
        let header =
            match validated.await.and_then(|it| separate(stream, addressed, &mut batch, it)) {
                Ok(header) => header,
                Err(error) => return Outcome::Done(Err(error)),
            };
        if writer == me && number == addressed && place.is_local {
            let checked = Checked { header, ended: None };
            return match &place.here {
                Some(_) => self.append_in_order(place.group, batch, header, synced).await,
                None => self.forward_append(place.group, place.core, batch, checked, synced).await,
            };
        }
        let memory = self.contacts.forwarded.take(batch.len() + FORWARD_OVERHEAD_BYTES).await;
        let (core, to) = (Rc::clone(self), (topic.to_owned(), stream.id, number));
        let (reply, reply_rx) = oneshot::channel();
        // Tasks start in the order in which they are spawned, so the batches keep theirs.
        self.rt.spawn("forward a batch", SchedulingClass::Serve, async move {
            let produced = core.append_in_region(writer, to, batch.freeze(), synced).await;
            drop(memory);
            // The caller may have dropped the receiver.
            let _ = reply.send(produced.map(Pending::confirmed));
        });
        Outcome::Forwarded(reply_rx)
    }

    /// Appends a validated batch to a partition of this core, after all that were forwarded to it.
    pub(crate) async fn append_in_order(
        self: &Rc<Self>,
        group: GroupId,
        batch: BytesMut,
        header: Header,
        synced: bool,
    ) -> Outcome<R> {
        let checked = Checked { header, ended: None };
        let (forwarded, reply_rx) = self.prepare_forward(group, batch, checked, synced).await;
        self.accept_forwarded(forwarded);
        Outcome::Forwarded(reply_rx)
    }

    /// Returns an error if this region must not append a client's batch to a partition that it leads.
    pub(super) fn regional_refusal(&self, partition: &Partition<R>) -> Option<NodeError> {
        partition.regional.role()?;
        let term = partition.serves().ok()?;
        partition.regional.obstacle(term, || self.has_region_lease()).map(unavailable)
    }
}

/// Gives a batch a producer id of its own for each addressed lane and for each home, since each of
/// these has a sequence of its own. The low bits of an id are random.
fn separate(
    stream: &Stream,
    addressed: u32,
    batch: &mut BytesMut,
    header: Header,
) -> Result<Header, NodeError> {
    if header.is_transactional() {
        let reason = "a topic that is replicated to other regions takes no transactions".into();
        return Err(NodeError::BatchRejected { reason, advice: "remove transactional.id" });
    }
    let salt = (stream.lane_of(addressed) + stream.epoch.saturating_sub(1)) % (1 << 24);
    if salt == 0 || !header.is_idempotent() {
        return Ok(header);
    }
    let Header { producer_id, producer_epoch: epoch, base_sequence, .. } = header;
    stamp_producer(batch, Producer { id: producer_id ^ i64::from(salt), epoch, base_sequence });
    Header::parse(batch).map_err(NodeError::InvalidBatch)
}

fn unavailable(why: &str) -> NodeError {
    let message = format!("the partition accepts no records at the moment: {why}");
    let failure = Failure::new(Code::Unavailable, message, "retry; see `millpond region status`");
    NodeError::Forwarded(Box::new(failure.retry_after(50)))
}
