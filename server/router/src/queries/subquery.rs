//! Plans the subqueries of `$lookup`, `$graphLookup` and `$unionWith`.
//!
//! A subquery is an ordinary aggregation with a cursor and a memory charge of its own, which the
//! enclosing cursor owns. It has the collation, the times and the snapshot of that cursor.

use super::{Queries, query::Access};
use crate::{
    cursors::{Cursor, OpenSubquery, Position},
    error::Result,
    parser::{Enclosing, ReadOptions},
};
use millpond_bson::{Array, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Code, Error, request::Subquery};
use millpond_shard::ReadConcern;

impl Queries<'_> {
    /// Plans a subquery that the pipeline of `outer` has requested.
    pub(super) async fn plan_subquery(
        self,
        outer: &Cursor,
        Subquery { collection, mut stages, variables }: Subquery,
    ) -> Result<OpenSubquery> {
        let (Some(pipeline), Some(scope)) = (outer.pipeline(), &outer.scope) else {
            return Err(Error::new(Code::INTERNAL_ERROR, "the query cannot run subqueries").into());
        };
        let namespace = collection.as_ref().and_then(|it| Namespace::new(&scope.database, it).ok());
        if collection.is_some() && namespace.is_none() {
            // No collection can have this name, so it is empty like any missing one.
            let nothing = doc! { "$documents": [] };
            stages = [(&nothing).into()].into_iter().chain(stages.iter()).collect::<Array>();
        }
        let may_read_output = match (&namespace, &scope.output) {
            (Some(read), Some(output)) => {
                read == output
                    || self.metadata().resolve(read).await?.is_some_and(|found| found.is_view())
            }
            _ => false,
        };
        let concern = match outer.snapshot_read() {
            Some(time) => ReadConcern::At(time),
            // The scan would meet the results of `$merge`, possibly for ever.
            None if may_read_output => ReadConcern::Snapshot,
            None => outer.concern,
        };
        let context = pipeline.context();
        let simple = || doc! { "locale": "simple" };
        let options = ReadOptions {
            collation: Some(context.collation().cloned().unwrap_or_else(simple)),
            variables: Some(variables),
            concern,
            forbids_disk_use: !context.allows_disk_use(),
            enclosing: Some(Enclosing::of(context)),
            ..ReadOptions::default()
        };
        let mut query =
            self.aggregate(&scope.database, namespace.as_ref(), stages.view(), &options).await?;
        query.check_input()?;
        if let Some(inner) = &mut query.cursor.scope {
            inner.output.clone_from(&scope.output);
        }
        let uses_index = query.cursor.position().is_some_and(Position::uses_index);
        let is_scan = query.plan.access == Access::CollectionScan && !uses_index;
        Ok(OpenSubquery { cursor: query.cursor, is_scan })
    }
}
