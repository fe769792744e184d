//! Deferred native requests: fetches, lookups, catalog changes and consumer groups.
//!
//! Before it is decoded, a request acquires memory ([`estimate_memory`]) for its decoded form, its
//! execution and its response. The response's part is held until it is sent.

use crate::{
    Frontend, authorization,
    conn::{Conn, FETCH_BYTES_FIRST},
    dispatch::parts,
};
use bytes::{Bytes, BytesMut};
use millpond_metadata::{
    catalog::{CatalogError, NodeState, Replica, Topic, quotas::to_wire},
    quota::Direction,
    security::{
        Credential, Mechanism,
        acl::{Operation, ResourceType},
    },
};
use millpond_node::{
    budget::{MemoryPermit, RequestPermit},
    meta::{Change, Changed},
    read::{Fetched, PARTITION_BYTES},
};
use millpond_runtime::{GroupId, NodeId, Rt, rt::timeout};
use millpond_wire::{
    frame::{Flags, Frame, encode_into},
    messages::{
        AlterNode, Code, CommitOffsets, Done, Endpoint, Failure, Fetch, FetchOffsetsReply,
        GroupHeartbeat, Kind, ListQuotasReply, ListUsersReply, Metadata, MetadataReply, Moved,
        NodeChange, PartitionInfo, Rebalance, ReplicaInfo, TopicInfo, TopicReply, UserCredential,
        UserInfo,
    },
};
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// Maximum topic names per metadata request.
const NAMES_MAX: usize = 10_000;

/// Maximum wait for a metadata catch-up when a topic is unknown locally.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Encodes a message with a correlation id.
type Encode = Box<dyn FnOnce(&mut BytesMut, u64)>;

/// The response to a deferred request.
pub(crate) enum Reply {
    /// A message to be encoded with the request's correlation id.
    Message(Encode),
    /// A fetch response with its batches.
    Fetched(Box<Fetched>),
    /// A peer's response to a forwarded request.
    Forwarded(Frame),
    /// An error response.
    Failure(Failure),
}

type FrontendRef<'a, R> = &'a Rc<Frontend<R>>;

fn reply<M: Message + 'static>(kind: Kind, outcome: Result<M, Failure>) -> Reply {
    match outcome {
        Ok(message) => Reply::Message(Box::new(move |out, correlation| {
            encode_into(out, kind, Flags::REPLY, correlation, &message, 0)
        })),
        Err(failure) => Reply::Failure(failure),
    }
}

/// Decodes a message and releases its permit; the request's own permit covers the decoded form.
fn decode<M: Message + Default>(kind: Kind, (meta, permit): Undecoded) -> Result<M, Failure> {
    let bad = |e| {
        Failure::new(
            Code::BadRequest,
            format!("the message of a {kind:?} frame does not parse: {e}"),
            "update the client",
        )
    };
    let message = M::decode(meta).map_err(bad);
    drop(permit);
    message
}

/// Base memory of every request, in bytes.
pub(crate) const REQUEST_BYTES: usize = 2 * 1024;
/// Maximum memory per encoded byte while a message is decoded and passed between cores.
pub(crate) const DECODE_FACTOR: usize = 8;
/// Estimated response memory per topic with its settings, and per partition: decoded plus encoded,
/// in bytes.
const TOPIC_BYTES: usize = 4 * 1024;
const PARTITION_INFO_BYTES: usize = 128;
/// Estimated response memory per listed group and per committed offset, in bytes.
pub(crate) const GROUP_BYTES: usize = 512;
pub(crate) const COMMITTED_OFFSET_BYTES: usize = 384;

/// Estimates the memory needed to execute a request and build its response, in bytes.
pub(crate) fn estimate_memory<R: Rt>(front: FrontendRef<'_, R>, kind: Kind, meta: &[u8]) -> usize {
    let core = &front.core;
    let parts = parts(meta);
    let catalog = core.catalog.borrow();
    let more = match kind {
        Kind::Metadata => {
            // A request by name costs at most all partitions plus one entry per name.
            let (topics, partitions) = match Metadata::decode(meta) {
                Ok(req) if !req.topics.is_empty() => {
                    let known = req.topics.iter().filter_map(|name| catalog.topic(name));
                    (
                        req.topics.len(),
                        known.map(|t| t.partitions.len()).sum::<usize>().min(catalog.partitions()),
                    )
                }
                _ => (catalog.topics().count(), catalog.partitions()),
            };
            topics * TOPIC_BYTES + partitions * PARTITION_INFO_BYTES
        }
        Kind::CreateTopic | Kind::AlterTopic => parts * TOPIC_BYTES,
        // Groups are spread over the cores.
        Kind::ListGroups => core.groups_here() * core.cores() * GROUP_BYTES,
        Kind::DescribeGroup | Kind::FetchOffsets => {
            parts * COMMITTED_OFFSET_BYTES + core.largest_group_here() * COMMITTED_OFFSET_BYTES
        }
        Kind::ListQuotas => catalog.quotas().count() * GROUP_BYTES,
        Kind::ListUsers => catalog.users().count() * GROUP_BYTES,
        Kind::GroupHeartbeat | Kind::CommitOffsets => parts * COMMITTED_OFFSET_BYTES,
        _ => parts * PARTITION_BYTES,
    };
    REQUEST_BYTES + meta.len() * DECODE_FACTOR + more
}

/// A message that is still to be decoded, and its memory if it is long.
type Undecoded = (Bytes, Option<MemoryPermit>);

/// Executes a request, or forwards it to the node that can.
pub(crate) async fn execute<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
    kind: Kind,
    meta: Undecoded,
    request_permit: &mut RequestPermit,
) -> Reply {
    let bytes = meta.0.clone();
    let failure = match execute_locally(front, conn, kind, meta, request_permit).await {
        Ok(Reply::Failure(failure)) | Err(failure) => failure,
        Ok(reply) => return reply,
    };
    let elsewhere = failure.code() == Code::NotOwner
        && failure.node_id != 0
        && failure.node_id != front.core.identity.node_id;
    if !elsewhere || conn.from_node.get() != 0 || kind == Kind::Fetch {
        return Reply::Failure(failure);
    }
    match front.core.forward_request(NodeId(failure.node_id), kind, &bytes).await {
        Ok(frame) => filter_forwarded(front, conn, kind, frame),
        Err(failure) => Reply::Failure(failure),
    }
}

/// Removes what this client may not see from a forwarded response; the peer served it with node
/// privileges.
fn filter_forwarded<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
    kind: Kind,
    frame: Frame,
) -> Reply {
    if kind != Kind::FetchOffsets
        || !front.core.config.security.authorize
        || frame.flags != Flags::REPLY
    {
        return Reply::Forwarded(frame);
    }
    match frame.message::<FetchOffsetsReply>() {
        Ok(mut found) => {
            front.remove_unauthorized(
                conn,
                (Operation::Describe, ResourceType::Topic),
                &mut found.offsets,
                |position| &position.topic,
            );
            reply(kind, Ok(found))
        }
        Err(error) => Reply::Failure(Failure::new(
            Code::Internal,
            format!("invalid response to a forwarded request: {error}"),
            "retry",
        )),
    }
}

/// Runs [`Frontend::check_share`] and maps its error for the native protocol.
async fn check_share<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
    group: &str,
) -> Result<(), Failure> {
    let advice = "delete groups that are not used: `millpond group delete`";
    front
        .check_share(conn, group)
        .await?
        .map_err(|refused| Failure::new(Code::Overloaded, refused.to_string(), advice))
}

async fn execute_locally<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
    kind: Kind,
    meta: Undecoded,
    request_permit: &mut RequestPermit,
) -> Result<Reply, Failure> {
    let core = &front.core;
    authorization::check(front, conn, kind, &meta.0)?;
    Ok(match kind {
        Kind::Fetch => {
            let request = decode(kind, meta)?;
            authorization::check_fetch(conn, &request)?;
            Reply::Fetched(Box::new(execute_fetch(front, conn, &request, request_permit).await))
        }
        Kind::Metadata => reply(kind, metadata(front, conn, &decode(kind, meta)?).await),
        Kind::ListOffsets => {
            reply(kind, core.list_offsets(decode(kind, meta)?, conn.from_node.get() == 0).await)
        }
        Kind::DeleteRecords => reply(kind, core.delete_records(decode(kind, meta)?).await),
        Kind::InitProducer => reply(kind, core.init_producer().await),
        Kind::CreateTopic => reply(kind, change(front, Change::Create(decode(kind, meta)?)).await),
        Kind::AlterTopic => reply(kind, change(front, Change::Alter(decode(kind, meta)?)).await),
        Kind::DeleteTopic => {
            reply(kind, done(core.change(Change::Delete(decode(kind, meta)?)).await))
        }
        Kind::AlterQuota => {
            reply(kind, done(core.change(Change::Quota(decode(kind, meta)?)).await))
        }
        Kind::Join => reply(kind, core.join(decode(kind, meta)?).await),
        Kind::Moved => reply(kind, moved(front, decode(kind, meta)?).await),
        Kind::AlterNode => reply(kind, done(core.change(alter_node(decode(kind, meta)?)?).await)),
        Kind::Rebalance => {
            let Rebalance { dry_run } = decode(kind, meta)?;
            reply(
                kind,
                core.change(Change::Rebalance(dry_run))
                    .await
                    .map(|done| done.moves.unwrap_or_default()),
            )
        }
        Kind::DescribeCluster => reply(kind, core.describe_cluster().await),
        Kind::NodeReport => reply(kind, core.report_node().await),
        Kind::Starts => reply(
            kind,
            core.apply_start_offsets(NodeId(conn.from_node.get()), decode(kind, meta)?).await,
        ),
        Kind::Leads => {
            core.apply_leader_report(NodeId(conn.from_node.get()), decode(kind, meta)?).await;
            reply(kind, Ok(Done {}))
        }
        Kind::JoinTransaction | Kind::EndTransaction | Kind::DisownTransaction | Kind::WhoLeads
            if conn.from_node.get() == 0 =>
        {
            let message = format!("a {kind:?} request is only allowed between nodes");
            return Err(Failure::new(
                Code::BadRequest,
                message,
                "use transactions as a client of Kafka, and ask for metadata",
            ));
        }
        Kind::WhoLeads => reply(kind, Ok(core.cached_leaders(decode(kind, meta)?))),
        Kind::JoinTransaction => reply(kind, core.join_transaction_here(decode(kind, meta)?).await),
        Kind::EndTransaction => {
            reply(kind, Ok(core.end_transaction_here(decode(kind, meta)?).await))
        }
        Kind::DisownTransaction => {
            reply(kind, Ok(core.disown_transaction_here(decode(kind, meta)?).await))
        }
        Kind::ListQuotas => reply(kind, Ok(quotas(front))),
        Kind::AlterUser => reply(kind, done(core.change(Change::User(decode(kind, meta)?)).await)),
        Kind::ListUsers => reply(kind, Ok(users(front))),
        Kind::AlterAcls => reply(kind, done(core.change(Change::Acls(decode(kind, meta)?)).await)),
        Kind::GroupHeartbeat => {
            let heartbeat: GroupHeartbeat = decode(kind, meta)?;
            if let Some(hidden) = front
                .denied(conn, Operation::Describe, heartbeat.topics.iter().map(String::as_str))
                .into_iter()
                .next()
            {
                // Return the same error whether or not the topic exists.
                return Err(authorization::hidden(&hidden));
            }
            check_share(front, conn, &heartbeat.group).await?;
            reply(kind, core.heartbeat(conn.peer.ip().to_string(), heartbeat).await)
        }
        Kind::CommitOffsets => {
            let commit: CommitOffsets = decode(kind, meta)?;
            check_share(front, conn, &commit.group).await?;
            reply(kind, core.commit_offsets(commit).await)
        }
        Kind::FetchOffsets => {
            let mut found = core.fetch_offsets(decode(kind, meta)?).await;
            if let Ok(found) = &mut found {
                front.remove_unauthorized(
                    conn,
                    (Operation::Describe, ResourceType::Topic),
                    &mut found.offsets,
                    |position| &position.topic,
                );
            }
            reply(kind, found)
        }
        Kind::ListGroups => {
            let mut listed = core.list_groups(conn.from_node.get() == 0).await;
            if let Ok(listed) = &mut listed
                && !front.may_cluster(conn, Operation::Describe)
            {
                front.remove_unauthorized(
                    conn,
                    (Operation::Describe, ResourceType::Group),
                    &mut listed.groups,
                    |group| &group.group,
                );
            }
            reply(kind, listed)
        }
        Kind::DescribeGroup => reply(kind, core.describe_group(decode(kind, meta)?).await),
        Kind::DeleteGroup => reply(kind, core.delete_group(decode(kind, meta)?).await),
        Kind::Unknown | Kind::Hello | Kind::Login | Kind::Produce | Kind::Ping => {
            return Err(Failure::new(
                Code::Internal,
                format!("a {kind:?} request was deferred"),
                "report this",
            ));
        }
    })
}

/// Returns the fetch size limit: the connection's adaptive limit, or the minimum under memory
/// pressure.
fn fetch_bytes<R: Rt>(front: &Frontend<R>, conn: &Conn<R>) -> usize {
    let core = &front.core;
    let wanted =
        if core.fetch_responses.has_waiters() { FETCH_BYTES_FIRST } else { conn.fetch_bytes() };
    wanted.min(core.plan.fetch_bytes_max())
}

/// Executes a fetch within the connection's size limit and charges the client's quota.
pub(crate) async fn execute_fetch<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
    request: &Fetch,
    request_permit: &mut RequestPermit,
) -> Fetched {
    let core = &front.core;
    let mut fetched = core.fetch(request, fetch_bytes(front, conn), request_permit).await;
    let now = core.rt.mono();
    fetched.reply.throttle_ms = front.charge(conn, now, Direction::Fetch, fetched.bytes as u64);
    fetched
}

fn quotas<R: Rt>(front: FrontendRef<'_, R>) -> ListQuotasReply {
    let catalog = front.core.catalog.borrow();
    ListQuotasReply {
        quotas: catalog.quotas().map(|(entity, quota)| to_wire(entity, quota)).collect(),
    }
}

fn users<R: Rt>(front: FrontendRef<'_, R>) -> ListUsersReply {
    let catalog = front.core.catalog.borrow();
    let credential = |(mechanism, kept): (&Mechanism, &Credential)| UserCredential {
        mechanism: mechanism.number() as u32,
        iterations: kept.iterations,
        ..UserCredential::default()
    };
    let users = catalog.users().map(|(name, kept)| UserInfo {
        name: name.to_owned(),
        credentials: kept.iter().map(credential).collect(),
    });
    ListUsersReply { users: users.collect() }
}

async fn change<R: Rt>(front: FrontendRef<'_, R>, change: Change) -> Result<TopicReply, Failure> {
    let Changed { topic, changed, .. } = front.core.change(change).await?;
    Ok(TopicReply { topic: topic.map(|t| topic_info(front, &t, &endpoints(front).1, "")), changed })
}

fn done(changed: Result<Changed, Failure>) -> Result<Done, Failure> {
    changed.map(|_| Done {})
}

/// Applies a peer's report of moved and broken replicas.
async fn moved<R: Rt>(front: FrontendRef<'_, R>, report: Moved) -> Result<Done, Failure> {
    let replica = |r: &ReplicaInfo| Replica { id: r.id, node: r.node_id };
    let groups =
        report.groups.iter().map(|g| (GroupId(g.group), g.replicas.iter().map(replica).collect()));
    let broken = report
        .broken
        .iter()
        .flat_map(|g| g.replicas.iter().map(|r| (GroupId(g.group), replica(r))));
    front.core.change(Change::Moved(groups.collect())).await?;
    done(front.core.change(Change::Rebuild(broken.collect())).await)
}

fn alter_node(request: AlterNode) -> Result<Change, Failure> {
    let id = request.node_id;
    Ok(match NodeChange::try_from(request.change) {
        Ok(NodeChange::Leave) => Change::NodeState(id, NodeState::Leaving),
        Ok(NodeChange::Return) => Change::NodeState(id, NodeState::In),
        Ok(NodeChange::Drain) => Change::NodeState(id, NodeState::Drained),
        Ok(NodeChange::Remove) => Change::NodeGone(id),
        Err(_) => {
            return Err(Failure::new(
                Code::BadRequest,
                "no such change of a node",
                "update the client",
            ));
        }
    })
}

/// Tries to catch up on metadata. On failure or timeout the caller uses the local catalog.
pub(crate) async fn refresh_catalog<R: Rt>(front: FrontendRef<'_, R>) {
    if front.core.is_member() {
        let _ = timeout(&front.core.rt, CATCH_UP_TIMEOUT, front.core.catch_up()).await;
    }
}

async fn metadata<R: Rt>(
    front: FrontendRef<'_, R>,
    conn: &Conn<R>,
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
    let core = &front.core;
    let may = |name: &str| front.may(conn, Operation::Describe, ResourceType::Topic, name);
    // Skip unauthorized topics: the response time would reveal whether they exist.
    let has_unknown =
        request.topics.iter().any(|name| may(name) && core.catalog.borrow().topic(name).is_none());
    if has_unknown {
        refresh_catalog(front).await;
    }
    let (endpoints, first) = endpoints(front);
    let (mut topics, epoch) = {
        let catalog = core.catalog.borrow();
        let topics: Vec<TopicInfo> = if request.topics.is_empty() {
            catalog
                .topics()
                .filter(|t| (!t.internal || request.internal) && may(&t.name))
                .map(|t| topic_info(front, t, &first, &request.rack))
                .collect()
        } else {
            let names: BTreeSet<&String> = request.topics.iter().collect();
            let info = |name: &String| match catalog.topic(name) {
                _ if !may(name) => {
                    TopicInfo { failure: Some(authorization::hidden(name)), ..missing(name) }
                }
                Some(topic) => topic_info(front, topic, &first, &request.rack),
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
fn endpoints<R: Rt>(front: &Frontend<R>) -> (Vec<Endpoint>, EndpointRanges) {
    let core = &front.core;
    let me = core.identity.node_id;
    let catalog = core.catalog.borrow();
    let mut nodes: BTreeMap<u64, (String, Vec<u16>)> =
        catalog.nodes().map(|(id, node)| (id, (node.host.clone(), node.ports.clone()))).collect();
    nodes.insert(me, (core.config.advertise.clone(), front.ports.to_vec()));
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

fn topic_info<R: Rt>(
    front: &Frontend<R>,
    topic: &Topic,
    first: &EndpointRanges,
    rack: &str,
) -> TopicInfo {
    let catalog = front.core.catalog.borrow();
    let on = |p: &millpond_metadata::catalog::Partition, node: u64| {
        let (at, cores) = first
            .get(&node)
            .or_else(|| first.get(&front.core.identity.node_id))
            .copied()
            .unwrap_or((0, 1));
        at + u32::from(p.log_dir.0) % cores.max(1)
    };
    let is_in_rack =
        |node: u64| !rack.is_empty() && catalog.node(node).is_some_and(|node| node.rack == rack);
    // A client in the leader's rack reads from the leader; others are spread over the replicas in
    // their rack.
    let near = |p: &millpond_metadata::catalog::Partition, leader: u64| {
        let beside: Vec<u64> = p.nodes().into_iter().filter(|node| is_in_rack(*node)).collect();
        let node =
            beside.get(p.group.0 as usize % beside.len().max(1)).filter(|_| !is_in_rack(leader))?;
        Some(on(p, *node))
    };
    let replica = |r: &Replica| ReplicaInfo { id: r.id, node_id: r.node };
    let partition = |(n, p): (usize, &millpond_metadata::catalog::Partition)| {
        let leader = front.core.leader_or_preferred(p).0;
        PartitionInfo {
            partition: n as u32,
            group: p.group.0,
            endpoint: on(p, leader),
            replicas: p.replicas.iter().flat_map(|r| &r.now).map(replica).collect(),
            rack_replica: near(p, leader),
            ..PartitionInfo::default()
        }
    };
    TopicInfo {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().enumerate().map(partition).collect(),
        settings: topic.settings.to_wire(),
        internal: topic.internal,
        failure: None,
    }
}
