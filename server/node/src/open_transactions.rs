//! Lists the open transactions of a node, both Kafka's and those on documents.

use crate::Core;
use millpond_coordinator::transactions::{DescribedTransaction, State};
use millpond_wire::messages::{Failure, OpenTransaction};
use std::{cmp::Reverse, rc::Rc};

/// Transactions that are listed, and topics that are named for each.
const LISTED_MAX: usize = 200;
const TOPICS_MAX: usize = 8;

impl Core {
    /// Returns the oldest open transactions that this node coordinates, the oldest first.
    pub async fn open_transactions(self: &Rc<Self>) -> Result<Vec<OpenTransaction>, Failure> {
        let of_kafka = self.transactions_here().await?;
        let mut all = Vec::from_iter(of_kafka.into_iter().filter_map(|it| self.describe_kafka(it)));
        all.extend(self.router.open_transactions(TOPICS_MAX));
        all.sort_by_key(|transaction| Reverse(transaction.age_ms));
        all.truncate(LISTED_MAX);
        Ok(all)
    }

    fn describe_kafka(&self, (id, it): (String, DescribedTransaction)) -> Option<OpenTransaction> {
        let is_open =
            matches!(it.state, State::Ongoing | State::PrepareCommit | State::PrepareAbort);
        is_open.then(|| OpenTransaction {
            id,
            is_kafka: true,
            state: it.state.name().into(),
            age_ms: self.record_ms().saturating_sub(it.began_ms).max(0) as u64,
            timeout_ms: it.timeout_ms.into(),
            topics: it.partitions.into_iter().take(TOPICS_MAX).map(|of| of.topic).collect(),
        })
    }
}
