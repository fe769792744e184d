//! Adds events for topics to a transaction.
//!
//! The events reach their topics only after the commit, so no consumer sees those of a transaction
//! that was aborted, whatever its isolation level.

use super::Transactions;
use crate::{
    error::{DocumentError, Result},
    transaction::Transaction,
};
use millpond_batch::partitioner::partition_of_key;
use millpond_bson::Document;
use millpond_metadata::catalog::{Catalog, Hold, Namespace, OUTBOX, Topic};
use millpond_query::{Code, Error};
use millpond_shard::{
    ShardId,
    transaction::{Command, Event, Status, no_such_transaction},
};

/// What the events for a topic must obey.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    topic_id: u64,
    /// The partitions that this region writes to: the first, and their number.
    first_partition: u32,
    partitions: u32,
    batch_bytes_max: usize,
    needs_keys: bool,
    has_home: bool,
}

impl Destination {
    fn of(catalog: &Catalog, topic: &Topic) -> Result<Self> {
        let lanes = catalog.stream_of(topic).zip(catalog.regions().me());
        let (name, settings) = (&topic.name, &topic.settings);
        let why = if topic.internal || topic.collection.is_some() {
            "is internal or belongs to a collection"
        } else if catalog.hold_of(topic) == Hold::Locked {
            "is being restored"
        } else if settings.is_import_only {
            "is being migrated"
        } else if lanes.is_some_and(|(it, me)| it.author().is_some() && it.home != me) {
            "has its home in another region, where the transaction must run"
        } else if catalog.awaited_rule(topic).is_some() && !name.ends_with(".quarantine") {
            return Err(no_such_transaction("the regions are agreeing on the new topic").into());
        } else if lanes.is_some_and(|(it, _)| it.partitions() as usize > topic.partitions.len()) {
            return Err(no_such_transaction("the topic is getting its lanes").into());
        } else if topic.partitions.iter().any(|it| settings.insync_min > it.replication()) {
            "has fewer replicas than its min.insync.replicas"
        } else {
            return Ok(Self {
                topic_id: topic.topic_id,
                first_partition: lanes.map_or(0, |(stream, me)| stream.fold(0, me)),
                partitions: lanes
                    .map_or(topic.partitions.len() as u32, |(it, _)| it.definition.partitions),
                batch_bytes_max: settings.message_bytes_max,
                needs_keys: settings.compact,
                has_home: catalog.home_mode_of(topic).is_some(),
            });
        };
        let message = format!("the topic {name} accepts no events: it {why}");
        Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message))
    }

    /// Returns the partition of an event: the chosen one, that of its key, or else that of `any`.
    fn partition_of(self, event: &Event, chosen: Option<u32>, any: u64) -> Result<u32, Error> {
        match (chosen, &event.key) {
            (_, None) if self.needs_keys => Err(Error::bad_value("a compacted topic needs a key")),
            (Some(chosen), _) if chosen < self.partitions => Ok(chosen),
            (Some(chosen), _) => {
                Err(Error::bad_value(format!("the topic has no partition {chosen}")))
            }
            (None, Some(key)) => Ok(partition_of_key(key, self.partitions)),
            (None, None) => Ok((any % u64::from(self.partitions)) as u32),
        }
    }
}

impl Transactions<'_> {
    /// Prepares the caller's transaction for events to a topic. Fails if the topic does not exist.
    pub async fn destination(self, name: &str) -> Result<Destination> {
        let transaction = self.open_transaction()?;
        let destination = self.find_destination(name).await?;
        // The cuts of a region must see the transaction, and watch no other local shard.
        let is_watched = !destination.has_home
            || transaction.has_shard(|it| self.router.home_mode_of(it).is_some());
        if transaction.witness().is_none() || !is_watched {
            Box::pin(self.join_carrier(transaction)).await?;
        }
        Ok(destination)
    }

    /// Adds an event to the caller's transaction, for `partition` or else for that of its key.
    pub fn add_event(self, to: Destination, partition: Option<u32>, event: Event) -> Result<()> {
        let transaction = self.open_transaction()?;
        let any = transaction.id.number.wrapping_add(transaction.id.session.uuid[0].into());
        let partition = to.first_partition + to.partition_of(&event, partition, any)?;
        Ok(transaction.add_event((to.topic_id, partition), event, to.batch_bytes_max)?)
    }

    pub(super) fn open_transaction(&self) -> Result<&Transaction> {
        let message =
            "events and offsets need a transaction; otherwise use a producer or a consumer";
        let outside = || DocumentError::failed(Code::ILLEGAL_OPERATION, message);
        self.caller.transaction.as_deref().ok_or_else(outside)
    }

    /// Returns the topic of this name, if events can be appended to it.
    pub async fn find_destination(self, name: &str) -> Result<Destination> {
        self.metadata().hold_lease().await?;
        if self.cluster().route(name).is_none() {
            self.metadata().catch_up().await?;
        }
        if self.cluster().route(name).is_some_and(|route| route.is_provisional) {
            let permanent = self.cluster().make_permanent(name.to_owned()).await;
            permanent.map_err(|error| no_such_transaction(&error))?;
        }
        let catalog = self.router.catalog.borrow();
        let message = || format!("the topic {name} does not exist: create it first");
        let missing = || DocumentError::failed(Code::NAMESPACE_NOT_FOUND, message());
        Destination::of(&catalog, catalog.topic(name).ok_or_else(missing)?)
    }

    /// Gives a transaction a shard that can prepare its events, and report its outcome.
    async fn join_carrier(self, transaction: &Transaction) -> Result<()> {
        let group = self
            .router
            .group_of(self.own_shard(OUTBOX).await?)
            .ok_or_else(DocumentError::collection_gone)?;
        if self.command(group, transaction.id, Command::Join).await? != Status::Done {
            return Err(DocumentError::collection_gone());
        }
        Ok(transaction.note_carrier(group)?)
    }

    /// Returns the only shard of one of the server's own collections, which it creates if need be.
    pub(super) async fn own_shard(self, name: &str) -> Result<ShardId> {
        let namespace = Namespace::parse(name)?;
        let target = match self.metadata().resolve(&namespace).await? {
            Some(target) => target,
            None => {
                self.namespaces().create_with(&namespace, self.new_uuid(), &Document::new()).await?
            }
        };
        Ok(target.first_shard().shard)
    }
}
