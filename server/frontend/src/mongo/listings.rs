//! Lists and sizes of databases and collections. They include only what the client may describe.

use super::{
    call::{Call, Reply, Result, not_found, stopped},
    user_dumps,
};
use millpond_bson::{Array, ArrayBuilder, Document, doc};
use millpond_metadata::{
    catalog::{Collection, Namespace},
    security::acl::Operation::Describe,
};
use millpond_mongo::{
    command::{collection, diagnostic, options::Kind},
    ensure,
    reply::{describe, with_fields},
};
use millpond_query::{Code, Context, Filter, filter::refuse_searches};
use millpond_resources::evaluator::Movable;
use millpond_router::{List, PROJECTION_OPTION, SYSTEM_VIEWS, declared_key_of, options_of};
use millpond_runtime::{CoreId, Rt};
use millpond_shard::Totals;
use std::{collections::BTreeSet, sync::Arc};

/// The database that exists without collections.
const ADMIN: &str = "admin";
/// Memory of one database while `listDatabases` executes, in bytes.
const DATABASE_BYTES: usize = 256;

async fn visible(call: &Call<'_>, database: &str) -> Result<Vec<Arc<Collection>>> {
    let mut visible = Vec::new();
    for collection in call.documents().metadata().collections(database).await? {
        if call.may(Describe, &collection.namespace) {
            visible.push(collection);
        }
        call.rt().yield_if_needed().await;
    }
    Ok(visible)
}

fn is_view(collection: &Collection) -> bool {
    Kind::of(&options_of(collection)) == Kind::View
}

async fn totals(call: &Call<'_>, collections: &[Arc<Collection>]) -> Result<Totals> {
    let mut sum = Totals::default();
    for collection in collections.iter().filter(|collection| !is_view(collection)) {
        let totals =
            call.documents().statistics().totals(&collection.namespace).await?.unwrap_or_default();
        sum.documents += totals.documents;
        sum.bytes += totals.bytes;
        call.rt().yield_if_needed().await;
    }
    Ok(sum)
}

pub(super) async fn collections(call: &Call<'_>) -> Result {
    let listing = collection::list_collections(call.request)?;
    let (collections, name_only) = (visible(call, call.database()?).await?, listing.name_only);
    let bytes = collections.capacity() * size_of::<Arc<Collection>>();
    let entry = move |name: &str, uuid, options: &Document| match name_only {
        true => doc! {"name": name, "type": Kind::of(options).name()},
        // Tools pass the options to `create`, which would refuse that of a projection.
        false => describe::collection(
            name,
            uuid,
            &options.iter().filter(|it| it.0 != PROJECTION_OPTION).collect(),
        ),
    };
    let has_views = collections.iter().any(|collection| is_view(collection));
    let has_views = has_views.then_some(SYSTEM_VIEWS);
    let computed = user_dumps::listed(call, call.database()?).iter().copied().chain(has_views);
    let entries = collections
        .into_iter()
        .map(move |it| entry(it.namespace.collection(), Some(it.uuid), &options_of(&it)))
        .chain(computed.map(move |name| entry(name, None, &Document::new())));
    call.open_list(List::lazy(entries, bytes), &listing.filter, listing.cursor).await
}

/// Returns the input of `$listClusterCatalog`, which covers all databases if it runs on `admin`.
pub(super) async fn cluster_catalog(call: &Call<'_>, lists_shards: bool) -> Result<List> {
    let is_local = !call.common.read_concern.has_level;
    ensure!(is_local, Code::INVALID_OPTIONS, "$listClusterCatalog needs the read concern local");
    let databases = match call.database()? {
        ADMIN => call.documents().metadata().databases().await?,
        name => vec![name.to_owned()],
    };
    let mut all = Vec::new();
    for database in databases {
        for collection in visible(call, &database).await? {
            let nodes = lists_shards.then(|| nodes_of(call, &collection.namespace));
            all.push((collection, nodes));
        }
    }
    let bytes = size_of_val(all.as_slice());
    let entries = all.into_iter().map(|(collection, nodes)| {
        let (namespace, key) = (&collection.namespace, declared_key_of(&collection));
        let listed = describe::collection("", Some(collection.uuid), &options_of(&collection));
        let mut entry = with_fields(&doc! {"ns": namespace.as_str(), "db": namespace.database()});
        entry.extend(listed.iter().filter(|(field, _)| *field != "name"));
        entry.append("sharded", key.is_some()).append_some("shardKey", key);
        let count = collection.sharding.as_ref().map(|sharding| sharding.partitions as i32);
        entry.append_some("numInitialChunks", count).append_some("shards", nodes);
        entry.finish()
    });
    Ok(List::lazy(entries, bytes))
}

/// Returns the nodes that hold a collection, by their names in `listShards`.
fn nodes_of(call: &Call<'_>, namespace: &Namespace) -> Array {
    let catalog = call.frontend.core.catalog.borrow();
    let shards = catalog.collection(namespace).into_iter().flat_map(|topic| &topic.partitions);
    let nodes = BTreeSet::from_iter(shards.flat_map(|shard| shard.nodes()));
    nodes.iter().map(|id| format!("node{id}")).collect()
}

pub(super) async fn databases(call: &Call<'_>) -> Result {
    let (core, listing) = (&call.frontend.core, collection::list_databases(call.request)?);
    let context = Context::new(core.rt.wall_ms(), core.cluster_time().into(), core.rt.rand());
    let (evaluator, spec) = (core.evaluator(), listing.filter);
    refuse_searches(spec.view())?;
    let parse = move |effort| {
        let context = context.clone();
        context.set_effort(effort);
        Ok((Filter::parse(&spec, &context)?, context))
    };
    let (filter, context) = evaluator.parse(parse).await?;
    // The names are listed twice, so that none are held while waiting for memory.
    let bytes = call.documents().metadata().databases().await?.len() * DATABASE_BYTES;
    let permit = core.memory.fetch_responses().take(bytes + context.reserved_bytes()).await;
    let mut filter = Movable::new((filter, context));
    let (mut entries, mut total) = (ArrayBuilder::new(), 0);
    let mut names = call.documents().metadata().databases().await?;
    if let Err(at) = names.binary_search_by(|name| name.as_str().cmp(ADMIN)) {
        names.insert(at, ADMIN.into());
    }
    for name in names {
        if let Some(entry) = database_entry(call, &name, listing.name_only).await?
            && evaluator
                .apply(&mut filter, &entry, |(filter, context), entry| {
                    filter.matches(entry, context)
                })
                .await?
        {
            total += entry.get("sizeOnDisk").and_then(|size| size.as_i64()).unwrap_or(0);
            entries.push(entry);
        }
    }
    let mut fields = with_fields(&doc! {"databases": entries.finish()});
    if !listing.name_only {
        fields.append("totalSize", total).append("totalSizeMb", total >> 20);
    }
    Ok(Reply { fields, time: None, permit: Some(permit) })
}

/// Returns the entry of a database, unless the client may see none of its collections.
async fn database_entry(call: &Call<'_>, name: &str, name_only: bool) -> Result<Option<Document>> {
    let collections = visible(call, name).await?;
    if collections.is_empty() && !(name == ADMIN && call.may(Describe, &Namespace::new(name, "_")?))
    {
        return Ok(None);
    }
    if name_only {
        return Ok(Some(doc! {"name": name}));
    }
    let bytes = totals(call, &collections).await?.bytes as i64;
    Ok(Some(doc! {"name": name, "sizeOnDisk": bytes, "empty": collections.is_empty()}))
}

pub(super) async fn database_stats(call: &Call<'_>) -> Result {
    let (name, scale) = (call.database()?, diagnostic::scale(call.request)?);
    let collections = visible(call, name).await?;
    let views = collections.iter().filter(|collection| is_view(collection)).count();
    let totals = totals(call, &collections).await?;
    let mut indexes = (0, 0);
    for collection in collections.iter().filter(|collection| !is_view(collection)) {
        let all = call.documents().indexes().list_indexes(&collection.namespace).await?;
        indexes = all.iter().flatten().fold(indexes, |sum, index| (sum.0 + 1, sum.1 + index.bytes));
    }
    let mut reply = with_fields(&describe::database(
        name,
        collections.len() - views,
        views,
        totals,
        indexes,
        scale,
    ));
    let disk = call
        .frontend
        .core
        .at(CoreId(0), async |core| core.disk_space().await)
        .await
        .map_err(stopped)?;
    let scaled = |bytes: u64| bytes as f64 / f64::from(scale);
    reply.append("fsUsedSize", scaled(disk.total_bytes.saturating_sub(disk.free_bytes)));
    reply.append("fsTotalSize", scaled(disk.total_bytes));
    Ok(reply.into())
}

pub(super) async fn collection_stats(call: &Call<'_>) -> Result {
    let (namespace, scale) = (call.namespace()?, diagnostic::scale(call.request)?);
    let totals = call.documents().statistics().totals(&namespace).await?;
    let totals = totals.ok_or_else(|| not_found(&namespace))?;
    let collection = call.documents().metadata().collection(&namespace).await?;
    let is_sharded = collection.is_some_and(|collection| collection.sharding.is_some());
    let mut reply = with_fields(&doc! {"ns": namespace.as_str(), "sharded": is_sharded});
    reply
        .append_all(&call.documents().statistics().storage_stats(&namespace, totals, scale).await?);
    Ok(reply.into())
}
