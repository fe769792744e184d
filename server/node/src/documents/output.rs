//! Writes the results of a pipeline to a collection: `$out` and `$merge`.
//!
//! `$out` fills a staging collection and renames it, so readers see all results or none. The
//! writes of both are retryable in a session of their own, so they survive a change of the leader.

use super::{
    Documents,
    batch::{Batch, Limits, Progress},
    error::{DocumentError, Result},
    resolve::options_of,
    write::Recipient,
};
use crate::{
    cursors::{Activity, Cursor},
    evaluator::Movable,
};
use millpond_bson::{Document, Value, doc, value};
use millpond_metadata::catalog::Namespace;
use millpond_query::{
    Code, Context, Pipeline,
    pipeline::{Merge, Sink, WhenMatched, WhenNotMatched},
};
use millpond_runtime::Rt;
use millpond_shard::{Action, Modify, Outcome, SessionId, Statement, Transaction, Write};

const MERGE_WITHOUT_MATCH: Code = Code(13113);
const OUT_TO_CAPPED: Code = Code(17152);
const MERGE_ON_NULL: Code = Code(51132);
const MERGE_WITHOUT_UNIQUE_INDEX: Code = Code(51183);
const MERGE_ON_ARRAY: Code = Code(51185);

impl<R: Rt> Documents<'_, R> {
    /// Runs a cursor to its end and writes its results. Returns an empty batch.
    pub(super) async fn write_output(self, cursor: &mut Cursor, into: &Namespace) -> Result<Batch> {
        let written = match cursor.pipeline().and_then(Pipeline::sink).cloned() {
            Some(Sink::Merge(merge)) => self.merge_into(cursor, into, &merge).await,
            _ => self.replace_collection(cursor, into).await,
        };
        written.map_err(|error| error.or_applied(true))?;
        Ok(Batch { time: self.core.cluster_time(), ..Batch::default() })
    }

    async fn replace_collection(self, cursor: &mut Cursor, into: &Namespace) -> Result<()> {
        let options =
            self.collection(into).await?.map_or_else(Document::new, |old| options_of(&old));
        if options.contains_key("viewOn") {
            return Err(DocumentError::of_view(into));
        } else if options.contains_key("capped") {
            return Err(DocumentError::failed(
                OUT_TO_CAPPED,
                "$out cannot replace a capped collection",
            ));
        }
        self.core.catalog.borrow().collection_or_vacancy(into)?;
        let staging = self.create_staging(&options).await?;
        self.copy_indexes(into, &staging.target).await?;
        let mut writer = Writer::new(self, Recipient::Exactly(&staging.target));
        while let Some(batch) = writer.next_results(cursor).await? {
            check(writer.insert(&batch.documents).await?)?;
        }
        self.rename_target(&staging.target, into, true).await
    }

    async fn merge_into(self, cursor: &mut Cursor, into: &Namespace, merge: &Merge) -> Result<()> {
        if merge.on != ["_id"] {
            let message = "$merge needs a unique index on its `on` fields, and only _id has one";
            return Err(DocumentError::failed(MERGE_WITHOUT_UNIQUE_INDEX, message));
        }
        let mut writer = Writer::new(self, Recipient::Named { namespace: into, may_create: true });
        while let Some(mut batch) = writer.next_results(cursor).await? {
            batch.documents.iter().try_for_each(check_merge_key)?;
            if matches!(merge.when_not_matched, WhenNotMatched::Insert) {
                batch.documents = writer.insert_unmatched(batch.documents, merge).await?;
            }
            if let Some(pipeline) = cursor.pipeline() {
                let update = writer.update_matched(&batch.documents, merge, pipeline.context());
                self.until_deadline(update).await?;
            }
        }
        Ok(())
    }
}

/// Writes batches of results to one collection.
struct Writer<'a, R: Rt> {
    docs: Documents<'a, R>,
    recipient: Recipient<'a>,
    transaction: Transaction,
    progress: Progress,
}

impl<'a, R: Rt> Writer<'a, R> {
    fn new(docs: Documents<'a, R>, recipient: Recipient<'a>) -> Self {
        let session = SessionId { uuid: docs.new_uuid(), ..SessionId::default() };
        Self {
            docs,
            recipient,
            transaction: Transaction { session, number: 0 },
            progress: Progress::Open,
        }
    }

    async fn next_results(&mut self, cursor: &mut Cursor) -> Result<Option<Batch>> {
        if self.progress == Progress::Exhausted {
            return Ok(None);
        }
        let (batch, progress) = self.docs.next_batch(cursor, Limits::INTERNAL).await?;
        self.progress = progress;
        cursor.charge_idle()?;
        Ok(Some(batch))
    }

    async fn insert(&mut self, results: &[Document]) -> Result<Vec<Outcome>> {
        let statements = results.iter().cloned().map(Statement::Insert).collect();
        self.send(Write { statements, ..Write::default() }).await
    }

    async fn send(&mut self, write: Write) -> Result<Vec<Outcome>> {
        self.transaction.number += 1;
        let write = Write { transaction: Some(self.transaction), ..write };
        Ok(self.docs.write_to(self.recipient, write).await?.outcomes)
    }

    /// Inserts the results whose `_id` is new, and returns the others.
    async fn insert_unmatched(
        &mut self,
        results: Vec<Document>,
        merge: &Merge,
    ) -> Result<Vec<Document>> {
        let may_match = !matches!(merge.when_matched, WhenMatched::Fail);
        let mut matched = Vec::new();
        for (outcome, result) in self.insert(&results).await?.into_iter().zip(results) {
            match outcome.error {
                Some(error) if error.code == Code::DUPLICATE_KEY && may_match => {
                    matched.push(result)
                }
                Some(error) => return Err((*error).into()),
                None => {}
            }
        }
        Ok(matched)
    }

    async fn update_matched(
        &mut self,
        results: &[Document],
        merge: &Merge,
        context: &Context,
    ) -> Result<()> {
        let (mut statements, mut charge, mut bytes) = (Vec::new(), self.docs.charge(), 0);
        let evaluator = self.docs.core.evaluator();
        let mut parsed = Movable::new((merge.clone(), context.fork()));
        for result in results {
            let Some(id) = result.get("_id") else { continue };
            let update = evaluator.apply(&mut parsed, result, |(merge, context), result| {
                update_of(result, merge, context)
            });
            let Some((update, constants)) = update.await? else { continue };
            bytes += constants.as_ref().map_or(0, Document::byte_len);
            charge.resize(bytes, Activity::Running)?;
            let action =
                Action::Update { update, array_filters: Vec::new(), constants, upsert: false };
            // Ids are unique by their bytes, whatever the collection's collation.
            let collation = Some(doc! { "locale": "simple" });
            let filter = doc! { "_id": { "$eq": id } };
            statements.push(Modify { collation, ..Modify::new(filter, action) }.into());
            self.docs.core.rt.yield_if_needed().await;
        }
        let matched =
            check(self.send(Write { statements, ordered: true, ..Write::default() }).await?)?;
        if matches!(merge.when_not_matched, WhenNotMatched::Fail) && matched < results.len() as u64
        {
            let message =
                "$merge found no document in the target collection for one of its results";
            return Err(DocumentError::failed(MERGE_WITHOUT_MATCH, message));
        }
        Ok(())
    }
}

/// Returns the update of the document that a result matches, and the variables of that update.
fn update_of(
    result: &Document,
    merge: &Merge,
    context: &Context,
) -> millpond_query::Result<Option<(Value, Option<Document>)>> {
    Ok(match &merge.when_matched {
        WhenMatched::KeepExisting | WhenMatched::Fail => None,
        WhenMatched::Replace => {
            Some((value!([{ "$replaceWith": "$$new" }]), Some(doc! { "new": result })))
        }
        WhenMatched::Merge => Some((
            value!([{ "$replaceWith": { "$mergeObjects": ["$$ROOT", "$$new"] } }]),
            Some(doc! { "new": result }),
        )),
        WhenMatched::Pipeline(stages) => {
            let variables = merge.variables(result, context)?;
            let values = variables.iter().filter_map(|(name, literal)| {
                Some((name, literal.as_document()?.get("$literal")?))
            });
            Some((stages.clone().into(), Some(values.collect())))
        }
    })
}

fn check_merge_key(result: &Document) -> Result<()> {
    let code = match result.get("_id") {
        Some(id) if id.is_nullish() && !id.is_null() => MERGE_ON_NULL,
        Some(id) if id.as_array().is_some() => MERGE_ON_ARRAY,
        _ => return Ok(()),
    };
    Err(DocumentError::failed(code, "the `on` field of $merge cannot be undefined or an array"))
}

/// Returns the number of documents written or matched, or the first error.
fn check(outcomes: Vec<Outcome>) -> Result<u64> {
    let count =
        |outcome: Outcome| outcome.error.map_or(Ok(outcome.count), |error| Err((*error).into()));
    outcomes.into_iter().map(count).sum()
}
