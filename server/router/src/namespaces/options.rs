//! Checks and changes the options of collections.

use super::Namespaces;
use crate::{
    error::{DocumentError, Result},
    parser::ReadOptions,
    view::{View, check_depth},
};
use bytes::Bytes;
use millpond_bson::{Document, ValueRef};
use millpond_metadata::catalog::{
    Alter, Collection, CollectionChange, Namespace, OPTIONS_BYTES_MAX,
};
use millpond_query::{Code, Pipeline, pipeline::Source};
use millpond_runtime::Rt;
use millpond_shard::rules::Validator;

impl Namespaces<'_> {
    /// Fails unless the validator, or the definition of a view, in these options is valid.
    ///
    /// `authorize` receives the full names of the collections that a view reads.
    pub async fn check_options(
        self,
        namespace: &Namespace,
        options: &Document,
        authorize: impl FnOnce(&[String]) -> Result<()>,
    ) -> Result<()> {
        if options.byte_len() > OPTIONS_BYTES_MAX {
            let message = "the options of a collection can have at most 64 KiB";
            return Err(DocumentError::failed(Code::BSON_OBJECT_TOO_LARGE, message));
        }
        let collation = options.get("collation").and_then(ValueRef::as_document);
        let read =
            ReadOptions { collation: collation.map(|it| it.to_document()), ..<_>::default() };
        if let Some(validator) = options.get("validator").and_then(ValueRef::as_document) {
            let is_internal = ["admin", "config", "local"].contains(&namespace.database())
                || namespace.collection().starts_with("system.");
            if is_internal {
                let message = format!("{namespace} cannot have a validator");
                return Err(DocumentError::failed(Code::INVALID_OPTIONS, message));
            }
            let validator = validator.to_document();
            self.parser()
                .parse(None, &read, move |context| Validator::check(&validator, &context))
                .await?;
        }
        let Some(view) = View::of(namespace, options)? else { return Ok(()) };
        let stages = view.stages.clone();
        let parse = move |context| Pipeline::parse(stages.view(), context);
        let pipeline = self.parser().parse(None, &read, parse).await?;
        pipeline.source().check_namespace(namespace.database(), true)?;
        if pipeline.sink().is_some() || matches!(pipeline.source(), Source::ChangeStream(_)) {
            let message = "the pipeline of a view cannot have $out, $merge or $changeStream";
            return Err(DocumentError::failed(Code::OPTION_NOT_SUPPORTED_ON_VIEW, message));
        }
        let mut inputs = pipeline.foreign_collections();
        inputs.push(view.source.collection().to_owned());
        drop(pipeline);
        authorize(&Vec::from_iter(
            inputs.iter().map(|name| format!("{}.{name}", namespace.database())),
        ))?;
        self.check_inputs(namespace, &view).await
    }

    /// Replaces the options of a collection, and waits until no node uses the old ones.
    ///
    /// Returns false if the collection is no longer `old`: the caller then starts again.
    pub async fn set_options(self, old: &Collection, options: &Document) -> Result<bool> {
        let found = self.metadata().resolve(&old.namespace).await?;
        let Some(target) = found.filter(|target| target.collection.uuid == old.uuid) else {
            return Ok(false);
        };
        let options = if options.is_empty() { Bytes::new() } else { options.clone().into_bytes() };
        let expected = old.options.clone();
        let alter = Alter { topic_id: target.topic_id, expected, options: options.clone() };
        self.metadata().change(CollectionChange::Alter(alter)).await?;
        let now =
            self.metadata().lookup(&old.namespace).filter(|now| now.topic_id == target.topic_id);
        if now.is_none_or(|now| now.collection.options != options) {
            return Ok(false);
        }
        self.metadata().await_all_nodes().await.map(|()| true)
    }

    /// Fails if a view would read itself, too long a chain of views, or one with another collation.
    ///
    /// Concurrent definitions can still form a cycle. Reads then end at the maximum depth.
    pub(super) async fn check_inputs(self, namespace: &Namespace, view: &View) -> Result<()> {
        self.metadata().catch_up().await?;
        let (mut level, mut depth) = (view.inputs(), 1);
        while !level.is_empty() {
            check_depth(depth)?;
            if level.contains(namespace) {
                let message = format!("the view {namespace} would read itself");
                return Err(DocumentError::failed(Code::GRAPH_CONTAINS_CYCLE, message));
            }
            for name in std::mem::take(&mut level) {
                if let Some(input) =
                    self.metadata().lookup(&name).map(|it| it.view()).transpose()?.flatten()
                {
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
