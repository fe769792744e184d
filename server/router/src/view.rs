//! The definition of a view, in the options of its collection.

use crate::{
    collection::options_of,
    error::{DocumentError, Result},
    target::Target,
};
use millpond_bson::{Array, Document, ValueRef};
use millpond_metadata::catalog::Namespace;
use millpond_query::Code;
use std::collections::BTreeSet;

/// Maximum number of views in a chain.
const DEPTH_MAX: usize = 20;

/// The definition of a view.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) source: Namespace,
    pub(crate) stages: Array,
    /// With all defaults; `None` for the simple collation.
    pub(crate) collation: Option<Document>,
}

impl View {
    /// Returns the definition in the options of a collection, if that is a view.
    pub(crate) fn of(namespace: &Namespace, options: &Document) -> Result<Option<Self>> {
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
    pub(crate) fn inputs(&self) -> BTreeSet<Namespace> {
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

    pub(crate) fn check_collation(&self, other: Option<&Document>) -> Result<()> {
        if self.collation.as_ref() == other {
            return Ok(());
        }
        let message = "a view can only be read with its own collation";
        Err(DocumentError::failed(Code::OPTION_NOT_SUPPORTED_ON_VIEW, message))
    }
}

impl Target {
    pub(crate) fn view(&self) -> Result<Option<View>> {
        View::of(&self.collection.namespace, &options_of(&self.collection))
    }
}

pub(crate) fn check_depth(views: usize) -> Result<()> {
    if views <= DEPTH_MAX {
        return Ok(());
    }
    let message = format!("views can be nested at most {DEPTH_MAX} deep");
    Err(DocumentError::failed(Code::VIEW_DEPTH_LIMIT_EXCEEDED, message))
}
