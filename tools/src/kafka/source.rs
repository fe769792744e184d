//! The Kafka cluster: its brokers, its topics, and the offsets of their partitions.

use super::{
    config::Config,
    connection::{Connection, check, text},
};
use crate::error::{Error, Result};
use kafka_protocol::{
    messages::{
        ListOffsetsRequest, MetadataRequest, MetadataResponse, OffsetForLeaderEpochRequest,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    },
    protocol::Request,
};
use millpond_migration::Selection;
use std::{cell::RefCell, collections::BTreeMap};

pub(super) const READ_COMMITTED: i8 = 1;
const READ_UNCOMMITTED: i8 = 0;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// The name of a topic, and a number.
pub(super) type Partition = (String, i32);
pub(super) type Topics = BTreeMap<String, Topic>;

pub(super) struct Topic {
    /// Zeros before Kafka 2.8.
    pub(super) id: String,
    /// The leader of each partition.
    pub(super) leaders: Vec<i32>,
    /// The leader epoch of each partition.
    pub(super) epochs: Vec<i32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Offsets {
    pub(super) start: i64,
    /// The first offset of an open transaction, or else the end.
    pub(super) stable: i64,
    pub(super) end: i64,
}

pub(super) struct Source {
    bootstrap: Vec<String>,
    config: Config,
    /// The addresses of the brokers, by their ids.
    brokers: RefCell<BTreeMap<i32, String>>,
    idle: RefCell<BTreeMap<String, Connection>>,
}

/// Returns the partitions of each leader, by topic.
pub(super) fn by_leader(topics: &Topics) -> BTreeMap<i32, BTreeMap<&str, Vec<i32>>> {
    let mut all = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (name, topic) in topics {
        for (number, leader) in (0..).zip(&topic.leaders) {
            all.entry(*leader).or_default().entry(name.as_str()).or_default().push(number);
        }
    }
    all
}

impl Source {
    pub(super) fn new(bootstrap: &[String], config: Config) -> Self {
        Self {
            bootstrap: bootstrap.into(),
            config,
            brokers: RefCell::default(),
            idle: RefCell::default(),
        }
    }

    pub(super) fn disconnect(&self) {
        self.idle.take();
    }

    pub(super) fn brokers(&self) -> Vec<i32> {
        self.brokers.borrow().keys().copied().collect()
    }

    pub(super) async fn call<R: Request>(&self, broker: i32, request: &R) -> Result<R::Response> {
        let address = self.brokers.borrow().get(&broker).cloned();
        self.call_at(
            address.ok_or_else(|| Error::transient("Kafka: a partition has no leader"))?,
            request,
        )
        .await
    }

    async fn call_at<R: Request>(&self, address: String, request: &R) -> Result<R::Response> {
        let idle = self.idle.borrow_mut().remove(&address);
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::open(&address, &self.config).await?,
        };
        let reply = connection.call(request).await?;
        self.idle.borrow_mut().insert(address, connection);
        Ok(reply)
    }

    /// Sends a request to the first broker that responds.
    pub(super) async fn call_any<R: Request>(&self, request: &R) -> Result<R::Response> {
        let connected = Vec::from_iter(self.idle.borrow().keys().cloned());
        let known = Vec::from_iter(self.brokers.borrow().values().cloned());
        let mut last = Error::fatal("no broker is given", "");
        for address in connected.into_iter().chain(self.bootstrap.iter().cloned()).chain(known) {
            match self.call_at(address, request).await {
                Err(error) if error.is_transient => last = error,
                reply => return reply,
            }
        }
        Err(last)
    }

    async fn metadata(&self) -> Result<MetadataResponse> {
        let request =
            MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        let reply = self.call_any(&request).await?;
        let address = |host: &str, port| {
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
        };
        self.brokers.replace(
            reply.brokers.iter().map(|it| (it.node_id.0, address(&it.host, it.port))).collect(),
        );
        Ok(reply)
    }

    pub(super) async fn cluster_id(&self) -> Result<String> {
        Ok(self.metadata().await?.cluster_id.unwrap_or_default().to_string())
    }

    /// Returns the selected topics, apart from Kafka's own.
    pub(super) async fn topics(&self, selection: &Selection) -> Result<Topics> {
        let mut all = Topics::new();
        for mut topic in self.metadata().await?.topics {
            let name = topic.name.unwrap_or_default().to_string();
            // No broker would list the groups of that partition.
            if name == "__consumer_offsets" && topic.partitions.iter().any(|it| it.leader_id.0 < 0)
            {
                return Err(Error::transient("Kafka: some groups have no coordinator"));
            }
            if topic.is_internal || name.starts_with("__") || !selection.contains(&[&name]) {
                continue;
            }
            check(topic.error_code).map_err(|it| it.about(&name))?;
            topic.partitions.sort_by_key(|it| it.partition_index);
            let leaders = topic.partitions.iter().map(|it| it.leader_id.0).collect();
            let epochs = topic.partitions.iter().map(|it| it.leader_epoch).collect();
            all.insert(name, Topic { id: topic.topic_id.to_string(), leaders, epochs });
        }
        Ok(all)
    }

    /// Returns the offset up to which the present leader has the log of an earlier epoch (KIP-320).
    pub(super) async fn end_of_epoch(
        &self,
        name: &str,
        topic: &Topic,
        number: usize,
        epoch: i32,
    ) -> Result<Option<i64>> {
        let partition = OffsetForLeaderPartition::default().with_partition(number as i32);
        let partition =
            partition.with_current_leader_epoch(topic.epochs[number]).with_leader_epoch(epoch);
        let asked = OffsetForLeaderTopic::default()
            .with_topic(text(name).into())
            .with_partitions(vec![partition]);
        let request = OffsetForLeaderEpochRequest::default().with_replica_id((-1).into());
        let reply = self.call(topic.leaders[number], &request.with_topics(vec![asked])).await?;
        let found = reply.topics.iter().flat_map(|it| &it.partitions).next();
        let found = found.ok_or_else(|| Error::malformed("a partition is missing"))?;
        check(found.error_code).map(|()| Some(found.end_offset).filter(|it| *it >= 0))
    }

    pub(super) async fn offsets(&self, topics: &Topics) -> Result<BTreeMap<Partition, Offsets>> {
        type Field = fn(&mut Offsets) -> &mut i64;
        let kinds: [(_, _, Field); 3] = [
            (EARLIEST, READ_UNCOMMITTED, |it| &mut it.start),
            (LATEST, READ_COMMITTED, |it| &mut it.stable),
            (LATEST, READ_UNCOMMITTED, |it| &mut it.end),
        ];
        let mut all = BTreeMap::<Partition, Offsets>::new();
        for (leader, led) in by_leader(topics) {
            for (time, isolation, field) in kinds {
                let partition = |it: &i32| {
                    ListOffsetsPartition::default().with_partition_index(*it).with_timestamp(time)
                };
                let topics = led.iter().map(|(name, numbers)| {
                    let partitions = numbers.iter().map(partition).collect();
                    ListOffsetsTopic::default()
                        .with_name(text(name).into())
                        .with_partitions(partitions)
                });
                let request = ListOffsetsRequest::default().with_replica_id((-1).into());
                let request = request.with_isolation_level(isolation).with_topics(topics.collect());
                for topic in self.call(leader, &request).await?.topics {
                    for found in topic.partitions {
                        check(found.error_code).map_err(|it| it.about(topic.name.as_str()))?;
                        let partition = (topic.name.to_string(), found.partition_index);
                        *field(all.entry(partition).or_default()) = found.offset;
                    }
                }
            }
        }
        Ok(all)
    }
}
