//! Users as MongoDB's commands manage them, and the decisions that follow from their roles.

use super::{
    Account, AccountChange, Catalog, CatalogError, ClusterVersion, Namespace, Plan, RoleChange,
    names, namespace::topic_prefix, records,
};
use crate::security::{
    Credential, Mechanism,
    acl::{Operation, Permission, ResourceType},
    role::{ADMIN, Grant, Role, Scope, USER_ADMIN},
};
use millpond_wire::messages::{AlterUser, UserCredential};
use std::{borrow::Cow, collections::BTreeSet};

/// Maximum number of users with an account. Every core has a copy of them.
const ACCOUNTS_MAX: usize = 10_000;
/// Maximum number of roles of one user, which bounds the time of a decision.
pub const ROLES_MAX: usize = 128;
/// Maximum size of a user's custom data, in bytes.
const CUSTOM_DATA_BYTES_MAX: usize = 1024;
/// Maximum number of users that one change deletes, so that it fits in one batch.
pub const USER_DROPS_PER_CHANGE_MAX: usize = 256;

impl Catalog {
    /// Returns the account of a user that exists.
    #[must_use]
    pub fn account(&self, user: &str) -> Option<Cow<'_, Account>> {
        let implicit = || self.user(user).map(|_| Cow::Owned(Account::default()));
        self.accounts.get(user).map(Cow::Borrowed).or_else(implicit)
    }

    /// Returns the name in the catalog of the user `name` of a database, if that exists.
    #[must_use]
    pub fn user_in(&self, database: &str, name: &str) -> Option<String> {
        let is_it = |stored: &String| {
            self.account(stored)
                .is_some_and(|it| it.database == database && it.name_of(stored) == name)
        };
        [Account::qualified(name, database), name.to_owned()].into_iter().find(is_it)
    }

    /// Returns the names of the users of one database, or of all, in order.
    #[must_use]
    pub fn users_of(&self, database: Option<&str>) -> BTreeSet<&str> {
        let is_listed = |account: &Account| database.is_none_or(|name| name == account.database);
        let explicit = self.accounts.iter().filter(|(_, account)| is_listed(account));
        let lists_implicit = is_listed(&Account::default());
        let implicit =
            self.users.keys().filter(|name| lists_implicit && !self.accounts.contains_key(*name));
        explicit.map(|(name, _)| name).chain(implicit).map(String::as_str).collect()
    }

    /// Returns whether ACLs or roles allow `principal`, connecting from `host`, an operation.
    #[must_use]
    pub fn allows(
        &self,
        principal: &str,
        host: &str,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        if let Some(permission) = self.acls.decide(principal, host, operation, resource, name) {
            return permission == Permission::Allow;
        }
        self.roles_that_allow(principal, operation, resource).any(|(grant, role)| {
            resource != ResourceType::Topic || self.covers(grant, role.scope, name)
        })
    }

    /// Returns whether ACLs or roles allow an operation on some resource of this type.
    #[must_use]
    pub fn allows_some(
        &self,
        principal: &str,
        host: &str,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        self.acls.allows_some(principal, host, operation, resource)
            || self.roles_that_allow(principal, operation, resource).next().is_some()
    }

    fn roles_that_allow(
        &self,
        principal: &str,
        operation: Operation,
        resource: ResourceType,
    ) -> impl Iterator<Item = (&Grant, &'static Role)> {
        let account = principal.strip_prefix("User:").and_then(|user| self.accounts.get(user));
        let grants = account.into_iter().flat_map(|account| &account.roles);
        grants
            .filter_map(|grant| Some((grant, grant.definition()?)))
            .filter(move |(_, role)| role.allows(operation, resource))
    }

    /// Whether a role covers a topic: that of a collection, or a name that a collection may take.
    fn covers(&self, grant: &Grant, scope: Scope, topic: &str) -> bool {
        let existing = self.topic(topic).filter(|topic| !topic.provisional);
        match (scope, existing.map(|topic| &topic.collection)) {
            (Scope::Everything, _) | (Scope::AllDatabases, Some(Some(_))) => true,
            (_, Some(None)) => false,
            (Scope::AllDatabases, None) => topic.contains('.'),
            (Scope::Database, Some(Some(it))) => it.namespace.database() == grant.database,
            (Scope::Database, None) => topic.starts_with(&topic_prefix(&grant.database)),
        }
    }

    /// Plans a change of users.
    pub fn plan_account(&self, change: &AccountChange) -> Result<Plan, CatalogError> {
        match change {
            AccountChange::Create { name, account, credentials } => match self.account(name) {
                None => self.plan_put_account(name, account, credentials),
                Some(existing) if existing.id.is_some() && existing.id == account.id => {
                    Ok(Plan { records: Vec::new(), topic: None })
                }
                Some(_) => Err(bad(name, "the name is taken")),
            },
            AccountChange::Update { name, credentials, roles, custom_data } => {
                let existing = self.account(name).ok_or_else(|| bad(name, "it does not exist"))?;
                let mut account = existing.into_owned();
                match roles {
                    Some(RoleChange::Grant(roles)) => account.roles.extend(roles.iter().cloned()),
                    Some(RoleChange::Revoke(roles)) => account.roles = &account.roles - roles,
                    Some(RoleChange::Replace(roles)) => account.roles.clone_from(roles),
                    None => {}
                }
                if let Some(custom_data) = custom_data {
                    account.custom_data.clone_from(custom_data);
                }
                self.plan_put_account(name, &account, credentials)
            }
            AccountChange::Drop(names) => {
                let mut records = Vec::new();
                for name in names {
                    let mechanisms = self.user(name).into_iter().flat_map(|kept| kept.keys());
                    records.extend(mechanisms.map(|it| records::user(name, *it, None)));
                    records.extend(self.accounts.get(name).map(|_| records::account(name, None)));
                }
                Ok(Plan { records, topic: None })
            }
        }
    }

    fn plan_put_account(
        &self,
        name: &str,
        account: &Account,
        credentials: &[(Mechanism, Credential)],
    ) -> Result<Plan, CatalogError> {
        check(account).map_err(|why| bad(name, why))?;
        let count = self.accounts.len();
        if count >= ACCOUNTS_MAX && !self.accounts.contains_key(name) {
            return Err(CatalogError::Full { what: "users with roles", count, max: ACCOUNTS_MAX });
        }
        let is_later = |it: &Grant| {
            it.role == "clusterManager" || it.role == USER_ADMIN && it.database != ADMIN
        };
        let is_finalized = self.version >= ClusterVersion::MIGRATIONS;
        if !is_finalized && account.roles.iter().any(is_later) {
            return Err(bad(
                name,
                "one of its roles needs `millpond cluster upgrade finalize` first",
            ));
        }
        // The old password must not remain valid for another mechanism.
        let is_stale = |old: &Mechanism| {
            !credentials.is_empty() && credentials.iter().all(|(new, _)| new != old)
        };
        let (legacy, common): (Vec<_>, Vec<_>) =
            credentials.iter().cloned().partition(|(it, _)| *it == Mechanism::ScramSha1);
        let mut plan = self.plan_user(&AlterUser {
            name: name.into(),
            keep: common.into_iter().map(user_credential).collect(),
            forget: Mechanism::ALL.into_iter().filter(is_stale).map(number).collect(),
            again: true,
        })?;
        for (mechanism, credential) in legacy.iter().filter(|_| is_finalized) {
            credential.validation_error(*mechanism).map_or(Ok(()), |why| Err(bad(name, why)))?;
            plan.records.push(records::user(name, *mechanism, Some(credential)));
        }
        plan.records.push(records::account(name, Some(account)));
        Ok(plan)
    }
}

fn check(account: &Account) -> Result<(), String> {
    let is_valid = |grant: &&Grant| {
        grant.definition().is_some() && Namespace::check_database(&grant.database).is_ok()
    };
    if account.roles.len() > ROLES_MAX {
        Err(format!("a user has at most {ROLES_MAX} roles"))
    } else if account.custom_data.len() > CUSTOM_DATA_BYTES_MAX {
        Err(format!("custom data has at most {CUSTOM_DATA_BYTES_MAX} bytes"))
    } else if let Some(unknown) = account.roles.iter().find(|grant| !is_valid(grant)) {
        Err(format!("there is no role {}", names::shorten(&unknown.role)))
    } else {
        Ok(())
    }
}

fn number(mechanism: Mechanism) -> u32 {
    mechanism.number() as u32
}

fn user_credential((mechanism, credential): (Mechanism, Credential)) -> UserCredential {
    let Credential { salt, iterations, stored_key, server_key } = credential;
    UserCredential { mechanism: number(mechanism), iterations, salt, stored_key, server_key }
}

fn bad(name: &str, why: impl Into<String>) -> CatalogError {
    CatalogError::BadUser { name: names::shorten(name), why: why.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::acl::{Acl, CLUSTER, Pattern};
    use Operation::{Alter, AlterConfigs, Create, Read, Write};
    use ResourceType::{Cluster, Group, Topic};
    use millpond_wire::messages::CreateTopic;

    fn commit(catalog: &mut Catalog, plan: Result<Plan, CatalogError>) {
        for record in plan.expect("a valid change").records {
            catalog.apply(&record.key, record.value.as_deref()).expect("a valid record");
        }
    }

    fn grants(role: &str, database: &str) -> BTreeSet<Grant> {
        [Grant { database: database.into(), role: role.into() }].into()
    }

    fn create_ann(id: u8, roles: BTreeSet<Grant>) -> AccountChange {
        let mechanism = Mechanism::ScramSha256;
        AccountChange::Create {
            name: "ann".into(),
            account: Account { id: Some([id; 16]), roles, ..Account::default() },
            credentials: vec![(mechanism, Credential::of_salted(mechanism, b"x", vec![1], 4096))],
        }
    }

    fn with_ann(role: &str, database: &str) -> Catalog {
        let mut catalog = Catalog::new();
        let plain = CreateTopic { name: "shop.events".into(), partitions: 1, ..Default::default() };
        let plan = catalog.plan_create(&plain, catalog.log_dirs(1));
        commit(&mut catalog, plan);
        let plan = catalog.plan_account(&create_ann(1, grants(role, database)));
        commit(&mut catalog, plan);
        catalog
    }

    fn may_read(catalog: &Catalog) -> bool {
        catalog.allows("User:ann", "::1", Read, Topic, "shop.orders")
    }

    #[test]
    fn roles_allow_only_their_operations_in_their_scope() {
        for (role, database, operation, resource, name, expected) in [
            ("read", "shop", Read, Topic, "shop.orders", true),
            ("read", "shop", Write, Topic, "shop.orders", false),
            ("read", "shop", Read, Topic, "shop2.orders", false),
            ("read", "shop", Read, Topic, "shop.events", false),
            ("dbAdmin", "shop", Read, Topic, "shop.orders", false),
            ("dbOwner", "admin", Alter, Cluster, CLUSTER, false),
            ("readWriteAnyDatabase", "admin", Create, Topic, "a.b", true),
            ("readWriteAnyDatabase", "admin", Create, Topic, "plain", false),
            ("readAnyDatabase", "admin", Read, Topic, "shop.events", false),
            ("readAnyDatabase", "admin", Read, Group, "a.b", false),
            ("clusterAdmin", "admin", AlterConfigs, Cluster, CLUSTER, true),
            ("clusterAdmin", "admin", Alter, Cluster, CLUSTER, false),
            ("root", "admin", Read, Topic, "shop.events", true),
        ] {
            let catalog = with_ann(role, database);
            let allows = |principal| catalog.allows(principal, "::1", operation, resource, name);
            assert_eq!(allows("User:ann"), expected, "{role}: {operation:?} on {name}");
            assert!(!allows("User:bob"));
        }
    }

    #[test]
    fn acl_that_denies_overrides_a_role() {
        let mut catalog = with_ann("root", "admin");
        catalog.acls.insert(Acl {
            resource: Topic,
            name: "shop.".into(),
            pattern: Pattern::Prefixed,
            principal: "User:ann".into(),
            host: "*".into(),
            operation: Read,
            permission: Permission::Deny,
        });
        assert!(!may_read(&catalog));
    }

    #[test]
    fn only_the_same_creation_may_be_repeated() {
        let catalog = with_ann("read", "shop");
        let again = catalog.plan_account(&create_ann(1, grants("read", "shop")));
        assert!(again.is_ok_and(|plan| !plan.changes()));
        assert!(catalog.plan_account(&create_ann(2, BTreeSet::new())).is_err());
        assert!(Catalog::new().plan_account(&create_ann(1, grants("root", "shop"))).is_err());
    }

    #[test]
    fn user_deleted_through_another_protocol_loses_the_roles() {
        let mut catalog = with_ann("read", "shop");
        assert!(may_read(&catalog));
        let delete = AlterUser { name: "ann".into(), forget: vec![1], ..AlterUser::default() };
        let plan = catalog.plan_user(&delete);
        commit(&mut catalog, plan);
        assert!(!may_read(&catalog) && catalog.users_of(None).is_empty());
    }
}
