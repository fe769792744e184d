//! What a node records of commands once an operator has switched that on: the entries of
//! `system.profile`, and the totals of each query shape. A restart loses the data and the settings.
//!
//! All cores share it. While both are off, a command reads two atomic values and takes no lock.

use crate::recent::Recent;
use millpond_bson::Document;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicI32, Ordering::Relaxed},
    },
};

/// Memory of the entries of all databases together, in bytes. The oldest give way.
const PROFILE_BYTES_MAX: usize = 2 << 20;
/// Maximum number of databases whose level is not [`Level::Off`].
pub const DATABASES_MAX: usize = 1024;
/// The most recently used shapes that are sure to be kept. There are up to twice as many.
const SHAPES_KEPT: usize = 512;

/// The commands on a database that get an entry. The numbers are MongoDB's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// None.
    Off = 0,
    /// Those that are logged as slow.
    Slow = 1,
    /// All.
    All = 2,
}

/// [`DATABASES_MAX`] other databases are being profiled.
#[derive(Clone, Copy, Debug)]
pub struct TooManyDatabases;

/// A command in `system.profile`.
#[derive(Debug)]
pub struct Entry {
    /// The database on which the command ran.
    pub database: String,
    /// The collection, if the command names one.
    pub collection: Option<String>,
    /// The principal that sent the command.
    pub user: String,
    /// The name of the command.
    pub name: &'static str,
    /// The fields that hold no values of documents.
    pub summary: Document,
    /// The fields that may hold such values.
    pub arguments: Document,
}

impl Entry {
    fn memory_bytes(&self) -> usize {
        let names = self.database.len() + self.collection.as_ref().map_or(0, String::len);
        let documents = self.summary.byte_len() + self.arguments.byte_len();
        2 * size_of::<Self>() + names + self.user.len() + documents
    }
}

/// A namespace, and the BSON of a shape.
pub type ShapeKey = (String, Vec<u8>);

/// The totals of the queries of one shape, with their `getMore` commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShapeStats {
    /// Queries.
    pub count: u64,
    /// Time of all commands, in microseconds.
    pub time_us: u64,
    /// Time until the first responses: the sum, the least and the greatest, in microseconds.
    pub first_response_us: [u64; 3],
    /// Index entries read.
    pub keys: u64,
    /// Documents read.
    pub examined: u64,
    /// Results.
    pub returned: u64,
    /// The end of the first query, in milliseconds since 1970.
    pub first_seen_ms: i64,
    /// The end of the latest query, in milliseconds since 1970.
    pub latest_seen_ms: i64,
}

impl ShapeStats {
    /// Counts a query whose first response took `time_us`.
    pub fn count_query(&mut self, time_us: u64, now_ms: i64) {
        if self.count == 0 {
            (self.first_seen_ms, self.first_response_us) = (now_ms, [0, time_us, time_us]);
        }
        let [sum, min, max] = self.first_response_us;
        self.first_response_us = [sum + time_us, min.min(time_us), max.max(time_us)];
        (self.count, self.latest_seen_ms) = (self.count + 1, now_ms);
    }
}

#[derive(Debug, Default)]
struct Profile {
    levels: BTreeMap<String, Level>,
    /// The oldest first.
    entries: VecDeque<Arc<Entry>>,
    bytes: usize,
}

/// The profile and the query statistics of a node; at most 5 MiB.
#[derive(Debug)]
pub struct Profiler {
    /// Whether any database has a level other than [`Level::Off`].
    is_profiling: AtomicBool,
    profile: Mutex<Profile>,
    stats_rate_limit: AtomicI32,
    shapes: Mutex<Recent<ShapeKey, ShapeStats>>,
}

impl Default for Profiler {
    fn default() -> Self {
        Self {
            is_profiling: AtomicBool::new(false),
            profile: Mutex::default(),
            stats_rate_limit: AtomicI32::new(0),
            shapes: Mutex::new(Recent::new(SHAPES_KEPT)),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Profiler {
    /// Returns the level of a database.
    #[must_use]
    pub fn level(&self, database: &str) -> Level {
        if !self.is_profiling.load(Relaxed) {
            return Level::Off;
        }
        lock(&self.profile).levels.get(database).copied().unwrap_or(Level::Off)
    }

    /// Sets the level of a database. Its entries stay.
    pub fn set_level(&self, database: &str, level: Level) -> Result<(), TooManyDatabases> {
        let levels = &mut lock(&self.profile).levels;
        levels.remove(database);
        if level != Level::Off {
            if levels.len() >= DATABASES_MAX {
                return Err(TooManyDatabases);
            }
            levels.insert(database.to_owned(), level);
        }
        self.is_profiling.store(!levels.is_empty(), Relaxed);
        Ok(())
    }

    /// Keeps an entry, in place of the oldest ones.
    pub fn add(&self, entry: Entry) {
        let profile = &mut *lock(&self.profile);
        profile.bytes += entry.memory_bytes();
        profile.entries.push_back(Arc::new(entry));
        while profile.bytes > PROFILE_BYTES_MAX
            && let Some(oldest) = profile.entries.pop_front()
        {
            profile.bytes -= oldest.memory_bytes();
        }
    }

    /// Returns the entries of a database, the oldest first.
    #[must_use]
    pub fn entries(&self, database: &str) -> Vec<Arc<Entry>> {
        lock(&self.profile).entries.iter().filter(|it| it.database == database).cloned().collect()
    }

    /// Removes the entries of a database.
    pub fn clear(&self, database: &str) {
        let profile = &mut *lock(&self.profile);
        profile.entries.retain(|entry| entry.database != database);
        profile.bytes = profile.entries.iter().map(|entry| entry.memory_bytes()).sum();
    }

    /// Returns `internalQueryStatsRateLimit`. Unless it is 0, all queries are counted.
    #[must_use]
    pub fn stats_rate_limit(&self) -> i32 {
        self.stats_rate_limit.load(Relaxed)
    }

    /// Sets [`Self::stats_rate_limit`].
    pub fn set_stats_rate_limit(&self, limit: i32) {
        self.stats_rate_limit.store(limit, Relaxed);
    }

    /// Changes the totals of a shape, which take the place of those that were not used for longest.
    pub fn count(&self, key: &ShapeKey, change: impl FnOnce(&mut ShapeStats)) {
        lock(&self.shapes).update(key, change);
    }

    /// Returns the totals of each shape.
    #[must_use]
    pub fn shapes(&self) -> Vec<(ShapeKey, ShapeStats)> {
        let shapes = lock(&self.shapes);
        // A `getMore` may follow a query that was not counted.
        let counted = shapes.iter().filter(|(_, stats)| stats.count > 0);
        counted.map(|(key, stats)| (key.clone(), *stats)).collect()
    }
}
