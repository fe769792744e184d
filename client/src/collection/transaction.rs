//! Transactions: changes of documents and records for topics that commit together.

use super::{
    Collection,
    command::{Access, Target},
    pinned::{Failure, Pinned},
};
use crate::{
    backoff::Backoff,
    client::Client,
    error::{Error, Result},
    fetch::record::ConsumerRecord,
    producer::ProducerRecord,
};
use bson::{Binary, Bson, Document, doc, spec::BinarySubtype};
use std::{
    collections::BTreeMap,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};

/// Bounds of the pause before a transaction is run again. The first repetition follows at once.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// One attempt of a transaction; see [`Client::transaction`]. Cheap to clone.
///
/// Its operations execute one after the other. After one has failed, it cannot commit.
#[derive(Clone, Debug)]
pub struct Transaction {
    client: Client,
    pinned: Arc<Pinned>,
}

impl Client {
    /// Runs `body` in a transaction with snapshot isolation, and commits it if `body` succeeds.
    ///
    /// After a conflict or the failure of a server, `body` runs again until the
    /// [API timeout](crate::ClientBuilder::api_timeout). It should have no other effects.
    ///
    /// ```no_run
    /// use millpond_client::{Client, Error, ProducerRecord, bson::{Document, doc}};
    ///
    /// # async fn example(client: Client) -> millpond_client::Result<()> {
    /// client
    ///     .transaction(|tx| async move {
    ///         let orders = tx.collection::<Document>("shop.orders");
    ///         orders.insert_one(doc! {"_id": 17, "item": "tea"}).await?;
    ///         tx.send(ProducerRecord::to("order-placed").key("17").value("tea")).await?;
    ///         Ok::<_, Error>(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// That of `body`, or of the commit. The transaction has had no effect, unless the commit's error
    /// has [`Effect::Unknown`](crate::Effect::Unknown).
    pub async fn transaction<T, E, F>(&self, mut body: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let (end, mut failures) = (Instant::now() + self.api_timeout(), 0);
        loop {
            let pinned = Arc::new(Pinned::new(self));
            let attempt = Transaction { client: self.clone(), pinned: Arc::clone(&pinned) };
            let error = match body(attempt.clone()).await {
                Ok(value) => match attempt.commit().await {
                    Ok(()) => return Ok(value),
                    Err(error) => error.into(),
                },
                Err(error) => {
                    attempt.abort().await;
                    error
                }
            };
            if pinned.failure().await != Some(Failure::Transient) || Instant::now() >= end {
                return Err(error);
            }
            tokio::time::sleep(Backoff::new(PAUSE_MIN, PAUSE_MAX).after(failures)).await;
            failures += 1;
        }
    }
}

impl Transaction {
    /// Returns the collection `database.collection`, whose operations are part of the transaction.
    #[must_use]
    pub fn collection<T>(&self, namespace: &str) -> Collection<T> {
        Collection { target: self.target(namespace), document: PhantomData }
    }

    /// Adds a record for a topic that exists. Consumers receive it only after the commit.
    ///
    /// The record gets the commit time as its timestamp. Of several headers with one name, the last
    /// is kept.
    pub async fn send(&self, record: ProducerRecord<'_>) -> Result<()> {
        let binary = |bytes: Option<&[u8]>| {
            let of = |bytes: &[u8]| Binary { subtype: BinarySubtype::Generic, bytes: bytes.into() };
            bytes.map_or(Bson::Null, |bytes| of(bytes).into())
        };
        let header = |(name, value): &(&[u8], _)| match str::from_utf8(name) {
            Ok(name) => Ok((name.to_owned(), binary(*value))),
            Err(_) => Err(Error::Invalid("the names of an event's headers must be UTF-8".into())),
        };
        let headers = record.headers.iter().map(header).collect::<Result<Document>>()?;
        let event = doc! {
            "key": binary(record.key),
            "value": binary(record.value),
            "headers": headers,
            "partition": record.partition.map(i64::from),
        };
        let topic = self.target(&format!("_topics.{}", record.topic));
        let insert = doc! {"insert": record.topic, "documents": [event]};
        topic.run(Access::WriteOne, &insert).await.map(drop)
    }

    /// Commits the offsets after `records` for a consumer group, together with the transaction.
    ///
    /// The consumer must not commit offsets itself: turn auto-commit off. [`Client::project`] is a loop
    /// around this method.
    ///
    /// # Errors
    /// One for which [`Error::is_already_processed`] holds if the group has passed one of the records.
    /// Another if their topic was deleted: build a new consumer then.
    pub async fn commit_offsets(&self, group: &str, records: &[ConsumerRecord]) -> Result<()> {
        let mut ranges = BTreeMap::new();
        for record in records {
            let offset = record.offset() as i64;
            let (first, last) = ranges
                .entry((&*record.topic, record.topic_id, record.partition))
                .or_insert((offset, offset));
            (*first, *last) = (offset.min(*first), offset.max(*last));
        }
        let offsets = ranges.iter().map(|(&(topic, topic_id, partition), &(first, last))| {
            doc! {
                "topic": topic, "topicId": topic_id as i64, "partition": i64::from(partition),
                "first": first, "next": last + 1,
            }
        });
        let command = doc! {"commitOffsets": group, "offsets": offsets.collect::<Vec<_>>()};
        let added = self.target("admin.$cmd").run(Access::WriteOne, &command).await;
        if added.is_err() {
            // The next consumer must not begin with the id of a deleted topic.
            ranges.keys().for_each(|(topic, ..)| self.client.forget_topic(topic));
        }
        added.map(drop)
    }

    fn target(&self, namespace: &str) -> Target {
        Target::new(&self.client, namespace).within(Arc::clone(&self.pinned))
    }

    async fn commit(&self) -> Result<()> {
        if self.pinned.failure().await.is_some() {
            self.abort().await;
            return Err(Error::Invalid(
                "a transaction cannot commit after a failed operation".into(),
            ));
        }
        self.target("admin.$cmd").end_transaction("commitTransaction", Access::WriteBatch).await
    }

    async fn abort(&self) {
        let admin = self.target("admin.$cmd");
        if let Err(error) = admin.end_transaction("abortTransaction", Access::Advance).await {
            tracing::debug!(%error, "aborting a transaction failed; it expires on the server");
        }
    }
}
