//! A replica with damaged segments is neither read nor flushed, does not affect other groups, and
//! can be rebuilt.

use bytes::Bytes;
use millpond_batch::{Builder, Compression, Header, builder::NO_HEADERS};
use millpond_log::{Entry, EntryKind, GroupConfig, Log, LogConfig, LogError, ReadLimits};
use millpond_runtime::{GroupId, Index, NodeId, Offset, Rt, Term, sim::Sim};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

const NODE: NodeId = NodeId(1);
const DAMAGED: GroupId = GroupId(9);
const HEALTHY: GroupId = GroupId(10);
const LOG_DIR: &str = "/data/core-00";

fn config() -> LogConfig {
    LogConfig {
        journal_file_bytes: 256 << 10,
        journal_files_max: 4,
        commit_bytes_max: 32 << 10,
        unsynced_bytes_max: 128 << 10,
        tail_bytes_max: 512 << 10,
        flush_threshold_bytes: 8 << 10,
        flush_run_bytes_max: 32 << 10,
        disk_reserve_bytes: 0,
        maintain_every: Duration::from_millis(100),
        ..LogConfig::default()
    }
}

fn open(sim: &Sim) -> Result<Log, LogError> {
    sim.block_on(NODE, |rt| Log::open(rt, PathBuf::from(LOG_DIR), config()))
        .unwrap()
        .map(|(log, _)| log)
}

fn batch(offset: u64) -> Bytes {
    let mut builder = Builder::new(Compression::None, 256);
    // Nothing that could be compressed.
    let value: Vec<u8> = (0..400_u64)
        .map(|n| ((offset * 400 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect();
    builder.append(1_700_000_000_000, None, Some(&value), NO_HEADERS);
    let mut bytes = builder.build(None).unwrap();
    millpond_batch::stamp(&mut bytes, offset, 1);
    bytes.freeze()
}

/// Appends records, and commits each.
async fn fill(log: &Log, group: GroupId, records: std::ops::Range<u64>) -> Result<(), LogError> {
    for n in records {
        let index = Index(n + 1);
        let entry = Entry {
            index,
            term: Term(1),
            kind: EntryKind::Batch,
            base_offset: Offset(n),
            payload: batch(n),
        };
        let lsn = log.append_entry(group, entry, 1_700_000_000_000)?;
        log.synced(lsn).await?;
        log.commit(group, index);
    }
    Ok(())
}

async fn read(log: &Log, group: GroupId) -> Result<u64, LogError> {
    let (mut from, end) = (Offset(0), log.state(group).unwrap().high_watermark);
    while from < end {
        let out = log.read(group, from, ReadLimits { bytes_max: 64 << 10, end }).await?;
        assert!(out.batches.iter().all(|b| *b == batch(Header::parse(b).unwrap().base_offset)));
        from = out.next;
    }
    Ok(end.0)
}

fn segments(sim: &Sim, group: GroupId) -> Vec<(PathBuf, u64)> {
    let dir = Path::new(LOG_DIR).join("groups").join(group.to_string());
    let files = sim.node(NODE).disk().files().into_iter();
    files
        .filter(|(path, _)| path.starts_with(&dir) && path.extension().is_some_and(|e| e == "seg"))
        .collect()
}

/// Two replicas whose records are in segments, several of them.
fn filled_log(sim: &Sim) -> Log {
    let log = open(sim).unwrap();
    let l = log.clone();
    let filled = sim.block_on(NODE, |rt| async move {
        for group in [DAMAGED, HEALTHY] {
            let settings = GroupConfig { segment_bytes: 16 << 10, ..GroupConfig::default() };
            l.synced(l.create_replica(group, settings, Bytes::from_static(b"members"))?).await?;
            fill(&l, group, 0..300).await?;
            let put = l.set_hard_state(
                group,
                millpond_log::HardState { term: Term(1), vote: 1, commit: Index(300) },
            )?;
            l.synced(put).await?;
        }
        rt.sleep(Duration::from_secs(1)).await;
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    assert!([DAMAGED, HEALTHY].iter().all(|group| segments(sim, *group).len() > 2));
    log
}

/// Cuts the power and flips a bit in the damaged group's first segment, or its last if `active`.
fn corrupt(sim: &Sim, active: bool, from_end: bool) {
    sim.crash(NODE);
    let mut files = segments(sim, DAMAGED);
    files.sort();
    let (path, len) = if active { files.last().unwrap() } else { &files[0] };
    let disk = sim.node(NODE).disk();
    let written = |at: &u64| {
        disk.read_stable(path, at / 512 * 512, 512)
            .is_ok_and(|sector| sector[(at % 512) as usize] != 0)
    };
    let at = if from_end {
        (0..*len).rev().find(written).unwrap()
    } else {
        (4500..*len).find(written).unwrap()
    };
    disk.flip(path, at, 0x10).unwrap();
    sim.restart(NODE);
}

/// Drops the damaged replica and recreates it with the same id once its files are deleted.
fn rebuild(sim: &Sim, log: &Log) {
    let l = log.clone();
    let made = sim.block_on(NODE, |rt| async move {
        let lsn = l.drop_group(DAMAGED)?;
        let early =
            l.create_replica(DAMAGED, GroupConfig::default(), Bytes::from_static(b"others"));
        assert!(matches!(early, Err(LogError::Dropping { group: DAMAGED })), "{early:?}");
        l.synced(lsn).await?;
        let made = loop {
            match l.create_replica(DAMAGED, GroupConfig::default(), Bytes::from_static(b"others")) {
                Err(LogError::Dropping { .. }) => rt.sleep(Duration::from_millis(1)).await,
                made => break made?,
            }
        };
        l.synced(made).await?;
        assert!(l.damaged(DAMAGED).is_none());
        fill(&l, DAMAGED, 0..200).await?;
        rt.sleep(Duration::from_secs(1)).await;
        Ok::<_, LogError>(())
    });
    made.unwrap().unwrap();
    assert!(!segments(sim, DAMAGED).is_empty());
    let l = log.clone();
    assert_eq!(
        sim.block_on(NODE, |_| async move { read(&l, DAMAGED).await }).unwrap().unwrap(),
        200
    );
    sim.crash(NODE);
    sim.restart(NODE);
    let log = open(sim).unwrap();
    log.check();
    assert_eq!(log.replica(DAMAGED).unwrap().members.bytes, Bytes::from_static(b"others"));
}

fn assert_only_damaged_group_fails(sim: &Sim, log: &Log) {
    let l = log.clone();
    let (damaged, well) = sim
        .block_on(NODE, |_| async move { (read(&l, DAMAGED).await, read(&l, HEALTHY).await) })
        .unwrap();
    assert!(matches!(damaged, Err(LogError::Damaged { group: DAMAGED, .. })), "{damaged:?}");
    assert_eq!(well.unwrap(), 300);
}

#[test]
fn damage_found_at_startup_does_not_affect_other_groups() {
    let sim = Sim::new(1);
    drop(filled_log(&sim));
    corrupt(&sim, false, true);
    let log = open(&sim).unwrap();
    let found = log.take_damaged();
    assert!(
        found.len() == 1 && found[0].0 == DAMAGED && found[0].1.contains(".seg is damaged"),
        "{found:?}"
    );
    assert!(log.take_damaged().is_empty() && log.damaged(DAMAGED).is_some());
    assert_only_damaged_group_fails(&sim, &log);
    // Unflushed entries stay in the journal and are recovered.
    let l = log.clone();
    sim.block_on(NODE, |_| async move { fill(&l, HEALTHY, 300..600).await }).unwrap().unwrap();
    drop(log);
    sim.crash(NODE);
    sim.restart(NODE);
    let log = open(&sim).unwrap();
    assert!(
        log.damaged(DAMAGED).is_some() && log.replica(DAMAGED).unwrap().last_index == Index(300)
    );
    rebuild(&sim, &log);
}

#[test]
fn damage_found_by_a_flush_stops_only_that_group() {
    let sim = Sim::new(2);
    drop(filled_log(&sim));
    corrupt(&sim, true, true);
    let log = open(&sim).unwrap();
    assert!(log.damaged(DAMAGED).is_none(), "the active segment is loaded lazily");
    let l = log.clone();
    let filled = sim.block_on(NODE, |rt| async move {
        for n in 0..40 {
            fill(&l, DAMAGED, 300 + n..301 + n).await?;
            fill(&l, HEALTHY, 300 + n..301 + n).await?;
        }
        rt.sleep(Duration::from_secs(1)).await;
        Ok::<_, LogError>(())
    });
    filled.unwrap().unwrap();
    assert_eq!(log.take_damaged().len(), 1);
    let l = log.clone();
    assert_eq!(
        sim.block_on(NODE, |_| async move { read(&l, HEALTHY).await }).unwrap().unwrap(),
        340
    );
    rebuild(&sim, &log);
}

#[test]
fn damage_found_by_a_read_is_suspected_until_verified() {
    let sim = Sim::new(3);
    drop(filled_log(&sim));
    corrupt(&sim, false, false);
    let log = open(&sim).unwrap();
    assert!(log.take_damaged().is_empty() && log.take_suspects().is_empty());
    assert_only_damaged_group_fails(&sim, &log);
    assert_eq!(log.take_suspects(), [DAMAGED]);
    let l = log.clone();
    let error =
        sim.block_on(NODE, |_| async move { l.verify(DAMAGED).await }).unwrap().unwrap_err();
    assert!(error.is_damage(), "{error}");
    log.note_damage(DAMAGED, &error);
    assert_eq!(log.take_damaged().len(), 1);
    rebuild(&sim, &log);
}

#[test]
fn only_copy_stays_in_service_and_is_reported_until_its_damage_is_trimmed() {
    let sim = Sim::new(4);
    drop(filled_log(&sim));
    corrupt(&sim, false, false);
    let log = open(&sim).unwrap();
    let checked = sim.block_on(NODE, |rt| async move {
        log.verify(DAMAGED).await.unwrap_err();
        log.note_only_copy(DAMAGED);
        assert!(matches!(read(&log, DAMAGED).await, Err(LogError::Corrupt { .. })));
        let limits = ReadLimits { bytes_max: 1, end: Offset(300) };
        log.read(DAMAGED, Offset(150), limits).await.unwrap();
        assert!(log.take_damaged().is_empty() && log.take_suspects().is_empty());
        assert!(log.all_damage().keys().eq([&DAMAGED]) && log.stats().damage_found == 1);

        log.synced(log.trim(DAMAGED, Offset(150)).unwrap()).await.unwrap();
        rt.sleep(Duration::from_secs(1)).await;
        log.verify(DAMAGED).await.unwrap();
        assert!(log.all_damage().is_empty());
    });
    checked.unwrap();
}

#[test]
fn verification_skips_the_segments_that_are_trimmed_meanwhile() {
    let sim = Sim::new(5);
    let log = filled_log(&sim);
    let verified = sim.block_on(NODE, |rt| async move {
        let trim = async |_| {
            log.synced(log.trim(HEALTHY, Offset(150)).unwrap()).await.unwrap();
            rt.sleep(Duration::from_secs(1)).await;
        };
        log.verify_paced(HEALTHY, &trim).await
    });
    verified.unwrap().unwrap();
}
