//! Transactions: the commands within one, its events and offsets, its commit and its abort.

use super::call::{Call, Reply, Result, compute};
use millpond_metadata::security::acl::{Operation::Read, ResourceType};
use millpond_mongo::{
    InTransaction,
    command::transaction::{self, Processed, encode_token},
};
use millpond_query::{Code, Error};
use millpond_router::{OffsetOutcome, RecoveryToken, Source, Written};
use millpond_runtime::{GroupId, Rt};
use millpond_shard::{Outcome, Statement, TransactionId};

/// Runs `handle` within the command's transaction. A failure aborts the transaction.
pub(super) async fn within(
    call: &Call<'_>,
    place: InTransaction,
    handle: impl AsyncFnOnce(&Call<'_>) -> Result,
) -> Result {
    let (documents, id) = (call.documents(), id_of(call)?);
    let step = if place.starts {
        documents.transactions().start_transaction(id, call.common.read_concern.state)?
    } else {
        documents.transactions().continue_transaction(id).await?
    };
    let inner = call.with_caller(step.caller(&call.caller));
    let handled = handle(&inner).await;
    call.take_counts(&inner);
    let mut reply = handled?;
    step.note_connection(&call.conn.presence);
    let token = if inner.has_write_errors.get() { None } else { step.succeed() };
    let token = token.map(|it| transaction::Token {
        shard: it.shard.0,
        began: it.began,
        region: it.region,
    });
    reply.fields.append("recoveryToken", encode_token(token));
    Ok(reply)
}

pub(super) async fn commit(call: &Call<'_>) -> Result {
    if !transaction::has_token(call.request) {
        call.documents().transactions().require_known_transaction(id_of(call)?)?;
    }
    let time =
        call.documents().transactions().commit_transaction(id_of(call)?, token_of(call)?).await?;
    Ok(Reply { time: Some(time), ..Reply::default() })
}

pub(super) async fn abort(call: &Call<'_>) -> Result {
    call.documents().transactions().abort_transaction(id_of(call)?, token_of(call)?).await?;
    Ok(Reply::default())
}

fn id_of(call: &Call<'_>) -> Result<TransactionId> {
    let id = call.common.transaction.and_then(|place| call.caller.transaction_id(place.number));
    Ok(id.ok_or_else(|| Error::new(Code::INVALID_OPTIONS, "the command has no transaction"))?)
}

fn token_of(call: &Call<'_>) -> Result<Option<RecoveryToken>> {
    let token = transaction::ending(call.request)?;
    Ok(token.map(|it| RecoveryToken {
        shard: GroupId(it.shard),
        began: it.began,
        region: it.region,
    }))
}

/// Adds inserted documents to the transaction, as events for a topic.
pub(super) async fn add_events(
    call: &Call<'_>,
    topic: &str,
    statements: Vec<Statement>,
) -> Result<Written> {
    let (documents, mut written) = (call.documents(), Written::default());
    let destination = documents.transactions().destination(topic).await?;
    for statement in statements {
        let Statement::Insert(document) = statement else {
            return Err(Error::new(Code::ILLEGAL_OPERATION, "events can only be inserted").into());
        };
        let parse = compute(call.rt(), document.byte_len(), move || transaction::event(&document));
        let (event, partition) = parse.await??;
        documents.transactions().add_event(destination, partition, event)?;
        written.outcomes.push(Outcome { count: 1, ..Outcome::default() });
        call.rt().yield_if_needed().await;
    }
    Ok(written)
}

/// Adds the offsets of a consumer group to the transaction.
pub(super) async fn commit_offsets(call: &Call<'_>) -> Result {
    let (group, offsets) = transaction::offsets(call.request)?;
    call.authorize_resource(Read, ResourceType::Group, group)?;
    let (mut reply, mut of_deleted) = (Reply::default(), 0);
    for Processed { topic, topic_id, partition, offsets } in offsets {
        call.authorize_resource(Read, ResourceType::Topic, topic)?;
        let source = Source { topic, topic_id, partition };
        let outcome = call.documents().transactions().add_offset(group, source, offsets).await?;
        of_deleted += i32::from(outcome == OffsetOutcome::TopicDeleted);
    }
    reply.fields.append_some("ofDeletedTopics", (of_deleted > 0).then_some(of_deleted));
    Ok(reply)
}
