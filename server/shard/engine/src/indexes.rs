//! The indexes of a replica that is in use: their parsed definitions, each with its stored tree.

use crate::{
    failure::{Result, unavailable},
    index_tree::{IndexTree, IndexTrees},
    storage::Storage,
};
use millpond_bson::Document;
use millpond_query::index::{Entries, Index, IndexId};
use millpond_resources::evaluator::Evaluator;
use millpond_runtime::Offset;
use millpond_shard::indexes::{Definition, Definitions};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

/// The indexes that one record has defined.
#[derive(Default)]
pub(crate) struct IndexSet {
    /// The offset of the record.
    pub(crate) offset: Option<Offset>,
    pub(crate) definitions: Definitions,
    trees: Vec<Rc<IndexTree>>,
}

impl IndexSet {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Definition, &Rc<IndexTree>)> {
        self.definitions.all.iter().zip(&self.trees)
    }

    pub(crate) fn get(&self, id: IndexId) -> Option<(&Definition, &Rc<IndexTree>)> {
        self.iter().find(|(definition, _)| definition.id == id)
    }
}

/// The indexes of a replica.
pub(crate) struct Indexes {
    pub(crate) trees: Rc<IndexTrees>,
    /// `None` until the first use, and after the trees were discarded.
    loaded: RefCell<Option<Rc<IndexSet>>>,
    /// Whether the shard has a task of its own, which alone may apply records then.
    has_task: Cell<bool>,
}

impl Indexes {
    pub(crate) fn new(trees: Rc<IndexTrees>) -> Self {
        Self { trees, loaded: RefCell::default(), has_task: Cell::new(false) }
    }

    /// Returns the indexes of the applied records, if that takes no read.
    fn loaded(&self, storage: &Storage) -> Option<Rc<IndexSet>> {
        self.loaded.borrow().clone().filter(|set| set.offset == storage.state().indexes_offset)
    }

    /// Returns the indexes of the applied records. New ones get empty trees.
    pub(crate) async fn current(&self, storage: &Storage) -> Result<Rc<IndexSet>> {
        loop {
            if let Some(set) = self.loaded(storage) {
                return Ok(set);
            }
            let offset = storage.state().indexes_offset;
            let record = Box::pin(storage.index_definitions()).await?;
            if storage.state().indexes_offset == offset && self.loaded(storage).is_none() {
                let decoded = record.as_ref().map(Definitions::decode).transpose();
                let definitions = decoded.map_err(unavailable)?.unwrap_or_default();
                let trees = self.trees.align(&definitions.all)?;
                self.loaded.replace(Some(Rc::new(IndexSet { offset, definitions, trees })));
            }
        }
    }

    /// Discards all entries, so that the indexes are built again.
    pub(crate) fn discard(&self) {
        self.trees.retain(|_, _| false);
        self.loaded.take();
    }

    /// Whether definitions are to be loaded, or an index is to be built.
    pub(crate) fn has_work(&self, storage: &Storage) -> bool {
        let is_plain = storage.state().indexes_offset.is_none() && self.trees.is_empty();
        !is_plain && (self.loaded(storage).is_none() || !self.trees.are_built())
    }

    /// Whether records must be applied by the shard's own task.
    pub(crate) fn need_task(&self, storage: &Storage) -> bool {
        self.has_task.get() || !self.trees.is_empty() || self.has_work(storage)
    }

    /// Sets whether the shard has its own task, and returns whether it had one before.
    pub(crate) fn set_has_task(&self, has_task: bool) -> bool {
        self.has_task.replace(has_task)
    }
}

/// Returns the entries of a document, or the reason why it has no valid keys.
pub(crate) async fn entries_of(
    evaluator: &Evaluator<'_>,
    index: &Arc<Index>,
    document: &Document,
) -> Result<millpond_query::Result<Entries>> {
    let (index, document) = (Arc::clone(index), document.clone());
    let generate = move |effort| {
        let context = index.context();
        context.set_effort(effort);
        match index.entries(&document, &context) {
            Err(error) if error.is_deferred() => Err(error),
            verdict => Ok(verdict),
        }
    };
    evaluator.parse(generate).await.map_err(unavailable)
}
