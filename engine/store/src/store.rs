//! The handle of an open store.

use crate::{
    batch::Batch,
    config::StoreConfig,
    disk::{self, BoxFuture, Disk},
    entry,
    error::{Result, StoreError, check_len},
    get::Lookup,
    packed::PackedPage,
    recovery,
    scan::{self, Jump, Page, Scan},
    shared::Shared,
    snapshot::Snapshot,
    stats::{Counters, StoreStats},
    tasks,
    types::{Incarnation, IncarnationInfo, OWNER_BYTES_MAX, Progress, Time, Tree, Version},
    write,
};
use bytes::Bytes;
use millpond_runtime::{Runtime, budget::Budget};
use std::{any::Any, fmt, path::Path, rc::Rc};

/// Maximum incarnations that one call of [`Store::flushed`] returns.
const REPORTED_MAX: usize = 1024;

/// The LSM tree of one log directory, used by one core. Cheap to clone.
///
/// All of its futures may be dropped at any time. Dropping the last handle closes the store.
#[derive(Clone)]
pub struct Store {
    shared: Rc<Shared>,
    _close_on_drop: Rc<CloseOnDrop>,
}

struct CloseOnDrop(Rc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.status.close();
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.shared.disk.dir()).finish()
    }
}

impl Store {
    /// Opens the store in `dir` with the state of its last flush.
    ///
    /// The first flush creates `dir`, whose parent must exist. If the error
    /// [is damage](StoreError::is_damage), call [`Store::destroy`] and open the store again.
    pub async fn open(rt: &Runtime, dir: &Path, config: StoreConfig) -> Result<Self> {
        let counters = Counters::default();
        Self::recover(disk::new(rt, dir, Rc::clone(&counters)), counters, config).await
    }

    fn recover(
        disk: Rc<dyn Disk>,
        counters: Counters,
        config: StoreConfig,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            config.check()?;
            let recovered = recovery::recover(&*disk).await?;
            let is_used = recovered.manifest.is_some();
            let shared = Rc::new(Shared::new(config, disk, counters, recovered));
            if is_used {
                tasks::start(&shared);
            }
            Ok(Self { _close_on_drop: Rc::new(CloseOnDrop(Rc::clone(&shared))), shared })
        })
    }

    /// Removes the files of a store that is not open.
    pub async fn destroy(rt: &Runtime, dir: &Path) -> Result<()> {
        recovery::destroy(&*disk::new(rt, dir, Counters::default())).await
    }

    /// Stops the background tasks and waits for them. Unflushed writes are lost.
    pub async fn close(&self) {
        self.shared.status.close();
        self.shared.status.join_tasks().await;
    }

    /// Creates an empty incarnation, which becomes durable with the next flush. `owner` identifies
    /// it after a restart, and has at most [`OWNER_BYTES_MAX`] bytes.
    pub fn create(&self, owner: &[u8]) -> Result<Incarnation> {
        self.shared.status.check_open()?;
        check_len("owner tag", owner, OWNER_BYTES_MAX)?;
        let owner = Bytes::copy_from_slice(owner);
        let incarnation = self.shared.incarnations.borrow_mut().create(owner)?;
        tasks::start(&self.shared);
        self.write(&Batch::new(incarnation), Progress::default())?;
        Ok(incarnation)
    }

    /// Describes all incarnations, in the order of their creation.
    #[must_use]
    pub fn incarnations(&self) -> Vec<IncarnationInfo> {
        self.shared.incarnations.borrow().list_from(Incarnation(0)).collect()
    }

    /// Describes one incarnation.
    pub fn incarnation(&self, incarnation: Incarnation) -> Result<IncarnationInfo> {
        self.shared.incarnations.borrow().info(incarnation)
    }

    /// Drops an incarnation with its data, if it exists.
    ///
    /// The drop becomes durable in the background, no later than any write or creation after it.
    pub fn drop_incarnation(&self, incarnation: Incarnation) {
        self.shared.incarnations.borrow_mut().remove(incarnation);
        self.shared.derived.borrow_mut().keep_only(|other| other != incarnation);
        self.shared.status.notify();
    }

    /// Whether the memtable has capacity for another batch.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.shared.memtables.borrow().has_capacity()
    }

    /// Waits for capacity, also while the disk is full. Fails if the store is damaged or closed.
    pub async fn ready(&self) -> Result<()> {
        self.shared.counters.borrow_mut().write_stalls += u64::from(!self.has_capacity());
        self.wait_unless_damaged(|| self.has_capacity()).await
    }

    /// Makes compaction share `budget` with other background work. Only the first call has an
    /// effect.
    pub fn set_budget(&self, budget: Rc<Budget>) {
        self.shared.pace.get_or_init(|| {
            Box::new(move |bytes, is_urgent| {
                let budget = budget.clone();
                Box::pin(async move { budget.spend(bytes, is_urgent).await })
            })
        });
    }

    /// Applies a batch and its incarnation's progress atomically, without I/O.
    ///
    /// Memory stays bounded only if each write follows [`Store::ready`]; the memtable then exceeds
    /// its size by at most one batch. The call does not yield, so keep batches small.
    pub fn write(&self, batch: &Batch, progress: Progress) -> Result<()> {
        write::apply(&self.shared, batch, progress)
    }

    /// Returns the newest version of a key at or before `at`, unless it is deleted or has expired.
    ///
    /// The result reflects the writes before the first poll. The call yields only for the disk.
    /// It fails with [`StoreError::TooOld`] if `at` is before the horizon and has no snapshot.
    pub async fn get(
        &self,
        incarnation: Incarnation,
        tree: Tree,
        key: &[u8],
        at: Time,
    ) -> Result<Option<Version>> {
        Lookup { shared: &self.shared, incarnation, tree, at }.get(key).await
    }

    /// Looks up each key as [`Store::get`] does, with concurrent disk reads. Yields between keys.
    pub async fn get_many(
        &self,
        incarnation: Incarnation,
        tree: Tree,
        keys: &[&[u8]],
        at: Time,
    ) -> Result<Vec<Option<Version>>> {
        Lookup { shared: &self.shared, incarnation, tree, at }.get_many(keys).await
    }

    /// Reads one page of a range, examining at most 4096 keys or about 1 MiB. Deleted keys that an
    /// earlier scan has read are usually skipped.
    ///
    /// A page ignores writes with a later time than the incarnation had at its start. To read
    /// several pages at one time, take a [`Store::snapshot`]. Fails as [`Store::get`] does.
    pub async fn scan(&self, scan: &Scan) -> Result<Page> {
        let rows = Box::pin(scan::read_rows(&self.shared, scan, None)).await;
        self.shared.record_damage(rows).map(Page::from)
    }

    /// Like [`Store::scan`], but skips keys after each row. This costs less than a scan for each row.
    ///
    /// [`Page::resume`] may precede the last boundary.
    pub async fn scan_jumping(&self, scan: &Scan, jump: Jump<'_>) -> Result<Page> {
        let rows = Box::pin(scan::read_rows(&self.shared, scan, Some(jump))).await;
        self.shared.record_damage(rows).map(Page::from)
    }

    /// Reads one page forward, from the lower bound of `scan` up to the key `end`. The page also ends
    /// where the range of a [kept](Store::keep) value begins or ends. Fails as [`Store::get`] does.
    pub async fn scan_packed(&self, scan: &Scan, end: &[u8]) -> Result<PackedPage> {
        self.shared.record_damage(Box::pin(PackedPage::read(&self.shared, scan, end)).await)
    }

    /// Caches a value of `bytes` of memory that was derived from all rows of a page, until one of its
    /// keys is written. Does nothing if that has happened since the time of the page.
    pub fn keep(&self, page: &PackedPage, value: Rc<dyn Any>, bytes: usize) {
        page.keep(&self.shared, value, bytes);
    }

    /// Returns the [kept](Store::keep) value whose range contains `key`, if its rows are those of the
    /// time `at`.
    #[must_use]
    pub fn kept(
        &self,
        incarnation: Incarnation,
        tree: Tree,
        key: &[u8],
        at: Time,
    ) -> Option<Rc<dyn Any>> {
        self.shared.derived.borrow().get(&[&entry::prefix(incarnation, tree), key].concat(), at)
    }

    /// Reports memory that no other component uses at the moment. The caches take half of it, and
    /// return it at once when a later call reports less.
    pub fn set_idle_memory(&self, bytes: usize) {
        self.shared.set_idle_memory(bytes);
    }

    /// Keeps the time `at` readable. [`Time::LATEST`] stands for the incarnation's current time.
    pub fn snapshot(&self, incarnation: Incarnation, at: Time) -> Result<Snapshot> {
        Snapshot::new(&self.shared, incarnation, at)
    }

    /// Starts a flush of all writes so far.
    pub fn request_flush(&self) {
        self.shared.memtables.borrow_mut().request_flush();
        self.shared.status.notify();
    }

    /// Makes all writes so far durable. Waits and fails as [`Store::ready`] does.
    pub async fn flush(&self) -> Result<()> {
        let target = self.shared.memtables.borrow_mut().request_flush();
        self.shared.status.notify();
        self.wait_unless_damaged(|| self.shared.memtables.borrow().flushes() >= target).await
    }

    /// Waits for incarnations that were flushed since they were last returned, and returns up to
    /// 1024 of them. Each is returned to one caller only. Fails if the store is closed.
    pub async fn flushed(&self) -> Result<Vec<IncarnationInfo>> {
        let pop = || self.shared.incarnations.borrow_mut().pop_unreported();
        let first = self.shared.status.wait_for(pop).await?;
        Ok(std::iter::once(first).chain(std::iter::from_fn(pop)).take(REPORTED_MAX).collect())
    }

    /// Checks every block of every table on the disk, and awaits `pace` with the bytes of each.
    /// Damage has the same effect as when a read finds it.
    pub async fn verify(&self, pace: &impl AsyncFn(u64)) -> Result<()> {
        crate::verify::verify(&self.shared, pace).await
    }

    /// Waits until a read or a compaction finds damage, or the store is closed.
    ///
    /// A damaged store serves reads of its intact blocks, but needs a [`Store::reset`].
    pub async fn damaged(&self) -> StoreError {
        let status = &self.shared.status;
        status.wait_for(|| status.damage()).await.unwrap_or_else(|closed| closed)
    }

    /// Drops all incarnations and clears the damage, so that the owner can rebuild from the log.
    pub fn reset(&self) {
        self.shared.incarnations.borrow_mut().remove_all();
        self.shared.derived.borrow_mut().keep_only(|_| false);
        self.shared.status.clear_damage();
    }

    /// Returns the counters and the current size.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let shared = &*self.shared;
        let (levels, memtables) = (shared.levels(), shared.memtables.borrow());
        let unflushed: usize = memtables.iter().map(|memtable| memtable.borrow().bytes()).sum();
        let memory_bytes = unflushed + shared.cached_bytes() + shared.empty_ranges.borrow().bytes();
        StoreStats {
            flushes: memtables.flushes(),
            tables: levels.tables().count() as u64,
            disk_bytes: levels.tables().map(|table| table.file_bytes()).sum(),
            memory_bytes: memory_bytes as u64,
            derived_bytes: shared.derived.borrow().bytes() as u64,
            open_tables: shared.reader.open_tables() as u64,
            trash_files: shared.trash.borrow().len() as u64,
            ..*shared.counters.borrow()
        }
    }

    async fn wait_unless_damaged(&self, condition: impl Fn() -> bool) -> Result<()> {
        let status = &self.shared.status;
        status
            .wait_for(|| status.damage().map(Err).or_else(|| condition().then_some(Ok(()))))
            .await?
    }
}
