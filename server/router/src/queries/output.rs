//! Writes the results of a pipeline to a collection: `$out` and `$merge`.
//!
//! `$out` fills a staging collection and renames it, so readers see all results or none. The
//! writes of both are retryable in a session of their own, so they survive a change of the leader.

use super::{
    Queries,
    batch::{Limits, Progress},
    merge_key::MergeKey,
};
use crate::{
    batch::Batch,
    collection::options_of,
    cursors::Cursor,
    error::{DocumentError, Result},
    writes::write::Recipient,
};
use bytes::Bytes;
use millpond_bson::{Document, Value, doc, value};
use millpond_metadata::catalog::{Collection, Namespace};
use millpond_query::{
    Code, Context, Error, Pipeline,
    pipeline::{Merge, Sink, WhenMatched, WhenNotMatched},
};
use millpond_resources::{Activity, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{Action, Outcome, SessionId, Statement, TransactionId, Write};

const MERGE_WITHOUT_MATCH: Code = Code(13113);
const OUT_TO_CAPPED: Code = Code(17152);
const OUT_TO_OTHER_KIND: Code = Code(7_268_700);
const COMMAND_FAILED: Code = Code(125);
const OUT_TO_OTHER_SERIES: Code = Code(7_406_103);

impl Queries<'_> {
    /// Runs a cursor to its end and writes its results. Returns an empty batch.
    pub(super) async fn write_output(self, cursor: &mut Cursor, into: &Namespace) -> Result<Batch> {
        let written = match cursor.pipeline().and_then(Pipeline::sink).cloned() {
            Some(Sink::Merge(merge)) => self.merge_into(cursor, into, &merge).await,
            _ => self.replace_collection(cursor, into).await,
        };
        written.map_err(|error| error.or_applied(true))?;
        Ok(Batch { time: self.cluster().cluster_time(), ..Batch::default() })
    }

    async fn replace_collection(self, cursor: &mut Cursor, into: &Namespace) -> Result<()> {
        let (copied, old) =
            (self.definition_of(into).await?, self.metadata().collection(into).await?);
        let target = cursor.pipeline().and_then(Pipeline::sink).map(Sink::target);
        let time_series = target.and_then(|target| target.time_series.as_ref());
        let options = options_for_out(old.as_deref().map(options_of), time_series)?;
        if options.contains_key("viewOn") {
            return Err(DocumentError::of_view(into));
        } else if options.contains_key("capped") {
            return Err(DocumentError::failed(
                OUT_TO_CAPPED,
                "$out cannot replace a capped collection",
            ));
        }
        let options = if options.is_empty() { Default::default() } else { options.into_bytes() };
        let sharding = old.and_then(|old| old.sharding.clone());
        let new = Collection::new(into.clone(), self.new_uuid(), options, sharding);
        self.router.catalog.borrow().collection_or_vacancy(into)?;
        let staging = self.namespaces().create_staging(new).await?;
        self.indexes().copy_indexes(into, &staging.target).await?;
        let mut writer = Writer::new(self, Recipient::Exactly(&staging.target));
        while let Some(batch) = writer.next_results(cursor).await? {
            check(writer.insert(&batch.documents).await?)?;
        }
        let is_unchanged = async || {
            if self.definition_of(into).await? == copied {
                return Ok(());
            }
            let message = format!("the options or indexes of {into} were changed during $out");
            Err(DocumentError::failed(COMMAND_FAILED, message))
        };
        self.namespaces().rename_if(&staging.target, into, true, is_unchanged).await
    }

    /// Returns the options and the secondary indexes of a collection. A missing one has none.
    async fn definition_of(self, name: &Namespace) -> Result<(Bytes, Vec<Document>)> {
        let Some(target) = self.metadata().resolve(name).await?.filter(|it| !it.is_view()) else {
            return Ok(Default::default());
        };
        let specs =
            self.indexes().all_indexes(name).await?.into_iter().flatten().map(|index| index.spec);
        let is_secondary =
            |spec: &Document| spec.get("name").and_then(|it| it.as_str()) != Some("_id_");
        Ok((target.collection.options.clone(), specs.filter(is_secondary).collect()))
    }

    async fn merge_into(self, cursor: &mut Cursor, into: &Namespace, merge: &Merge) -> Result<()> {
        let collation = cursor.pipeline().and_then(|pipeline| pipeline.context().collation());
        let key = self.merge_key(into, &merge.on, collation.cloned()).await?;
        let mut writer = Writer::new(self, Recipient::Named { namespace: into, may_create: true });
        while let Some(mut batch) = writer.next_results(cursor).await? {
            let results = batch.documents.drain(..).map(|result| key.complete(result));
            let results = results.collect::<Result<Vec<_>>>()?;
            let candidates = match merge.when_not_matched {
                WhenNotMatched::Insert => writer.insert_unmatched(results, merge, &key).await?,
                WhenNotMatched::Discard => results.into_iter().map(|it| (it, None)).collect(),
                WhenNotMatched::Fail => {
                    let message = "$merge found no document in its target for one of its results";
                    let unmatched = Error::new(MERGE_WITHOUT_MATCH, message);
                    results.into_iter().map(|it| (it, Some(unmatched.clone()))).collect()
                }
            };
            if let Some(pipeline) = cursor.pipeline() {
                let update = writer.update_matched(candidates, merge, &key, pipeline.context());
                self.until_deadline(update).await?;
            }
        }
        Ok(())
    }
}

/// A result that may match a document, and the error of the command if it matches none.
type Candidate = (Document, Option<Error>);

/// Writes batches of results to one collection.
struct Writer<'a> {
    docs: Queries<'a>,
    recipient: Recipient<'a>,
    transaction: TransactionId,
    progress: Progress,
}

impl<'a> Writer<'a> {
    fn new(docs: Queries<'a>, recipient: Recipient<'a>) -> Self {
        let session = SessionId { uuid: docs.new_uuid(), ..SessionId::default() };
        Self {
            docs,
            recipient,
            transaction: TransactionId { session, number: 0 },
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
        let write = Write { retry_id: Some(self.transaction), ..write };
        Ok(self.docs.writes().write_to(self.recipient, write).await?.outcomes)
    }

    /// Inserts the results that the collection accepts, and returns the others. The unique index
    /// refuses those that match a document.
    async fn insert_unmatched(
        &mut self,
        results: Vec<Document>,
        merge: &Merge,
        key: &MergeKey,
    ) -> Result<Vec<Candidate>> {
        let mut refused = Vec::new();
        for (outcome, result) in self.insert(&results).await?.into_iter().zip(results) {
            let Some(error) = outcome.error else { continue };
            let is_match = error.code == Code::DUPLICATE_KEY && key.is_only_unique_key();
            match merge.when_matched {
                WhenMatched::Fail => return Err((*error).into()),
                WhenMatched::KeepExisting if is_match => {}
                _ => refused.push((result, Some(*error))),
            }
        }
        Ok(refused)
    }

    async fn update_matched(
        &mut self,
        candidates: Vec<Candidate>,
        merge: &Merge,
        key: &MergeKey,
        context: &Context,
    ) -> Result<()> {
        let (mut statements, mut charge, mut bytes) = (Vec::new(), self.docs.charge(), 0);
        let evaluator = self.docs.router.evaluator();
        let mut parsed = Movable::new((merge.clone(), context.fork()));
        for (result, _) in &candidates {
            let update = evaluator.apply(&mut parsed, result, |(merge, context), result| {
                update_of(result, merge, context)
            });
            let (update, constants) = update.await?;
            bytes += constants.as_ref().map_or(0, Document::byte_len);
            charge.resize(bytes, Activity::Running)?;
            let action =
                Action::Update { update, array_filters: Vec::new(), constants, upsert: false };
            statements.push(key.modify(result, action).into());
            self.docs.router.rt.yield_if_needed().await;
        }
        let outcomes = self.send(Write { statements, ordered: true, ..Write::default() }).await?;
        for (outcome, (_, if_unmatched)) in outcomes.into_iter().zip(candidates) {
            let unmatched = if_unmatched.filter(|_| outcome.count == 0);
            if let Some(error) = outcome.error.map(|error| *error).or(unmatched) {
                return Err(error.into());
            }
        }
        Ok(())
    }
}

/// Returns the update of the document that a result matches, and the variables of that update.
fn update_of(
    result: &Document,
    merge: &Merge,
    context: &Context,
) -> millpond_query::Result<(Value, Option<Document>)> {
    Ok(match &merge.when_matched {
        // This changes nothing, and reports whether there is a match.
        WhenMatched::KeepExisting | WhenMatched::Fail => {
            (value!([{ "$replaceWith": "$$ROOT" }]), None)
        }
        WhenMatched::Replace => (
            value!([{ "$replaceWith": { "$mergeObjects": [{ "_id": "$_id" }, "$$new"] } }]),
            Some(doc! { "new": result }),
        ),
        WhenMatched::Merge => (
            value!([{ "$replaceWith": { "$mergeObjects": ["$$ROOT", "$$new"] } }]),
            Some(doc! { "new": result }),
        ),
        WhenMatched::Pipeline(stages) => {
            let variables = merge.variables(result, context)?;
            let values = variables.iter().filter_map(|(name, literal)| {
                Some((name, literal.as_document()?.get("$literal")?))
            });
            (stages.clone().into(), Some(values.collect()))
        }
    })
}

/// Returns the options of the collection that `$out` creates in place of one with `old`.
fn options_for_out(old: Option<Document>, time_series: Option<&Document>) -> Result<Document> {
    let (old, time_series) = match (old, time_series) {
        (old, None) => return Ok(old.unwrap_or_default()),
        (None, Some(option)) => return Ok(doc! { "timeseries": option }),
        (Some(old), Some(option)) => (old, option),
    };
    let (code, why) = match old.get("timeseries").and_then(|option| option.as_document()) {
        None => (OUT_TO_OTHER_KIND, "is not a time series"),
        Some(option) if option.as_bytes() == time_series.as_bytes() => return Ok(old),
        Some(_) => (OUT_TO_OTHER_SERIES, "has other 'timeseries' options"),
    };
    Err(DocumentError::failed(code, format!("the collection that $out would replace {why}")))
}

/// Returns the number of documents written or matched, or the first error.
fn check(outcomes: Vec<Outcome>) -> Result<u64> {
    let count =
        |outcome: Outcome| outcome.error.map_or(Ok(outcome.count), |error| Err((*error).into()));
    outcomes.into_iter().map(count).sum()
}
