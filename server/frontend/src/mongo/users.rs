//! Users and roles. Changing any user takes `Alter` on the cluster, the right that also grants ACLs,
//! so no command here gives a client more than it could already obtain.
//!
//! The role `userAdmin` of a database manages only users whose name in the catalog ends with that
//! database, and whose roles are all on it. ACLs may give more rights to any other name.

use super::call::{Call, Reply, Result};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, StrRef, Value, ValueRef, doc};
use millpond_metadata::{
    catalog::{Account, AccountChange, Catalog, Namespace, RoleChange, USER_DROPS_PER_CHANGE_MAX},
    security::{
        self, Credential, ITERATIONS_DEFAULT, Mechanism, PASSWORD_BYTES_MAX, USER_BYTES_MAX,
        acl::Operation,
        base64,
        role::{Grant, Role, Scope, USER_ADMIN},
    },
};
use millpond_mongo::{
    command::{
        diagnostic,
        user::{self, Name, Selection, User},
    },
    ensure,
    reply::count,
};
use millpond_query::{Code, Error};
use millpond_router::List;
use millpond_runtime::Rt;
use std::{collections::BTreeSet, num::NonZeroU32, rc::Rc};

/// The database of the users that log in with a certificate.
const EXTERNAL: &str = "$external";
pub(super) const USER_EXISTS: Code = Code(51003);
const ITERATIONS: NonZeroU32 = NonZeroU32::new(ITERATIONS_DEFAULT).expect("it is positive");

pub(super) async fn create(call: &Call<'_>) -> Result {
    let (database, user) = (database(call)?, user::user(call.request)?);
    let roles = user.roles.as_deref().ok_or_else(|| Error::bad_value("'roles' is required"))?;
    let has_login = user.password.is_some() || user.credentials.is_some() || database == EXTERNAL;
    ensure!(has_login, Code::BAD_VALUE, "'pwd' is required outside {EXTERNAL}");
    let account = Account {
        id: Some(uuid::Builder::from_random_bytes(security::random()).into_uuid().into_bytes()),
        database: database.into(),
        roles: grants(database, roles)?,
        custom_data: user.custom_data.map(|data| data.as_bytes().into()).unwrap_or_default(),
    };
    let (name, qualified) = (checked_name(user.name)?, Account::qualified(user.name, database));
    authorize(call, &qualified, &account.roles)?;
    let find = |it: &Catalog| (it.user_in(database, name).is_some(), it.account(name).is_some());
    let (exists, is_taken) = call.documents().metadata().read_catalog(find).await?;
    ensure!(!exists, USER_EXISTS, "User \"{qualified}\" already exists");
    // A certificate cannot log in under another name.
    ensure!(!is_taken || database != EXTERNAL, USER_EXISTS, "another database has the user {name}");
    let is_plain = !is_taken && account.name_of(name) == name && manages_all(call);
    let name = if is_plain { name.into() } else { qualified };
    let credentials = credentials(call, &user).await?;
    commit(call, AccountChange::Create { name, account, credentials }).await
}

pub(super) async fn update(call: &Call<'_>) -> Result {
    let user = user::user(call.request)?;
    let has_login = user.password.is_some() || user.credentials.is_some();
    let has_change = has_login || user.roles.is_some() || user.custom_data.is_some();
    ensure!(has_change, Code::BAD_VALUE, "give at least one of 'pwd', 'roles' and 'customData'");
    let roles =
        user.roles.as_deref().map(|roles| grants(call.common.database, roles)).transpose()?;
    let change = AccountChange::Update {
        name: existing_subject(call, roles.as_ref().unwrap_or(&BTreeSet::new())).await?,
        roles: roles.map(RoleChange::Replace),
        credentials: credentials(call, &user).await?,
        custom_data: user.custom_data.map(|data| data.as_bytes().into()),
    };
    commit(call, change).await
}

fn manages_all(call: &Call<'_>) -> bool {
    call.authorize_cluster(Operation::Alter).is_ok()
}

/// Whether the client has the role `userAdmin` on the command's database.
fn manages_database(call: &Call<'_>) -> bool {
    call.common.database != EXTERNAL && call.has_role(USER_ADMIN, call.common.database)
}

/// Fails unless the client may manage the user with this name in the catalog and these roles.
fn authorize(call: &Call<'_>, stored: &str, roles: &BTreeSet<Grant>) -> Result<()> {
    let database = call.common.database;
    let is_within = stored.ends_with(&Account::qualified("", database))
        && roles.iter().all(|it| it.database == database);
    if is_within && manages_database(call) {
        Ok(())
    } else {
        call.authorize_cluster(Operation::Alter)
    }
}

pub(super) async fn grant(call: &Call<'_>) -> Result {
    change_roles(call, RoleChange::Grant).await
}

pub(super) async fn revoke(call: &Call<'_>) -> Result {
    change_roles(call, RoleChange::Revoke).await
}

async fn change_roles(call: &Call<'_>, how: fn(BTreeSet<Grant>) -> RoleChange) -> Result {
    let roles = grants(call.common.database, &user::roles(call.request)?)?;
    let (name, roles) = (existing_subject(call, &roles).await?, Some(how(roles)));
    commit(call, AccountChange::Update { name, credentials: Vec::new(), roles, custom_data: None })
        .await
}

pub(super) async fn drop(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    commit(call, AccountChange::Drop(vec![existing_subject(call, &BTreeSet::new()).await?])).await
}

pub(super) async fn drop_all(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    let database = database(call)?;
    let names = call.documents().metadata().read_catalog(|it| names_of(it, Some(database))).await?;
    for some in names.chunks(USER_DROPS_PER_CHANGE_MAX) {
        commit(call, AccountChange::Drop(some.to_vec())).await?;
    }
    Ok(doc! {"n": count(names.len() as u64)}.into())
}

/// Waits until this node has every change of users. No other copy of them exists.
pub(super) async fn refresh(call: &Call<'_>) -> Result {
    call.documents().metadata().read_catalog(|_| Reply::default()).await
}

pub(super) async fn commit(call: &Call<'_>, change: AccountChange) -> Result {
    call.documents().metadata().change_accounts(&change).await?;
    let (command, by) = (call.request.name(), &*call.caller.user);
    tracing::info!(command, user = call.request.value().as_str(), by, "users changed");
    Ok(Reply::default())
}

fn database<'a>(call: &'a Call<'_>) -> Result<&'a str> {
    if call.common.database == EXTERNAL { Ok(EXTERNAL) } else { call.database() }
}

fn checked_name(name: &str) -> Result<&str> {
    let is_valid = (1..=USER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let why = "bytes, and no control characters";
    ensure!(is_valid, Code::BAD_VALUE, "a user's name has 1 to {USER_BYTES_MAX} {why}");
    Ok(name)
}

/// Returns the name in the catalog of the user that the command names. That must exist in the
/// command's database, and the client must be allowed to manage it with these further roles.
async fn existing_subject(call: &Call<'_>, roles: &BTreeSet<Grant>) -> Result<String> {
    let (database, name) = (database(call)?, checked_name(user::subject(call.request)?)?);
    authorize(call, &Account::qualified(name, database), roles)?;
    let find = |it: &Catalog| {
        it.user_in(database, name).and_then(|name| Some((it.account(&name)?.roles.clone(), name)))
    };
    let Some((roles, stored)) = call.documents().metadata().read_catalog(find).await? else {
        let message = format!("User \"{name}@{database}\" not found");
        return Err(Error::new(Code::USER_NOT_FOUND, message).into());
    };
    authorize(call, &stored, &roles).map(|()| stored)
}

pub(super) fn names_of(catalog: &Catalog, database: Option<&str>) -> Vec<String> {
    catalog.users_of(database).into_iter().map(str::to_owned).collect()
}

fn grants(default_database: &str, roles: &[Name<'_>]) -> Result<BTreeSet<Grant>> {
    let grant = |Name { name, database }: &Name<'_>| {
        let database = database.unwrap_or(default_database);
        Namespace::check_database(database)?;
        let grant = Grant { database: database.into(), role: checked_name(name)?.into() };
        let is_known = grant.definition().is_some();
        let advice = "roles such as root exist only in the database admin";
        ensure!(is_known, Code::ROLE_NOT_FOUND, "Could not find role: {name}@{database}; {advice}");
        Ok(grant)
    };
    roles.iter().map(grant).collect()
}

/// Derives the keys of the password, if there is one, for the clients of all protocols.
async fn credentials(call: &Call<'_>, user: &User<'_>) -> Result<Vec<(Mechanism, Credential)>> {
    let is_external = call.common.database == EXTERNAL;
    let Some(password) = user.password else {
        return user
            .credentials
            .filter(|_| !is_external)
            .map_or(Ok(Vec::new()), stored_credentials);
    };
    ensure!(!is_external, Code::BAD_VALUE, "a user of {EXTERNAL} has no password");
    let fits = password.len() <= PASSWORD_BYTES_MAX;
    ensure!(fits, Code::BAD_VALUE, "a password has at most {PASSWORD_BYTES_MAX} bytes");
    let normalized = security::normalize_password(password.as_bytes());
    let mut all = vec![
        (Mechanism::ScramSha256, normalized.unwrap_or_else(|| password.into())),
        (Mechanism::ScramSha512, password.into()),
        (Mechanism::ScramSha1, user::legacy_digest(user.name, password).into_bytes()),
    ];
    all.retain(|(it, _)| user.mechanisms.as_ref().is_none_or(|all| all.contains(&it.name())));
    let derive = move || {
        all.into_iter()
            .map(|(it, password)| (it, Credential::of_password(it, &password, ITERATIONS)))
            .collect()
    };
    let derived = call.rt().offload("derive the keys of a password", derive).await;
    Ok(derived.map_err(|error| Error::new(Code::INTERNAL_ERROR, error.to_string()))?)
}

/// Reads the field `credentials` of a document of `admin.system.users`.
fn stored_credentials(all: DocumentRef<'_>) -> Result<Vec<(Mechanism, Credential)>> {
    let read = |(name, keys): (StrRef<'_>, ValueRef<'_>)| {
        let keys = keys.as_document()?;
        let bytes = |field| base64::decode(keys.get(field)?.as_str()?);
        let credential = Credential {
            salt: bytes("salt")?,
            iterations: keys.get("iterationCount")?.as_i64()?.try_into().ok()?,
            stored_key: bytes("storedKey")?,
            server_key: bytes("serverKey")?,
        };
        Some((Mechanism::of_name(&name.to_str_lossy())?, credential))
    };
    let all = all.iter().map(read).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty());
    Ok(all.ok_or_else(|| Error::bad_value("'credentials' must have the keys of SCRAM"))?)
}

pub(super) async fn users_info(call: &Call<'_>) -> Result {
    let (database, info) = (database(call)?, user::users_info(call.request)?);
    let stored = |catalog: &Catalog, it: &Name<'_>| {
        catalog.user_in(it.database.unwrap_or(database), it.name)
    };
    let is_visible = |it: &Name<'_>| {
        let own = call
            .conn
            .user()
            .filter(|own| stored(&call.frontend.core.catalog.borrow(), it).as_ref() == Some(own));
        own.is_some() || manages_database(call) && it.database.is_none_or(|it| it == database)
    };
    match &info.selection {
        Selection::Named(names) if names.iter().all(is_visible) => {}
        Selection::Database if manages_database(call) => {}
        _ => call.authorize_cluster(Operation::Describe)?,
    }
    let select = |catalog: &Catalog| match &info.selection {
        Selection::All => names_of(catalog, None),
        Selection::Database => names_of(catalog, Some(database)),
        Selection::Named(names) => names.iter().filter_map(|it| stored(catalog, it)).collect(),
    };
    let names = call.documents().metadata().read_catalog(select).await?;
    let bytes = names.iter().map(|name| size_of::<String>() + name.len()).sum();
    let (core, shows) = (Rc::downgrade(&call.frontend.core), Shown::from(&info));
    let describe =
        move |name: String| describe_user(&core.upgrade()?.catalog.borrow(), &name, shows);
    call.reply_with_list(
        "users",
        List::lazy(names.into_iter().filter_map(describe), bytes),
        &info.filter,
    )
    .await
}

/// The optional parts of a user's description.
#[derive(Clone, Copy)]
pub(super) struct Shown {
    pub(super) privileges: bool,
    pub(super) custom_data: bool,
}

impl From<&user::UsersInfo<'_>> for Shown {
    fn from(info: &user::UsersInfo<'_>) -> Self {
        Self { privileges: info.shows_privileges, custom_data: info.shows_custom_data }
    }
}

pub(super) fn describe_user(catalog: &Catalog, name: &str, shows: Shown) -> Option<Document> {
    let account = catalog.account(name)?;
    let mechanisms = catalog.user(name).into_iter().flat_map(|it| it.keys()).map(|it| it.name());
    let (mut user, name) = (DocumentBuilder::new(), account.name_of(name));
    user.append("_id", format!("{}.{name}", account.database));
    user.append_some("userId", account.id.map(Value::uuid));
    user.append("user", name).append("db", &account.database);
    let custom_data = Document::from_bytes(account.custom_data.clone()).ok();
    user.append_some("customData", custom_data.filter(|_| shows.custom_data));
    user.append("roles", role_names(&account));
    user.array("mechanisms", |all| all.extend(mechanisms));
    if shows.privileges {
        user.append("inheritedRoles", role_names(&account));
        user.append(
            "inheritedPrivileges",
            Vec::from_iter(account.roles.iter().flat_map(privileges)),
        );
    }
    Some(user.finish())
}

fn role_names(account: &Account) -> Vec<Document> {
    account.roles.iter().map(|grant| doc! {"role": &grant.role, "db": &grant.database}).collect()
}

pub(super) async fn roles_info(call: &Call<'_>) -> Result {
    let (database, info) = (database(call)?, user::roles_info(call.request)?);
    let names = match info.selection {
        Selection::Named(names) => names,
        _ if !info.shows_builtin => Vec::new(),
        _ => {
            let all = BTreeSet::from_iter(Role::ALL.iter().map(|role| role.name));
            all.into_iter().map(|name| Name { name, database: None }).collect()
        }
    };
    let describe = |name: &Name<'_>| {
        let grant = grants(database, &[*name]).ok()?.pop_first()?;
        let mut role = DocumentBuilder::new();
        role.append("role", &grant.role).append("db", &grant.database);
        role.append_all(&doc! {"isBuiltin": true, "roles": [], "inheritedRoles": []});
        if info.shows_privileges {
            role.append("privileges", privileges(&grant));
            role.append("inheritedPrivileges", privileges(&grant));
        }
        Some(role.finish())
    };
    let roles: Vec<_> = names.iter().filter_map(describe).collect();
    call.reply_with_list("roles", roles.into(), &Document::new()).await
}

/// Reports the user and its roles. What ACLs add or deny is not included.
pub(super) async fn connection_status(call: &Call<'_>) -> Result {
    let shows_privileges = diagnostic::connection_status(call.request)?;
    let (name, catalog) = (call.conn.user(), call.frontend.core.catalog.borrow());
    let account = name.as_deref().and_then(|name| catalog.account(name)).unwrap_or_default();
    let user = name.map(|name| doc! {"user": account.name_of(&name), "db": &account.database});
    let mut reply = DocumentBuilder::new();
    reply.document("authInfo", |info| {
        info.array("authenticatedUsers", |users| users.extend(user));
        info.append("authenticatedUserRoles", role_names(&account));
        if shows_privileges {
            let all = account.roles.iter().flat_map(privileges);
            info.array("authenticatedUserPrivileges", |array| array.extend(all));
        }
    });
    Ok(reply.into())
}

/// Returns what a role allows, in MongoDB's terms. Tools choose by this what they offer.
fn privileges(grant: &Grant) -> Vec<Document> {
    let Some(role) = grant.definition() else { return Vec::new() };
    let database = if role.scope == Scope::Database { &grant.database } else { "" };
    let on_collections = role.on_collections.iter().flat_map(|it| collection_actions(*it));
    let on_cluster = role.on_cluster.iter().flat_map(|it| cluster_actions(*it));
    let all = [
        (doc! {"db": database, "collection": ""}, Vec::from_iter(on_collections)),
        (doc! {"cluster": true}, Vec::from_iter(on_cluster)),
    ];
    let granted = all.into_iter().filter(|(_, actions)| !actions.is_empty());
    granted.map(|(resource, actions)| doc! {"resource": resource, "actions": actions}).collect()
}

fn collection_actions(operation: Operation) -> &'static [&'static str] {
    match operation {
        Operation::Read => &["find", "dbHash", "validate"],
        Operation::Write => &["insert", "update", "remove"],
        Operation::Create => &["createCollection"],
        Operation::Delete => &["dropCollection", "dropDatabase"],
        Operation::Alter => &["createIndex", "dropIndex"],
        Operation::Describe => &["collStats", "dbStats", "listCollections", "listIndexes"],
        Operation::AlterConfigs => &["collMod"],
        _ => &[],
    }
}

fn cluster_actions(operation: Operation) -> &'static [&'static str] {
    match operation {
        Operation::Alter => {
            &["createUser", "dropUser", "changePassword", "grantRole", "revokeRole"]
        }
        Operation::Describe => {
            &["connPoolStats", "hostInfo", "inprog", "serverStatus", "top", "viewUser"]
        }
        Operation::DescribeConfigs => &["getCmdLineOpts", "getLog"],
        Operation::AlterConfigs => &["dropConnections", "fsync", "killop", "setParameter"],
        _ => &[],
    }
}
