//! Projections that a function computes: each record of a topic takes effect exactly once.
//!
//! A consumer group delivers each record at least once. The transaction of a batch also commits the
//! group's offsets, which fails if the group has passed them.

use super::Transaction;
use crate::{
    OffsetReset,
    client::Client,
    error::{Error, Result},
    fetch::record::ConsumerRecord,
};
use std::{convert::Infallible, time::Duration};

/// The records of one transaction, at most.
const RECORDS_MAX: usize = 500;
const POLL: Duration = Duration::from_secs(10);

impl Client {
    /// Passes all records of `topic` to `apply`, in batches and for ever. What `apply` does in its
    /// transaction takes effect exactly once for each record.
    ///
    /// Processes with the same consumer `group` share the work. A new group starts at the first record;
    /// resetting its offsets replays the topic. Dropping the future stops the work and loses nothing.
    ///
    /// ```no_run
    /// use millpond_client::{Client, Error, bson::{Document, doc}};
    ///
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let stopped = client.project("visits", "clicks", |tx, records| async move {
    ///     let visits = tx.collection::<Document>("shop.visits");
    ///     let count = doc! {"$inc": {"count": records.len() as i64}};
    ///     visits.update_one(doc! {"_id": "all"}, count).upsert(true).await.map(drop)
    /// });
    /// Err(stopped.await.unwrap_err())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error of the consumer or of a [transaction](Client::transaction). The next call
    /// continues with the first batch that has not committed.
    pub async fn project<E, F>(
        &self,
        group: &str,
        topic: &str,
        apply: impl Fn(Transaction, Vec<ConsumerRecord>) -> F,
    ) -> Result<Infallible, E>
    where
        E: From<Error>,
        F: Future<Output = Result<(), E>>,
    {
        let builder = self.consumer().group(group).topics([topic]).auto_commit(None);
        let mut consumer = builder.offset_reset(OffsetReset::Earliest).build().await?;
        loop {
            let mut records = consumer.poll(RECORDS_MAX, POLL).await?;
            // A partition starts again at an earlier offset when it is assigned anew.
            records.sort_by_key(|record| (record.partition, record.offset()));
            records.dedup_by_key(|record| (record.partition, record.offset()));
            while !records.is_empty() && !self.apply_once(group, &records, &apply).await? {
                let committed = self.admin().committed_offsets(group).await?;
                records.retain(|record| {
                    let next = committed.get(&(topic.to_owned(), record.partition));
                    next.is_none_or(|next| record.offset() >= *next)
                });
            }
        }
    }

    /// Applies records in a transaction. Returns false if the group has already processed some.
    async fn apply_once<E, F>(
        &self,
        group: &str,
        records: &[ConsumerRecord],
        apply: &impl Fn(Transaction, Vec<ConsumerRecord>) -> F,
    ) -> Result<bool, E>
    where
        E: From<Error>,
        F: Future<Output = Result<(), E>>,
    {
        let applied = self.transaction(|tx| async move {
            tx.commit_offsets(group, records).await?;
            apply(tx, records.to_vec()).await.map_err(Failure::OfFunction)
        });
        match applied.await {
            Ok(()) => Ok(true),
            Err(Failure::OfClient(error)) if error.is_already_processed() => Ok(false),
            Err(Failure::OfClient(error)) => Err(error.into()),
            Err(Failure::OfFunction(error)) => Err(error),
        }
    }
}

enum Failure<E> {
    OfClient(Error),
    OfFunction(E),
}

impl<E> From<Error> for Failure<E> {
    fn from(error: Error) -> Self {
        Self::OfClient(error)
    }
}
