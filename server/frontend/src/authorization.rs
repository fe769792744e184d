//! Checks of ACLs and roles (`--authorize`), which every handler makes before it acts or reveals
//! anything.
//!
//! Kafka handlers make their own checks; `native::permissions` covers native requests. Requests
//! between nodes are not checked, because a node authorizes a client's request before forwarding
//! it.

use crate::{Frontend, conn::Conn};
use millpond_coordinator::classic::Refused;
use millpond_metadata::{
    catalog::{CONFLICTS, META, is_hidden, regions::journal_owner},
    security::acl::{CLUSTER, Operation, ResourceType},
};
use millpond_runtime::rt::TransportSecurity;
use millpond_wire::messages::Failure;
use std::collections::BTreeSet;

impl Frontend {
    /// Whether the client may perform an operation on a resource.
    pub(crate) fn may(
        &self,
        conn: &Conn,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        (resource != ResourceType::Topic || !self.is_restricted(conn, operation, name))
            && self.decide(conn, |principal, host| {
                self.core.catalog.borrow().allows(principal, host, operation, resource, name)
            })
    }

    /// Whether rights on this topic do not suffice for an operation.
    ///
    /// The conflicts hold data of all replicated topics, and an operator applies what they hold. So
    /// they also need the right to administer the cluster.
    fn is_restricted(&self, conn: &Conn, operation: Operation, topic: &str) -> bool {
        let uses_conflicts = topic == CONFLICTS && operation != Operation::Describe;
        is_secret(conn, operation, topic)
            || (uses_conflicts && !self.may_cluster(conn, Operation::Alter))
    }

    /// Whether the client may perform an operation on the cluster.
    pub(crate) fn may_cluster(&self, conn: &Conn, operation: Operation) -> bool {
        self.may(conn, operation, ResourceType::Cluster, CLUSTER)
    }

    /// Whether the client may perform an operation on at least one resource of this type.
    pub(crate) fn may_some(
        &self,
        conn: &Conn,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        self.decide(conn, |principal, host| {
            self.core.catalog.borrow().allows_some(principal, host, operation, resource)
        })
    }

    /// Whether the client may obtain a producer id, for which write access to any topic suffices
    /// (KIP-679).
    pub(crate) fn may_write_somewhere(&self, conn: &Conn) -> bool {
        self.may_cluster(conn, Operation::IdempotentWrite)
            || self.may_some(conn, Operation::Write, ResourceType::Topic)
    }

    /// The operations that the client may perform on a resource: the bit of each
    /// [`Operation::number`] is set, as responses with authorized operations have them (KIP-430).
    /// Without `--authorize` these are all that apply to the resource.
    pub(crate) fn authorized_operations(
        &self,
        conn: &Conn,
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
    pub(crate) fn may_create(&self, conn: &Conn, topic: &str) -> bool {
        (self.may_cluster(conn, Operation::Create)
            && !self.is_restricted(conn, Operation::Create, topic))
            || self.may(conn, Operation::Create, ResourceType::Topic, topic)
    }

    fn decide(&self, conn: &Conn, allows: impl FnOnce(&str, &str) -> bool) -> bool {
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
        conn: &Conn,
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
        conn: &Conn,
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
        conn: &Conn,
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
pub(crate) fn is_node(conn: &Conn) -> bool {
    conn.from_node.get() != 0 || conn.transport_security.get() == TransportSecurity::Node
}

/// Whether an operation would show a client the catalog's records: with them it could guess the
/// passwords of all users. No ACL permits that, nor any use of the unfinished results of `$out`
/// or of dropped collections, nor reading the journals of regions, which mix all topics.
pub(crate) fn is_secret(conn: &Conn, operation: Operation, topic: &str) -> bool {
    let has_hidden_database = topic.split_once('.').is_some_and(|(prefix, _)| is_hidden(prefix));
    let is_private = topic == META || journal_owner(topic).is_some();
    (has_hidden_database || (operation == Operation::Read && is_private)) && !is_node(conn)
}

/// Whether the peer may act as a node: always if TLS and authentication are off, otherwise only
/// with a node certificate.
pub(crate) fn may_be_node(frontend: &Frontend, conn: &Conn) -> bool {
    !(frontend.core.config.tls || frontend.core.config.authenticate)
        || conn.transport_security.get() == TransportSecurity::Node
}
