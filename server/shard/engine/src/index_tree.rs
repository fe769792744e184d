//! The stored entries of a shard's indexes. Each index is an incarnation of the store.
//!
//! Index entries are written before the documents that they belong to, and flushes keep that order.
//! After a crash an index is therefore never behind its shard, and the replay of the log writes the
//! same entries again. An index that was not completely built starts over.
use millpond_runtime::{Rt, Runtime};

use crate::{
    failure::{Result, of_store},
    plan_cache::PlanCache,
};
use bytes::Bytes;
use millpond_query::{
    Error,
    index::{ArrayFields, Entries, IndexId},
};
use millpond_shard::{
    CommitTime, Wire,
    indexes::{Definition, IndexEntry, Phase},
    wire_struct,
};
use millpond_store::{Batch, Incarnation, IncarnationInfo, Progress, Store, Time, Tree};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

pub(crate) const ENTRIES: Tree = Tree(0);
/// The start of the owner tag of an index, before its shard's incarnation and its number.
const TAG: &[u8] = b"index:";
/// The longest message that fits the state of an incarnation.
const MESSAGE_BYTES_MAX: usize = 512;
/// Size from which a batch is written, so that a document with many keys does not hold the core.
const BATCH_BYTES: usize = 16 << 10;
/// Size of the entries that a build sorts before it writes them. That takes a few milliseconds.
const RUN_BYTES: usize = 1 << 20;
/// Keys of one document that are examined between two chances to yield.
const YIELD_KEYS: usize = 256;

/// What the store keeps with the entries of an index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TreeState {
    keys_version: u64,
    /// The time from which the index has all documents.
    pub(crate) built_at: Option<CommitTime>,
    arrays: u32,
    pub(crate) bytes: u64,
    /// Whether documents expire by the index, or its creation is not complete.
    needs_sweep: bool,
    /// Why the first document without valid keys has no entries.
    pub(crate) failure: Option<Error>,
}

wire_struct!(TreeState { keys_version, built_at, arrays, bytes, needs_sweep, failure });

/// The entries of one index.
pub(crate) struct IndexTree {
    pub(crate) incarnation: Incarnation,
    state: RefCell<TreeState>,
    /// During the build: the key of the last document that it has added.
    position: RefCell<Option<Bytes>>,
    /// The number of plans that chose the index, and the time since which they are counted.
    accesses: Cell<(u64, Option<i64>)>,
}

impl IndexTree {
    fn new(incarnation: Incarnation, state: TreeState) -> Rc<Self> {
        let (position, accesses) = Default::default();
        Rc::new(Self { incarnation, state: RefCell::new(state), position, accesses })
    }

    pub(crate) fn state(&self) -> std::cell::Ref<'_, TreeState> {
        self.state.borrow()
    }

    pub(crate) fn is_built(&self) -> bool {
        self.state().built_at.is_some()
    }

    pub(crate) fn arrays(&self) -> ArrayFields {
        ArrayFields(self.state().arrays)
    }

    /// The key of the last document that the build has added.
    pub(crate) fn position(&self) -> Option<Bytes> {
        self.position.borrow().clone()
    }

    /// Whether the build has passed a document, so that its changes must update the index.
    pub(crate) fn has_reached(&self, id: &[u8]) -> bool {
        self.is_built() || self.position.borrow().as_ref().is_some_and(|last| id <= &last[..])
    }

    /// Adds to the accesses, and returns their number and the time since which they are counted.
    pub(crate) fn count_accesses(&self, more: u64, now_ms: i64) -> (u64, i64) {
        let (count, since_ms) = self.accesses.get();
        let (count, since_ms) = (count + more, since_ms.unwrap_or(now_ms));
        self.accesses.set((count, Some(since_ms)));
        (count, since_ms)
    }

    pub(crate) fn reset_accesses(&self) {
        self.accesses.take();
    }
}

/// Changes of one index that are not written yet.
pub(crate) struct TreeWriter<'a> {
    store: &'a Store,
    tree: &'a IndexTree,
    /// The progress of the shard's documents.
    progress: Progress,
    batch: Batch,
    /// Whether it collects [`RUN_BYTES`], and writes them in order.
    sorts: bool,
}

impl<'a> TreeWriter<'a> {
    pub(crate) fn new(trees: &'a IndexTrees, tree: &'a IndexTree) -> Result<Self> {
        let progress = trees.store.incarnation(trees.shard).map_err(of_store)?.progress;
        let batch = Batch::new(tree.incarnation);
        Ok(Self { store: &trees.store, tree, progress, batch, sorts: false })
    }

    /// Returns a writer for a step of the build.
    pub(crate) fn sorting(trees: &'a IndexTrees, tree: &'a IndexTree) -> Result<Self> {
        Ok(Self { sorts: true, ..Self::new(trees, tree)? })
    }

    /// Replaces the entries of the document with the key `id`, from `time` on.
    pub(crate) async fn replace(
        &mut self,
        rt: &Runtime,
        (id, time): (&[u8], CommitTime),
        old: &Entries,
        new: &Entries,
    ) -> Result<()> {
        let size = |entries: &Entries| -> u64 {
            entries.keys.iter().map(|key| (key.len() + id.len() + entries.value.len()) as u64).sum()
        };
        {
            let mut state = self.tree.state.borrow_mut();
            state.arrays |= new.arrays.0;
            state.bytes = (state.bytes + size(new)).saturating_sub(size(old));
        }
        let value = IndexEntry::encode_value(id, &new.value);
        let lacks = |entries: &Entries, key: &Vec<u8>| entries.keys.binary_search(key).is_err();
        let removed = old.keys.iter().map(|key| lacks(new, key).then_some((key, None)));
        let is_added = |key: &Vec<u8>| old.value != new.value || lacks(old, key);
        let added = new.keys.iter().map(|key| is_added(key).then_some((key, Some(&value))));
        for (examined, change) in (1_usize..).zip(removed.chain(added)) {
            if examined.is_multiple_of(YIELD_KEYS) {
                rt.yield_if_needed().await;
            }
            let Some((key, value)) = change else { continue };
            let (key, time) = ([key, id].concat(), Time(time.0));
            let pushed = match value {
                Some(value) => self.batch.put(ENTRIES, &key, time, value),
                None => self.batch.delete(ENTRIES, &key, time),
            };
            pushed.map_err(of_store)?;
            if self.sorts && self.batch.bytes() >= RUN_BYTES {
                self.write_sorted(rt).await?;
            } else if !self.sorts && self.batch.bytes() >= BATCH_BYTES {
                self.write().await?;
                rt.yield_if_needed().await;
            }
        }
        Ok(())
    }

    /// Records that a document has no valid keys.
    pub(crate) fn note_failure(&self, error: &Error) {
        let message = &error.message[..error.message.floor_char_boundary(MESSAGE_BYTES_MAX)];
        self.tree.state.borrow_mut().failure.get_or_insert_with(|| Error::new(error.code, message));
    }

    /// Writes the remaining changes.
    pub(crate) async fn finish(mut self) -> Result<()> {
        if self.batch.is_empty() { Ok(()) } else { self.write().await }
    }

    /// Ends a step of the build at the document `last` or, without one, the build at `time`.
    pub(crate) async fn advance(
        mut self,
        rt: &Runtime,
        last: Option<Bytes>,
        time: CommitTime,
    ) -> Result<()> {
        self.write_sorted(rt).await?;
        self.write().await?;
        self.tree.state.borrow_mut().built_at = last.is_none().then_some(time);
        self.tree.position.replace(last);
        self.write_now()
    }

    async fn write_sorted(&mut self, rt: &Runtime) -> Result<()> {
        for part in self.batch.sorted_parts(BATCH_BYTES) {
            rt.yield_if_needed().await;
            self.batch = part;
            self.write().await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<()> {
        self.store.ready().await.map_err(of_store)?;
        self.write_now()
    }

    fn write_now(&mut self) -> Result<()> {
        let progress = Progress { state: self.tree.state().encode(), ..self.progress.clone() };
        self.store.write(&self.batch, progress).map_err(of_store)?;
        self.batch.clear();
        Ok(())
    }
}

/// The stored indexes of one shard. They stay in memory while the shard is idle.
pub(crate) struct IndexTrees {
    store: Store,
    /// The incarnation of the shard's documents.
    shard: Incarnation,
    trees: RefCell<BTreeMap<IndexId, Rc<IndexTree>>>,
    pub(crate) plans: RefCell<PlanCache>,
}

impl IndexTrees {
    pub(crate) fn new(store: Store, shard: Incarnation) -> Self {
        Self { store, shard, trees: RefCell::default(), plans: RefCell::default() }
    }

    /// Returns the shard's incarnation and the index's number, if `found` holds an index.
    pub(crate) fn owner_of(found: &IncarnationInfo) -> Option<(Incarnation, IndexId)> {
        let mut rest = found.owner.slice_ref(found.owner.strip_prefix(TAG)?);
        Some((Incarnation(u32::take(&mut rest).ok()?), IndexId::decode(rest).ok()?))
    }

    /// Adopts an index that the store has recovered. One that was not built is started again.
    pub(crate) fn recover(&self, id: IndexId, found: &IncarnationInfo) {
        let state = TreeState::decode(found.progress.state.clone()).ok();
        // No index has the default version, so the next `align` replaces the tree.
        let unusable = TreeState { needs_sweep: true, ..TreeState::default() };
        let state = state.filter(|state| state.built_at.is_some()).unwrap_or(unusable);
        let replaced = self.trees.borrow_mut().insert(id, IndexTree::new(found.incarnation, state));
        replaced.inspect(|old| self.store.drop_incarnation(old.incarnation));
    }

    /// Makes the trees those of `definitions`, and returns them in the same order.
    pub(crate) fn align(&self, definitions: &[Definition]) -> Result<Vec<Rc<IndexTree>>> {
        self.store.incarnation(self.shard).map_err(of_store)?;
        self.retain(|id, tree| {
            let definition = definitions.iter().find(|definition| definition.id == id);
            definition.is_some_and(|it| it.index.keys_version() == tree.state().keys_version)
        });
        definitions.iter().map(|definition| self.tree_for(definition)).collect()
    }

    fn tree_for(&self, Definition { id, phase, index }: &Definition) -> Result<Rc<IndexTree>> {
        let existing = self.trees.borrow().get(id).cloned();
        let tree = match existing {
            Some(tree) => tree,
            None => {
                let tag = [TAG, &self.shard.0.encode(), &id.encode()].concat();
                let state = TreeState { keys_version: index.keys_version(), ..Default::default() };
                let tree = IndexTree::new(self.store.create(&tag).map_err(of_store)?, state);
                self.trees.borrow_mut().insert(*id, Rc::clone(&tree));
                tree
            }
        };
        let needs_sweep = *phase != Phase::Ready || index.option("expireAfterSeconds").is_some();
        if tree.state().needs_sweep != needs_sweep {
            tree.state.borrow_mut().needs_sweep = needs_sweep;
            TreeWriter::new(self, &tree)?.write_now()?;
        }
        Ok(tree)
    }

    /// Drops the indexes for which `keeps` is false.
    pub(crate) fn retain(&self, keeps: impl Fn(IndexId, &IndexTree) -> bool) {
        for (_, tree) in self.trees.borrow_mut().extract_if(.., |id, tree| !keeps(*id, tree)) {
            self.store.drop_incarnation(tree.incarnation);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.trees.borrow().is_empty()
    }

    pub(crate) fn are_built(&self) -> bool {
        self.trees.borrow().values().all(|tree| tree.is_built())
    }

    /// Whether the leader has periodic work: documents to expire, or a creation to complete.
    pub(crate) fn needs_sweep(&self) -> bool {
        self.trees.borrow().values().any(|tree| tree.state().needs_sweep)
    }
}
