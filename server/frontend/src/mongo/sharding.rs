//! Commands that shard collections, and that list, split, merge and move their shards.

use super::call::{Call, Reply, Result, check_writable};
use millpond_bson::{Array, doc};
use millpond_elastic::{Elastic, Selector};
use millpond_metadata::{
    catalog::{Namespace, Node},
    security::acl::Operation::{Alter, Create, Read},
};
use millpond_mongo::{
    command::sharding::{self, Chunk, Chunks, MoveChunk},
    ensure,
};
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

pub(super) async fn split(call: &Call<'_>) -> Result {
    let (name, chunk, middle) = sharding::split(call.request)?;
    let namespace = to_change(call, name)?;
    elastic(call, &namespace).split(selector(chunk), middle).await?;
    Ok(Reply::default())
}

pub(super) async fn merge(call: &Call<'_>) -> Result {
    let (name, chunks) = sharding::merge_chunks(call.request)?;
    let namespace = to_change(call, name)?;
    let shards = elastic(call, &namespace);
    match chunks {
        Chunks::Between(bounds) => shards.merge_between(bounds).await?,
        Chunks::Numbers([first, last]) => {
            shards.merge(Selector::Number(first), Selector::Number(last)).await?
        }
    }
    Ok(Reply::default())
}

pub(super) async fn relocate(call: &Call<'_>) -> Result {
    let MoveChunk { namespace, chunk, node, core } = sharding::move_chunk(call.request)?;
    let namespace = to_change(call, namespace)?;
    elastic(call, &namespace).relocate(selector(chunk), node, core).await?;
    Ok(Reply::default())
}

/// The bounds of shards are values of `_id`, so the list needs the right to read.
pub(super) async fn list_chunks(call: &Call<'_>) -> Result {
    let namespace = Namespace::parse(sharding::list_chunks(call.request)?)?;
    call.authorize(&[Read], &namespace)?;
    Ok(elastic(call, &namespace).list().await?.into())
}

/// Returns the collection whose shards the client may change.
fn to_change(call: &Call<'_>, name: &str) -> Result<Namespace> {
    let namespace = Namespace::parse(name)?;
    call.authorize(&[Alter], &namespace)?;
    check_shardable(namespace.database())?;
    Ok(namespace)
}

fn elastic<'a>(call: &'a Call<'_>, namespace: &'a Namespace) -> Elastic<'a> {
    Elastic { core: &call.frontend.core, caller: &call.caller, namespace }
}

fn selector(chunk: Chunk) -> Selector {
    match chunk {
        Chunk::Number(number) => Selector::Number(number),
        Chunk::Owner(document) => Selector::Owner(document),
    }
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
