//! Lists and interrupts the commands of this node, and lists its sessions and idle cursors.
//!
//! A client sees those of other users only with `Describe` on the cluster, and their arguments only
//! if it may read the collection.

use super::call::{Call, Result, stopped};
use millpond_bson::{Document, DocumentBuilder, Value, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::{
        self,
        acl::Operation::{AlterConfigs, Describe, Read},
    },
};
use millpond_mongo::{
    command::operation,
    reply::{count, describe::SESSION_MINUTES},
};
use millpond_node::Core;
use millpond_query::{
    Code, Error,
    pipeline::{CurrentOp, ListLocalSessions},
};
use millpond_router::{IdleCursor, List};
use millpond_runtime::{Nanos, Rt};
use millpond_telemetry::activity::{Class, Client, Operation, OperationId};
use std::{collections::BTreeMap, rc::Rc};

/// Size to which a listed command is cut, in bytes.
pub(super) const COMMAND_BYTES_MAX: usize = 1024;
/// Maximum fields of a listed command that are considered.
const FIELDS_MAX: usize = 64;
/// Maximum connections, and maximum cursors, that are listed for a core.
const ENTRIES_MAX: usize = 4096;
/// Memory of the entries of one core while they are collected, in bytes.
const CORE_BYTES: usize = ENTRIES_MAX * 512;
const SESSION_NS: Nanos = SESSION_MINUTES as Nanos * 60_000_000_000;

/// The commands whose arguments are listed. Others may hold passwords.
const DISCLOSED: [&str; 15] = [
    "find",
    "getMore",
    "aggregate",
    "count",
    "distinct",
    "insert",
    "update",
    "delete",
    "findAndModify",
    "bulkWrite",
    "create",
    "createIndexes",
    "collMod",
    "explain",
    "currentOp",
];

/// A copy of a [`Client`] for another core.
struct Connection {
    id: u64,
    peer: String,
    user: String,
    application: String,
    /// With a shortened command.
    operation: Option<Operation>,
    running_ns: Nanos,
}

/// Returns the database and the collection that a command names.
pub(super) fn target_of(command: &Document) -> Option<(&str, &str)> {
    let (name, value) = command.first()?;
    let collection = if name == "getMore" { command.get("collection")? } else { value };
    Some((command.get("$db")?.as_str()?, collection.as_str()?))
}

pub(super) async fn current_op(call: &Call<'_>) -> Result {
    let request = operation::current_op(call.request)?;
    let wanted = CurrentOp {
        all_users: !request.is_own_only,
        idle_connections: request.lists_idle,
        idle_cursors: false,
        idle_sessions: false,
        local_ops: true,
    };
    call.reply_with_list("inprog", list(call, &wanted).await?, &request.filter).await
}

/// Returns the input of `$currentOp`.
pub(super) async fn list(call: &Call<'_>, wanted: &CurrentOp) -> Result<List> {
    if wanted.all_users {
        call.authorize_cluster(Describe)?;
    }
    let core = &call.frontend.core;
    let _permit = core.memory.fetch_responses().take(CORE_BYTES * core.cores()).await;
    let only = (!wanted.all_users).then(|| call.caller.user.to_string());
    let mut entries = Vec::new();
    for id in core.core_ids() {
        let (user, lists_idle) = (only.clone(), wanted.idle_connections);
        for connection in
            core.at(id, move |core| connections(core, user, lists_idle)).await.map_err(stopped)?
        {
            entries.push(describe_connection(call, connection));
            call.rt().yield_if_needed().await;
        }
        if wanted.idle_cursors {
            for cursor in core
                .at(id, async |core| core.router.idle_cursors(ENTRIES_MAX))
                .await
                .map_err(stopped)?
            {
                if only.as_ref().is_none_or(|user| *user == cursor.user) {
                    entries.push(describe_cursor(call, cursor));
                }
                call.rt().yield_if_needed().await;
            }
        }
    }
    Ok(entries.into())
}

/// Copies the connections of a core, the active ones first.
async fn connections(
    core: Rc<Core>,
    only_user: Option<String>,
    lists_idle: bool,
) -> Vec<Connection> {
    let is_selected =
        |it: &Rc<Client>| only_user.as_ref().is_none_or(|u| **it.user.borrow() == **u);
    let selected = core.activity.clients().into_iter().filter(is_selected);
    let (mut clients, idle): (Vec<_>, Vec<_>) = selected.partition(|client| client.is_active());
    clients.extend(idle.into_iter().filter(|_| lists_idle));
    let mut copies = Vec::new();
    for client in clients.into_iter().take(ENTRIES_MAX) {
        let operation = client.operation();
        copies.extend((lists_idle || operation.is_some()).then(|| Connection {
            id: client.id,
            peer: client.peer.to_string(),
            user: client.user.borrow().to_string(),
            application: client.application.borrow().to_string(),
            running_ns: operation.as_ref().map_or(0, |it| core.rt.mono().saturating_sub(it.began)),
            operation: operation.map(|it| Operation { command: shorten(&it.command), ..it }),
        }));
        core.rt.yield_if_needed().await;
    }
    copies
}

/// Copies those fields of a command that fit, and marks it if there are others.
pub(super) fn shorten(command: &Document) -> Document {
    let mut short = DocumentBuilder::new();
    let mut is_complete = command.iter().nth(FIELDS_MAX).is_none();
    let is_disclosed = command.first().is_some_and(|it| DISCLOSED.iter().any(|name| it.0 == *name));
    for (position, (name, value)) in command.iter().enumerate().take(FIELDS_MAX) {
        let bytes = short.byte_len() + name.as_bytes().len() + value.byte_len();
        if bytes <= COMMAND_BYTES_MAX && (is_disclosed || position == 0 || name == "$db") {
            short.append(name, value);
        } else {
            is_complete = false;
        }
    }
    short.append_some("$truncated", (!is_complete).then_some(true));
    short.finish()
}

fn describe_connection(call: &Call<'_>, connection: Connection) -> Document {
    let Connection { id, peer, user, application, operation, running_ns } = connection;
    let mut entry = DocumentBuilder::new();
    entry.append("type", "op").append("host", call.host()).append("desc", format!("conn{id}"));
    entry.append("connectionId", count(id)).append("client", peer);
    entry.append_some("appName", Some(application).filter(|name| !name.is_empty()));
    entry.append("active", operation.is_some());
    entry.append_some("effectiveUsers", effective_users(call, &user));
    let Some(Operation { id, class, command, session, .. }) = operation else {
        return entry.finish();
    };
    entry.append("opid", id.0).append_some("lsid", session.map(|id| session_id(id, &user)));
    entry.append("secs_running", (running_ns / 1_000_000_000) as i64);
    entry.append("microsecs_running", (running_ns / 1000) as i64);
    let namespace = target_of(&command).and_then(|(db, name)| Namespace::new(db, name).ok());
    let database = command.get("$db").and_then(|name| name.as_str()).unwrap_or_default();
    entry.append("op", operation_name(class));
    entry.append("ns", namespace.as_ref().map_or(format!("{database}.$cmd"), Namespace::to_string));
    let may_see = user == *call.caller.user || namespace.is_some_and(|it| call.may(Read, &it));
    let fields = command.iter().take(if may_see { usize::MAX } else { 1 });
    entry.document("command", |shown| shown.extend(fields));
    entry.finish()
}

pub(super) fn operation_name(class: Class) -> &'static str {
    match class {
        Class::Query => "query",
        Class::GetMore => "getmore",
        Class::Insert => "insert",
        Class::Update => "update",
        Class::Delete => "remove",
        Class::Command => "command",
    }
}

fn describe_cursor(call: &Call<'_>, cursor: IdleCursor) -> Document {
    let IdleCursor { id, user, session, namespace, idle_ns } = cursor;
    let mut entry = DocumentBuilder::new();
    entry.append("type", "idleCursor").append("host", call.host()).append("ns", namespace);
    entry.append_some("lsid", session.map(|id| session_id(id, &user)));
    entry.append("cursor", doc! {"cursorId": id, "lastAccessDate": time_ago(call, idle_ns)});
    entry.finish()
}

fn effective_users(call: &Call<'_>, principal: &str) -> Option<[Document; 1]> {
    let (name, catalog) = (principal.strip_prefix("User:")?, call.frontend.core.catalog.borrow());
    let account = catalog.account(name).unwrap_or_default();
    (principal != crate::conn::ANONYMOUS)
        .then(|| [doc! {"user": account.name_of(name), "db": &account.database}])
}

fn session_id(id: [u8; 16], principal: &str) -> Document {
    doc! {"id": Value::uuid(id), "uid": Value::binary(0, security::digest(principal))}
}

fn time_ago(call: &Call<'_>, ns: Nanos) -> Value {
    Value::DateTime(call.rt().wall_ms() - (ns / 1_000_000) as i64)
}

/// Interrupts a command of this node. A write that is interrupted may still take effect.
pub(super) async fn kill(call: &Call<'_>) -> Result {
    let (core, id) = (&call.frontend.core, OperationId(operation::kill_op(call.request)?));
    let only_user =
        call.authorize_cluster(AlterConfigs).err().map(|_| call.caller.user.to_string());
    let is_allowed = core.at(id.core(core.cores()), async move |core| {
        let runs_it = |client: &Rc<Client>| client.operation().is_some_and(|it| it.id == id);
        let Some(client) = core.activity.clients().into_iter().find(runs_it) else { return true };
        let is_allowed = only_user.is_none_or(|user| user == **client.user.borrow());
        if is_allowed {
            client.kill();
        }
        is_allowed
    });
    if !is_allowed.await.map_err(stopped)? {
        return Err(Error::new(Code::UNAUTHORIZED, "the operation belongs to another user").into());
    }
    Ok(doc! {"info": "attempting to kill op"}.into())
}

/// Returns the input of `$listLocalSessions`.
pub(super) async fn sessions(call: &Call<'_>, of: &ListLocalSessions) -> Result<List> {
    let mut users: Vec<_> = of.users.iter().map(|user| format!("User:{}", user.name)).collect();
    if users.is_empty() {
        users.push(call.caller.user.to_string());
    }
    if of.all_users || users.iter().any(|user| **user != *call.caller.user) {
        call.authorize_cluster(Describe)?;
    }
    users.sort_unstable();
    let core = &call.frontend.core;
    let _permit = core.memory.fetch_responses().take(CORE_BYTES * core.cores()).await;
    let mut idle = BTreeMap::new();
    for id in core.core_ids() {
        for session in core
            .at(id, async |core| core.activity.sessions(core.rt.mono()))
            .await
            .map_err(stopped)?
        {
            if session.idle_ns < SESSION_NS
                && (of.all_users || users.binary_search(&session.user).is_ok())
            {
                let least = idle.entry((session.id, session.user)).or_insert(session.idle_ns);
                *least = session.idle_ns.min(*least);
            }
        }
    }
    let mut entries = Vec::new();
    for ((id, user), idle_ns) in idle {
        entries.push(doc! {"_id": session_id(id, &user), "lastUse": time_ago(call, idle_ns)});
        call.rt().yield_if_needed().await;
    }
    Ok(entries.into())
}
