//! Deferred native requests: fetches, lookups, catalog changes and consumer groups.
//!
//! Before it is decoded, a request acquires memory ([`estimate_memory`]) for its decoded form, its
//! execution and its response. The response's part is held until it is sent.

use super::{
    activity,
    dispatch::parts,
    metadata::{endpoints, metadata, topic_info},
    permissions, records,
};
use crate::{
    Frontend,
    conn::Conn,
    fetch::execute_fetch,
    limits::{COMMITTED_OFFSET_BYTES, DECODE_FACTOR, GROUP_BYTES, REQUEST_BYTES},
    redact::{NamesTopics, redact},
};
use bytes::{Bytes, BytesMut};
use millpond_metadata::{
    catalog::{NodeState, Replica, acl_entry, quotas::to_wire},
    security::{
        Credential, Mechanism,
        acl::{Operation, ResourceType},
    },
};
use millpond_node::{
    can_stop::can_stop,
    cluster_version,
    meta::{Change, Changed},
    read::{Fetched, PARTITION_BYTES},
};
use millpond_resources::{MemoryPermit, RequestPermit};
use millpond_router::Caller;
use millpond_runtime::{GroupId, NodeId};
use millpond_wire::{
    frame::{Flags, Frame, encode_into},
    messages::{
        AlterNode, Code, CommitOffsets, DescribeGroupReply, Done, Failure, FetchOffsetsReply,
        GroupHeartbeat, GroupHeartbeatReply, Kind, ListAclsReply, ListQuotasReply, ListUsersReply,
        Metadata, Moved, NodeChange, Rebalance, ReplicaInfo, TopicReply, UserCredential, UserInfo,
    },
};
use prost::Message;
use std::rc::Rc;

/// Encodes a message with a correlation id.
type Encode = Box<dyn FnOnce(&mut BytesMut, u64)>;

/// The response to a deferred request.
pub(crate) enum Reply {
    /// A message to be encoded with the request's correlation id.
    Message(Encode),
    /// A fetch response with its batches.
    Fetched { fetched: Box<Fetched>, throttle_ms: u32 },
    /// A peer's response to a forwarded request.
    Forwarded(Frame),
    /// An error response.
    Failure(Failure),
}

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

/// Estimated response memory per topic with its settings, and per partition: decoded plus encoded,
/// in bytes.
const TOPIC_BYTES: usize = 4 * 1024;
const PARTITION_INFO_BYTES: usize = 128;

/// Estimates the memory needed to execute a request and build its response, in bytes.
pub(crate) fn estimate_memory(frontend: &Rc<Frontend>, kind: Kind, meta: &[u8]) -> usize {
    let core = &frontend.core;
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
        Kind::ListGroups => core.coordinators.groups() * core.cores() * GROUP_BYTES,
        Kind::DescribeGroup | Kind::FetchOffsets => {
            parts * COMMITTED_OFFSET_BYTES
                + core.coordinators.largest_group() * COMMITTED_OFFSET_BYTES
        }
        Kind::ListQuotas => catalog.quotas().count() * GROUP_BYTES,
        Kind::ListUsers => catalog.users().count() * GROUP_BYTES,
        Kind::ListAcls => catalog.acls().len() * GROUP_BYTES,
        Kind::NodeActivity => activity::RESPONSE_BYTES,
        Kind::GroupHeartbeat | Kind::CommitOffsets => parts * COMMITTED_OFFSET_BYTES,
        _ => parts * PARTITION_BYTES,
    };
    REQUEST_BYTES + meta.len() * DECODE_FACTOR + more
}

/// A message that is still to be decoded, and its memory if it is long.
type Undecoded = (Bytes, Option<MemoryPermit>);

/// Executes a request, or forwards it to the node that can.
pub(crate) async fn execute(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    kind: Kind,
    meta: Undecoded,
    request_permit: &mut RequestPermit,
) -> Reply {
    let bytes = meta.0.clone();
    let failure = match execute_locally(frontend, conn, kind, meta, request_permit).await {
        Ok(Reply::Failure(failure)) | Err(failure) => failure,
        Ok(reply) => return reply,
    };
    let elsewhere = failure.code() == Code::NotOwner
        && failure.node_id != 0
        && failure.node_id != frontend.core.identity.node_id;
    if !elsewhere || conn.from_node.get() != 0 || kind == Kind::Fetch {
        return Reply::Failure(failure);
    }
    match frontend.core.peers.forward(NodeId(failure.node_id), kind, &bytes).await {
        Ok(frame) => filter_forwarded(frontend, conn, kind, frame),
        Err(failure) => Reply::Failure(failure),
    }
}

/// Removes what this client may not see from a forwarded response; the peer served it with node
/// privileges.
fn filter_forwarded(frontend: &Frontend, conn: &Conn, kind: Kind, frame: Frame) -> Reply {
    fn message<M: Message + Default>(frame: &Frame) -> Result<M, Failure> {
        frame.message().map_err(|error| {
            let message = format!("invalid response to a forwarded request: {error}");
            Failure::new(Code::Internal, message, "retry")
        })
    }
    if !frontend.core.config.security.authorize || frame.flags != Flags::REPLY {
        return Reply::Forwarded(frame);
    }
    match kind {
        Kind::FetchOffsets => redacted(frontend, conn, kind, message::<FetchOffsetsReply>(&frame)),
        Kind::DescribeGroup => {
            redacted(frontend, conn, kind, message::<DescribeGroupReply>(&frame))
        }
        Kind::GroupHeartbeat => {
            redacted(frontend, conn, kind, message::<GroupHeartbeatReply>(&frame))
        }
        _ => Reply::Forwarded(frame),
    }
}

/// Builds a response without the topics that the client may not describe. Each kind that uses this
/// also needs an arm in [`filter_forwarded`].
fn redacted<M: Message + NamesTopics + 'static>(
    frontend: &Frontend,
    conn: &Conn,
    kind: Kind,
    outcome: Result<M, Failure>,
) -> Reply {
    reply(kind, outcome.map(|message| redact(frontend, conn, message)))
}

/// Runs [`Frontend::check_share`] and maps its error for the native protocol.
async fn check_share(frontend: &Rc<Frontend>, conn: &Conn, group: &str) -> Result<(), Failure> {
    let advice = "delete groups that are not used: `millpond group delete`";
    frontend
        .check_share(conn, group)
        .await?
        .map_err(|refused| Failure::new(Code::Overloaded, refused.to_string(), advice))
}

async fn execute_locally(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    kind: Kind,
    meta: Undecoded,
    request_permit: &mut RequestPermit,
) -> Result<Reply, Failure> {
    let core = &frontend.core;
    permissions::check(frontend, conn, kind, &meta.0)?;
    Ok(match kind {
        Kind::Fetch => {
            let request = decode(kind, meta)?;
            permissions::check_fetch(conn, &request)?;
            let request = records::read_request(request);
            let (fetched, throttle_ms) =
                execute_fetch(frontend, conn, &request, request_permit).await;
            Reply::Fetched { fetched: Box::new(fetched), throttle_ms }
        }
        Kind::Metadata => reply(kind, metadata(frontend, conn, &decode(kind, meta)?).await),
        Kind::ListOffsets => {
            let is_from_peer = conn.from_node.get() != 0;
            reply(kind, Ok(records::list_offsets(core, decode(kind, meta)?, is_from_peer).await))
        }
        Kind::DeleteRecords => {
            reply(kind, records::delete_records(core, decode(kind, meta)?).await)
        }
        Kind::InitProducer => reply(kind, core.init_producer().await),
        Kind::CreateTopic => {
            reply(kind, change(frontend, Change::Create(decode(kind, meta)?)).await)
        }
        Kind::AlterTopic => reply(kind, change(frontend, Change::Alter(decode(kind, meta)?)).await),
        Kind::DeleteTopic => {
            let (caller, request) = (Caller::default(), decode(kind, meta)?);
            reply(
                kind,
                core.documents(&caller).namespaces().delete_topic(request).await.map(|()| Done {}),
            )
        }
        Kind::AlterQuota => {
            reply(kind, done(core.change(Change::Quota(decode(kind, meta)?)).await))
        }
        Kind::Join => reply(kind, core.join(decode(kind, meta)?).await),
        Kind::Moved => reply(kind, moved(frontend, decode(kind, meta)?).await),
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
        Kind::NodeReport => reply(kind, core.report_node(decode(kind, meta)?).await),
        Kind::CanStop => reply(kind, can_stop(core, decode(kind, meta)?).await),
        Kind::FinalizeUpgrade => reply(kind, cluster_version::finalize(core).await),
        Kind::Starts => reply(
            kind,
            core.apply_start_offsets(NodeId(conn.from_node.get()), decode(kind, meta)?).await,
        ),
        Kind::Leads => {
            core.apply_leader_report(NodeId(conn.from_node.get()), decode(kind, meta)?).await;
            reply(kind, Ok(Done {}))
        }
        Kind::JoinTransaction
        | Kind::EndTransaction
        | Kind::DisownTransaction
        | Kind::WhoLeads
        | Kind::Backup
        | Kind::Balance
            if conn.from_node.get() == 0 =>
        {
            let message = format!("a {kind:?} request is only allowed between nodes");
            return Err(Failure::new(
                Code::BadRequest,
                message,
                "use transactions as a client of Kafka, and ask for metadata",
            ));
        }
        Kind::Backup => reply(kind, millpond_backup::respond(core, decode(kind, meta)?).await),
        Kind::Balance => reply(kind, millpond_elastic::respond(core, decode(kind, meta)?).await),
        Kind::WhoLeads => reply(kind, Ok(core.cached_leaders(decode(kind, meta)?))),
        Kind::JoinTransaction => reply(kind, core.join_transaction_here(decode(kind, meta)?).await),
        Kind::EndTransaction => {
            reply(kind, Ok(core.end_transaction_here(decode(kind, meta)?).await))
        }
        Kind::DisownTransaction => {
            reply(kind, Ok(core.disown_transaction_here(decode(kind, meta)?).await))
        }
        Kind::ListQuotas => reply(kind, Ok(quotas(frontend))),
        Kind::AlterUser => reply(kind, done(core.change(Change::User(decode(kind, meta)?)).await)),
        Kind::ListUsers => reply(kind, Ok(users(frontend))),
        Kind::ListAcls => {
            let acls = core.catalog.borrow().acls().iter().map(acl_entry).collect();
            reply(kind, Ok(ListAclsReply { acls }))
        }
        Kind::NodeActivity => {
            reply(kind, activity::activity(frontend, conn, decode(kind, meta)?).await)
        }
        Kind::AlterAcls => reply(kind, done(core.change(Change::Acls(decode(kind, meta)?)).await)),
        Kind::GroupHeartbeat => {
            let heartbeat: GroupHeartbeat = decode(kind, meta)?;
            if let Some(hidden) = frontend
                .denied(conn, Operation::Describe, heartbeat.topics.iter().map(String::as_str))
                .into_iter()
                .next()
            {
                // Return the same error whether or not the topic exists.
                return Err(permissions::hidden(&hidden));
            }
            check_share(frontend, conn, &heartbeat.group).await?;
            redacted(
                frontend,
                conn,
                kind,
                core.heartbeat(conn.peer.ip().to_string(), heartbeat).await,
            )
        }
        Kind::CommitOffsets => {
            let commit: CommitOffsets = decode(kind, meta)?;
            check_share(frontend, conn, &commit.group).await?;
            reply(kind, core.commit_offsets(commit).await)
        }
        Kind::FetchOffsets => {
            redacted(frontend, conn, kind, core.fetch_offsets(decode(kind, meta)?).await)
        }
        Kind::ListGroups => {
            let mut listed = core.list_groups(conn.from_node.get() == 0).await;
            if let Ok(listed) = &mut listed
                && !frontend.may_cluster(conn, Operation::Describe)
            {
                frontend.remove_unauthorized(
                    conn,
                    (Operation::Describe, ResourceType::Group),
                    &mut listed.groups,
                    |group| &group.group,
                );
            }
            reply(kind, listed)
        }
        Kind::DescribeGroup => {
            redacted(frontend, conn, kind, core.describe_group(decode(kind, meta)?).await)
        }
        Kind::DeleteGroup => reply(kind, core.delete_group(decode(kind, meta)?).await),
        Kind::Unknown
        | Kind::Hello
        | Kind::Login
        | Kind::Produce
        | Kind::Import
        | Kind::Ping
        | Kind::Command => {
            return Err(Failure::new(
                Code::Internal,
                format!("a {kind:?} request was deferred"),
                "report this",
            ));
        }
    })
}

fn quotas(frontend: &Rc<Frontend>) -> ListQuotasReply {
    let catalog = frontend.core.catalog.borrow();
    ListQuotasReply {
        quotas: catalog.quotas().map(|(entity, quota)| to_wire(entity, quota)).collect(),
    }
}

fn users(frontend: &Rc<Frontend>) -> ListUsersReply {
    let catalog = frontend.core.catalog.borrow();
    let credential = |(mechanism, kept): (&Mechanism, &Credential)| UserCredential {
        mechanism: mechanism.number() as u32,
        iterations: kept.iterations,
        ..UserCredential::default()
    };
    let users = catalog.users().map(|(name, kept)| UserInfo {
        name: name.to_owned(),
        credentials: kept
            .iter()
            .filter(|it| Mechanism::ALL.contains(it.0))
            .map(credential)
            .collect(),
    });
    ListUsersReply { users: users.collect() }
}

async fn change(frontend: &Rc<Frontend>, change: Change) -> Result<TopicReply, Failure> {
    let Changed { topic, changed, .. } = frontend.core.change(change).await?;
    Ok(TopicReply {
        topic: topic
            .map(|t| topic_info(frontend, &t, &endpoints(frontend).1, &Metadata::default())),
        changed,
    })
}

fn done(changed: Result<Changed, Failure>) -> Result<Done, Failure> {
    changed.map(|_| Done {})
}

/// Applies a peer's report of moved and broken replicas.
async fn moved(frontend: &Rc<Frontend>, report: Moved) -> Result<Done, Failure> {
    let replica = |r: &ReplicaInfo| Replica { id: r.id, node: r.node_id };
    let groups =
        report.groups.iter().map(|g| (GroupId(g.group), g.replicas.iter().map(replica).collect()));
    let broken = report
        .broken
        .iter()
        .flat_map(|g| g.replicas.iter().map(|r| (GroupId(g.group), replica(r))));
    frontend.core.change(Change::Moved(groups.collect())).await?;
    done(frontend.core.change(Change::Rebuild(broken.collect())).await)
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
