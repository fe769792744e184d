//! Inserts, updates and deletes: sends the statements to the shard in requests of bounded size.

use super::Writes;
use crate::{
    address::Routed,
    collection::options_of,
    error::{DocumentError, Result},
    parser::ReadOptions,
    reservation::Reservation,
    target::Target,
};
use millpond_bson::Document;
use millpond_metadata::catalog::Namespace;
use millpond_query::{Code, Error, Projection};
use millpond_resources::{Activity, MemoryPermit, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{Action, CommitTime, Outcome, Statement, Write, evaluate::Outcomes, rules};

/// Maximum size of the statements of one request; a larger statement travels alone.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const REQUEST_STATEMENTS_MAX: usize = 2048;
/// Size of a write's errors after which the further ones keep only their codes.
const ERRORS_BYTES_MAX: usize = 1 << 20;

/// The results of a write. Everything that they report is committed.
#[derive(Debug, Default)]
pub struct Written {
    /// One for each statement. An ordered write has none after the first error.
    pub outcomes: Vec<Outcome>,
    /// A time at or after every change that the write made or saw.
    pub time: CommitTime,
    /// Memory of the results, to be held until the response is sent.
    pub permit: Option<MemoryPermit>,
}

impl Writes<'_> {
    /// Executes any number of statements in order. An insert or an upsert creates a missing
    /// collection if `may_create` is set, and fails otherwise.
    ///
    /// A request whose outcome is unknown is repeated only if the write has a `retry_id`.
    pub async fn write(
        self,
        namespace: &Namespace,
        write: Write,
        may_create: bool,
    ) -> Result<Written> {
        let written = self.write_to(Recipient::Named { namespace, may_create }, write).await?;
        self.with_permit(written).await
    }

    /// Executes a write of one statement that returns a document, and projects that to `fields`.
    pub async fn find_and_modify(
        self,
        namespace: &Namespace,
        mut write: Write,
        fields: &Document,
        may_create: bool,
    ) -> Result<Written> {
        let ([Statement::Modify(modify)], false) = (&mut write.statements[..], fields.is_empty())
        else {
            return self.write(namespace, write, may_create).await;
        };
        modify.fields = Some(fields.clone());
        let (collation, variables) = (modify.collation.clone(), write.variables.clone());
        let options = ReadOptions { collation, variables, ..ReadOptions::default() };
        let (fields, filter) = (fields.clone(), modify.filter.clone());
        let parse =
            move |context| Ok((Projection::parse_find(&fields, &filter, &context)?, context));
        let target = self.metadata().resolve(namespace).await?;
        let (projection, context) = self.parser().parse(target.as_ref(), &options, parse).await?;
        let mut parsed = self.charge();
        parsed.resize(context.reserved_bytes(), Activity::Running)?;
        let mut written = self.write(namespace, write, may_create).await?;
        let returned = written.outcomes.first_mut().and_then(|outcome| outcome.document.as_mut());
        if let Some((projection, document)) = projection.zip(returned) {
            let (mut fields, evaluator) =
                (Movable::new((projection, context)), self.router.evaluator());
            *document = evaluator
                .apply(&mut fields, document, |(fields, context), whole| {
                    fields.apply(whole, context)
                })
                .await?;
        }
        // The projection has changed the size.
        written.permit = None;
        self.with_permit(written).await
    }

    async fn with_permit(self, written: Written) -> Result<Written> {
        let mut memory = Reservation::new(&self.router.responses);
        let bytes = written.outcomes.iter().map(outcome_bytes).sum();
        if memory.cover(bytes, self.charge()).await.is_err() {
            let why = "the write is committed, but there is no memory for its response".into();
            return Err(DocumentError::Unavailable { why, maybe_applied: true });
        }
        Ok(Written { permit: memory.into_permit(), ..written })
    }

    /// Like [`Self::write`], but the caller accounts for the memory of the results.
    pub async fn write_to(self, recipient: Recipient<'_>, mut write: Write) -> Result<Written> {
        let mut statements = std::mem::take(&mut write.statements).into_iter();
        let (mut all, mut errors_bytes) = (Written::default(), 0);
        while !statements.as_slice().is_empty() {
            let count = statements_of_request(statements.as_slice());
            let part =
                Write { statements: statements.by_ref().take(count).collect(), ..write.clone() };
            let sent = self.write_part(recipient, &part).await;
            let mut written = sent.map_err(|error| error.or_applied(!all.outcomes.is_empty()))?;
            written.outcomes.iter_mut().for_each(|outcome| bound_error(outcome, &mut errors_bytes));
            all.time = all.time.max(written.time);
            all.outcomes.append(&mut written.outcomes);
            if write.ordered && all.outcomes.last().is_some_and(|last| last.error.is_some()) {
                break;
            }
            write.first_statement = write.first_statement.saturating_add(count as u32);
        }
        Ok(all)
    }

    async fn write_part(
        self,
        recipient: Recipient<'_>,
        write: &Write,
    ) -> Result<millpond_shard::Written> {
        // Each further round follows a drop, a rename or the first handover of the collection.
        loop {
            let Some(target) = self.target_of(recipient, write).await? else {
                // A transaction has seen that the collection is empty.
                if let Some(transaction) = &self.caller.transaction {
                    transaction.pin();
                }
                let outcomes = self.until_deadline(self.parse_only(write)).await?;
                return Ok(millpond_shard::Written {
                    outcomes,
                    time: self.cluster().cluster_time(),
                    ..<_>::default()
                });
            };
            if target.is_view() {
                return Ok(self.refused_by_view(&target, write));
            }
            let collated = with_options(write, target.collation(), self.rules_of(&target));
            let write = collated.as_ref().unwrap_or(write);
            let collection = &target.collection;
            if collection.shard_key().is_none() && collection.shards.changed_at() == 0 {
                if let Routed::Reply(written) =
                    self.shards().at_range(target.first_shard(), write).await?
                {
                    return Ok(written);
                }
            } else if let Some(written) = Box::pin(self.distribute(target, write)).await? {
                return Ok(written);
            }
        }
    }

    fn refused_by_view(self, view: &Target, write: &Write) -> millpond_shard::Written {
        let message = format!("{} is a view, not a collection", view.collection.namespace);
        let error = Some(Box::new(Error::new(Code::COMMAND_NOT_SUPPORTED_ON_VIEW, message)));
        let count = if write.ordered { 1 } else { write.statements.len() };
        let outcomes = vec![Outcome { error, ..Outcome::default() }; count];
        millpond_shard::Written { outcomes, time: self.cluster().cluster_time(), ..<_>::default() }
    }

    /// Returns the outcomes of updates and deletes on a collection that does not exist.
    async fn parse_only(self, write: &Write) -> Result<Vec<Outcome>> {
        let (router, evaluator) = (self.router, self.router.evaluator());
        let context = evaluator
            .context(write, router.cluster().record_ms(), router.cluster().cluster_time())
            .await?;
        let mut outcomes = Outcomes::default();
        for statement in &write.statements {
            router.rt.yield_if_needed().await;
            let error = match statement {
                Statement::Insert(_) => None,
                Statement::Modify(modify) => evaluator.plan(modify, write, &context).await.err(),
            };
            let ends = write.ordered && error.is_some();
            outcomes.push(Outcome { error: error.map(Box::new), ..Outcome::default() });
            if ends {
                break;
            }
        }
        Ok(outcomes.finish())
    }

    /// Returns the collection to write to; `None` if it is missing and the write inserts nothing.
    async fn target_of(self, recipient: Recipient<'_>, write: &Write) -> Result<Option<Target>> {
        let (namespace, may_create) = match recipient {
            Recipient::Named { namespace, may_create } => (namespace, may_create),
            Recipient::Exactly(target) => {
                self.metadata().check_exists(target.topic_id).await?;
                return Ok(Some(self.router.with_current_shards(target)));
            }
        };
        let found = self.metadata().resolve(namespace).await?;
        self.check_predecessors(namespace, found.as_ref(), write).await?;
        if found.is_some() || !write.statements.iter().any(Statement::may_insert) {
            return Ok(found);
        }
        if !may_create {
            let message = format!("not authorized to create the collection {namespace}");
            return Err(DocumentError::failed(Code::UNAUTHORIZED, message));
        }
        Box::pin(self.namespaces().create_with(namespace, self.new_uuid(), &Document::new()))
            .await
            .map(Some)
    }

    /// Returns the [`millpond_shard::Write::rules`] for the caller's writes to a collection.
    pub(super) fn rules_of(self, target: &Target) -> Option<Document> {
        rules::select(options_of(&target.collection), self.caller.bypasses_validation)
    }
}

/// The collection that a write goes to.
#[derive(Clone, Copy)]
pub enum Recipient<'a> {
    /// The one that has this name at the time.
    Named {
        /// The name.
        namespace: &'a Namespace,
        /// Whether an insert or an upsert creates a missing collection.
        may_create: bool,
    },
    /// This one; the write fails once it is dropped or renamed.
    Exactly(&'a Target),
}

/// Adds the collation and the rules of a collection to a write; `None` if it has neither.
fn with_options(
    write: &Write,
    collation: Option<Document>,
    rules: Option<Document>,
) -> Option<Write> {
    collation.as_ref().or(rules.as_ref())?;
    let mut write = Write { rules, ..write.clone() };
    for statement in &mut write.statements {
        if let Statement::Modify(modify) = statement
            && modify.collation.as_ref().is_none_or(Document::is_empty)
        {
            modify.collation.clone_from(&collation);
        }
    }
    Some(write)
}

/// Returns how many of the statements the next request takes: at least one.
fn statements_of_request(statements: &[Statement]) -> usize {
    let mut bytes = 0;
    let fits = |statement: &&Statement| {
        bytes += statement_bytes(statement);
        bytes <= REQUEST_BYTES_MAX
    };
    statements.iter().take(REQUEST_STATEMENTS_MAX).take_while(fits).count().max(1)
}

fn statement_bytes(statement: &Statement) -> usize {
    let modify = match statement {
        Statement::Insert(document) => return document.byte_len(),
        Statement::Modify(modify) => modify,
    };
    let action = match &modify.action {
        Action::Update { update, array_filters, constants, .. } => {
            update.byte_len() + total_bytes(array_filters.iter().chain(constants))
        }
        Action::Delete => 0,
    };
    action + modify.filter.byte_len() + total_bytes(modify.sort.iter().chain(&modify.collation))
}

fn total_bytes<'a>(documents: impl IntoIterator<Item = &'a Document>) -> usize {
    documents.into_iter().map(Document::byte_len).sum()
}

/// Memory of an outcome that does not follow from the number of statements.
fn outcome_bytes(outcome: &Outcome) -> usize {
    total_bytes(&outcome.document)
        + outcome.upserted.as_ref().map_or(0, |id| id.byte_len())
        + outcome.error.as_ref().map_or(0, |e| e.message.len() + total_bytes(&e.details))
}

/// Keeps only the code of an error once the earlier ones have reached [`ERRORS_BYTES_MAX`].
fn bound_error(outcome: &mut Outcome, errors_bytes: &mut usize) {
    let Some(error) = &mut outcome.error else { return };
    if *errors_bytes >= ERRORS_BYTES_MAX {
        (error.message, error.details) = (String::new(), None);
    }
    *errors_bytes += error.message.len() + total_bytes(&error.details);
}
