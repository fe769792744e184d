//! Classic consumer groups: FindCoordinator, JoinGroup, SyncGroup, Heartbeat, LeaveGroup.
//!
//! A group's coordinator is the leader of its partition of `__consumer_offsets`. Other nodes return
//! `NOT_COORDINATOR`, and the client rediscovers it.

use super::{
    codes, decoded,
    metadata::{broker_id, brokers},
    outcome::Outcome as _,
    respond, text,
};
use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse, find_coordinator_response::Coordinator,
    join_group_response::JoinGroupResponseMember, leave_group_response::MemberResponse,
};
use millpond_coordinator::{
    classic::{Join, LeavingMember, MemberRef, Protocol, Refused, Sync},
    partition_of,
};
use millpond_kafka::{Request, StrBytes, WireError, metadata::Broker};
use millpond_metadata::{
    catalog::OFFSETS,
    security::acl::{Operation, ResourceType},
};
use millpond_resources::RequestPermit;
use millpond_wire::messages::Failure;
use std::rc::Rc;

/// Key types of FindCoordinator.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// First version in which a new member must rejoin with an assigned member id (KIP-394).
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// First version in which the group leader can skip the assignment (KIP-814).
const MAY_SKIP_SINCE: i16 = 9;

pub(super) fn optional(string: Option<&String>) -> Option<StrBytes> {
    string.map(|string| text(string))
}

pub(super) fn owned(string: Option<&StrBytes>) -> Option<String> {
    string.map(ToString::to_string)
}

/// Whether a client may join a group or commit its offsets.
pub(super) fn may_read(frontend: &Frontend, conn: &Conn, group: &str) -> bool {
    frontend.may(conn, Operation::Read, ResourceType::Group, group)
}

/// Flattens a coordinator result, mapping both kinds of error to Kafka codes.
pub(super) fn outcome<T>(result: Result<Result<T, Refused>, Failure>) -> Result<T, i16> {
    match result {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(refused)) => Err(codes::of_refused(&refused)),
        Err(failure) => Err(codes::of_coordinator(&failure)),
    }
}

/// Handles FindCoordinator. Group ids and transactional ids map to coordinators in the same way.
pub(super) fn find(
    frontend: &Frontend,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: FindCoordinatorRequest = decoded(request)?;
    let find = |key: &StrBytes| {
        let found = match req.key_type {
            GROUP if !frontend.may(conn, Operation::Describe, ResourceType::Group, key) => {
                Err(codes::GROUP_AUTHORIZATION_FAILED)
            }
            TRANSACTION
                if !frontend.may(conn, Operation::Describe, ResourceType::TransactionalId, key) =>
            {
                Err(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            }
            GROUP | TRANSACTION => coordinator_of(frontend, key),
            _ => Err(codes::INVALID_REQUEST),
        };
        let none =
            Coordinator::default().with_key(key.clone()).with_node_id(BrokerId(-1)).with_port(-1);
        match found {
            Ok(Broker { node_id, host, port, .. }) => {
                none.succeeded().with_node_id(BrokerId(node_id)).with_host(host).with_port(port)
            }
            Err(code) => none.with_error_code(code),
        }
    };
    if request.header.version >= 4 {
        let coordinators = req.coordinator_keys.iter().map(find).collect();
        return respond(
            request,
            &FindCoordinatorResponse::default().succeeded().with_coordinators(coordinators),
        );
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(&req.key);
    let response = FindCoordinatorResponse::default()
        .with_error_code(error_code)
        .with_error_message(error_message);
    respond(request, &response.with_node_id(node_id).with_host(host).with_port(port))
}

fn coordinator_of(frontend: &Frontend, group: &str) -> Result<Broker, i16> {
    let node = {
        let catalog = frontend.core.catalog.borrow();
        let topic = catalog.topic(OFFSETS).ok_or(codes::COORDINATOR_NOT_AVAILABLE)?;
        let partition =
            topic.partitions.get(partition_of(group, topic.partitions.len() as u32) as usize);
        frontend.core.follow_leaders(partition);
        frontend
            .core
            .leaders
            .leader_or_preferred(partition.ok_or(codes::COORDINATOR_NOT_AVAILABLE)?)
            .0
    };
    brokers(frontend)
        .into_iter()
        .find(|broker| broker.node_id == broker_id(node))
        .ok_or(codes::COORDINATOR_NOT_AVAILABLE)
}

/// Runs [`Frontend::check_share`] and maps its error to a Kafka code.
pub(super) async fn check_share(frontend: &Frontend, conn: &Conn, group: &str) -> Result<(), i16> {
    outcome(frontend.check_share(conn, group).await)
}

/// Handles JoinGroup.
pub(super) async fn join(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
    request_permit: &mut RequestPermit,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: JoinGroupRequest = decoded(request)?;
    let session_timeout_ms = u32::try_from(req.session_timeout_ms).unwrap_or(0);
    let rebalance_timeout_ms =
        u32::try_from(req.rebalance_timeout_ms).unwrap_or(session_timeout_ms);
    let join = Join {
        group: req.group_id.to_string(),
        member: req.member_id.to_string(),
        instance: owned(req.group_instance_id.as_ref()),
        protocol_type: req.protocol_type.to_string(),
        protocols: req
            .protocols
            .iter()
            .map(|p| Protocol {
                name: p.name.to_string(),
                metadata: Bytes::copy_from_slice(&p.metadata),
            })
            .collect(),
        session_timeout_ms,
        rebalance_timeout_ms,
        client_id: conn.client().to_string(),
        host: host(conn),
        requires_member_id: version >= MEMBER_ID_REQUIRED_SINCE,
        may_skip: version >= MAY_SKIP_SINCE,
    };
    let (result, member) = if !may_read(frontend, conn, &req.group_id) {
        (Err(codes::GROUP_AUTHORIZATION_FAILED), req.member_id)
    } else if let Err(code) = check_share(frontend, conn, &req.group_id).await {
        (Err(code), req.member_id)
    } else if frontend.core.memory.requests().may_wait(request_permit) {
        match frontend.core.join_group(join).await {
            // A new member receives its id with this error.
            Ok(Err(Refused::MemberIdRequired { member })) => {
                (Err(codes::MEMBER_ID_REQUIRED), text(&member))
            }
            other => (outcome(other), req.member_id),
        }
    } else {
        (Err(codes::COORDINATOR_NOT_AVAILABLE), req.member_id)
    };
    let named_since_7 = |name: &str| (version >= 7).then(|| text(name));
    let response = match result {
        Err(code) => JoinGroupResponse::default()
            .with_error_code(code)
            .with_generation_id(-1)
            .with_protocol_name((version < 7).then(StrBytes::default))
            .with_member_id(member),
        Ok(joined) => {
            let member = |m: &millpond_coordinator::classic::JoinedMember| {
                let instance = optional(m.instance.as_ref()).filter(|_| version >= 5);
                JoinGroupResponseMember::default()
                    .with_member_id(text(&m.member))
                    .with_group_instance_id(instance)
                    .with_metadata(m.metadata.clone())
            };
            JoinGroupResponse::default()
                .with_generation_id(joined.generation)
                .with_protocol_type(named_since_7(&joined.protocol_type))
                .with_protocol_name(Some(text(&joined.protocol)))
                .with_leader(text(&joined.leader))
                .with_member_id(text(&joined.member))
                .with_skip_assignment(joined.skip_assignment)
                .with_members(joined.members.iter().map(member).collect())
        }
    };
    respond(request, &response)
}

/// Handles SyncGroup: the group leader sends the assignments and each member receives its own.
pub(super) async fn sync(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
    request_permit: &mut RequestPermit,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: SyncGroupRequest = decoded(request)?;
    let sync = Sync {
        identity: member_ref(
            &req.group_id,
            &req.member_id,
            req.group_instance_id.as_ref(),
            req.generation_id,
        ),
        protocol_type: owned(req.protocol_type.as_ref()),
        protocol: owned(req.protocol_name.as_ref()),
        assignments: req
            .assignments
            .iter()
            .map(|a| (a.member_id.to_string(), Bytes::copy_from_slice(&a.assignment)))
            .collect(),
    };
    let result = if !may_read(frontend, conn, &req.group_id) {
        Err(codes::GROUP_AUTHORIZATION_FAILED)
    } else if frontend.core.memory.requests().may_wait(request_permit) {
        outcome(frontend.core.sync_group(sync).await)
    } else {
        Err(codes::COORDINATOR_NOT_AVAILABLE)
    };
    let response = match result {
        Err(code) => SyncGroupResponse::default().with_error_code(code),
        Ok(synced) => {
            let named = |name: &str| (version >= 5).then(|| text(name));
            let response = SyncGroupResponse::default().with_assignment(synced.assignment);
            response
                .with_protocol_type(named(&synced.protocol_type))
                .with_protocol_name(named(&synced.protocol))
        }
    };
    respond(request, &response)
}

/// Handles Heartbeat.
pub(super) async fn heartbeat(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: HeartbeatRequest = decoded(request)?;
    let sender = member_ref(
        &req.group_id,
        &req.member_id,
        req.group_instance_id.as_ref(),
        req.generation_id,
    );
    let code = if may_read(frontend, conn, &req.group_id) {
        outcome(frontend.core.classic_heartbeat(sender).await).err().unwrap_or(codes::NONE)
    } else {
        codes::GROUP_AUTHORIZATION_FAILED
    };
    respond(request, &HeartbeatResponse::default().with_error_code(code))
}

/// Handles LeaveGroup for the sender or, from version 3, for the listed members.
pub(super) async fn leave(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: LeaveGroupRequest = decoded(request)?;
    let leaving: Vec<LeavingMember> = if version >= 3 {
        let leaver =
            |m: &kafka_protocol::messages::leave_group_request::MemberIdentity| LeavingMember {
                member: m.member_id.to_string(),
                instance: owned(m.group_instance_id.as_ref()),
            };
        req.members.iter().map(leaver).collect()
    } else {
        vec![LeavingMember { member: req.member_id.to_string(), instance: None }]
    };
    let response = LeaveGroupResponse::default();
    if !may_read(frontend, conn, &req.group_id) {
        return respond(request, &response.with_error_code(codes::GROUP_AUTHORIZATION_FAILED));
    }
    let response =
        match outcome(frontend.core.leave_group(req.group_id.to_string(), leaving.clone()).await) {
            Err(code) => response.with_error_code(code),
            Ok(left) => {
                let code = |left: &Result<(), Refused>| {
                    left.as_ref().err().map_or(codes::NONE, codes::of_refused)
                };
                if version >= 3 {
                    let member = |(leaving, left): (&LeavingMember, &Result<(), Refused>)| {
                        let response = MemberResponse::default()
                            .with_member_id(text(&leaving.member))
                            .with_error_code(code(left));
                        response.with_group_instance_id(optional(leaving.instance.as_ref()))
                    };
                    response.with_members(leaving.iter().zip(&left).map(member).collect())
                } else {
                    response.with_error_code(left.first().map_or(codes::NONE, code))
                }
            }
        };
    respond(request, &response)
}

/// Builds the member identity of a request.
pub(super) fn member_ref(
    group: &str,
    member: &str,
    instance: Option<&StrBytes>,
    generation: i32,
) -> MemberRef {
    MemberRef {
        group: group.to_owned(),
        member: member.to_owned(),
        instance: owned(instance),
        generation,
    }
}

/// Where a client connects from, as Kafka's tools show it.
pub(super) fn host(conn: &Conn) -> String {
    format!("/{}", conn.peer.ip())
}
