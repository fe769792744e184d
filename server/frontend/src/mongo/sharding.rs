//! `enableSharding`, `shardCollection` and `listShards`.

use super::call::{Call, Reply, Result, check_writable};
use millpond_bson::{Array, doc};
use millpond_metadata::{
    catalog::{Namespace, Node},
    security::acl::Operation::{Alter, Create},
};
use millpond_mongo::{command::sharding, ensure};
use millpond_query::Code;

/// As in MongoDB since version 6, any database may have sharded collections without this command.
pub(super) async fn enable(call: &Call<'_>) -> Result {
    let database = sharding::enable_sharding(call.request)?;
    Namespace::check_database(database)?;
    check_shardable(database).map(|()| Reply::default())
}

pub(super) async fn shard_collection(call: &Call<'_>) -> Result {
    let request = sharding::shard_collection(call.request)?;
    let namespace = Namespace::parse(request.namespace)?;
    call.authorize(&[Create, Alter], &namespace)?;
    check_shardable(namespace.database())?;
    check_writable(&namespace)?;
    call.documents()
        .namespaces()
        .shard_collection(&namespace, &request.key, request.shards)
        .await?;
    call.note_write(&namespace);
    Ok(doc! {"collectionsharded": namespace.as_str()}.into())
}

fn check_shardable(database: &str) -> Result<()> {
    let is_reserved = matches!(database, "admin" | "config" | "local");
    ensure!(!is_reserved, Code::ILLEGAL_OPERATION, "the database {database} cannot be sharded");
    Ok(())
}

/// Lists the nodes: they are what holds the shards of all collections.
pub(super) async fn list_shards(call: &Call<'_>) -> Result {
    let (core, catalog) = (&call.frontend.core, call.frontend.core.catalog.borrow());
    let entry = |id: u64, host: &str, port: u16| {
        doc! {"_id": format!("node{id}"), "host": format!("{host}:{port}"), "state": 1}
    };
    let mut shards: Vec<_> =
        catalog.nodes().map(|(id, Node { host, port, .. })| entry(id, host, *port)).collect();
    if shards.is_empty() {
        let config = &core.config;
        shards.push(entry(core.identity.node_id, &config.advertise, config.listen.port()));
    }
    Ok(doc! {"shards": Array::from_iter(shards)}.into())
}
