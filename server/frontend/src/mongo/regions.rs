//! Commands on regions, which `millpond region` sends. `docs/regions.md` lists their fields.

use super::call::{Call, Reply, Result};
use millpond_bson::{Array, Document, doc};
use millpond_metadata::catalog::regions::{Region, RegionId, Stream};
use millpond_mongo::command::region;
use millpond_query::Error;
use millpond_regions::{RegionCommand, RegionStatus, Regions, StreamStatus};

pub(super) async fn add(call: &Call<'_>) -> Result {
    let addresses = region::add(call.request)?;
    change(call, RegionCommand::Add { name: name(call)?, addresses }).await
}

pub(super) async fn remove(call: &Call<'_>) -> Result {
    let force = region::remove(call.request)?;
    change(call, RegionCommand::Remove { name: name(call)?, force }).await
}

pub(super) async fn replicate(call: &Call<'_>) -> Result {
    let (mode, policy) = region::replicate(call.request)?;
    let mode = mode.parse().map_err(|why: String| Error::bad_value(why))?;
    change(call, RegionCommand::Replicate { topic: name(call)?, mode, policy }).await
}

pub(super) async fn unreplicate(call: &Call<'_>) -> Result {
    change(call, RegionCommand::Unreplicate { topic: name(call)? }).await
}

pub(super) async fn switchover(call: &Call<'_>) -> Result {
    let topic = region::switchover(call.request)?.map(str::to_owned);
    change(call, RegionCommand::Switchover { topic, to: name(call)? }).await
}

/// Returns the region or the topic that the first field names.
fn name(call: &Call<'_>) -> Result<String> {
    let invalid = || Error::type_mismatch(format!("'{}' must be a string", call.request.name()));
    Ok(call.request.value().as_str().ok_or_else(invalid)?.to_owned())
}

async fn change(call: &Call<'_>, command: RegionCommand) -> Result {
    Regions::of(&call.frontend.core).change(command).await?;
    Ok(Reply::default())
}

/// Reports whether clients should use this region. The reason is left to [`status`].
pub(super) async fn health(call: &Call<'_>) -> Result {
    Ok(doc! {"healthy": Regions::of(&call.frontend.core).health(None).is_ok()}.into())
}

pub(super) async fn status(call: &Call<'_>) -> Result {
    let status = Regions::of(&call.frontend.core).status().await?;
    let map = &status.map;
    let regions = map.regions.iter().map(|(id, region)| describe_region(&status, *id, region));
    let topics = map.topics().map(|(name, stream)| describe_topic(&status, name, stream));
    let patterns = map.rules.iter().map(|(pattern, rule)| {
        doc! {"pattern": pattern, "mode": rule.mode.to_string(), "home": map.name_of(rule.home)}
    });
    let reply = doc! {
        "region": status.me.map(|me| map.name_of(me)),
        "version": map.version as i64,
        "hasLease": status.has_lease,
        "regions": Array::from_iter(regions),
        "topics": Array::from_iter(topics),
        "patterns": Array::from_iter(patterns),
        "leftOut": Array::from_iter(&status.left_out),
    };
    Ok(reply.into())
}

fn describe_region(status: &RegionStatus, id: RegionId, region: &Region) -> Document {
    let contact = status.contacts.get(&id).copied().unwrap_or_default();
    let lags = || status.streams.values().filter_map(|stream| stream.lag.get(&id));
    doc! {
        "name": &region.name,
        "addresses": Array::from_iter(&region.addresses),
        "lost": region.is_lost,
        "reachable": contact.is_reachable || status.me == Some(id),
        "silentMs": contact.silent_ms as i64,
        "roundTripMs": contact.round_trip_ms.map(|ms| ms as i64),
        "lagRecords": lags().map(|lag| lag.records).sum::<u64>() as i64,
        "lagMs": lags().map(|lag| lag.ms).max().unwrap_or(0) as i64,
    }
}

fn describe_topic(status: &RegionStatus, name: &str, stream: &Stream) -> Document {
    let map = &status.map;
    let StreamStatus { problem, lag } = status.streams.get(name).cloned().unwrap_or_default();
    let lag = lag.iter().map(|(id, lag)| {
        doc! {"region": map.name_of(*id), "records": lag.records as i64, "ms": lag.ms as i64}
    });
    doc! {
        "name": name,
        "collection": stream.definition.collection.as_ref().map(|it| it.namespace.as_str()),
        "mode": stream.mode.to_string(),
        "conflicts": Document::from_bytes(stream.policy.clone()).ok(),
        "partitions": i64::from(stream.partitions()),
        "lanes": Array::from_iter(stream.lanes.iter().map(|id| map.name_of(*id))),
        "home": map.name_of(stream.home),
        "movingFrom": stream.moving_from.map(|id| map.name_of(id)),
        "partOf": stream.follows.as_deref(),
        "seeded": map.is_seeded(stream),
        "copying": Array::from_iter(stream.lacking.keys().map(|id| map.name_of(*id))),
        "problem": problem,
        "lag": Array::from_iter(lag),
    }
}
