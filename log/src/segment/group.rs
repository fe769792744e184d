//! The segments of one group: appending, sealing and deleting. Reads are in [`super::read`].
//!
//! Invariants:
//! - The segments cover a contiguous offset range up to the end of the active segment.
//! - At most one task appends or trims (the flusher) and at most one compacts, possibly
//!   concurrently. Reads may run at any time.
//! - The active segment according to the *synced* journal, and any newer one, is never compacted or
//!   deleted.

use super::{
    cache::SegmentCache,
    chunk::{ChunkOptions, Packer, chunk_bytes_max, encode_chunk},
    file::{Bound, SegmentFile, corrupt},
    format::{BlockIndex, Damage, HEADER_BYTES, SUMMARY_SUFFIX, SegmentHeader, SegmentName},
    list::last_blocks,
    opened::{Key, Opened},
};
use crate::{
    clock::UNKNOWN_MS,
    config::{COLLECTION_SEGMENT_BLOCKS, COLLECTION_SEGMENT_RECORDS, GroupConfig},
    entry::Entry,
    error::{LogError, Result},
    types::Part,
};
use millpond_runtime::{GroupId, Index, IoBuf, Offset, Open, Rt};
use std::{
    cell::{Cell, RefCell},
    path::{Path, PathBuf},
    rc::Rc,
};

/// End of the active segment, as recorded in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The segment.
    pub name: SegmentName,
    /// Length of its valid data, in bytes.
    pub position: u64,
    /// End of its offsets, exclusive.
    pub next_offset: Offset,
}

/// In-memory metadata of a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// Its name, which includes the base offset.
    pub name: SegmentName,
    /// The offset after the last one.
    pub next_offset: Offset,
    /// Last index covered.
    pub last_index: Index,
    /// Its file's length, in bytes.
    pub bytes: u64,
    /// Its largest timestamp, `i64::MIN` without records.
    pub max_timestamp: i64,
    /// Creation time, in Unix milliseconds.
    pub created_ms: i64,
    /// When the last of its records arrived, or a later time if that is not known, in milliseconds
    /// since 1970.
    pub arrived_ms: i64,
}

impl Sealed {
    /// Whether compaction wrote the segment.
    pub(crate) fn is_clean(&self) -> bool {
        self.name.generation > 0
    }
}

/// Records that are in no sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsealed {
    /// Approximate size in bytes.
    pub bytes: u64,
    /// When the first of them arrived, in milliseconds since 1970.
    pub since_ms: i64,
}

/// Times associated with a flush, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// Current time, for rolling the segment by age.
    pub now_ms: i64,
    /// Arrival of the first entry, at most `now_ms`. Becomes the creation time of a new segment.
    pub first_ms: i64,
    /// When the last of them arrived, or a later time. [`UNKNOWN_MS`] if that is not known.
    pub last_ms: i64,
}

/// The active segment. `SegmentCache` may close its file at any time.
pub(super) struct Active {
    pub(super) name: SegmentName,
    position: u64,
    pub(super) next_offset: Offset,
    pub(super) last_index: Index,
    /// As [`Sealed::arrived_ms`].
    arrived_ms: i64,
    /// Loaded on first use after startup. Readers share a copy-on-write snapshot of the index.
    loaded: Option<Loaded>,
}

/// Metadata read once from the active segment's file.
#[derive(Clone)]
struct Loaded {
    created_ms: i64,
    index: Rc<Vec<BlockIndex>>,
}

/// The sealed and active segments of one group.
pub struct GroupSegments {
    group: GroupId,
    set_id: u64,
    dir: PathBuf,
    cache: Rc<SegmentCache>,
    pub(super) state: RefCell<State>,
    /// Whether the group is being dropped, which cancels compaction.
    deleted: Cell<bool>,
}

pub(super) struct State {
    pub(super) sealed: Vec<Sealed>,
    pub(super) active: Option<Active>,
    /// The directory's name has been synced.
    dir_exists: bool,
}

/// Estimates each segment's last arrival time: the creation time of the next segment, or its own
/// max timestamp if that is later.
fn estimate_arrivals(sealed: &mut [Sealed]) {
    let mut next_begun_ms = UNKNOWN_MS;
    for segment in sealed.iter_mut().rev() {
        segment.arrived_ms = next_begun_ms.max(segment.max_timestamp);
        next_begun_ms = segment.created_ms;
    }
}

/// Whether a collection's segment has reached its limit of blocks or records.
fn fills_collection_segment(index: &[BlockIndex]) -> bool {
    let (Some(first), Some(last)) = (index.first(), index.last()) else { return false };
    index.len() >= COLLECTION_SEGMENT_BLOCKS
        || last.next_offset >= first.first_offset.plus(COLLECTION_SEGMENT_RECORDS)
}

/// Whether the file `name` caches the summary of one of `sealed`.
fn is_summary_of(name: &str, sealed: &[Sealed]) -> bool {
    let segment = name.strip_suffix(SUMMARY_SUFFIX).and_then(SegmentName::parse);
    segment.is_some_and(|segment| sealed.binary_search_by_key(&segment, |s| s.name).is_ok())
}

impl GroupSegments {
    /// Creates the state for a group that has never been flushed.
    #[must_use]
    pub fn new(cache: Rc<SegmentCache>, dir: PathBuf, group: GroupId) -> Self {
        Self {
            group,
            set_id: cache.next_set_id(),
            dir,
            cache,
            state: RefCell::new(State { sealed: Vec::new(), active: None, dir_exists: false }),
            deleted: Cell::new(false),
        }
    }

    /// Marks the group as deleted, which stops compaction.
    pub fn mark_deleted(&self) {
        self.deleted.set(true);
    }

    /// Whether the group was dropped, or a snapshot has replaced these segments.
    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted.get()
    }

    /// Returns an id, never 0, that differs from that of the group's earlier and later segments.
    pub(crate) fn set_id(&self) -> u64 {
        self.set_id
    }

    /// Opens a group's segments at startup. `mark` is the active segment according to the journal,
    /// and `start` the log start offset.
    ///
    /// Removes files left by a crash: segments that are unknown to the journal, replaced by
    /// compaction or trimmed.
    pub async fn open(
        cache: Rc<SegmentCache>,
        dir: PathBuf,
        group: GroupId,
        mark: Option<Mark>,
        last_index: Index,
        start: Offset,
    ) -> Result<Self> {
        let rt = cache.rt().clone();
        let names = match rt.list(&dir).await {
            Ok(names) => names,
            Err(e) if e.is_not_found() && mark.is_none() => {
                return Ok(Self::new(cache, dir, group));
            }
            Err(e) => return Err(e.into()),
        };
        let mut found: Vec<SegmentName> = Vec::new();
        let mut leftover: Vec<String> = Vec::new();
        for name in names {
            match SegmentName::parse(&name) {
                Some(segment)
                    if mark.is_some_and(|m| segment.base_offset <= m.name.base_offset) =>
                {
                    found.push(segment)
                }
                Some(_) => leftover.push(name),
                None if name.ends_with(".tmp") || name.ends_with(SUMMARY_SUFFIX) => {
                    leftover.push(name)
                }
                None => {
                    tracing::warn!(
                        file = %dir.join(&name).display(),
                        "ignoring unknown file in a segment directory"
                    )
                }
            }
        }
        let this = Self::new(cache, dir, group);
        let mut sealed: Vec<Sealed> = Vec::new();
        // Of the segments that begin at or before `start`, only the last can hold retained data.
        // The others are not read: they may be incomplete, for example if created on a full disk.
        let bases =
            found.iter().map(|name| name.base_offset).chain(mark.map(|m| m.name.base_offset));
        let first = bases.filter(|base| *base <= start).max().unwrap_or_default();
        let (trimmed, mut found): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|name| name.base_offset < first);
        leftover.extend(trimmed.iter().map(ToString::to_string));
        // For each base offset keep the highest generation, and remove the segments it covers.
        found.sort_by_key(|n| (n.base_offset, std::cmp::Reverse(n.generation)));
        for name in found {
            if mark.is_some_and(|m| m.name == name) {
                continue;
            }
            let covered = sealed.last().is_some_and(|s| name.base_offset < s.next_offset);
            let beside_active = mark.is_some_and(|m| m.name.base_offset == name.base_offset);
            if covered || beside_active {
                leftover.push(name.to_string());
                continue;
            }
            let facts = this.read_metadata(name).await?;
            if facts.next_offset <= start {
                leftover.push(name.to_string())
            } else {
                sealed.push(facts)
            }
        }
        leftover.retain(|name| !is_summary_of(name, &sealed));
        estimate_arrivals(&mut sealed);
        this.check_contiguous(&sealed, mark, start)?;
        this.cache.trash().take_all(&this.dir, leftover).await?;
        {
            let mut state = this.state.borrow_mut();
            // Without a mark, the process may have died between creating the directory and syncing
            // its parent.
            (state.sealed, state.dir_exists) = (sealed, mark.is_some());
            state.active = mark.map(|m| Active {
                name: m.name,
                position: m.position,
                next_offset: m.next_offset,
                last_index,
                arrived_ms: UNKNOWN_MS,
                loaded: None,
            });
        }
        Ok(this)
    }

    /// Checks that the segments cover all offsets from `start` to the end of the active segment.
    fn check_contiguous(&self, sealed: &[Sealed], mark: Option<Mark>, start: Offset) -> Result<()> {
        let Some(mark) = mark else { return Ok(()) };
        let mut expected =
            sealed.first().map_or(mark.name.base_offset, |s| s.name.base_offset).min(start);
        let bases =
            sealed.iter().map(|s| (s.name, s.next_offset)).chain([(mark.name, mark.next_offset)]);
        for (n, (name, next)) in bases.enumerate() {
            if name.base_offset != expected && !(n == 0 && name.base_offset <= start) {
                let what = format!(
                    "the segment from offset {expected} is missing: the next one is {name}"
                );
                return Err(corrupt(&self.path(name), 0, 0, Damage(what)));
            }
            expected = next;
        }
        Ok(())
    }

    async fn read_metadata(&self, name: SegmentName) -> Result<Sealed> {
        let file =
            SegmentFile::open(self.cache.rt(), self.path(name), Open::Read, self.group).await?;
        let (tail, bytes) = file.tail().await?;
        Ok(Sealed {
            name,
            next_offset: tail.next_offset,
            last_index: tail.last_index,
            bytes,
            max_timestamp: tail.max_timestamp,
            created_ms: file.header.created_ms,
            arrived_ms: UNKNOWN_MS,
        })
    }

    /// Opens a sealed segment with its index.
    pub(super) async fn open_sealed(&self, sealed: &Sealed) -> Result<Opened> {
        self.cache.sealed(self.key(sealed.name), || self.path(sealed.name)).await
    }

    /// Opens a segment. It stays readable while the handle lives, even if it is deleted.
    pub(crate) async fn open_held(&self, name: SegmentName) -> Result<Rc<SegmentFile>> {
        let how = if self.state.borrow().active.as_ref().is_some_and(|a| a.name == name) {
            Open::ReadWrite
        } else {
            Open::Read
        };
        self.cache.file(self.key(name), how, || self.path(name)).await
    }

    /// Returns the first sealed segment that ends after `offset`.
    pub(super) fn sealed_past(&self, offset: Offset) -> Option<Sealed> {
        let sealed = &self.state.borrow().sealed;
        sealed.get(sealed.partition_point(|s| s.next_offset <= offset)).copied()
    }

    /// Returns the end of the active segment.
    pub(super) fn active_mark(&self) -> Option<Mark> {
        let state = self.state.borrow();
        let Active { name, position, next_offset, .. } = *state.active.as_ref()?;
        Some(Mark { name, position, next_offset })
    }

    /// Whether a segment is still one of these, and the group is not being dropped.
    pub(super) fn contains(&self, name: SegmentName) -> bool {
        let is_named = |other: Option<SegmentName>| other == Some(name);
        !self.is_deleted()
            && (is_named(self.sealed_past(name.base_offset).map(|sealed| sealed.name))
                || is_named(self.active_mark().map(|mark| mark.name)))
    }

    /// Bytes on disk.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let state = self.state.borrow();
        state.sealed.iter().map(|s| s.bytes).sum::<u64>()
            + state.active.as_ref().map_or(0, |a| a.position)
    }

    /// The sealed segments, oldest first.
    #[must_use]
    pub fn sealed(&self) -> Vec<Sealed> {
        self.state.borrow().sealed.clone()
    }

    /// Clamps unknown and future arrival times to `now_ms`.
    pub(crate) fn bound_arrivals(&self, now_ms: i64) {
        let mut state = self.state.borrow_mut();
        let State { sealed, active, .. } = &mut *state;
        let arrivals = sealed.iter_mut().map(|segment| &mut segment.arrived_ms);
        arrivals
            .chain(active.as_mut().map(|active| &mut active.arrived_ms))
            .for_each(|arrived_ms| *arrived_ms = now_ms.min(*arrived_ms));
    }

    /// Returns the active segment's retention metadata, if it has records.
    pub(crate) fn active_part(&self) -> Option<Part> {
        let state = self.state.borrow();
        let active = state.active.as_ref().filter(|a| a.next_offset > a.name.base_offset)?;
        let newest = active
            .loaded
            .as_ref()
            .and_then(|loaded| loaded.index.iter().map(|b| b.max_timestamp).max());
        Some(Part {
            next_offset: active.next_offset,
            max_timestamp: newest.unwrap_or(i64::MAX),
            arrived_ms: active.arrived_ms,
        })
    }

    /// Whether the active segment has blocks whose index is not yet loaded by `open_active`.
    pub(crate) fn needs_index_load(&self) -> bool {
        self.state
            .borrow()
            .active
            .as_ref()
            .is_some_and(|a| a.loaded.is_none() && a.position > HEADER_BYTES)
    }

    /// Returns the active segment's compaction metadata, if it has records.
    pub(crate) fn unsealed(&self) -> Option<Unsealed> {
        let state = self.state.borrow();
        let active = state.active.as_ref().filter(|a| a.next_offset > a.name.base_offset)?;
        let since_ms = active.loaded.as_ref().map_or(active.arrived_ms, |loaded| loaded.created_ms);
        Some(Unsealed { bytes: active.position.saturating_sub(HEADER_BYTES), since_ms })
    }

    /// Returns the end offset of the segments; `None` if there are none.
    #[must_use]
    pub fn next_offset(&self) -> Option<Offset> {
        let state = self.state.borrow();
        state
            .active
            .as_ref()
            .map(|a| a.next_offset)
            .or_else(|| state.sealed.last().map(|s| s.next_offset))
    }

    /// Appends and syncs the next entries, which end at `next_offset`. Rolls first if the active
    /// segment is full or old. Returns the mark to record in the journal.
    pub async fn append(
        &self,
        batch: Vec<Entry>,
        next_offset: Offset,
        config: &GroupConfig,
        level: i32,
        now_ms: i64,
    ) -> Result<Mark> {
        self.append_at(
            batch,
            next_offset,
            config,
            level,
            Times { now_ms, first_ms: now_ms, last_ms: now_ms },
        )
        .await
    }

    /// Like [`GroupSegments::append`], with explicit arrival times.
    pub async fn append_at(
        &self,
        batch: Vec<Entry>,
        next_offset: Offset,
        config: &GroupConfig,
        level: i32,
        Times { now_ms, first_ms, last_ms }: Times,
    ) -> Result<Mark> {
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else {
            unreachable!("a flush has at least one entry");
        };
        let (base_offset, base_index, last_index) = (first.base_offset, first.index, last.index);
        let mut active_file = self.open_active().await?;
        // Never seal an empty segment left by a failed append: the next one would have the same
        // name.
        let full = |position: u64, created_ms: i64| {
            let age = now_ms.saturating_sub(created_ms);
            position > HEADER_BYTES
                && (position >= config.segment_bytes
                    || age >= i64::try_from(config.segment_ms).unwrap_or(i64::MAX))
        };
        let place = self.active_len_and_created();
        if let (Some(opened), Some((position, created_ms))) = (&active_file, place)
            && (full(position, created_ms)
                || (config.is_collection() && fills_collection_segment(&opened.index)))
            && !self.is_without_records()
        {
            self.seal(opened).await?;
            active_file = None;
        }
        let file = match active_file {
            Some(opened) => opened.file,
            None => self.begin(base_offset, base_index, first_ms).await?,
        };
        let (position, before) = {
            let mut state = self.state.borrow_mut();
            let active = state
                .active
                .as_mut()
                .expect("loaded or created above; only the flusher removes it");
            if let Some(loaded) = active.loaded.as_mut().filter(|_| active.position == HEADER_BYTES)
            {
                // It may have been empty for long.
                loaded.created_ms = first_ms;
            }
            assert_eq!(active.next_offset, base_offset, "flushed entries must follow the segment");
            (
                active.position,
                active.loaded.as_ref().map_or_else(Vec::new, |loaded| last_blocks(&loaded.index)),
            )
        };
        let options =
            ChunkOptions { group: self.group, position, level, block_bytes: config.block_bytes() };
        let (len, blocks) = self.write(&file, batch, next_offset, options, before).await?;
        let mut state = self.state.borrow_mut();
        let active =
            state.active.as_mut().expect("only this flush could remove the active segment");
        (active.position, active.arrived_ms) = (position + len as u64, last_ms);
        (active.next_offset, active.last_index) = (next_offset, last_index);
        let loaded = active.loaded.as_mut().expect("loaded or begun above");
        Rc::make_mut(&mut loaded.index).extend(blocks);
        Ok(Mark { name: active.name, position: active.position, next_offset })
    }

    /// Writes and syncs a chunk. Returns its length and its blocks.
    ///
    /// Compression runs on the thread pool. An uncompressed chunk is built on this core, directly
    /// in the I/O buffer: producers may be waiting for memory, and the pool may be busy.
    async fn write(
        &self,
        file: &SegmentFile,
        batch: Vec<Entry>,
        next_offset: Offset,
        options: ChunkOptions,
        before: Vec<BlockIndex>,
    ) -> Result<(usize, Vec<BlockIndex>)> {
        let rt = self.cache.rt();
        if options.level > 0 {
            let chunk = rt
                .offload("pack blocks", move || encode_chunk(&batch, next_offset, options, &before))
                .await?;
            file.write_chunk(options.position, &chunk).await?;
            file.sync().await?;
            return Ok((chunk.bytes.len(), chunk.index));
        }
        let mut packer = Packer::new(options, file.buf(chunk_bytes_max(&batch, options)));
        for entry in batch {
            if packer.push(&entry) {
                rt.yield_if_needed().await;
            }
        }
        let chunk = packer.finish(next_offset, &before);
        let len = chunk.bytes.len();
        if options.position == HEADER_BYTES {
            // Sync the segment header. For later chunks, all preceding bytes are already synced.
            file.sync().await?;
        }
        file.append_synced(options.position, chunk.bytes).await?;
        Ok((len, chunk.index))
    }

    /// Returns the active segment's length and creation time, if loaded.
    pub(crate) fn active_len_and_created(&self) -> Option<(u64, i64)> {
        let state = self.state.borrow();
        let active = state.active.as_ref()?;
        Some((active.position, active.loaded.as_ref()?.created_ms))
    }

    /// Whether the active segment holds only Raft entries, so that the next one would have the same
    /// name.
    fn is_without_records(&self) -> bool {
        self.state
            .borrow()
            .active
            .as_ref()
            .is_some_and(|active| active.next_offset == active.name.base_offset)
    }

    async fn begin(
        &self,
        base_offset: Offset,
        base_index: Index,
        created_ms: i64,
    ) -> Result<Rc<SegmentFile>> {
        let rt = self.cache.rt();
        if !self.state.borrow().dir_exists {
            rt.create_dir_all(&self.dir).await?;
            if let Some(parent) = self.dir.parent() {
                rt.sync_dir(parent).await?;
            }
        }
        let name = SegmentName { base_offset, generation: 0 };
        let header =
            SegmentHeader { group: self.group, generation: 0, base_index, base_offset, created_ms };
        let guard = self.cache.trash().guard(&self.path(name));
        let file = Rc::new(
            SegmentFile::create(rt, self.path(name), header)
                .await?
                .with_limiter(self.cache.read_limiter())
                .with_guard(guard),
        );
        rt.sync_dir(&self.dir).await?;
        self.cache.insert_file(self.key(name), Rc::clone(&file), None);
        let mut state = self.state.borrow_mut();
        state.dir_exists = true;
        state.active = Some(Active {
            name,
            position: HEADER_BYTES,
            next_offset: base_offset,
            last_index: Index(base_index.0.saturating_sub(1)),
            arrived_ms: created_ms,
            loaded: Some(Loaded { created_ms, index: Rc::default() }),
        });
        Ok(file)
    }

    /// Opens the active segment. The first call after startup loads its index from the block lists.
    pub(crate) async fn open_active(&self) -> Result<Option<Opened>> {
        let Some((name, position, next_offset)) =
            self.state.borrow().active.as_ref().map(|a| (a.name, a.position, a.next_offset))
        else {
            return Ok(None);
        };
        let key = self.key(name);
        let file = self.cache.file(key, Open::ReadWrite, || self.path(name)).await?;
        if let Some(index) = self.index_of(name) {
            return Ok(Some(Opened { key, file, index }));
        }
        let index = file.index(self.cache.rt(), Bound::Position(position)).await?;
        let end = index.last().map_or(name.base_offset, |last| last.next_offset);
        if end < next_offset {
            let what = format!(
                "blocks up to byte {position} end at offset {end}, but the journal records \
                 {next_offset}"
            );
            return Err(corrupt(&file.path, 0, position, Damage(what)));
        }
        {
            // Keep the index of a task that loaded it first: it may have appended since.
            let mut state = self.state.borrow_mut();
            if let Some(active) =
                state.active.as_mut().filter(|a| a.name == name && a.loaded.is_none())
            {
                active.loaded =
                    Some(Loaded { created_ms: file.header.created_ms, index: Rc::new(index) });
            }
        }
        // `None` if it was sealed or deleted concurrently; the caller retries.
        Ok(self.index_of(name).map(|index| Opened { key, file, index }))
    }

    /// Returns the active segment's index, if it has this name and is loaded.
    fn index_of(&self, name: SegmentName) -> Option<Rc<Vec<BlockIndex>>> {
        let state = self.state.borrow();
        let active = state.active.as_ref().filter(|a| a.name == name)?;
        active.loaded.as_ref().map(|loaded| Rc::clone(&loaded.index))
    }

    /// Seals the active segment, `opened`, by writing its footer.
    async fn seal(&self, opened: &Opened) -> Result<()> {
        let facts =
            self.state.borrow().active.as_ref().map(|a| (a.position, a.next_offset, a.last_index));
        let Some((position, next_offset, last_index)) = facts else { return Ok(()) };
        let bytes = opened.file.seal(position, &opened.index, next_offset, last_index).await?;
        let mut state = self.state.borrow_mut();
        let Some(active) = state.active.take() else { return Ok(()) };
        let max_timestamp = opened.index.iter().map(|b| b.max_timestamp).max().unwrap_or(i64::MIN);
        state.sealed.push(Sealed {
            name: active.name,
            next_offset,
            last_index,
            bytes,
            max_timestamp,
            created_ms: active
                .loaded
                .map_or(opened.file.header.created_ms, |loaded| loaded.created_ms),
            arrived_ms: active.arrived_ms,
        });
        drop(state);
        self.cache.insert_file(opened.key, Rc::clone(&opened.file), Some(Rc::clone(&opened.index)));
        Ok(())
    }

    /// Seals the active segment and starts an empty one. Once the journal records the returned
    /// mark, all flushed data can be compacted. Returns `None` if the active segment has no
    /// records.
    pub(crate) async fn roll(&self, now_ms: i64) -> Result<Option<Mark>> {
        let Some(opened) = self.open_active().await?.filter(|_| !self.is_without_records()) else {
            return Ok(None);
        };
        self.seal(&opened).await?;
        let Some(last) = self.state.borrow().sealed.last().copied() else { return Ok(None) };
        let file = self.begin(last.next_offset, last.last_index.next(), now_ms).await?;
        file.sync().await?;
        let name = SegmentName { base_offset: last.next_offset, generation: 0 };
        Ok(Some(Mark { name, position: HEADER_BYTES, next_offset: last.next_offset }))
    }

    /// Deletes the segments that end at or before `start`. The trim must be synced in the journal.
    ///
    /// Keeps an active segment based at `start` even if it holds only Raft entries, because the
    /// journal may refer to it.
    pub async fn remove_before(&self, start: Offset) -> Result<()> {
        self.remove_up_to(start, |active| active.name.base_offset < start).await
    }

    /// Like [`GroupSegments::remove_before`], but also deletes that active segment. Used when the
    /// journal refers to none.
    pub async fn remove_unknown(&self, start: Offset) -> Result<()> {
        self.remove_up_to(start, |_| true).await
    }

    async fn remove_up_to(
        &self,
        start: Offset,
        removes_active: impl FnOnce(&Active) -> bool,
    ) -> Result<()> {
        let gone: Vec<SegmentName> = {
            let mut state = self.state.borrow_mut();
            let n = state.sealed.partition_point(|s| s.next_offset <= start);
            let mut gone: Vec<_> = state.sealed.drain(..n).map(|s| s.name).collect();
            if let Some(active) =
                state.active.take_if(|a| a.next_offset <= start && removes_active(a))
            {
                gone.push(active.name);
            }
            gone
        };
        self.delete(&gone).await
    }

    /// Deletes everything, the directory too. The drop of the group has been journaled and synced.
    pub async fn remove_all(&self) -> Result<()> {
        let rt = self.cache.rt();
        {
            let mut state = self.state.borrow_mut();
            let mut gone: Vec<_> = state.sealed.drain(..).map(|s| s.name).collect();
            gone.extend(state.active.take().map(|a| a.name));
            drop(state);
            gone.iter().for_each(|name| self.cache.forget(self.key(*name)));
        }
        let names = match rt.list(&self.dir).await {
            Ok(names) => names,
            Err(e) if e.is_not_found() => return Ok(()),
            Err(e) => return Err(e.into()),
        };
        let trash = self.cache.trash();
        let mut taken = Vec::with_capacity(names.len());
        for name in names {
            taken.push(trash.take(&self.dir.join(name)).await?);
        }
        rt.remove_dir(&self.dir).await?;
        if let Some(parent) = self.dir.parent() {
            rt.sync_dir(parent).await?;
        }
        trash.enqueue(taken.into_iter().flatten());
        Ok(())
    }

    async fn delete(&self, names: &[SegmentName]) -> Result<()> {
        names.iter().for_each(|name| self.cache.forget(self.key(*name)));
        self.cache.trash().take_all(&self.dir, names.iter().map(ToString::to_string)).await
    }

    /// Whether all of `segments` are still present and the group is not being dropped.
    pub(super) fn has(&self, segments: &[Sealed]) -> bool {
        let state = self.state.borrow();
        !self.deleted.get()
            && segments.iter().all(|s| state.sealed.iter().any(|have| have.name == s.name))
    }

    /// Fails unless [`GroupSegments::has`] holds.
    pub(super) fn must_have(&self, segments: &[Sealed]) -> Result<()> {
        if self.has(segments) { Ok(()) } else { Err(LogError::UnknownGroup { group: self.group }) }
    }

    /// Replaces the consecutive segments `old` with the synced and renamed `new`, and deletes them.
    /// If one was trimmed or the group is being dropped, deletes `new` instead and returns false.
    pub(super) async fn replace(&self, old: &[Sealed], new: Sealed) -> Result<bool> {
        let all = self.has(old);
        let gone: Vec<SegmentName> = if all {
            let mut state = self.state.borrow_mut();
            let at = state.sealed.partition_point(|s| s.name.base_offset < new.name.base_offset);
            state.sealed.splice(at..at + old.len(), [new]).map(|s| s.name).collect()
        } else {
            vec![new.name]
        };
        self.delete(&gone).await?;
        Ok(all)
    }

    /// The group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Where the files are.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn cache(&self) -> &Rc<SegmentCache> {
        &self.cache
    }

    pub(super) fn key(&self, name: SegmentName) -> Key {
        (self.group, name, self.set_id)
    }

    pub(super) fn path(&self, name: SegmentName) -> PathBuf {
        self.dir.join(name.to_string())
    }
}
