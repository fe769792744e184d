//! Verifies that produced batches belong to an open transaction of the client.
//!
//! A partition accepts any batch with the producer id and epoch of an open transaction, and a
//! client can guess both. So no transactional batch reaches the append until the coordinator has
//! confirmed that they belong to the request's transactional id.

use super::{codes, topic_ref::TopicRef, transactions};
use crate::{
    Frontend,
    conn::{Conn, TransactionalProducer},
};
use kafka_protocol::messages::ProducerId;
use millpond_batch::Header;
use millpond_kafka::{Table, produce::ProducePartition};
use millpond_log::ProducerView;
use millpond_partition::NodeError;
use millpond_wire::messages::{JoinTransaction, TopicPartitions, TransactionRefusal as Refusal};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// First Produce version that adds its partitions to the transaction implicitly (KIP-890).
const PRODUCE_JOINS_SINCE: i16 = 12;
/// First Produce version that supports `TRANSACTION_ABORTABLE` (KIP-890).
const PRODUCE_KNOWS_ABORTABLE_SINCE: i16 = 11;
const TRANSACTION_ABORTABLE: i16 = 120;

/// The decision about one batch.
#[derive(Debug)]
pub(super) enum Verdict {
    /// Append it: no batch of the request is transactional.
    NotTransactional,
    /// Append it. `ended` is the number of the producer's last transaction that had ended in the
    /// partition before the check, 0 for none.
    Verified { ended: i32 },
    /// Reject it with this error code.
    Rejected(i16),
    /// Reject it: the partition could not be queried, usually because another node leads it.
    Failed(NodeError),
}

/// The destination and producer of one batch.
struct Batch<'a> {
    topic: &'a str,
    partition: u32,
    /// Producer id and epoch, if the batch is transactional.
    producer: Option<(i64, i16)>,
}

impl<'a> Batch<'a> {
    fn new(topic: &'a TopicRef, data: &ProducePartition) -> Self {
        let header = data.records.as_ref().and_then(|records| Header::parse(records).ok());
        Self {
            topic: topic.name(),
            partition: u32::try_from(data.index).unwrap_or(u32::MAX),
            producer: header
                .filter(Header::is_transactional)
                .map(|header| (header.producer_id, header.producer_epoch)),
        }
    }
}

/// The producer that a request claims to be.
struct Claim {
    producer: TransactionalProducer,
    /// Whether the coordinator has confirmed it earlier on this connection.
    is_confirmed: bool,
}

impl Claim {
    /// Whether a partition is known to be in the transaction without a query to the coordinator.
    fn is_open_in(&self, view: Option<ProducerView>) -> bool {
        self.is_confirmed
            && view.is_some_and(|view| view.open.is_some() && view.epoch == self.producer.epoch)
    }

    /// Decides about a batch from its partition's state and the coordinator's response.
    fn verdict(
        &self,
        batch: &Batch<'_>,
        view: Result<Option<ProducerView>, NodeError>,
        joined: Result<(), i16>,
    ) -> Verdict {
        // A transaction has one producer, and only that one was verified.
        if batch.producer.is_some_and(|of| of != (self.producer.producer_id, self.producer.epoch)) {
            return Verdict::Rejected(codes::INVALID_TXN_STATE);
        }
        match (view, joined) {
            // Nothing was verified, and this node may lead by the time of an append.
            (Err(failure), _) => Verdict::Failed(failure),
            (Ok(view), Err(code)) if !self.is_open_in(view) => Verdict::Rejected(code),
            (Ok(view), _) => Verdict::Verified { ended: view.map_or(0, |view| view.ended) },
        }
    }
}

/// Returns a verdict for each batch of a request with a transactional id, in order. The caller
/// rejects the batches of `denied` topics, which are not added to the transaction.
pub(super) async fn batches(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    transactional_id: &str,
    topics: &[(TopicRef, Table<ProducePartition>)],
    version: i16,
    denied: &BTreeSet<String>,
) -> Vec<Verdict> {
    let batches: Vec<_> = topics
        .iter()
        .flat_map(|(topic, partitions)| partitions.iter().map(|data| Batch::new(topic, &data)))
        .collect();
    let Some((producer_id, epoch)) = batches.iter().find_map(|batch| batch.producer) else {
        return batches.iter().map(|_| Verdict::NotTransactional).collect();
    };
    let producer =
        TransactionalProducer { transactional_id: transactional_id.into(), producer_id, epoch };
    let is_confirmed = conn.transactional.borrow().as_ref() == Some(&producer);
    let claim = Claim { producer, is_confirmed };

    let partitions: Vec<_> = batches.iter().map(|batch| (batch.topic, batch.partition)).collect();
    let views = frontend
        .core
        .producer_in(&partitions, u64::try_from(producer_id).unwrap_or(u64::MAX))
        .await;
    let mut to_join: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    for (batch, view) in batches.iter().zip(&views) {
        if view.as_ref().is_ok_and(|view| !claim.is_open_in(*view)) && !denied.contains(batch.topic)
        {
            to_join.entry(batch.topic).or_default().insert(batch.partition);
        }
    }
    let joined = join(frontend, conn, &claim.producer, to_join, version).await;
    // A stale catalog must not make a topic appear unknown.
    let or_catching_up = |failure| {
        if frontend.core.lifecycle.is_catching_up() { NodeError::CatchingUp } else { failure }
    };
    let views = views.into_iter().map(|view| view.map_err(or_catching_up));
    batches.iter().zip(views).map(|(batch, view)| claim.verdict(batch, view, joined)).collect()
}

/// Has the coordinator confirm the producer and that the partitions, if any, are in its
/// transaction. The connection caches a confirmed producer.
async fn join(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    producer: &TransactionalProducer,
    partitions: BTreeMap<&str, BTreeSet<u32>>,
    version: i16,
) -> Result<(), i16> {
    if partitions.is_empty() {
        return Ok(());
    }
    let partitions = partitions.into_iter().map(|(topic, partitions)| TopicPartitions {
        topic: topic.to_owned(),
        partitions: partitions.into_iter().collect(),
    });
    let TransactionalProducer { transactional_id, producer_id, epoch } = producer;
    let add = version >= PRODUCE_JOINS_SINCE;
    let request = JoinTransaction {
        partitions: partitions.collect(),
        ..transactions::join(transactional_id, ProducerId(*producer_id), *epoch, add)
    };
    let joined = frontend.core.join_transaction(&request).await;
    let code = match joined.map(|reply| Refusal::try_from(reply.refusal)) {
        // Clients of all versions retry this code.
        Ok(Ok(Refusal::Concurrent | Refusal::Full | Refusal::Unknown)) | Err(_) => {
            codes::NOT_ENOUGH_REPLICAS
        }
        Ok(Ok(Refusal::State)) if version >= PRODUCE_KNOWS_ABORTABLE_SINCE => TRANSACTION_ABORTABLE,
        Ok(Ok(Refusal::State)) => codes::INVALID_TXN_STATE,
        Ok(refusal) => codes::of_refusal(refusal.unwrap_or(Refusal::Invalid), false),
    };
    if code != codes::NONE {
        return Err(code);
    }
    conn.transactional.replace(Some(producer.clone()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_runtime::NodeId;

    #[test]
    fn batch_is_not_appended_if_its_partition_was_led_elsewhere_during_the_check() {
        let producer =
            TransactionalProducer { transactional_id: "tx".into(), producer_id: 7, epoch: 0 };
        let claim = Claim { producer, is_confirmed: false };
        let batch = Batch { topic: "t", partition: 0, producer: Some((7, 0)) };
        let error = NodeError::NotLeader { leader: NodeId(2), address: None };
        let verdict = claim.verdict(&batch, Err(error), Ok(()));
        assert!(matches!(verdict, Verdict::Failed(NodeError::NotLeader { leader: NodeId(2), .. })));
        assert!(matches!(claim.verdict(&batch, Ok(None), Ok(())), Verdict::Verified { ended: 0 }));
    }
}
