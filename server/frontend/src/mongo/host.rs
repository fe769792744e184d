//! The machine and the process, as Linux describes them. What cannot be read is left out.
#![expect(clippy::disallowed_methods, reason = "the files of /proc are read on the thread pool")]

use super::call::{Call, Result};
use millpond_bson::{Document, DocumentBuilder, Value, doc};
use millpond_mongo::command::diagnostic;
use millpond_query::{Code, Error};
use millpond_runtime::{Rt, sys, topology::Topology};
use std::{fs, sync::LazyLock};

/// What does not change while the process runs: the sections `system`, `os` and `extra`.
static MACHINE: LazyLock<[Document; 3]> = LazyLock::new(|| {
    let topology = Topology::read();
    let mut system = DocumentBuilder::new();
    system.append("cpuAddrSize", usize::BITS as i32).append("cpuArch", std::env::consts::ARCH);
    system.append_some("memSizeMB", mebibytes("/proc/meminfo", "MemTotal:"));
    system.append("numCores", topology.cpus().len() as i32);
    system.append("numPhysicalCores", topology.physical_cores() as i32);
    let numa_nodes = topology.nodes().len().max(1) as i32;
    system.append("numaEnabled", numa_nodes > 1).append("numNumaNodes", numa_nodes);
    let release = |key| Some(line("/etc/os-release", key)?.trim_matches('"').to_owned());
    let mut os = DocumentBuilder::new();
    os.append("type", "Linux").append_some("name", release("NAME="));
    os.append_some("version", release("VERSION_ID="));
    let mut extra = DocumentBuilder::new();
    extra.append_some("versionString", line("/proc/version", ""));
    extra.append_some("kernelVersion", line("/proc/sys/kernel/osrelease", ""));
    extra.append("maxOpenFiles", i64::try_from(sys::open_files().soft).unwrap_or(i64::MAX));
    [system, os, extra].map(DocumentBuilder::finish)
});

/// Returns the rest of the first line that has this prefix.
fn line(path: &str, prefix: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.lines().find_map(|line| line.strip_prefix(prefix))?.trim().to_owned())
}

fn mebibytes(path: &str, prefix: &str) -> Option<i64> {
    Some(line(path, prefix)?.strip_suffix(" kB")?.parse::<i64>().ok()? >> 10)
}

async fn read<T: Send + 'static>(call: &Call<'_>, job: fn() -> T) -> Result<T> {
    let done = call.rt().offload("read the state of the machine", job).await;
    Ok(done.map_err(|error| Error::new(Code::INTERNAL_ERROR, error.to_string()))?)
}

pub(super) async fn host_info(call: &Call<'_>) -> Result {
    diagnostic::no_arguments(call.request)?;
    let (core, [machine, os, extra]) = (&call.frontend.core, read(call, || &*MACHINE).await?);
    let mut system = DocumentBuilder::new();
    system.append("currentTime", Value::DateTime(core.rt.wall_ms()));
    system.append("hostname", core.config.advertise.as_str()).append_all(machine);
    system.append("memLimitMB", (core.config.memory_bytes >> 20) as i64);
    system.append("numCoresAvailableToProcess", core.cores() as i32);
    Ok(doc! {"system": system.finish(), "os": os, "extra": extra}.into())
}

/// Returns the section `mem` of `serverStatus`.
pub(super) async fn process_memory(call: &Call<'_>) -> Result<Document> {
    let job = || {
        let mut memory = DocumentBuilder::new();
        memory.append("bits", usize::BITS as i32);
        memory.append_some("resident", mebibytes("/proc/self/status", "VmRSS:"));
        memory.append_some("virtual", mebibytes("/proc/self/status", "VmSize:"));
        memory.append("supported", true);
        memory.finish()
    };
    read(call, job).await
}

/// Returns the page faults of the process that have read the disk: field 12 in proc_pid_stat(5).
pub(super) async fn page_faults(call: &Call<'_>) -> Result<Option<i64>> {
    read(call, || line("/proc/self/stat", "")?.rsplit(") ").next()?.split(' ').nth(9)?.parse().ok())
        .await
}
