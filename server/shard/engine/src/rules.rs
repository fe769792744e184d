//! Checks the changes of a write against the options of its collection.

use crate::{execution::Execution, failure::Result, index_commands};
use millpond_bson::Document;
use millpond_query::{Code, Error};
use millpond_resources::{Activity, Charge, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{
    Statement, Totals, Write, evaluate,
    record::{Change, ChangeKind},
    rules::{Rules, Validator},
};

/// The rules of one write.
pub(crate) struct Enforcer {
    rules: Rules,
    /// Parsed for the first change that needs it, with its memory.
    validator: Option<Box<(Movable<Validator>, Charge)>>,
    /// A write logs only its first invalid document.
    has_warned: bool,
}

impl Enforcer {
    pub(crate) fn new(write: &Write) -> Self {
        let rules = write.rules.as_ref().map(Rules::of).unwrap_or_default();
        Self { rules, validator: None, has_warned: false }
    }

    /// The limits of the collection, if it is capped.
    pub(crate) fn cap(&self) -> Option<Totals> {
        self.rules.cap
    }

    /// Gives the shard what it needs to enforce the rules. Call it before a transaction joins.
    pub(crate) async fn prepare(&self, shard: &Execution<'_>) -> Result<()> {
        match &self.rules.id_collation {
            Some(collation) => Box::pin(index_commands::ensure_id_index(shard, collation)).await,
            None => Ok(()),
        }
    }

    /// Fails if a transaction cannot write to the collection.
    pub(crate) fn check_transaction(&self) -> Result<()> {
        if self.rules.cap.is_none() && self.rules.time_series.is_none() {
            return Ok(());
        }
        let message = "a transaction cannot write to a capped collection or a time series";
        Err(Error::new(Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION, message).into())
    }

    /// Fails if the collection does not allow a statement of this form.
    pub(crate) fn check_statement(&self, statement: &Statement) -> Result<()> {
        match (&self.rules.time_series, statement) {
            (Some(series), Statement::Modify(modify)) => Ok(series.check_statement(modify)?),
            (_, Statement::Modify(modify))
                if self.rules.cap.is_some()
                    && modify.sort.as_ref().is_some_and(|sort| sort.contains_key("$natural")) =>
            {
                let feature = "a write to a capped collection that is sorted by $natural";
                Err(Error::unsupported(feature).into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the collection does not accept the change of the version `before`. Marks an insert
    /// into a capped collection.
    pub(crate) async fn admit(
        &mut self,
        shard: &Execution<'_>,
        before: Option<&Document>,
        change: &mut Change,
    ) -> Result<()> {
        if self.rules.cap.is_some() && change.kind == ChangeKind::Insert {
            change.position = Some(Change::LAST_POSITION);
        }
        let Some(after) = &change.document else { return Ok(()) };
        if let Some(series) = &self.rules.time_series {
            series.check_document(after)?;
        }
        if self.rules.validation.is_some() {
            Box::pin(self.validate(shard, (before.cloned(), after.clone()))).await?;
        }
        Ok(())
    }

    async fn validate(
        &mut self,
        shard: &Execution<'_>,
        versions: (Option<Document>, Document),
    ) -> Result<()> {
        let Some(validation) = &self.rules.validation else { return Ok(()) };
        // It is taken out, because a failure on the pool loses it.
        let mut parsed = match self.validator.take() {
            Some(parsed) => parsed,
            None => {
                let (now_ms, time, seed) = (shard.host.now_ms(), shard.now(), shard.rt().rand());
                let validation = validation.clone();
                let parse = move |effort| {
                    let context = evaluate::context(None, now_ms, time, seed, effort)?;
                    Validator::parse(&validation, context)
                };
                let validator = shard.evaluator.parse(parse).await?;
                let mut memory = shard.host.query_memory();
                memory.resize(validator.context().reserved_bytes(), Activity::Running)?;
                Box::new((Movable::new(validator), memory))
            }
        };
        let check =
            shard.evaluator.apply(&mut parsed.0, &versions, |validator, (before, after)| {
                validator.violation(before.as_ref(), after)
            });
        let violation = check.await?;
        self.validator = Some(parsed);
        match violation {
            Some(error) if !validation.only_warns => return Err(error.into()),
            Some(_) if !std::mem::replace(&mut self.has_warned, true) => {
                let namespace = shard.host.namespace(shard.partition.group);
                let id = versions.1.get("_id").map(|id| id.to_string());
                tracing::warn!(namespace, id, "document failed validation");
            }
            _ => {}
        }
        Ok(())
    }
}
