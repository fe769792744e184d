//! The log of a collection: history, compaction by dead offsets, tombstones and point reads.

mod amplification;
mod fixture;

use fixture::{Collection, GROUP, HISTORY, NODE, group_config, key_of, log_config};
use millpond_log::{DiskUse, GroupConfig, HISTORY_MS_DEFAULT, LogConfig, LogError};
use millpond_runtime::{GroupId, Offset, sim::for_seeds};
use std::time::Duration;

const VALUE: Option<usize> = Some(500);

fn collection() -> Collection {
    Collection::new(1, log_config(), group_config())
}

#[test]
fn version_stays_until_its_successor_is_below_the_floor() {
    let mut c = collection();
    c.write((0..300).chain(0..300), VALUE);
    c.set_floor(300);
    c.sim.run_for(HISTORY * 5).unwrap();
    assert_eq!(c.check_replay(), 600);

    c.set_floor(600);
    c.sim.crash(NODE);
    c.restart();
    c.sim.run_for(HISTORY * 5).unwrap();
    assert_eq!(c.check_replay(), 600, "a start forgets the floor");

    c.set_floor(600);
    let log = c.log.clone();
    c.sim.block_on(NODE, |_| async move { log.clear_floor(GROUP).await }).unwrap();
    c.sim.run_for(HISTORY * 5).unwrap();
    assert_eq!(c.check_replay(), 600);

    c.set_floor(600);
    c.sim.run_for(HISTORY / 3).unwrap();
    // The segment that has both old and new versions may be less than half dead.
    let kept = c.check_replay();
    assert!(kept < 400, "seal times survive a start: {kept} records");
}

#[test]
fn old_version_stays_until_its_successor_leaves_the_history() {
    let mut c = collection();
    c.write(0..300, VALUE);
    c.age(5);
    c.write(0..300, VALUE);
    c.set_floor(600);
    c.sim.run_for(HISTORY * 8 / 10).unwrap();
    assert_eq!(c.check_replay(), 600);
    c.age(3);
    assert_eq!(c.check_replay(), 300);
}

#[test]
fn history_is_limited_by_its_share_of_the_disk() {
    let group = GroupConfig { history_ms: Some(HISTORY_MS_DEFAULT), ..group_config() };
    let mut c =
        Collection::new(1, LogConfig { history_disk_millionths: 10_000, ..log_config() }, group);
    c.sim.node(NODE).disk().set_quota(Some(50 << 20));
    c.write((0..400).map(|n| n % 10), VALUE);
    c.age(5);
    assert_eq!(c.check_replay(), 400, "within the share");
    c.write((0..2000).map(|n| n % 10), VALUE);
    c.age(5);
    let kept = c.check_replay();
    assert!((400..1000).contains(&kept), "{kept} records");
}

#[test]
fn tombstone_outlives_a_version_in_a_cold_segment_until_it_is_overdue() {
    let group = GroupConfig { max_compaction_lag_ms: 200_000, ..group_config() };
    let mut c = Collection::new(1, log_config(), group);
    c.write(0..200, VALUE);
    c.age(3);
    c.write([7; 200], VALUE);
    c.write([7], None);
    c.write([1000; 200], VALUE);
    for _ in 0..2 {
        c.age(6);
        assert!(c.has(7) && !c.has(200) && c.has(400), "only the link between them is gone");
        c.check_replay();
        c.sim.crash(NODE);
        c.restart();
    }
    c.set_floor(c.end());
    c.sim.run_until(|| c.log.stats().compactions > 0, HISTORY * 20).unwrap();
    c.sim.run_for(HISTORY / 2).unwrap();
    assert!(!c.has(7) && c.has(400), "a running consumer still gets the tombstone");
    c.age(3);
    assert!(!c.has(400));
    assert_eq!(c.check_replay(), 200);
}

#[test]
fn tombstone_stays_until_its_reader_has_passed_it() {
    let mut c = collection();
    c.write(0..200, VALUE);
    c.write(0..200, None);
    c.write([1000; 200], VALUE);
    c.set_floor(c.end());
    c.log.restrain(
        GROUP,
        millpond_log::Restraint { unreceived: Some(Offset(207)), ..<_>::default() },
    );
    c.sim.run_for(HISTORY * 20).unwrap();
    assert!(!c.has(7) && c.has(207));
    c.log.restrain(
        GROUP,
        millpond_log::Restraint { unreceived: Some(Offset(c.end())), ..<_>::default() },
    );
    c.age(6);
    assert!(!c.has(207));
}

#[test]
fn queue_shrinks_to_its_last_record_and_then_needs_no_io() {
    let mut c = collection();
    for round in 0..20 {
        c.write(round * 100..(round + 1) * 100, VALUE);
        c.write(round * 100..(round + 1) * 100, None);
        c.age(1);
    }
    c.age(10);
    let disk = c.sim.node(NODE).disk();
    let files =
        disk.files().iter().filter(|(path, _)| path.starts_with("/data/core-00/groups")).count();
    assert!(c.check_replay() <= 3 && c.has(c.end() - 1) && files <= 6, "{files} files");
    let before = disk.bytes_read();
    c.age(10);
    assert_eq!(disk.bytes_read(), before);
}

#[test]
fn one_large_dead_document_among_small_ones_is_removed() {
    let mut c = Collection::new(1, log_config(), GroupConfig::collection(0));
    c.write(0..200, Some(10));
    c.write([200], Some(60_000));
    c.write([200], Some(10));
    c.age(4);
    assert_eq!(c.check_replay(), 201);
}

#[test]
fn crashes_during_compaction_never_change_the_rebuilt_store() {
    for_seeds(4, |seed| {
        let config = LogConfig { compression_level: seed as i32 % 2, ..log_config() };
        let mut c = Collection::new(
            seed,
            config,
            GroupConfig { max_compaction_lag_ms: 100_000, ..group_config() },
        );
        c.write(0..400, VALUE);
        for _ in 0..20 {
            for _ in 0..8 {
                let change = |_| {
                    let key = c.sim.below([8, 8, 60, 400][c.sim.below(4) as usize]) as u32;
                    (key, (c.sim.below(4) > 0).then(|| c.sim.below(1000) as usize))
                };
                let changes: Vec<_> = (0..=c.sim.below(30)).map(change).collect();
                c.append(&changes, DiskUse::Normal).unwrap();
            }
            c.age(c.sim.below(3) as u32);
            let node = c.sim.node(NODE);
            let poll = node.polls() + 1 + c.sim.below(300);
            if c.sim.below(2) == 0 {
                c.sim.crash_at_poll(NODE, poll)
            } else {
                c.sim.kill_at_poll(NODE, poll)
            }
            c.sim.run_until(|| !node.is_up(), HISTORY * 100).unwrap();
            c.restart();
            c.check_replay();
        }
        c.write([0], None);
        c.write([1000], VALUE);
        c.age(20);
        assert!(c.check_replay() < c.index.len() * 5 / 4);
    });
}

#[test]
fn record_is_read_without_its_neighbours_or_the_whole_index() {
    let mut c = Collection::new(
        1,
        LogConfig { tail_bytes_max: 4 << 20, ..log_config() },
        GroupConfig::collection(0),
    );
    (0..600).for_each(|key| c.write([key], Some(if key % 2 == 0 { 100 } else { 17_000 })));
    assert!(c.has(599) && c.has(0));
    c.age(3);
    c.sim.crash(NODE);
    c.restart();
    let disk = c.sim.node(NODE).disk();
    for (key, bytes_max) in [(300, 28 << 10), (302, 8 << 10), (303, 24 << 10), (303, 0)] {
        let before = disk.bytes_read();
        assert_eq!(key_of(&c.record(key.into()).unwrap().unwrap()), key);
        // The search may need two more pages of the footer.
        let pages = if key == 302 { 24 << 10 } else { 0 };
        assert!(disk.bytes_read() - before <= bytes_max + pages, "key {key}");
    }
    (0..600).for_each(|key| assert_eq!(key_of(&c.record(key.into()).unwrap().unwrap()), key));
    assert!(matches!(c.record(600), Err(LogError::OffsetOutOfRange { .. })));
}

#[test]
fn deletes_free_a_full_disk() {
    let config = LogConfig {
        disk_reserve_bytes: 2 << 20,
        maintain_every: Duration::from_millis(100),
        ..log_config()
    };
    let mut c = Collection::new(
        1,
        config,
        GroupConfig { history_ms: Some(HISTORY_MS_DEFAULT), ..group_config() },
    );
    c.write(0..4000, VALUE);
    c.age(1);
    let disk = c.sim.node(NODE).disk();
    let used: u64 = disk.files().iter().map(|(_, len)| len).sum();
    disk.set_quota(Some(used + (900 << 10)));
    c.age(1);
    assert!(c.log.admit_with(100, DiskUse::Reserve).unwrap_err().is_disk_full());
    disk.set_quota(Some(used + (1900 << 10)));
    c.age(1);
    assert!(c.log.admit(100).unwrap_err().is_disk_full());
    // These commits fill the existing journal files several times.
    for first in (0..4000).step_by(10) {
        let deletes: Vec<_> = (first..first + 10).map(|key| (key, None)).collect();
        c.append(&deletes, DiskUse::Reserve).unwrap();
    }
    c.age(4);
    c.write([0], VALUE);
    c.check_replay();
}

#[test]
fn collection_refuses_retention() {
    let mut c = collection();
    c.write(0..10, VALUE);
    for refused in [
        c.log.alter_group(GROUP, GroupConfig::default()),
        c.log.create_group(GroupId(1), GroupConfig { delete: true, ..group_config() }),
    ] {
        assert!(matches!(refused, Err(LogError::Config { .. })), "{refused:?}");
    }
}
