//! The results, as tables for a terminal and as a Markdown page.

use super::{
    postgres::SETTINGS,
    worker::BATCH_RECORDS,
    workload::{RECORD_BYTES, describe},
};
use crate::{
    args::{DocumentsArgs, Workload},
    machine::facts::Facts,
    measure::Latency,
    report::table::columns,
    server::Placement,
    units::{show_bytes, show_count, show_ns, show_number},
};
use serde::Serialize;

/// A header and rows.
type Table = Vec<Vec<String>>;

/// The results of all databases, Millpond first.
#[derive(Serialize)]
pub(super) struct Summary {
    pub(super) facts: Facts,
    pub(super) placement: Placement,
    pub(super) records: usize,
    pub(super) connections: usize,
    /// The memory of a started server.
    pub(super) memory_bytes: Option<u64>,
    pub(super) systems: Vec<Measured>,
}

/// The results of one database.
#[derive(Serialize)]
pub(super) struct Measured {
    pub(super) system: String,
    pub(super) load: Load,
    pub(super) runs: Vec<Run>,
}

/// The result of the load phase.
#[derive(Serialize)]
pub(super) struct Load {
    pub(super) records_per_s: f64,
    /// Bytes written to the disk per byte inserted, if the disk is known.
    pub(super) disk_bytes_per_byte: Option<f64>,
}

/// The result of one workload.
#[derive(Serialize)]
pub(super) struct Run {
    pub(super) workload: Workload,
    pub(super) operations_per_s: f64,
    /// Utilization of the server's CPUs, from 0 to 1, if it is pinned.
    pub(super) server_busy: Option<f64>,
    /// The same for the load generator.
    pub(super) client_busy: Option<f64>,
    pub(super) reads: Latency,
    pub(super) writes: Latency,
}

impl Summary {
    pub(super) fn text(&self) -> String {
        self.tables().map(|table| columns(&table)).collect::<Vec<_>>().join("\n")
    }

    pub(super) fn markdown(&self, args: &DocumentsArgs) -> String {
        let mut page = "# Documents: YCSB A to F\n\n\
                        `millpond bench documents --markdown FILE` writes this page.\n\n"
            .to_owned();
        for mut table in self.tables() {
            let alignment = |column| if column == 0 { "---".into() } else { "---:".into() };
            table.insert(1, (0..table[0].len()).map(alignment).collect());
            page.extend(table.iter().map(|row| format!("| {} |\n", row.join(" | "))));
            page.push('\n');
        }
        page + "## Method\n\n" + &self.load_method(args) + &self.server_method(args)
    }

    fn tables(&self) -> impl Iterator<Item = Table> {
        [self.overview()].into_iter().chain(self.systems.iter().map(Measured::details))
    }

    fn overview(&self) -> Table {
        let row = |name: &str, cell: &dyn Fn(&Measured) -> String| {
            [name.to_owned()].into_iter().chain(self.systems.iter().map(cell)).collect()
        };
        let mut table = vec![row("operations/s", &|of| of.system.clone())];
        for (n, run) in self.systems[0].runs.iter().enumerate() {
            table.push(row(describe(run.workload), &|of| show_count(of.runs[n].operations_per_s)));
        }
        table.push(row("load: records/s", &|of| show_count(of.load.records_per_s)));
        table.push(row("load: disk bytes per byte inserted", &|of| {
            of.load.disk_bytes_per_byte.map_or("-".into(), show_number)
        }));
        table
    }

    fn load_method(&self, args: &DocumentsArgs) -> String {
        let Facts { cpu, cpus, kernel, virtual_machine, .. } = &self.facts;
        let DocumentsArgs { connections, duration, warm_up, .. } = args;
        let machine = if *virtual_machine { "A virtual machine" } else { "A machine" };
        let records = show_count(self.records as f64);
        format!(
            "- {machine} with {cpus} CPUs ({cpu}), Linux {kernel}.\n\
             - {records} records of {RECORD_BYTES} bytes: a key and ten fields of random text, \
             loaded {BATCH_RECORDS} at a time.\n\
             - The operations follow YCSB's core workloads, with Zipfian keys; the generator is \
             our own.\n\
             - {connections} connections, each with one operation in flight. Latencies are those \
             of this closed loop.\n\
             - Each workload runs once for {duration:?}, after {warm_up:?} of warm-up, in the \
             order of the table.\n\
             - Millpond receives retryable writes through MongoDB's protocol, and syncs before it \
             replies.\n"
        )
    }

    fn server_method(&self, args: &DocumentsArgs) -> String {
        let Some(memory) = self.memory_bytes.map(show_bytes) else { return String::new() };
        let Placement { server, client } = &self.placement;
        let [disk, file_system] = [&self.facts.disk, &self.facts.file_system]
            .map(|fact| fact.as_deref().unwrap_or("unknown"));
        let mut method = format!(
            "- One node with {memory} of memory on CPUs {server:?}; the load generator on CPUs \
             {client:?}.\n\
             - Disk: {disk}; {file_system}.\n\
             - Disk bytes are those of the whole device, from the first insert to the end of a \
             clean shutdown.\n  \
             They include the zeros with which new log files are filled, which dominate a small \
             load, and omit\n  work that a server postpones. The server then restarts, and all \
             records are read once.\n"
        );
        if args.postgres {
            method += &format!(
                "- PostgreSQL runs on the same CPUs and disk, with a text primary key, a JSONB \
                 column, prepared\n  \
                 statements and data checksums. It has half of that memory as `shared_buffers`, \
                 and the page cache.\n  Its settings: `{}`.\n",
                SETTINGS.join(" ")
            );
        }
        method
    }
}

impl Measured {
    fn details(&self) -> Table {
        let header = [
            &*self.system,
            "read p50",
            "read p99",
            "write p50",
            "write p99",
            "server CPU",
            "client CPU",
        ];
        let time = |ns| if ns == 0 { "-".into() } else { show_ns(ns as f64) };
        let percent =
            |busy: Option<f64>| busy.map_or("-".into(), |b| format!("{:.0} %", b * 100.0));
        let row = |Run { workload, reads, writes, server_busy, client_busy, .. }: &Run| {
            let mut row = vec![format!("{workload:?}")];
            row.extend([reads.p50_ns, reads.p99_ns, writes.p50_ns, writes.p99_ns].map(time));
            row.extend([*server_busy, *client_busy].map(percent));
            row
        };
        [header.map(str::to_owned).into()].into_iter().chain(self.runs.iter().map(row)).collect()
    }
}
