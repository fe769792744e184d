//! The components of an open store, shared by its handles and its background tasks.

use crate::{
    config::StoreConfig,
    derived::Derived,
    disk::{BoxFuture, Disk},
    empty_ranges::EmptyRanges,
    error::{Result, StoreError},
    incarnations::Incarnations,
    levels::Levels,
    manifest::file::ManifestFile,
    memtables::Memtables,
    recovery::Recovered,
    stats::Counters,
    status::Status,
    table::{self, Table, reader::TableReader},
};
use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
};
use tokio::sync::{Mutex, Semaphore};

/// Waits until a write of this many bytes is within the budget, or the closure returns true.
pub(crate) type Pace = dyn for<'a> Fn(u64, &'a dyn Fn() -> bool) -> BoxFuture<'a, ()>;

pub(crate) struct Shared {
    pub(crate) config: StoreConfig,
    pub(crate) disk: Rc<dyn Disk>,
    pub(crate) counters: Counters,
    pub(crate) status: Status,
    pub(crate) incarnations: RefCell<Incarnations>,
    pub(crate) memtables: RefCell<Memtables>,
    pub(crate) empty_ranges: RefCell<EmptyRanges>,
    pub(crate) derived: RefCell<Derived>,
    pub(crate) reader: TableReader,
    pub(crate) scans: Semaphore,
    /// `None` before the first flush. Tables and flushed progress change only under this lock.
    pub(crate) manifest: Mutex<Option<ManifestFile>>,
    /// Tables that are not in the manifest, by number. Readers may still hold them.
    pub(crate) trash: RefCell<BTreeMap<u64, Weak<Table>>>,
    /// Unset if background work is not limited.
    pub(crate) pace: OnceCell<Box<Pace>>,
    levels: RefCell<Rc<Levels>>,
    /// The memory of `levels`.
    levels_bytes: Cell<usize>,
    /// The memory that the caches may use beyond their budget.
    loan_bytes: Cell<usize>,
    next_table: Cell<u64>,
}

impl Shared {
    pub(crate) fn new(
        config: StoreConfig,
        disk: Rc<dyn Disk>,
        counters: Counters,
        Recovered { manifest, contents, orphans, next_table }: Recovered,
    ) -> Self {
        let shared = Self {
            status: Status::default(),
            incarnations: RefCell::new(contents.incarnations),
            memtables: RefCell::new(Memtables::new(config.memtable_bytes)),
            empty_ranges: RefCell::new(EmptyRanges::new(config.empty_ranges_bytes())),
            derived: RefCell::default(),
            reader: TableReader::new(Rc::clone(&disk), Rc::clone(&counters), &config),
            scans: Semaphore::new(config.scans_max),
            manifest: Mutex::new(manifest),
            trash: RefCell::new(orphans.into_iter().map(|number| (number, Weak::new())).collect()),
            pace: OnceCell::new(),
            levels: RefCell::default(),
            levels_bytes: Cell::new(0),
            loan_bytes: Cell::new(0),
            next_table: Cell::new(next_table),
            config,
            disk,
            counters,
        };
        shared.set_levels(contents.levels);
        shared
    }

    /// Waits until background work may write `bytes`. It is urgent while a memtable waits for its
    /// flush, because writes stall once the next one is full.
    pub(crate) async fn pace(&self, bytes: usize) {
        let is_urgent =
            || self.memtables.borrow().frozen().is_some() || self.status.check_open().is_err();
        if let Some(pace) = self.pace.get() {
            pace(bytes as u64, &is_urgent).await;
        }
    }

    pub(crate) fn levels(&self) -> Rc<Levels> {
        Rc::clone(&self.levels.borrow())
    }

    /// Replaces the tables.
    pub(crate) fn set_levels(&self, levels: Levels) {
        self.levels_bytes.set(levels.memory_bytes());
        self.levels.replace(Rc::new(levels));
        self.divide_memory();
    }

    /// Returns the memory that counts against the budget of the caches.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.reader.cache().bytes() + self.derived.borrow().bytes() + self.levels_bytes.get()
    }

    /// Lends the caches half of what would be idle without their current loan.
    pub(crate) fn set_idle_memory(&self, idle_bytes: usize) {
        let borrowed = self.cached_bytes().saturating_sub(self.config.cache_bytes);
        self.loan_bytes.set(idle_bytes.midpoint(borrowed));
        self.divide_memory();
    }

    /// Divides the budget of the caches. The list of tables takes up to three quarters, derived
    /// values up to a quarter of the rest, and blocks what remains.
    pub(crate) fn divide_memory(&self) {
        let budget = self.config.cache_bytes + self.loan_bytes.get();
        let rest = budget.saturating_sub(self.levels_bytes.get()).max(budget / 4);
        let mut derived = self.derived.borrow_mut();
        derived.resize(rest / 4);
        self.reader.cache().resize(rest - derived.bytes());
    }

    pub(crate) fn allocate_table_number(&self) -> u64 {
        self.next_table.replace(self.next_table.get() + 1)
    }

    /// Passes on the result of reading tables, and marks the store as damaged if necessary.
    pub(crate) fn record_damage<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error @ StoreError::Corrupt { file, .. }) = &result {
            let is_needed =
                |table: &Rc<Table>| self.incarnations.borrow().is_any_live(table.incarnations());
            // A read that started before a reset must not cause another reset.
            let number = file.file_name().and_then(|name| table::number_of(name.to_str()?));
            if self.levels().tables().find(|t| Some(t.number) == number).is_some_and(is_needed) {
                self.status.set_damage(error);
            }
        }
        result
    }
}
