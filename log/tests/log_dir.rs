//! Targeted simulator tests of one log directory, for cases that `crash.rs` reaches only at random.

use bytes::BytesMut;
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_log::{
    Appended, GroupConfig, Log, LogConfig, LogError, ReadLimits, Recovered,
    journal::format::CommitHeader,
};
use millpond_runtime::{
    CoreId, GroupId, NodeId, Offset, Rt,
    sim::{DiskFault, Sim},
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

const NODE: NodeId = NodeId(1);
const GROUP: GroupId = GroupId(9);
const LOG_DIR: &str = "/data/core-00";

fn config() -> LogConfig {
    LogConfig {
        journal_file_bytes: 256 << 10,
        journal_files_max: 4,
        commit_bytes_max: 32 << 10,
        unsynced_bytes_max: 128 << 10,
        tail_bytes_max: 512 << 10,
        flush_threshold_bytes: 32 << 10,
        flush_run_bytes_max: 64 << 10,
        disk_reserve_bytes: 0,
        ..LogConfig::default()
    }
}

fn batch(value: &[u8]) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(1_700_000_000_000, Some(b"k"), Some(value), &headers);
    builder.build(None).unwrap()
}

/// Earlier versions stored the producer's max timestamp, which some clients leave at -1.
#[test]
fn the_largest_timestamp_of_older_batches_is_computed() {
    const NOW: i64 = 1_700_000_000_000;
    let sim = Sim::new(5);
    let log = log_with(&sim, 0);
    let find = |log: &Log| {
        let log = log.clone();
        sim.block_on(NODE, |_| async move { log.offset_for_time(GROUP, NOW + 1).await })
            .unwrap()
            .unwrap()
    };
    let l = log.clone();
    let appended = sim.block_on(NODE, |_| async move {
        let mut builder = Builder::new(Compression::Zstd, 256);
        let headers: [(&[u8], Option<&[u8]>); 0] = [];
        (0..3).for_each(|n| builder.append(NOW + n, None, Some(b"value"), &headers));
        let mut batch = builder.build(None).unwrap();
        batch[35..43].copy_from_slice(&(-1_i64).to_be_bytes());
        millpond_batch::header::seal(&mut batch);
        let header = millpond_batch::check(&batch).unwrap();
        let Appended::New { lsn, .. } = l.append(GROUP, batch, &header, NOW)? else {
            unreachable!("it has no producer")
        };
        l.synced(lsn).await
    });
    appended.unwrap().unwrap();
    let expected = Some((Offset(1), NOW + 1));
    assert_eq!(find(&log), expected);
    drop(log);
    power_cut(&sim);
    let (log, _) = open(&sim, config()).unwrap();
    assert_eq!(find(&log), expected);
    // Retention runs every second.
    sim.run_for(Duration::from_secs(3)).unwrap();
    assert_eq!(log.state(GROUP).unwrap().start_offset, Offset(0));
}

/// A timestamp lookup does not read records without timestamps.
#[test]
fn records_without_a_timestamp_cost_lookups_nothing() {
    let sim = Sim::new(6);
    let log = log_with(&sim, 0);
    let l = log.clone();
    let appended = sim.block_on(NODE, |_| async move {
        for _ in 0..50 {
            let mut builder = Builder::new(Compression::None, 8 << 10);
            builder.append(-1, None, Some(&[7; 8_000]), NO_HEADERS);
            let batch = builder.build(None).unwrap();
            let header = millpond_batch::check(&batch).unwrap();
            let Appended::New { lsn, .. } = l.append(GROUP, batch, &header, 1_700_000_000_000)?
            else {
                unreachable!("it has no producer")
            };
            l.synced(lsn).await?;
        }
        Ok::<_, LogError>(())
    });
    appended.unwrap().unwrap();
    sim.run_for(Duration::from_secs(1)).unwrap();
    let disk = sim.node(NODE).disk();
    let files = disk.files();
    assert!(
        files.iter().any(|(path, _)| path.starts_with("/data/core-00/groups")),
        "some of them are in segments: {files:?}"
    );
    let before = disk.bytes_read();
    let found = sim.block_on(NODE, |_| async move { log.offset_for_time(GROUP, 0).await });
    assert_eq!(found.unwrap().unwrap(), None);
    assert_eq!(disk.bytes_read(), before);
}

async fn append(log: &Log, value: &[u8]) -> Result<Offset, LogError> {
    let batch = batch(value);
    let header = millpond_batch::check(&batch).unwrap();
    match log.append(GROUP, batch, &header, 1_700_000_000_000)? {
        Appended::New { base_offset, lsn } => log.synced(lsn).await.map(|()| base_offset),
        Appended::Duplicate { .. } => unreachable!("the batches of this test have no producer"),
    }
}

fn open(sim: &Sim, config: LogConfig) -> Result<(Log, Recovered), LogError> {
    sim.block_on(NODE, |rt| Log::open(rt, PathBuf::from(LOG_DIR), config)).unwrap()
}

fn power_cut(sim: &Sim) {
    sim.crash(NODE);
    sim.restart(NODE);
}

/// Returns a log with one group and `n` synced records.
fn log_with(sim: &Sim, n: usize) -> Log {
    let (log, recovered) = open(sim, config()).unwrap();
    assert!(recovered.fresh);
    let l = log.clone();
    let filled = sim.block_on(NODE, |_| async move {
        let lsn = l.create_group(GROUP, GroupConfig::default())?;
        l.synced(lsn).await?;
        for i in 0..n {
            append(&l, format!("record {i}").as_bytes()).await?;
        }
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    log
}

fn journal_files(sim: &Sim) -> Vec<PathBuf> {
    let files = sim.node(NODE).disk().files();
    files
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.extension().is_some_and(|e| e == "jnl"))
        .collect()
}

#[test]
fn a_first_start_an_empty_start_and_a_clean_start() {
    let sim = Sim::new(1);
    let (log, recovered) = open(&sim, config()).unwrap();
    assert!(recovered.fresh && recovered.groups == 0);
    sim.block_on(NODE, |_| async move { log.close().await }).unwrap();
    power_cut(&sim);
    let (log, recovered) = open(&sim, config()).unwrap();
    assert!(!recovered.fresh && recovered.torn.is_none(), "{recovered:?}");
    assert!(log.groups().is_empty());
}

#[test]
fn corruption_before_a_sync_marker_is_reported() {
    let sim = Sim::new(2);
    let log = log_with(&sim, 5);
    sim.run_for(Duration::from_millis(100)).unwrap();
    assert!(log.stats().marks > 0);
    drop(log);
    sim.crash(NODE);
    let file = journal_files(&sim)[0].clone();
    let disk = sim.node(NODE).disk();
    let bytes = disk.read_stable(&file, 0, 256 << 10).unwrap();
    let at = bytes.windows(8).position(|w| w == b"record 4").unwrap() as u64;
    disk.flip(&file, at, 1).unwrap();
    sim.restart(NODE);
    match open(&sim, config()) {
        Err(LogError::Corrupt { file: named, position, len, what }) => {
            assert_eq!(named, file);
            assert!(
                position <= at && at < position + len,
                "{position}+{len} is not where byte {at} is: {what}"
            );
        }
        other => panic!("{:?}", other.map(|(_, recovered)| recovered)),
    }
    assert_eq!(disk.read_stable(&file, at, 1).unwrap()[0], b'r' ^ 1, "nothing was repaired or cut");
}

/// Crashes right after an ack, before any sync marker. Returns the file and byte range of the last
/// commit.
fn crash_after_last_ack(sim: &Sim, value_len: usize) -> (PathBuf, std::ops::Range<u64>) {
    let log = log_with(sim, 3);
    let value = vec![b'v'; value_len];
    let at = sim.block_on(NODE, |_| async move { append(&log, &value).await }).unwrap().unwrap();
    assert_eq!(at, Offset(3));
    sim.crash(NODE);
    sim.restart(NODE);
    let file = journal_files(sim)[0].clone();
    let bytes = sim.node(NODE).disk().read_stable(&file, 0, 256 << 10).unwrap();
    let headers =
        (4096..bytes.len()).step_by(4096).filter_map(|at| CommitHeader::decode(&bytes[at..]).ok());
    let last = headers.map(|(header, _)| header).max_by_key(|header| header.commit_seq).unwrap();
    assert_eq!(last.frames, 1, "no mark");
    (file, last.position..last.position + last.disk_len())
}

#[test]
fn bit_flip_in_the_last_acked_commit_is_reported_with_its_position() {
    for value_len in [1, 6000] {
        let (mut reported, mut harmless) = (0, 0);
        for step in 0.. {
            let sim = Sim::new(20);
            let (file, commit) = crash_after_last_ack(&sim, value_len);
            let at = commit.start + step * 13;
            if at >= commit.end {
                break;
            }
            let disk = sim.node(NODE).disk();
            disk.flip(&file, at, 1 << (step % 8)).unwrap();
            match open(&sim, config()) {
                Err(LogError::Corrupt { file: named, position, len, what }) => {
                    assert_eq!(named, file);
                    assert!(
                        position <= at && at < position + len && len == 512,
                        "{position}+{len} is not where byte {at} is: {what}"
                    );
                    reported += 1;
                }
                // The flip hit a stamp; the sector's CRC is still valid.
                Ok((log, recovered)) => {
                    assert!(
                        at % 512 >= 508 && recovered.torn.is_none(),
                        "byte {at}: {recovered:?}"
                    );
                    assert_eq!(log.state(GROUP).unwrap().high_watermark, Offset(4));
                    harmless += 1;
                }
                Err(other) => panic!("byte {at}: {other}"),
            }
        }
        assert!(
            reported > 200 && harmless < reported / 50,
            "{reported} reported, {harmless} harmless"
        );
    }
}

#[test]
fn torn_commit_is_discarded_and_earlier_ones_survive() {
    let (mut torn, mut lost, mut kept) = (0, 0, 0);
    for seed in 0..600 {
        let sim = Sim::new(seed);
        let log = log_with(&sim, 3);
        let polls = sim.node(NODE).polls();
        sim.crash_at_poll(NODE, polls + seed % 12);
        let value = vec![b'v'; 20_000];
        let acked = sim
            .block_on(NODE, |_| async move { append(&log, &value).await.is_ok() })
            .unwrap_or(false);
        sim.crash(NODE);
        sim.crash_at_poll(NODE, u64::MAX);
        sim.restart(NODE);
        let (log, recovered) =
            open(&sim, config()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let end = log.state(GROUP).unwrap().high_watermark;
        assert!(
            end == Offset(4) || end == Offset(3) && !acked,
            "seed {seed}: acked {acked}, and it ends at {end}; {recovered:?}"
        );
        torn += u32::from(recovered.torn.is_some());
        lost += u32::from(end == Offset(3));
        kept += u32::from(end == Offset(4) && !acked);
    }
    assert!(torn > 10 && lost > torn && kept > 10, "{torn} torn, {lost} lost, {kept} kept");
}

#[test]
fn missing_journal_is_not_a_first_start() {
    let sim = Sim::new(3);
    let log = log_with(&sim, 2000);
    assert!(log.stats().flushes > 0, "the group has segments");
    sim.block_on(NODE, |_| async move { log.close().await }).unwrap();
    sim.crash(NODE);
    for file in journal_files(&sim) {
        sim.node(NODE).disk().lose_name(&file).unwrap();
    }
    sim.restart(NODE);
    assert!(matches!(
        open(&sim, config()),
        Err(LogError::Corrupt { file, .. }) if file == Path::new(LOG_DIR).join("journal")
    ));
}

#[test]
fn a_missing_file_between_others_is_named() {
    let sim = Sim::new(4);
    let log = log_with(&sim, 1000);
    // Files are added as they fill and retired once flushed.
    let more = (0..3000).take_while(|_| journal_files(&sim).len() < 3);
    for n in more {
        let l = log.clone();
        sim.block_on(NODE, |_| async move { append(&l, format!("more {n}").as_bytes()).await })
            .unwrap()
            .unwrap();
    }
    drop(log);
    sim.crash(NODE);
    let files = journal_files(&sim);
    assert!(files.len() >= 3, "{files:?}");
    sim.node(NODE).disk().lose_name(&files[1]).unwrap();
    sim.restart(NODE);
    assert!(
        matches!(open(&sim, config()), Err(LogError::Corrupt { file, .. }) if file == files[1])
    );
}

#[test]
fn log_dir_of_another_node_is_rejected() {
    let sim = Sim::new(5);
    drop(log_with(&sim, 1));
    power_cut(&sim);
    for foreign in [
        LogConfig { node_id: 8, ..config() },
        LogConfig { cluster_id: 8, ..config() },
        LogConfig { log_dir: 8, ..config() },
    ] {
        assert!(matches!(open(&sim, foreign), Err(LogError::Foreign { .. })));
    }
    assert!(open(&sim, config()).is_ok());
}

#[test]
fn log_dir_may_be_opened_by_another_core() {
    let sim = Sim::new(6);
    drop(log_with(&sim, 10));
    power_cut(&sim);
    let (done, seen) = (
        std::rc::Rc::new(std::cell::Cell::new(None)),
        std::rc::Rc::new(std::cell::Cell::new(false)),
    );
    let (d, s) = (done.clone(), seen.clone());
    sim.node(NODE).start(CoreId(5), |rt| async move {
        let (log, _) = Log::open(rt, PathBuf::from(LOG_DIR), config()).await.unwrap();
        d.set(log.state(GROUP).map(|state| state.high_watermark));
        s.set(true);
    });
    sim.run_until(|| seen.get(), Duration::from_secs(10)).unwrap();
    assert_eq!(done.get(), Some(Offset(10)));
}

#[test]
fn failed_sync_halts_the_node_without_acknowledging() {
    let sim = Sim::new(7);
    let log = log_with(&sim, 3);
    sim.node(NODE).disk().inject(".jnl", DiskFault::SyncError);
    let acked = std::rc::Rc::new(std::cell::Cell::new(false));
    let a = acked.clone();
    let ended = sim.block_on(NODE, |_| async move {
        if append(&log, b"never acked").await.is_ok() {
            a.set(true);
        }
    });
    assert!(ended.is_err(), "the node is gone");
    assert!(sim.halted(NODE).unwrap().contains("sync"));
    assert!(!acked.get());
}

#[test]
fn a_full_disk_refuses_appends_serves_reads_and_recovers() {
    let sim = Sim::new(8);
    let config = LogConfig { disk_reserve_bytes: 256 << 10, ..config() };
    let log = log_with(&sim, 3);
    drop(log);
    power_cut(&sim);
    let (log, _) = open(&sim, config).unwrap();
    sim.node(NODE).disk().set_quota(Some(128 << 10));
    sim.run_for(Duration::from_secs(3)).unwrap();
    let l = log.clone();
    let (refused, read) = sim
        .block_on(NODE, |_| async move {
            let limits = ReadLimits { bytes_max: 1 << 20, end: Offset(u64::MAX) };
            (append(&l, b"no room").await, l.read(GROUP, Offset(0), limits).await)
        })
        .unwrap();
    assert!(matches!(refused, Err(LogError::DiskFull { reserve: 262_144, .. })), "{refused:?}");
    assert_eq!(read.unwrap().batches.len(), 3);
    assert!(log.stats().disk_full && !log.has_capacity());
    sim.node(NODE).disk().set_quota(None);
    let l = log.clone();
    let appended = sim.block_on(NODE, |_| async move {
        l.wait_for_capacity().await;
        append(&l, b"room again").await
    });
    assert_eq!(appended.unwrap().unwrap(), Offset(3));
}

/// The space above the reserve may be too small for another journal file.
#[test]
fn nearly_full_disk_accepts_appends_or_reports_that_it_is_full() {
    for quota_kib in (540..1400).step_by(64) {
        let sim = Sim::new(quota_kib);
        sim.node(NODE).disk().set_quota(Some(quota_kib << 10));
        let (log, _) = open(&sim, LogConfig { disk_reserve_bytes: 256 << 10, ..config() }).unwrap();
        let appended = sim.block_on(NODE, |_| async move {
            // The one entry of a quiet group keeps the first file in use.
            for group in [GroupId(1), GROUP] {
                log.synced(log.create_group(group, GroupConfig::default())?).await?;
            }
            let quiet = batch(b"quiet");
            let header = millpond_batch::check(&quiet).unwrap();
            log.append(GroupId(1), quiet, &header, 1_700_000_000_000)?;
            for _ in 0..400 {
                log.wait_turn(Duration::from_secs(10)).await;
                assert!(log.has_capacity() || log.stats().disk_full, "stalls at {quota_kib} KiB");
                append(&log, &[7; 8_000]).await?;
            }
            Ok::<_, LogError>(())
        });
        let appended = appended.unwrap();
        assert!(matches!(appended, Ok(()) | Err(LogError::DiskFull { .. })), "{appended:?}");
    }
}

#[test]
fn concurrent_appends_share_a_sync() {
    let sim = Sim::new(9);
    let log = log_with(&sim, 0);
    let before = log.stats().syncs;
    let finished = std::rc::Rc::new(std::cell::Cell::new(0));
    let (l, f) = (log.clone(), finished.clone());
    sim.node(NODE).start(CoreId(0), |rt| async move {
        for i in 0..64 {
            let (l, f) = (l.clone(), f.clone());
            rt.spawn("appender", millpond_runtime::SchedulingClass::Serve, async move {
                append(&l, format!("{i}").as_bytes()).await.unwrap();
                f.set(f.get() + 1);
            });
        }
    });
    sim.run_until(|| finished.get() == 64, Duration::from_secs(10)).unwrap();
    let syncs = log.stats().syncs - before;
    assert!(syncs <= 20, "64 appends took {syncs} syncs");
}

#[test]
fn dropped_waiter_does_not_affect_others() {
    let sim = Sim::new(10);
    let log = log_with(&sim, 0);
    let ok = sim.block_on(NODE, |rt| async move {
        let first = batch(b"a");
        let header = millpond_batch::check(&first).unwrap();
        let Ok(Appended::New { lsn, .. }) = log.append(GROUP, first, &header, 1_700_000_000_000)
        else {
            return false;
        };
        // Drop the waiter early, as a client disconnect would.
        let _ = futures_lite::future::poll_once(log.synced(lsn)).await;
        rt.yield_now().await;
        log.synced(lsn).await.is_ok()
    });
    assert!(ok.unwrap());
}

#[test]
fn unsynced_data_of_a_killed_process_is_synced_before_it_is_served() {
    let sim = Sim::new(11);
    let log = log_with(&sim, 1);
    sim.run_for(Duration::from_millis(100)).unwrap();
    let disk = sim.node(NODE).disk();
    let file = journal_files(&sim)[0].clone();
    let (d, f) = (disk.clone(), file.clone());
    let visible =
        move || d.read(&f, 0, 256 << 10).unwrap().windows(12).any(|w| w == b"never synced");
    sim.node(NODE).start(CoreId(0), |_| async move {
        append(&log, b"never synced").await.map(drop).unwrap()
    });
    sim.run_until(visible, Duration::from_secs(1)).unwrap();
    sim.kill(NODE);
    assert!(!disk.is_clean(), "the sync had not ended");
    sim.restart(NODE);
    let (log, _) = open(&sim, config()).unwrap();
    assert_eq!(log.state(GROUP).unwrap().high_watermark, Offset(2));
    let stable = disk.read_stable(&file, 0, 256 << 10).unwrap();
    assert!(
        stable.windows(12).any(|w| w == b"never synced"),
        "a power cut now would take back what a reader may have seen"
    );
}

/// After a failed directory sync, the next power loss may undo a visible rename. By then the file
/// may have been reused and later files retired.
#[test]
fn stale_name_of_a_retired_file_is_recognized() {
    let mut came_back = 0;
    for seed in 0..40 {
        let sim = Sim::new(seed);
        let log = log_with(&sim, 1);
        let disk = sim.node(NODE).disk();
        let spares = || {
            disk.files()
                .iter()
                .filter(|(path, _)| path.extension().is_some_and(|e| e == "spare"))
                .count()
        };
        let l = log.clone();
        sim.node(NODE)
            .start(CoreId(0), |_| async move { while append(&l, &[7; 900]).await.is_ok() {} });
        let first = journal_files(&sim)[0].clone();
        let retired = || spares() > 0 && !journal_files(&sim).contains(&first);
        sim.run_until(retired, Duration::from_secs(60)).unwrap();
        disk.inject("journal", DiskFault::DirChangesDropped);
        let _ = sim.run_until(|| sim.halted(NODE).is_some(), Duration::from_secs(60));
        assert!(sim.halted(NODE).unwrap().contains("sync directory"), "seed {seed}");
        drop(log);
        sim.restart(NODE);
        let (log, _) = open(&sim, config()).unwrap();
        let records = log.state(GROUP).unwrap().high_watermark.0;
        let more = 200 * (seed as usize % 8);
        let l = log.clone();
        let appended = sim.block_on(NODE, |_| async move {
            for _ in 0..more {
                append(&l, &[8; 900]).await?;
            }
            Ok::<_, LogError>(())
        });
        appended.unwrap().unwrap();
        drop(log);
        power_cut(&sim);
        came_back += usize::from(journal_files(&sim).contains(&first));
        let (log, _) = open(&sim, config())
            .unwrap_or_else(|error| panic!("seed {seed}, {more} more records: {error}"));
        assert!(log.state(GROUP).unwrap().high_watermark.0 >= records + more as u64, "seed {seed}");
    }
    assert!(came_back > 5, "{came_back} names came back");
}

/// A crash between the rename of a journal file and its sync can leave both names. Two spare names
/// of one file would become two journal files that overwrite each other.
#[test]
fn spare_file_with_two_names_is_used_once() {
    let mut had_two_names = 0;
    for seed in 0..60 {
        let sim = Sim::new(seed);
        let log = log_with(&sim, 1);
        let spares = || {
            let files = sim.node(NODE).disk().files().into_iter().map(|(path, _)| path);
            files.filter(|path| path.extension().is_some_and(|e| e == "spare")).collect::<Vec<_>>()
        };
        let l = log.clone();
        sim.node(NODE)
            .start(CoreId(0), |_| async move { while append(&l, &[7; 900]).await.is_ok() {} });
        sim.run_until(|| !spares().is_empty(), Duration::from_secs(60)).unwrap();
        drop(log);
        power_cut(&sim);
        let Some(spare) = spares().first().cloned() else { continue };
        let renamed = spare.with_file_name("99999999.spare");
        sim.block_on(NODE, |rt| async move { rt.rename(&spare, &renamed).await }).unwrap().unwrap();
        power_cut(&sim);
        had_two_names += usize::from(spares().len() > 1);
        drop(open(&sim, config()).unwrap());
        let (names, node) = ([spares(), journal_files(&sim)].concat(), NODE);
        for name in names {
            let path = name.clone();
            let links = sim.block_on(node, |rt| async move { rt.links(&path).await }).unwrap();
            assert!(
                links.is_err() || links.unwrap() == 1,
                "seed {seed}: {} has another name",
                name.display()
            );
        }
    }
    assert!(had_two_names > 3, "{had_two_names} files had two names");
}

/// Returns a log in the middle of compacting many sealed segments.
fn log_in_compaction(sim: &Sim) -> Log {
    let config = LogConfig {
        flush_threshold_bytes: 4 << 10,
        maintain_every: Duration::from_secs(3600),
        ..config()
    };
    let (log, _) = open(sim, config.clone()).unwrap();
    let l = log.clone();
    let filled = sim.block_on(NODE, |_| async move {
        let small = GroupConfig {
            segment_bytes: 8 << 10,
            compact: true,
            delete: false,
            ..GroupConfig::default()
        };
        l.synced(l.create_group(GROUP, small)?).await?;
        for i in 0..600 {
            append(&l, format!("record {i}, {}", "x".repeat(100)).as_bytes()).await?;
        }
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    let disk = sim.node(NODE).disk();
    let writes = move || {
        disk.files()
            .iter()
            .any(|(path, len)| path.extension().is_some_and(|e| e == "tmp") && *len > 0)
    };
    sim.run_until(writes, Duration::from_secs(7200)).unwrap();
    log
}

fn group_files(sim: &Sim) -> Vec<PathBuf> {
    let dir = Path::new(LOG_DIR).join("groups").join(GROUP.to_string());
    sim.node(NODE)
        .disk()
        .files()
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.starts_with(&dir))
        .collect()
}

#[test]
fn a_group_dropped_in_the_middle_of_its_compaction_leaves_no_file() {
    let sim = Sim::new(12);
    let log = log_in_compaction(&sim);
    let l = log.clone();
    sim.block_on(NODE, |_| async move { l.synced(l.drop_group(GROUP).unwrap()).await })
        .unwrap()
        .unwrap();
    assert!(!group_files(&sim).is_empty(), "dropping waits for the compaction");
    sim.run_until(|| group_files(&sim).is_empty(), Duration::from_secs(1)).unwrap();
    sim.run_for(Duration::from_secs(1)).unwrap();
    let stats = log.stats();
    assert_eq!((stats.compactions, stats.compactions_interrupted), (0, 1));
    assert_eq!(group_files(&sim), Vec::<PathBuf>::new());
}

/// Files in the trash, with their lengths.
fn trash(sim: &Sim) -> Vec<u64> {
    let dir = Path::new(LOG_DIR).join("trash");
    sim.node(NODE)
        .disk()
        .files()
        .into_iter()
        .filter(|(path, _)| path.starts_with(&dir))
        .map(|(_, len)| len)
        .collect()
}

/// Returns a log whose group has flushed about 60 KiB to one segment.
fn log_with_a_segment(sim: &Sim) -> Log {
    let (log, _) = open(sim, config_of_trash()).unwrap();
    let l = log.clone();
    let filled = sim.block_on(NODE, |_| async move {
        l.synced(l.create_group(GROUP, GroupConfig::default())?).await?;
        for _ in 0..70 {
            append(&l, &[7; 1000]).await?;
        }
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    sim.run_until(|| log.stats().bytes_flushed > 60_000, Duration::from_secs(60)).unwrap();
    log
}

fn config_of_trash() -> LogConfig {
    // Sized so that no journal file goes to the trash.
    LogConfig {
        trash_step_bytes: 8 << 10,
        compression_level: 0,
        journal_file_bytes: 2 << 20,
        flush_threshold_bytes: 8 << 10,
        ..config()
    }
}

fn drop_it(sim: &Sim, log: &Log) {
    let l = log.clone();
    sim.block_on(NODE, |_| async move { l.synced(l.drop_group(GROUP)?).await }).unwrap().unwrap();
    sim.run_until(|| group_files(sim).is_empty(), Duration::from_secs(1)).unwrap();
}

#[test]
fn deleted_segment_is_moved_at_once_and_truncated_in_steps() {
    let sim = Sim::new(14);
    let log = log_with_a_segment(&sim);
    let whole = sim
        .node(NODE)
        .disk()
        .files()
        .into_iter()
        .find(|(path, _)| path.extension().is_some_and(|e| e == "seg"))
        .unwrap()
        .1;
    drop_it(&sim, &log);
    let mut seen = vec![whole];
    while let Some(left) = trash(&sim).first().copied() {
        let last = seen[seen.len() - 1];
        assert!(left <= last && last - left <= 8 << 10, "{left} bytes are left of {last}");
        if left < last {
            seen.push(left);
        }
        sim.run_for(Duration::from_millis(1)).unwrap();
    }
    assert!(seen.len() > 6, "{seen:?}");
}

#[test]
fn deleted_segment_stays_intact_while_it_is_read() {
    let sim = Sim::new(15);
    let log = log_with_a_segment(&sim);
    let l = log.clone();
    let read = sim.block_on(NODE, |_| async move {
        l.synced(l.replicate(GROUP, bytes::Bytes::from_static(b"1"))?).await?;
        l.commit(GROUP, l.end_of(GROUP).unwrap().0);
        Ok::<_, LogError>(l.take_snapshot(GROUP).await?.unwrap())
    });
    let snapshot = read.unwrap().unwrap();
    drop_it(&sim, &log);
    let whole = trash(&sim);
    sim.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!((trash(&sim), whole.len()), (whole.clone(), 1), "a snapshot reads it");
    drop(snapshot);
    sim.run_until(|| trash(&sim).is_empty(), Duration::from_secs(10)).unwrap();
}

#[test]
fn trash_deletion_resumes_after_a_power_loss() {
    let sim = Sim::new(16);
    let log = log_with_a_segment(&sim);
    let l = log.clone();
    sim.block_on(NODE, |_| async move { l.synced(l.trim(GROUP, Offset(70))?).await })
        .unwrap()
        .unwrap();
    sim.run_until(
        || trash(&sim).first().is_some_and(|left| *left < 40_000),
        Duration::from_secs(10),
    )
    .unwrap();
    drop(log);
    power_cut(&sim);
    let (log, _) = open(&sim, config_of_trash()).unwrap();
    assert_eq!(trash(&sim).len(), 1);
    sim.run_until(|| trash(&sim).is_empty(), Duration::from_secs(10)).unwrap();
    log.check();
}

#[test]
fn appends_and_trims_continue_during_compaction() {
    let sim = Sim::new(13);
    let log = log_in_compaction(&sim);
    let flushes = log.stats().flushes;
    let l = log.clone();
    let done = sim.block_on(NODE, |rt| async move {
        l.synced(l.trim(GROUP, Offset(100))?).await?;
        for i in 0..100 {
            append(&l, format!("later {i}, {}", "x".repeat(100)).as_bytes()).await?;
        }
        rt.sleep(Duration::from_secs(1)).await;
        let limits = ReadLimits { bytes_max: 1 << 20, end: Offset(u64::MAX) };
        // What was compacted comes from segments, the rest from memory.
        let compacted = l.read(GROUP, Offset(100), limits).await?;
        l.read(GROUP, compacted.next, limits).await
    });
    let stats = log.stats();
    assert!(stats.flushes > flushes && stats.compactions_interrupted == 1, "{stats:?}");
    assert_eq!(done.unwrap().unwrap().next, Offset(700));
    assert!(!group_files(&sim).iter().any(|path| path.extension().is_some_and(|e| e == "tmp")));
    drop(log);
    power_cut(&sim);
    let (log, _) = open(&sim, config()).unwrap();
    assert_eq!(
        log.state(GROUP).map(|s| (s.start_offset, s.high_watermark)),
        Some((Offset(100), Offset(700)))
    );
}

/// A killed process may leave a rename into the trash unsynced. A power loss would then restore the
/// old name of a truncated file, so startup syncs first. Regression from the cluster simulator
/// (seed 201791).
#[test]
fn trashed_file_of_a_killed_process_is_intact_if_its_name_reappears() {
    for seed in 0..40 {
        let sim = Sim::new(seed);
        let log = log_with_a_segment(&sim);
        let whole = segments(&sim);
        let l = log.clone();
        sim.block_on(NODE, |_| async move { l.synced(l.trim(GROUP, Offset(70))?).await })
            .unwrap()
            .unwrap();
        sim.run_until(|| !trash(&sim).is_empty(), Duration::from_secs(10)).unwrap();
        drop(log);
        sim.kill(NODE);
        sim.restart(NODE);
        let (log, _) = open(&sim, config_of_trash()).unwrap();
        sim.run_until(
            || trash(&sim).first().is_none_or(|left| *left < 40_000),
            Duration::from_secs(10),
        )
        .unwrap();
        drop(log);
        power_cut(&sim);
        for (path, len) in segments(&sim) {
            assert!(
                whole.contains(&(path.clone(), len)),
                "seed {seed}: {} is back with {len} bytes of {whole:?}",
                path.display()
            );
        }
        open(&sim, config_of_trash()).unwrap().0.check();
    }
}

/// Segments of the group, with their lengths.
fn segments(sim: &Sim) -> Vec<(PathBuf, u64)> {
    let files = sim.node(NODE).disk().files().into_iter();
    files
        .filter(|(path, _)| {
            path.extension().is_some_and(|e| e == "seg")
                && !path.starts_with(Path::new(LOG_DIR).join("trash"))
        })
        .collect()
}
