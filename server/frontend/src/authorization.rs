//! ACL checks (`--authorize`), which every handler makes before it acts or reveals anything.
//!
//! Kafka handlers make their own checks; [`check`] covers native requests. Requests between nodes
//! are not checked, because a node authorizes a client's request before forwarding it.

use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use millpond_coordinator::classic::Refused;
use millpond_metadata::{
    catalog::META,
    security::acl::{CLUSTER, Operation, ResourceType},
};
use millpond_runtime::{Rt, rt::TransportSecurity};
use millpond_wire::messages::{
    AlterTopic, Code, CommitOffsets, CreateTopic, DeleteGroup, DeleteRecords, DeleteTopic,
    DescribeGroup, Failure, Fetch, FetchOffsets, GroupHeartbeat, Kind, ListOffsets,
};
use prost::Message;
use std::collections::BTreeSet;

impl<R: Rt> Frontend<R> {
    /// Whether the client may perform an operation on a resource.
    pub(crate) fn may(
        &self,
        conn: &Conn<R>,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        (resource != ResourceType::Topic || !is_secret(conn, operation, name))
            && self.decide(conn, |principal, host| {
                self.core.catalog.borrow().acls().allows(principal, host, operation, resource, name)
            })
    }

    /// Whether the client may perform an operation on the cluster.
    pub(crate) fn may_cluster(&self, conn: &Conn<R>, operation: Operation) -> bool {
        self.may(conn, operation, ResourceType::Cluster, CLUSTER)
    }

    /// Whether the client may perform an operation on at least one resource of this type.
    pub(crate) fn may_some(
        &self,
        conn: &Conn<R>,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        self.decide(conn, |principal, host| {
            self.core.catalog.borrow().acls().allows_some(principal, host, operation, resource)
        })
    }

    /// Whether the client may obtain a producer id, for which write access to any topic suffices
    /// (KIP-679).
    pub(crate) fn may_write_somewhere(&self, conn: &Conn<R>) -> bool {
        self.may_cluster(conn, Operation::IdempotentWrite)
            || self.may_some(conn, Operation::Write, ResourceType::Topic)
    }

    /// The operations that the client may perform on a resource: the bit of each
    /// [`Operation::number`] is set, as responses with authorized operations have them (KIP-430).
    /// Without `--authorize` these are all that apply to the resource.
    pub(crate) fn authorized_operations(
        &self,
        conn: &Conn<R>,
        resource: ResourceType,
        name: &str,
    ) -> i32 {
        let allowed = resource
            .operations()
            .iter()
            .filter(|operation| self.may(conn, **operation, resource, name));
        allowed.fold(0, |bits, operation| bits | 1 << operation.number())
    }

    /// Whether the client may create this topic.
    pub(crate) fn may_create(&self, conn: &Conn<R>, topic: &str) -> bool {
        self.may_cluster(conn, Operation::Create)
            || self.may(conn, Operation::Create, ResourceType::Topic, topic)
    }

    fn decide(&self, conn: &Conn<R>, allows: impl FnOnce(&str, &str) -> bool) -> bool {
        let security = &self.core.config.security;
        if !security.authorize || is_node(conn) {
            return true;
        }
        let principal = conn.principal.borrow();
        let host = || conn.peer.ip().to_canonical().to_string();
        security.super_users.iter().any(|user| **user == **principal) || allows(&principal, &host())
    }

    /// Rejects a request that would create a group when the user's groups exceed their memory
    /// share. The connection caches the last group that passed.
    pub(crate) async fn check_share(
        &self,
        conn: &Conn<R>,
        group: &str,
    ) -> Result<Result<(), Refused>, Failure> {
        if conn.checked_group.borrow().as_deref() == Some(group) {
            return Ok(Ok(()));
        }
        let Some(user) = conn.user() else { return Ok(Ok(())) };
        let checked = self.core.check_group_share(user, group.to_owned()).await?;
        if checked.is_ok() {
            conn.checked_group.replace(Some(group.into()));
        }
        Ok(checked)
    }

    /// Returns the topics on which the operation is denied, checking each once.
    pub(crate) fn denied<'a>(
        &self,
        conn: &Conn<R>,
        operation: Operation,
        topics: impl Iterator<Item = &'a str>,
    ) -> BTreeSet<String> {
        if !self.core.config.security.authorize {
            return topics
                .filter(|topic| is_secret(conn, operation, topic))
                .map(ToOwned::to_owned)
                .collect();
        }
        let topics: BTreeSet<&str> = topics.collect();
        topics
            .into_iter()
            .filter(|topic| !self.may(conn, operation, ResourceType::Topic, topic))
            .map(ToOwned::to_owned)
            .collect()
    }

    /// Removes the unauthorized items from `items` and returns them.
    pub(crate) fn remove_unauthorized<T>(
        &self,
        conn: &Conn<R>,
        (operation, resource): (Operation, ResourceType),
        items: &mut Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        if !self.core.config.security.authorize {
            return Vec::new();
        }
        let (may, denied) = std::mem::take(items)
            .into_iter()
            .partition(|item| self.may(conn, operation, resource, name(item)));
        *items = may;
        denied
    }
}

/// Whether the peer is a node or has a node certificate.
fn is_node<R: Rt>(conn: &Conn<R>) -> bool {
    conn.from_node.get() != 0 || conn.transport_security.get() == TransportSecurity::Node
}

/// Whether an operation would show a client the catalog's records: with them it could guess the
/// passwords of all users. No ACL permits that.
fn is_secret<R: Rt>(conn: &Conn<R>, operation: Operation, topic: &str) -> bool {
    operation == Operation::Read && topic == META && !is_node(conn)
}

/// Rejects a native fetch of the catalog topic, even if ACLs are not enforced.
pub(crate) fn check_fetch<R: Rt>(conn: &Conn<R>, request: &Fetch) -> Result<(), Failure> {
    let is_secret = request
        .partitions
        .iter()
        .any(|partition| is_secret(conn, Operation::Read, &partition.topic));
    if is_secret { Err(forbidden(Operation::Read, ResourceType::Topic, META)) } else { Ok(()) }
}

fn forbidden(operation: Operation, resource: ResourceType, name: &str) -> Failure {
    let name: String = name.chars().take(250).collect();
    let message = format!(
        "this client is not authorized for `{}` on {} `{name}`",
        operation.name(),
        resource.name()
    );
    Failure::new(
        Code::Forbidden,
        message,
        "add an ACL that allows it (kafka-acls.sh), or connect as another user",
    )
}

/// Authorizes a native request as a whole. Listings filter their results instead. The match is
/// exhaustive, so every new kind must state its permissions.
pub(crate) fn check<R: Rt>(
    front: &Frontend<R>,
    conn: &Conn<R>,
    kind: Kind,
    meta: &Bytes,
) -> Result<(), Failure> {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs,
        IdempotentWrite, Read,
    };
    use ResourceType::{Cluster, Group, Topic};
    if !front.core.config.security.authorize || is_node(conn) {
        return Ok(());
    }
    let needs = |operation: Operation, resource: ResourceType, name: &str| {
        if front.may(conn, operation, resource, name) {
            Ok(())
        } else {
            Err(forbidden(operation, resource, name))
        }
    };
    let cluster = |operation| needs(operation, Cluster, CLUSTER);
    match kind {
        // The first two filter or flag unauthorized entries. Produce is checked by `check_produce`.
        Kind::Metadata
        | Kind::ListGroups
        | Kind::Hello
        | Kind::Login
        | Kind::Ping
        | Kind::Unknown
        | Kind::Produce => Ok(()),
        Kind::CreateTopic => {
            let CreateTopic { name, .. } = read(meta)?;
            if front.may_create(conn, &name) {
                Ok(())
            } else {
                Err(forbidden(Create, Topic, &name))
            }
        }
        Kind::AlterTopic => {
            let AlterTopic { name, settings, partitions, replication, placements } = read(meta)?;
            if !settings.is_empty() {
                needs(AlterConfigs, Topic, &name)?;
            }
            let elsewhere = replication != 0 || !placements.is_empty();
            if elsewhere {
                cluster(Alter)?;
            }
            if partitions != 0 || (settings.is_empty() && !elsewhere) {
                needs(Alter, Topic, &name)
            } else {
                Ok(())
            }
        }
        Kind::DeleteTopic => {
            read(meta).and_then(|DeleteTopic { name, .. }| needs(Delete, Topic, &name))
        }
        Kind::Fetch => {
            let Fetch { partitions, .. } = read(meta)?;
            each(partitions.iter().map(|p| &*p.topic), |topic| needs(Read, Topic, topic))
        }
        Kind::ListOffsets => {
            let ListOffsets { partitions, .. } = read(meta)?;
            each(partitions.iter().map(|p| &*p.topic), |topic| needs(Describe, Topic, topic))
        }
        Kind::DeleteRecords => {
            read(meta).and_then(|DeleteRecords { topic, .. }| needs(Delete, Topic, &topic))
        }
        Kind::InitProducer if front.may_write_somewhere(conn) => Ok(()),
        Kind::InitProducer => cluster(IdempotentWrite),
        Kind::GroupHeartbeat => {
            let GroupHeartbeat { group, .. } = read(meta)?;
            needs(Read, Group, &group)
        }
        Kind::CommitOffsets => {
            let CommitOffsets { group, offsets: positions, .. } = read(meta)?;
            needs(Read, Group, &group)?;
            each(positions.iter().map(|p| &*p.topic), |topic| needs(Read, Topic, topic))
        }
        Kind::FetchOffsets => {
            let FetchOffsets { group, partitions } = read(meta)?;
            needs(Describe, Group, &group)?;
            each(partitions.iter().map(|p| &*p.topic), |topic| needs(Describe, Topic, topic))
        }
        Kind::DescribeGroup => {
            read(meta).and_then(|DescribeGroup { group, .. }| needs(Describe, Group, &group))
        }
        Kind::DeleteGroup => {
            read(meta).and_then(|DeleteGroup { group, .. }| needs(Delete, Group, &group))
        }
        Kind::AlterQuota => cluster(AlterConfigs),
        Kind::ListQuotas => cluster(DescribeConfigs),
        Kind::AlterUser | Kind::AlterAcls | Kind::AlterNode | Kind::Rebalance => cluster(Alter),
        Kind::ListUsers | Kind::DescribeCluster | Kind::NodeReport => cluster(Describe),
        Kind::Join
        | Kind::Moved
        | Kind::Leads
        | Kind::Starts
        | Kind::JoinTransaction
        | Kind::EndTransaction
        | Kind::DisownTransaction
        | Kind::WhoLeads => cluster(ClusterAction),
    }
}

/// Checks each distinct topic once.
fn each<'a>(
    topics: impl Iterator<Item = &'a str>,
    needs: impl Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    topics.collect::<BTreeSet<_>>().into_iter().try_for_each(needs)
}

fn read<M: Message + Default>(meta: &Bytes) -> Result<M, Failure> {
    M::decode(meta.clone()).map_err(|error| {
        Failure::new(
            Code::BadRequest,
            format!("the message does not parse: {error}"),
            "update the client",
        )
    })
}

/// Whether all of these topics may be written to.
pub(crate) fn check_produce<'a, R: Rt>(
    front: &Frontend<R>,
    conn: &Conn<R>,
    topics: impl Iterator<Item = &'a str>,
) -> Result<(), Failure> {
    let denied = front.denied(conn, Operation::Write, topics);
    denied
        .first()
        .map_or(Ok(()), |topic| Err(forbidden(Operation::Write, ResourceType::Topic, topic)))
}

/// Builds the failure for a topic that the client may not describe.
pub(crate) fn hidden(topic: &str) -> Failure {
    forbidden(Operation::Describe, ResourceType::Topic, topic)
}
