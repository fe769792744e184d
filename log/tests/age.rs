//! Time-driven behaviour of low-traffic logs on a simulated clock: retention, tombstones and small
//! segments.

use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, DecompressLimits, Marker, Producer, Record, records};
use millpond_log::{Appended, Entry, EntryKind, GroupConfig, Log, LogConfig, LogError, ReadLimits};
use millpond_runtime::{GroupId, Index, NodeId, Offset, Rt, Runtime, Term, sim::Sim};
use std::{cell::Cell, path::PathBuf, rc::Rc, time::Duration};

const NODE: NodeId = NodeId(1);
const GROUP: GroupId = GroupId(9);
const SECOND: Duration = Duration::from_secs(1);

fn open(sim: &Sim) -> Log {
    let config = LogConfig {
        disk_reserve_bytes: 0,
        journal_file_bytes: 4 << 20,
        commit_bytes_max: 1 << 20,
        journal_files_max: 4,
        ..LogConfig::default()
    };
    sim.block_on(NODE, |rt| Log::open(rt, PathBuf::from("/data/core-00"), config))
        .unwrap()
        .unwrap()
        .0
}

fn create(sim: &Sim, log: &Log, group: GroupId, config: GroupConfig) {
    let l = log.clone();
    sim.block_on(NODE, |_| async move { l.synced(l.create_group(group, config)?).await })
        .unwrap()
        .unwrap();
}

/// Keeps the newest record of each key, and is compacted often.
fn compacted() -> GroupConfig {
    GroupConfig {
        compact: true,
        delete: false,
        segment_ms: 1000,
        delete_retention_ms: 0,
        min_dirty_millionths: 10_000,
        ..GroupConfig::default()
    }
}

fn short(retention_ms: u64) -> GroupConfig {
    GroupConfig { retention_ms: Some(retention_ms), segment_ms: 1000, ..GroupConfig::default() }
}

fn batch(ms: i64, key: &str, value: Option<&str>) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(ms, Some(key.as_bytes()), value.map(str::as_bytes), &headers);
    builder.build(None).unwrap()
}

async fn put(
    rt: &Runtime,
    log: &Log,
    group: GroupId,
    (ms, key, value): (i64, &str, Option<&str>),
) -> Result<(), LogError> {
    let batch = batch(ms, key, value);
    let header = millpond_batch::check(&batch).unwrap();
    match log.append(group, batch, &header, rt.wall_ms())? {
        Appended::New { lsn, .. } | Appended::Duplicate { lsn, .. } => log.synced(lsn).await,
    }
}

/// Appends records that were written now.
fn write(sim: &Sim, log: &Log, rows: &[(&'static str, Option<&'static str>)]) {
    let (log, rows) = (log.clone(), rows.to_vec());
    let written = sim.block_on(NODE, |rt| async move {
        for (key, value) in rows {
            put(&rt, &log, GROUP, (rt.wall_ms(), key, value)).await?;
        }
        Ok::<_, LogError>(())
    });
    written.unwrap().unwrap();
}

/// Reads the whole log in small fetches, continuing after the last record received as Kafka clients
/// do.
fn read(sim: &Sim, log: &Log) -> Vec<Record> {
    let log = log.clone();
    let read = sim.block_on(NODE, |_| async move {
        let state = log.state(GROUP).unwrap();
        let (mut from, mut found) = (state.start_offset, Vec::new());
        while from < state.high_watermark {
            let out = log
                .read(GROUP, from, ReadLimits { bytes_max: 300, end: state.high_watermark })
                .await?;
            let batches: Vec<Bytes> = out.batches;
            assert!(
                !batches.is_empty(),
                "nothing from {from} on, and the high watermark is {}",
                state.high_watermark
            );
            for record in batches
                .iter()
                .flat_map(|batch| records(batch, DecompressLimits::default()).unwrap())
            {
                let record = record.unwrap();
                assert!(
                    found.last().is_none_or(|last: &Record| last.offset < record.offset),
                    "offset {} comes late",
                    record.offset
                );
                from = Offset(record.offset + 1);
                found.push(record);
            }
        }
        Ok::<_, LogError>(found)
    });
    read.unwrap().unwrap()
}

fn values(sim: &Sim, log: &Log) -> Vec<(u64, String, Option<String>)> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    read(sim, log)
        .iter()
        .map(|r| (r.offset, r.key.as_ref().map(text).unwrap(), r.value.as_ref().map(text)))
        .collect()
}

fn restart(sim: &Sim, log: Log) -> Log {
    drop(log);
    sim.crash(NODE);
    sim.restart(NODE);
    open(sim)
}

fn segments(sim: &Sim) -> usize {
    sim.node(NODE)
        .disk()
        .files()
        .iter()
        .filter(|(path, _)| path.extension().is_some_and(|e| e == "seg"))
        .count()
}

fn wall_ms(sim: &Sim) -> i64 {
    sim.block_on(NODE, |rt| async move { rt.wall_ms() }).unwrap()
}

#[test]
fn low_traffic_log_honours_retention_across_a_restart() {
    let sim = Sim::new(1);
    let mut log = open(&sim);
    create(&sim, &log, GROUP, short(5000));
    for turn in 0..120 {
        write(&sim, &log, &[("k", Some("v"))]);
        sim.run_for(SECOND / 2).unwrap();
        if turn == 60 {
            log = restart(&sim, log);
            sim.run_for(SECOND / 2).unwrap();
        }
        if turn > 14 {
            let oldest_ms = wall_ms(&sim) - read(&sim, &log)[0].timestamp;
            // Nothing was written for a second when the node started again.
            assert!(
                (4000..=7000).contains(&oldest_ms),
                "after {turn} records the oldest is {oldest_ms} ms old"
            );
        }
    }
    assert_eq!(segments(&sim), 0, "short-lived records need no segments");
    sim.run_for(8 * SECOND).unwrap();
    assert_eq!(read(&sim, &log), Vec::new());
    log.check();
}

/// A consumer can read from a log start offset that retention has just passed.
#[test]
fn reads_continue_after_retention_passes_their_offset() {
    let sim = Sim::new(7);
    let log = open(&sim);
    create(&sim, &log, GROUP, short(5_000));
    let read_at = |from: u64| {
        let log = log.clone();
        let limits = ReadLimits { bytes_max: 1, end: Offset(u64::MAX) };
        sim.block_on(NODE, move |_| async move {
            log.read(GROUP, Offset(from), limits).await.map(|out| out.next)
        })
        .unwrap()
    };
    let mut first = Offset(0);
    let mut overtaken = 0;
    for _ in 0..40 {
        write(&sim, &log, &[("k", Some("v"))]);
        sim.run_for(SECOND / 2).unwrap();
        let start = log.state(GROUP).unwrap().start_offset;
        overtaken += usize::from(start > first);
        assert_eq!(
            read_at(first.0).unwrap(),
            start.plus(1),
            "from {first}, the log begins at {start}"
        );
        first = start;
    }
    assert!(overtaken > 5);
    sim.run_for(SECOND * 20).unwrap();
    write(&sim, &log, &[("k", Some("v"))]);
    assert!(matches!(read_at(first.0), Err(LogError::OffsetOutOfRange { .. })));
    // An explicit trim has no grace period.
    write(&sim, &log, &[("k", Some("v"))]);
    let end = log.state(GROUP).unwrap().high_watermark;
    log.trim(GROUP, Offset(end.0 - 1)).unwrap();
    assert!(matches!(read_at(end.0 - 2), Err(LogError::OffsetOutOfRange { .. })));
}

/// Retention uses the supplied clock, waits while it is untrusted, and skips groups led by another
/// node.
#[test]
fn retention_obeys_its_rules() {
    let sim = Sim::new(8);
    let log = open(&sim);
    create(&sim, &log, GROUP, short(5_000));
    let (now_ms, decides) = (Rc::new(Cell::new(None)), Rc::new(Cell::new(false)));
    let (clock, leads) = (Rc::clone(&now_ms), Rc::clone(&decides));
    log.set_retention_rules(move || clock.get(), move |_| leads.get());
    write(&sim, &log, &[("k", Some("v"))]);
    let written_ms = wall_ms(&sim);
    let start = || log.state(GROUP).unwrap().start_offset;
    decides.set(true);
    sim.run_for(SECOND * 60).unwrap();
    assert_eq!(start(), Offset(0), "the clock is not trusted");
    now_ms.set(Some(written_ms + 4_000));
    sim.run_for(SECOND * 60).unwrap();
    assert_eq!(start(), Offset(0), "the record is not old");
    decides.set(false);
    now_ms.set(Some(written_ms + 10_000));
    sim.run_for(SECOND * 60).unwrap();
    assert_eq!(start(), Offset(0), "another node decides");
    decides.set(true);
    now_ms.set(Some(written_ms + 20_000));
    sim.run_for(SECOND * 2).unwrap();
    assert_eq!(start(), Offset(1));
}

#[test]
fn future_timestamp_does_not_block_retention() {
    let sim = Sim::new(2);
    let log = open(&sim);
    create(&sim, &log, GROUP, short(5000));
    let l = log.clone();
    let next_year = wall_ms(&sim) + 365 * 24 * 3600 * 1000;
    sim.block_on(NODE, |rt| async move { put(&rt, &l, GROUP, (next_year, "k", Some("v"))).await })
        .unwrap()
        .unwrap();
    write(&sim, &log, &[("k", Some("v"))]);
    sim.run_for(8 * SECOND).unwrap();
    assert_eq!(read(&sim, &log), Vec::new());
}

#[test]
fn tombstone_in_a_small_log_takes_effect_in_time() {
    let sim = Sim::new(3);
    let log = open(&sim);
    create(&sim, &log, GROUP, compacted());
    write(
        &sim,
        &log,
        &[
            ("anna", Some("address")),
            ("bob", Some("1")),
            ("bob", Some("2")),
            ("anna", None),
            ("bob", Some("3")),
        ],
    );
    assert_eq!(values(&sim, &log).len(), 5);
    sim.run_for(3 * SECOND).unwrap();
    let expected = vec![(3, "anna".to_owned(), None), (4, "bob".to_owned(), Some("3".to_owned()))];
    assert_eq!(values(&sim, &log), expected, "nothing was written since");
    let log = restart(&sim, log);
    assert_eq!(values(&sim, &log), expected);
    // The next compaction removes the expired tombstone.
    write(&sim, &log, &[("carl", Some("1"))]);
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [4, 5]);
    log.check();
}

/// Deletes a key while the clock is untrusted for `period`, then expects compaction without a
/// further append.
fn assert_compacted_after_untrusted(period: Duration) {
    let sim = Sim::new(10);
    let log = open(&sim);
    create(&sim, &log, GROUP, compacted());
    sim.run_for(5 * SECOND / 2).unwrap();
    let now_ms = Rc::new(Cell::new(None));
    let clock = Rc::clone(&now_ms);
    log.set_retention_rules(move || clock.get(), |_| false);
    write(&sim, &log, &[("anna", Some("address")), ("anna", None), ("bob", Some("1"))]);
    sim.run_for(period).unwrap();
    assert_eq!(values(&sim, &log).len(), 3, "the clock is not trusted");
    for _ in 0..10 {
        now_ms.set(Some(wall_ms(&sim)));
        sim.run_for(SECOND).unwrap();
    }
    assert_eq!(values(&sim, &log).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [1, 2]);
    log.check();
}

#[test]
fn records_appended_on_an_untrusted_clock_are_compacted() {
    assert_compacted_after_untrusted(10 * SECOND);
}

#[test]
fn untrusted_period_between_two_maintenance_passes_is_noticed() {
    assert_compacted_after_untrusted(Duration::ZERO);
}

#[test]
fn compaction_resumes_after_a_restart() {
    let sim = Sim::new(4);
    let log = open(&sim);
    create(&sim, &log, GROUP, compacted());
    write(&sim, &log, &[("anna", Some("address")), ("anna", None), ("bob", Some("1"))]);
    let log = restart(&sim, log);
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn final_tombstone_is_kept_so_consumers_reach_the_end() {
    let sim = Sim::new(5);
    let log = open(&sim);
    create(&sim, &log, GROUP, compacted());
    for _ in 0..3 {
        write(&sim, &log, &[("anna", Some("address")), ("anna", None)]);
        sim.run_for(3 * SECOND).unwrap();
    }
    assert_eq!(values(&sim, &log), [(5, "anna".to_owned(), None)]);
}

#[test]
fn small_segments_do_not_pile_up() {
    let sim = Sim::new(6);
    let log = open(&sim);
    create(&sim, &log, GROUP, GroupConfig { min_dirty_millionths: 500_000, ..compacted() });
    let keys = ["a", "b", "c", "d", "e", "f", "g"];
    for turn in 0..300 {
        write(&sim, &log, &[(keys[turn % keys.len()], Some("value"))]);
        sim.run_for(SECOND / 2).unwrap();
        assert!(segments(&sim) <= 4, "{} segments after {turn} records", segments(&sim));
    }
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).len(), keys.len());
    log.check();
}

#[test]
fn compaction_obeys_min_and_max_lag() {
    let sim = Sim::new(7);
    let log = open(&sim);
    // The dirty ratio is unreachable, so only the max lag triggers compaction.
    let config = GroupConfig {
        min_dirty_millionths: 1_000_000,
        min_compaction_lag_ms: 10_000,
        max_compaction_lag_ms: 20_000,
        ..compacted()
    };
    create(&sim, &log, GROUP, config);
    write(&sim, &log, &[("anna", Some("address")), ("anna", None), ("bob", Some("1"))]);
    sim.run_for(9 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).len(), 3, "too young");
    sim.run_for(10 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).len(), 3, "below the dirty ratio");
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).len(), 2, "max lag reached");
}

#[test]
fn a_replica_compacts_what_is_committed_and_nothing_else() {
    let sim = Sim::new(9);
    let log = open(&sim);
    let l = log.clone();
    let put = sim.block_on(NODE, |rt| async move {
        l.create_replica(GROUP, compacted(), Bytes::from_static(b"members"))?;
        let rows =
            [("anna", Some("address")), ("anna", None), ("bob", Some("1")), ("bob", Some("2"))];
        for (n, (key, value)) in (0..).zip(rows) {
            let mut payload = batch(rt.wall_ms(), key, value);
            millpond_batch::stamp(&mut payload, n, 1);
            let (index, base_offset) = (Index(n + 1), Offset(n));
            let entry = Entry {
                index,
                term: Term(1),
                kind: EntryKind::Batch,
                base_offset,
                payload: payload.freeze(),
            };
            l.synced(l.append_entry(GROUP, entry, rt.wall_ms())?).await?;
        }
        l.commit(GROUP, Index(3));
        Ok::<_, LogError>(())
    });
    put.unwrap().unwrap();
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [1, 2]);
    assert!(
        log.entries_in_memory(GROUP, Index(1), Index(4), usize::MAX).is_some(),
        "followers get entries as they were"
    );
    log.commit(GROUP, Index(4));
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(values(&sim, &log).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [3]);
    log.check();
}

/// Returns a transactional tombstone of producer 1.
fn delete_in_transaction(key: &str) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.set_transactional();
    builder.append(0, Some(key.as_bytes()), None, &headers);
    builder.build(Some(Producer { id: 1, epoch: 0, base_sequence: 0 })).unwrap()
}

fn marker(commit: bool) -> BytesMut {
    Marker { commit, number: 1 }.batch(1, 0, 0).unwrap()
}

/// Appends a batch of one record to a replica, replacing any entries from `offset` on.
fn replicate(sim: &Sim, log: &Log, term: u64, offset: u64, mut payload: BytesMut) {
    millpond_batch::stamp(&mut payload, offset, term as i32);
    let entry = Entry {
        index: Index(offset + 1),
        term: Term(term),
        kind: EntryKind::Batch,
        base_offset: Offset(offset),
        payload: payload.freeze(),
    };
    let l = log.clone();
    let append =
        |rt: Runtime| async move { l.synced(l.append_entry(GROUP, entry, rt.wall_ms())?).await };
    sim.block_on(NODE, append).unwrap().unwrap();
}

#[test]
fn transactional_tombstone_takes_effect_once_its_marker_is_committed() {
    for (commit, decided, expired) in [(true, [1, 2], vec![2, 3]), (false, [0, 2], vec![0, 2, 3])] {
        let sim = Sim::new(10);
        let log = open(&sim);
        let offsets_after_commit = |log: &Log, index| {
            log.commit(GROUP, Index(index));
            sim.run_for(4 * SECOND).unwrap();
            read(&sim, log).iter().map(|record| record.offset).collect::<Vec<_>>()
        };
        let l = log.clone();
        let config = GroupConfig { delete_retention_ms: 2500, ..compacted() };
        let create =
            |_| async move { l.create_replica(GROUP, config, Bytes::from_static(b"members")) };
        sim.block_on(NODE, create).unwrap().unwrap();
        replicate(&sim, &log, 1, 0, batch(0, "anna", Some("secret")));
        replicate(&sim, &log, 1, 1, delete_in_transaction("anna"));
        assert_eq!(offsets_after_commit(&log, 2), [0, 1], "the transaction is open");
        replicate(&sim, &log, 1, 2, marker(!commit));
        assert_eq!(offsets_after_commit(&log, 2), [0, 1], "the marker may be truncated");
        let log = restart(&sim, log);
        assert_eq!(offsets_after_commit(&log, 2), [0, 1], "also after recovery");
        replicate(&sim, &log, 2, 2, marker(commit));
        assert_eq!(offsets_after_commit(&log, 3), decided);
        replicate(&sim, &log, 2, 3, batch(0, "bob", Some("1")));
        assert_eq!(offsets_after_commit(&log, 4), expired);
        log.check();
    }
}

/// The default settings would not compact this log for a week.
#[test]
fn compacted_log_accepts_any_number_of_aborted_transactions() {
    const ROUND: usize = millpond_log::producers::ABORTED_MAX / 10;
    let sim = Sim::new(12);
    let log = open(&sim);
    create(&sim, &log, GROUP, GroupConfig { compact: true, delete: false, ..<_>::default() });
    write(&sim, &log, &[("anna", Some("kept"))]);
    for first in (0..11).map(|round| round * ROUND) {
        let l = log.clone();
        let abort_all = move |rt: Runtime| async move {
            for number in (first..first + ROUND).map(|n| n as i32) {
                let mut tombstone = delete_in_transaction("anna");
                let producer = Producer { id: 1, epoch: 0, base_sequence: number };
                millpond_batch::stamp_producer(&mut tombstone, producer);
                let marker = Marker { commit: false, number: number + 1 }.batch(1, 0, 0).unwrap();
                for batch in [tombstone, marker] {
                    let header = millpond_batch::check(&batch).unwrap();
                    l.append(GROUP, batch, &header, rt.wall_ms()).unwrap();
                }
                if number % 500 == 0 {
                    rt.sleep(SECOND).await;
                }
            }
        };
        sim.block_on(NODE, abort_all).unwrap();
    }
    sim.run_for(10 * SECOND).unwrap();
    let log = restart(&sim, log);
    let visible = sim.block_on(NODE, |_| async move {
        let (mut from, end, mut visible) =
            (Offset(0), log.state(GROUP).unwrap().end_offset, vec![]);
        while from < end {
            let out = log.read(GROUP, from, ReadLimits { bytes_max: 8 << 10, end }).await.unwrap();
            let aborted = log.aborted(GROUP, from, out.next);
            let headers = out.batches.iter().map(|batch| millpond_batch::check(batch).unwrap());
            visible.extend(
                headers
                    .filter(|it| !it.is_control() && !aborted.iter().any(|one| one.contains(it))),
            );
            from = out.next;
        }
        Vec::from_iter(visible.iter().map(|batch| batch.base_offset))
    });
    assert_eq!(visible.unwrap(), [0]);
}

#[test]
fn compaction_resumes_soon_after_a_transaction_ends() {
    let sim = Sim::new(11);
    let log = open(&sim);
    create(&sim, &log, GROUP, GroupConfig { segment_ms: 60_000, ..compacted() });
    let append = |batch: BytesMut| {
        let (l, header) = (log.clone(), millpond_batch::check(&batch).unwrap());
        let append =
            move |rt: Runtime| async move { l.append(GROUP, batch, &header, rt.wall_ms()) };
        sim.block_on(NODE, append).unwrap().unwrap();
    };
    write(&sim, &log, &[("anna", Some("secret"))]);
    append(delete_in_transaction("anna"));
    sim.run_for(70 * SECOND).unwrap();
    assert_eq!(read(&sim, &log)[0].offset, 0);
    append(marker(true));
    sim.run_for(3 * SECOND).unwrap();
    assert_eq!(read(&sim, &log)[0].offset, 1);
}

/// Counts task polls during one idle hour with `groups` groups.
fn polls_of_an_idle_hour(groups: u64) -> u64 {
    let sim = Sim::new(8);
    let log = open(&sim);
    let l = log.clone();
    let filled = sim.block_on(NODE, move |rt| async move {
        for n in 0..groups {
            let config = if n % 2 == 0 { compacted() } else { GroupConfig::default() };
            l.create_group(GroupId(n), config)?;
            put(&rt, &l, GroupId(n), (rt.wall_ms(), "k", Some("v"))).await?;
        }
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    sim.run_for(60 * SECOND).unwrap();
    let before = sim.node(NODE).polls();
    sim.run_for(3600 * SECOND).unwrap();
    log.check();
    sim.node(NODE).polls() - before
}

#[test]
fn idle_groups_cost_nothing() {
    assert_eq!(polls_of_an_idle_hour(2), polls_of_an_idle_hour(500));
}
