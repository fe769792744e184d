//! `insert`, `update`, `delete`, `findAndModify` and `bulkWrite`.

use super::{
    buckets,
    call::{self, Call, Reply, Result, compute},
    transactions, user_dumps,
};
use millpond_bson::{Document, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{Create, Read, Write},
};
use millpond_mongo::{
    command::{
        transaction::TOPICS_DATABASE,
        write::{self, BulkWrite, Kind, Operation, Writes},
    },
    reply::{is_transient, write as reply},
};
use millpond_query::{Code, Error};
use millpond_router::Written;
use millpond_runtime::{Rt, rt::timeout};
use std::time::Duration;

/// The usual size of a statement's result in a reply, in bytes.
const RESULT_BYTES: usize = 64;

/// Fails for a name that is reserved, unless it stands for a topic.
fn check_writable(namespace: &Namespace) -> Result<()> {
    if is_topic(namespace) { Ok(()) } else { call::check_writable(namespace) }
}

fn is_topic(namespace: &Namespace) -> bool {
    namespace.database() == TOPICS_DATABASE
}

pub(super) async fn insert(call: &Call<'_>) -> Result {
    let (namespace, writes) = (call.namespace()?, call.parse(write::insert).await?);
    if namespace.as_str() == user_dumps::VERSION {
        return Ok(doc! {"n": writes.operations.len() as i32}.into());
    } else if let Some(series) = buckets::series_of(&namespace) {
        return Box::pin(buckets::insert(call, &series, writes)).await;
    }
    batch(call, Kind::Insert, namespace, writes).await
}

pub(super) async fn update(call: &Call<'_>) -> Result {
    batch(call, Kind::Update, call.namespace()?, call.parse(write::update).await?).await
}

pub(super) async fn delete(call: &Call<'_>) -> Result {
    let (namespace, writes) = (call.namespace()?, call.parse(write::delete).await?);
    if namespace.collection() == "system.users" && call.caller.transaction.is_none() {
        return Box::pin(user_dumps::delete(call, &namespace, writes)).await;
    }
    batch(call, Kind::Delete, namespace, writes).await
}

async fn batch(call: &Call<'_>, kind: Kind, namespace: Namespace, writes: Writes) -> Result {
    check_writable(&namespace)?;
    let Written { outcomes, time, permit } = execute(call, &[namespace], writes, None).await?;
    let bytes = outcomes.len() * RESULT_BYTES;
    let fields = compute(call.rt(), bytes, move || reply::batch(kind, &outcomes)).await??;
    Ok(Reply { fields, time: Some(time), permit })
}

pub(super) async fn find_and_modify(call: &Call<'_>) -> Result {
    let namespace = call.namespace()?;
    check_writable(&namespace)?;
    let (writes, projection) = write::find_and_modify(call.request)?;
    let kind = writes.operations[0].kind();
    let mut written = execute(call, &[namespace], writes, Some(&projection)).await?;
    let fields = reply::find_and_modify(kind, written.outcomes.pop().unwrap_or_default())?;
    Ok(Reply { fields, time: Some(written.time), permit: written.permit })
}

pub(super) async fn bulk_write(call: &Call<'_>) -> Result {
    let BulkWrite { writes, namespaces, errors_only, cursor } =
        call.parse(write::bulk_write).await?;
    let targets = authorize_targets(call, namespaces, &writes).await?;
    let kinds: Vec<Kind> = writes.operations.iter().map(Operation::kind).collect();
    // The permit is released here: the cursor charges the results.
    let Written { outcomes, time, .. } = execute(call, &targets, writes, None).await?;
    let (totals, bytes) = (reply::bulk_totals(&kinds, &outcomes), outcomes.len() * RESULT_BYTES);
    let describe = move || reply::bulk_results(&kinds, &outcomes, errors_only);
    let results = compute(call.rt(), bytes, describe).await?;
    let opened = call.open_list(results.into(), &Document::new(), cursor).await;
    let mut reply = opened.map_err(|error| error.or_applied(true))?;
    reply.fields.append_all(&totals);
    Ok(Reply { time: Some(time), ..reply })
}

/// Checks the names of a `bulkWrite` and the rights on them, before anything is written.
async fn authorize_targets(
    call: &Call<'_>,
    names: Vec<String>,
    writes: &Writes,
) -> Result<Vec<Namespace>> {
    let (mut is_read, mut may_insert) = (vec![false; names.len()], vec![false; names.len()]);
    for operation in &writes.operations {
        is_read[operation.target] |= operation.kind() != Kind::Insert;
        may_insert[operation.target] |= operation.statement.may_insert();
    }
    let mut targets = Vec::with_capacity(names.len());
    for ((name, is_read), may_insert) in names.into_iter().zip(is_read).zip(may_insert) {
        let namespace = Namespace::parse(&name)?;
        call.authorize(if is_read { &[Read, Write] } else { &[Write] }, &namespace)?;
        check_writable(&namespace)?;
        let must_exist = may_insert && !is_topic(&namespace) && !call.may(Create, &namespace);
        if must_exist && call.documents().metadata().collection(&namespace).await?.is_none() {
            call.authorize(&[Create], &namespace)?;
        }
        targets.push(namespace);
        call.rt().yield_if_needed().await;
    }
    Ok(targets)
}

/// Executes the statements of a command. `projection` is that of a `findAndModify`.
///
/// Execution and replication overlap, so `wtimeout` can limit only both together. It is applied to
/// writes of one document; it would abandon a longer write halfway.
async fn execute(
    call: &Call<'_>,
    targets: &[Namespace],
    writes: Writes,
    projection: Option<&Document>,
) -> Result<Written> {
    let limit = call.common.write_concern.and_then(|concern| concern.timeout_ms);
    let limit = limit.filter(|_| writes.is_single()).map(Duration::from_millis);
    let work = Box::pin(execute_runs(call, targets, writes, projection));
    let Some(limit) = limit else { return work.await };
    timeout(call.rt(), limit, work).await.unwrap_or_else(|_| {
        let message = "waiting for replication timed out; the write may still take effect";
        let error = Error::new(Code::WRITE_CONCERN_FAILED, message);
        Err(error.with_details(doc! {"errInfo": {"wtimeout": true}}).into())
    })
}

/// Sends each run of consecutive statements for the same collection as one write.
async fn execute_runs(
    call: &Call<'_>,
    targets: &[Namespace],
    writes: Writes,
    projection: Option<&Document>,
) -> Result<Written> {
    let Writes { operations, ordered, variables, keep_empty_timestamps } = writes;
    let retry_id = call.common.txn_number.and_then(|number| call.caller.transaction_id(number));
    if let Some(id) = retry_id {
        call.documents().transactions().supersede(id);
    }
    let (mut operations, mut all) = (operations.into_iter().peekable(), Written::default());
    while let Some(Operation { target, statement }) = operations.next() {
        let joins = |next: &Operation| next.target == target;
        let others = std::iter::from_fn(|| operations.next_if(joins)).map(|next| next.statement);
        let statements = [statement].into_iter().chain(others).collect();
        let (first_statement, variables) = (all.outcomes.len() as u32, variables.clone());
        let run = millpond_shard::Write {
            statements,
            ordered,
            variables,
            keep_empty_timestamps,
            retry_id,
            first_statement,
            not_after_ms: call.common.not_after_ms,
            ..millpond_shard::Write::default()
        };
        // Waiting for a pool while holding its memory could deadlock.
        all.permit = None;
        let written = write_to(call, &targets[target], run, projection).await;
        let mut written = written.map_err(|error| error.or_applied(first_statement > 0))?;
        if call.caller.transaction.is_some()
            && let Some(error) = written.outcomes.iter().find_map(|it| it.error.as_deref())
        {
            // Drivers look for the label of a conflict only on the error of a whole command.
            if is_transient(error.code) {
                return Err(error.clone().into());
            }
            call.has_write_errors.set(true);
        }
        all.outcomes.append(&mut written.outcomes);
        (all.time, all.permit) = (all.time.max(written.time), written.permit);
        let has_failed = all.outcomes.last().is_some_and(|last| last.error.is_some());
        if (ordered && has_failed) || call.has_write_errors.get() {
            break;
        }
        call.rt().yield_if_needed().await;
    }
    let matches = all.outcomes.iter().filter(|outcome| outcome.upserted.is_none());
    call.returned.set(matches.map(|outcome| outcome.count).sum());
    Ok(all)
}

async fn write_to(
    call: &Call<'_>,
    namespace: &Namespace,
    write: millpond_shard::Write,
    projection: Option<&Document>,
) -> Result<Written> {
    if is_topic(namespace) {
        let events = transactions::add_events(call, namespace.collection(), write.statements);
        return Box::pin(events).await;
    }
    let (documents, may_create) = (call.documents(), call.may(Create, namespace));
    let written = match projection {
        None => documents.writes().write(namespace, write, may_create).await?,
        Some(fields) => {
            Box::pin(documents.writes().find_and_modify(namespace, write, fields, may_create))
                .await?
        }
    };
    call.note_write(namespace);
    Ok(written)
}
