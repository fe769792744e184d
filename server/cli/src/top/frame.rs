//! Renders a snapshot as lines of text, without I/O.
//!
//! The lines always fit the given area and contain no control characters.

use super::snapshot::{self, Snapshot};
use crate::{progress::thousands, text::printable_name, units::Size};
use console::{Alignment, measure_text_width, pad_str, truncate_str};
use millpond_client::Activity;
use millpond_wire::messages::{DescribeClusterReply, NodeHealth, Sample};

/// Width from which two metrics share a line.
const TWO_METRICS_COLUMNS_MIN: usize = 76;
/// Width of the name and the value of a metric.
const METRIC_COLUMNS: usize = 25;
/// Maximum width of a table cell. Longer names are cut.
const CELL_COLUMNS_MAX: usize = 40;
/// The lines of a table beside its rows: an empty line and the heading.
const TABLE_OVERHEAD: usize = 2;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// A size in terminal cells.
#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

struct Metric {
    name: &'static str,
    of: fn(&Sample) -> Option<f32>,
    show: fn(f32) -> String,
}

const METRICS: [Metric; 10] = [
    Metric { name: "records in", of: |s| Some(s.records_in), show: rate },
    Metric { name: "records out", of: |s| Some(s.records_out), show: rate },
    Metric { name: "bytes in", of: |s| Some(s.bytes_in), show: byte_rate },
    Metric { name: "bytes out", of: |s| Some(s.bytes_out), show: byte_rate },
    Metric { name: "doc writes", of: |s| Some(s.document_writes), show: rate },
    Metric { name: "doc reads", of: |s| Some(s.document_reads), show: rate },
    Metric { name: "write p99", of: |s| s.write_p99_ms, show: latency },
    Metric { name: "query p99", of: |s| s.query_p99_ms, show: latency },
    Metric { name: "lag", of: |s| Some(s.lag as f32), show: |lag| thousands(lag as u64) },
    Metric { name: "CPU", of: |s| Some(s.cpu), show: percent },
];

fn rate(per_s: f32) -> String {
    if per_s > 0.0 && per_s < 10.0 {
        return format!("{per_s:.1}/s");
    }
    format!("{}/s", thousands(per_s.round() as u64))
}

fn byte_rate(per_s: f32) -> String {
    format!("{}/s", Size(per_s as u64))
}

fn latency(ms: f32) -> String {
    if ms < 1000.0 { format!("{ms:.1} ms") } else { format!("{:.1} s", ms / 1000.0) }
}

fn percent(share: f32) -> String {
    format!("{:.0} %", share * 100.0)
}

/// Returns the lines of a frame: health, metrics, and as much of the tables as fits.
pub(super) fn render(snapshot: &Snapshot, area: Area) -> Vec<String> {
    let none = Activity::default();
    let activity = snapshot.activity.as_ref().unwrap_or(&none);
    let mut lines = vec![health(snapshot), String::new()];
    lines.extend(metrics(&activity.samples(), area.columns));
    let mut tables = Vec::from_iter(snapshot.cluster.iter().map(|it| nodes(it, activity)));
    tables.extend(activity_tables(activity));
    let shares = share_rows(&tables, area.rows.saturating_sub(lines.len()));
    for (table, rows) in tables.iter().zip(shares).filter(|(_, rows)| *rows > 0) {
        lines.push(String::new());
        lines.extend(table.lines(rows));
    }
    lines.iter().take(area.rows).map(|line| fit(line.trim_end(), area.columns)).collect()
}

/// Escapes control characters, and cuts the text to a width.
fn fit(text: &str, columns: usize) -> String {
    let text = printable_name(text);
    if measure_text_width(&text) <= columns {
        return text.into_owned();
    }
    truncate_str(&text, columns, "…").into_owned()
}

fn health(snapshot: &Snapshot) -> String {
    let problems = snapshot.problems();
    match &snapshot.cluster {
        Ok(cluster) if problems.is_empty() => {
            format!("healthy: {} node(s), {} partition(s)", cluster.nodes.len(), cluster.partitions)
        }
        Ok(_) => format!("NOT HEALTHY: {}", problems.join("; ")),
        Err(_) => format!("HEALTH UNKNOWN: {}", problems.join("; ")),
    }
}

fn metrics(samples: &[Sample], columns: usize) -> Vec<String> {
    let per_line = if columns >= TWO_METRICS_COLUMNS_MIN { 2 } else { 1 };
    let width = (columns / per_line).saturating_sub(METRIC_COLUMNS + 2);
    let shown = &samples[samples.len().saturating_sub(width)..];
    let cell = |metric: &Metric| {
        let value = samples.last().and_then(metric.of).map_or("-".into(), metric.show);
        let history = sparkline(&Vec::from_iter(shown.iter().map(metric.of)));
        format!("{:11} {value:>12} {history:width$}  ", metric.name)
    };
    METRICS.chunks(per_line).map(|line| line.iter().map(cell).collect()).collect()
}

/// Draws one bar per value, on a scale from zero to the largest value.
fn sparkline(values: &[Option<f32>]) -> String {
    let top = values.iter().flatten().copied().fold(f32::MIN_POSITIVE, f32::max);
    let last = BARS.len() - 1;
    let bar = |value: f32| BARS[((value / top * last as f32).round() as usize).min(last)];
    values.iter().map(|value| value.map_or(' ', bar)).collect()
}

/// A table. Headings that start with `>` belong to right-aligned columns.
struct Table {
    heading: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Returns the heading and the first `count` rows.
    fn lines(&self, count: usize) -> Vec<String> {
        let heading = self.heading.iter().map(|name| name.trim_start_matches('>').to_owned());
        let mut rows = vec![Vec::from_iter(heading)];
        if count < self.rows.len() {
            rows[0][0] += &format!(" ({count} of {})", self.rows.len());
        }
        let cut = |row: &Vec<String>| row.iter().map(|it| fit(it, CELL_COLUMNS_MAX)).collect();
        rows.extend(self.rows[..count].iter().map(cut));
        let mut lines = vec![String::new(); rows.len()];
        for (n, name) in self.heading.iter().enumerate() {
            let width = rows.iter().map(|row| measure_text_width(&row[n])).max().unwrap_or(0);
            let side = if name.starts_with('>') { Alignment::Right } else { Alignment::Left };
            for (line, row) in lines.iter_mut().zip(&rows) {
                *line += &format!("{}  ", pad_str(&row[n], width, side, None));
            }
        }
        lines
    }
}

/// Returns the number of rows of each table. The tables take one row in turn until `free` lines are
/// used.
fn share_rows(tables: &[Table], mut free: usize) -> Vec<usize> {
    let mut shares = vec![0; tables.len()];
    let rounds = free;
    for _ in 0..rounds {
        for (share, table) in shares.iter_mut().zip(tables) {
            let cost = if *share == 0 { TABLE_OVERHEAD + 1 } else { 1 };
            if *share < table.rows.len() && cost <= free {
                *share += 1;
                free -= cost;
            }
        }
    }
    shares
}

/// Lists the nodes, those that are down first.
fn nodes(cluster: &DescribeClusterReply, activity: &Activity) -> Table {
    let row = |health: &NodeHealth| {
        let node = health.node.clone().unwrap_or_default();
        let sample = activity.nodes.get(&node.node_id).and_then(|node| node.samples.last());
        let sampled = |show: fn(&Sample) -> String| sample.map_or("-".into(), show);
        vec![
            node.node_id.to_string(),
            if health.up { node.state } else { "DOWN".into() },
            format!("{}:{}", node.host, node.port),
            sampled(|sample| percent(sample.cpu)),
            sampled(|sample| Size(sample.memory_bytes).to_string()),
            sampled(|sample| percent(sample.disk)),
            sampled(|sample| thousands(sample.connections)),
            thousands(health.leads),
        ]
    };
    let mut nodes = Vec::from_iter(&cluster.nodes);
    nodes.sort_by_key(|health| health.up);
    Table {
        heading: &["NODE", "STATE", "AT", ">CPU", ">MEMORY", ">DISK", ">CONNS", ">LEADS"],
        rows: nodes.into_iter().map(row).collect(),
    }
}

fn activity_tables(activity: &Activity) -> [Table; 4] {
    let topics = activity.topics().into_iter().map(|it| vec![it.topic, rate(it.records_per_s)]);
    let lags = activity.lags().into_iter().map(|it| vec![it.group, thousands(it.records)]);
    let transactions = snapshot::transactions(activity).into_iter().map(|it| {
        vec![it.id.clone(), latency(it.age_ms as f32), it.state.clone(), it.topics.join(", ")]
    });
    let slow = snapshot::slow_commands(activity).into_iter().map(|it| {
        vec![it.name.clone(), latency(it.duration_ms as f32), it.namespace.clone(), it.user.clone()]
    });
    [
        Table { heading: &["TOPIC", ">RECORDS IN"], rows: topics.collect() },
        Table { heading: &["GROUP", ">LAG"], rows: lags.collect() },
        Table {
            heading: &["TRANSACTION", ">AGE", "STATE", "WRITES"],
            rows: transactions.collect(),
        },
        Table { heading: &["SLOW COMMAND", ">TOOK", "COLLECTION", "USER"], rows: slow.collect() },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fail::Fail;
    use millpond_wire::messages::{DiskSpace, GroupLag, NodeActivityReply, NodeInfo, TopicRate};

    /// Two nodes, of which the second is down.
    fn snapshot() -> Snapshot {
        let node = |node_id, up: bool| NodeHealth {
            node: Some(NodeInfo { node_id, ..NodeInfo::default() }),
            up,
            disk: up.then(DiskSpace::default),
            ..NodeHealth::default()
        };
        let sample = |n: i64| Sample { time_ms: n, records_in: n as f32 * 1e3, ..<_>::default() };
        let topic = |n| TopicRate { topic: format!("topic-{n}"), records_per_s: n as f32 };
        let group = format!("\x1b[2J\n{}", "日本".repeat(40));
        let reply = NodeActivityReply {
            samples: (0..8).map(sample).collect(),
            topics: (0..50).map(topic).collect(),
            lags: vec![GroupLag { group, records: 1234 }],
            ..NodeActivityReply::default()
        };
        let nodes = vec![node(1, true), node(2, false)];
        Snapshot {
            cluster: Ok(DescribeClusterReply { nodes, ..DescribeClusterReply::default() }),
            activity: Ok(Activity { nodes: [(1, reply)].into(), ..Activity::default() }),
        }
    }

    #[test]
    fn frame_shows_health_metrics_and_the_first_rows_of_each_table() {
        let frame = render(&snapshot(), Area { columns: 80, rows: 24 }).join("\n");
        assert!(frame.starts_with("NOT HEALTHY: node 2 has not answered\n"), "{frame}");
        for part in ["7,000/s ▁▂▃▄▅▆▇█", "2     DOWN", "TOPIC (8 of 50)", "topic-49", "1,234"]
        {
            assert!(frame.contains(part), "{part} is missing in\n{frame}");
        }
    }

    #[test]
    fn frame_fits_any_terminal_and_has_no_control_characters() {
        let failed = || Fail::new("no\x07 response", "");
        for snapshot in [snapshot(), Snapshot { cluster: Err(failed()), activity: Err(failed()) }] {
            for (columns, rows) in [(1, 1), (10, 5), (31, 40), (76, 12), (80, 24), (300, 100)] {
                let lines = render(&snapshot, Area { columns, rows });
                assert!(lines.len() <= rows);
                for line in lines {
                    assert!(measure_text_width(&line) <= columns, "{columns}: {line}");
                    assert!(!line.contains(char::is_control), "{line:?}");
                }
            }
        }
    }
}
