//! Projections that a function computes: each record of a topic takes effect exactly once.
//!
//! A consumer group shares the partitions, and delivers each record at least once. The transaction of
//! a batch also stores the next offset of each partition, and leaves out the records before the stored
//! one. The group's own offsets follow later, and only say where reading resumes.

use super::Transaction;
use crate::{
    OffsetReset,
    client::Client,
    error::{Error, Result},
    fetch::record::ConsumerRecord,
};
use bson::{Document, doc};
use std::{collections::BTreeMap, convert::Infallible, time::Duration};

/// The records of one transaction, at most.
const RECORDS_MAX: usize = 500;
const POLL: Duration = Duration::from_secs(10);

impl Client {
    /// Passes all records of `topic` to `apply`, in batches and for ever. What `apply` does in its
    /// transaction takes effect exactly once for each record.
    ///
    /// `name` has the form `database.name`. It is that of the consumer group, so processes with the
    /// same name share the work. The collection `database.name.offsets` holds the progress. To replay
    /// the topic, use a new name. Dropping the future stops the work and loses nothing.
    ///
    /// ```no_run
    /// use millpond_client::{Client, Error, bson::{Document, doc}};
    ///
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let stopped = client.project("shop.visits", "clicks", |tx, records| async move {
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
        name: &str,
        topic: &str,
        apply: impl Fn(Transaction, Vec<ConsumerRecord>) -> F,
    ) -> Result<Infallible, E>
    where
        E: From<Error>,
        F: Future<Output = Result<(), E>>,
    {
        let builder = self.consumer().group(name).topics([topic]);
        let mut consumer = builder.offset_reset(OffsetReset::Earliest).build().await?;
        let (offsets, apply) = (&format!("{name}.offsets"), &apply);
        loop {
            let records = &consumer.poll(RECORDS_MAX, POLL).await?;
            // The offsets of a deleted topic must not apply to a new one of that name.
            let topic_id = self.topic(topic).await?.topic_id;
            self.transaction(|tx| async move {
                let new = tx.claim(offsets, topic_id, records).await?;
                if new.is_empty() { Ok(()) } else { apply(tx, new).await }
            })
            .await?;
        }
    }
}

impl Transaction {
    /// Advances the offsets in a collection past `records`. Returns those that no earlier transaction
    /// has claimed.
    async fn claim(
        &self,
        offsets: &str,
        topic_id: u64,
        records: &[ConsumerRecord],
    ) -> Result<Vec<ConsumerRecord>> {
        // A partition can start again at an earlier offset, when it is assigned anew.
        let mut partitions = BTreeMap::<_, BTreeMap<_, _>>::new();
        for record in records {
            let of_partition = partitions.entry(record.partition).or_default();
            of_partition.insert(record.offset() as i64, record);
        }
        let (offsets, mut new) = (self.collection::<Document>(offsets), Vec::new());
        for (partition, records) in partitions {
            let id = doc! {"_id": {"topicId": topic_id as i64, "partition": i64::from(partition)}};
            let advance = doc! {"$max": {"next": records.keys().last().map(|last| last + 1)}};
            let before = offsets.find_one_and_update(id, advance).upsert(true).await?;
            let next = before.and_then(|stored| stored.get_i64("next").ok()).unwrap_or(0);
            new.extend(records.range(next..).map(|(_, record)| (*record).clone()));
        }
        Ok(new)
    }
}
