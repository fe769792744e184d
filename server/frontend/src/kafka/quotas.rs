//! DescribeClientQuotas and AlterClientQuotas (KIP-546).
//!
//! These are the quotas of `millpond quota`: per client id, per user, per pair of both, or
//! defaults. They apply per core, where Kafka's apply per broker. IP and request time quotas are
//! not supported.

use super::{
    codes,
    controller::{CHANGE_MAX, change},
    decoded,
    outcome::{Outcome as _, Refused, of_controller, refused},
    respond, text,
};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    alter_client_quotas_request::{EntryData as AlterEntry, OpData},
    alter_client_quotas_response::{EntityData as AlteredEntity, EntryData as Altered},
    describe_client_quotas_request::ComponentData,
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
};
use millpond_kafka::{Request, WireError};
use millpond_metadata::{
    catalog::{Quota, QuotaEntity, quotas::to_wire},
    security::acl::Operation,
};
use millpond_node::meta::Change;
use millpond_wire::messages::{Done, Failure, Kind};
use std::rc::Rc;

/// Entity types and quota keys.
const CLIENT_ID: &str = "client-id";
const USER: &str = "user";
const IP: &str = "ip";
const PRODUCE: &str = "producer_byte_rate";
const FETCH: &str = "consumer_byte_rate";
/// Estimated memory per quota in a response, decoded plus encoded, in bytes.
const QUOTA_BYTES: usize = 1024;

/// Estimates the memory of a response, in bytes.
pub(super) fn estimate_memory(frontend: &Frontend) -> usize {
    frontend.core.catalog.borrow().quotas().count() * QUOTA_BYTES
}

/// Handles DescribeClientQuotas.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeClientQuotasRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::DescribeConfigs) {
        let why = refused(
            codes::CLUSTER_AUTHORIZATION_FAILED,
            "this client is not authorized to describe quotas",
        );
        return respond(
            request,
            &DescribeClientQuotasResponse::default().with_outcome(Err(why)).with_entries(None),
        );
    }
    if let Err(refused) = check_components(&req.components) {
        return respond(
            request,
            &DescribeClientQuotasResponse::default().with_outcome(Err(refused)).with_entries(None),
        );
    }
    refresh_catalog(frontend).await;
    let catalog = frontend.core.catalog.borrow();
    let found =
        catalog.quotas().filter(|(owner, _)| matches_filter(&req.components, req.strict, owner));
    let entries = found.map(|(owner, quota)| {
        let entity = parts(owner).map(|(kind, name)| {
            let name = (!name.is_empty()).then(|| text(name));
            EntityData::default().with_entity_type(text(kind)).with_entity_name(name)
        });
        EntryData::default().with_entity(entity.collect()).with_values(values(quota))
    });
    respond(
        request,
        &DescribeClientQuotasResponse::default().succeeded().with_entries(Some(entries.collect())),
    )
}

/// Returns the entity types and names of a quota; an empty name is the default entity.
fn parts(owner: &QuotaEntity) -> impl Iterator<Item = (&'static str, &str)> {
    let user = owner.user.as_deref().map(|user| (USER, user));
    user.into_iter().chain(owner.client.as_deref().map(|client| (CLIENT_ID, client)))
}

/// How the name of a user or a client id is matched.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Validates a filter as Kafka does. IP filters are accepted but match nothing.
fn check_components(components: &[ComponentData]) -> Result<(), Refused> {
    let invalid = |why: &str| Err(refused(codes::INVALID_REQUEST, why));
    for (number, component) in components.iter().enumerate() {
        let (kind, name) = (&*component.entity_type, component._match.is_some());
        if kind.is_empty() {
            return invalid("a filter component has no entity type");
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err(refused(
                codes::UNSUPPORTED_VERSION,
                &format!("unsupported entity type {kind}"),
            ));
        }
        if components[..number].iter().any(|before| *before.entity_type == *kind) {
            return invalid("duplicate entity type in the filter");
        }
        if !matches!((component.match_type, name), (EXACT, true) | (DEFAULT | ANY, false)) {
            return invalid(
                "an exact match requires a name, and other match types must not have one",
            );
        }
    }
    Ok(())
}

/// Whether a quota's entity matches all components and, if `strict`, has no others.
fn matches_filter(components: &[ComponentData], strict: bool, owner: &QuotaEntity) -> bool {
    let fits = |component: &ComponentData| {
        parts(owner).filter(|(kind, _)| *kind == &*component.entity_type).any(|(_, name)| {
            match component.match_type {
                EXACT => !name.is_empty() && component._match.as_deref() == Some(name),
                DEFAULT => name.is_empty(),
                _ => true,
            }
        })
    };
    components.iter().all(fits) && !(strict && components.len() != parts(owner).count())
}

/// Parses the entity of an entry.
fn parse_entity(entry: &AlterEntry) -> Result<QuotaEntity, &'static str> {
    let mut owner = QuotaEntity { user: None, client: None };
    for entity in &entry.entity {
        let kept = match &*entity.entity_type {
            USER => &mut owner.user,
            CLIENT_ID => &mut owner.client,
            _ => return Err("only users and client ids can have quotas"),
        };
        // A null name is the default entity; an empty name is invalid.
        if entity.entity_name.as_deref() == Some("")
            || kept.replace(entity.entity_name.as_deref().unwrap_or_default().to_owned()).is_some()
        {
            return Err(
                "a quota entity has at most one user and one client id, with non-empty names",
            );
        }
    }
    if entry.entity.is_empty() {
        Err("a quota entity needs a user, a client id, or both")
    } else {
        Ok(owner)
    }
}

fn values(quota: Quota) -> Vec<ValueData> {
    let value = |key: &str, rate: u64| {
        (rate > 0).then(|| ValueData::default().with_key(text(key)).with_value(rate as f64))
    };
    [value(PRODUCE, quota.produce_bytes_per_s), value(FETCH, quota.fetch_bytes_per_s)]
        .into_iter()
        .flatten()
        .collect()
}

/// Handles AlterClientQuotas, applying entries in order with one result each.
pub(super) async fn alter(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AlterClientQuotasRequest = decoded(request)?;
    let may = frontend.may_cluster(conn, Operation::AlterConfigs);
    refresh_catalog(frontend).await;
    let mut entries = Vec::with_capacity(req.entries.len());
    for entry in req.entries {
        let done = if may {
            alter_one(frontend, &entry, req.validate_only).await
        } else {
            Err(refused(
                codes::CLUSTER_AUTHORIZATION_FAILED,
                "this client is not authorized to alter quotas",
            ))
        };
        let entity = entry.entity.into_iter().map(|e| {
            AlteredEntity::default().with_entity_type(e.entity_type).with_entity_name(e.entity_name)
        });
        entries.push(Altered::default().with_entity(entity.collect()).with_outcome(done));
    }
    respond(request, &AlterClientQuotasResponse::default().with_entries(entries))
}

async fn alter_one(
    frontend: &Rc<Frontend>,
    entry: &AlterEntry,
    dry_run: bool,
) -> Result<(), Refused> {
    let refuse = |why: &str| refused(codes::INVALID_REQUEST, why);
    let owner = parse_entity(entry).map_err(refuse)?;
    let there = frontend.core.catalog.borrow().quota(&owner);
    let quota = entry.ops.iter().try_fold(there, apply_op).map_err(refuse)?;
    if dry_run {
        return Ok(());
    }
    let wanted = to_wire(&owner, quota);
    let alter = (Kind::AlterQuota, |_| wanted.clone());
    let done: Result<Done, Failure> =
        change(frontend, alter, (Change::Quota, |_| Done {}), CHANGE_MAX).await;
    done.map(drop).map_err(|failure| of_controller(&failure))
}

/// Applies one operation to a quota. Rates below one byte per second are rejected, since they would
/// block all traffic.
fn apply_op(quota: Quota, op: &OpData) -> Result<Quota, &'static str> {
    let rate = match op {
        OpData { remove: true, .. } => 0,
        OpData { value, .. } if *value >= 1.0 && value.is_finite() && value.fract() == 0.0 => {
            *value as u64
        }
        _ => return Err("a rate is a whole number of bytes per second, at least 1"),
    };
    match &*op.key {
        PRODUCE => Ok(Quota { produce_bytes_per_s: rate, ..quota }),
        FETCH => Ok(Quota { fetch_bytes_per_s: rate, ..quota }),
        // Removing an unsupported key is a no-op.
        _ if op.remove => Ok(quota),
        _ => Err("the quotas are producer_byte_rate and consumer_byte_rate"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::alter_client_quotas_request::EntityData as Entity;

    fn component(kind: &str, match_type: i8, name: Option<&str>) -> ComponentData {
        ComponentData::default()
            .with_entity_type(text(kind))
            .with_match_type(match_type)
            .with_match(name.map(text))
    }

    #[test]
    fn filters_match_quota_entities() {
        let [one, two, default] = ["one", "two", ""].map(QuotaEntity::client);
        let with_user = QuotaEntity { user: Some("ann".into()), ..one.clone() };
        let exact = [component(CLIENT_ID, 0, Some("one"))];
        assert!(
            matches_filter(&exact, true, &one)
                && !matches_filter(&exact, false, &two)
                && !matches_filter(&exact, false, &default)
        );
        assert!(
            matches_filter(&exact, false, &with_user) && !matches_filter(&exact, true, &with_user),
            "a strict filter rejects the extra user component"
        );
        let any_default = [component(CLIENT_ID, 1, None)];
        assert!(
            matches_filter(&any_default, true, &default)
                && !matches_filter(&any_default, false, &one)
        );
        let any = [component(CLIENT_ID, 2, None)];
        assert!(matches_filter(&any, true, &default) && matches_filter(&any, true, &one));
        assert!(
            matches_filter(&[], false, &one) && !matches_filter(&[], true, &one),
            "an empty strict filter matches nothing"
        );
        assert!(
            !matches_filter(&[component(USER, 2, None)], false, &one)
                && matches_filter(&[component(USER, 2, None)], false, &with_user)
        );
        let both = [component(CLIENT_ID, 2, None), component(USER, 0, Some("ann"))];
        assert!(!matches_filter(&both, false, &one) && matches_filter(&both, true, &with_user));
        assert!(!matches_filter(&[component("ip", 2, None)], false, &with_user));
    }

    #[test]
    fn quota_entities_are_validated() {
        let entity = |kind: &str, name: Option<&str>| {
            Entity::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
        };
        let of = |entity: Vec<Entity>| parse_entity(&AlterEntry::default().with_entity(entity));
        assert_eq!(
            of(vec![entity(USER, Some("ann"))]),
            Ok(QuotaEntity { user: Some("ann".into()), client: None })
        );
        assert_eq!(
            of(vec![entity(CLIENT_ID, None), entity(USER, None)]),
            Ok(QuotaEntity { user: Some("".into()), client: Some("".into()) })
        );
        let wrong = [
            vec![],
            vec![entity("ip", None)],
            vec![entity(USER, Some(""))],
            vec![entity(USER, Some("a")), entity(USER, None)],
        ];
        wrong.into_iter().for_each(|entities| assert!(of(entities).is_err()));
    }

    #[test]
    fn a_quota_is_changed_key_by_key() {
        let op = |key: &str, value: f64, remove| {
            OpData::default().with_key(text(key)).with_value(value).with_remove(remove)
        };
        let quota = apply_op(Quota::default(), &op(PRODUCE, 1024.0, false)).expect("a rate");
        assert_eq!(quota, Quota { produce_bytes_per_s: 1024, fetch_bytes_per_s: 0 });
        let both = apply_op(quota, &op(FETCH, 7.0, false)).expect("a rate");
        assert_eq!(
            apply_op(both, &op(PRODUCE, 0.0, true)),
            Ok(Quota { produce_bytes_per_s: 0, fetch_bytes_per_s: 7 })
        );
        for wrong in [
            op(FETCH, 7.9, false),
            op(PRODUCE, 0.0, false),
            op(PRODUCE, -1.0, false),
            op(PRODUCE, f64::NAN, false),
            op(PRODUCE, f64::INFINITY, false),
        ] {
            assert!(apply_op(quota, &wrong).is_err());
        }
        assert!(apply_op(quota, &op("request_percentage", 50.0, false)).is_err());
    }
}
