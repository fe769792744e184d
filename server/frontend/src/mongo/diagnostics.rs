//! Commands with which shells and tools describe the server. Replies leave out the fields for which
//! Millpond has no true value.

use super::call::{Call, Reply, Result};
use millpond_bson::doc;
use millpond_mongo::{command::diagnostic, ensure, reply::describe};
use millpond_query::Code;

pub(super) async fn ping(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    Ok(Reply::default())
}

pub(super) async fn build_info(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    Ok(describe::build(call.frontend.frame_bytes_max).into())
}

pub(super) async fn client_address(call: &Call<'_>) -> Result {
    Ok(doc! {"you": call.conn.peer.to_string()}.into())
}

pub(super) async fn is_router(call: &Call<'_>) -> Result {
    let is_router = call.frontend.core.config.mongo.replica_set.is_none();
    ensure!(is_router, Code::COMMAND_NOT_FOUND, "no such command: 'isdbgrid'");
    Ok(doc! {"isdbgrid": 1, "hostname": call.frontend.core.config.advertise.as_str()}.into())
}

pub(super) async fn default_concerns(_: &Call<'_>) -> Result {
    Ok(Reply::from(doc! {
        "defaultReadConcern": {"level": "majority"},
        "defaultWriteConcern": {"w": "majority", "j": true, "wtimeout": 0},
        "defaultReadConcernSource": "implicit",
        "defaultWriteConcernSource": "implicit",
    }))
}

/// Reports the settings that have an equivalent in MongoDB.
pub(super) async fn options(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    let config = &call.frontend.core.config;
    let authorization = if config.authenticate { "enabled" } else { "disabled" };
    let net =
        doc! {"bindIp": config.listen.ip().to_string(), "port": i32::from(call.frontend.port)};
    Ok(Reply::from(doc! {
        "argv": ["millpond", "serve"],
        "parsed": {"net": net, "security": {"authorization": authorization}},
    }))
}
