//! Metrics of a core's shards and stores.

/// The shards of a core and their stores, added up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DocumentSnapshot {
    /// Write requests executed as leader.
    pub writes: u64,
    /// Read requests executed; each page of a scan counts.
    pub reads: u64,
    /// Those of them that were executed as a follower.
    pub follower_reads: u64,
    /// Handovers that this core has committed.
    pub handovers: u64,
    /// Handovers that it has undone.
    pub handovers_undone: u64,
    /// Steps that the balancer has begun.
    pub balancer_steps: u64,
    /// Problems that the balancer could not solve in its last round.
    pub balancer_refusals: u64,
    /// The nodes of the cluster, and those that it wants. One core of the cluster knows them.
    pub nodes_wanted: Option<[u32; 2]>,
    /// Migrations that have not cut over. One core of the cluster counts them.
    pub migrations: u64,
    /// Those of them that do not run, or report a problem.
    pub migrations_failing: u64,
    /// The largest lag of those that have copied their data, in seconds.
    pub migration_lag_s: u64,
    /// Documents that reads and writes have examined.
    pub examined: u64,
    /// Documents that scans have copied out of the store's pages.
    pub copied: u64,
    /// Times that a shard has parsed the stages of a scan, because they were not in its cache.
    pub stages_parsed: u64,
    /// Batches of columns that scans have made from stored rows.
    pub batches_read: u64,
    /// Batches that scans have found in the cache.
    pub batches_cached: u64,
    /// Memory of the cached batches, in bytes.
    pub column_bytes: u64,
    /// Blocks of tables that reads have found in the cache.
    pub store_cache_hits: u64,
    /// Blocks of tables that reads have not found in the cache.
    pub store_cache_misses: u64,
    /// Records applied to the stores, also by followers and rebuilds.
    pub records_applied: u64,
    /// Prepared transactions that a shard had to complete, because their router did not.
    pub transactions_recovered: u64,
    /// Batches of projections that have failed, and are tried again.
    pub projection_failures: u64,
    /// Times that a write waited, because the disk is filling up.
    pub writes_slowed: u64,
    /// Shards used in the last seconds.
    pub shards_active: u64,
    /// Memory of the stores and of pending writes, in bytes.
    pub memory_bytes: u64,
    /// Syncs of the stores. No request waits for one, unless the memtables are full.
    pub store_syncs: u64,
    /// Bytes written by flushes and compactions.
    pub store_written_bytes: u64,
    /// Bytes read from tables.
    pub store_read_bytes: u64,
    /// Bytes in tables now.
    pub store_bytes: u64,
    /// Memtables flushed.
    pub store_flushes: u64,
    /// Compactions of tables.
    pub store_compactions: u64,
    /// Times that applying records waited for a flush.
    pub store_stalls: u64,
    /// Times that a running store was found damaged and rebuilt.
    pub store_rebuilds: u64,
}
