use super::*;

fn written(written_bytes: u64) -> DiskUse {
    DiskUse {
        device: Some(Counters { written_bytes, ..Counters::default() }),
        ..DiskUse::default()
    }
}

fn bulk() -> Bulk {
    Bulk {
        disk_bytes_per_s: 500.0,
        bytes_per_s: 250.0,
        acknowledged: Totals { requests: 10, records: 100, bytes: 1_000 },
        load: written(1_300),
        total: written(1_600),
        light_bytes: 200,
        ..Bulk::default()
    }
}

#[test]
fn only_the_total_excludes_light_traffic() {
    let results = Vec::from_iter(bulk().rows().iter().map(|row| (row.result(), row.verdict())));
    assert_eq!(results, [(0.5, "no"), (1.3, "no"), (1.4, "yes")]);
}

#[test]
fn full_core_counts_only_for_throughput() {
    let rows = Bulk { server_busy: 0.99, ..bulk() }.rows();
    assert_eq!(Vec::from_iter(rows.iter().map(Row::verdict)), ["core full", "no", "yes"]);
}

#[test]
fn unmeasured_targets_have_no_row() {
    let flush = Flush { end: FlushEnd::TimedOut, ..Flush::default() };
    assert_eq!(Bulk { flush, ..bulk() }.rows().len(), 2);
    assert_eq!(Bulk::default().rows().len(), 1);
}

#[test]
fn backlog_is_shown_only_if_the_server_reports_it() {
    let has_backlog = |bulk: Bulk| bulk.lines().iter().any(|(name, _)| name.contains("backlog"));
    let flush = Flush { backlog_bytes: Some(0), ..Flush::default() };
    assert!(has_backlog(Bulk { flush, ..bulk() }) && !has_backlog(bulk()));
}
