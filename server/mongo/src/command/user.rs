//! Commands that manage users and describe roles.

use crate::{
    Request, ensure,
    fields::{Argument, Field, Flag, read_fields, refuse},
};
use millpond_bson::{ArrayRef, Document, DocumentRef, ValueRef};
use millpond_query::{Code, Error, Result};

/// Maximum users or roles that one command names.
const NAMES_MAX: usize = 1024;

/// A user or a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    /// The name.
    pub name: &'a str,
    /// The database, if it is not that of the command.
    pub database: Option<&'a str>,
}

/// Reads a name that is a string, or a document with `db` and the field `key`.
fn name<'a>(field: Field<'a>, key: &'static str, value: ValueRef<'a>) -> Result<Name<'a>> {
    if let Some(name) = value.as_str() {
        return Ok(Name { name, database: None });
    }
    read_fields!(field.nested(value)?, {
        "role" => role: Option<&str>,
        "user" => user: Option<&str>,
        "db" => database: &str,
    });
    let name = if key == "role" { role } else { user };
    let missing = || Error::bad_value(format!("{field} needs the field '{key}'"));
    Ok(Name { name: name.ok_or_else(missing)?, database: Some(database) })
}

fn names<'a>(field: Field<'a>, key: &'static str, all: ArrayRef<'a>) -> Result<Vec<Name<'a>>> {
    let fits = all.iter().nth(NAMES_MAX).is_none();
    ensure!(fits, Code::BAD_VALUE, "{field} must have at most {NAMES_MAX} elements");
    all.iter().map(|value| name(field, key, value)).collect()
}

struct Roles<'a>(Vec<Name<'a>>);

impl<'a> Argument<'a> for Roles<'a> {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        names(field, "role", ArrayRef::read(field, value)?).map(Self)
    }
}

/// The arguments of `createUser` and `updateUser`.
pub struct User<'a> {
    /// The name.
    pub name: &'a str,
    /// The password.
    pub password: Option<&'a str>,
    /// The mechanisms that the password is for, if not all.
    pub mechanisms: Option<Vec<&'a str>>,
    /// In place of a password: its keys, as `admin.system.users` has them. MongoDB lacks this field.
    pub credentials: Option<DocumentRef<'a>>,
    /// The roles.
    pub roles: Option<Vec<Name<'a>>>,
    /// What the application stores with the user.
    pub custom_data: Option<DocumentRef<'a>>,
}

/// Returns the user that the first field names.
pub fn subject(request: &Request) -> Result<&str> {
    request.arguments().field(request.name()).read(Some(request.value()))
}

/// Parses `createUser` or `updateUser`.
pub fn user(request: &Request) -> Result<User<'_>> {
    read_fields!(request.arguments(), {
        "pwd" => password: Option<&str>,
        "roles" => roles: Option<Roles<'_>>,
        "customData" => custom_data: Option<DocumentRef<'_>>,
        "mechanisms" => mechanisms: Option<Vec<&str>>,
        "credentials" => credentials: Option<DocumentRef<'_>>,
        "digestPassword" => digests: Option<bool>,
        "authenticationRestrictions" => restrictions: Option<ArrayRef<'_>>,
    });
    refuse(restrictions.is_some_and(|all| !all.is_empty()), "authenticationRestrictions")?;
    refuse(digests == Some(false), "a password that the client has digested")?;
    let is_known = |name: &&str| ["SCRAM-SHA-1", "SCRAM-SHA-256"].contains(name);
    let are_valid =
        mechanisms.as_ref().is_none_or(|all| !all.is_empty() && all.iter().all(is_known));
    ensure!(are_valid, Code::BAD_VALUE, "the mechanisms are SCRAM-SHA-1 and SCRAM-SHA-256");
    let has_both = password.is_some() && credentials.is_some();
    ensure!(!has_both, Code::BAD_VALUE, "give either 'pwd' or 'credentials'");
    ensure!(password != Some(""), Code::BAD_VALUE, "the password cannot be empty");
    let has_effect = password.is_some() || mechanisms.is_none();
    ensure!(has_effect, Code::BAD_VALUE, "'mechanisms' requires 'pwd'");
    let roles = roles.map(|roles| roles.0);
    Ok(User { name: subject(request)?, password, mechanisms, credentials, roles, custom_data })
}

/// Returns the text that MongoDB's drivers use as the password of SCRAM-SHA-1.
pub fn legacy_digest(name: &str, password: &str) -> String {
    let mut hash = crate::md5::Md5::default();
    hash.update(format!("{name}:mongo:{password}").as_bytes());
    hash.finish()
}

/// The arguments of `_mergeAuthzCollections`, by which `mongorestore` restores users.
#[derive(Debug)]
pub struct Merge<'a> {
    /// The full name of the collection with the users.
    pub users: Option<&'a str>,
    /// That of the collection with custom roles.
    pub roles: Option<&'a str>,
    /// Whether these users replace those that exist.
    pub replaces: bool,
    /// The only database whose users are restored.
    pub database: Option<&'a str>,
}

/// Parses `_mergeAuthzCollections`.
pub fn merge(request: &Request) -> Result<Merge<'_>> {
    read_fields!(request.arguments(), {
        "tempUsersCollection" => users: Option<&str>,
        "tempRolesCollection" => roles: Option<&str>,
        "drop" => replaces: Flag,
        "db" => database: &str,
    });
    let [users, roles, database] =
        [users, roles, Some(database)].map(|it| it.filter(|it| !it.is_empty()));
    Ok(Merge { users, roles, replaces: replaces.0, database })
}

/// Parses `grantRolesToUser` or `revokeRolesFromUser`, and returns the roles.
pub fn roles(request: &Request) -> Result<Vec<Name<'_>>> {
    read_fields!(request.arguments(), { "roles" => roles: Roles<'_> });
    ensure!(!roles.0.is_empty(), Code::BAD_VALUE, "'roles' cannot be empty");
    Ok(roles.0)
}

/// The users or roles to describe.
#[derive(Debug, PartialEq, Eq)]
pub enum Selection<'a> {
    /// Those of the command's database.
    Database,
    /// Those of all databases.
    All,
    /// These.
    Named(Vec<Name<'a>>),
}

fn selection<'a>(request: &'a Request, key: &'static str) -> Result<Selection<'a>> {
    let (field, value) = (request.arguments().field(request.name()), request.value());
    let is_for_all = |spec: DocumentRef<'_>| spec.get("forAllDBs").is_some_and(|it| it.is_truthy());
    Ok(match value {
        _ if value.is_number() || value.as_bool().is_some() => Selection::Database,
        ValueRef::Document(spec) if is_for_all(spec) => Selection::All,
        ValueRef::Array(all) => Selection::Named(names(field, key, all)?),
        _ => Selection::Named(vec![name(field, key, value)?]),
    })
}

/// The arguments of `usersInfo`.
#[derive(Debug)]
pub struct UsersInfo<'a> {
    /// The users.
    pub selection: Selection<'a>,
    /// The condition on their descriptions.
    pub filter: Document,
    /// Whether their privileges are listed.
    pub shows_privileges: bool,
    /// Whether their custom data is included.
    pub shows_custom_data: bool,
}

/// Parses `usersInfo`.
pub fn users_info(request: &Request) -> Result<UsersInfo<'_>> {
    read_fields!(request.arguments(), {
        "filter" => filter: Option<Document>,
        "showPrivileges" => privileges: Flag,
        "showCustomData" => custom_data: Option<Flag>,
        "showCredentials" => credentials: Flag,
        "showAuthenticationRestrictions" => _: Flag,
    });
    refuse(credentials.0, "reading the keys of passwords")?;
    Ok(UsersInfo {
        selection: selection(request, "user")?,
        filter: filter.unwrap_or_default(),
        shows_privileges: privileges.0,
        shows_custom_data: custom_data.is_none_or(|shows| shows.0),
    })
}

/// The arguments of `rolesInfo`.
#[derive(Debug)]
pub struct RolesInfo<'a> {
    /// The roles.
    pub selection: Selection<'a>,
    /// Whether their privileges are listed.
    pub shows_privileges: bool,
    /// Whether the roles of a database include the built-in ones.
    pub shows_builtin: bool,
}

/// Parses `rolesInfo`.
pub fn roles_info(request: &Request) -> Result<RolesInfo<'_>> {
    read_fields!(request.arguments(), {
        "showPrivileges" => privileges: Flag,
        "showBuiltinRoles" => builtin: Flag,
        "showAuthenticationRestrictions" => _: Flag,
    });
    let selection = selection(request, "role")?;
    Ok(RolesInfo { selection, shows_privileges: privileges.0, shows_builtin: builtin.0 })
}
