//! Metadata: topics, their partitions, and the endpoints that serve them.

use super::permissions;
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use millpond_metadata::{
    catalog::{CatalogError, Replica, Topic},
    security::acl::{Operation, ResourceType},
};
use millpond_wire::messages::{
    Code, Endpoint, Failure, Metadata, MetadataReply, PartitionInfo, ReplicaInfo, TopicInfo,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// Maximum topic names per metadata request.
const NAMES_MAX: usize = 10_000;

pub(super) async fn metadata(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Metadata,
) -> Result<MetadataReply, Failure> {
    if request.topics.len() > NAMES_MAX {
        let message = format!(
            "{} topics are requested by name, at most {NAMES_MAX} are allowed",
            request.topics.len()
        );
        return Err(Failure::new(
            Code::InvalidArgument,
            message,
            "request all topics with an empty list",
        ));
    }
    let core = &frontend.core;
    let may = |name: &str| frontend.may(conn, Operation::Describe, ResourceType::Topic, name);
    // Skip unauthorized topics: the response time would reveal whether they exist.
    let has_unknown =
        request.topics.iter().any(|name| may(name) && core.catalog.borrow().topic(name).is_none());
    if has_unknown {
        refresh_catalog(frontend).await;
    }
    let (endpoints, first) = endpoints(frontend);
    let (mut topics, epoch) = {
        let catalog = core.catalog.borrow();
        let topics: Vec<TopicInfo> = if request.topics.is_empty() {
            catalog
                .topics()
                .filter(|t| (!t.is_system() || request.internal) && may(&t.name))
                .map(|t| topic_info(frontend, t, &first, request))
                .collect()
        } else {
            let names: BTreeSet<&String> = request.topics.iter().collect();
            let known =
                names.iter().filter(|name| may(name)).filter_map(|name| catalog.topic(name));
            core.follow_leaders(known.flat_map(|topic| &topic.partitions));
            let info = |name: &String| match catalog.topic(name) {
                _ if !may(name) => {
                    TopicInfo { failure: Some(permissions::hidden(name)), ..missing(name) }
                }
                Some(topic) => topic_info(frontend, topic, &first, request),
                None => missing(name),
            };
            names.into_iter().map(info).collect()
        };
        (topics, catalog.epoch())
    };
    if !request.topics.is_empty() {
        core.fill_bounds(&mut topics).await;
    }
    Ok(MetadataReply { endpoints, topics, epoch, cluster_id: core.identity.cluster() })
}

fn missing(name: &str) -> TopicInfo {
    let name: String = name.chars().take(250).collect();
    let failure = CatalogError::UnknownTopic { name: name.clone() }.failure();
    TopicInfo { name, failure: Some(failure), ..TopicInfo::default() }
}

/// Index of each node's first endpoint and its number of endpoints.
type EndpointRanges = BTreeMap<u64, (u32, u32)>;

/// Every core of every node that is known.
pub(super) fn endpoints(frontend: &Frontend) -> (Vec<Endpoint>, EndpointRanges) {
    let core = &frontend.core;
    let me = core.identity.node_id;
    let catalog = core.catalog.borrow();
    let mut nodes: BTreeMap<u64, (String, Vec<u16>)> =
        catalog.nodes().map(|(id, node)| (id, (node.host.clone(), node.ports.clone()))).collect();
    nodes.insert(me, (core.config.advertise.clone(), frontend.ports.to_vec()));
    let (mut all, mut first) = (Vec::new(), EndpointRanges::new());
    for (node_id, (host, ports)) in nodes {
        first.insert(node_id, (all.len() as u32, ports.len() as u32));
        let endpoint = |(n, port): (usize, u16)| Endpoint {
            node_id,
            core: n as u32,
            host: host.clone(),
            port: u32::from(port),
        };
        all.extend(ports.into_iter().enumerate().map(endpoint));
    }
    (all, first)
}

pub(super) fn topic_info(
    frontend: &Frontend,
    topic: &Topic,
    first: &EndpointRanges,
    Metadata { rack, brief, .. }: &Metadata,
) -> TopicInfo {
    let catalog = frontend.core.catalog.borrow();
    let on = |p: &millpond_metadata::catalog::Partition, node: u64| {
        let (at, cores) = first
            .get(&node)
            .or_else(|| first.get(&frontend.core.identity.node_id))
            .copied()
            .unwrap_or((0, 1));
        at + u32::from(p.log_dir.0) % cores.max(1)
    };
    let is_in_rack =
        |node: u64| !rack.is_empty() && catalog.node(node).is_some_and(|node| node.rack == *rack);
    // A client in the leader's rack reads from the leader; others are spread over the replicas in
    // their rack.
    let rack_replica = |p: &millpond_metadata::catalog::Partition, leader: u64| {
        let beside: Vec<u64> = p.nodes().into_iter().filter(|node| is_in_rack(*node)).collect();
        let node =
            beside.get(p.group.0 as usize % beside.len().max(1)).filter(|_| !is_in_rack(leader))?;
        Some(on(p, *node))
    };
    let has_gaps = catalog.recent_gaps_of(topic).is_some();
    let replica = |r: &Replica| ReplicaInfo { id: r.id, node_id: r.node };
    let partition = |(n, p): (usize, &millpond_metadata::catalog::Partition)| {
        let leader = frontend.core.leaders.leader_or_preferred(p).0;
        let moves = p.replicas.iter().filter(|r| {
            r.wanted.len() != r.now.len() || r.wanted.iter().any(|it| !r.now.contains(it))
        });
        PartitionInfo {
            partition: n as u32,
            group: p.group.0,
            endpoint: on(p, leader),
            replicas: p.replicas.iter().flat_map(|r| r.now.iter()).map(replica).collect(),
            rack_replica: rack_replica(p, leader),
            moving_to: moves.flat_map(|r| r.wanted.iter()).map(|r| r.node).collect(),
            gaps: if has_gaps { catalog.listed_gaps(&topic.name, n as u32) } else { Vec::new() },
            ..PartitionInfo::default()
        }
    };
    TopicInfo {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.public_partitions().iter().enumerate().map(partition).collect(),
        settings: if *brief { Vec::new() } else { topic.settings.to_wire() },
        collection: topic.collection.iter().map(|it| it.namespace.to_string()).collect(),
        internal: topic.is_system(),
        failure: None,
    }
}
