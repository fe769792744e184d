//! Adds the offsets of a consumer group to a transaction.
//!
//! Like events, offsets reach the group's coordinator only after the commit. A consumer that starts
//! meanwhile reads old ones. So a transaction names the first offset that it has processed, and fails
//! if the group has passed that. A document in [`LOCKS`] makes the check exact: the previous
//! transaction of the partition holds its lock until the coordinator has its offset.
//!
//! Records of a deleted topic must not move the group in a new one of the same name. The topic's id
//! rules that out. Without it, an offset is refused for some minutes after the deletion, unless no
//! node has returned a record of the new topic. It then belongs to the deleted one.

use super::Transactions;
use crate::{
    error::{DocumentError, Result},
    messages::Control,
    retry::Retries,
};
use millpond_bson::{Document, doc};
use millpond_coordinator::NAME_BYTES_MAX;
use millpond_query::{Code, Error};
use millpond_runtime::Rt;
use millpond_shard::{Action, CommitTime, Modify, Write, transaction::GroupOffset};
use millpond_wire::messages::Position;
use std::ops::Range;

/// The collection with a document for each group and partition, which only serves as a lock.
pub const LOCKS: &str = "config.offsetLocks";

/// The partition whose records a transaction has processed.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The name of its topic.
    pub topic: &'a str,
    /// The id that the topic had before the records were fetched, if the client knows it.
    pub topic_id: Option<u64>,
    /// Its number.
    pub partition: u32,
}

/// Result of [`Transactions::add_offset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetOutcome {
    /// The transaction commits the offset.
    Added,
    /// The records are those of a deleted topic, in which the group has no offset to commit.
    TopicDeleted,
}

impl Transactions<'_> {
    /// Makes the caller's transaction commit `processed.end` as a group's offset in a partition.
    ///
    /// # Errors
    /// `StaleEpoch` if the group's offset is beyond `processed.start`.
    pub async fn add_offset(
        self,
        group: &str,
        source: Source<'_>,
        processed: Range<u64>,
    ) -> Result<OffsetOutcome> {
        let (transaction, Source { topic, partition, .. }) = (self.open_transaction()?, source);
        if group.is_empty() || group.len() > NAME_BYTES_MAX {
            let message = format!("the name of a group has 1 to {NAME_BYTES_MAX} bytes");
            return Err(Error::bad_value(message).into());
        }
        let current_id = self.find_partition(source).await?;
        let deleted_id = self.deleted_source(source, current_id).await?;
        let (topic_id, offset) = (deleted_id.unwrap_or(current_id), processed.start);
        let first = GroupOffset { group: group.into(), topic_id, partition, offset };
        let stale = || {
            let message = format!(
                "the group {group} has already processed offset {offset} of {topic}-{partition}: \
                 continue at its committed offset"
            );
            DocumentError::failed(Code::STALE_EPOCH, message)
        };
        let mut lock = doc! {"_id": lock_id(&first)};
        if deleted_id.is_some() {
            // The group's offset went with the topic, so only the lock shows what is processed.
            lock = doc! {"_id": lock_id(&first), "next": {"$not": {"$gt": offset as i64}}};
        }
        match self.lock_offset(lock, processed.end).await {
            Err(DocumentError::Failed(it)) if it.code == Code::DUPLICATE_KEY => return Err(stale()),
            Ok(()) if deleted_id.is_some() => return Ok(OffsetOutcome::TopicDeleted),
            locked => locked?,
        }
        let user = self.caller.user.trim_start_matches("User:");
        let check = Control::CheckOffset { first: first.clone(), user: user.into() };
        let here = async || self.check_offset(first.clone(), user.into()).await;
        if !self.at_coordinator(group, check, here).await? {
            return Err(stale());
        }
        transaction.add_offset(GroupOffset { offset: processed.end, ..first })?;
        Ok(OffsetOutcome::Added)
    }

    /// Returns the id of a topic that has this partition, and any id that the client expects.
    async fn find_partition(
        self,
        Source { topic, topic_id, partition }: Source<'_>,
    ) -> Result<u64> {
        let find = || {
            let catalog = self.router.catalog.borrow();
            let found = catalog
                .topic(topic)
                .filter(|it| (partition as usize) < it.public_partitions().len());
            found.map(|topic| topic.topic_id).filter(|found| topic_id.is_none_or(|id| id == *found))
        };
        self.metadata().hold_lease().await?;
        if find().is_none() {
            self.metadata().catch_up().await?;
        }
        let message = || match topic_id {
            Some(id) => {
                format!("the partition {topic}-{partition} with the topic id {id} does not exist")
            }
            None => format!("the partition {topic}-{partition} does not exist"),
        };
        find().ok_or_else(|| DocumentError::failed(Code::NAMESPACE_NOT_FOUND, message()))
    }

    /// Returns the id of the deleted topic that the records come from; `None` if they come from the
    /// current one. Fails if both are possible.
    async fn deleted_source(self, source: Source<'_>, current_id: u64) -> Result<Option<u64>> {
        let (router, topic) = (self.router, source.topic);
        let deleted = router.deleted_topics.get(topic, router.rt.mono());
        let Some(deleted) = deleted.filter(|_| source.topic_id.is_none()) else { return Ok(None) };
        // Other regions serve a replicated topic too.
        let mut is_unread =
            router.cluster().route(topic).is_some_and(|route| !route.is_in_other_regions);
        for node in router.cluster().other_nodes().into_iter().chain([self.this_node()]) {
            let here = self.is_unread_here(topic.into());
            is_unread = is_unread
                && self.calls().at_node(node, Control::IsUnread(topic.into()), here).await
                    == Ok(true);
        }
        let message = format!(
            "the topic {topic} was deleted and created again within the last five minutes: add the \
             topicId of the topic that the records come from, which is {current_id} for the new one"
        );
        is_unread.then_some(Some(deleted.topic_id)).ok_or_else(|| Error::bad_value(message).into())
    }

    /// Returns whether all cores have seen a topic's predecessor go, and returned no record since.
    pub(crate) async fn is_unread_here(self, topic: String) -> Result<bool> {
        self.metadata().catch_up().await?;
        for id in self.router.core_ids() {
            let topic = topic.clone();
            let deleted = self.router.at(id, |router| async move {
                router.deleted_topics.get(&topic, router.rt.mono())
            });
            if !matches!(deleted.await, Ok(Some(it)) if !it.is_successor_read) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Changes or inserts the document in [`LOCKS`] that `filter` describes.
    async fn lock_offset(self, filter: Document, next: u64) -> Result<()> {
        // Only a change keeps its lock when the leader changes.
        let update = doc! {"$inc": {"commits": 1_i64}, "$set": {"next": next as i64}}.into();
        let action =
            Action::Update { update, array_filters: Vec::new(), constants: None, upsert: true };
        let write =
            Write { statements: vec![Modify::new(filter, action).into()], ..Write::default() };
        let written = self.shards().at_shard(self.own_shard(LOCKS).await?, &write).await?;
        let written = written.ok_or_else(DocumentError::collection_gone)?;
        written.outcomes.into_iter().find_map(|it| it.error).map_or(Ok(()), |it| Err((*it).into()))
    }

    /// Executes a request on the node of a group's coordinator, or `here` if that is this node.
    pub(super) async fn at_coordinator(
        self,
        group: &str,
        request: Control,
        here: impl AsyncFn() -> Result<bool>,
    ) -> Result<bool> {
        let mut retries = Retries::default();
        loop {
            let leader = self.cluster().remote_coordinator(group);
            match self
                .calls()
                .at_node(leader.unwrap_or(self.this_node()), request.clone(), here())
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) => retries.pause(self.router, error).await?,
            }
        }
    }

    /// Returns an offset with the name of its topic; `None` if that was deleted.
    async fn position_of(self, of: &GroupOffset) -> Result<Option<Position>> {
        let name = || Some(self.router.catalog.borrow().topic_by_id(of.topic_id)?.name.clone());
        if name().is_none() {
            self.metadata().catch_up().await?;
        }
        let GroupOffset { partition, offset, .. } = *of;
        Ok(name().map(|topic| Position { topic, partition, offset, ..Position::default() }))
    }

    /// At the coordinator: returns whether the group's offset is not beyond `first`.
    pub(crate) async fn check_offset(self, first: GroupOffset, user: String) -> Result<bool> {
        let Some(Position { topic, .. }) = self.position_of(&first).await? else { return Ok(true) };
        self.cluster().check_offset(first, topic, user).await
    }

    /// At the coordinator: stores the offset of a committed transaction.
    pub(crate) async fn advance_offset(self, next: GroupOffset, time: CommitTime) -> Result<()> {
        let Some(position) = self.position_of(&next).await? else { return Ok(()) };
        Ok(self.cluster().advance_offset(next.group, position, time.ms()).await?)
    }
}

/// Returns the `_id` of the document in [`LOCKS`] for a group and a partition.
fn lock_id(GroupOffset { group, topic_id, partition, .. }: &GroupOffset) -> Document {
    doc! {"group": group, "topicId": *topic_id as i64, "partition": *partition as i32}
}
