//! Administration of topics, offsets, consumer groups, quotas and users.

use crate::{
    client::{Client, RetryPolicy, RetryState},
    error::{Error, Result},
    isolation::Isolation,
};
use millpond_wire::messages::{
    AclEntry, AlterAcls, AlterNode, AlterQuota, AlterTopic, AlterUser, CanStop, CanStopReply, Code,
    CommitOffsets, CommitOffsetsReply, CreateTopic, DeleteGroup, DeleteRecords, DeleteRecordsReply,
    DeleteTopic, DescribeCluster, DescribeClusterReply, DescribeGroup, DescribeGroupReply, Done,
    FetchOffsets, FetchOffsetsReply, FinalizeUpgrade, FinalizeUpgradeReply, GroupListing, Kind,
    ListAcls, ListAclsReply, ListGroups, ListGroupsReply, ListOffset, ListOffsets,
    ListOffsetsReply, ListQuotas, ListQuotasReply, ListUsers, ListUsersReply, Metadata,
    MetadataReply, NodeChange, Position, Rebalance, RebalanceReply, Setting, TopicInfo, TopicReply,
    UserInfo,
};
use prost::Message;
use std::{collections::HashMap, time::Instant};

/// The offset to look up in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset after the last committed record.
    Latest,
    /// The first record at or after this timestamp (non-negative, in milliseconds since 1970), or
    /// the end offset if there is none.
    Time(i64),
    /// The record with the largest timestamp.
    MaxTimestamp,
}

impl OffsetSpec {
    fn time_ms(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::Time(ms) => ms.max(0),
        }
    }
}

/// Result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: u64,
    /// The timestamp of the record there, if there is one, in milliseconds since 1970.
    pub time_ms: Option<i64>,
}

/// Specification of a topic to create. Settings use Kafka's names.
///
/// ```
/// use millpond_client::NewTopic;
/// let topic = NewTopic::new("orders")
///     .partitions(8)
///     .set("retention.ms", "86400000")
///     .if_not_exists();
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct NewTopic(CreateTopic);

impl NewTopic {
    /// A topic with the server's defaults.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self(CreateTopic { name: name.into(), ..CreateTopic::default() })
    }

    /// Sets the number of partitions.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.0.partitions = partitions;
        self
    }

    /// Sets the replication factor. Default: 3, or the number of nodes if that is smaller.
    #[must_use]
    pub fn replication(mut self, replication: u32) -> Self {
        self.0.replication = replication;
        self
    }

    /// Places the partitions on the nodes and cores of a collection's shards, so that a transaction
    /// on both needs fewer syncs. The topic gets the collection's replication factor.
    #[must_use]
    pub fn beside(mut self, collection: impl Into<String>) -> Self {
        self.0.beside = collection.into();
        self
    }

    /// Overrides a topic setting, such as `retention.ms`.
    #[must_use]
    pub fn set(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.settings.push(setting(name, value));
        self
    }

    /// Succeeds without changes if the topic already exists.
    #[must_use]
    pub fn if_not_exists(mut self) -> Self {
        self.0.if_not_exists = true;
        self
    }

    /// Validates the request without creating the topic.
    #[must_use]
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

/// Builds a setting for [`Admin::alter_topic`]. An empty value restores the default.
#[must_use]
pub fn setting(name: impl Into<String>, value: impl Into<String>) -> Setting {
    Setting { name: name.into(), value: value.into(), is_default: false }
}

/// Admin client for topics, groups and quotas. Created by [`Client::admin`].
#[derive(Clone, Debug)]
pub struct Admin {
    client: Client,
}

impl Client {
    /// Returns an admin client for topics, groups, offsets and quotas.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }
}

impl Admin {
    fn new(client: Client) -> Self {
        Self { client }
    }

    /// Creates a topic and returns its description and whether it was newly created.
    ///
    /// # Errors
    /// [`Code::TopicExists`] unless `if_not_exists` is set, or if the name or a setting is invalid.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<(TopicInfo, bool)> {
        let doing = format!("creating topic {}", topic.0.name);
        // This id distinguishes a topic created by an attempt whose response was lost from one that
        // already existed.
        let attempt = self.client.backoff().random_number();
        let request = |_, as_of| CreateTopic { as_of, attempt, ..topic.0.clone() };
        let reply: TopicReply = self
            .request_with_metadata(
                &topic.0.name,
                &doing,
                Kind::CreateTopic,
                RetryPolicy::Always,
                request,
            )
            .await?;
        Ok((reply.topic.unwrap_or_default(), reply.changed))
    }

    /// Changes a topic's settings or adds partitions.
    ///
    /// `partitions` is the new partition count; 0 leaves it unchanged. Returns the resulting topic
    /// and whether anything changed.
    ///
    /// # Errors
    /// If the topic does not exist or the change is not allowed.
    pub async fn alter_topic(
        &self,
        name: &str,
        settings: Vec<Setting>,
        partitions: u32,
    ) -> Result<(TopicInfo, bool)> {
        self.change_topic(AlterTopic {
            name: name.into(),
            settings,
            partitions,
            ..AlterTopic::default()
        })
        .await
    }

    /// Sets a topic's replication factor (at least 1).
    ///
    /// Returns immediately. Replicas are added or removed in the background while the topic stays
    /// available.
    ///
    /// # Errors
    /// If the topic does not exist or there are too few nodes.
    pub async fn replicate_topic(&self, name: &str, replication: u32) -> Result<(TopicInfo, bool)> {
        self.change_topic(AlterTopic { name: name.into(), replication, ..AlterTopic::default() })
            .await
    }

    /// Applies all changes in `request` to a topic in one operation.
    ///
    /// # Errors
    /// If the topic does not exist or the change is not allowed.
    pub async fn change_topic(&self, request: AlterTopic) -> Result<(TopicInfo, bool)> {
        let (name, repeat) = (&request.name, RetryPolicy::Always);
        let doing = format!("altering topic {name}");
        let current = |_, as_of| AlterTopic { as_of, ..request.clone() };
        let reply: TopicReply =
            self.request_with_metadata(name, &doing, Kind::AlterTopic, repeat, current).await?;
        Ok((reply.topic.unwrap_or_default(), reply.changed))
    }

    /// Describes the cluster's nodes and its leaderless or under-replicated partitions.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn describe_cluster(&self) -> Result<DescribeClusterReply> {
        self.client
            .request(
                "describing the cluster",
                Kind::DescribeCluster,
                &DescribeCluster {},
                RetryPolicy::Always,
            )
            .await
    }

    /// Changes a node's state and returns once the cluster has recorded the change.
    ///
    /// # Errors
    /// If the node does not exist, or is to be removed while it still hosts replicas.
    pub async fn alter_node(&self, node_id: u64, change: NodeChange) -> Result<()> {
        let request = AlterNode { node_id, change: change as i32 };
        let _: Done = self
            .client
            .request(
                &format!("changing node {node_id}"),
                Kind::AlterNode,
                &request,
                RetryPolicy::Always,
            )
            .await?;
        Ok(())
    }

    /// Returns the partitions that would lack a current majority if a node stopped now.
    ///
    /// # Errors
    /// If the node does not exist.
    pub async fn can_stop(&self, node_id: u64) -> Result<CanStopReply> {
        let doing = format!("checking whether node {node_id} can stop");
        self.client.request(&doing, Kind::CanStop, &CanStop { node_id }, RetryPolicy::Always).await
    }

    /// Raises the cluster version to that of the nodes' release. Earlier releases can then no
    /// longer run in the cluster.
    ///
    /// # Errors
    /// If some nodes still run an earlier release.
    pub async fn finalize_upgrade(&self) -> Result<FinalizeUpgradeReply> {
        let (doing, request) = ("finalizing the upgrade", FinalizeUpgrade {});
        self.client.request(doing, Kind::FinalizeUpgrade, &request, RetryPolicy::Always).await
    }

    /// Spreads replicas and leaders evenly over the nodes.
    ///
    /// The moves run online after the call returns. With `dry_run`, only returns the plan.
    ///
    /// # Errors
    /// If the meta group has no leader in time.
    pub async fn rebalance(&self, dry_run: bool) -> Result<RebalanceReply> {
        self.client
            .request("rebalancing", Kind::Rebalance, &Rebalance { dry_run }, RetryPolicy::Always)
            .await
    }

    /// Deletes a topic and all its records. With `if_exists`, a missing topic is not an error.
    ///
    /// # Errors
    /// [`Code::UnknownTopic`] if the topic does not exist.
    pub async fn delete_topic(&self, name: &str, if_exists: bool) -> Result<()> {
        let doing = format!("deleting topic {name}");
        let repeat = if if_exists { RetryPolicy::Always } else { RetryPolicy::IfUnsent };
        let request =
            |topic_id, _| DeleteTopic { name: name.into(), if_exists, topic_id: Some(topic_id) };
        let _: Done =
            self.request_with_metadata(name, &doing, Kind::DeleteTopic, repeat, request).await?;
        Ok(())
    }

    /// Sends a request built from the topic's current id (0 if it does not exist) and the catalog
    /// epoch. Retries with fresh metadata if they are outdated.
    async fn request_with_metadata<Q: Message, A: Message + Default>(
        &self,
        name: &str,
        doing: &str,
        kind: Kind,
        repeat: RetryPolicy,
        request: impl Fn(u64, u64) -> Q,
    ) -> Result<A> {
        let (began, mut failures) = (Instant::now(), 0);
        loop {
            let MetadataReply { topics, epoch, .. } = self.client.metadata(&[name]).await?;
            let known = topics.iter().find(|t| t.name == name && t.failure.is_none());
            let message = request(known.map_or(0, |t| t.topic_id), epoch);
            match self.client.request(doing, kind, &message, repeat).await {
                Err(error)
                    if error.code() == Some(Code::Outdated)
                        && began.elapsed() < self.client.api_timeout() =>
                {
                    failures += 1;
                    tokio::time::sleep(self.client.backoff().after(failures)).await;
                }
                done => return done,
            }
        }
    }

    /// Lists all topics by name, including internal topics if `internal` is set.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn list_topics(&self, internal: bool) -> Result<Vec<TopicInfo>> {
        Ok(self.client.request_metadata(Metadata { internal, ..Metadata::default() }).await?.topics)
    }

    /// Returns all topics without their settings, and the endpoints that their partitions refer to.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn placement(&self, internal: bool) -> Result<MetadataReply> {
        let request = Metadata { internal, brief: true, ..Metadata::default() };
        self.client.request("listing topics", Kind::Metadata, &request, RetryPolicy::Always).await
    }

    /// Returns a topic's settings, the location and offset range of each partition, and the
    /// endpoints that the partitions refer to.
    ///
    /// # Errors
    /// [`Code::UnknownTopic`] if the topic does not exist.
    pub async fn describe_topic(
        &self,
        name: &str,
    ) -> Result<(TopicInfo, Vec<millpond_wire::messages::Endpoint>)> {
        let MetadataReply { endpoints, topics, .. } = self.client.metadata(&[name]).await?;
        let doing = format!("describing topic {name}");
        let Some(mut topic) = topics.into_iter().find(|t| t.name == name) else {
            let what = "metadata response lacks the requested topic".into();
            return Err(Error::Protocol { doing, endpoint: "the server".into(), what });
        };
        match topic.failure.take() {
            Some(failure) => Err(Error::refused(doing, failure)),
            None => Ok((topic, endpoints)),
        }
    }

    /// Looks up one offset per requested partition, in request order. Records of open transactions
    /// are included.
    ///
    /// # Errors
    /// If any lookup fails.
    pub async fn list_offsets(
        &self,
        topic: &str,
        partitions: &[(u32, OffsetSpec)],
    ) -> Result<Vec<FoundOffset>> {
        self.list_offsets_by(Isolation::ReadUncommitted, topic, partitions).await
    }

    /// Looks up offsets at the given isolation level. With read-committed, a partition ends at its
    /// last stable offset.
    ///
    /// # Errors
    /// As [`Admin::list_offsets`].
    pub async fn list_offsets_by(
        &self,
        isolation: Isolation,
        topic: &str,
        partitions: &[(u32, OffsetSpec)],
    ) -> Result<Vec<FoundOffset>> {
        let doing = format!("looking up offsets of {topic}");
        let mut tries = RetryState::new(&doing, self.client.api_timeout(), RetryPolicy::Always);
        loop {
            match self.try_list_offsets(&doing, isolation, topic, partitions).await {
                Ok(found) => return Ok(found),
                Err(error) => self.client.wait_before_retry(&mut tries, error).await?,
            }
        }
    }

    /// Makes one lookup attempt. Any server can handle it by forwarding to the partition owners.
    async fn try_list_offsets(
        &self,
        doing: &str,
        isolation: Isolation,
        topic: &str,
        partitions: &[(u32, OffsetSpec)],
    ) -> Result<Vec<FoundOffset>> {
        let mut found = vec![FoundOffset { offset: 0, time_ms: None }; partitions.len()];
        // Split into chunks to stay within the message size limit.
        for (n, chunk) in partitions.chunks(OFFSETS_PER_REQUEST).enumerate() {
            let one = |(partition, spec): &(u32, OffsetSpec)| ListOffset {
                topic: topic.into(),
                partition: *partition,
                time_ms: spec.time_ms(),
                committed: isolation.is_committed(),
                leader_epoch: None,
            };
            let request = ListOffsets { partitions: chunk.iter().map(one).collect() };
            let reply: ListOffsetsReply = self
                .client
                .request(doing, Kind::ListOffsets, &request, RetryPolicy::Always)
                .await?;
            if reply.results.len() != chunk.len() {
                let what =
                    format!("requested {} offsets, received {}", chunk.len(), reply.results.len());
                return Err(Error::Protocol {
                    doing: doing.into(),
                    endpoint: "the server".into(),
                    what,
                });
            }
            for (at, result) in reply.results.into_iter().enumerate() {
                if let Some(failure) = result.failure {
                    return Err(Error::refused(doing, failure));
                }
                let time_ms = (result.time_ms >= 0).then_some(result.time_ms);
                found[n * OFFSETS_PER_REQUEST + at] =
                    FoundOffset { offset: result.offset, time_ms };
            }
        }
        Ok(found)
    }

    /// Looks up the offset of one partition.
    ///
    /// # Errors
    /// If the lookup fails.
    pub async fn offset(
        &self,
        topic: &str,
        partition: u32,
        spec: OffsetSpec,
    ) -> Result<FoundOffset> {
        Ok(self.list_offsets(topic, &[(partition, spec)]).await?.remove(0))
    }

    /// Deletes a partition's records below offset `before` and returns the new log start offset.
    ///
    /// # Errors
    /// If there is no such partition, or the offset is past the end.
    pub async fn delete_records(&self, topic: &str, partition: u32, before: u64) -> Result<u64> {
        let request =
            |id, _| DeleteRecords { topic: topic.into(), partition, before, topic_id: Some(id) };
        let doing = format!("deleting records of {topic}-{partition}");
        let reply: DeleteRecordsReply = self
            .request_with_metadata(topic, &doing, Kind::DeleteRecords, RetryPolicy::Always, request)
            .await?;
        Ok(reply.start_offset)
    }

    /// Lists all consumer groups.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>> {
        let reply: ListGroupsReply = self
            .client
            .request("listing groups", Kind::ListGroups, &ListGroups {}, RetryPolicy::Always)
            .await?;
        Ok(reply.groups)
    }

    /// Describes a consumer group: members, assignments, committed offsets and partition end
    /// offsets.
    ///
    /// # Errors
    /// [`Code::UnknownGroup`] if the group does not exist.
    pub async fn describe_group(&self, group: &str) -> Result<DescribeGroupReply> {
        let request = DescribeGroup { group: group.into() };
        self.client
            .request(
                &format!("describing group {group}"),
                Kind::DescribeGroup,
                &request,
                RetryPolicy::Always,
            )
            .await
    }

    /// Deletes an empty consumer group and its committed offsets.
    ///
    /// # Errors
    /// If the group does not exist or has members.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        let request = DeleteGroup { group: group.into() };
        let _: Done = self
            .client
            .request(
                &format!("deleting group {group}"),
                Kind::DeleteGroup,
                &request,
                RetryPolicy::IfUnsent,
            )
            .await?;
        Ok(())
    }

    /// Returns a group's committed offsets: (topic, partition) → next offset to read.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn committed_offsets(&self, group: &str) -> Result<HashMap<(String, u32), u64>> {
        let request = FetchOffsets { group: group.into(), partitions: Vec::new() };
        let doing = format!("fetching committed offsets of group {group}");
        let reply: FetchOffsetsReply =
            self.client.request(&doing, Kind::FetchOffsets, &request, RetryPolicy::Always).await?;
        Ok(reply.offsets.into_iter().map(|p| ((p.topic, p.partition), p.offset)).collect())
    }

    /// Sets the committed offsets of a group that has no members.
    ///
    /// # Errors
    /// If the group has members or a partition does not exist. A large commit is sent in chunks,
    /// and chunks before the failing one stay committed.
    pub async fn commit_offsets(&self, group: &str, offsets: Vec<Position>) -> Result<()> {
        commit(&self.client, group, "", 0, &offsets).await
    }

    /// Lists all quotas by client id. The empty id holds the default quota.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn list_quotas(&self) -> Result<Vec<AlterQuota>> {
        let reply: ListQuotasReply = self
            .client
            .request("listing quotas", Kind::ListQuotas, &ListQuotas {}, RetryPolicy::Always)
            .await?;
        Ok(reply.quotas)
    }

    /// Sets the quota of a client id. A value of 0 removes that limit.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn alter_quota(&self, quota: AlterQuota) -> Result<()> {
        let doing = format!("setting the quota of {:?}", quota.client_id);
        let _: Done =
            self.client.request(&doing, Kind::AlterQuota, &quota, RetryPolicy::Always).await?;
        Ok(())
    }

    /// Lists all users by name, with the mechanisms for which they have credentials.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn list_users(&self) -> Result<Vec<UserInfo>> {
        let reply: ListUsersReply = self
            .client
            .request("listing users", Kind::ListUsers, &ListUsers {}, RetryPolicy::Always)
            .await?;
        Ok(reply.users)
    }

    /// Lists all ACLs.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn list_acls(&self) -> Result<Vec<AclEntry>> {
        let reply: ListAclsReply = self
            .client
            .request("listing ACLs", Kind::ListAcls, &ListAcls {}, RetryPolicy::Always)
            .await?;
        Ok(reply.acls)
    }

    /// Adds and removes ACLs.
    ///
    /// # Errors
    /// If an ACL is invalid, or the request times out.
    pub async fn alter_acls(&self, change: AlterAcls) -> Result<()> {
        let _: Done = self
            .client
            .request("changing ACLs", Kind::AlterAcls, &change, RetryPolicy::Always)
            .await?;
        Ok(())
    }

    /// Sets or deletes a user's credentials.
    ///
    /// # Errors
    /// If a credential cannot be stored, a credential to delete does not exist, or the request
    /// times out.
    pub async fn alter_user(&self, user: AlterUser) -> Result<()> {
        let doing = format!("changing user {:?}", user.name);
        // Deletion is not idempotent: a retry would fail on the missing credential.
        let repeat =
            if user.forget.is_empty() { RetryPolicy::Always } else { RetryPolicy::IfUnsent };
        let _: Done = self.client.request(&doing, Kind::AlterUser, &user, repeat).await?;
        Ok(())
    }
}

/// Maximum number of offset lookups per request.
const OFFSETS_PER_REQUEST: usize = 1_000;
/// Maximum number of offsets per commit request.
const OFFSETS_PER_COMMIT: usize = 500;

/// Commits offsets in chunks and returns the first failure.
pub(crate) async fn commit(
    client: &Client,
    group: &str,
    member_id: &str,
    member_epoch: i64,
    offsets: &[Position],
) -> Result<()> {
    let doing = format!("committing offsets of group {group}");
    let (committer, sequence) = client.next_commit();
    for chunk in offsets.chunks(OFFSETS_PER_COMMIT) {
        let (group, member_id, offsets) = (group.into(), member_id.into(), chunk.to_vec());
        let request =
            CommitOffsets { group, member_id, member_epoch, offsets, sequence, committer };
        let reply: CommitOffsetsReply =
            client.request(&doing, Kind::CommitOffsets, &request, RetryPolicy::Always).await?;
        if let Some(failure) = reply.failures.into_iter().find_map(|f| f.failure) {
            return Err(Error::refused(&doing, failure));
        }
    }
    Ok(())
}
