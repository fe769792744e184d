//! CreatePartitions: adds partitions to topics.

use super::{
    codes,
    controller::{alter_topic, change_timeout},
    decoded,
    metadata::nodes,
    outcome::{Outcome as _, Refused, of_controller, refused},
    respond, settings,
    topics::{named_twice, repeated},
};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, TopicName,
    create_partitions_request::CreatePartitionsTopic,
    create_partitions_response::CreatePartitionsTopicResult,
};
use millpond_kafka::{Request, WireError};
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_wire::messages::{AlterTopic, Placement};
use std::rc::Rc;

/// Handles CreatePartitions, with one result per topic.
pub(super) async fn create(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: CreatePartitionsRequest = decoded(request)?;
    refresh_catalog(frontend).await;
    let result = |name: &TopicName| CreatePartitionsTopicResult::default().with_name(name.clone());
    let repeated = repeated(req.topics.iter().map(|topic| &topic.name));
    let mut results: Vec<_> =
        repeated.iter().map(|name| result(name).with_outcome(Err(named_twice()))).collect();
    for topic in req.topics.iter().filter(|topic| !repeated.contains(&topic.name)) {
        let done = async {
            if !frontend.may(conn, Operation::Alter, ResourceType::Topic, &topic.name) {
                return Err(refused(
                    codes::TOPIC_AUTHORIZATION_FAILED,
                    "this client is not authorized to alter the topic",
                ));
            }
            let change = change(frontend, topic)?;
            if req.validate_only {
                return settings::check(frontend, &change);
            }
            alter_topic(frontend, change, change_timeout(req.timeout_ms))
                .await
                .map_err(|failure| of_controller(&failure))
        };
        results.push(result(&topic.name).with_outcome(done.await));
    }
    respond(request, &CreatePartitionsResponse::default().with_results(results))
}

/// Validates one entry of the request and converts it to a topic change.
fn change(frontend: &Frontend, topic: &CreatePartitionsTopic) -> Result<AlterTopic, Refused> {
    let have = frontend
        .core
        .catalog
        .borrow()
        .topic(&topic.name)
        .map(|topic| topic.public_partitions().len());
    let have =
        have.ok_or_else(|| refused(codes::UNKNOWN_TOPIC_OR_PARTITION, "there is no such topic"))?;
    let more = usize::try_from(topic.count)
        .ok()
        .and_then(|count| count.checked_sub(have))
        .filter(|more| *more > 0);
    let Some(more) = more else {
        let why = format!("the topic has {have} partitions, and can only be given more");
        return Err(refused(codes::INVALID_PARTITIONS, &why));
    };
    let assigned = topic.assignments.as_deref();
    if let Some(assigned) = assigned.filter(|assigned| assigned.len() != more) {
        let why = format!(
            "replicas are assigned for {} partitions, and {more} are added",
            assigned.len()
        );
        return Err(refused(codes::INVALID_REPLICA_ASSIGNMENT, &why));
    }
    let placements = (have as u32..).zip(assigned.unwrap_or_default());
    let placements = placements
        .map(|(partition, assigned)| Placement { partition, nodes: nodes(&assigned.broker_ids) });
    Ok(AlterTopic {
        name: topic.name.to_string(),
        partitions: topic.count.unsigned_abs(),
        placements: placements.collect(),
        ..AlterTopic::default()
    })
}
