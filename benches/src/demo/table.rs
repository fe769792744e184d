//! Final report of the demo.

use super::{Loaded, check::Differences, load::SendTrace, orders, replay::Read, verdict::Verdict};
use crate::{
    flights::{Flight, Source},
    report::table::columns,
    units::{show_count, show_ns, show_rate},
};
use serde::Serialize;
use std::time::Duration;

/// Measurements of a demo run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    input: String,
    /// Number of servers.
    servers: usize,
    records: usize,
    /// Total size of keys and values.
    bytes: u64,
    /// Time from the first send to the last ack, including the crash.
    load_s: f64,
    /// Write throughput, excluding the time with no server available.
    records_per_s: f64,
    bytes_per_s: f64,
    /// Median ack latency of the records unaffected by the crash.
    ack_p50_ns: u64,
    ack_p99_ns: u64,
    /// Records sent but not acknowledged when the server was killed.
    in_flight_at_kill: usize,
    /// Maximum ack latency of all records.
    ack_max_ns: u64,
    /// Time from the restart until the server was ready.
    recovery_s: f64,
    replays: Vec<ReplayRow>,
    orders: orders::Report,
    /// Of the transactions, of the projections and of the restore.
    verdicts: Vec<Verdict>,
    pub(super) differences: u64,
    listed: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ReplayRow {
    what: String,
    records: usize,
    bytes: u64,
    seconds: f64,
    records_per_s: f64,
    bytes_per_s: f64,
    differences: u64,
}

fn per(amount: u64, time: Duration) -> f64 {
    amount as f64 / time.as_secs_f64().max(1e-9)
}

fn percentile(sorted: &[Duration], quantile: f64) -> u64 {
    let at = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted.get(at.saturating_sub(1)).map_or(0, |wait| wait.as_nanos() as u64)
}

impl Report {
    pub(super) fn new(
        source: &Source,
        flights: &[Flight],
        loaded: &Loaded,
        reads: &[(String, Read, Differences)],
        orders: orders::Report,
        verdicts: [Verdict; 2],
    ) -> Self {
        let crash = &loaded.crash;
        let down = crash.down;
        let bytes = flights.iter().map(Flight::bytes).sum();
        let wait = |trace: &SendTrace| trace.acked - trace.sent;
        let untouched = |trace: &&SendTrace| trace.acked < crash.killed || trace.sent > crash.ready;
        let mut waits: Vec<Duration> = loaded.traces.iter().filter(untouched).map(wait).collect();
        waits.sort_unstable();
        let serving = loaded.took.saturating_sub(down);
        let row = |(what, read, differences): &(String, Read, Differences)| ReplayRow {
            what: what.clone(),
            records: read.len(),
            bytes: read.bytes,
            seconds: read.took.as_secs_f64(),
            records_per_s: per(read.len() as u64, read.took),
            bytes_per_s: per(read.bytes, read.took),
            differences: differences.count,
        };
        let listed = reads.iter().flat_map(|(what, _, differences)| {
            differences.listed.iter().map(move |line| format!("reading {what}: {line}"))
        });
        Self {
            input: source.to_string(),
            servers: loaded.servers,
            records: flights.len(),
            bytes,
            load_s: loaded.took.as_secs_f64(),
            records_per_s: per(flights.len() as u64, serving),
            bytes_per_s: per(bytes, serving),
            ack_p50_ns: percentile(&waits, 0.5),
            ack_p99_ns: percentile(&waits, 0.99),
            in_flight_at_kill: crash.in_flight,
            ack_max_ns: loaded.traces.iter().map(wait).max().unwrap_or_default().as_nanos() as u64,
            recovery_s: crash.recovery.as_secs_f64(),
            replays: reads.iter().map(row).collect(),
            differences: reads.iter().map(|(_, _, differences)| differences.count).sum::<u64>()
                + orders.differences
                + verdicts.iter().map(Verdict::differences).sum::<u64>(),
            listed: listed.chain(orders.listed.iter().cloned()).collect(),
            orders,
            verdicts: verdicts.into(),
        }
    }

    pub(super) fn add(&mut self, verdict: Verdict) {
        self.differences += verdict.checks.iter().filter(|(_, holds)| !holds).count() as u64;
        self.verdicts.push(verdict);
    }

    /// Adds the result of the same checks after a restore.
    pub(super) fn add_restore(&mut self, done: String, again: Self) {
        let check =
            "the records, documents, transactions and projections pass the same checks again";
        self.verdicts.push(Verdict { done, checks: vec![(check, again.differences == 0)] });
        self.differences += again.differences;
        self.listed.extend(again.listed.iter().map(|line| format!("after the restore: {line}")));
    }

    /// The report for a reader who does not know Millpond yet: the result first, then what was
    /// done, then numbers.
    pub(super) fn text(&self) -> String {
        let mut out = if self.differences == 0 {
            "PASSED: after the crash, every acknowledged write was there once, in order and \
             unchanged.\n"
                .to_owned()
        } else {
            format!(
                "FAILED: {} differences between what was acknowledged and what was read back.\n",
                self.differences
            )
        };
        for line in &self.listed {
            out += &format!("  {line}\n");
        }
        out += "\nWhat was done\n";
        for (n, step) in self.steps().into_iter().enumerate() {
            out += &format!("  {}. {step}\n", n + 1);
        }
        out += &format!(
            "\nWriting: {} records/s ({}). Half of the records were acknowledged within {}, 99 \
             % within {}.\n",
            show_count(self.records_per_s),
            show_rate(self.bytes_per_s),
            show_ns(self.ack_p50_ns as f64),
            show_ns(self.ack_p99_ns as f64),
        );
        out += "\n";
        let mut table = vec![
            ["Reading", "records", "records/s", "bytes/s", "compared"].map(str::to_owned).to_vec(),
        ];
        for replay in &self.replays {
            let check = if replay.differences == 0 {
                "same".into()
            } else {
                format!("{} differences", replay.differences)
            };
            let (records, rate) =
                (show_count(replay.records as f64), show_count(replay.records_per_s));
            table.push(vec![
                replay.what.clone(),
                records,
                rate,
                show_rate(replay.bytes_per_s),
                check,
            ]);
        }
        let verdicts: String = self.verdicts.iter().map(Verdict::text).collect();
        out + &columns(&table) + "\n" + &self.orders.text() + &verdicts
    }

    fn steps(&self) -> [String; 3] {
        let (records, waiting) =
            (show_count(self.records as f64), show_count(self.in_flight_at_kill as f64));
        let megabytes = self.bytes as f64 / 1e6;
        let disks = if self.servers == 1 {
            "it was on disk"
        } else {
            "it was on the disks of most servers"
        };
        let crash = if self.servers == 1 {
            let recovery = show_ns(self.recovery_s * 1e9);
            format!(
                "The server was killed (SIGKILL) and restarted; it served again after {recovery}."
            )
        } else {
            format!(
                "One of the {} servers was killed (SIGKILL); another one took over, and it was \
                 restarted.",
                self.servers
            )
        };
        [
            format!(
                "{records} records ({megabytes:.1} MB) were written. Each was acknowledged \
                 only once {disks}."
            ),
            format!(
                "{crash} {waiting} records were on their way at that moment: the client \
                 sent them again by itself."
            ),
            "All records were read back, from the beginning, from an offset and from a date, \
             and compared with the input."
                .to_owned(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_nearest_rank() {
        let waits: Vec<Duration> = (1..=200).map(Duration::from_nanos).collect();
        assert_eq!(
            (percentile(&waits, 0.5), percentile(&waits, 0.99), percentile(&[], 0.5)),
            (100, 198, 0)
        );
    }
}
