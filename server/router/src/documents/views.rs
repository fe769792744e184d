//! Views: collections whose options name a source and a pipeline, and whose shard stays empty.
//!
//! A read of a view becomes an aggregation of the collection at the end of its chain of sources.
//! `system.views` is not stored: it is a list of the definitions in the catalog.

use super::{
    Documents,
    query::{Query, ReadOptions, natural_order},
    resolve::{Target, options_of},
};
use crate::{
    cursors::List,
    error::{DocumentError, Result},
};
use millpond_bson::{Array, ArrayBuilder, ArrayRef, Document, DocumentBuilder, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Code, Collator, Pipeline, pipeline::Find, plan::Hint};
use millpond_runtime::Rt;
use std::collections::BTreeSet;

/// Maximum number of views in a chain.
const DEPTH_MAX: usize = 20;

/// The definition of a view.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub(super) source: Namespace,
    pub(super) stages: Array,
    /// With all defaults; `None` for the simple collation.
    collation: Option<Document>,
}

impl View {
    /// Returns the definition in the options of a collection, if that is a view.
    pub(super) fn of(namespace: &Namespace, options: &Document) -> Result<Option<Self>> {
        let Some(source) = options.get("viewOn").and_then(ValueRef::as_str) else {
            return Ok(None);
        };
        let stages = options.get("pipeline").and_then(ValueRef::as_array).unwrap_or_default();
        let collation = options.get("collation").and_then(ValueRef::as_document);
        Ok(Some(Self {
            source: Namespace::new(namespace.database(), source)?,
            stages: stages.to_array(),
            collation: collation.map(|spec| spec.to_document()),
        }))
    }

    /// Returns the collections and views that this one reads directly.
    fn inputs(&self) -> BTreeSet<Namespace> {
        let mut inputs = BTreeSet::from([self.source.clone()]);
        let mut pipelines = vec![self.stages.view()];
        while let Some(stages) = pipelines.pop() {
            for (name, spec) in stages.iter().filter_map(|stage| stage.as_document()?.first()) {
                let options = spec.as_document().unwrap_or_default();
                let from = match name.as_bytes() {
                    b"$lookup" | b"$graphLookup" => options.get("from"),
                    b"$unionWith" if spec.as_str().is_some() => Some(spec),
                    b"$unionWith" => options.get("coll"),
                    b"$facet" => {
                        pipelines.extend(options.iter().filter_map(|(_, it)| it.as_array()));
                        continue;
                    }
                    _ => continue,
                };
                pipelines.extend(options.get("pipeline").and_then(ValueRef::as_array));
                let name = from.and_then(ValueRef::as_str);
                inputs.extend(name.and_then(|it| Namespace::new(self.source.database(), it).ok()));
            }
        }
        inputs
    }

    fn check_collation(&self, other: Option<&Document>) -> Result<()> {
        if self.collation.as_ref() == other {
            return Ok(());
        }
        let message = "a view can only be read with its own collation";
        Err(DocumentError::failed(Code::OPTION_NOT_SUPPORTED_ON_VIEW, message))
    }
}

impl Target {
    fn view(&self) -> Result<Option<View>> {
        View::of(&self.collection.namespace, &options_of(&self.collection))
    }
}

impl Documents<'_> {
    /// Plans a find on a name that [is computed](super::resolve::is_computed).
    pub(super) async fn find_in_view(
        self,
        namespace: &Namespace,
        find: &Find,
        options: &ReadOptions,
    ) -> Result<Query> {
        let natural = natural_order(&find.sort);
        let hint = natural.map(Hint::Natural).or(options.hints.hint.clone());
        let count = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let stages = [
            (!find.filter.is_empty()).then(|| doc! {"$match": find.filter}),
            (!find.sort.is_empty() && natural.is_none()).then(|| doc! {"$sort": find.sort}),
            (find.skip > 0).then(|| doc! {"$skip": count(find.skip)}),
            find.limit.map(|limit| doc! {"$limit": count(limit)}),
            (!find.projection.is_empty()).then(|| doc! {"$project": find.projection}),
        ];
        let stages: Array = stages.into_iter().flatten().collect();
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
            next = self.resolve(&view.source).await?.map(|it| it.view()).transpose()?.flatten();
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
            let target = self.resolve(&innermost.source).await?;
            let joined = self.parse(target.as_ref(), &options, parse).await?;
            if let Some(scope) = &mut query.cursor.scope {
                scope.joined_by_caller = Some(joined);
            }
        }
        Ok(query)
    }

    /// Returns the documents of `system.views`.
    pub(super) async fn view_definitions(self, database: &str) -> Result<List> {
        let mut views = self.resolve_all(database).await?;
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

    /// Fails if a view would read itself, too long a chain of views, or one with another collation.
    ///
    /// Concurrent definitions can still form a cycle. Reads then end at the maximum depth.
    pub(super) async fn check_inputs(self, namespace: &Namespace, view: &View) -> Result<()> {
        self.catch_up().await?;
        let (mut level, mut depth) = (view.inputs(), 1);
        while !level.is_empty() {
            check_depth(depth)?;
            if level.contains(namespace) {
                let message = format!("the view {namespace} would read itself");
                return Err(DocumentError::failed(Code::GRAPH_CONTAINS_CYCLE, message));
            }
            for name in std::mem::take(&mut level) {
                if let Some(input) = self.lookup(&name).map(|it| it.view()).transpose()?.flatten() {
                    input.check_collation(view.collation.as_ref())?;
                    level.extend(input.inputs());
                }
                self.router.rt.yield_if_needed().await;
            }
            depth += 1;
        }
        Ok(())
    }
}

fn check_depth(views: usize) -> Result<()> {
    if views <= DEPTH_MAX {
        return Ok(());
    }
    let message = format!("views can be nested at most {DEPTH_MAX} deep");
    Err(DocumentError::failed(Code::VIEW_DEPTH_LIMIT_EXCEEDED, message))
}
