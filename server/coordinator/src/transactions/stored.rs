//! Conversion between a transactional id and its stored form.

use super::transaction::{State, Transaction};
use crate::{
    Part,
    records::transaction::{StoredPart, StoredProducer, StoredTransaction},
};
use std::sync::Arc;

impl StoredTransaction {
    pub(super) fn new(txn: &Transaction) -> Self {
        let producer =
            |(producer_id, epoch): (u64, i16)| StoredProducer { producer_id, epoch: epoch.into() };
        let part = |(part, topic_id): (&Part, &u64)| StoredPart {
            topic: part.topic.to_string(),
            topic_id: *topic_id,
            partition: part.partition,
        };
        Self {
            producer_id: txn.producer.0,
            epoch: txn.producer.1.into(),
            before: txn.previous.map(producer),
            timeout_ms: txn.timeout_ms,
            state: txn.state.into(),
            number: txn.number,
            ends_as: txn.state.is_ending().then(|| producer(txn.marker_producer)),
            partitions: txn.partitions.iter().map(part).collect(),
            groups: txn.groups.iter().cloned().collect(),
            began_ms: txn.began_ms,
            changed_ms: txn.changed_ms,
            commit_ms: txn.commit_ms,
        }
    }

    /// Restores the transaction; `None` if the record is invalid.
    pub(super) fn restore(self) -> Option<Transaction> {
        let epoch = |epoch: i32| i16::try_from(epoch).ok().filter(|epoch| *epoch >= 0);
        let producer = |producer: Option<StoredProducer>| match producer {
            Some(producer) => {
                epoch(producer.epoch).map(|epoch| Some((producer.producer_id, epoch)))
            }
            None => Some(None),
        };
        let part = |part: StoredPart| {
            (Part { topic: Arc::from(part.topic), partition: part.partition }, part.topic_id)
        };
        let state = State::try_from(self.state).ok()?;
        let ends_as = producer(self.ends_as)?;
        if state.is_ending() && ends_as.is_none() {
            return None;
        }
        Some(Transaction {
            producer: (self.producer_id, epoch(self.epoch)?),
            previous: producer(self.before)?,
            timeout_ms: self.timeout_ms,
            state,
            number: self.number,
            marker_producer: ends_as.unwrap_or_default(),
            partitions: self.partitions.into_iter().map(part).collect(),
            groups: self.groups.into_iter().collect(),
            began_ms: self.began_ms,
            changed_ms: self.changed_ms,
            commit_ms: self.commit_ms,
            ..Transaction::default()
        })
    }
}
