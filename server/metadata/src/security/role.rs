//! MongoDB's built-in roles, as sets of the operations that ACLs name.
//!
//! A role only allows. An ACL that denies takes precedence, as it does over other ACLs.

use super::acl::{
    Operation::{
        self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
    },
    ResourceType,
};
use serde::{Deserialize, Serialize};

/// The database on which the roles for the whole cluster are granted.
pub const ADMIN: &str = "admin";

/// The role that manages users.
pub const USER_ADMIN: &str = "userAdmin";

/// The resources that a role covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The collections of the database on which the role is granted.
    Database,
    /// All collections and the cluster.
    AllDatabases,
    /// Every operation on every resource, also on plain topics and groups.
    Everything,
}

/// A built-in role.
#[derive(Debug, PartialEq, Eq)]
pub struct Role {
    /// MongoDB's name.
    pub name: &'static str,
    /// The resources that it covers.
    pub scope: Scope,
    /// What it allows on the topic of a collection.
    pub on_collections: &'static [Operation],
    /// What it allows on the cluster.
    pub on_cluster: &'static [Operation],
}

const READ: &[Operation] = &[Read, Describe];
const READ_WRITE: &[Operation] = &[Read, Write, Create, Delete, Alter, Describe];
const MANAGE: &[Operation] = &[Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
const RESTORE: &[Operation] = &[Write, Create, Delete, Alter, Describe, AlterConfigs];
const OWN: &[Operation] =
    &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
const MONITOR: &[Operation] = &[Describe, DescribeConfigs];
/// Without `Alter`, with which a user could grant any role to itself.
const OPERATE: &[Operation] = &[Describe, DescribeConfigs, AlterConfigs];

impl Role {
    /// All roles.
    pub const ALL: &[Self] = &[
        Self::of_database("read", READ),
        Self::of_database("readWrite", READ_WRITE),
        Self::of_database("dbAdmin", MANAGE),
        Self::of_database("dbOwner", OWN),
        Self::of_cluster("readAnyDatabase", READ, &[]),
        Self::of_cluster("readWriteAnyDatabase", READ_WRITE, &[]),
        Self::of_cluster("dbAdminAnyDatabase", MANAGE, &[]),
        Self::of_cluster(USER_ADMIN, &[], &[Alter, Describe]),
        // On any other database than `admin`. MongoDB's commands on users check for it by name.
        Self::of_database(USER_ADMIN, &[]),
        Self::of_cluster("userAdminAnyDatabase", &[], &[Alter, Describe]),
        Self::of_cluster("clusterMonitor", &[Describe], MONITOR),
        Self::of_cluster("hostManager", &[], OPERATE),
        Self::of_cluster("clusterManager", &[Describe], OPERATE),
        Self::of_cluster("clusterAdmin", &[Describe], OPERATE),
        Self::of_cluster("backup", READ, &[]),
        Self::of_cluster("restore", RESTORE, &[]),
        Self {
            name: "root",
            scope: Scope::Everything,
            on_collections: OWN,
            on_cluster: &[Alter, Describe, DescribeConfigs, AlterConfigs],
        },
    ];

    const fn of_database(name: &'static str, on_collections: &'static [Operation]) -> Self {
        Self { name, scope: Scope::Database, on_collections, on_cluster: &[] }
    }

    const fn of_cluster(
        name: &'static str,
        on_collections: &'static [Operation],
        on_cluster: &'static [Operation],
    ) -> Self {
        Self { name, scope: Scope::AllDatabases, on_collections, on_cluster }
    }

    /// Whether the role can be granted on this database.
    #[must_use]
    pub fn exists_in(&self, database: &str) -> bool {
        self.scope == Scope::Database || database == ADMIN
    }

    /// Whether the role allows an operation on the resources of this type that it covers.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: ResourceType) -> bool {
        match resource {
            _ if self.scope == Scope::Everything => true,
            ResourceType::Topic => self.on_collections.contains(&operation),
            ResourceType::Cluster => self.on_cluster.contains(&operation),
            _ => false,
        }
    }
}

/// The name of a role, and the database on which it is granted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The database.
    pub database: String,
    /// The name of the role.
    pub role: String,
}

impl Grant {
    /// Returns the role, if the database has one of this name.
    #[must_use]
    pub fn definition(&self) -> Option<&'static Role> {
        Role::ALL.iter().find(|role| role.name == self.role && role.exists_in(&self.database))
    }
}
