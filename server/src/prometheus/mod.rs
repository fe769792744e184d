//! Snapshots as OpenMetrics text.

mod backup;
mod cluster;
mod documents;
mod regions;
#[cfg(test)]
mod tests;

use crate::log_queue::lines_dropped;
use millpond_cli::text::printable_name;
use millpond_runtime::limits::SYNC_BUCKETS_US;
use millpond_telemetry::metrics::{CoreSnapshot, JournalSnapshot, Latency};
use millpond_wire::messages::Code;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
use std::fmt;

/// A metric's name, help text and value accessor.
type Column = (&'static str, &'static str, fn(&CoreSnapshot) -> u64);

/// The media type of what [`render`] returns.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Renders the latest snapshot of every core as OpenMetrics text, with the software version and the
/// node's readiness.
#[must_use]
pub fn render(version: &str, ready: bool, cores: Vec<CoreSnapshot>) -> String {
    let mut registry = Registry::with_prefix("millpond");
    registry.register_collector(Box::new(Cores { version: version.to_owned(), ready, cores }));
    let mut out = String::new();
    text::encode(&mut out, &registry).expect("writing into a string cannot fail");
    out
}

#[derive(Debug)]
struct Cores {
    version: String,
    ready: bool,
    cores: Vec<CoreSnapshot>,
}

/// Labels and value of one line.
type Line<V> = (Vec<(&'static str, String)>, V);

impl Collector for Cores {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let e = &mut encoder;
        let build = vec![(vec![("version", self.version.clone())], 1)];
        family(e, "build", "Build information, as labels", MetricType::Gauge, build, gauge)?;
        let help = "1 while the node is ready; /readyz lists the reasons if it is not";
        gauge(e.encode_descriptor("ready", help, None, MetricType::Gauge)?, u64::from(self.ready))?;
        let help = "Log lines dropped by the rate limit or because the log queue was full";
        counter(
            e.encode_descriptor("log_lines_dropped", help, None, MetricType::Counter)?,
            lines_dropped(),
        )?;
        self.core_counters(e)?;
        self.core_gauges(e)?;
        self.journal(e)?;
        self.verification(e)?;
        self.documents(e)?;
        self.requests(e)?;
        self.queues(e)?;
        self.topics(e)?;
        self.replicas(e)?;
        self.peers(e)?;
        self.regions(e)?;
        self.backup(e)?;
        self.led(e)
    }
}

impl Cores {
    fn core_counters(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [Column; 11] = [
            ("received_bytes", "Bytes received from clients", |c| c.bytes_in),
            ("sent_bytes", "Bytes sent to clients", |c| c.bytes_out),
            ("records_appended", "Records appended", |c| c.records_in),
            ("records_fetched", "Records sent by fetches", |c| c.records_out),
            ("batches_appended", "Batches appended", |c| c.batches_in),
            ("connections_accepted", "Connections accepted", |c| c.connections_accepted),
            ("logins_refused", "Failed authentication attempts", |c| c.logins_refused),
            (
                "connections_refused",
                "Connections refused or closed for breaking the protocol or a limit",
                |c| c.connections_refused,
            ),
            ("throttled_milliseconds", "Throttle time imposed by quotas", |c| c.throttled_ms),
            ("core_busy_nanoseconds", "Time that the core was busy", |c| c.busy_ns),
            (
                "metrics_left_out",
                "Topic and consumer lag series omitted because there are too many",
                |c| c.topics_left_out,
            ),
        ];
        list.iter().try_for_each(|(name, help, of)| {
            self.per_core(e, name, help, MetricType::Counter, *of, counter)
        })
    }

    fn core_gauges(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let utilisation = |c: &CoreSnapshot| c.utilisation;
        let help = "Share of the last second that the core was busy, 0 to 1";
        self.per_core(e, "core_utilisation", help, MetricType::Gauge, utilisation, gauge)?;
        let list: [Column; 8] = [
            ("connections", "Connections open now", |c| c.connections),
            ("partitions", "Partitions that the core owns", |c| c.partitions),
            ("memory_bytes", "Memory that the core accounts for", |c| c.memory_bytes),
            ("memory_limit_bytes", "Memory that the core may use", |c| c.memory_bytes_max),
            ("tail_bytes", "Unflushed and cached entries in memory", |c| c.tail_bytes),
            ("segment_bytes", "Bytes in segments", |c| c.segment_bytes),
            ("segments", "Segments", |c| c.segments),
            ("uptime_seconds", "Time since the start", |c| c.up_ns / 1_000_000_000),
        ];
        list.iter().try_for_each(|(name, help, of)| {
            self.per_core(e, name, help, MetricType::Gauge, *of, gauge)
        })
    }

    fn verification(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [Column; 3] = [
            ("verification_passes", "Completed verifications of all files", |c| {
                c.verification.passes
            }),
            ("verified_bytes", "Bytes verified in the background", |c| c.verification.bytes),
            ("damage_found", "Times that damage was found in a partition", |c| {
                c.verification.damage_found
            }),
        ];
        for (name, help, of) in list {
            self.per_core(e, name, help, MetricType::Counter, of, counter)?;
        }
        let (help, of) =
            ("Partitions with damaged data", |c: &CoreSnapshot| c.verification.damaged);
        self.per_core(e, "partitions_damaged", help, MetricType::Gauge, of, gauge)
    }

    fn journal(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [Column; 7] = [
            ("journal_syncs", "Journal commits (write and sync)", |c| c.journal.syncs),
            ("journal_entries", "Entries written to the journal", |c| c.journal.entries),
            ("journal_bytes", "Bytes written to the journal, padding included", |c| {
                c.journal.bytes
            }),
            ("journal_settled_bytes", "Bytes flushed from the journal to segments", |c| {
                c.journal.flushed_bytes
            }),
            ("reads_tail", "Reads served from memory", |c| c.journal.reads_tail),
            ("reads_journal", "Reads from the journal, by fetches, replicas and flushes", |c| {
                c.journal.reads_journal
            }),
            ("reads_segments", "Reads served from segments", |c| c.journal.reads_segments),
        ];
        for (name, help, of) in list {
            self.per_core(e, name, help, MetricType::Counter, of, counter)?;
        }
        let list: [Column; 9] = [
            ("journal_files", "Journal files in use", |c| c.journal.files),
            ("journal_disk_bytes", "Disk space of all journal files", |c| c.journal.disk_bytes),
            ("journal_backlog_bytes", "Entries that are not yet flushed to segments", |c| {
                c.journal.backlog_bytes
            }),
            (
                "background_limit_bytes_per_second",
                "Current limit of flushes, compaction and deletion",
                |c| c.journal.background_rate,
            ),
            ("trash_files", "Deleted files that are waiting to be removed from disk", |c| {
                c.journal.trash_files
            }),
            ("journal_unsynced_bytes", "Appended and not yet synced", |c| c.journal.unsynced_bytes),
            (
                "disk_free_bytes",
                "Free space on the fullest file system of the core's log directories",
                |c| c.disk_free_bytes,
            ),
            ("disk_bytes", "Size of the fullest file system of the core's log directories", |c| {
                c.disk_bytes
            }),
            ("disk_full", "1 while appends are refused because the disk is full", |c| {
                u64::from(c.journal.disk_full)
            }),
        ];
        for (name, help, of) in list {
            self.per_core(e, name, help, MetricType::Gauge, of, gauge)?;
        }
        let help = "Journal commit latency, from the start of the write to the end of the sync";
        self.per_core(
            e,
            "journal_sync_seconds",
            help,
            MetricType::Histogram,
            |c| syncs(&c.journal),
            histogram,
        )
    }

    fn requests(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let lines = self.cores.iter().flat_map(|c| {
            let labels = move |protocol: &str, kind: &str| {
                with(with(core(c), "protocol", protocol.into()), "kind", snake(kind))
            };
            c.requests.seen().map(move |(protocol, kind, latency)| {
                (labels(protocol, &kind), histogram_data(latency))
            })
        });
        let help = "Request latency, from complete request to complete response";
        family(e, "request_seconds", help, MetricType::Histogram, lines, histogram)?;
        let lines = self.cores.iter().flat_map(|c| {
            let codes = c.errors.0.iter().enumerate().filter(|(_, n)| **n > 0);
            codes.map(|(code, n)| (with(core(c), "code", code_name(code)), *n))
        });
        family(e, "errors", "Errors returned to clients", MetricType::Counter, lines, counter)?;
        let lines = self.cores.iter().flat_map(|c| {
            c.refused.by_reason().map(|(reason, n)| (with(core(c), "reason", reason.into()), n))
        });
        let help = "Produced records that were rejected; a batch-level error counts as one";
        family(e, "records_refused", help, MetricType::Counter, lines, counter)
    }

    fn queues(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let all = || {
            self.cores.iter().flat_map(|c| {
                c.queues.iter().map(move |q| (with(core(c), "queue", q.name.into()), q))
            })
        };
        let lines = all().map(|(labels, q)| (labels, q.depth));
        family(e, "queue_depth", "Current depth of a queue", MetricType::Gauge, lines, gauge)?;
        let lines = all().map(|(labels, q)| (labels, q.depth_max));
        family(e, "queue_limit", "Capacity of a queue", MetricType::Gauge, lines, gauge)
    }

    fn topics(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let all = || {
            self.cores.iter().flat_map(|c| {
                c.topics.iter().map(move |t| (with(core(c), "topic", t.topic.clone()), t))
            })
        };
        let lines = all().map(|(labels, t)| (labels, t.partitions));
        family(
            e,
            "topic_partitions",
            "Partitions of a topic on a core",
            MetricType::Gauge,
            lines,
            gauge,
        )?;
        let lines = all().map(|(labels, t)| (labels, t.bytes));
        family(
            e,
            "topic_bytes",
            "Bytes on disk of a topic on a core",
            MetricType::Gauge,
            lines,
            gauge,
        )?;
        let lines = all().map(|(labels, t)| (labels, t.end_offsets));
        family(
            e,
            "topic_end_offsets",
            "Sum of the end offsets of a topic's partitions",
            MetricType::Gauge,
            lines,
            gauge,
        )?;
        let lines = self.cores.iter().flat_map(|c| &c.lags).map(|l| {
            let labels =
                vec![("group", printable_name(&l.group).into_owned()), ("topic", l.topic.clone())];
            (with(labels, "partition", l.partition.to_string()), l.records)
        });
        family(
            e,
            "group_lag_records",
            "Records between a group's committed offset and the end of the partition",
            MetricType::Gauge,
            lines,
            gauge,
        )
    }

    fn per_core<V>(
        &self,
        e: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        kind: MetricType,
        of: impl Fn(&CoreSnapshot) -> V,
        write: impl Fn(MetricEncoder<'_>, V) -> fmt::Result,
    ) -> fmt::Result {
        family(e, name, help, kind, self.cores.iter().map(|c| (core(c), of(c))), write)
    }
}

fn family<V>(
    e: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: MetricType,
    lines: impl IntoIterator<Item = Line<V>>,
    write: impl Fn(MetricEncoder<'_>, V) -> fmt::Result,
) -> fmt::Result {
    let mut metric = e.encode_descriptor(name, help, None, kind)?;
    lines.into_iter().try_for_each(|(labels, value)| write(metric.encode_family(&labels)?, value))
}

fn counter(e: MetricEncoder<'_>, value: u64) -> fmt::Result {
    ConstCounter::new(value).encode(e)
}

fn gauge<V>(e: MetricEncoder<'_>, value: V) -> fmt::Result
where
    ConstGauge<V>: EncodeMetric,
{
    ConstGauge::new(value).encode(e)
}

/// Sum in seconds, and upper bound in seconds and count of each bucket.
type HistogramData = (f64, Vec<(f64, u64)>);

fn histogram(mut e: MetricEncoder<'_>, (sum, buckets): HistogramData) -> fmt::Result {
    let count = buckets.iter().map(|(_, n)| n).sum();
    e.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
}

fn histogram_data(latency: &Latency) -> HistogramData {
    (latency.sum_ns() as f64 / 1e9, latency.buckets().collect())
}

fn syncs(journal: &JournalSnapshot) -> HistogramData {
    let bounds =
        SYNC_BUCKETS_US.iter().map(|us| *us as f64 / 1e6).chain(std::iter::once(f64::INFINITY));
    (journal.sync_latency_sum_us as f64 / 1e6, bounds.zip(journal.sync_latency).collect())
}

fn core(c: &CoreSnapshot) -> Vec<(&'static str, String)> {
    vec![("core", c.core.to_string())]
}

fn with(
    mut labels: Vec<(&'static str, String)>,
    name: &'static str,
    value: String,
) -> Vec<(&'static str, String)> {
    labels.push((name, value));
    labels
}

fn code_name(code: usize) -> String {
    Code::try_from(code as i32).map_or_else(|_| code.to_string(), |c| snake(&format!("{c:?}")))
}

/// Converts a name to snake case: `FetchOffsets` becomes `fetch_offsets`.
fn snake(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}
