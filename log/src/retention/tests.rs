use super::*;
use crate::segment::SegmentName;
use millpond_runtime::Index;

const HOUR: i64 = 3600 * 1000;

/// Three sealed segments of 100 bytes and ten records each, written in the first, second and third
/// hour; five records in memory, of the fourth.
fn summary() -> LogSummary {
    let segment = |i: u64| Sealed {
        name: SegmentName { base_offset: Offset(i * 10), generation: 0 },
        next_offset: Offset(i * 10 + 10),
        last_index: Index(i * 10 + 10),
        bytes: 100,
        max_timestamp: (i as i64 + 1) * HOUR,
        created_ms: i as i64 * HOUR,
        arrived_ms: (i as i64 + 1) * HOUR,
    };
    let sealed = (0..3).map(segment).collect();
    LogSummary {
        sealed,
        active: None,
        future: Vec::new(),
        tail_from: Offset(30),
        bytes: 350,
        start: Offset(0),
        end: Offset(35),
    }
}

/// One record each, from offset `from` on, with these timestamps, which arrive in the fourth hour.
fn batches(from: u64, timestamps: &[i64]) -> Vec<Part> {
    let batch = |(at, ms): (u64, &i64)| Part {
        next_offset: Offset(at + 1),
        max_timestamp: *ms,
        arrived_ms: 4 * HOUR,
    };
    (from..).zip(timestamps).map(batch).collect()
}

fn config(retention_ms: Option<i64>, retention_bytes: Option<u64>) -> GroupConfig {
    GroupConfig {
        retention_ms: retention_ms.map(|ms| ms as u64),
        retention_bytes,
        ..GroupConfig::default()
    }
}

fn start(log: &LogSummary, config: &GroupConfig, now_ms: i64) -> Option<Offset> {
    decide(log, batches(30, &[4 * HOUR; 5]).into_iter(), config, now_ms).start
}

#[test]
fn segment_expires_with_its_newest_record() {
    assert_eq!(start(&summary(), &config(Some(HOUR), None), 3 * HOUR + HOUR / 2), Some(Offset(20)));
    assert_eq!(start(&summary(), &config(Some(5 * HOUR), None), 3 * HOUR + HOUR / 2), None);
}

#[test]
fn size_retention_keeps_at_least_the_limit() {
    assert_eq!(
        start(&summary(), &config(None, Some(200)), 0),
        Some(Offset(10)),
        "150 bytes too many: one segment of 100"
    );
    assert_eq!(start(&summary(), &config(None, Some(350)), 0), None);
    assert_eq!(
        start(&summary(), &config(None, Some(260)), 0),
        None,
        "without the first one 250 bytes would be left"
    );
    assert_eq!(
        start(&summary(), &config(None, Some(0)), 0),
        Some(Offset(30)),
        "what is not sealed stays"
    );
}

#[test]
fn expired_segment_after_an_unexpired_one_is_kept() {
    let mut all = summary();
    (all.sealed[0].max_timestamp, all.sealed[0].arrived_ms) = (4 * HOUR, 4 * HOUR);
    assert_eq!(start(&all, &config(Some(HOUR), None), 4 * HOUR + HOUR / 2), None);
}

#[test]
fn future_timestamps_do_not_block_retention() {
    let mut all = summary();
    all.sealed[0].max_timestamp = i64::MAX;
    assert_eq!(start(&all, &config(Some(HOUR), None), 3 * HOUR + HOUR / 2), Some(Offset(20)));
    let of_next_year = batches(30, &[9000 * HOUR, 4 * HOUR]);
    let all = LogSummary { start: Offset(30), ..all };
    assert_eq!(
        decide(&all, of_next_year.into_iter(), &config(Some(HOUR), None), 5 * HOUR + HOUR / 2)
            .start,
        Some(Offset(32))
    );
}

#[test]
fn records_without_a_time_are_as_old_as_their_arrival() {
    let all = LogSummary { start: Offset(30), ..summary() };
    let at = |now_ms| {
        decide(&all, batches(30, &[-1, -1]).into_iter(), &config(Some(HOUR), None), now_ms).start
    };
    assert_eq!((at(4 * HOUR + HOUR / 2), at(5 * HOUR + HOUR / 2)), (None, Some(Offset(32))));
}

#[test]
fn old_timestamps_get_a_grace_period() {
    let all = LogSummary { start: Offset(30), ..summary() };
    let at = |now_ms| {
        decide(&all, batches(30, &[0, 0]).into_iter(), &config(Some(2 * HOUR), None), now_ms).start
    };
    assert_eq!((at(4 * HOUR), at(4 * HOUR + HOUR / 2)), (None, Some(Offset(32))));
}

#[test]
fn idle_group_expires_completely() {
    assert_eq!(start(&summary(), &config(Some(HOUR), None), 6 * HOUR), Some(Offset(35)));
    let empty = LogSummary { start: Offset(35), ..summary() };
    let decision = decide(
        &empty,
        batches(30, &[4 * HOUR; 5]).into_iter(),
        &config(Some(HOUR), None),
        6 * HOUR,
    );
    assert_eq!(
        decision,
        Decision { start: None, next_check_ms: NEVER },
        "nothing is left to expire"
    );
}

#[test]
fn tail_batches_expire_with_slack() {
    let (all, config) = (LogSummary { start: Offset(30), ..summary() }, config(Some(16_000), None));
    let batches = || {
        let batch = |n: u64| Part {
            next_offset: Offset(30 + n),
            max_timestamp: n as i64 * 100,
            arrived_ms: n as i64 * 100,
        };
        (1..=5).map(batch)
    };
    let at = |now_ms| decide(&all, batches(), &config, now_ms);
    assert_eq!(
        at(16_350),
        Decision { start: None, next_check_ms: 17_100 },
        "three are too old, none by much"
    );
    assert_eq!(at(17_100), Decision { start: Some(Offset(35)), next_check_ms: NEVER });
    let synced = LogSummary { end: Offset(32), ..all.clone() };
    assert_eq!(
        decide(&synced, batches(), &config, 17_100),
        Decision { start: Some(Offset(32)), next_check_ms: 18_100 },
        "what is not committed stays"
    );
}

#[test]
fn tail_timestamps_take_precedence_over_the_segment() {
    let all = LogSummary { start: Offset(5), tail_from: Offset(2), ..summary() };
    let batches = batches(2, &[0, 0, 0, 0, 0, 0, HOUR])
        .into_iter()
        .map(|batch| Part { arrived_ms: HOUR, ..batch });
    assert_eq!(
        decide(&all, batches, &config(Some(HOUR), None), HOUR + HOUR / 2).start,
        Some(Offset(8))
    );
}

#[test]
fn a_log_that_does_not_delete_keeps_everything() {
    let config = GroupConfig { delete: false, ..config(Some(0), Some(0)) };
    assert_eq!(start(&summary(), &config, i64::MAX), None);
}
