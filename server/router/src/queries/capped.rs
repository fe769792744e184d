//! Capped collections at the router: copies into them, and the cursors that follow their end.

use super::{
    Queries,
    batch::{Limits, Progress},
    query::{Access, Query},
};
use crate::{
    batch::Batch,
    collection::options_of,
    cursors::{Cursor, Input},
    error::{DocumentError, Result},
    namespaces::close::Demand,
    parser::ReadOptions,
    target::Target,
    writes::write::Recipient,
};
use millpond_bson::{Document, DocumentBuilder};
use millpond_metadata::catalog::{Closed, Collection, CollectionChange, Namespace, Rename};
use millpond_query::{Code, pipeline::Find};
use millpond_runtime::{Nanos, Rt};
use millpond_shard::{CommitTime, Order, ReadConcern, SessionId, Statement, TransactionId, Write};
use std::time::Duration;

/// How long a `getMore` with `awaitData` waits, unless it has a time of its own.
const WAIT_DEFAULT_NS: Nanos = 1_000_000_000;
/// Bounds of the pause between two reads during that wait. It grows with the time waited.
const POLL_NS_MIN: Nanos = 2_000_000;
const POLL_NS_MAX: Nanos = 50_000_000;
/// The options of a collection that a capped copy of it keeps.
const COPIED: [&str; 4] = ["validator", "validationLevel", "validationAction", "collation"];

impl Query {
    /// Makes the scan of a capped collection follow the order of insertion.
    pub(super) fn in_natural_order(mut self) -> Self {
        if let Input::Shard(position) = &mut self.cursor.input
            && self.plan.access != Access::IdLookup
            && options_of(&position.collection).contains_key("capped")
        {
            position.set_order(Order::Insertion);
        }
        self
    }

    /// Keeps the cursor open at the end of its capped collection.
    pub(super) fn tail(&mut self, awaits_data: bool) -> Result<()> {
        let refusal = || {
            let message = "a tailable cursor reads a capped collection forward, without a snapshot";
            DocumentError::failed(Code::BAD_VALUE, message)
        };
        let position = match &mut self.cursor.input {
            Input::Shard(position) => position,
            Input::Shards(_) => return Err(refusal()),
            _ => return Ok(()),
        };
        let options = options_of(&position.collection);
        if position.collection.namespace.as_str() != self.namespace
            || options.contains_key("timeseries")
        {
            let message = "a view or a time series cannot have a tailable cursor";
            return Err(DocumentError::failed(Code::INVALID_PIPELINE_OPERATOR, message));
        }
        if !options.contains_key("capped")
            || self.cursor.snapshot.is_some()
            || position.is_reversed()
        {
            return Err(refusal());
        }
        if self.plan.access != Access::IdLookup {
            position.set_order(Order::Tail);
        }
        self.cursor.awaits_data = awaits_data;
        Ok(())
    }
}

impl Queries<'_> {
    /// Computes the next batch of a cursor with `awaitData`. Waits until that is not empty.
    pub(super) async fn await_batch(
        self,
        cursor: &mut Cursor,
        limits: Limits,
        wait: Option<Nanos>,
    ) -> Result<(Batch, Progress)> {
        let (rt, wait) = (&self.router.rt, wait.unwrap_or(WAIT_DEFAULT_NS));
        if cursor.stream().is_some() {
            return self.next_batch(cursor, Limits { wait, ..limits }).await;
        }
        let began = rt.mono();
        loop {
            let (batch, progress) = self.next_batch(cursor, limits).await?;
            let waited = rt.mono() - began;
            if !batch.documents.is_empty() || progress == Progress::Exhausted || waited >= wait {
                return Ok((batch, progress));
            }
            drop(batch);
            let pause = (waited / 4).clamp(POLL_NS_MIN, POLL_NS_MAX).min(wait - waited);
            rt.sleep(Duration::from_nanos(pause)).await;
        }
    }

    /// Copies a collection, without its indexes, into a capped one with the options `cap`.
    ///
    /// Without a new name the copy replaces the source, and writes wait for it. If they have waited
    /// for ten seconds, they go ahead and the command fails.
    pub async fn copy_as_capped(
        self,
        from: &Namespace,
        to: Option<&Namespace>,
        cap: &Document,
    ) -> Result<()> {
        let source =
            self.metadata().resolve(from).await?.ok_or_else(|| DocumentError::not_found(from))?;
        let old = options_of(&source.collection);
        if source.is_view() || old.contains_key("timeseries") {
            return Err(DocumentError::of_view(from));
        }
        if to.is_none() && source.collection.sharding.is_some() {
            let message = "a sharded collection cannot be capped";
            return Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message));
        }
        if let Some(to) = to
            && self.metadata().resolve(to).await?.is_some()
        {
            let message = format!("target namespace exists: {to}");
            return Err(DocumentError::failed(Code::NAMESPACE_EXISTS, message));
        }
        let mut options = DocumentBuilder::new();
        options.append_all(cap).extend(COPIED.iter().filter_map(|it| Some((it, old.get(it)?))));
        let (namespace, options) = (from.clone(), options.finish().into_bytes());
        let capped = Collection::new(namespace, self.new_uuid(), options, None);
        let staging = self.namespaces().create_staging(capped).await?;
        let caller = crate::op::Caller { bypasses_validation: true, ..self.caller.clone() };
        let copy = async || Queries::new(self.router, &caller).copy(from, &staging.target).await;
        if let Some(to) = to {
            copy().await?;
            return self.namespaces().rename_target(&staging.target, to, false).await;
        }
        let attempt = self.router.rt.rand().max(1);
        let plan = |closed: &[Closed], time: CommitTime| {
            let (source, replaced, to) = (closed[0], Some(closed[1]), from.clone());
            CollectionChange::Rename(Rename { source, to, replaced, attempt, time: time.0 })
        };
        let both = [(&staging.target, Demand::All), (&source, Demand::All)];
        let closing = self.namespaces().close(&both, plan).await?;
        let changed = || {
            let message = format!("{from} was changed during its conversion: try again");
            Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message))
        };
        if self
            .metadata()
            .lookup(from)
            .is_none_or(|it| it.collection.options != source.collection.options)
        {
            return changed();
        }
        copy().await?;
        // A snapshot up to this time reads the old collection, and a later one the whole copy.
        let time = closing.time.max(self.shards().common_time(staging.target.shards()).await?);
        self.pass(time).await;
        self.metadata().change(plan(&closing.all, time)).await?;
        if self.metadata().still_has_name(&staging.target) {
            return changed();
        }
        self.metadata().await_all_nodes().await
    }

    async fn copy(self, from: &Namespace, to: &Target) -> Result<()> {
        let options = ReadOptions { concern: ReadConcern::Linearizable, ..ReadOptions::default() };
        let mut query = self.find(from, &Find::default(), &options).await?;
        let session = SessionId { uuid: self.new_uuid(), ..SessionId::default() };
        for number in 1.. {
            let (batch, progress) = self.next_batch(&mut query.cursor, Limits::INTERNAL).await?;
            query.cursor.charge_idle()?;
            let write = Write {
                statements: batch.documents.iter().cloned().map(Statement::Insert).collect(),
                keep_empty_timestamps: true,
                retry_id: Some(TransactionId { session, number }),
                ..Write::default()
            };
            let written = self.writes().write_to(Recipient::Exactly(to), write).await?;
            if let Some(error) = written.outcomes.into_iter().find_map(|outcome| outcome.error) {
                return Err((*error).into());
            }
            if progress == Progress::Exhausted {
                break;
            }
        }
        Ok(())
    }
}
