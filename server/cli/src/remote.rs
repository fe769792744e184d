//! Server access for commands: wraps the client library and converts its errors into command
//! failures.

use crate::{
    fail::{Exit, Fail, Result},
    global::{Global, Identity},
    password,
};
use bytes::Bytes;
use clap::ValueEnum;
use millpond_client::{
    Acks, Admin, Client, Code, Compression, Error, NewTopic, OffsetSpec,
    Producer as ClientProducer, ProducerRecord, Tls,
    messages::{
        AlterQuota, AlterTopic, AlterUser, CreateTopic, DescribeClusterReply, DescribeGroupReply,
        Endpoint, GroupListing, MetadataReply, NodeChange, Position, RebalanceReply, Setting,
        TopicInfo, UserInfo,
    },
};
use std::{
    collections::HashMap,
    io::IsTerminal,
    path::Path,
    time::{Duration, Instant},
};

/// Timeout for connecting to a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between attempts to connect to a server that is down.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one request, including retries.
const API_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for fetching a topic's start and end offsets from its leaders.
const OFFSETS_WITHIN: Duration = Duration::from_secs(5);

impl From<Error> for Fail {
    fn from(error: Error) -> Self {
        let exit = match &error {
            Error::Connect { .. } => Exit::Unreachable,
            Error::Timeout { last: Some(last), .. } if matches!(**last, Error::Connect { .. }) => {
                Exit::Unreachable
            }
            _ if error.code() == Some(Code::Internal) => Exit::Internal,
            _ => Exit::Failed,
        };
        let (code, advice) = (error.code(), error.advice().to_owned());
        Self { exit, message: error.to_string(), advice, code }
    }
}

/// A connection to a cluster.
pub(crate) struct Remote {
    pub(crate) client: Client,
    admin: Admin,
}

/// The timeouts of a request.
#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// The time after which the client tries another node.
    pub(crate) attempt: Duration,
    /// The time for all attempts.
    pub(crate) total: Duration,
}

/// Compression of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// Producer settings.
pub(crate) struct ProducerOptions {
    pub(crate) compression: Codec,
    pub(crate) linger: Duration,
    pub(crate) batch_bytes: u64,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self { compression: Codec::Zstd, linger: Duration::from_millis(5), batch_bytes: 256 * 1024 }
    }
}

/// A record to be sent.
pub(crate) struct Outgoing<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<u32>,
    pub(crate) time_ms: Option<i64>,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(Bytes, Option<Bytes>)>,
}

/// Sends records.
pub(crate) struct Producer {
    producer: ClientProducer,
}

impl Producer {
    /// Queues a record. [`Producer::finish`] reports the result.
    ///
    /// Fails once any earlier record has failed, since the rest of the input would most likely fail
    /// too.
    pub(crate) async fn send(&mut self, record: Outgoing<'_>) -> Result {
        self.producer.check()?;
        let mut sent = ProducerRecord::to(record.topic);
        sent = record.partition.into_iter().fold(sent, ProducerRecord::partition);
        sent = record.time_ms.into_iter().fold(sent, ProducerRecord::timestamp_ms);
        sent = record.key.iter().fold(sent, ProducerRecord::key);
        sent = record.value.iter().fold(sent, ProducerRecord::value);
        for (name, value) in &record.headers {
            sent = sent.header_or_null(name, value.as_deref());
        }
        self.producer.send(sent).await?;
        Ok(())
    }

    /// Waits until everything is acknowledged.
    pub(crate) async fn finish(&self) -> Result {
        Ok(self.producer.close().await?)
    }

    /// Returns the number of records that were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.producer.delivered_records()
    }
}

/// Reads the login password from `file`, the environment or a prompt.
pub(crate) fn password_of(user: &str, file: Option<&Path>) -> Result<String> {
    if file.is_none()
        && let Ok(password) = std::env::var("MILLPOND_PASSWORD")
    {
        return Ok(password);
    }
    if file.is_none() && !std::io::stdin().is_terminal() {
        let advice = "set MILLPOND_PASSWORD, or give --login-password-file";
        return Err(Fail::usage(format!("no password given for {user}"), advice));
    }
    let line = password::read(file, "--login-password-file", &format!("Password of {user}: "))?;
    String::from_utf8(line).map_err(|_| {
        Fail::usage("the password is not UTF-8", "give another one to `millpond user create`")
    })
}

impl Remote {
    pub(crate) async fn connect(global: &Global) -> Result<Self> {
        Self::connect_from(global, "").await
    }

    /// Connects, and waits for a server that is down or starting.
    pub(crate) async fn connect_until(global: &Global, until: Instant) -> Result<Self> {
        loop {
            match Self::connect(global).await {
                Err(fail) if fail.exit == Exit::Unreachable && Instant::now() < until => {
                    tokio::time::sleep(RECONNECT_INTERVAL).await
                }
                connected => return connected,
            }
        }
    }

    /// Connects as a client in `rack`. An empty string means no rack.
    pub(crate) async fn connect_from(global: &Global, rack: &str) -> Result<Self> {
        Self::open(global, rack, Timeouts { attempt: API_TIMEOUT, total: API_TIMEOUT }).await
    }

    /// Connects with another timeout for each request.
    pub(crate) async fn connect_with_timeout(global: &Global, timeout: Duration) -> Result<Self> {
        Self::open(global, "", Timeouts { attempt: timeout, total: timeout }).await
    }

    /// Connects as a client in `rack`, with the given timeouts.
    pub(crate) async fn open(global: &Global, rack: &str, timeouts: Timeouts) -> Result<Self> {
        let builder = match &global.tls_ca {
            None => Client::builder(),
            Some(ca) => {
                let advice = "give --tls-ca a PEM file such as the ca.pem of `millpond certificate \
                         authority`";
                let tls = match &global.tls_identity {
                    Some(Identity { cert, key }) => Tls::as_node(ca, cert, key),
                    None => Tls::with_authority(ca),
                };
                let tls =
                    tls.map_err(|e| Fail::usage(format!("read {}: {e}", ca.display()), advice))?;
                Client::builder().tls(tls)
            }
        };
        let builder = match &global.username {
            None => builder,
            Some(name) => {
                builder.user(name, password_of(name, global.login_password_file.as_deref())?)
            }
        };
        let client = builder
            .rack(rack)
            .bootstrap(&global.server.join(","))
            .client_id(&global.client_id)
            .connect_timeout(CONNECT_TIMEOUT)
            .request_timeout(timeouts.attempt)
            .api_timeout(timeouts.total)
            .fail_on_full_disk()
            .connect()
            .await?;
        Ok(Self { admin: client.admin(), client })
    }

    pub(crate) async fn producer(&self, options: &ProducerOptions) -> Result<Producer> {
        let compression = match options.compression {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Snappy => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        };
        let batch_bytes = usize::try_from(options.batch_bytes).unwrap_or(usize::MAX);
        let builder = self
            .client
            .producer()
            .acks(Acks::All)
            .compression(compression)
            .linger(options.linger)
            .batch_bytes(batch_bytes);
        Ok(Producer { producer: builder.build().await? })
    }

    pub(crate) async fn metadata(&self, internal: bool) -> Result<MetadataReply> {
        if internal {
            return Ok(MetadataReply {
                topics: self.admin.list_topics(true).await?,
                ..MetadataReply::default()
            });
        }
        Ok(self.client.metadata(&[]).await?)
    }

    pub(crate) async fn create_topic(&self, request: CreateTopic) -> Result<(TopicInfo, bool)> {
        let mut topic = NewTopic::new(request.name)
            .partitions(request.partitions)
            .replication(request.replication)
            .beside(request.beside);
        for Setting { name, value, .. } in request.settings {
            topic = topic.set(name, value);
        }
        topic = if request.if_not_exists { topic.if_not_exists() } else { topic };
        topic = if request.dry_run { topic.dry_run() } else { topic };
        Ok(self.admin.create_topic(topic).await?)
    }

    pub(crate) async fn alter_topic(&self, request: AlterTopic) -> Result<(TopicInfo, bool)> {
        Ok(self.admin.change_topic(request).await?)
    }

    pub(crate) async fn delete_topic(&self, name: &str, if_exists: bool) -> Result {
        Ok(self.admin.delete_topic(name, if_exists).await?)
    }

    /// Returns the topic that `request` names, and whether it had to be created. Needs no right to
    /// create topics if it exists.
    pub(crate) async fn find_or_create(&self, request: CreateTopic) -> Result<(TopicInfo, bool)> {
        match self.admin.describe_topic(&request.name).await {
            Ok((topic, _)) => Ok((topic, false)),
            Err(error) if error.code() == Some(Code::UnknownTopic) => {
                self.create_topic(CreateTopic { if_not_exists: true, ..request }).await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Describes a topic from the contacted node's view. Offsets may be stale, or 0 for partitions
    /// led by another node.
    pub(crate) async fn describe_topic(&self, name: &str) -> Result<(TopicInfo, Vec<Endpoint>)> {
        Ok(self.admin.describe_topic(name).await?)
    }

    /// Fills in the start and end offsets of all partitions as their leaders know them.
    pub(crate) async fn fill_offsets(&self, topic: &mut TopicInfo) -> Result {
        let ends = [OffsetSpec::Earliest, OffsetSpec::Latest];
        let lookups: Vec<_> =
            topic.partitions.iter().flat_map(|p| ends.map(|end| (p.partition, end))).collect();
        let found =
            tokio::time::timeout(OFFSETS_WITHIN, self.admin.list_offsets(&topic.name, &lookups))
                .await;
        let found = found.map_err(|_| {
            let message = format!(
                "the leaders of {} did not return its offsets within {OFFSETS_WITHIN:?}",
                topic.name
            );
            Fail::new(message, "see `millpond cluster status`")
        })??;
        for (partition, found) in topic.partitions.iter_mut().zip(found.chunks(ends.len())) {
            (partition.start_offset, partition.end_offset) = (found[0].offset, found[1].offset);
        }
        Ok(())
    }

    /// The offsets of positions in partitions, in the same order.
    pub(crate) async fn offsets_at(
        &self,
        topic: &str,
        offsets: &[(u32, millpond_client::Position)],
    ) -> Result<Vec<u64>> {
        Ok(self.client.offsets_at(topic, offsets).await?)
    }

    pub(crate) async fn delete_records(
        &self,
        topic: &str,
        partition: u32,
        before: u64,
    ) -> Result<u64> {
        Ok(self.admin.delete_records(topic, partition, before).await?)
    }

    pub(crate) async fn list_groups(&self) -> Result<Vec<GroupListing>> {
        Ok(self.admin.list_groups().await?)
    }

    pub(crate) async fn describe_group(&self, group: &str) -> Result<DescribeGroupReply> {
        Ok(self.admin.describe_group(group).await?)
    }

    pub(crate) async fn delete_group(&self, group: &str) -> Result {
        Ok(self.admin.delete_group(group).await?)
    }

    /// Committed offsets by topic and partition; none if the group does not exist.
    pub(crate) async fn committed_offsets(
        &self,
        group: &str,
    ) -> Result<HashMap<(String, u32), u64>> {
        Ok(self.admin.committed_offsets(group).await?)
    }

    pub(crate) async fn commit(&self, group: &str, offsets: Vec<Position>) -> Result {
        Ok(self.admin.commit_offsets(group, offsets).await?)
    }

    pub(crate) async fn describe_cluster(&self) -> Result<DescribeClusterReply> {
        let mut cluster = self.admin.describe_cluster().await?;
        // A build from before cluster versions reports none. Its formats are those of version 1.
        let nodes = cluster.nodes.iter_mut().filter_map(|health| health.node.as_mut());
        let known = nodes.flat_map(|node| [&mut node.version_min, &mut node.version_max]);
        known.chain([&mut cluster.version]).for_each(|version| *version = (*version).max(1));
        Ok(cluster)
    }

    pub(crate) async fn alter_node(&self, node: u64, change: NodeChange) -> Result {
        Ok(self.admin.alter_node(node, change).await?)
    }

    pub(crate) async fn rebalance(&self, dry_run: bool) -> Result<RebalanceReply> {
        Ok(self.admin.rebalance(dry_run).await?)
    }

    pub(crate) async fn list_quotas(&self) -> Result<Vec<AlterQuota>> {
        Ok(self.admin.list_quotas().await?)
    }

    pub(crate) async fn alter_quota(&self, quota: AlterQuota) -> Result {
        Ok(self.admin.alter_quota(quota).await?)
    }

    pub(crate) async fn list_users(&self) -> Result<Vec<UserInfo>> {
        Ok(self.admin.list_users().await?)
    }

    pub(crate) async fn alter_user(&self, user: AlterUser) -> Result {
        Ok(self.admin.alter_user(user).await?)
    }
}
