//! CreateTopics and DeleteTopics, with one result per topic.

use super::{
    codes,
    controller::{change_timeout, create_topic, delete_topic},
    decoded,
    limits::ResponseBudget,
    metadata,
    outcome::{Outcome as _, Refused, of_controller, refused},
    respond, settings,
};
use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    TopicName,
    create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig},
    create_topics_response::CreatableTopicResult,
    delete_topics_response::DeletableTopicResult,
};
use millpond_kafka::{Request, StrBytes, TopicId, WireError};
use millpond_metadata::{
    catalog::settings::SPECS,
    security::acl::{Operation, ResourceType},
};
use millpond_wire::messages::{CreateTopic, Placement, Setting, TopicInfo};
use std::{collections::BTreeSet, rc::Rc, time::Duration};
use uuid::Uuid;

/// Estimates the memory of a response that includes each topic's settings, in bytes.
pub(super) fn estimate_memory(request: &Request) -> usize {
    let topics = decoded::<CreateTopicsRequest>(request).map_or(0, |req| req.topics.len());
    topics * SPECS.len() * settings::SETTING_BYTES
}

/// Creates topics.
pub(super) async fn create(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: CreateTopicsRequest = decoded(request)?;
    let mut budget = ResponseBudget::of(frontend);
    let result = |name: &TopicName| {
        CreatableTopicResult::default()
            .with_name(name.clone())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
    };
    let repeated = repeated(req.topics.iter().map(|topic| &topic.name));
    let mut topics: Vec<_> =
        repeated.iter().map(|name| result(name).with_outcome(Err(named_twice()))).collect();
    for topic in req.topics.iter().filter(|topic| !repeated.contains(&topic.name)) {
        let result = result(&topic.name);
        if !frontend.may_create(conn, &topic.name) {
            let why = refused(
                codes::TOPIC_AUTHORIZATION_FAILED,
                "this client is not authorized to create the topic",
            );
            topics.push(result.with_outcome(Err(why)));
            continue;
        }
        let may_see =
            frontend.may(conn, Operation::DescribeConfigs, ResourceType::Topic, &topic.name);
        topics.push(
            match create_one(frontend, topic, req.validate_only, change_timeout(req.timeout_ms))
                .await
            {
                Err(refused) => result.with_outcome(Err(refused)),
                Ok(made) => {
                    describe_created(frontend, result.succeeded(), &made, may_see, &mut budget)
                }
            },
        );
    }
    respond(request, &CreateTopicsResponse::default().with_topics(topics))
}

/// Names that a request has more than once: each is refused, in one result, as in Kafka.
pub(super) fn repeated<'a>(names: impl Iterator<Item = &'a TopicName>) -> BTreeSet<TopicName> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).cloned().collect()
}

pub(super) fn named_twice() -> Refused {
    refused(codes::INVALID_REQUEST, "the request names this topic more than once")
}

async fn create_one(
    frontend: &Rc<Frontend>,
    topic: &CreatableTopic,
    dry_run: bool,
    timeout: Duration,
) -> Result<TopicInfo, Refused> {
    // Kafka reports invalid names, existing topics and invalid settings before invalid counts, so
    // find those with a dry run.
    let numbers = numbers(topic);
    let (partitions, replication) = numbers.as_ref().map_or((0, 0), |numbers| *numbers);
    let request = CreateTopic {
        name: topic.name.to_string(),
        partitions,
        replication,
        settings: topic.configs.iter().map(setting).collect::<Result<_, _>>()?,
        dry_run: dry_run || numbers.is_err(),
        placements: if numbers.is_ok() {
            topic.assignments.iter().map(placement).collect()
        } else {
            Vec::new()
        },
        ..CreateTopic::default()
    };
    let made = create_topic(frontend, request, timeout)
        .await
        .map_err(|failure| of_controller(&failure))?;
    numbers?;
    // As in Kafka, a dry run returns no topic id.
    Ok(if dry_run { TopicInfo { topic_id: 0, ..made } } else { made })
}

/// Returns the requested partition count and replication factor; 0 for the default, which is -1 in
/// Kafka's protocol.
fn numbers(topic: &CreatableTopic) -> Result<(u32, u32), Refused> {
    let (partitions, replicas) = (topic.num_partitions, i32::from(topic.replication_factor));
    if !topic.assignments.is_empty() && (partitions, replicas) != (-1, -1) {
        let why = "replicas are assigned: give -1 as the number of partitions and as the \
                 replication factor";
        return Err(refused(codes::INVALID_REQUEST, why));
    }
    let count = |n: i32| if n == -1 { Some(0) } else { u32::try_from(n).ok().filter(|n| *n > 0) };
    let replicas = count(replicas).ok_or_else(|| {
        refused(
            codes::INVALID_REPLICATION_FACTOR,
            "give at least one replica, or -1 for the server's default",
        )
    })?;
    let partitions = count(partitions).ok_or_else(|| {
        refused(
            codes::INVALID_PARTITIONS,
            "give at least one partition, or -1 for the server's default",
        )
    })?;
    Ok((partitions, replicas))
}

fn setting(config: &CreatableTopicConfig) -> Result<Setting, Refused> {
    let value = config.value.as_ref().map(ToString::to_string);
    let value = value.ok_or_else(|| {
        refused(
            codes::INVALID_CONFIG,
            &format!("{} has no value: leave it out for the default", &*config.name),
        )
    })?;
    settings::setting(&config.name, value)
}

fn placement(assigned: &CreatableReplicaAssignment) -> Placement {
    Placement {
        partition: u32::try_from(assigned.partition_index).unwrap_or(u32::MAX),
        nodes: metadata::nodes(&assigned.broker_ids),
    }
}

/// The result for a topic that was created: its numbers and settings, if the client may see them.
fn describe_created(
    frontend: &Frontend,
    result: CreatableTopicResult,
    made: &TopicInfo,
    may_see: bool,
    budget: &mut ResponseBudget,
) -> CreatableTopicResult {
    let id = if made.topic_id == 0 {
        Uuid::nil()
    } else {
        metadata::uuid(metadata::topic_id(frontend, made.topic_id))
    };
    let result = result.with_topic_id(id);
    if !may_see {
        return result
            .with_topic_config_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
            .with_configs(None);
    }
    // An unreplicated partition lists no replicas and counts as one.
    let replicas = made.partitions.first().map_or(-1, |p| p.replicas.len().max(1) as i16);
    // Settings that exceed the response budget are omitted; the client can describe them
    // separately.
    let configs = budget
        .take(made.settings.len() * settings::SETTING_BYTES)
        .then(|| made.settings.iter().map(settings::of_created));
    result
        .with_num_partitions(made.partitions.len() as i32)
        .with_replication_factor(replicas)
        .with_configs(configs.map(Iterator::collect))
}

/// A topic that a client wants deleted.
struct DeleteTarget {
    /// `None` if there is no topic with the id.
    name: Option<TopicName>,
    /// The id by which the client named it; nil if it gave the name.
    id: Uuid,
}

impl DeleteTarget {
    fn by_name(name: TopicName) -> Self {
        Self { name: Some(name), id: Uuid::nil() }
    }

    fn by_id(frontend: &Frontend, id: Uuid) -> Self {
        let catalog = frontend.core.catalog.borrow();
        let topic = metadata::topic_number(frontend, TopicId(id.into_bytes()))
            .and_then(|number| catalog.topic_by_id(number));
        Self { name: topic.map(|topic| TopicName(StrBytes::from_string(topic.name.clone()))), id }
    }
}

/// Deletes topics, by their names or ids.
pub(super) async fn delete(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DeleteTopicsRequest = decoded(request)?;
    let result = |name: Option<TopicName>| DeletableTopicResult::default().with_name(name);
    let (mut targets, mut responses): (Vec<_>, Vec<_>) =
        (req.topic_names.into_iter().map(DeleteTarget::by_name).collect(), Vec::new());
    for topic in req.topics {
        match (topic.name, topic.topic_id) {
            (Some(name), id) if id.is_nil() => targets.push(DeleteTarget::by_name(name)),
            (None, id) if !id.is_nil() => targets.push(DeleteTarget::by_id(frontend, id)),
            (name, id) => {
                let why =
                    refused(codes::INVALID_REQUEST, "give the name or the id of a topic, not both");
                responses.push(result(name).with_topic_id(id).with_outcome(Err(why)));
            }
        }
    }
    let repeated = repeated(targets.iter().filter_map(|topic| topic.name.as_ref()));
    responses.extend(
        repeated.iter().map(|name| result(Some(name.clone())).with_outcome(Err(named_twice()))),
    );
    for DeleteTarget { name, id } in targets {
        let Some(name) = name else {
            let why = refused(codes::UNKNOWN_TOPIC_ID, "there is no topic with this id");
            responses.push(result(None).with_topic_id(id).with_outcome(Err(why)));
            continue;
        };
        if repeated.contains(&name) {
            continue;
        }
        let done = if frontend.may(conn, Operation::Delete, ResourceType::Topic, &name) {
            let number = metadata::topic_number(frontend, TopicId(id.into_bytes()));
            delete_topic(frontend, &name, number, change_timeout(req.timeout_ms))
                .await
                .map_err(|failure| of_controller(&failure))
        } else {
            Err(refused(
                codes::TOPIC_AUTHORIZATION_FAILED,
                "this client is not authorized to delete the topic",
            ))
        };
        // A client that gave only the id gets the name only if it may describe the topic.
        let may_see =
            id.is_nil() || frontend.may(conn, Operation::Describe, ResourceType::Topic, &name);
        responses.push(result(may_see.then_some(name)).with_topic_id(id).with_outcome(done));
    }
    let response = DeleteTopicsResponse::default().with_responses(responses);
    respond(request, &response)
}
