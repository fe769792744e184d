//! Queries and their cursors.

use super::{
    buckets,
    call::{Call, Reply, Result, check_writable},
    explain::Consumer,
    listings, operations, oplog,
    options::create_default_index,
    origin::Origin,
    profiler, user_dumps,
};
use millpond_bson::{Array, DocumentBuilder, Timestamp, ValueRef, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{Create, Delete, Read, Write},
};
use millpond_mongo::{
    command::{
        cursor::{self, Cursor},
        explain::{self, Explain, Purpose, Subject},
        read::{self, Aggregate, Find, Options},
    },
    ensure, reply,
};
use millpond_query::{
    Code,
    pipeline::{Rules, Source},
};
use millpond_router::{Caller, DocumentError, Explained, Query, ReadOptions, options_of};
use millpond_runtime::Rt;
use millpond_shard::ReadConcern;

pub(super) async fn find(call: &Call<'_>) -> Result {
    let (namespace, find) = (call.namespace()?, read::find(call.request)?);
    let cursor = find.cursor;
    refuse_in_transaction(call, cursor.is_tailable, "a tailable cursor")?;
    if namespace.as_str() == oplog::OPLOG {
        refuse_in_transaction(call, true, "the oplog")?;
        return Box::pin(oplog::find(call, &namespace, find)).await;
    }
    open(call, plan_find(call, &namespace, find).await?, cursor).await
}

async fn open(call: &Call<'_>, query: Query, cursor: Cursor) -> Result {
    call.open_with_origin(query, cursor, &|| Some(Origin::of(call).into_document())).await
}

async fn plan_find(call: &Call<'_>, namespace: &Namespace, find: Find) -> Result<Query> {
    if is_internal(namespace) {
        let stages = find.query.stages().collect();
        if let Some(query) = Box::pin(plan_internal(call, namespace, stages)).await? {
            return Ok(query);
        }
    }
    let options = read_options(call, find.options);
    call.documents().queries().find(namespace, &find.query, &options).await
}

/// Whether a name may be that of a collection that MongoDB stores, and Millpond computes here.
fn is_internal(namespace: &Namespace) -> bool {
    namespace.collection().starts_with("system.") || namespace.as_str() == oplog::OPLOG
}

/// Plans an aggregation of such a collection. An empty result would let a tool dump nothing.
async fn plan_internal(
    call: &Call<'_>,
    namespace: &Namespace,
    stages: Array,
) -> Result<Option<Query>> {
    let queries = call.documents().queries();
    let query = if namespace.as_str() == oplog::OPLOG {
        return Err(
            millpond_query::Error::unsupported("another read of the oplog than find").into()
        );
    } else if let Some(documents) = user_dumps::documents(call, namespace).await? {
        let is_output = |it: millpond_bson::ValueRef<'_>| {
            it.as_document().is_some_and(|it| it.contains_key("$out") || it.contains_key("$merge"))
        };
        ensure!(
            !stages.iter().any(is_output),
            Code::COMMAND_NOT_SUPPORTED,
            "{namespace} cannot be copied by a pipeline"
        );
        Some(queries.aggregate_list(namespace.database(), stages.view(), documents.into()).await?)
    } else {
        buckets::plan(call, namespace, stages.view()).await?
    };
    Ok(query.map(|it| it.with_namespace(namespace)))
}

fn refuse_in_transaction(call: &Call<'_>, is_used: bool, feature: &str) -> Result<()> {
    ensure!(
        !is_used || call.caller.transaction.is_none(),
        Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION,
        "{feature} cannot be used in a transaction"
    );
    Ok(())
}

fn read_options(call: &Call<'_>, options: Options) -> ReadOptions {
    let Options { collation, variables, hints, forbids_disk_use } = options;
    let snapshot = call.caller.transaction.as_ref().map(|it| ReadConcern::At(it.pin()));
    let concern = snapshot.unwrap_or(call.common.read_concern.state);
    let explains = call.request.name() == "explain";
    ReadOptions {
        collation,
        variables,
        concern,
        hints,
        explains,
        forbids_disk_use,
        profile: profiler::entries(call),
        ..ReadOptions::default()
    }
}

pub(super) async fn count(call: &Call<'_>) -> Result {
    let (namespace, find) = (call.namespace()?, read::count(call.request)?);
    if is_internal(&namespace)
        && let Some(query) =
            Box::pin(plan_internal(call, &namespace, find.query.stages().collect())).await?
    {
        let count = call.documents().queries().for_each(query, async |_| Ok(())).await?;
        return Ok(doc! {"n": reply::count(count)}.into());
    }
    let options = read_options(call, find.options);
    let counted = call.documents().queries().count(&namespace, &find.query, &options).await?;
    call.returned.set(1);
    Ok(Reply { time: Some(counted.time), ..doc! {"n": reply::count(counted.value)}.into() })
}

pub(super) async fn distinct(call: &Call<'_>) -> Result {
    let (namespace, (key, find)) = (call.namespace()?, read::distinct(call.request)?);
    let options = read_options(call, find.options);
    let found = call
        .documents()
        .queries()
        .distinct(&namespace, key.as_bytes(), &find.query.filter, &options)
        .await?;
    call.returned.set(found.value.len() as u64);
    let mut fields = DocumentBuilder::with_capacity(found.value.byte_len() + reply::ENVELOPE_BYTES);
    fields
        .append("values", found.value)
        .append_some("atClusterTime", call.reported_snapshot(found.snapshot).map(Timestamp::from));
    Ok(Reply { fields, time: Some(found.time), permit: found.permit })
}

pub(super) async fn aggregate(call: &Call<'_>) -> Result {
    let aggregate = read::aggregate(call.request)?;
    let (cursor, explains) = (aggregate.cursor, aggregate.explain);
    ensure!(cursor.is_some() || explains, Code::FAILED_TO_PARSE, "'cursor' is required");
    let consumer = Consumer::Pipeline(aggregate.stages.clone());
    let query = plan_aggregate(call, aggregate).await?;
    if explains {
        return super::explain::describe(call, call.request, query, consumer, false).await;
    }
    let Some(output) = query.output().cloned() else {
        return open(call, query, cursor.unwrap_or_default()).await;
    };
    let is_new = call.documents().metadata().collection(&output).await?.is_none();
    let reply = call.open(query, cursor.unwrap_or_default()).await?;
    if is_new && let Some(created) = call.documents().metadata().collection(&output).await? {
        create_default_index(call, &output, &options_of(&created)).await?;
    }
    call.note_write(&output);
    Ok(reply)
}

/// Plans an aggregation, and checks the rights on its input and its output.
async fn plan_aggregate(call: &Call<'_>, aggregate: Aggregate) -> Result<Query> {
    let (database, stages) = (call.database()?, aggregate.stages.view());
    let input = aggregate.collection.map(|name| Namespace::new(database, &name)).transpose()?;
    input.iter().try_for_each(|input| call.authorize(&[Read], input))?;
    let mut options = read_options(call, aggregate.options);
    options.explains |= aggregate.explain;
    let internal = match input.as_ref().filter(|it| is_internal(it)) {
        Some(input) => Box::pin(plan_internal(call, input, aggregate.stages.clone())).await?,
        None => None,
    };
    let mut query = match internal {
        Some(query) => query,
        None => {
            call.documents().queries().aggregate(database, input.as_ref(), stages, &options).await?
        }
    };
    call.authorize_reads(&query.foreign_namespaces())?;
    ensure!(
        !call.common.is_strict || (!aggregate.explain && query.source().is_none_or(is_stable)),
        Code::API_STRICT_ERROR,
        "this aggregation is not part of the Stable API"
    );
    let reads_documents =
        matches!(query.source(), None | Some(Source::Collection | Source::Documents));
    refuse_in_transaction(call, !reads_documents, "the first stage of this pipeline")?;
    refuse_in_transaction(call, query.output().is_some(), "$out or $merge")?;
    let is_stream = matches!(query.source(), Some(Source::ChangeStream(_)));
    let is_snapshot = call.common.read_concern.is_snapshot();
    ensure!(
        !(is_stream && is_snapshot),
        Code::INVALID_OPTIONS,
        "a change stream cannot read a snapshot"
    );
    feed(call, &mut query).await?;
    if let Some(output) = query.output() {
        let is_linearizable = options.concern == ReadConcern::Linearizable;
        ensure!(!is_linearizable, Code::INVALID_OPTIONS, "$out and $merge cannot be linearizable");
        authorize_output(call, output, stages.iter().last()).await?;
    }
    Ok(query)
}

/// Gives a query its input, if that describes the server.
async fn feed(call: &Call<'_>, query: &mut Query) -> Result<()> {
    let input = match query.source() {
        Some(Source::CurrentOp(wanted)) => Box::pin(operations::list(call, wanted)).await?,
        Some(Source::ListLocalSessions(of)) => Box::pin(operations::sessions(call, of)).await?,
        Some(Source::QueryStats) => Box::pin(profiler::query_stats(call)).await?,
        Some(Source::ClusterCatalog { lists_shards }) => {
            Box::pin(listings::cluster_catalog(call, *lists_shards)).await?
        }
        _ => return Ok(()),
    };
    query.feed(input);
    Ok(())
}

fn is_stable(source: &Source) -> bool {
    match source {
        Source::Collection | Source::Documents => true,
        Source::ChangeStream(stream) => stream.is_expanded.is_none(),
        Source::CollStats(stats) => !stats.storage_stats,
        _ => false,
    }
}

async fn authorize_output(
    call: &Call<'_>,
    output: &Namespace,
    stage: Option<ValueRef<'_>>,
) -> Result<()> {
    check_writable(output)?;
    if !stage
        .and_then(|stage| stage.as_document())
        .is_some_and(|stage| stage.contains_key("$merge"))
    {
        return call.authorize(&[Write, Create, Delete], output);
    }
    call.authorize(&[Read, Write], output)?;
    match call.documents().metadata().collection(output).await? {
        Some(_) => Ok(()),
        None => call.authorize(&[Create], output),
    }
}

pub(super) async fn explain(call: &Call<'_>) -> Result {
    let Explain { command, subject, execute } = call.parse(explain::explain).await?;
    let (find, purpose) = match subject {
        Subject::Aggregate(aggregate) => {
            let consumer = Consumer::Pipeline(aggregate.stages.clone());
            let query = plan_aggregate(call, aggregate).await?;
            return super::explain::describe(call, &command, query, consumer, execute).await;
        }
        Subject::Find(find, purpose) => (find, purpose),
    };
    let namespace = Namespace::new(call.common.database, command.collection()?)?;
    call.authorize(&[Read], &namespace)?;
    let consumer = Consumer::Find(find.query.clone(), command.name().to_owned());
    let explaining = Box::pin(explain_selection(call, &namespace, find, purpose, execute));
    let name = namespace.as_str();
    super::explain::describe_with(call, &command, name, explaining, consumer, execute).await
}

/// Plans a read as its command does and, with `execute`, runs it.
async fn explain_selection(
    call: &Call<'_>,
    namespace: &Namespace,
    find: Find,
    purpose: Purpose,
    execute: bool,
) -> Result<Explained> {
    let queries = call.documents().queries();
    let query = match &purpose {
        Purpose::Return => plan_find(call, namespace, find).await?,
        Purpose::Count => {
            let options = read_options(call, find.options);
            return queries.explain_count(namespace, &find.query, &options, execute).await;
        }
        Purpose::Distinct(key) => {
            let options = read_options(call, find.options);
            queries.plan_distinct(namespace, key.as_bytes(), &find.query.filter, &options).await?
        }
        Purpose::Write => {
            let options =
                ReadOptions { rules: Rules::like_write(), ..read_options(call, find.options) };
            queries.find(namespace, &find.query, &options).await?
        }
    };
    let explained = queries.explain(query, execute).await?;
    // A write runs wholly at its shards, and not in the stages of the find that stands for it.
    Ok(Explained { outline: explained.outline.filter(|_| purpose != Purpose::Write), ..explained })
}

pub(super) async fn get_more(call: &Call<'_>) -> Result {
    let (database, request) = (call.database()?, cursor::get_more(call.request)?);
    // The node checks the cursor's owner and namespace. The right may have been revoked since.
    if !request.collection.starts_with("$cmd.") {
        call.authorize(&[Read], &Namespace::new(database, request.collection)?)?;
    }
    let namespace = format!("{database}.{}", request.collection);
    // The `maxTimeMS` of a `getMore` is not a deadline.
    let caller = Caller { deadline: None, ..call.caller.clone() };
    let (documents, wait) = (call.frontend.core.documents(&caller), request.wait_ms);
    let wait = wait.map(|ms| ms * 1_000_000);
    let mut batch = documents
        .queries()
        .get_more_within(request.id, &namespace, request.batch_size, wait)
        .await?;
    call.caller.examined.replace(batch.examined.take().unwrap_or_default());
    call.origin.replace(batch.origin.take());
    call.awaits_data.set(batch.awaits_data);
    call.reply_with_batch(batch, &namespace, false).await
}

pub(super) async fn kill_cursors(call: &Call<'_>) -> Result {
    let (mut killed, mut not_found, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for id in cursor::kill_cursors(call.request)? {
        match call.documents().queries().kill_cursor(id).await {
            Ok(true) => killed.push(id),
            Ok(false) => not_found.push(id),
            Err(DocumentError::Unavailable { .. }) => unknown.push(id),
            Err(error) => return Err(error),
        }
        call.rt().yield_if_needed().await;
    }
    Ok(Reply::from(doc! {
        "cursorsKilled": killed,
        "cursorsNotFound": not_found,
        "cursorsAlive": [],
        "cursorsUnknown": unknown,
    }))
}
