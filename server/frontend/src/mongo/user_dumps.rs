//! Users as `mongodump` reads them and `mongorestore` writes them.

use super::{
    call::{Call, Reply, Result},
    users::{self, Shown},
};
use millpond_bson::{Document, DocumentBuilder, ValueRef, doc};
use millpond_metadata::{
    catalog::{AccountChange, Catalog, Namespace, USER_DROPS_PER_CHANGE_MAX},
    security::{
        acl::Operation::{Alter, Read},
        base64,
        role::ADMIN,
    },
};
use millpond_mongo::command::{
    user::{self, Merge},
    write::Writes,
};
use millpond_query::Error;
use millpond_router::DocumentError;
use millpond_shard::Statement;
use std::collections::BTreeSet;

/// The version of MongoDB's documents of users since 3.0.
pub(super) const SCHEMA_VERSION: i32 = 5;
const USERS: &str = "admin.system.users";
/// Nothing in it concerns Millpond, so a restore may write to it without an effect.
pub(super) const VERSION: &str = "admin.system.version";

/// Whether the client may read the keys of passwords.
fn may_dump(call: &Call<'_>) -> bool {
    call.authorize_cluster(Alter).is_ok() || call.has_role("backup", ADMIN)
}

/// Returns the collections of a database that a complete dump needs for the users.
pub(super) fn listed(call: &Call<'_>, database: &str) -> &'static [&'static str] {
    let has_users = || !call.frontend.core.catalog.borrow().users_of(None).is_empty();
    let is_listed = database == ADMIN && may_dump(call) && has_users();
    if is_listed { &["system.users", "system.version"] } else { &[] }
}

/// Returns the documents of a collection, if it is one of those.
pub(super) async fn documents(
    call: &Call<'_>,
    namespace: &Namespace,
) -> Result<Option<Vec<Document>>> {
    match namespace.as_str() {
        VERSION => Ok(Some(vec![doc! {"_id": "authSchema", "currentVersion": SCHEMA_VERSION}])),
        USERS => {
            if !may_dump(call) {
                call.authorize_cluster(Alter)?;
            }
            let all =
                |it: &Catalog| it.users_of(None).iter().filter_map(|name| dump(it, name)).collect();
            call.documents().metadata().read_catalog(all).await.map(Some)
        }
        _ => Ok(None),
    }
}

fn dump(catalog: &Catalog, name: &str) -> Option<Document> {
    let described =
        users::describe_user(catalog, name, Shown { privileges: false, custom_data: true })?;
    let mut user = DocumentBuilder::new();
    user.extend(described.iter().filter(|(field, _)| *field != "mechanisms"));
    user.document("credentials", |all| {
        all.append_some("external", catalog.user(name).is_none().then_some(true));
        for (mechanism, it) in catalog.user(name).into_iter().flatten() {
            let keys = doc! {
                "iterationCount": it.iterations as i32,
                "salt": base64::encode(&it.salt),
                "storedKey": base64::encode(&it.stored_key),
                "serverKey": base64::encode(&it.server_key),
            };
            all.append(mechanism.name(), keys);
        }
    });
    Some(user.finish())
}

/// Creates the users of a collection that `mongorestore` has filled.
pub(super) async fn merge(call: &Call<'_>) -> Result {
    let Merge { users, roles, replaces, database } = user::merge(call.request)?;
    let read = async |name: Option<&str>| {
        let Some(namespace) = name.map(Namespace::parse).transpose()? else {
            return Ok(Vec::new());
        };
        call.authorize(&[Read], &namespace)?;
        let filter = database.map_or_else(Document::new, |name| doc! {"db": name});
        call.documents().queries().read_stored(&namespace, filter).await
    };
    if !read(roles).await?.is_empty() {
        return Err(Error::unsupported("a custom role (use built-in roles or ACLs)").into());
    }
    let mut restored = BTreeSet::new();
    for user in read(users).await? {
        let [name, home] =
            ["user", "db"].map(|field| user.get(field).and_then(ValueRef::as_str).unwrap_or(""));
        let with_name = |command: &str| {
            let mut fields = DocumentBuilder::new();
            let copied = ["roles", "credentials", "customData", "authenticationRestrictions"];
            fields
                .append(command, name)
                .extend(user.iter().filter(|it| copied.iter().any(|name| it.0 == *name)));
            fields
        };
        match call.nested(home, with_name("createUser"), users::create).await {
            Err(DocumentError::Failed(error)) if error.code == users::USER_EXISTS && replaces => {
                call.nested(home, with_name("updateUser"), users::update).await?;
            }
            Err(DocumentError::Failed(error)) if error.code == users::USER_EXISTS => {}
            created => drop(created?),
        }
        restored.extend(call.frontend.core.catalog.borrow().user_in(home, name));
    }
    if replaces && users.is_some() {
        // The users that other protocols have created are not MongoDB's to drop.
        let others = |catalog: &Catalog| {
            let mut all = users::names_of(catalog, database);
            all.retain(|it| {
                !restored.contains(it) && catalog.account(it).is_some_and(|it| it.id.is_some())
            });
            all
        };
        for some in call
            .documents()
            .metadata()
            .read_catalog(others)
            .await?
            .chunks(USER_DROPS_PER_CHANGE_MAX)
        {
            users::commit(call, AccountChange::Drop(some.to_vec())).await?;
        }
    }
    Ok(Reply::default())
}

/// Drops the users that the statements of a `delete` match, as test suites do between their tests.
pub(super) async fn delete(call: &Call<'_>, namespace: &Namespace, writes: Writes) -> Result {
    call.authorize_cluster(Alter)?;
    let (queries, mut count) = (call.documents().queries(), 0);
    for operation in writes.operations {
        let Statement::Modify(statement) = operation.statement else { continue };
        let all = documents(call, namespace).await?.unwrap_or_default();
        let mut names = Vec::new();
        let add = async |user: &Document| {
            let [name, home] = ["user", "db"]
                .map(|field| user.get(field).and_then(ValueRef::as_str).unwrap_or(""));
            names.extend(call.frontend.core.catalog.borrow().user_in(home, name));
            Ok(())
        };
        queries
            .for_each(queries.list(String::new(), all.into(), &statement.filter).await?, add)
            .await?;
        names.truncate(if statement.multi { usize::MAX } else { 1 });
        for some in names.chunks(USER_DROPS_PER_CHANGE_MAX) {
            users::commit(call, AccountChange::Drop(some.to_vec())).await?;
        }
        count += names.len() as i32;
    }
    Ok(doc! {"n": count}.into())
}
