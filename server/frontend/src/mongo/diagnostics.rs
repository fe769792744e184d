//! Commands with which shells and tools describe the server. Replies leave out the fields for which
//! Millpond has no true value.

use super::call::{Call, Reply, Result};
use crate::sasl::SaslMechanism;
use millpond_bson::{DocumentBuilder, Value, doc};
use millpond_mongo::{
    command::diagnostic,
    reply::{count, describe},
};
use millpond_node::metrics::CoreSnapshot;
use millpond_query::Error;
use millpond_runtime::Rt;

pub(super) async fn ping<R: Rt>(_: &Call<'_, R>) -> Result {
    Ok(Reply::default())
}

pub(super) async fn build_info<R: Rt>(call: &Call<'_, R>) -> Result {
    diagnostic::no_arguments(call.request)?;
    Ok(describe::build(call.frontend.frame_bytes_max).into())
}

pub(super) async fn client_address<R: Rt>(call: &Call<'_, R>) -> Result {
    Ok(doc! {"you": call.conn.peer.to_string()}.into())
}

pub(super) async fn is_router<R: Rt>(call: &Call<'_, R>) -> Result {
    Ok(doc! {"isdbgrid": 1, "hostname": call.frontend.core.config.advertise.as_str()}.into())
}

/// Reports the user. ACLs are neither roles nor privileges, so those lists are empty.
pub(super) async fn connection_status<R: Rt>(call: &Call<'_, R>) -> Result {
    let shows_privileges = diagnostic::connection_status(call.request)?;
    let user = call.conn.user().map(|name| doc! {"user": name, "db": "admin"});
    let mut reply = DocumentBuilder::new();
    reply.document("authInfo", |info| {
        info.array("authenticatedUsers", |users| users.extend(user));
        info.array("authenticatedUserRoles", |_| ());
        if shows_privileges {
            info.array("authenticatedUserPrivileges", |_| ());
        }
    });
    Ok(reply.into())
}

pub(super) async fn get_parameter<R: Rt>(call: &Call<'_, R>) -> Result {
    let mechanisms = SaslMechanism::all(call.conn.transport_security.get());
    let parameters = doc! {
        "authenticationMechanisms": Vec::from_iter(mechanisms.map(SaslMechanism::name)),
        "enableTestCommands": call.frontend.core.config.mongo.test_commands,
        "featureCompatibilityVersion": {"version": "8.0"},
        "localLogicalSessionTimeoutMinutes": describe::SESSION_MINUTES,
        "requireApiVersion": false,
    };
    Ok(diagnostic::get_parameter(call.request, &parameters)?.into())
}

pub(super) async fn default_concerns<R: Rt>(_: &Call<'_, R>) -> Result {
    Ok(Reply::from(doc! {
        "defaultReadConcern": {"level": "majority"},
        "defaultWriteConcern": {"w": "majority", "j": true, "wtimeout": 0},
        "defaultReadConcernSource": "implicit",
        "defaultWriteConcernSource": "implicit",
    }))
}

/// Reports the settings that have an equivalent in MongoDB.
pub(super) async fn options<R: Rt>(call: &Call<'_, R>) -> Result {
    let config = &call.frontend.core.config;
    let authorization = if config.authenticate { "enabled" } else { "disabled" };
    let net =
        doc! {"bindIp": config.listen.ip().to_string(), "port": i32::from(call.frontend.port)};
    Ok(Reply::from(doc! {
        "argv": ["millpond", "serve"],
        "parsed": {"net": net, "security": {"authorization": authorization}},
    }))
}

/// Serves the log that mongosh reads at its start. The node's log goes only to standard error.
pub(super) async fn get_log<R: Rt>(call: &Call<'_, R>) -> Result {
    match diagnostic::get_log(call.request)? {
        "*" => Ok(doc! {"names": ["startupWarnings"]}.into()),
        "startupWarnings" => Ok(doc! {"totalLinesWritten": 0, "log": []}.into()),
        name => Err(Error::unsupported(format!("reading the log '{name}'")).into()),
    }
}

pub(super) async fn host_info<R: Rt>(call: &Call<'_, R>) -> Result {
    let core = &call.frontend.core;
    let system = doc! {
        "currentTime": Value::DateTime(core.rt.wall_ms()),
        "hostname": core.config.advertise.as_str(),
        "cpuAddrSize": usize::BITS as i32,
        "cpuArch": std::env::consts::ARCH,
        "memLimitMB": (core.config.memory_bytes >> 20) as i64,
        "numCoresAvailableToProcess": core.cores() as i32,
    };
    Ok(doc! {"system": system, "os": {"type": "Linux"}, "extra": {}}.into())
}

/// Reports the node's metrics, which are up to a second old. Connections and bytes include those of
/// the other protocols.
pub(super) async fn server_status<R: Rt>(call: &Call<'_, R>) -> Result {
    let Call { frontend, .. } = call;
    let cores = frontend.core.shared.snapshots();
    let sum = |of: fn(&CoreSnapshot) -> u64| cores.iter().map(of).sum::<u64>();
    let up_ms = cores.iter().map(|core| core.up_ns / 1_000_000).max().unwrap_or(0) as i64;
    let open = sum(|core| core.connections);
    let capacity = (frontend.connections_max * frontend.core.cores()) as u64;
    Ok(Reply::from(doc! {
        "host": format!("{}:{}", frontend.core.config.advertise, frontend.port),
        "version": describe::VERSION,
        "process": "millpond",
        "uptime": (up_ms / 1000) as f64,
        "uptimeMillis": up_ms,
        "localTime": Value::DateTime(call.rt().wall_ms()),
        "connections": {
            "current": count(open),
            "available": count(capacity.saturating_sub(open)),
            "totalCreated": count(sum(|core| core.connections_accepted)),
        },
        "network": {
            "bytesIn": sum(|core| core.bytes_in) as i64,
            "bytesOut": sum(|core| core.bytes_out) as i64,
        },
    }))
}
