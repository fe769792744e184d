//! The permissions that each native request requires.

use crate::{
    Frontend,
    authorization::{is_node, is_secret},
    conn::Conn,
};
use bytes::Bytes;
use millpond_metadata::{
    catalog::META,
    security::acl::{CLUSTER, Operation, ResourceType},
};
use millpond_wire::messages::{
    AlterTopic, Code, CommitOffsets, CreateTopic, DeleteGroup, DeleteRecords, DeleteTopic,
    DescribeGroup, Failure, Fetch, FetchOffsets, GroupHeartbeat, Kind, ListOffsets, NodeActivity,
};
use prost::Message;
use std::collections::BTreeSet;

/// Rejects a native fetch of a secret topic, even if ACLs are not enforced.
pub(super) fn check_fetch(conn: &Conn, request: &Fetch) -> Result<(), Failure> {
    match request.partitions.iter().find(|p| is_secret(conn, Operation::Read, &p.topic)) {
        Some(secret) => Err(forbidden(Operation::Read, ResourceType::Topic, &secret.topic)),
        None => Ok(()),
    }
}

fn forbidden(operation: Operation, resource: ResourceType, name: &str) -> Failure {
    if (operation, resource, name) == (Operation::Read, ResourceType::Topic, META) {
        return Failure::new(
            Code::Forbidden,
            format!("clients cannot read `{META}`, because it holds the users' credentials"),
            "use `millpond topic describe`, `millpond user list` or `millpond cluster status`",
        );
    }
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
pub(super) fn check(
    frontend: &Frontend,
    conn: &Conn,
    kind: Kind,
    meta: &Bytes,
) -> Result<(), Failure> {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs,
        IdempotentWrite, Read,
    };
    use ResourceType::{Cluster, Group, Topic};
    if !frontend.core.config.security.authorize || is_node(conn) {
        return Ok(());
    }
    let needs = |operation: Operation, resource: ResourceType, name: &str| {
        if frontend.may(conn, operation, resource, name) {
            Ok(())
        } else {
            Err(forbidden(operation, resource, name))
        }
    };
    let cluster = |operation| needs(operation, Cluster, CLUSTER);
    match kind {
        // The first two filter or flag unauthorized entries. `check_produce` checks the last two.
        Kind::Metadata
        | Kind::ListGroups
        | Kind::Hello
        | Kind::Login
        | Kind::Ping
        | Kind::Unknown
        | Kind::Produce
        | Kind::Import => Ok(()),
        // Each command on documents checks its own rights.
        Kind::Command => Ok(()),
        Kind::CreateTopic => {
            let CreateTopic { name, beside, .. } = read(meta)?;
            if !beside.is_empty() {
                needs(Describe, Topic, &beside)?;
            }
            if frontend.may_create(conn, &name) {
                Ok(())
            } else {
                Err(forbidden(Create, Topic, &name))
            }
        }
        Kind::AlterTopic => {
            let AlterTopic { name, settings, partitions, replication, placements, .. } =
                read(meta)?;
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
        Kind::InitProducer if frontend.may_write_somewhere(conn) => Ok(()),
        Kind::InitProducer => cluster(IdempotentWrite),
        Kind::GroupHeartbeat => {
            let GroupHeartbeat { group, .. } = read(meta)?;
            needs(Read, Group, &group)
        }
        Kind::CommitOffsets => {
            let CommitOffsets { group, offsets, .. } = read(meta)?;
            needs(Read, Group, &group)?;
            each(offsets.iter().map(|p| &*p.topic), |topic| needs(Read, Topic, topic))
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
        Kind::AlterUser
        | Kind::AlterAcls
        | Kind::AlterNode
        | Kind::Rebalance
        | Kind::FinalizeUpgrade => cluster(Alter),
        Kind::ListUsers
        | Kind::ListAcls
        | Kind::DescribeCluster
        | Kind::NodeReport
        | Kind::CanStop => cluster(Describe),
        Kind::NodeActivity => {
            let NodeActivity { group, .. } = read(meta)?;
            cluster(Describe)?;
            if group.is_empty() { Ok(()) } else { needs(Describe, Group, &group) }
        }
        Kind::Join
        | Kind::Moved
        | Kind::Leads
        | Kind::Starts
        | Kind::JoinTransaction
        | Kind::EndTransaction
        | Kind::DisownTransaction
        | Kind::Backup
        | Kind::Balance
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
pub(super) fn check_produce<'a>(
    frontend: &Frontend,
    conn: &Conn,
    topics: impl Iterator<Item = &'a str>,
) -> Result<(), Failure> {
    let denied = frontend.denied(conn, Operation::Write, topics);
    denied
        .first()
        .map_or(Ok(()), |topic| Err(forbidden(Operation::Write, ResourceType::Topic, topic)))
}

/// Builds the failure for a topic that the client may not describe.
pub(super) fn hidden(topic: &str) -> Failure {
    forbidden(Operation::Describe, ResourceType::Topic, topic)
}
