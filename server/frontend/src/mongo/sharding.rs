//! Commands that shard collections, that list, split, merge and move their shards, and those of zones
//! and of the balancer.

use super::call::{Call, Reply, Result, check_writable};
use millpond_bson::{Array, Document, doc};
use millpond_elastic::{Balancer, Elastic, Selector, Settings, ZoneMember};
use millpond_metadata::{
    catalog::{Namespace, Node},
    catalog::{Partition, Shard, Topic},
    security::acl::Operation::{Alter, Create, Read},
};
use millpond_mongo::{
    command::sharding::{self, Chunk, Chunks, MoveChunk},
    command::sharding::{BalancerSettings, ShardCollection},
    ensure,
};
use millpond_query::Code;
use millpond_router::DocumentError;

/// As in MongoDB since version 6, any database may have sharded collections without this command.
pub(super) async fn enable(call: &Call<'_>) -> Result {
    let database = sharding::enable_sharding(call.request)?;
    Namespace::check_database(database)?;
    check_shardable(database).map(|()| Reply::default())
}

pub(super) async fn shard_collection(call: &Call<'_>) -> Result {
    let ShardCollection { namespace, key, shards, is_unique } =
        sharding::shard_collection(call.request)?;
    let (namespace, namespaces) = (to_change(call, namespace)?, call.documents().namespaces());
    call.authorize(&[Create], &namespace)?;
    check_writable(&namespace)?;
    match namespaces.shard_collection(&namespace, &key, shards).await {
        Err(error) if error.is_not_empty() => {
            elastic(call, &namespace).set_key(&key, shards, is_unique).await?
        }
        Ok(()) if is_unique => namespaces.index_shard_key(&namespace, &key, true).await?,
        result => result?,
    }
    call.note_write(&namespace);
    Ok(doc! {"collectionsharded": namespace.as_str()}.into())
}

pub(super) async fn reshard_collection(call: &Call<'_>) -> Result {
    let ShardCollection { namespace, key, shards, is_unique } =
        sharding::shard_collection(call.request)?;
    let namespace = to_change(call, namespace)?;
    check_writable(&namespace)?;
    elastic(call, &namespace).set_key(&key, shards, is_unique).await?;
    Ok(Reply::default())
}

pub(super) async fn set_zone(call: &Call<'_>) -> Result {
    let (name, bounds, zone) = sharding::zone_range(call.request)?;
    elastic(call, &to_change(call, name)?).set_zone(bounds, zone).await?;
    Ok(Reply::default())
}

pub(super) async fn add_to_zone(call: &Call<'_>) -> Result {
    set_member(call, true).await
}

pub(super) async fn remove_from_zone(call: &Call<'_>) -> Result {
    set_member(call, false).await
}

async fn set_member(call: &Call<'_>, is_member: bool) -> Result {
    let (node, zone) = sharding::zone_member(call.request)?;
    let member = Some(ZoneMember { zone: zone.into(), node, is_member });
    balancer(call, Settings { member, ..Settings::default() }).await.map(|_| Reply::default())
}

pub(super) async fn balancer_status(call: &Call<'_>) -> Result {
    balancer(call, Settings::default()).await
}

pub(super) async fn start_balancer(call: &Call<'_>) -> Result {
    balancer(call, Settings { is_paused: Some(false), ..Settings::default() }).await
}

pub(super) async fn stop_balancer(call: &Call<'_>) -> Result {
    balancer(call, Settings { is_paused: Some(true), ..Settings::default() }).await
}

pub(super) async fn configure_balancer(call: &Call<'_>) -> Result {
    let BalancerSettings { splits, busy_percent, split_bytes, repair_after_ms, copy_bytes_per_s } =
        sharding::configure_balancer(call.request)?;
    let busy_millionths = busy_percent.map(|percent| (percent * 1e4).round() as u32);
    let settings = Settings {
        splits,
        busy_millionths,
        split_bytes,
        repair_after_ms,
        copy_bytes_per_s,
        ..<_>::default()
    };
    balancer(call, settings).await
}

async fn balancer(call: &Call<'_>, settings: Settings) -> Result {
    let status = Balancer(&call.frontend.core).configure(settings).await;
    Ok(status.map_err(DocumentError::from)?.into())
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

/// Tells the Rust client where each shard is led, and its lowest key unless that is a hash.
pub(super) async fn list_routes(call: &Call<'_>) -> Result {
    let namespace = Namespace::parse(sharding::list_chunks(call.request)?)?;
    call.authorize(&[Read], &namespace)?;
    let (core, catalog) = (&call.frontend.core, call.frontend.core.catalog.borrow());
    let route = |(shard, place): (&Shard, &Partition)| {
        let leader = core.leaders.leader_or_preferred(place).0;
        let (host, ports) = match catalog.node(leader).filter(|_| leader != core.identity.node_id) {
            Some(node) => (&node.host, &node.ports[..]),
            None => (&core.config.advertise, &call.frontend.ports[..]),
        };
        let port = ports.get(usize::from(place.log_dir.0) % ports.len().max(1));
        let min = (!shard.min.is_empty()).then(|| Document::from_trusted(shard.min.clone()));
        doc! {"min": min, "host": host.as_str(), "port": port.map(|it| i32::from(*it))}
    };
    let shards = catalog.collection(&namespace).into_iter().flat_map(Topic::serving_shards);
    Ok(doc! {"routes": Array::from_iter(shards.map(route))}.into())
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
        let zones = catalog.zones().iter().filter(|(_, nodes)| nodes.contains(&id));
        let tags = Array::from_iter(zones.map(|(zone, _)| zone.as_str()));
        doc! {"_id": format!("node{id}"), "host": format!("{host}:{port}"), "state": 1, "tags": tags}
    };
    let mut shards: Vec<_> =
        catalog.nodes().map(|(id, Node { host, port, .. })| entry(id, host, *port)).collect();
    if shards.is_empty() {
        let config = &core.config;
        shards.push(entry(core.identity.node_id, &config.advertise, config.listen.port()));
    }
    Ok(doc! {"shards": Array::from_iter(shards)}.into())
}
