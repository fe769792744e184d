//! Adds the offsets of a consumer group to a transaction.
//!
//! Like events, offsets reach the group's coordinator only after the commit. A consumer that starts
//! meanwhile reads old ones. So a transaction names the first offset that it has processed, and fails
//! if the group has passed that. A document in [`LOCKS`] makes the check exact: the previous
//! transaction of the partition holds its lock until the coordinator has its offset.

use super::{
    Documents,
    error::{DocumentError, Result},
    messages::Control,
    retry::Retries,
};
use millpond_bson::doc;
use millpond_coordinator::{NAME_BYTES_MAX, partition_of};
use millpond_metadata::catalog::{Namespace, OFFSETS};
use millpond_query::{Code, Error};
use millpond_runtime::Rt;
use millpond_shard::{Action, Modify, Write, transaction::GroupOffset};
use millpond_wire::messages::{FetchOffsets, Position, TopicPartitions};
use std::ops::Range;

/// The collection with a document for each group and partition, which only serves as a lock.
pub const LOCKS: &str = "config.offsetLocks";

impl<R: Rt> Documents<'_, R> {
    /// Makes the caller's transaction commit `processed.end` as a group's offset in a partition.
    ///
    /// # Errors
    /// `StaleEpoch` if the group's offset is beyond `processed.start`.
    pub async fn add_offset(
        self,
        group: &str,
        (topic, partition): (&str, u32),
        processed: Range<u64>,
    ) -> Result<()> {
        let transaction = self.open_transaction()?;
        if group.is_empty() || group.len() > NAME_BYTES_MAX {
            let message = format!("the name of a group has 1 to {NAME_BYTES_MAX} bytes");
            return Err(Error::bad_value(message).into());
        }
        let topic_id = self.find_partition(topic, partition).await?;
        let first =
            GroupOffset { group: group.into(), topic_id, partition, offset: processed.start };
        self.lock_offset(&first).await?;
        let check = Control::CheckOffset {
            first: first.clone(),
            user: self.caller.user.trim_start_matches("User:").into(),
        };
        if !self.at_coordinator(group, check).await? {
            let message = format!(
                "the group {group} has already processed offset {} of {topic}-{partition}: continue \
                 at its committed offset",
                processed.start
            );
            return Err(DocumentError::failed(Code::STALE_EPOCH, message));
        }
        Ok(transaction.add_offset(GroupOffset { offset: processed.end, ..first })?)
    }

    /// Returns the id of a topic that has this partition.
    async fn find_partition(self, topic: &str, partition: u32) -> Result<u64> {
        let find = || {
            let catalog = self.core.catalog.borrow();
            let found =
                catalog.topic(topic).filter(|it| (partition as usize) < it.partitions.len());
            found.map(|topic| topic.topic_id)
        };
        self.hold_lease().await?;
        if find().is_none() {
            self.catch_up().await?;
        }
        let message = || format!("the partition {topic}-{partition} does not exist");
        find().ok_or_else(|| DocumentError::failed(Code::NAMESPACE_NOT_FOUND, message()))
    }

    async fn lock_offset(self, of: &GroupOffset) -> Result<()> {
        let GroupOffset { group, topic_id, partition, .. } = of;
        let id = doc! {"_id": {"group": group, "topicId": *topic_id as i64, "partition": *partition as i32}};
        // Only a change keeps its lock when the leader changes.
        let (update, array_filters) = (doc! {"$inc": {"commits": 1_i64}}.into(), Vec::new());
        let action = Action::Update { update, array_filters, constants: None, upsert: true };
        let write = Write { statements: vec![Modify::new(id, action).into()], ..Write::default() };
        let written = self.write(&Namespace::parse(LOCKS)?, write, true).await?;
        written.outcomes.into_iter().find_map(|it| it.error).map_or(Ok(()), |it| Err((*it).into()))
    }

    /// Executes a request on the node of a group's coordinator.
    pub(super) async fn at_coordinator(self, group: &str, request: Control) -> Result<bool> {
        let mut retries = Retries::default();
        loop {
            let leader = self.core.route(OFFSETS).and_then(|route| {
                let number = partition_of(group, route.partitions.len() as u32);
                self.core.leaders.leader_of(route.partitions.get(number as usize)?.group)
            });
            match self.control(leader.unwrap_or(self.this_node()), request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => retries.pause(self.core, error).await?,
            }
        }
    }

    /// Returns an offset with the name of its topic; `None` if that was deleted.
    async fn position_of(self, of: &GroupOffset) -> Result<Option<Position>> {
        let name = || Some(self.core.catalog.borrow().topic_by_id(of.topic_id)?.name.clone());
        if name().is_none() {
            self.catch_up().await?;
        }
        let GroupOffset { partition, offset, .. } = *of;
        Ok(name().map(|topic| Position { topic, partition, offset, ..Position::default() }))
    }

    /// At the coordinator: returns whether the group's offset is not beyond `first`.
    pub(super) async fn check_offset(self, first: GroupOffset, user: String) -> Result<bool> {
        let Some(Position { topic, .. }) = self.position_of(&first).await? else { return Ok(true) };
        let share = self.core.check_group_share(user, first.group.clone()).await?;
        share.map_err(|why| DocumentError::failed(Code::OPERATION_FAILED, why.to_string()))?;
        let room =
            self.core.check_offset_room(&first.group, topic.clone(), first.partition).await?;
        room.map_err(|why| DocumentError::failed(Code::OPERATION_FAILED, why.to_string()))?;
        let partitions = vec![TopicPartitions { topic, partitions: vec![first.partition] }];
        let fetched =
            self.core.fetch_offsets(FetchOffsets { group: first.group, partitions }).await?;
        Ok(fetched.offsets.iter().all(|committed| committed.offset <= first.offset))
    }

    /// At the coordinator: stores the offset of a committed transaction.
    pub(super) async fn advance_offset(self, next: GroupOffset) -> Result<()> {
        let Some(position) = self.position_of(&next).await? else { return Ok(()) };
        Ok(self.core.advance_offset(next.group, position).await?)
    }
}
