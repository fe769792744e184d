//! Produces to a topic that is replicated to other regions.
//!
//! A batch goes to the partition that takes this region's writes: its own lane in active mode, and
//! else the addressed partition in the home. If another node leads that, the batch is forwarded.

use super::{FORWARD_OVERHEAD_BYTES, Outcome};
use crate::core::{Core, append_queues::Checked, home::RegionalAppend, partitions::Route};
use bytes::BytesMut;
use millpond_batch::{Header, Producer, stamp_producer};
use millpond_log::LogError;
use millpond_metadata::catalog::regions::{GAP_OFFSETS_MIN, Mode};
use millpond_partition::{NodeError, Partition, Pending, Produced, regional::salted};
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use millpond_wire::messages::{Code, Failure};
use std::{rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Interval at which a batch looks whether the move of its home has ended.
const MOVE_POLL: Duration = Duration::from_millis(20);

impl Core {
    /// Like [`Core::produce`], for a route with a stream and a batch without a transaction.
    pub(super) async fn produce_replicated(
        self: &Rc<Self>,
        topic: &str,
        addressed: u32,
        mut batch: BytesMut,
        synced: bool,
        may_skip: bool,
    ) -> Outcome {
        let Some(route) = self.route_after_move(topic).await else {
            return Outcome::Done(Err(NodeError::unknown_partition(topic, addressed)));
        };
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
        // The batches for all lanes end up in one, and a producer has a sequence for each.
        let header = validated.await.and_then(|header| match stream.lane_of(addressed) {
            lane @ 1.. if header.is_idempotent() => {
                restamp(&mut batch, salted(header, lane.into()))
            }
            _ => Ok(header),
        });
        let header = match header {
            Ok(header) => header,
            Err(error) => return Outcome::Done(Err(error)),
        };
        if writer == me && number == addressed && place.is_local {
            let checked = Checked { header, ended: None, may_skip };
            return match &place.here {
                Some(_) => self.append_in_order(place.group, batch, checked, synced).await,
                None => self.forward_append(place.group, place.core, batch, checked, synced).await,
            };
        }
        let memory = self.regional_batches.reserve(batch.len() + FORWARD_OVERHEAD_BYTES).await;
        let (topic, batch) = (topic.to_owned(), batch.freeze());
        let append = RegionalAppend {
            region: writer,
            topic,
            stream: stream.id,
            number,
            batch,
            synced,
            may_skip,
        };
        let append = self.home.append(self, append);
        let (reply, reply_rx) = oneshot::channel();
        // Tasks start in the order in which they are spawned, so the batches keep theirs.
        self.rt.spawn("forward a batch", SchedulingClass::Serve, async move {
            let produced = append.await;
            drop(memory);
            // The caller may have dropped the receiver.
            let _ = reply.send(produced.map(Pending::confirmed));
        });
        Outcome::Forwarded(reply_rx)
    }

    /// Returns the route of a topic, after a short wait if its home is moving. Some clients retry a
    /// refused batch for less time than a move takes; sarama does so for 300 ms.
    async fn route_after_move(&self, topic: &str) -> Option<Rc<Route>> {
        loop {
            let (route, version) =
                (self.route(topic)?, self.catalog.borrow().regions().map.version);
            let is_moving = route.stream.as_ref().is_some_and(|it| it.moving_from.is_some());
            if !is_moving || !self.regional_batches.may_hold(version, self.rt.mono()) {
                return Some(route);
            }
            self.rt.sleep(MOVE_POLL).await;
        }
    }

    /// Appends a batch that another node has validated and sent as a [`RegionalAppend`]. This core
    /// must own the partition.
    pub async fn accept_regional_append(
        self: &Rc<Self>,
        group: GroupId,
        batch: BytesMut,
        header: Header,
        synced: bool,
        may_skip: bool,
    ) -> Result<Produced, NodeError> {
        let checked = Checked { header, ended: None, may_skip };
        let mut outcome = self.append_in_order(group, batch, checked, synced).await;
        outcome.wait().await;
        outcome.into_result()
    }

    /// Appends a validated batch to a partition of this core, after all that were forwarded to it.
    async fn append_in_order(
        self: &Rc<Self>,
        group: GroupId,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> Outcome {
        let (forwarded, reply_rx) = self.prepare_forward(group, batch, checked, synced).await;
        self.accept_forwarded(forwarded);
        Outcome::Forwarded(reply_rx)
    }

    /// Fails if this region must not append a client's batch to a partition that it leads. Gives the
    /// batch the producer id that applies there. No await may separate this from the append.
    pub(super) fn prepare_for_region(
        &self,
        partition: &Partition,
        batch: &mut BytesMut,
        header: &mut Header,
    ) -> Result<(), NodeError> {
        let role = partition.regional.role();
        if role.is_none() && !partition.regional.has_gaps() && !partition.regional.is_held() {
            return Ok(());
        }
        let (term, mode) = (partition.serves()?, role.as_ref().map(|role| role.mode));
        if role.is_none() && !partition.has_passed_gaps() {
            let reason = "the replication of the topic has ended before this copy had caught up \
                          with a failover";
            let advice = "copy its records to a new topic";
            return Err(NodeError::BatchRejected { reason: reason.into(), advice });
        }
        let is_heir = role.as_ref().is_some_and(|it| it.mode != Mode::Active && it.home == it.me);
        if header.is_transactional() && role.is_some() && !is_heir {
            // The error is final, so the client aborts. A move waits for open transactions.
            let reason = "a replicated topic takes transactions only in its home";
            let advice = "abort the transaction, and see `millpond region status`";
            return Err(NodeError::BatchRejected { reason: reason.into(), advice });
        }
        if let Some(why) = partition.regional.obstacle(term, || self.home.has_lease(self)) {
            return Err(unavailable(why));
        }
        let is_salted = partition.regional.has_gaps() && mode != Some(Mode::Active);
        if is_salted && header.is_idempotent() && !header.is_transactional() {
            let salted = salted_after_failovers(partition, mode, *header, self.record_ms());
            *header = restamp(batch, salted)?;
        }
        Ok(())
    }
}

/// Returns the header of an idempotent batch with the producer id that it is appended under.
///
/// A failover can lose the end of a sequence, and leaves hidden records in former homes. So the
/// home derives a new producer id after each gap. A retry of a batch from before a gap keeps
/// the id of that time, and the log then reports the duplicate. In quorum mode no acknowledged batch
/// is lost, so one that skips a sequence also keeps its id, and the log refuses it. In home mode,
/// [`Attempts`](super::Attempts) decides on such a batch.
fn salted_after_failovers(
    Partition { log, group, regional, .. }: &Partition,
    mode: Option<Mode>,
    header: Header,
    now_ms: i64,
) -> Header {
    let gaps = regional.gaps();
    let salts = gaps.iter().rev().map(|gap| gap.end / GAP_OFFSETS_MIN).chain([0]);
    let newest_first = salts.map(|salt| salted(header, salt));
    let current = newest_first.clone().next().unwrap_or(header);
    let known = newest_first.filter(|it| log.producer(*group, it.producer_id).is_some());
    for (rank, candidate) in known.enumerate() {
        let keeps_id = match log.find_duplicate(*group, &candidate, now_ms) {
            Ok(Some(offset)) => !regional.hides(offset),
            Err(LogError::OutOfOrderSequence { expected, found, .. }) => {
                // Only the last id that the producer has used shows what comes next.
                mode == Some(Mode::Quorum) && rank == 0 && found > expected
            }
            Err(LogError::ProducerFenced { .. } | LogError::DuplicateForgotten { .. }) => true,
            _ => false,
        };
        if keeps_id {
            return candidate;
        }
    }
    current
}

/// Writes the producer of `header` into a batch, and returns the batch's new header.
fn restamp(batch: &mut BytesMut, header: Header) -> Result<Header, NodeError> {
    let Header { producer_id: id, producer_epoch: epoch, base_sequence, .. } = header;
    stamp_producer(batch, Producer { id, epoch, base_sequence });
    Header::parse(batch).map_err(NodeError::InvalidBatch)
}

fn unavailable(why: &str) -> NodeError {
    let message = format!("the partition accepts no records at the moment: {why}");
    let failure = Failure::new(Code::Unavailable, message, "retry; see `millpond region status`");
    NodeError::Forwarded(Box::new(failure.retry_after(50)))
}
