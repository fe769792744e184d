//! Reads that reduce a whole query to one value: count, distinct and explain.

use super::{
    Queries,
    batch::{Limits, Progress},
    query::{Access, Explained, Query},
};
use crate::{cursors::Cursor, error::Result, parser::ReadOptions, reservation::Reservation};
use millpond_bson::{Array, Document, array};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Distinct, Path, filter::has_near, pipeline::Find};
use millpond_resources::{Activity, MemoryPermit, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::CommitTime;

/// The result of a read that has no cursor.
#[derive(Debug)]
pub struct Computed<T> {
    /// The result.
    pub value: T,
    /// The time of the state that was read last.
    pub time: CommitTime,
    /// The time that a snapshot read sees.
    pub snapshot: Option<CommitTime>,
    /// Memory of the result, to be held until the response is sent.
    pub permit: Option<MemoryPermit>,
}

/// How the results of a find are counted.
enum Counting {
    /// The totals of the shards have given the number.
    Totals(Computed<u64>),
    /// The router counts the results of this query.
    AtRouter(Query),
    /// Each shard returns only its number, and this query adds them up.
    AtShards(Query),
}

impl Queries<'_> {
    /// Counts the results of a find. Without a filter this reads no documents.
    pub async fn count(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
    ) -> Result<Computed<u64>> {
        match self.plan_count(namespace, find, options).await? {
            Counting::Totals(counted) => Ok(counted),
            Counting::AtRouter(mut query) => self.drain(&mut query.cursor, async |_| Ok(())).await,
            Counting::AtShards(mut query) => Box::pin(self.read_sum(&mut query, find)).await,
        }
    }

    /// Like [`Self::explain`], for a [count](Self::count).
    pub async fn explain_count(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
        execute: bool,
    ) -> Result<Explained> {
        Ok(match self.plan_count(namespace, find, options).await? {
            Counting::Totals(Computed { value, .. }) => {
                Explained { access: Access::Totals, returned: value, ..Explained::default() }
            }
            Counting::AtShards(mut query) if execute => {
                let returned = self.read_sum(&mut query, find).await?.value;
                explained(query, Some(returned))
            }
            Counting::AtRouter(query) | Counting::AtShards(query) => {
                self.explain(query, execute).await?
            }
        })
    }

    async fn plan_count(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
    ) -> Result<Counting> {
        if find.filter.is_empty()
            && options.is_plain()
            && self.snapshot_time(options.concern).is_none()
            && self.metadata().resolve(namespace).await?.is_some_and(|target| !target.is_view())
            && let Some((totals, time)) =
                self.statistics().read_totals(namespace, options.concern).await?
        {
            let value =
                totals.documents.saturating_sub(find.skip).min(find.limit.unwrap_or(u64::MAX));
            return Ok(Counting::Totals(Computed { value, time, snapshot: None, permit: None }));
        }
        if find.limit.is_none()
            && !has_near(find.filter.view())
            && self.metadata().resolve(namespace).await?.is_some_and(|it| !it.is_view())
        {
            let stages = array![{ "$match": &find.filter }, { "$count": "n" }];
            let query =
                self.aggregate(namespace.database(), Some(namespace), stages.view(), options);
            return Box::pin(query).await.map(Counting::AtShards);
        }
        let options = ReadOptions { outputs: Some(Vec::new()), ..options.clone() };
        self.find(namespace, find, &options).await.map(Counting::AtRouter)
    }

    /// Runs the query of [`Counting::AtShards`].
    async fn read_sum(self, query: &mut Query, find: &Find) -> Result<Computed<u64>> {
        let mut count = 0;
        let read = async |result: &Document| {
            count = result.get("n").and_then(|n| n.as_i64()).unwrap_or(0) as u64;
            Ok(())
        };
        let drained = self.drain(&mut query.cursor, read).await?;
        Ok(Computed { value: count.saturating_sub(find.skip), ..drained })
    }

    /// Plans the query from whose results [`Self::distinct`] collects its values.
    pub async fn plan_distinct(
        self,
        namespace: &Namespace,
        key: &[u8],
        filter: &Document,
        options: &ReadOptions,
    ) -> Result<Query> {
        let find = Find { filter: filter.clone(), ..Find::default() };
        let field = str::from_utf8(key).ok().and_then(|path| path.split('.').next());
        let outputs = field.map(|field| vec![field.to_owned()]);
        let distinct = Path::parse(key).ok();
        self.find(namespace, &find, &ReadOptions { outputs, distinct, ..options.clone() }).await
    }

    /// Returns the different values that the matching documents have at the path `key`, in order.
    pub async fn distinct(
        self,
        namespace: &Namespace,
        key: &[u8],
        filter: &Document,
        options: &ReadOptions,
    ) -> Result<Computed<Array>> {
        let (values, mut charge) = (Distinct::new(key)?, self.charge());
        let context = self
            .parser()
            .parse(self.metadata().resolve(namespace).await?.as_ref(), options, Ok)
            .await?;
        let (mut values, evaluator) = (Movable::new((values, context)), self.router.evaluator());
        let mut query = self.plan_distinct(namespace, key, filter, options).await?;
        let add = async |document: &Document| {
            evaluator
                .apply(&mut values, document, |(all, context), new| all.add(new, context))
                .await?;
            let (values, _) = &*values;
            Ok(charge.resize(values.memory_bytes(), Activity::Running)?)
        };
        let Computed { time, snapshot, .. } =
            self.until_deadline(self.drain(&mut query.cursor, add)).await?;
        let value = values.into_inner().0.finish();
        let mut memory = Reservation::new(&self.router.responses);
        memory.cover(value.byte_len(), charge).await?;
        Ok(Computed { value, time, snapshot, permit: memory.into_permit() })
    }

    /// Returns the plan of a query and, with `execute`, its counts. Writes no output.
    pub async fn explain(self, mut query: Query, execute: bool) -> Result<Explained> {
        if !execute {
            return Ok(explained(query, None));
        }
        let returned = self.drain(&mut query.cursor, async |_| Ok(())).await?.value;
        Ok(explained(query, Some(returned)))
    }

    /// Runs a query to its end, passes each result to `visit`, and returns their number.
    pub async fn for_each(
        self,
        mut query: Query,
        visit: impl AsyncFnMut(&Document) -> Result<()>,
    ) -> Result<u64> {
        Ok(self.drain(&mut query.cursor, visit).await?.value)
    }

    /// Passes all results to `visit`, and returns their number.
    async fn drain(
        self,
        cursor: &mut Cursor,
        mut visit: impl AsyncFnMut(&Document) -> Result<()>,
    ) -> Result<Computed<u64>> {
        let mut value = 0;
        loop {
            let (batch, progress) = self.next_batch(cursor, Limits::INTERNAL).await?;
            for document in &batch.documents {
                visit(document).await?;
                self.router.rt.yield_if_needed().await;
            }
            value += batch.documents.len() as u64;
            if progress == Progress::Exhausted {
                return Ok(Computed {
                    value,
                    time: batch.time,
                    snapshot: batch.snapshot,
                    permit: None,
                });
            }
        }
    }
}

/// Returns the plan of a query, with its counts if it has run and `returned` so many results.
fn explained(mut query: Query, returned: Option<u64>) -> Explained {
    let work = query.cursor.work();
    (query.plan.keys, query.plan.examined) = (work.keys, work.documents);
    query.plan.returned = returned.unwrap_or(0);
    let counts = returned.map(|_| query.cursor.counts());
    query.plan.outline = query.outline.map(|outline| outline.to_document(counts.as_ref()));
    query.plan
}
