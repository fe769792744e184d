//! DescribeAcls, CreateAcls and DeleteAcls (KIP-11, KIP-290).
//!
//! ACLs are stored even without `--authorize`, so that they can be set up before enforcement. ACLs
//! that could never match are rejected: principals that are not users and hosts that are not IP
//! addresses.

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
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
    create_acls_request::AclCreation,
    create_acls_response::AclCreationResult,
    delete_acls_request::DeleteAclsFilter,
    delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
    describe_acls_response::{AclDescription, DescribeAclsResource},
};
use millpond_kafka::{Request, StrBytes, WireError};
use millpond_metadata::{
    catalog::{ACLS_PER_CHANGE_MAX, acl_entry},
    security::acl::{Acl, Filter, Operation, Pattern, PatternFilter, Permission, ResourceType},
};
use millpond_node::meta::Change;
use millpond_runtime::Rt;
use millpond_wire::messages::{AlterAcls, Done, Failure, Kind};
use std::{collections::BTreeSet, rc::Rc};

/// Estimated memory per ACL in a response, decoded plus encoded, in bytes.
const ACL_BYTES: usize = 1536;
/// Maximum filters per request; each is matched against all ACLs.
const FILTERS_MAX: usize = 100;
/// Filter codes: `ANY` matches every value; the pattern type `MATCH` selects all patterns that
/// apply to a name.
const ANY: i8 = 1;
const MATCH: i8 = 2;

fn forbidden() -> Refused {
    refused(codes::CLUSTER_AUTHORIZATION_FAILED, "this client is not authorized to manage ACLs")
}

/// Estimates the memory of a response, in bytes.
pub(super) fn estimate_memory(frontend: &Frontend) -> usize {
    frontend.core.catalog.borrow().acls().len() * ACL_BYTES
}

/// Handles DescribeAcls.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeAclsRequest = decoded(request)?;
    let response = DescribeAclsResponse::default();
    let filter = if frontend.may_cluster(conn, Operation::Describe) {
        filter(
            (req.resource_type_filter, req.pattern_type_filter, req.operation, req.permission_type),
            [req.resource_name_filter, req.principal_filter, req.host_filter],
        )
    } else {
        Err(forbidden())
    };
    let filter = match filter {
        Ok(filter) => filter,
        Err(refused) => return respond(request, &response.with_outcome(Err(refused))),
    };
    refresh_catalog(frontend).await;
    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    for acl in frontend.core.catalog.borrow().acls().iter().filter(|acl| filter.matches(acl)) {
        let (resource, pattern) = (acl.resource.number(), acl.pattern.number());
        // ACLs of the same resource are adjacent.
        let is_last = |last: &DescribeAclsResource| {
            (last.resource_type, &*last.resource_name, last.pattern_type)
                == (resource, acl.name.as_str(), pattern)
        };
        if !resources.last().is_some_and(is_last) {
            let next = DescribeAclsResource::default()
                .with_resource_type(resource)
                .with_resource_name(text(&acl.name));
            resources.push(next.with_pattern_type(pattern));
        }
        let entry = AclDescription::default()
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host));
        let entry = entry
            .with_operation(acl.operation.number())
            .with_permission_type(acl.permission.number());
        resources.last_mut().expect("one was added if there was none").acls.push(entry);
    }
    respond(request, &response.succeeded().with_resources(resources))
}

/// Builds a filter from the codes of resource type, pattern, operation and permission, and from
/// name, principal and host.
fn filter(
    (resource, pattern, operation, permission): (i8, i8, i8, i8),
    texts: [Option<StrBytes>; 3],
) -> Result<Filter, Refused> {
    fn part<T>(number: i8, of: impl Fn(i8) -> Option<T>) -> Result<Option<T>, Refused> {
        if number == ANY {
            return Ok(None);
        }
        of(number)
            .map(Some)
            .ok_or_else(|| refused(codes::INVALID_REQUEST, "the filter contains an unknown code"))
    }
    let [name, principal, host] = texts.map(|text| text.map(|text| text.to_string()));
    let pattern = match pattern {
        ANY => PatternFilter::Any,
        MATCH => PatternFilter::Match,
        number => {
            part(number, Pattern::of_number)?.map_or(PatternFilter::Any, PatternFilter::Exact)
        }
    };
    Ok(Filter {
        resource: part(resource, ResourceType::of_number)?,
        name,
        pattern,
        principal,
        host,
        operation: part(operation, Operation::of_number)?,
        permission: part(permission, Permission::of_number)?,
    })
}

/// Handles CreateAcls. Valid ACLs are added in chunks, and each gets its own result.
pub(super) async fn create(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: CreateAclsRequest = decoded(request)?;
    let allowed = frontend.may_cluster(conn, Operation::Alter);
    let mut results: Vec<Result<Acl, Refused>> = req
        .creations
        .iter()
        .map(|creation| if allowed { parse_creation(creation) } else { Err(forbidden()) })
        .collect();
    for some in results.chunks_mut(ACLS_PER_CHANGE_MAX) {
        let add: Vec<_> = some.iter().flatten().map(acl_entry).collect();
        if let Err(failure) = alter(frontend, AlterAcls { add, remove: Vec::new() }).await {
            let why = of_controller(&failure);
            some.iter_mut()
                .filter(|result| result.is_ok())
                .for_each(|result| *result = Err(why.clone()));
        }
    }
    let entry =
        |result: Result<Acl, Refused>| AclCreationResult::default().with_outcome(result.map(drop));
    respond(
        request,
        &CreateAclsResponse::default().with_results(results.into_iter().map(entry).collect()),
    )
}

fn parse_creation(creation: &AclCreation) -> Result<Acl, Refused> {
    fn part<T>(one: Option<T>) -> Result<T, Refused> {
        one.ok_or_else(|| {
            refused(
                codes::INVALID_REQUEST,
                "an ACL needs a specific resource type, pattern type, operation and permission",
            )
        })
    }
    let acl = Acl {
        resource: part(ResourceType::of_number(creation.resource_type))?,
        name: creation.resource_name.to_string(),
        pattern: part(Pattern::of_number(creation.resource_pattern_type))?,
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation: part(Operation::of_number(creation.operation))?,
        permission: part(Permission::of_number(creation.permission_type))?,
    };
    acl.checked().map_err(|why| refused(codes::INVALID_REQUEST, why))
}

async fn alter(frontend: &Rc<Frontend>, wanted: AlterAcls) -> Result<(), Failure> {
    if wanted.add.is_empty() && wanted.remove.is_empty() {
        return Ok(());
    }
    let alter = (Kind::AlterAcls, |_| wanted.clone());
    let done: Result<Done, Failure> =
        change(frontend, alter, (Change::Acls, |_| Done {}), CHANGE_MAX).await;
    done.map(drop)
}

/// Handles DeleteAcls, applying the filters in order.
pub(super) async fn delete(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DeleteAclsRequest = decoded(request)?;
    let allowed = frontend.may_cluster(conn, Operation::Alter);
    refresh_catalog(frontend).await;
    // Each deleted ACL is reported only for the first filter that matches it.
    let mut gone: BTreeSet<Acl> = BTreeSet::new();
    let mut results = Vec::with_capacity(req.filters.len());
    for (number, req) in req.filters.into_iter().enumerate() {
        frontend.core.rt.yield_if_needed().await;
        let result = DeleteAclsFilterResult::default();
        let done = if !allowed {
            Err(forbidden())
        } else if number >= FILTERS_MAX {
            Err(refused(codes::INVALID_REQUEST, "at most 100 filters are allowed at a time"))
        } else {
            delete_one(frontend, req, &mut gone).await
        };
        results.push(match done {
            Ok(acls) => result.succeeded().with_matching_acls(acls.iter().map(matching).collect()),
            Err(refused) => result.with_outcome(Err(refused)),
        });
    }
    respond(request, &DeleteAclsResponse::default().with_filter_results(results))
}

async fn delete_one(
    frontend: &Rc<Frontend>,
    req: DeleteAclsFilter,
    gone: &mut BTreeSet<Acl>,
) -> Result<Vec<Acl>, Refused> {
    let filter = filter(
        (req.resource_type_filter, req.pattern_type_filter, req.operation, req.permission_type),
        [req.resource_name_filter, req.principal_filter, req.host_filter],
    )?;
    let matched: Vec<Acl> = {
        let catalog = frontend.core.catalog.borrow();
        catalog
            .acls()
            .iter()
            .filter(|acl| filter.matches(acl) && !gone.contains(acl))
            .cloned()
            .collect()
    };
    for some in matched.chunks(ACLS_PER_CHANGE_MAX) {
        let wanted = AlterAcls { add: Vec::new(), remove: some.iter().map(acl_entry).collect() };
        alter(frontend, wanted).await.map_err(|failure| of_controller(&failure))?;
        gone.extend(some.iter().cloned());
    }
    Ok(matched)
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .succeeded()
        .with_resource_type(acl.resource.number())
        .with_resource_name(text(&acl.name))
        .with_pattern_type(acl.pattern.number())
        .with_principal(text(&acl.principal))
        .with_host(text(&acl.host))
        .with_operation(acl.operation.number())
        .with_permission_type(acl.permission.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_and_acls_are_read_by_their_numbers() {
        let all = filter((1, 1, 1, 1), [None, None, None]).expect("whatever there is");
        assert_eq!(all, Filter::default());
        let one =
            filter((2, 3, 4, 2), [Some(text("t")), Some(text("User:a")), None]).expect("a filter");
        assert_eq!(
            (one.resource, one.pattern),
            (Some(ResourceType::Topic), PatternFilter::Exact(Pattern::Literal))
        );
        assert_eq!(
            (one.operation, one.permission),
            (Some(Operation::Write), Some(Permission::Deny))
        );
        assert_eq!(
            filter((2, 2, 1, 1), [None, None, None]).expect("a filter").pattern,
            PatternFilter::Match
        );
        for wrong in
            [(0, 1, 1, 1), (1, 0, 1, 1), (1, 5, 1, 1), (1, 1, 99, 1), (1, 1, 1, 0), (-1, 1, 1, 1)]
        {
            assert_eq!(
                filter(wrong, [None, None, None]).expect_err("refused").0,
                codes::INVALID_REQUEST
            );
        }
        let creation = AclCreation::default()
            .with_resource_type(2)
            .with_resource_name(text("t"))
            .with_resource_pattern_type(3);
        let creation = creation
            .with_principal(text("User:a"))
            .with_host(text("*"))
            .with_operation(3)
            .with_permission_type(3);
        assert_eq!(parse_creation(&creation).map(|acl| acl.operation), Ok(Operation::Read));
        for wrong in [
            creation.clone().with_resource_type(1),
            creation.clone().with_resource_pattern_type(2),
            creation.clone().with_operation(1),
            creation.clone().with_permission_type(1),
            creation.clone().with_principal(text("a")),
        ] {
            assert_eq!(parse_creation(&wrong).expect_err("refused").0, codes::INVALID_REQUEST);
        }
    }
}
