//! Settings of topics and nodes: DescribeConfigs, ListConfigResources, IncrementalAlterConfigs and
//! AlterConfigs; and DeleteRecords and DescribeCluster.
//!
//! Config requests first catch up on metadata, so any node sees all earlier changes: admin tools
//! send consecutive requests to different nodes.
//!
//! Topics have the settings of [`millpond_metadata::catalog::settings`], nodes those of
//! [`super::node_settings`], which cannot be changed by requests.

use super::{
    codes,
    controller::alter_topic,
    decoded,
    described::{DEFAULT, Described, Type, source_of, type_of},
    limits::ResponseBudget,
    metadata::{brokers, cluster_operations, controller},
    node_settings,
    outcome::{Outcome as _, Refused, of_controller, refused},
    respond, text,
};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, BrokerId, DeleteRecordsRequest,
    DeleteRecordsResponse, DescribeClusterResponse, DescribeConfigsRequest,
    DescribeConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse,
    alter_configs_response::AlterConfigsResourceResponse as Altered,
    create_topics_response::CreatableTopicConfigs,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
    describe_cluster_response::DescribeClusterBroker,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
    incremental_alter_configs_response::AlterConfigsResourceResponse,
    list_config_resources_response::ConfigResource,
};
use millpond_kafka::{Request, StrBytes, WireError};
use millpond_metadata::{
    catalog::{
        TopicSettings,
        settings::{SPECS, Spec},
    },
    security::acl::{Operation, ResourceType},
};
use millpond_runtime::Rt;
use millpond_wire::messages::{AlterTopic, DeleteRecords, Setting};
use std::{collections::BTreeSet, rc::Rc, time::Duration};

/// Config resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const RESET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Timeout for changing settings.
const ALTER_MAX: Duration = Duration::from_secs(2);

fn topic_settings(frontend: &Frontend, topic: &str) -> Result<TopicSettings, Refused> {
    millpond_metadata::catalog::names::check(topic)
        .map_err(|error| of_controller(&error.failure()))?;
    let catalog = frontend.core.catalog.borrow();
    let found = catalog.topic(topic).map(|topic| topic.settings.clone());
    found.ok_or_else(|| refused(codes::UNKNOWN_TOPIC_OR_PARTITION, "there is no such topic"))
}

/// Estimated memory per described setting, including all its strings, in bytes.
pub(super) const SETTING_BYTES: usize = 640;

/// Estimates the memory of a response, in bytes. Nodes have about as many settings as topics.
pub(super) fn estimate_memory(request: &Request) -> usize {
    let resources = decoded::<DescribeConfigsRequest>(request).map_or(0, |req| req.resources.len());
    resources * SPECS.len() * SETTING_BYTES
}

/// Handles DescribeConfigs for topics and this node.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeConfigsRequest = decoded(request)?;
    refresh_catalog(frontend).await;
    let mut results = Vec::with_capacity(req.resources.len());
    let mut budget = ResponseBudget::of(frontend);
    for resource in req.resources {
        frontend.core.rt.yield_if_needed().await;
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let all = match authorization_error(frontend, conn, Operation::DescribeConfigs, kind, name)
        {
            Some(code) => Err(refused(
                code,
                "this client is not authorized to describe the settings of this resource",
            )),
            None => settings_of(frontend, conn, kind, name),
        };
        let keys = resource.configuration_keys;
        let is_wanted = |setting: &Described| {
            keys.as_ref()
                .is_none_or(|keys| keys.is_empty() || keys.iter().any(|key| **key == *setting.name))
        };
        let described = all.and_then(|all| {
            let described: Vec<Described> = all.into_iter().filter(is_wanted).collect();
            if budget.take(described.len() * SETTING_BYTES) {
                return Ok(described);
            }
            let why = "the response would be too large: describe fewer resources per request";
            Err(refused(codes::INVALID_REQUEST, why))
        });
        let result = DescribeConfigsResult::default()
            .with_resource_type(kind)
            .with_resource_name(name.clone());
        results.push(match described {
            Err(refused) => result.with_outcome(Err(refused)),
            Ok(described) => {
                let encode = |setting| {
                    config_entry(
                        request.header.version,
                        kind,
                        req.include_synonyms,
                        req.include_documentation,
                        setting,
                    )
                };
                result.succeeded().with_configs(described.iter().map(encode).collect())
            }
        });
    }
    respond(request, &DescribeConfigsResponse::default().with_results(results))
}

fn settings_of(
    frontend: &Frontend,
    conn: &Conn,
    kind: i8,
    name: &str,
) -> Result<Vec<Described>, Refused> {
    match kind {
        TOPIC => Ok(topic_settings(frontend, name)?
            .to_wire()
            .iter()
            .filter_map(Described::of_topic)
            .collect()),
        // There are no cluster-wide broker defaults.
        BROKER if name.is_empty() => Ok(Vec::new()),
        BROKER => {
            check_node(frontend, name)?;
            Ok(node_settings::all(frontend, conn))
        }
        _ => Err(refused(codes::INVALID_REQUEST, "only topics and brokers have settings")),
    }
}

/// Checks that a broker is this node.
fn check_node(frontend: &Frontend, name: &str) -> Result<(), Refused> {
    let me = frontend.core.identity.node_id;
    if name.parse() == Ok(me) {
        return Ok(());
    }
    Err(refused(
        codes::INVALID_REQUEST,
        &format!("this is broker {me}: ask the broker itself for its settings"),
    ))
}

/// A setting of a topic that was created just now.
pub(super) fn of_created(setting: &Setting) -> CreatableTopicConfigs {
    let created = CreatableTopicConfigs::default()
        .with_name(text(&setting.name))
        .with_value(Some(text(&setting.value)));
    created.with_config_source(source_of(setting))
}

/// Returns the error code if the client is not authorized for an operation on a resource's
/// settings.
fn authorization_error(
    frontend: &Frontend,
    conn: &Conn,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Option<i16> {
    if kind == TOPIC {
        (!frontend.may(conn, operation, ResourceType::Topic, name))
            .then_some(codes::TOPIC_AUTHORIZATION_FAILED)
    } else {
        (!frontend.may_cluster(conn, operation)).then_some(codes::CLUSTER_AUTHORIZATION_FAILED)
    }
}

fn config_entry(
    version: i16,
    kind: i8,
    synonyms: bool,
    documented: bool,
    setting: &Described,
) -> DescribeConfigsResourceResult {
    let value = |value: &String| text(value);
    let described = DescribeConfigsResourceResult::default()
        .with_name(text(setting.name))
        .with_value(setting.value.as_ref().map(value))
        .with_config_source(setting.source)
        .with_read_only(kind == BROKER);
    let synonym = |name: &str, value: &String, source| {
        DescribeConfigsSynonym::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
            .with_source(source)
    };
    let own = setting
        .value
        .as_ref()
        .filter(|_| setting.source != DEFAULT)
        .map(|value| synonym(setting.name, value, setting.source));
    let default = setting.default.as_ref().map(|(name, value)| synonym(name, value, DEFAULT));
    let described = if synonyms {
        described.with_synonyms(own.into_iter().chain(default).collect())
    } else {
        described
    };
    if version < 3 {
        return described;
    }
    described
        .with_config_type(setting.kind as i8)
        .with_documentation(documented.then(|| text(setting.help)))
}

/// Handles ListConfigResources: topics and brokers.
pub(super) async fn list(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    /// Kinds of resource that Kafka knows: topics, brokers, their loggers, metrics of clients,
    /// groups.
    const KINDS: [i8; 5] = [TOPIC, BROKER, 8, 16, 32];
    let req: ListConfigResourcesRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::DescribeConfigs) {
        let refused = ListConfigResourcesResponse::default()
            .with_error_code(codes::CLUSTER_AUTHORIZATION_FAILED);
        return respond(request, &refused);
    }
    if req.resource_types.iter().any(|kind| !KINDS.contains(kind)) {
        return respond(
            request,
            &ListConfigResourcesResponse::default().with_error_code(codes::UNSUPPORTED_VERSION),
        );
    }
    refresh_catalog(frontend).await;
    // Version 0 lists only client metrics resources, of which there are none.
    let is_requested = |kind: i8| {
        request.header.version > 0
            && (req.resource_types.is_empty() || req.resource_types.contains(&kind))
    };
    let resource = |kind: i8, name: &str| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(text(name))
    };
    let mut all = Vec::new();
    if is_requested(TOPIC) {
        all.extend(
            frontend.core.catalog.borrow().topics().map(|topic| resource(TOPIC, &topic.name)),
        );
    }
    if is_requested(BROKER) {
        all.extend(
            brokers(frontend).iter().map(|broker| resource(BROKER, &broker.node_id.to_string())),
        );
    }
    respond(request, &ListConfigResourcesResponse::default().with_config_resources(all))
}

/// One operation on a setting.
struct Change {
    name: String,
    operation: i8,
    value: Option<String>,
}

impl Change {
    fn new(name: &StrBytes, operation: i8, value: Option<&StrBytes>) -> Self {
        Self { name: name.to_string(), operation, value: value.map(ToString::to_string) }
    }
}

/// Returns the resources that appear more than once in a request. As in Kafka, they are rejected.
fn repeated<'a>(resources: impl Iterator<Item = (i8, &'a StrBytes)>) -> BTreeSet<(i8, StrBytes)> {
    let mut seen = BTreeSet::new();
    resources
        .filter(|resource| !seen.insert(*resource))
        .map(|(kind, name)| (kind, name.clone()))
        .collect()
}

/// Handles IncrementalAlterConfigs.
pub(super) async fn alter(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: IncrementalAlterConfigsRequest = decoded(request)?;
    refresh_catalog(frontend).await;
    let repeated = repeated(req.resources.iter().map(|r| (r.resource_type, &r.resource_name)));
    let mut responses = Vec::with_capacity(req.resources.len());
    for resource in req.resources {
        let id = (resource.resource_type, resource.resource_name);
        let changes = resource
            .configs
            .iter()
            .map(|c| Change::new(&c.name, c.config_operation, c.value.as_ref()))
            .collect();
        let done = if repeated.contains(&id) {
            Err(named_twice())
        } else {
            alter_one(frontend, conn, &id, changes, req.validate_only).await
        };
        let response = AlterConfigsResourceResponse::default()
            .with_resource_type(id.0)
            .with_resource_name(id.1);
        responses.push(response.with_outcome(done));
    }
    respond(request, &IncrementalAlterConfigsResponse::default().with_responses(responses))
}

/// Handles AlterConfigs: omitted settings revert to their defaults.
pub(super) async fn alter_all(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AlterConfigsRequest = decoded(request)?;
    refresh_catalog(frontend).await;
    let repeated = repeated(req.resources.iter().map(|r| (r.resource_type, &r.resource_name)));
    let mut responses = Vec::with_capacity(req.resources.len());
    for resource in req.resources {
        let id = (resource.resource_type, resource.resource_name);
        let mut changes: Vec<_> =
            resource.configs.iter().map(|c| Change::new(&c.name, SET, c.value.as_ref())).collect();
        if let (TOPIC, Ok(settings)) = (id.0, topic_settings(frontend, &id.1)) {
            let others = settings
                .overrides()
                .map(|(name, _)| name)
                .filter(|name| changes.iter().all(|given| given.name != *name));
            let others: Vec<_> = others
                .map(|name| Change { name: name.to_owned(), operation: RESET, value: None })
                .collect();
            changes.extend(others);
        }
        let done = if repeated.contains(&id) {
            Err(named_twice())
        } else {
            alter_one(frontend, conn, &id, changes, req.validate_only).await
        };
        responses.push(
            Altered::default().with_resource_type(id.0).with_resource_name(id.1).with_outcome(done),
        );
    }
    respond(request, &AlterConfigsResponse::default().with_responses(responses))
}

fn named_twice() -> Refused {
    refused(codes::INVALID_REQUEST, "the request names this resource more than once")
}

async fn alter_one(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    (kind, name): &(i8, StrBytes),
    changes: Vec<Change>,
    dry_run: bool,
) -> Result<(), Refused> {
    if let Some(code) = authorization_error(frontend, conn, Operation::AlterConfigs, *kind, name) {
        return Err(refused(
            code,
            "this client is not authorized to alter the settings of this resource",
        ));
    }
    if changes.iter().map(|change| &change.name).collect::<BTreeSet<_>>().len() < changes.len() {
        return Err(refused(codes::INVALID_REQUEST, "a setting is changed twice in one request"));
    }
    if let Some(change) =
        changes.iter().find(|change| change.operation != RESET && change.value.is_none())
    {
        return Err(refused(
            codes::INVALID_REQUEST,
            &format!("{} has no value: delete it to have its default", change.name),
        ));
    }
    // Deleting an unknown setting is a no-op: Kafka's tools delete reassignment throttles that were
    // never set.
    let is_noop = |change: &Change| {
        change.operation == RESET && (*kind != TOPIC || find(&change.name).is_none())
    };
    let changes: Vec<_> = changes.into_iter().filter(|change| !is_noop(change)).collect();
    match *kind {
        TOPIC => {}
        BROKER => return alter_node(frontend, name, &changes),
        _ => {
            return Err(refused(
                codes::INVALID_REQUEST,
                "only topics have settings that can be changed",
            ));
        }
    }
    let now = topic_settings(frontend, name)?;
    let settings =
        changes.into_iter().map(|change| changed(&now, change)).collect::<Result<_, _>>()?;
    let request = AlterTopic { name: name.to_string(), settings, ..AlterTopic::default() };
    if dry_run {
        return check(frontend, &request);
    }
    alter_topic(frontend, request, ALTER_MAX).await.map_err(|failure| of_controller(&failure))
}

/// Validates a topic change against the local catalog.
pub(super) fn check(frontend: &Frontend, request: &AlterTopic) -> Result<(), Refused> {
    let catalog = frontend.core.catalog.borrow();
    catalog
        .plan_alter(request, catalog.log_dirs(frontend.core.identity.log_dirs))
        .map(drop)
        .map_err(|error| of_controller(&error.failure()))
}

fn find(name: &str) -> Option<&'static Spec> {
    SPECS.iter().find(|spec| spec.name == name)
}

/// Rejects any change, because node settings are read-only at runtime.
fn alter_node(frontend: &Frontend, name: &str, changes: &[Change]) -> Result<(), Refused> {
    if !name.is_empty() {
        check_node(frontend, name)?;
    }
    let Some(change) = changes.first() else { return Ok(()) };
    let why = format!(
        "{} cannot be changed while a broker runs: see the options of `millpond serve`, and \
         restart it with others",
        change.name
    );
    Err(refused(codes::INVALID_REQUEST, &why))
}

/// Returns the setting that results from a change.
fn changed(
    now: &TopicSettings,
    Change { name, operation, value }: Change,
) -> Result<Setting, Refused> {
    let value = value.unwrap_or_default();
    let is_list = find(&name).is_none_or(|spec| type_of(spec) == Type::List);
    if [APPEND, SUBTRACT].contains(&operation) && !is_list {
        return Err(refused(
            codes::INVALID_CONFIG,
            &format!("{name} is not a list: it can only be set or deleted"),
        ));
    }
    let words: Vec<&str> =
        value.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    let had = now.value(&name).unwrap_or_default().split(',').filter(|word| !word.is_empty());
    let value = match operation {
        SET => value,
        RESET => return Ok(Setting { name, ..Setting::default() }),
        APPEND => had
            .filter(|word| !words.contains(word))
            .chain(words.iter().copied())
            .collect::<Vec<_>>()
            .join(","),
        SUBTRACT => had.filter(|word| !words.contains(word)).collect::<Vec<_>>().join(","),
        _ => {
            return Err(refused(
                codes::INVALID_REQUEST,
                "unknown config operation: expected set, delete, append or subtract",
            ));
        }
    };
    setting(&name, value)
}

/// Builds a setting. An empty value is rejected unless it is the default, because the catalog,
/// unlike Kafka, treats it as a reset.
pub(super) fn setting(name: &str, value: String) -> Result<Setting, Refused> {
    if value.is_empty() && find(name).is_some_and(|spec| !spec.default.is_empty()) {
        return Err(refused(
            codes::INVALID_CONFIG,
            &format!("{name} has an empty value: leave it out, or delete it, to have its default"),
        ));
    }
    Ok(Setting { name: name.to_owned(), value, ..Setting::default() })
}
/// Deletes the oldest records of partitions.
pub(super) async fn delete_records(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DeleteRecordsRequest = decoded(request)?;
    let mut topics = Vec::with_capacity(req.topics.len());
    for topic in req.topics {
        let may = frontend.may(conn, Operation::Delete, ResourceType::Topic, &topic.name);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for p in topic.partitions {
            let result = DeleteRecordsPartitionResult::default()
                .with_partition_index(p.partition_index)
                .with_low_watermark(-1);
            if !may {
                partitions.push(result.with_error_code(codes::TOPIC_AUTHORIZATION_FAILED));
                continue;
            }
            partitions.push(
                match delete_before(frontend, &topic.name, p.partition_index, p.offset).await {
                    Ok(start) => result.with_low_watermark(start as i64),
                    Err(code) => result.with_error_code(code),
                },
            );
        }
        topics.push(
            DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions),
        );
    }
    respond(request, &DeleteRecordsResponse::default().with_topics(topics))
}

/// Deletes a partition's records before `offset`, or all of them for -1. Returns the new log start
/// offset.
async fn delete_before(
    frontend: &Rc<Frontend>,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<u64, i16> {
    let partition = u32::try_from(partition).map_err(|_| codes::UNKNOWN_TOPIC_OR_PARTITION)?;
    if frontend.core.catalog.borrow().topic(topic).is_some_and(|topic| !topic.settings.delete) {
        // A compact-only topic must keep the last value of each key.
        return Err(codes::POLICY_VIOLATION);
    }
    let topic_id = frontend.core.catalog.borrow().topic(topic).map(|topic| topic.topic_id);
    let before = match u64::try_from(offset) {
        Ok(before) => before,
        Err(_) if offset == -1 => {
            let bounds = frontend.core.bounds_of(&[(topic, partition)]).await.pop();
            bounds
                .ok_or(codes::UNKNOWN_TOPIC_OR_PARTITION)?
                .map_err(|error| codes::of_node(&error))?
                .end
        }
        Err(_) => return Err(codes::OFFSET_OUT_OF_RANGE),
    };
    let request = DeleteRecords { topic: topic.to_owned(), partition, before, topic_id };
    let trimmed = frontend.core.trim(request).await;
    trimmed.map(|start| start.0).map_err(|error| codes::of_node(&error))
}

/// Handles DescribeCluster, listing nodes as brokers.
pub(super) fn cluster(
    frontend: &Frontend,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    const BROKERS: i8 = 1;
    let req: kafka_protocol::messages::DescribeClusterRequest = decoded(request)?;
    let response = DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(frontend.core.identity.cluster()))
        .with_cluster_authorized_operations(cluster_operations(
            frontend,
            conn,
            req.include_cluster_authorized_operations,
        ));
    if req.endpoint_type != BROKERS {
        const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;
        let why = refused(UNSUPPORTED_ENDPOINT_TYPE, "every node is a broker");
        return respond(request, &response.with_outcome(Err(why)));
    }
    let broker = |b: millpond_kafka::metadata::Broker| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(b.node_id))
            .with_host(b.host)
            .with_port(b.port)
            .with_rack(b.rack)
    };
    let all = brokers(frontend).into_iter().map(broker).collect();
    respond(
        request,
        &response.succeeded().with_controller_id(BrokerId(controller(frontend))).with_brokers(all),
    )
}
