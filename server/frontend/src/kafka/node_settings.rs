//! Node settings under Kafka's broker config names: startup options and fixed values, all
//! read-only.
//!
//! Kafka settings without an equivalent are omitted.

use super::described::{Described, Type, default_of, type_of};
use crate::{Frontend, conn::Conn, sasl::SaslMechanism};
use millpond_coordinator::{self, consumer, transactions};
use millpond_metadata::catalog::{OFFSETS, PARTITIONS_DEFAULT, settings::SPECS};
use millpond_resources::plan::FETCH_BYTES_MAX;

/// Topic settings without a broker equivalent.
const OF_TOPICS: [&str; 7] = [
    "documents.format",
    "documents.history.ms",
    "follower.replication.throttled.replicas",
    "leader.replication.throttled.replicas",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
];

/// All settings of this node, by name.
pub(super) fn all(frontend: &Frontend, conn: &Conn) -> Vec<Described> {
    let of_topics = SPECS.iter().filter(|spec| !OF_TOPICS.contains(&spec.name)).map(|spec| {
        let default = Some(spec.default.to_owned());
        Described::of_node(default_of(spec.name), type_of(spec), default.clone(), default)
            .documented(spec.help)
    });
    let mut all: Vec<Described> =
        of_topics.chain(started_with(frontend, conn)).chain(fixed(frontend)).collect();
    all.sort_by_key(|setting| setting.name);
    all
}

/// Returns the settings that come from `millpond serve` options.
fn started_with(frontend: &Frontend, conn: &Conn) -> Vec<Described> {
    let (config, me) = (&frontend.core.config, frontend.core.identity.node_id.to_string());
    let protocol = match (config.tls, config.authenticate) {
        (false, false) => "PLAINTEXT",
        (true, false) => "SSL",
        (false, true) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    };
    let listener = |host: &str| format!("{protocol}://{host}:{}", frontend.port);
    let mechanisms: Vec<&str> = if config.authenticate {
        SaslMechanism::all(conn.transport_security.get()).map(SaslMechanism::name).collect()
    } else {
        Vec::new()
    };
    let data = config.data.display().to_string();
    let set = |name, kind, value: String| Described::of_node(name, kind, Some(value), None);
    let or_default = |name, kind, value: String, default: &str| {
        Described::of_node(name, kind, Some(value), Some(default.to_owned()))
    };
    let replication = frontend.core.catalog.borrow().replication_default();
    vec![
        set("advertised.listeners", Type::String, listener(&config.advertise)),
        or_default(
            "auto.create.topics.enable",
            Type::Boolean,
            config.topics.auto_create.to_string(),
            "true",
        ),
        set("broker.id", Type::Int, me.clone()),
        Described::of_node(
            "broker.rack",
            Type::String,
            Some(config.rack.clone()).filter(|rack| !rack.is_empty()),
            None,
        ),
        or_default(
            "default.replication.factor",
            Type::Int,
            config.topics.replication.map_or(replication, |set| set as usize).to_string(),
            &replication.to_string(),
        ),
        set("listeners", Type::String, listener(&config.listen.ip().to_string())),
        set("log.dir", Type::String, data.clone()),
        set("log.dirs", Type::String, data),
        set("node.id", Type::Int, me),
        or_default(
            "num.partitions",
            Type::Int,
            config.topics.partitions.to_string(),
            &PARTITIONS_DEFAULT.to_string(),
        ),
        or_default("sasl.enabled.mechanisms", Type::List, mechanisms.join(","), ""),
    ]
}

/// Returns the settings that are not configurable.
fn fixed(frontend: &Frontend) -> Vec<Described> {
    let offsets = frontend.core.catalog.borrow().topic(OFFSETS).map_or((0, 0), |topic| {
        (
            topic.public_partitions().len(),
            topic.partitions.first().map_or(0, |partition| partition.nodes().len()),
        )
    });
    let number = |name, kind, value: u64| {
        let value = Some(value.to_string());
        Described::of_node(name, kind, value.clone(), value)
    };
    vec![
        Described::of_node(
            "delete.topic.enable",
            Type::Boolean,
            Some("true".into()),
            Some("true".into()),
        ),
        number("fetch.max.bytes", Type::Int, FETCH_BYTES_MAX as u64),
        number("group.consumer.heartbeat.interval.ms", Type::Int, consumer::HEARTBEAT_MS.into()),
        number("group.consumer.session.timeout.ms", Type::Int, consumer::SESSION_MS),
        number(
            "group.max.session.timeout.ms",
            Type::Int,
            millpond_coordinator::SESSION_MS_MAX.into(),
        ),
        number("group.max.size", Type::Int, millpond_coordinator::MEMBERS_PER_GROUP_MAX as u64),
        number(
            "group.min.session.timeout.ms",
            Type::Int,
            millpond_coordinator::SESSION_MS_MIN.into(),
        ),
        number("offsets.topic.num.partitions", Type::Int, offsets.0 as u64),
        number("offsets.topic.replication.factor", Type::Int, offsets.1 as u64),
        number("socket.request.max.bytes", Type::Int, frontend.frame_bytes_max as u64),
        number("transaction.max.timeout.ms", Type::Int, transactions::TIMEOUT_MS_MAX.into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn defaults_of_topics_have_names_of_their_own() {
        let of_brokers = SPECS.iter().filter(|spec| !OF_TOPICS.contains(&spec.name));
        let names: Vec<&str> = of_brokers.map(|spec| default_of(spec.name)).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        assert!(OF_TOPICS.iter().all(|name| SPECS.iter().any(|spec| spec.name == *name)));
    }
}
