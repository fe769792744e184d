//! Metrics of shards and their stores.

use super::{Column, Cores, core, counter, family, gauge};
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use std::fmt;

const COUNTERS: &[Column] = &[
    ("document_writes", "Write requests executed by shard leaders", |c| c.documents.writes),
    ("document_reads", "Read requests executed by shards", |c| c.documents.reads),
    ("follower_reads", "Read requests executed by followers", |c| c.documents.follower_reads),
    ("handovers", "Splits, merges and other handovers of shards", |c| c.documents.handovers),
    ("handovers_undone", "Handovers that could not finish", |c| c.documents.handovers_undone),
    ("balancer_steps", "Steps that the balancer has begun", |c| c.documents.balancer_steps),
    ("documents_examined", "Documents examined by reads and writes", |c| c.documents.examined),
    ("batches_read", "Batches of columns made from stored rows", |c| c.documents.batches_read),
    ("batches_cached", "Batches of columns found in the cache", |c| c.documents.batches_cached),
    ("slow_commands", "Commands on documents that took slowms or longer", |c| c.slow_commands),
    ("collection_scans", "Commands whose plan was a collection scan", |c| c.collection_scans),
    ("transactions_recovered", "Commits that shards completed for a failed or slow node", |c| {
        c.documents.transactions_recovered
    }),
    ("projection_failures", "Batches of projections that failed, and are tried again", |c| {
        c.documents.projection_failures
    }),
    ("document_writes_slowed", "Times that a write waited for disk space", |c| {
        c.documents.writes_slowed
    }),
    ("store_records_applied", "Records applied to stores", |c| c.documents.records_applied),
    ("store_syncs", "Disk syncs of stores, all in the background", |c| c.documents.store_syncs),
    ("store_written_bytes", "Bytes written by stores", |c| c.documents.store_written_bytes),
    ("store_read_bytes", "Bytes read from tables", |c| c.documents.store_read_bytes),
    ("store_cache_hits", "Blocks of tables found in the cache", |c| c.documents.store_cache_hits),
    ("store_cache_misses", "Blocks of tables not in the cache", |c| c.documents.store_cache_misses),
    ("store_flushes", "Memtables flushed", |c| c.documents.store_flushes),
    ("store_compactions", "Compactions of tables", |c| c.documents.store_compactions),
    ("store_stalls", "Times that writes waited for a flush", |c| c.documents.store_stalls),
    ("store_rebuilds", "Running stores rebuilt after damage", |c| c.documents.store_rebuilds),
];

const GAUGES: &[Column] = &[
    ("store_bytes", "Bytes in tables", |c| c.documents.store_bytes),
    ("store_memory_bytes", "Memory of stores and pending writes", |c| c.documents.memory_bytes),
    ("store_column_bytes", "Memory of cached columns", |c| c.documents.column_bytes),
    ("balancer_refusals", "Problems that the balancer cannot solve", |c| {
        c.documents.balancer_refusals
    }),
    ("migrations", "Migrations that have not cut over", |c| c.documents.migrations),
    ("migrations_failing", "Migrations that do not run, or report a problem", |c| {
        c.documents.migrations_failing
    }),
    ("migration_lag_seconds", "Largest lag of a migration", |c| c.documents.migration_lag_s),
    ("shards_active", "Shards used in the last seconds", |c| c.documents.shards_active),
];

impl Cores {
    pub(super) fn documents(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, of) in COUNTERS {
            self.per_core(e, name, help, MetricType::Counter, *of, counter)?;
        }
        for (name, help, of) in GAUGES {
            self.per_core(e, name, help, MetricType::Gauge, *of, gauge)?;
        }
        for (at, name, help) in [
            (0, "nodes", "Nodes that are not leaving; only from the leader of the catalog"),
            (
                1,
                "nodes_wanted",
                "Nodes that the cluster wants; only from the leader of the catalog",
            ),
        ] {
            let known = self
                .cores
                .iter()
                .filter_map(|c| Some((core(c), u64::from(c.documents.nodes_wanted?[at]))));
            family(e, name, help, MetricType::Gauge, known, gauge)?;
        }
        Ok(())
    }
}
