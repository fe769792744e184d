//! ACLs move as they are. Users cannot, because Kafka does not reveal their keys.

use super::{connection, source::Source};
use crate::{error::Result, runner::finding};
use kafka_protocol::messages::DescribeAclsRequest;
use millpond_client::{
    Admin,
    messages::{AclEntry, AlterAcls},
};
use millpond_migration::Finding;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const ANY: i8 = 1;
const TOPIC: i32 = 2;
const SECURITY_DISABLED: i16 = 54;
/// Topics, groups, the cluster and transactional ids. The others concern delegation tokens.
const RESOURCES: std::ops::RangeInclusive<i32> = 2..=5;
/// From `All` to `IdempotentWrite`.
const OPERATIONS: std::ops::RangeInclusive<i32> = 2..=12;
const ACLS_PER_CHANGE: usize = 200;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Acl {
    resource: i32,
    name: String,
    pattern: i32,
    principal: String,
    host: String,
    operation: i32,
    permission: i32,
}

impl Acl {
    fn can_move(&self) -> bool {
        RESOURCES.contains(&self.resource)
            && OPERATIONS.contains(&self.operation)
            && self.principal.starts_with("User:")
    }

    fn entry(&self) -> AclEntry {
        let Self { resource, name, pattern, principal, host, operation, permission } = self.clone();
        AclEntry { resource, name, pattern, principal, host, operation, permission }
    }
}

async fn read_all(source: &Source) -> Result<BTreeSet<Acl>> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_pattern_type_filter(ANY)
        .with_operation(ANY)
        .with_permission_type(ANY)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None);
    let reply = source.call_any(&request).await?;
    if reply.error_code != SECURITY_DISABLED {
        connection::check(reply.error_code)?;
    }
    let all = reply.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| Acl {
            resource: resource.resource_type.into(),
            name: resource.resource_name.to_string(),
            pattern: resource.pattern_type.into(),
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: acl.operation.into(),
            permission: acl.permission_type.into(),
        })
    });
    Ok(all.collect())
}

/// Returns the ACLs that can move.
pub(super) async fn read(source: &Source) -> Result<BTreeSet<Acl>> {
    Ok(read_all(source).await?.into_iter().filter(Acl::can_move).collect())
}

/// Names the ACLs that are left out or reach further here, and the users that they concern.
pub(super) async fn check(source: &Source, admin: &Admin) -> Result<Vec<Finding>> {
    let (all, users) = (read_all(source).await?, admin.list_users().await?);
    let lost = all.iter().filter(|it| !it.can_move()).map(|it| {
        finding(
            &it.principal,
            format!("its ACL on {} is left out: Millpond has no such right or principal", it.name),
        )
    });
    let names = all.iter().filter_map(|it| it.principal.strip_prefix("User:"));
    let named = names.filter(|name| *name != "*").map(|name| {
        let text = if users.iter().any(|user| user.name == name) {
            "exists at Millpond, and gets Kafka's ACLs besides its rights there"
        } else {
            "Kafka does not reveal passwords: create it with `millpond user create`"
        };
        finding(format!("user {name}"), text)
    });
    let wide = all.iter().filter(|it| it.resource == TOPIC && it.name == "*");
    let wide =
        wide.map(|it| finding(&it.principal, "its ACL on all topics also covers all collections"));
    Ok(Vec::from_iter(BTreeSet::from_iter(lost.chain(named).chain(wide))))
}

/// Adds the `wanted` ACLs, and removes those that were `copied` and are not wanted any more.
pub(super) async fn impose(
    admin: &Admin,
    copied: &BTreeSet<Acl>,
    wanted: &BTreeSet<Acl>,
) -> Result {
    for some in Vec::from_iter(wanted.iter().map(Acl::entry)).chunks(ACLS_PER_CHANGE) {
        admin.alter_acls(AlterAcls { add: some.into(), remove: Vec::new() }).await?;
    }
    for some in Vec::from_iter(copied.difference(wanted).map(Acl::entry)).chunks(ACLS_PER_CHANGE) {
        admin.alter_acls(AlterAcls { add: Vec::new(), remove: some.into() }).await?;
    }
    Ok(())
}
