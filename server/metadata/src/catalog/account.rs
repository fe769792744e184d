//! What MongoDB's commands store about a user besides the credentials.

use crate::security::{
    Credential, Mechanism,
    role::{ADMIN, Grant},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The database, the roles and the custom data of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// A random UUID, which makes a repeated creation idempotent. `None` for a user that another
    /// protocol has created.
    pub id: Option<[u8; 16]>,
    /// The database in which the user is listed. See [`Account::qualified`].
    pub database: String,
    /// The roles.
    pub roles: BTreeSet<Grant>,
    /// BSON that the application stores with the user, or nothing.
    pub custom_data: Vec<u8>,
}

/// The account of a user that has only credentials.
impl Default for Account {
    fn default() -> Self {
        Self { id: None, database: ADMIN.into(), roles: BTreeSet::new(), custom_data: Vec::new() }
    }
}

impl Account {
    /// Returns the name in the catalog of a user whose plain name is taken: `NAME@DATABASE`. ACLs and
    /// the other protocols know the user by it.
    #[must_use]
    pub fn qualified(name: &str, database: &str) -> String {
        format!("{name}@{database}")
    }

    /// Returns the name that the user, stored as `stored`, has within its database.
    #[must_use]
    pub fn name_of<'a>(&self, stored: &'a str) -> &'a str {
        let name = stored.strip_suffix(&self.database).and_then(|it| it.strip_suffix('@'));
        name.filter(|_| self.id.is_some()).unwrap_or(stored)
    }

    /// Whether the user has this role on this database.
    #[must_use]
    pub fn has_role(&self, role: &str, database: &str) -> bool {
        self.roles.iter().any(|it| it.role == role && it.database == database)
    }
}

/// A change of a user's roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleChange {
    /// Adds these roles.
    Grant(BTreeSet<Grant>),
    /// Removes these roles.
    Revoke(BTreeSet<Grant>),
    /// Replaces all roles.
    Replace(BTreeSet<Grant>),
}

/// An atomic and idempotent change of users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    /// Creates a user, unless the name is taken.
    Create {
        /// The name.
        name: String,
        /// The account.
        account: Account,
        /// The credentials; none for a user that logs in with a certificate.
        credentials: Vec<(Mechanism, Credential)>,
    },
    /// Changes an existing user.
    Update {
        /// The name.
        name: String,
        /// Replaces all credentials, unless it is empty.
        credentials: Vec<(Mechanism, Credential)>,
        /// The change of roles.
        roles: Option<RoleChange>,
        /// Replaces the custom data.
        custom_data: Option<Vec<u8>>,
    },
    /// Deletes those of these users that exist. Their ACLs remain.
    Drop(Vec<String>),
}

impl AccountChange {
    /// Returns the encoding for a request to another node.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain structs always serialise")
    }

    /// Reads the result of [`AccountChange::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
