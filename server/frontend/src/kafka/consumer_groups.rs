//! ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848).
//!
//! Partitions are identified by topic id; ids from other clusters are ignored.

use super::{
    codes, decoded,
    group_admin::{self, state},
    groups::{self, host, may_read, optional, outcome, owned},
    metadata::{topic_id, topic_number, uuid},
    respond, text,
};
use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, TopicName,
    consumer_group_describe_response::{
        Assignment as DescribedAssignment, DescribedGroup, Member,
        TopicPartitions as DescribedPartitions,
    },
    consumer_group_heartbeat_request::TopicPartitions as Owned,
    consumer_group_heartbeat_response::{Assignment, TopicPartitions},
};
use millpond_coordinator::consumer::{
    ConsumerHeartbeat, ConsumerHeartbeatResponse, Described, DescribedMember, Parts, Slot, by_topic,
};
use millpond_kafka::{Request, TopicId, WireError, metadata::OPERATIONS_UNKNOWN};
use millpond_metadata::security::acl::{Operation, ResourceType};
use std::{collections::BTreeSet, rc::Rc};

/// Member type code of KIP-848 consumers.
const MEMBER_TYPE: i8 = 1;

/// Estimated memory per assigned partition, decoded plus encoded, in bytes.
const SLOT_BYTES: usize = 24;

/// Estimates the memory of a heartbeat response, in bytes. An assignment may cover all
/// partitions of the largest group.
pub(super) fn estimate_heartbeat_memory(frontend: &Frontend) -> usize {
    frontend.core.coordinators.largest_group().min(frontend.core.catalog.borrow().partitions())
        * SLOT_BYTES
}

/// Estimates the memory of a ConsumerGroupDescribe response, in bytes.
pub(super) fn estimate_describe_memory(frontend: &Frontend, request: &Request) -> usize {
    group_admin::estimate_groups_memory(
        frontend,
        decoded::<ConsumerGroupDescribeRequest>(request).map_or(0, |req| req.group_ids.len()),
    )
}

/// Handles ConsumerGroupHeartbeat, by which a member joins, stays alive or leaves.
pub(super) async fn heartbeat(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: ConsumerGroupHeartbeatRequest = decoded(request)?;
    let member = req.member_id.clone();
    let names = req.subscribed_topic_names.iter().flatten().map(|name| name.as_str());
    let denial = if may_read(frontend, conn, &req.group_id) {
        (!frontend.denied(conn, Operation::Describe, names).is_empty())
            .then_some(codes::TOPIC_AUTHORIZATION_FAILED)
    } else {
        Some(codes::GROUP_AUTHORIZATION_FAILED)
    };
    let denial = match denial {
        // Only a join adds significant state to a group.
        None if req.member_epoch == 0 => {
            groups::check_share(frontend, conn, &req.group_id).await.err()
        }
        denial => denial,
    };
    if let Some(code) = denial {
        return respond(
            request,
            &ConsumerGroupHeartbeatResponse::default()
                .with_error_code(code)
                .with_member_id(Some(member)),
        );
    }
    let heartbeat = ConsumerHeartbeat {
        group: req.group_id.to_string(),
        member: req.member_id.to_string(),
        instance: owned(req.instance_id.as_ref()),
        epoch: req.member_epoch,
        rack: owned(req.rack_id.as_ref()),
        rebalance_timeout_ms: u32::try_from(req.rebalance_timeout_ms).ok(),
        names: req
            .subscribed_topic_names
            .map(|names| names.iter().map(|name| name.to_string()).collect()),
        regex: owned(req.subscribed_topic_regex.as_ref()),
        assignor: owned(req.server_assignor.as_ref()),
        owned: req.topic_partitions.map(|topics| slots(frontend, &topics)),
        client_id: conn.client().to_string(),
        host: host(conn),
    };
    let result = frontend.core.consumer_heartbeat(heartbeat).await;
    let refused =
        result.as_ref().ok().and_then(|result| result.as_ref().err()).map(ToString::to_string);
    let response = ConsumerGroupHeartbeatResponse::default();
    let response = match outcome(result) {
        Err(code) => response
            .with_error_code(code)
            .with_error_message(optional(refused.as_ref()))
            .with_member_id(Some(member)),
        Ok(ConsumerHeartbeatResponse { member, epoch, heartbeat_ms, assigned }) => response
            .with_member_id(Some(text(&member)))
            .with_member_epoch(epoch)
            .with_heartbeat_interval_ms(i32::try_from(heartbeat_ms).unwrap_or(i32::MAX))
            .with_assignment(assigned.map(|assigned| assignment(frontend, conn, &assigned))),
    };
    respond(request, &response)
}

fn slots(frontend: &Frontend, topics: &[Owned]) -> BTreeSet<Slot> {
    let known = topics.iter().filter_map(|topic| {
        Some((topic_number(frontend, TopicId(topic.topic_id.into_bytes()))?, &topic.partitions))
    });
    let slots = known.flat_map(|(topic_id, partitions)| {
        partitions.iter().filter_map(move |partition| {
            Some(Slot { topic_id, partition: u32::try_from(*partition).ok()? })
        })
    });
    slots.collect()
}

/// Encodes a member's assignment, omitting topics that matched its pattern but that the client may
/// not describe.
fn assignment(frontend: &Frontend, conn: &Conn, assigned: &BTreeSet<Slot>) -> Assignment {
    let sees = |number: u64| {
        let name =
            frontend.core.catalog.borrow().topic_by_id(number).map(|topic| topic.name.clone());
        name.is_none_or(|name| frontend.may(conn, Operation::Describe, ResourceType::Topic, &name))
    };
    let topic = |(number, some): (u64, Vec<u32>)| {
        TopicPartitions::default()
            .with_topic_id(uuid(topic_id(frontend, number)))
            .with_partitions(partitions(some))
    };
    Assignment::default().with_topic_partitions(
        by_topic(assigned).into_iter().filter(|(number, _)| sees(*number)).map(topic).collect(),
    )
}

fn partitions(ours: Vec<u32>) -> Vec<i32> {
    ours.into_iter().map(|partition| partition as i32).collect()
}

/// Handles ConsumerGroupDescribe: members, epochs, and current and target assignments.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: ConsumerGroupDescribeRequest = decoded(request)?;
    let mut groups = Vec::with_capacity(req.group_ids.len());
    for GroupId(name) in req.group_ids {
        let group = DescribedGroup::default()
            .with_group_id(GroupId(name.clone()))
            .with_authorized_operations(OPERATIONS_UNKNOWN);
        if !frontend.may(conn, Operation::Describe, ResourceType::Group, &name) {
            groups.push(group.with_error_code(codes::GROUP_AUTHORIZATION_FAILED));
            continue;
        }
        let operations = req
            .include_authorized_operations
            .then(|| frontend.authorized_operations(conn, ResourceType::Group, &name));
        let described = match frontend.core.described_consumer(name.to_string()).await {
            Err(failure) => group
                .with_error_code(codes::of_coordinator(&failure))
                .with_error_message(Some(codes::text(&failure))),
            Ok(None) => group.with_error_code(codes::GROUP_ID_NOT_FOUND).with_error_message(Some(
                text("the group has no members that use the consumer protocol"),
            )),
            // Reject the group if its members use topics that the client may not describe.
            Ok(Some(Described { members, .. }))
                if !may_describe_topics(frontend, conn, &members) =>
            {
                group.with_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
            }
            Ok(Some(Described { state: is, epoch, assignor, members })) => group
                .with_group_state(text(state(is)))
                .with_group_epoch(epoch)
                .with_assignment_epoch(epoch)
                .with_assignor_name(text(assignor))
                .with_members(
                    members
                        .into_iter()
                        .map(|m| member(frontend, request.header.version, m))
                        .collect(),
                ),
        };
        groups.push(match operations {
            Some(operations) if described.error_code == codes::NONE => {
                described.with_authorized_operations(operations)
            }
            _ => described,
        });
    }
    respond(request, &ConsumerGroupDescribeResponse::default().with_groups(groups))
}

fn may_describe_topics(frontend: &Frontend, conn: &Conn, members: &[DescribedMember]) -> bool {
    let parts = members
        .iter()
        .flat_map(|m| m.assigned.iter().chain(&m.target).map(|part| part.topic.as_str()));
    let names = members.iter().flat_map(|m| m.names.iter().map(|name| &**name));
    frontend.denied(conn, Operation::Describe, parts.chain(names)).is_empty()
}

fn member(frontend: &Frontend, version: i16, m: DescribedMember) -> Member {
    let to_assignment = |parts: Vec<Parts>| {
        let topic = |part: Parts| {
            let topic = DescribedPartitions::default()
                .with_topic_id(uuid(topic_id(frontend, part.topic_id)));
            topic
                .with_partitions(partitions(part.partitions))
                .with_topic_name(TopicName(text(&part.topic)))
        };
        DescribedAssignment::default().with_topic_partitions(parts.into_iter().map(topic).collect())
    };
    let member = Member::default()
        .with_member_id(text(&m.member))
        .with_instance_id(optional(m.instance.as_ref()))
        .with_rack_id(optional(m.rack.as_ref()))
        .with_member_epoch(m.epoch)
        .with_client_id(text(&m.client_id))
        .with_client_host(text(&m.host))
        .with_subscribed_topic_names(m.names.iter().map(|name| TopicName(text(name))).collect())
        .with_subscribed_topic_regex(optional(m.regex.as_ref()))
        .with_assignment(to_assignment(m.assigned))
        .with_target_assignment(to_assignment(m.target));
    if version >= 1 { member.with_member_type(MEMBER_TYPE) } else { member }
}
