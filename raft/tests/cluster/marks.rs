//! Coverage marks: an event that never occurs across many seeds is not tested.

use crate::cluster::{harness::Cluster, many::Summary};
use std::{collections::BTreeMap, fmt::Write as _};

/// Each mark with the number of seeds within which it must occur: ten times the number that
/// typically reaches it once.
pub(crate) const MARKS: &[(&str, u64)] = &[
    ("bits changed in journals", 100),
    ("bits changed in segments", 100),
    ("membership changes", 20),
    ("directory changes lost in a power cut", 20),
    ("connections reset", 20),
    ("core pauses", 1),
    ("two-way partitions", 40),
    ("one-way partitions", 20),
    ("corruption detected by a read", 100),
    ("corruption harmless at startup", 100),
    ("corruption never encountered", 100),
    ("disks replaced", 20),
    ("elections seen", 1),
    ("empty disks refused", 100),
    ("entries rejected for lack of capacity", 200),
    ("file systems turned read-only", 1000),
    ("followers that needed deleted entries", 20),
    ("half-open connections detected", 1),
    ("jumps of the wall clock", 1),
    ("kills", 40),
    ("kills at any await", 40),
    ("leadership transfers requested", 40),
    ("file lengths lost in a power cut", 200),
    ("links stuck for a while", 1),
    ("misdirected writes that a read found", 500),
    ("misdirected writes that a start found", 200),
    ("misdirected writes that nothing found", 500),
    ("moves of groups", 20),
    ("nodes cut off from all others", 40),
    ("connection attempts without response", 20),
    ("nodes halted by a corrupt log", 500),
    ("nodes halted by a disk error", 40),
    ("nodes with all incoming links cut", 40),
    ("nodes with all outgoing links cut", 40),
    ("old disks refused", 40),
    ("disk stalls", 1),
    ("pauses of all clients", 20),
    ("snapshot chunk retries", 100),
    ("power cuts", 20),
    ("power cuts at any await", 40),
    ("power cuts one after the other", 40),
    ("reads of segments for followers", 20),
    ("linearizable reads", 1),
    ("renames of which a power cut kept both names", 1000),
    ("duplicate batches detected", 20),
    ("replicas restarted", 25_000),
    ("replicas found damaged", 500),
    ("replicas rebuilt", 500),
    ("replicas woken by a silent or restarted node", 40),
    ("groups quiesced", 1),
    ("sectors of journals that cannot be read", 200),
    ("sectors of segments that cannot be read", 200),
    ("sectors torn", 100),
    ("seeds run twice with the same trace", 50),
    ("slow disks", 20),
    ("slow links", 40),
    ("snapshots installed", 20),
    ("snapshots failed", 100),
    ("snapshots offered", 20),
    ("starts refused because of a corrupt log", 100),
    ("starts with clock drift", 1),
    ("syncs that failed", 100),
    ("terms that committed something", 1),
    ("unsynced writes truncated by a power cut", 100),
    ("unsynced writes that a power cut kept", 40),
    ("unsynced writes torn by a power cut", 40),
    ("unsynced writes lost in a power cut", 40),
    ("writes acknowledged", 1),
    ("writes timed out", 100),
    ("writes with unknown outcome", 20),
    ("writes that failed", 100),
    ("writes misdirected", 100),
];

/// Maps the simulator's counters to mark names.
const SIMULATED: &[(&str, &str)] = &[
    ("both_names_kept", "renames of which a power cut kept both names"),
    ("conn_reset", "connections reset"),
    ("core_pause", "core pauses"),
    ("crash_at_poll", "power cuts at any await"),
    ("dial_unanswered", "connection attempts without response"),
    ("disk_slow", "slow disks"),
    ("disk_stall", "disk stalls"),
    ("file_system_read_only", "file systems turned read-only"),
    ("kill_at_poll", "kills at any await"),
    ("length_lost", "file lengths lost in a power cut"),
    ("link_clog", "links stuck for a while"),
    ("link_slow", "slow links"),
    ("misdirected_write", "writes misdirected"),
    ("mono_drift", "starts with clock drift"),
    ("name_change_lost", "directory changes lost in a power cut"),
    ("reset_by_absent_peer", "half-open connections detected"),
    ("sector_torn", "sectors torn"),
    ("sync_error", "syncs that failed"),
    ("unsynced_write_cut", "unsynced writes truncated by a power cut"),
    ("unsynced_write_kept", "unsynced writes that a power cut kept"),
    ("unsynced_write_lost", "unsynced writes lost in a power cut"),
    ("unsynced_write_mixed", "unsynced writes torn by a power cut"),
    ("wall_jump", "jumps of the wall clock"),
    ("write_error", "writes that failed"),
];

/// Returns all marks counted in a run.
pub(crate) fn of(cluster: &Cluster) -> BTreeMap<&'static str, u64> {
    let history = &cluster.history;
    let counters = *history.counters.borrow();
    history.add("writes acknowledged", history.acked.borrow().len() as u64);
    history.add("reads of segments for followers", counters.catch_up_reads);
    history.add("followers that needed deleted entries", counters.catch_up_misses);
    history.add("replicas restarted", counters.restarts);
    history.add("entries rejected for lack of capacity", counters.refused);
    history.add("membership changes", counters.changes);
    history.add("elections seen", counters.elections);
    history.add("groups quiesced", counters.quiesced);
    history.add("reads by a lease", counters.lease_reads);
    history.add("replicas woken by a silent or restarted node", counters.woken);
    history.add("snapshots offered", counters.snapshots_offered);
    history.add("snapshots installed", counters.snapshots_installed);
    history.add("snapshot chunk retries", counters.snapshots_resumed);
    history.add("snapshots failed", counters.snapshots_failed);
    let simulated = cluster.sim.coverage();
    for (name, mark) in SIMULATED {
        history.add(mark, simulated.get(name).copied().unwrap_or(0));
    }
    history.marks()
}

/// Returns the marks that should have occurred in this many seeds but did not.
pub(crate) fn missing(sum: &Summary) -> Vec<&'static str> {
    let never = |(mark, within): &&(&'static str, u64)| {
        sum.seeds >= *within && !sum.marks.contains_key(mark)
    };
    MARKS.iter().filter(never).map(|(mark, _)| *mark).collect()
}

/// The coverage table, in Markdown.
pub(crate) fn table(sum: &Summary) -> String {
    let mut out = String::new();
    let nodes: Vec<String> = sum
        .shapes
        .iter()
        .map(|((nodes, log_dirs), n)| {
            format!(
                "{n} of {nodes} nodes with {log_dirs} core{}",
                if *log_dirs == 1 { "" } else { "s" }
            )
        })
        .collect();
    let _ = writeln!(
        out,
        "{} seeds from {} on, {:.1} hours of the clusters' time; {}.\n",
        sum.seeds,
        sum.first,
        sum.elapsed.as_secs_f64() / 3600.0,
        nodes.join(", ")
    );
    let _ = writeln!(out, "| what | times | in runs |\n|---|---:|---:|");
    for (mark, (times, runs)) in &sum.marks {
        let _ = writeln!(out, "| {mark} | {times} | {runs} |");
    }
    out
}

/// Inserts the table between the markers in `text`, or returns only the table if there are none.
pub(crate) fn into_text(text: &str, table: &str) -> String {
    const BEGIN: &str = "<!-- table: written by the run -->";
    const END: &str = "<!-- end of table -->";
    match text.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)))
    {
        Some((before, after)) => format!("{before}{BEGIN}\n{table}{END}{after}"),
        None => table.to_owned(),
    }
}

#[test]
fn the_table_takes_its_place_between_the_markers() {
    let text = "before\n<!-- table: written by the run -->\nold\n<!-- end of table -->\nafter\n";
    let new = into_text(text, "new\n");
    assert_eq!(new, text.replace("old", "new"));
    assert_eq!(into_text("other", "new\n"), "new\n");
}
