//! ACLs. Users and their roles are managed with MongoDB's commands.

use crate::{failure::Result, session::Caller};
use axum::Json;
use millpond_client::messages::{AclEntry, AlterAcls};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// An [`AclEntry`]. Its numbers are those of Kafka's protocol.
#[derive(Serialize, Deserialize)]
#[serde(remote = "AclEntry")]
struct Fields {
    resource: i32,
    name: String,
    pattern: i32,
    principal: String,
    host: String,
    operation: i32,
    permission: i32,
}

#[derive(Serialize, Deserialize)]
struct Acl(#[serde(with = "Fields")] AclEntry);

pub(super) async fn acls(Caller(client): Caller) -> Result {
    let acls = client.admin().list_acls().await?;
    Ok(Json(json!({ "acls": Vec::from_iter(acls.into_iter().map(Acl)) })))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Change {
    add: Vec<Acl>,
    remove: Vec<Acl>,
}

pub(super) async fn alter_acls(Caller(client): Caller, Json(change): Json<Change>) -> Result {
    let entries = |acls: Vec<Acl>| acls.into_iter().map(|Acl(entry)| entry).collect();
    let change = AlterAcls { add: entries(change.add), remove: entries(change.remove) };
    client.admin().alter_acls(change).await?;
    Ok(Json(json!({})))
}
