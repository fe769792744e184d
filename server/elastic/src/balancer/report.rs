//! What the cores of a node have done since the last round.

use bytes::Bytes;
use millpond_node::Core;
use millpond_partition::{Partition, usage::LogSize};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, Nanos, Rt, Runtime};
use millpond_shard::proto_structs;
use millpond_wire::messages::Failure;
use std::{cell::Cell, rc::Rc};

/// The unit of loads in a report: all the time of one core.
pub(super) const WHOLE: f64 = 1e6;
/// Idle replicas with a smaller log are left out.
const BYTES_MIN: u64 = 64 << 10;
/// How many times the counted work of its replicas the time of a core may be: under a light load, each
/// request has a wakeup and a sync to itself. The rest is the work of its connections, and does not move.
const SCALE_MAX: f64 = 12.0;
/// The part of a core's load from which a shard reports its keys.
const SAMPLED_SHARE: f64 = 0.25;

/// The report of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    /// The load of each core.
    pub(super) cores: Vec<u32>,
    pub(super) free_bytes: u64,
    pub(super) disk_bytes: u64,
    pub(super) replicas: Vec<Replica>,
    /// The size of its logs, journals and stores.
    pub(super) stored_bytes: u64,
    /// That of the journals, which soon stop growing.
    pub(super) journal_bytes: u64,
    /// Bytes per second from and to clients.
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub(super) group: GroupId,
    pub(super) leads: bool,
    pub(super) load: u32,
    /// The parts of that load which a split would not spread.
    pub(super) scattered: u32,
    pub(super) sequential: u32,
    /// The sizes of its log and, for a shard, of its documents.
    pub(super) bytes: u64,
    pub(super) document_bytes: u64,
    /// Bytes per second that its log has gained.
    pub(super) written: u64,
    /// A sample of the keys of `_id` that it was asked for.
    pub(super) keys: Vec<Bytes>,
}

proto_structs! {
    Report {
        1: cores, 2: free_bytes, 3: disk_bytes, 4: replicas, 5: stored_bytes, 6: bytes_in,
        7: bytes_out, 8: journal_bytes,
    }
    Replica { 1: group, 2: leads, 3: load, 4: scattered, 5: sequential, 6: bytes, 7: document_bytes, 8: keys, 9: written }
}

/// Returns for how long a core has worked so far.
pub(crate) type Busy = fn(&Runtime) -> Nanos;

/// The clocks of a core.
#[derive(Default)]
pub(super) struct Meter {
    pub(super) busy: Cell<Option<Busy>>,
    /// The time of the last report, and how long the core had been busy until then.
    pub(super) last: Cell<(Nanos, Nanos)>,
    /// The bytes from and to clients until then.
    transferred: Cell<[u64; 2]>,
}

/// Returns the report of this node, and begins the next.
pub(super) async fn of_node(core: &Rc<Core>) -> Result<Report, Failure> {
    let on_core = |id| core.at(id, |core| Box::pin(of_core(core)));
    let add = |mut all: Report, mut next: Report| {
        all.cores.append(&mut next.cores);
        all.replicas.append(&mut next.replicas);
        all.stored_bytes += next.stored_bytes;
        all.journal_bytes += next.journal_bytes;
        (all.bytes_in, all.bytes_out) =
            (all.bytes_in + next.bytes_in, all.bytes_out + next.bytes_out);
        if next.disk_bytes > 0 && (all.disk_bytes == 0 || next.free_bytes < all.free_bytes) {
            (all.free_bytes, all.disk_bytes) = (next.free_bytes, next.disk_bytes);
        }
        all
    };
    Ok(try_join_all(&core.rt, core.core_ids().map(on_core))
        .await?
        .into_iter()
        .fold(Report::default(), add))
}

async fn of_core(core: Rc<Core>) -> Report {
    let (meter, mut all) = (core.extensions.get::<Meter>(), Vec::new());
    let now = (core.rt.mono(), meter.busy.get().map_or(0, |busy| busy(&core.rt)));
    let before = meter.last.replace(now);
    let journal_bytes: u64 = core.log_dirs.logs().map(|log| log.stats().journal_disk_bytes).sum();
    let mut stored_bytes = journal_bytes + core.shards.snapshot().store_bytes;
    let mut partitions = core.owned_partitions();
    partitions.sort_unstable_by_key(|partition| partition.group);
    for partition in partitions {
        let Ok(state) = partition.state() else { continue };
        stored_bytes += state.bytes;
        let offsets = if partition.demand.is_ordered() { 0 } else { state.high_watermark.0 };
        let used = partition.usage.take(
            LogSize { start: state.start_offset.0, offsets, bytes: state.bytes },
            partition.log.is_collection(partition.group),
        );
        all.extend((used.all_ns > 0 || state.bytes >= BYTES_MIN).then_some((
            partition,
            state.bytes,
            used,
        )));
        core.rt.yield_if_needed().await;
    }
    let counted_ns = all.iter().map(|(.., used)| used.all_ns).sum::<Nanos>() as f64;
    // The simulator measures no time.
    let busy_ns = if now.1 > before.1 { (now.1 - before.1) as f64 } else { counted_ns };
    let (scale, passed_ns) =
        ((busy_ns / counted_ns.max(1.0)).min(SCALE_MAX), (now.0 - before.0).max(1) as f64);
    let load = |ns: Nanos| (ns as f64 * scale / passed_ns * WHOLE) as u32;
    let per_s = |bytes: u64| (bytes as f64 * 1e9 / passed_ns) as u64;
    let describe =
        |(partition, bytes, used): (Rc<Partition>, u64, millpond_partition::usage::Used)| {
            let (group, leads) = (partition.group, partition.serves().is_ok());
            let is_sampled = leads && used.all_ns as f64 >= SAMPLED_SHARE * counted_ns;
            Replica {
                group,
                leads,
                load: load(used.all_ns),
                scattered: load(used.scattered_ns),
                sequential: load(used.sequential_ns),
                bytes,
                document_bytes: core.shards.directory(group).map_or(0, |it| it.totals(group).bytes),
                written: per_s(used.written_bytes),
                keys: if is_sampled { used.keys } else { Vec::new() },
            }
        };
    let (replicas, disk) = (all.into_iter().map(describe).collect(), core.disk_space().await);
    let cores = vec![(busy_ns / passed_ns * WHOLE) as u32];
    let transferred = [core.counters.borrow().bytes_in, core.counters.borrow().bytes_out];
    let before = meter.transferred.replace(transferred);
    let [bytes_in, bytes_out] = [0, 1].map(|at| per_s(transferred[at] - before[at]));
    let (free_bytes, disk_bytes) = (disk.free_bytes, disk.total_bytes);
    Report {
        cores,
        free_bytes,
        disk_bytes,
        replicas,
        stored_bytes,
        journal_bytes,
        bytes_in,
        bytes_out,
    }
}
