//! The results, as a Markdown page with their method. No I/O.

use super::subject::{SHARED_BUFFERS_BYTES, VALUE_BYTES};
use crate::{
    args::ResourcesArgs,
    documents::inserts::{POSTGRES_SETTINGS, RECORD_BYTES},
    machine::facts::Facts,
    server::Placement,
    units::{show_bytes, show_count, show_ns, show_number},
};
use serde::Serialize;
use std::time::Duration;

/// Time from the start of a server to the sample of its idle memory.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(3);
/// Interval between samples of memory under load.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

const TITLE: &str = "\
# Memory, CPU time and system calls

Each request writes about 1 KiB, and the server syncs before it responds. `make bench-resources`
writes this page.
";

const NOT_COUNTED: &str = "\
## Not counted

- Operations inside io_uring. Millpond submits its socket and disk operations through
  `io_uring_enter`, which counts as one system call however many operations it carries. Their CPU
  time is counted, including that of io_uring's worker threads.
- The page cache, through which Kafka, NATS and PostgreSQL write. Millpond uses direct I/O, and its
  caches are part of its resident memory. Kernel memory, such as socket buffers, is not counted.
- CPU time of kernel threads (writeback, the file system's journal) and of the clients.
- Work that a server postpones beyond a pass, such as a checkpoint or a compaction.
";

/// The results of all systems.
#[derive(Serialize)]
pub(super) struct Summary {
    pub(super) facts: Facts,
    pub(super) placement: Placement,
    pub(super) systems: Vec<Measured>,
}

/// The results of one system.
#[derive(Serialize)]
pub(super) struct Measured {
    pub(super) system: String,
    /// Resident memory of all its processes before the load.
    pub(super) idle_bytes: u64,
    /// The largest sample of the same.
    pub(super) peak_bytes: u64,
    pub(super) steps: Vec<Step>,
}

/// The results at one number of connections.
#[derive(Serialize)]
pub(super) struct Step {
    pub(super) connections: usize,
    pub(super) requests_per_s: f64,
    pub(super) cpu_ns_per_request: f64,
    /// `None` if system calls were not counted.
    pub(super) syscalls_per_request: Option<f64>,
}

impl Summary {
    pub(super) fn markdown(&self, args: &ResourcesArgs) -> String {
        let method = format!("## Method\n\n{}{}", self.setup(args), passes(args));
        [TITLE, &self.table(), &method, NOT_COUNTED].join("\n")
    }

    /// Returns a table with one column per system.
    fn table(&self) -> String {
        let row = |name: &str, cell: &dyn Fn(&Measured) -> String| {
            format!("| {name} | {} |\n", Vec::from_iter(self.systems.iter().map(cell)).join(" | "))
        };
        let per_core = |bytes: u64| show_bytes(bytes / self.placement.server.len() as u64);
        let mut table = row("", &|of| of.system.clone()) + &row("---", &|_| "---:".into());
        table += &row("resident memory per core, idle", &|of| per_core(of.idle_bytes));
        table += &row("resident memory per core, peak", &|of| per_core(of.peak_bytes));
        for (n, step) in self.systems.iter().take(1).flat_map(|of| &of.steps).enumerate() {
            let plural = if step.connections == 1 { "" } else { "s" };
            let name = |figure| format!("{} connection{plural}: {figure}", step.connections);
            table += &row(&name("requests/s"), &|of| show_count(of.steps[n].requests_per_s));
            table += &row(&name("CPU per request"), &|of| show_ns(of.steps[n].cpu_ns_per_request));
            table += &row(&name("system calls per request"), &|of| {
                of.steps[n].syscalls_per_request.map_or("-".into(), show_number)
            });
        }
        table
    }

    fn setup(&self, args: &ResourcesArgs) -> String {
        let Facts { cpu, cpus, kernel, virtual_machine, memory_bytes, .. } = &self.facts;
        let machine = if *virtual_machine { "A virtual machine" } else { "A machine" };
        let [disk, file_system] = [&self.facts.disk, &self.facts.file_system]
            .map(|fact| fact.as_deref().unwrap_or("unknown"));
        let Placement { server, client } = &self.placement;
        let limit = args.server.server_memory.as_ref();
        let limit = limit.map_or("its default memory limit".into(), |m| format!("`--memory {m}`"));
        let [memory, buffers] = [*memory_bytes, SHARED_BUFFERS_BYTES].map(show_bytes);
        let settings = POSTGRES_SETTINGS.join(" ");
        format!(
            "\
- {machine} with {cpus} CPUs ({cpu}) and {memory}, Linux {kernel}.
- Disk: {disk}; {file_system}.
- One server at a time, on a new directory and on CPUs {server:?}; the clients on CPUs {client:?}.
  Memory per core is the total divided by the number of the server's CPUs.
- Millpond has {limit}. NATS has `sync_interval: always`.
- Kafka has `log.flush.interval.messages=1` and the 1 GiB heap of its start script.
- PostgreSQL has {buffers} of `shared_buffers`, data checksums and
  `{settings}`.
- A Kafka or NATS request has one JSON value of {VALUE_BYTES} bytes. The topic has one partition
  per server CPU; NATS has one stream.
- A MongoDB or PostgreSQL request inserts one document of {RECORD_BYTES} bytes under a random key,
  as in `millpond bench documents`: a retryable write, or a prepared statement with JSONB.
"
        )
    }
}

fn passes(args: &ResourcesArgs) -> String {
    let ResourcesArgs { duration, warm_up, .. } = args;
    let counted = *duration / 2;
    format!(
        "\
- The clients are minimal ones of the harness. Each connection has one request in flight. A server
  is warmed up for {warm_up:?} with the largest number of connections; JIT compilation that
  continues after that counts as CPU time.
- Memory is the proportional set size of all the server's processes, so shared pages count once.
  Idle is {IDLE_TIME:?} after the start. Peak is the largest sample under load, taken every
  {SAMPLE_INTERVAL:?}; a faster server receives more data and fills its caches further.
- CPU is the user and system time of all threads and child processes in a pass of {duration:?}. It
  includes background work and polling for the next request.
- System calls are those of all threads and child processes in a separate pass of {counted:?},
  counted with `perf stat -e raw_syscalls:sys_enter`.
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_divides_memory_by_cores_and_marks_uncounted_system_calls() {
        let step = Step {
            connections: 16,
            requests_per_s: 2e3,
            cpu_ns_per_request: 25e3,
            syscalls_per_request: None,
        };
        let measured =
            Measured { system: "A".into(), idle_bytes: 400, peak_bytes: 800, steps: vec![step] };
        let placement = Placement { server: vec![0, 1], client: vec![2] };
        let summary = Summary { facts: Facts::default(), placement, systems: vec![measured] };
        let expected = "\
|  | A |
| --- | ---: |
| resident memory per core, idle | 200 B |
| resident memory per core, peak | 400 B |
| 16 connections: requests/s | 2,000 |
| 16 connections: CPU per request | 25.0 µs |
| 16 connections: system calls per request | - |
";
        assert_eq!(summary.table(), expected);
    }
}
