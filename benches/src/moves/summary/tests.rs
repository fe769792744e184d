use super::*;
use crate::measure::record;

fn row(wanted: Target, p99_ms: u64, pause_ms: u64, failed: u64) -> Row {
    let mut measured =
        Measured { pause: Duration::from_millis(pause_ms), failed, ..Measured::default() };
    record(&mut measured.latency, Duration::from_millis(p99_ms));
    Row::of("a move", wanted, Duration::from_secs(1), 0.5, &measured)
}

#[test]
fn rows_are_evaluated_against_baseline_and_targets() {
    let mut summary = Summary {
        partitions: 1,
        rate: 1,
        load_bytes: 0,
        rows: Vec::new(),
        sums: Totals::default(),
        replicas_compared: 0,
        bytes_compared: 0,
        differences: 0,
        differ: Vec::new(),
    };
    let rows = [
        (row(Target::Nothing, 10, 500, 0), true),
        (row(Target::Even, 29, 500, 0), true),
        (row(Target::Even, 31, 5, 0), false),
        (row(Target::NoPause, 100, 50, 0), true),
        (row(Target::NoPause, 5, 51, 0), false),
    ];
    for (row, is_met) in rows {
        summary.add(row);
        assert_eq!(
            summary.rows.last().map(|row| row.is_met),
            Some(is_met),
            "{:?}",
            summary.rows.last()
        );
    }
    // A missed target is only reported; a failed request is an error.
    assert!(summary.text().contains("missed") && summary.verdict().is_ok());
    summary.add(row(Target::Nothing, 10, 5, 2));
    assert!(!summary.rows[5].is_met && summary.verdict().is_err() && summary.error_count() == 2);
}
