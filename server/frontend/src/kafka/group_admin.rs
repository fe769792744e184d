//! DescribeGroups, ListGroups and DeleteGroups.
//!
//! Native and KIP-848 groups are described as if they were classic groups with leader-assigned
//! partitions.

use super::{codes, decoded, groups::optional, limits::ResponseBudget, respond, text};
use crate::{
    Frontend,
    conn::Conn,
    limits::{COMMITTED_OFFSET_BYTES, GROUP_BYTES},
    redact::redact,
};
use bytes::Bytes;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
    delete_groups_response::DeletableGroupResult,
    describe_groups_response::{DescribedGroup, DescribedGroupMember},
    list_groups_response::ListedGroup,
};
use millpond_coordinator::classic::{Described, DescribedMember};
use millpond_kafka::{Request, StrBytes, WireError, consumer, metadata::OPERATIONS_UNKNOWN};
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_runtime::Rt;
use millpond_wire::messages::{
    Code, DeleteGroup, DescribeGroupReply, Failure, GroupListing, MemberInfo,
};
use std::rc::Rc;

/// Maps a group state to Kafka's name for it.
pub(super) fn state(ours: &str) -> &'static str {
    match ours {
        "stable" => "Stable",
        "reconciling" => "Reconciling",
        "preparing-rebalance" => "PreparingRebalance",
        "completing-rebalance" => "CompletingRebalance",
        _ => "Empty",
    }
}

/// Estimates the memory of a ListGroups response, in bytes.
pub(super) fn estimate_list_memory(frontend: &Frontend) -> usize {
    frontend.core.coordinators.groups() * frontend.core.cores() * GROUP_BYTES
}

/// Estimates the memory of a DescribeGroups response, in bytes. Any group may be the largest.
pub(super) fn estimate_describe_memory(frontend: &Frontend, request: &Request) -> usize {
    let req = decoded::<DescribeGroupsRequest>(request).map_or(0, |req| req.groups.len());
    estimate_groups_memory(frontend, req)
}

/// Estimates the memory for describing `groups` groups with their members, in bytes.
pub(super) fn estimate_groups_memory(frontend: &Frontend, groups: usize) -> usize {
    groups * (GROUP_BYTES + frontend.core.coordinators.largest_group() * COMMITTED_OFFSET_BYTES)
}

/// Handles DescribeGroups.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: DescribeGroupsRequest = decoded(request)?;
    let mut groups = Vec::with_capacity(req.groups.len());
    let mut budget = ResponseBudget::of(frontend);
    for GroupId(name) in req.groups {
        frontend.core.rt.yield_if_needed().await;
        let group = DescribedGroup::default()
            .with_group_id(GroupId(name.clone()))
            .with_authorized_operations(OPERATIONS_UNKNOWN);
        let group = if version >= 3 {
            group
        } else {
            group.with_authorized_operations(DescribedGroup::default().authorized_operations)
        };
        if !frontend.may(conn, Operation::Describe, ResourceType::Group, &name) {
            groups.push(group.with_error_code(codes::GROUP_AUTHORIZATION_FAILED));
            continue;
        }
        let operations = req
            .include_authorized_operations
            .then(|| frontend.authorized_operations(conn, ResourceType::Group, &name));
        let described = match find(frontend, conn, &name).await {
            Err(failure) if failure.code() == Code::UnknownGroup => {
                let dead = group.with_group_state(text("Dead"));
                if version >= 6 {
                    dead.with_error_code(codes::of(&failure))
                        .with_error_message(Some(codes::text(&failure)))
                } else {
                    dead
                }
            }
            Err(failure) => group.with_error_code(codes::of_coordinator(&failure)),
            // Too many large or repeated groups: the client must request fewer.
            Ok(found) if !budget.take(found.members.iter().map(bytes).sum()) => {
                group.with_error_code(codes::INVALID_REQUEST)
            }
            Ok(found) => group
                .with_group_state(text(state(found.state)))
                .with_protocol_type(text(&found.protocol_type))
                .with_protocol_data(text(&found.protocol))
                .with_members(found.members.into_iter().map(|m| member(version, m)).collect()),
        };
        groups.push(match operations {
            Some(operations) if described.error_code == codes::NONE => {
                described.with_authorized_operations(operations)
            }
            _ => described,
        });
    }
    respond(request, &DescribeGroupsResponse::default().with_groups(groups))
}

async fn find(frontend: &Rc<Frontend>, conn: &Conn, name: &str) -> Result<Described, Failure> {
    let DescribeGroupReply { state, members, .. } =
        match frontend.core.described_group(name.to_owned()).await? {
            Ok(classic) => return Ok(redact(frontend, conn, classic)),
            Err(other) => redact(frontend, conn, other),
        };
    let state = if state == "empty" {
        "empty"
    } else if state == "stable" {
        "stable"
    } else {
        "reconciling"
    };
    let member = |m: MemberInfo| DescribedMember {
        member: m.member_id,
        instance: None,
        client_id: m.client_id,
        host: format!("/{}", m.host.trim_start_matches('/')),
        metadata: Bytes::new(),
        assignment: consumer::assignment(&m.owned),
    };
    let members = members.into_iter().map(member).collect();
    Ok(Described {
        state,
        generation: 0,
        protocol_type: consumer::PROTOCOL_TYPE.into(),
        protocol: String::new(),
        members,
    })
}

/// Estimates a member's memory in a response, decoded plus encoded, in bytes.
fn bytes(m: &DescribedMember) -> usize {
    GROUP_BYTES + 2 * (m.metadata.len() + m.assignment.len())
}

fn member(version: i16, m: DescribedMember) -> DescribedGroupMember {
    DescribedGroupMember::default()
        .with_member_id(text(&m.member))
        .with_group_instance_id(optional(m.instance.as_ref()).filter(|_| version >= 4))
        .with_client_id(text(&m.client_id))
        .with_client_host(text(&m.host))
        .with_member_metadata(m.metadata)
        .with_member_assignment(m.assignment)
}

/// Handles ListGroups for the groups that this node coordinates; clients query every node.
pub(super) async fn list(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let version = request.header.version;
    let req: ListGroupsRequest = decoded(request)?;
    let mut all = match frontend.core.list_groups(false).await {
        Ok(reply) => reply.groups,
        Err(failure) => {
            return respond(
                request,
                &ListGroupsResponse::default().with_error_code(codes::of_coordinator(&failure)),
            );
        }
    };
    if !frontend.may_cluster(conn, Operation::Describe) {
        frontend.remove_unauthorized(
            conn,
            (Operation::Describe, ResourceType::Group),
            &mut all,
            |group| &group.group,
        );
    }
    let is_in = |filter: &[StrBytes], what: &str| {
        filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(what))
    };
    let sort = |group: &GroupListing| {
        if group.classic.is_empty() && group.state != "empty" { "Consumer" } else { "Classic" }
    };
    let wanted = all.iter().filter(|group| {
        is_in(&req.states_filter, state(&group.state)) && is_in(&req.types_filter, sort(group))
    });
    let listed = wanted.map(|group| {
        let kind = if group.classic.is_empty() { consumer::PROTOCOL_TYPE } else { &group.classic };
        let listed = ListedGroup::default()
            .with_group_id(GroupId(text(&group.group)))
            .with_protocol_type(text(kind));
        let listed =
            if version >= 4 { listed.with_group_state(text(state(&group.state))) } else { listed };
        if version >= 5 { listed.with_group_type(text(sort(group))) } else { listed }
    });
    respond(request, &ListGroupsResponse::default().with_groups(listed.collect()))
}

/// Handles DeleteGroups: deletes empty groups and their committed offsets.
pub(super) async fn delete(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DeleteGroupsRequest = decoded(request)?;
    let mut results = Vec::with_capacity(req.groups_names.len());
    for GroupId(name) in req.groups_names {
        if !frontend.may(conn, Operation::Delete, ResourceType::Group, &name) {
            let refused = DeletableGroupResult::default().with_group_id(GroupId(name));
            results.push(refused.with_error_code(codes::GROUP_AUTHORIZATION_FAILED));
            continue;
        }
        let deleted = frontend.core.delete_group(DeleteGroup { group: name.to_string() }).await;
        let code = deleted.err().map_or(codes::NONE, |failure| codes::of_coordinator(&failure));
        results.push(
            DeletableGroupResult::default().with_group_id(GroupId(name)).with_error_code(code),
        );
    }
    respond(request, &DeleteGroupsResponse::default().with_results(results))
}
