//! Views: collections whose options name a source and a pipeline, and whose shard stays empty.
//!
//! A read of a view becomes an aggregation of the collection at the end of its chain of sources.
//! `system.views` is not stored: it is a list of the definitions in the catalog.

use super::{
    Queries,
    query::{Query, natural_order},
};
use crate::{
    collection::options_of,
    cursors::List,
    error::{DocumentError, Result},
    parser::ReadOptions,
    target::Target,
    view::{View, check_depth},
};
use millpond_bson::{Array, ArrayBuilder, ArrayRef, DocumentBuilder, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Collator, Pipeline, pipeline::Find, plan::Hint};

impl Queries<'_> {
    /// Plans a find on a name that [is computed](crate::target::is_computed).
    pub(super) async fn find_in_view(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
    ) -> Result<Query> {
        let natural = natural_order(&find.sort);
        let hint = natural.map(Hint::Natural).or(options.hints.hint.clone());
        let stages: Array = find.stages().collect();
        let options = ReadOptions { hints: hint.into(), ..options.clone() };
        self.aggregate(namespace.database(), Some(namespace), stages.view(), &options).await
    }

    /// Plans an aggregation of a view.
    pub(super) async fn aggregate_view(
        self,
        view: &Target,
        stages: ArrayRef<'_>,
        options: &ReadOptions,
    ) -> Result<Query> {
        let namespace = &view.collection.namespace;
        let (mut chain, mut next) = (Vec::<View>::new(), view.view()?);
        while let Some(view) = next {
            check_depth(chain.len() + 1)?;
            chain.last().map_or(Ok(()), |outer| view.check_collation(outer.collation.as_ref()))?;
            next = self
                .metadata()
                .resolve(&view.source)
                .await?
                .map(|it| it.view())
                .transpose()?
                .flatten();
            chain.push(view);
        }
        let innermost = chain.last().ok_or_else(|| DocumentError::not_found(namespace))?;
        if let Some(own) = options.collation.as_ref().filter(|spec| !spec.is_empty()) {
            innermost.check_collation(Collator::parse(own)?.as_ref().map(Collator::spec))?;
        }
        let mut all = ArrayBuilder::new();
        all.extend(chain.iter().rev().flat_map(|view| view.stages.iter()).chain(stages));
        // The collation of the source has no effect on a view.
        let collation = innermost.collation.clone().or_else(|| Some(doc! {"locale": "simple"}));
        let (all, options) = (all.finish(), ReadOptions { collation, ..options.clone() });
        let source = Some(&innermost.source);
        let planned = Box::pin(self.aggregate(namespace.database(), source, all.view(), &options));
        let mut query = planned.await?;
        query.namespace = namespace.to_string();
        if !query.cursor.foreign_collections().is_empty() {
            // The joins of the view itself were authorized when it was defined.
            let own = stages.to_array();
            let parse =
                move |context| Ok(Pipeline::parse(own.view(), context)?.foreign_collections());
            let target = self.metadata().resolve(&innermost.source).await?;
            let joined = self.parser().parse(target.as_ref(), &options, parse).await?;
            if let Some(scope) = &mut query.cursor.scope {
                scope.joined_by_caller = Some(joined);
            }
        }
        Ok(query)
    }

    /// Returns the documents of `system.views`.
    pub(super) async fn view_definitions(self, database: &str) -> Result<List> {
        let mut views = self.metadata().resolve_all(database).await?;
        views.retain(Target::is_view);
        let bytes = views.capacity() * size_of::<Target>();
        let describe = |view: Target| {
            let id = view.collection.namespace.as_str();
            let mut definition = DocumentBuilder::new();
            definition.append("_id", id).append_all(&options_of(&view.collection));
            definition.finish()
        };
        Ok(List::lazy(views.into_iter().map(describe), bytes))
    }
}
