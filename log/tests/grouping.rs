//! Group commit and FIFO backpressure with many producers on one journal.

use bytes::BytesMut;
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_log::{Appended, DiskUse, GroupConfig, Log, LogConfig, LogStats, Lsn};
use millpond_runtime::{CoreId, GroupId, NodeId, Rt, Runtime, SchedulingClass, sim::Sim};
use std::{cell::Cell, path::PathBuf, rc::Rc, time::Duration};

const NODE: NodeId = NodeId(1);

/// A batch of so many records of 1,024 bytes each.
fn batch(records: usize) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 1_100 * records);
    (0..records).for_each(|n| builder.append(n as i64, None, Some(&[7; 1_024]), NO_HEADERS));
    builder.build(None).unwrap()
}

fn append(log: &Log, group: GroupId, batch: BytesMut) -> Lsn {
    let header = millpond_batch::check(&batch).unwrap();
    match log.append(group, batch, &header, 0).unwrap() {
        Appended::New { lsn, .. } | Appended::Duplicate { lsn, .. } => lsn,
    }
}

/// A log with four groups.
async fn open(rt: Runtime, config: LogConfig) -> Log {
    let (log, _) = Log::open(rt, PathBuf::from("/data/core-00"), config).await.unwrap();
    for group in 0..4 {
        let lsn = log.create_group(GroupId(group), GroupConfig::default()).unwrap();
        log.synced(lsn).await.unwrap();
    }
    log
}

/// Counters after 16 producers have appended four batches each, every one as soon as the one before
/// was synced.
fn load(seed: u64, records: usize) -> LogStats {
    let run = move |rt: Runtime| async move {
        let log =
            open(rt.clone(), LogConfig { disk_reserve_bytes: 0, ..LogConfig::default() }).await;
        let running = Rc::new(Cell::new(16));
        for producer in 0..running.get() {
            let (log, running) = (log.clone(), Rc::clone(&running));
            rt.spawn("producer", SchedulingClass::Serve, async move {
                for _ in 0..4 {
                    log.wait_turn(Duration::from_secs(10)).await;
                    let lsn = append(&log, GroupId(producer % 4), batch(records));
                    log.synced(lsn).await.unwrap();
                }
                running.set(running.get() - 1);
            });
        }
        while running.get() > 0 {
            rt.sleep(Duration::from_millis(1)).await;
        }
        log.stats()
    };
    Sim::new(seed).block_on(NODE, run).unwrap()
}

/// Several 1 MB batches share one commit, along with the control frames of segment flushes.
#[test]
fn large_batches_share_syncs_as_small_ones_do() {
    for records in [1, 1_000] {
        let stats = load(1, records);
        assert_eq!(stats.entries_synced, 64);
        assert!(
            stats.syncs <= 64 / 2,
            "{records} records a batch: {} syncs for 64 batches",
            stats.syncs
        );
    }
}

/// Producers that do not wait for syncs share capacity fairly, and none is rejected while the log
/// makes progress.
#[test]
fn producers_waiting_for_capacity_are_served_fairly() {
    let run = |rt: Runtime| async move {
        let config = LogConfig {
            journal_file_bytes: 1 << 20,
            journal_files_max: 4,
            commit_bytes_max: 64 << 10,
            unsynced_bytes_max: 64 << 10,
            tail_bytes_max: 1 << 20,
            flush_threshold_bytes: 64 << 10,
            disk_reserve_bytes: 0,
            ..LogConfig::default()
        };
        let log = open(rt.clone(), config).await;
        let appended: Rc<[Cell<u32>; 4]> = Rc::default();
        for producer in 0..4 {
            let (rt, log, appended) = (rt.clone(), log.clone(), Rc::clone(&appended));
            rt.clone().spawn("producer", SchedulingClass::Serve, async move {
                while appended.iter().map(Cell::get).sum::<u32>() < 1_000 {
                    if !log.admits() {
                        log.wait_turn(Duration::from_millis(200)).await;
                    }
                    append(&log, GroupId(producer), batch(30));
                    appended[producer as usize].set(appended[producer as usize].get() + 1);
                    rt.yield_if_needed().await;
                }
            });
        }
        while appended.iter().map(Cell::get).sum::<u32>() < 1_000 {
            rt.sleep(Duration::from_millis(1)).await;
        }
        appended.iter().map(Cell::get).collect::<Vec<u32>>()
    };
    let appended = Sim::new(1).block_on(NODE, run).unwrap();
    assert!(appended.iter().all(|n| *n > 200), "{appended:?}");
}

/// Two of the batches exceed the size of a commit, and the journal changes its file several times.
#[test]
fn atomic_append_survives_a_power_cut_whole_or_not_at_all() {
    let config = || LogConfig {
        disk_reserve_bytes: 0,
        journal_file_bytes: 1 << 20,
        commit_bytes_max: 32 << 10,
        ..LogConfig::default()
    };
    for seed in 0..20 {
        let (sim, acknowledged) = (Sim::new(seed), Rc::new(Cell::new(0)));
        let count = Rc::clone(&acknowledged);
        sim.node(NODE).start(CoreId(0), move |rt| async move {
            let log = open(rt, config()).await;
            loop {
                log.wait_for_capacity().await;
                let batches = (0..4).map(|group| (GroupId(group), batch(20))).collect();
                let lsn = log.append_atomically(batches, 0, DiskUse::Normal).unwrap();
                log.synced(lsn).await.unwrap();
                count.set(count.get() + 20);
            }
        });
        while acknowledged.get() <= seed * 40 {
            sim.run_for(Duration::from_micros(50)).unwrap();
        }
        sim.run_for(Duration::from_micros(seed * 137)).unwrap();
        sim.crash(NODE);
        sim.restart(NODE);
        let recover = move |rt| async move {
            let (log, _) = Log::open(rt, PathBuf::from("/data/core-00"), config()).await.unwrap();
            [0, 1, 2, 3].map(|group| log.state(GroupId(group)).unwrap().end_offset.0)
        };
        let ends = sim.block_on(NODE, recover).unwrap();
        assert!(ends == [ends[0]; 4] && ends[0] >= acknowledged.get(), "seed {seed}: {ends:?}");
    }
}
