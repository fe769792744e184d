//! Metadata. Each node is one broker at its shared port. Missing topics are created on request
//! unless `--auto-create-topics-enable` is false.
//!
//! A leader's epoch is its Raft term, or -1 if unknown, which clients treat as a broker without
//! epoch support.

use super::{codes, controller::create_topic, epochs};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::BrokerId;
use millpond_kafka::{
    Request, ResponseBody as _, StrBytes, TopicId, WireError,
    metadata::{Broker, MetadataRequest, MetadataResponse, OPERATIONS_UNKNOWN, Partition, Topic},
};
use millpond_log::epoch_of;
use millpond_metadata::{
    catalog::{META_GROUP, Partition as Ours, Topic as OurTopic, names},
    security::acl::{CLUSTER, Operation, ResourceType},
};
use millpond_runtime::Rt;
use millpond_wire::messages::{CreateTopic, Failure};
use std::{collections::BTreeMap, rc::Rc, time::Duration};
use uuid::Uuid;

/// Timeout for auto-creating a topic.
const AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Estimated response memory per topic and per partition, decoded plus encoded, in bytes.
const TOPIC_BYTES: usize = 1024;
const PARTITION_BYTES: usize = 320;

/// Estimates the memory of a response from the requested topics, in bytes.
pub(super) fn estimate_memory(frontend: &Frontend, request: &Request) -> usize {
    let catalog = frontend.core.catalog.borrow();
    let req = MetadataRequest::read(request.body.clone(), request.header.version)
        .ok()
        .and_then(|req| req.topics);
    let (topics, partitions) = match req {
        Some(names) => {
            let known = names.iter().filter_map(|topic| {
                topic
                    .name
                    .and_then(|name| catalog.topic(&name).map(|t| t.public_partitions().len()))
            });
            (names.len(), known.sum::<usize>())
        }
        None => (catalog.topics().count(), catalog.partitions()),
    };
    topics * TOPIC_BYTES + partitions * PARTITION_BYTES
}

/// Handles Metadata.
pub(super) async fn execute(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let (version, correlation_id) = (request.header.version, request.header.correlation_id);
    let req = MetadataRequest::read(request.body.clone(), version)?;
    let may = |name: &str| frontend.may(conn, Operation::Describe, ResourceType::Topic, name);
    let auto_create = req.allow_auto_topic_creation && frontend.core.config.topics.auto_create;
    let topics = match &req.topics {
        Some(wanted) => {
            let is_unknown = |name: &StrBytes| frontend.core.catalog.borrow().topic(name).is_none();
            // Wait only for authorized topics, so that the response time reveals nothing about
            // others.
            if wanted
                .iter()
                .any(|one| one.name.as_ref().is_some_and(|name| may(name) && is_unknown(name)))
            {
                refresh_catalog(frontend).await;
            }
            let names = wanted
                .iter()
                .filter_map(|one| one.name.or_else(|| by_id(frontend, one.topic_id).name))
                .map(|name| name.to_string());
            refresh_leaders(frontend, names.filter(|name| may(name))).await;
            let mut topics = Vec::with_capacity(wanted.len());
            for one in wanted.iter() {
                frontend.core.rt.yield_if_needed().await;
                topics.push(match one.name {
                    Some(name) if !may(&name) => missing(&name, codes::TOPIC_AUTHORIZATION_FAILED),
                    Some(name)
                        if auto_create
                            && is_unknown(&name)
                            && !frontend.may_create(conn, &name) =>
                    {
                        missing(&name, codes::TOPIC_AUTHORIZATION_FAILED)
                    }
                    Some(name) => by_name(frontend, &name, auto_create).await,
                    None => Some(by_id(frontend, one.topic_id))
                        .filter(|topic| topic.name.as_deref().is_none_or(may))
                        .unwrap_or_else(|| unknown_id(one.topic_id)),
                });
            }
            topics
        }
        None => {
            let all: Vec<String> = frontend
                .core
                .catalog
                .borrow()
                .topics()
                .map(|topic| topic.name.clone())
                .filter(|name| may(name))
                .collect();
            refresh_leaders(frontend, all).await;
            frontend
                .core
                .catalog
                .borrow()
                .topics()
                .filter(|topic| may(&topic.name))
                .map(|topic| describe(frontend, topic))
                .collect()
        }
    };
    let topics = with_operations(frontend, conn, topics, req.include_topic_authorized_operations);
    let response = MetadataResponse {
        throttle_time_ms: 0,
        brokers: brokers(frontend),
        cluster_id: Some(StrBytes::from_string(frontend.core.identity.cluster())),
        controller_id: controller(frontend),
        topics,
        cluster_authorized_operations: cluster_operations(
            frontend,
            conn,
            req.include_cluster_authorized_operations,
        ),
    };
    Ok(response.frame(version, correlation_id))
}

/// Adds the operations that the client may perform on each topic, if the request includes them.
fn with_operations(
    frontend: &Frontend,
    conn: &Conn,
    mut topics: Vec<Topic>,
    included: bool,
) -> Vec<Topic> {
    for topic in topics.iter_mut().filter(|_| included) {
        if let Some(name) = topic.name.as_deref() {
            topic.topic_authorized_operations =
                frontend.authorized_operations(conn, ResourceType::Topic, name);
        }
    }
    topics
}

/// The operations that the client may perform on the cluster, if the request includes them: none if
/// it may not describe the cluster.
pub(super) fn cluster_operations(frontend: &Frontend, conn: &Conn, included: bool) -> i32 {
    if !included {
        OPERATIONS_UNKNOWN
    } else if frontend.may_cluster(conn, Operation::Describe) {
        frontend.authorized_operations(conn, ResourceType::Cluster, CLUSTER)
    } else {
        0
    }
}

/// Refreshes possibly stale leaders of the topics' partitions.
pub(super) async fn refresh_leaders(
    frontend: &Frontend,
    topics: impl IntoIterator<Item = impl AsRef<str>>,
) {
    let replicated = |p: &Ours| p.replicas.is_some().then(|| (p.group, p.nodes()));
    let mut groups = BTreeMap::new();
    for name in topics {
        let catalog = frontend.core.catalog.borrow();
        groups.extend(
            catalog
                .topic(name.as_ref())
                .iter()
                .flat_map(|topic| topic.public_partitions())
                .filter_map(replicated),
        );
    }
    frontend.core.refresh_leaders(groups).await;
}

/// Converts a node id to a broker id. Node ids are sequential, so they fit.
pub(super) fn broker_id(node: u64) -> i32 {
    i32::try_from(node).unwrap_or(i32::MAX)
}

/// Converts broker ids to node ids. A negative id becomes 0, which no node has.
pub(super) fn nodes(brokers: &[BrokerId]) -> Vec<u64> {
    brokers.iter().map(|broker| u64::try_from(broker.0).unwrap_or(0)).collect()
}

/// The node that leads the catalog, as far as that is known here.
pub(super) fn controller(frontend: &Frontend) -> i32 {
    broker_id(
        frontend
            .core
            .leaders
            .leader_of(META_GROUP)
            .map_or(frontend.core.identity.node_id, |node| node.0),
    )
}

pub(super) fn brokers(frontend: &Frontend) -> Vec<Broker> {
    let core = &frontend.core;
    let catalog = core.catalog.borrow();
    let broker = |id: u64, host: &str, port: u16, rack: &str| Broker {
        node_id: broker_id(id),
        host: StrBytes::from_string(host.to_owned()),
        port: i32::from(port),
        rack: (!rack.is_empty()).then(|| StrBytes::from_string(rack.to_owned())),
    };
    let mut all: BTreeMap<u64, Broker> = catalog
        .nodes()
        .map(|(id, node)| (id, broker(id, &node.host, node.port, &node.rack)))
        .collect();
    let me = core.identity.node_id;
    all.insert(me, broker(me, &core.config.advertise, frontend.port, &core.config.rack));
    all.into_values().collect()
}

pub(super) async fn by_name(frontend: &Rc<Frontend>, name: &str, create: bool) -> Topic {
    let core = &frontend.core;
    let known = || core.catalog.borrow().topic(name).map(|topic| describe(frontend, topic));
    if let Some(topic) = known() {
        return topic;
    }
    let failure = match names::check(name) {
        Err(error) => Some(error.failure()),
        Ok(()) if create => create_named(frontend, name).await.err(),
        Ok(()) => None,
    };
    refresh_leaders(frontend, [name]).await;
    known().unwrap_or_else(|| {
        missing(name, failure.as_ref().map_or(codes::UNKNOWN_TOPIC_OR_PARTITION, codes::of))
    })
}

async fn create_named(frontend: &Rc<Frontend>, name: &str) -> Result<(), Failure> {
    let request = CreateTopic {
        name: name.to_owned(),
        if_not_exists: true,
        provisional: true,
        ..CreateTopic::default()
    };
    create_topic(frontend, request, AUTO_CREATE_TIMEOUT).await?;
    // Another node may have created the topic. If the local catalog does not catch up in time, the
    // client retries.
    refresh_catalog(frontend).await;
    Ok(())
}

fn by_id(frontend: &Frontend, id: TopicId) -> Topic {
    let catalog = frontend.core.catalog.borrow();
    let found = topic_number(frontend, id).and_then(|number| catalog.topic_by_id(number));
    found.map_or_else(|| unknown_id(id), |topic| describe(frontend, topic))
}

fn unknown_id(id: TopicId) -> Topic {
    Topic { name: None, topic_id: id, ..missing("", codes::UNKNOWN_TOPIC_ID) }
}

pub(super) fn missing(name: &str, error_code: i16) -> Topic {
    Topic {
        error_code,
        name: Some(StrBytes::from_string(name.to_owned())),
        topic_id: TopicId::ZERO,
        is_internal: false,
        partitions: Vec::new(),
        topic_authorized_operations: OPERATIONS_UNKNOWN,
    }
}

/// Builds a Kafka topic id from the cluster id and the catalog's topic number, which is never 0 or
/// reused.
///
/// A recreated topic therefore gets a new id, and ids differ between clusters.
pub(super) fn topic_id(frontend: &Frontend, number: u64) -> TopicId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&frontend.core.identity.cluster_id.to_be_bytes());
    id[8..].copy_from_slice(&number.to_be_bytes());
    TopicId(id)
}

/// Converts a topic id to the type that `kafka_protocol` uses.
pub(super) fn uuid(id: TopicId) -> Uuid {
    Uuid::from_bytes(id.0)
}

/// Returns the catalog's number for a topic id; `None` if the id is from another cluster.
pub(super) fn topic_number(frontend: &Frontend, id: TopicId) -> Option<u64> {
    let number = u64::from_be_bytes(id.0[8..].try_into().expect("eight bytes"));
    Some(number).filter(|number| topic_id(frontend, *number) == id)
}

fn describe(frontend: &Frontend, topic: &OurTopic) -> Topic {
    let partition = |(n, p): (usize, &Ours)| {
        let nodes: Vec<i32> = p.nodes().into_iter().map(broker_id).collect();
        let (leader, term) = frontend.core.leaders.leader_and_term(p);
        Partition {
            error_code: codes::NONE,
            partition_index: n as i32,
            leader_id: broker_id(leader.0),
            leader_epoch: epochs::to_wire(term.map(epoch_of)),
            replica_nodes: nodes.clone(),
            isr_nodes: nodes,
            offline_replicas: Vec::new(),
        }
    };
    Topic {
        error_code: codes::NONE,
        name: Some(StrBytes::from_string(topic.name.clone())),
        topic_id: topic_id(frontend, topic.topic_id),
        is_internal: topic.is_system(),
        partitions: topic.public_partitions().iter().enumerate().map(partition).collect(),
        topic_authorized_operations: OPERATIONS_UNKNOWN,
    }
}
