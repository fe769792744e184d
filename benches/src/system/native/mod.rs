//! The adapter for Millpond's native protocol, using raw frames.
//!
//! It shares only the message types with the client crate, so that it measures the server and not a
//! client. Connections go directly to the cores that own the partitions.
//!
//! - [`conn`]: a framed connection
//! - [`producer`]: producer connections
//! - [`consumer`]: consumer connections

pub(crate) mod conn;
pub(crate) mod consumer;
pub(crate) mod producer;
#[cfg(test)]
mod tests;

use super::{ConnectionIndex, ConsumerSpec, ProducerSpec, Topic};
use anyhow::{Context, Result, bail, ensure};
use conn::Conn;
use millpond_wire::messages::{
    CreateTopic, DeleteTopic, Done, Kind, ListOffset, ListOffsets, ListOffsetsReply, Metadata,
    MetadataReply, Setting, TopicReply,
};
use std::collections::BTreeMap;

/// `ListOffset::time_ms` for the end and the start of a partition.
const END: i64 = -1;
const START: i64 = -2;

/// A running Millpond.
#[derive(Clone, Debug)]
pub(crate) struct Native {
    /// Server addresses as `host:port`; the first that responds is used.
    pub servers: Vec<String>,
    /// Settings of created topics.
    pub settings: Vec<(String, String)>,
}

/// A partition and the address of the core that owns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionLocation {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) owner: String,
    pub(crate) replicas: usize,
}

/// The part of a system that a workload exercises.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The smallest replication factor.
    pub(crate) replicas: usize,
    pub(crate) partitions: usize,
    /// Partitions that have a connection. A connection uses one core only, so fewer connections
    /// than cores leave partitions idle.
    pub(crate) partitions_used: usize,
}

/// The number of records in some topics, according to their offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordCounts {
    /// The sum of the end offsets.
    pub(crate) appended: u64,
    /// The records that retention has not removed.
    pub(crate) retained: u64,
}

impl Coverage {
    fn of(locations: &[PartitionLocation], connections: usize) -> Self {
        let assigned = |number| {
            let index = ConnectionIndex { number, total: connections };
            assign_partitions(locations.to_vec(), index, false).1.len()
        };
        Self {
            replicas: locations.iter().map(|location| location.replicas).min().unwrap_or(1),
            partitions: locations.len(),
            partitions_used: (0..connections).map(assigned).sum(),
        }
    }
}

impl Native {
    /// A system at these addresses.
    #[must_use]
    pub(crate) fn new(servers: &[String]) -> Self {
        Self { servers: servers.to_vec(), settings: Vec::new() }
    }

    /// Connects to the first server that responds.
    ///
    /// # Errors
    /// If no server responds.
    pub(crate) async fn any(&self) -> Result<Conn> {
        let mut last = None;
        for server in &self.servers {
            match Conn::open(server).await {
                Ok(conn) => return Ok(conn),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no server address specified")))
    }

    /// Returns the locations of all partitions of `topics`, in order.
    async fn locations(&self, topics: &[Topic]) -> Result<Vec<PartitionLocation>> {
        let mut conn = self.any().await?;
        let request = Metadata {
            topics: topics.iter().map(|t| t.name.clone()).collect(),
            internal: false,
            rack: String::new(),
            brief: false,
        };
        let reply: MetadataReply = conn.request(Kind::Metadata, &request).await?;
        let mut out = Vec::new();
        for topic in topics {
            let info = reply.topics.iter().find(|info| info.name == topic.name);
            let info = info.with_context(|| {
                format!("topic {} is missing from the metadata response", topic.name)
            })?;
            if let Some(failure) = &info.failure {
                bail!("topic {}: {}", topic.name, failure.message);
            }
            for partition in &info.partitions {
                let endpoint = reply.endpoints.get(partition.endpoint as usize);
                let endpoint = endpoint.with_context(|| {
                    format!("metadata refers to unknown endpoint {}", partition.endpoint)
                })?;
                let owner = format!("{}:{}", endpoint.host, endpoint.port);
                out.push(PartitionLocation {
                    topic: topic.name.clone(),
                    partition: partition.partition,
                    owner,
                    // An unreplicated partition lists no replicas.
                    replicas: partition.replicas.len().max(1),
                });
            }
        }
        ensure!(!out.is_empty(), "the topics have no partitions");
        Ok(out)
    }

    /// Returns the part of `topics` that this number of connections exercises.
    pub(crate) async fn coverage(&self, topics: &[Topic], connections: usize) -> Result<Coverage> {
        Ok(Coverage::of(&self.locations(topics).await?, connections))
    }

    /// Returns the number of records in `topics`.
    pub(crate) async fn record_counts(&self, topics: &[Topic]) -> Result<RecordCounts> {
        let bounds = self.bounds(&self.locations(topics).await?).await?;
        Ok(RecordCounts {
            appended: bounds.iter().map(|(_, end)| end).sum(),
            retained: bounds.iter().map(|(start, end)| end.saturating_sub(*start)).sum(),
        })
    }

    /// Returns the core address and the partitions assigned to one connection.
    async fn assignment(
        &self,
        topics: &[Topic],
        index: ConnectionIndex,
        shared: bool,
    ) -> Result<(String, Vec<PartitionLocation>)> {
        Ok(assign_partitions(self.locations(topics).await?, index, shared))
    }

    /// Returns the start and end offset of each partition.
    async fn bounds(&self, locations: &[PartitionLocation]) -> Result<Vec<(u64, u64)>> {
        let mut conn = self.any().await?;
        let mut sides = Vec::new();
        for time_ms in [START, END] {
            let partitions = locations
                .iter()
                .map(|p| ListOffset {
                    topic: p.topic.clone(),
                    partition: p.partition,
                    time_ms,
                    committed: false,
                    leader_epoch: None,
                })
                .collect::<Vec<_>>();
            let reply: ListOffsetsReply =
                conn.request(Kind::ListOffsets, &ListOffsets { partitions }).await?;
            ensure!(
                reply.results.len() == locations.len(),
                "ListOffsets returned {} results for {} partitions",
                reply.results.len(),
                locations.len()
            );
            if let Some(failure) = reply.results.iter().find_map(|r| r.failure.as_ref()) {
                bail!("looking up offsets: {}", failure.message);
            }
            sides.push(reply.results.iter().map(|r| r.offset).collect::<Vec<_>>());
        }
        Ok(sides[0].iter().copied().zip(sides[1].iter().copied()).collect())
    }

    /// Returns the server's name and version for the report.
    pub(crate) async fn describe(&self) -> Result<String> {
        Ok(self.any().await?.software().to_owned())
    }

    /// Creates an empty topic.
    pub(crate) async fn create(&self, topic: &Topic) -> Result<()> {
        let setting = |(name, value): &(String, String)| Setting {
            name: name.clone(),
            value: value.clone(),
            is_default: false,
        };
        let create = CreateTopic {
            name: topic.name.clone(),
            partitions: u32::try_from(topic.partitions).context("too many partitions")?,
            settings: self.settings.iter().map(setting).collect(),
            ..CreateTopic::default()
        };
        let _: TopicReply = self.any().await?.request(Kind::CreateTopic, &create).await?;
        Ok(())
    }

    /// Deletes a topic.
    pub(crate) async fn delete(&self, topic: &Topic) -> Result<()> {
        let delete = DeleteTopic { name: topic.name.clone(), if_exists: true, topic_id: None };
        let _: Done = self.any().await?.request(Kind::DeleteTopic, &delete).await?;
        Ok(())
    }

    /// Opens a producer connection.
    pub(crate) async fn producer(&self, spec: ProducerSpec) -> Result<producer::NativeProducer> {
        let (owner, locations) = self.assignment(&spec.topics, spec.index, true).await?;
        let id = if spec.idempotent { Some(self.any().await?.producer_id().await?) } else { None };
        producer::NativeProducer::new(Conn::open(&owner).await?, &locations, &spec, id)
    }

    /// Opens a consumer connection.
    pub(crate) async fn consumer(&self, spec: ConsumerSpec) -> Result<consumer::NativeConsumer> {
        let (owner, locations) = self.assignment(&spec.topics, spec.index, false).await?;
        let bounds = self.bounds(&locations).await?;
        Ok(consumer::NativeConsumer::new(Conn::open(&owner).await?, locations, &bounds, &spec))
    }
}

/// Assigns a core and partitions to a connection.
///
/// Connections are spread round-robin over the cores. Those of one core each use all of its
/// partitions if `shared`, and otherwise divide them.
fn assign_partitions(
    locations: Vec<PartitionLocation>,
    index: ConnectionIndex,
    shared: bool,
) -> (String, Vec<PartitionLocation>) {
    let mut by_owner: BTreeMap<String, Vec<PartitionLocation>> = BTreeMap::new();
    locations
        .into_iter()
        .for_each(|location| by_owner.entry(location.owner.clone()).or_default().push(location));
    let owners = by_owner.len();
    let (owner, mut locations) = by_owner
        .into_iter()
        .nth(index.number % owners)
        .expect("the number is below their count, and there is at least one");
    let (rank, of) =
        (index.number / owners, (index.total - index.number % owners).div_ceil(owners));
    if shared {
        // Stagger the starting points, so that connections do not all write to the same partition
        // at once.
        let begin = rank * locations.len() / of % locations.len();
        locations.rotate_left(begin);
    } else {
        let mut n = 0;
        locations.retain(|_| {
            n += 1;
            (n - 1) % of == rank
        });
    }
    (owner, locations)
}
