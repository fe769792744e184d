//! Bounds on I/O, memory and work, checked by counts.

use super::*;
use crate::{
    Direction, Expiry, KEY_BYTES_MAX, MEMORY_BYTES_MIN, StoreError, StoreStats, VALUE_BYTES_MAX,
};
use futures_lite::future::poll_once;
use millpond_runtime::{Offset, sim::Stopped};

fn smallest() -> StoreConfig {
    StoreConfig::with_memory(MEMORY_BYTES_MIN)
}

#[test]
fn unused_store_has_no_files_or_tasks_and_idle_store_has_no_timers() -> Result<()> {
    let sim = Sim::new(1);
    let waiting_tasks = || match sim.run_until(|| false, Duration::from_secs(100)) {
        Err(Stopped::Deadlock { tasks, .. }) => tasks.len(),
        other => panic!("a timer is pending: {other:?}"),
    };
    let open = |rt| async move { Store::open(&rt, DIR.as_ref(), smallest()).await };
    let store = sim.block_on(NODE, open).expect("the store opens")?;
    assert_eq!((waiting_tasks(), store.stats()), (0, StoreStats::default()));
    assert_eq!(sim.node(NODE).disk().files(), []);

    store.create(b"a")?;
    assert_eq!((waiting_tasks(), store.stats().flushes), (3, 1));
    drop(store);
    assert_eq!(waiting_tasks(), 0);
    Ok(())
}

#[test]
fn writes_cause_no_sync_until_they_are_flushed_by_age() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let (shard, start) = (store.create(b"a")?, node.rt.mono());
        write_all(&store, shard, 0..100, Some(b"value")).await?;
        node.rt.sleep(Duration::from_secs(59)).await;
        assert_eq!((store.stats().syncs, store.incarnation(shard)?.flushed), (0, None));

        let flushed = store.flushed().await?;
        assert_eq!(flushed[0].flushed.as_ref().map(|progress| progress.time), Some(Time(100)));
        assert_eq!(Duration::from_nanos(node.rt.mono() - start).as_secs(), 60);
        Ok(())
    });
}

#[test]
fn filters_answer_for_new_keys_and_cached_gets_do_not_yield() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let shard = store.create(b"a")?;
        write_all(&store, shard, (0..5000).map(|n| 2 * n), Some(b"value")).await?;
        store.flush().await?;
        for key in 0..10_000 {
            let found = poll_once(contains(&store, shard, key)).await.expect("no yield")?;
            assert_eq!(found, key % 2 == 0);
        }
        assert!(store.stats().filter_skips > 4900, "{:?}", store.stats());
        Ok(())
    });
}

#[test]
fn memory_and_open_files_stay_bounded_as_the_store_grows() {
    simulate(async |node| {
        let config = StoreConfig { cache_bytes: 64 << 10, ..StoreConfig::tiny() };
        let store = node.open(config.clone()).await?;
        let shard = store.create(b"a")?;
        for key in scattered(2000) {
            write_all(&store, shard, [key], Some(&[7; 120])).await?;
            contains(&store, shard, key / 2).await?;
            let stats = store.stats();
            let memtables = 2 * (config.memtable_bytes + 512);
            assert!(stats.memory_bytes as usize <= config.cache_bytes + memtables, "{stats:?}");
            assert!(stats.open_tables as usize <= config.open_tables_max());
        }
        assert!(store.stats().tables > 100 && store.stats().write_stalls > 0);
        assert_eq!(scan_all(&store, Scan::all(shard, TREE)).await?.len(), 2000);
        Ok(())
    });
}

#[test]
fn manifest_edit_costs_what_changed_among_100_000_incarnations() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        for owner in scattered(100_000) {
            store.ready().await?;
            store.create(&owner.to_le_bytes())?;
        }
        store.flush().await?;
        let (shard, before) = (Incarnation(77_777), store.stats().bytes_written);
        store.write(&Batch::new(shard), Progress { applied: Offset(5), ..Progress::default() })?;
        store.flush().await?;
        assert_eq!(store.stats().bytes_written - before, 2 * 4096, "one edit and the mark");

        store.close().await;
        assert!(node.open(smallest()).await?.incarnations() == store.incarnations());
        Ok(())
    });
}

#[test]
fn page_ends_among_tombstones_and_compaction_removes_them() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let shard = store.create(b"a")?;
        write_all(&store, shard, 0..5001, Some(b"value")).await?;
        store.flush().await?;
        write_all(&store, shard, 0..5000, None).await?;
        let page = store.scan(&Scan::all(shard, TREE)).await?;
        assert!(page.rows.is_empty() && page.resume.is_some());
        assert_eq!(scan_all(&store, Scan::all(shard, TREE)).await?.len(), 1);

        node.idle().await;
        assert_eq!(store.stats().disk_bytes, 4096);
        Ok(())
    });
}

#[test]
fn reads_seek_over_the_versions_of_a_hot_key() {
    simulate(async |node| {
        let store = node.open(StoreConfig::tiny()).await?;
        let shard = store.create(b"a")?;
        let mut batch = Batch::new(shard);
        (1..5000).try_for_each(|time| batch.put(TREE, b"hot", Time(time), b"value"))?;
        store.write(&batch, Progress::default())?;
        store.flush().await?;
        for direction in [Direction::Forward, Direction::Reverse] {
            let scan = Scan { direction, at: Time(2500), ..Scan::all(shard, TREE) };
            assert_eq!(store.scan(&scan).await?.rows[0].time, Time(2500));
        }
        let stats = store.stats();
        assert!(stats.tables > 30 && stats.cache_hits + stats.cache_misses < 80, "{stats:?}");
        Ok(())
    });
}

#[test]
fn snapshot_keeps_its_version_and_no_other() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let shard = store.create(b"a")?;
        write_all(&store, shard, [0], Some(b"old")).await?;
        let snapshot = store.snapshot(shard, Time::LATEST)?;
        write_all(&store, shard, [0; 2000], Some(b"new")).await?;
        store.flush().await?;
        assert_eq!(store.stats().disk_bytes, 4096);

        let get = async |at| store.get(shard, TREE, &[0; 8], at).await;
        assert_eq!(get(snapshot.time()).await?.expect("it is kept").value, "old");
        assert!(matches!(get(Time(2)).await, Err(StoreError::TooOld { .. })));
        drop(snapshot);
        assert!(matches!(get(Time(1)).await, Err(StoreError::TooOld { .. })));
        Ok(())
    });
}

#[test]
fn expired_entries_leave_the_disk() {
    simulate(async |node| {
        let expiry = vec![Expiry { tree: TREE, after: 49 }];
        let store = node.open(StoreConfig { expiry, ..StoreConfig::tiny() }).await?;
        let shard = store.create(b"a")?;
        write_all(&store, shard, scattered(2000), Some(&[7; 50])).await?;
        node.idle().await;
        assert_eq!(scan_all(&store, Scan::all(shard, TREE)).await?.len(), 50);
        assert!(node.tables().len() < 12, "{:?}", store.stats());
        Ok(())
    });
}

#[test]
fn dropped_incarnation_is_deleted_gradually_and_without_reading_it() {
    simulate(async |node| {
        let store = node.open(StoreConfig { trash_step_bytes: 4096, ..smallest() }).await?;
        let (shard, value) = (store.create(b"a")?, random_bytes(&mut ScheduleRng::new(1), 200_000));
        write_all(&store, shard, [0], Some(&value)).await?;
        store.flush().await?;
        store.drop_incarnation(shard);
        node.rt.sleep(Duration::from_millis(500)).await;
        assert!((90_000..150_000).contains(&node.disk.files()[0].1));
        node.idle().await;
        assert_eq!((node.tables().len(), store.stats().reads), (0, 0));
        assert_eq!(store.stats().memory_bytes, 0);
        Ok(())
    });
}

#[test]
fn longest_keys_and_values_are_stored_and_longer_ones_refused() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let shard = store.create(b"a")?;
        let bytes = random_bytes(&mut ScheduleRng::new(1), VALUE_BYTES_MAX + 1);
        let key = |n: u64| &bytes[..KEY_BYTES_MAX - n as usize];
        let value = |n: u64| &bytes[..if n < 4 { VALUE_BYTES_MAX } else { 1 }];
        let mut batch = Batch::new(shard);
        assert!(batch.put(TREE, b"", Time(1), &bytes).is_err());
        assert!(batch.delete(TREE, &bytes[..=KEY_BYTES_MAX], Time(1)).is_err());
        scattered(40).try_for_each(|n| batch.put(TREE, key(n), Time(1), value(n)))?;
        store.write(&batch, Progress::default())?;
        store.flush().await?;
        store.close().await;

        let store = node.open(smallest()).await?;
        assert!(store.stats().memory_bytes < 4096, "the list of tables holds no long keys");
        let rows = scan_all(&store, Scan::all(shard, TREE)).await?;
        assert!(rows.iter().map(|row| &row.key[..]).eq((0..40).rev().map(key)));
        for n in 0..40 {
            let found = store.get(shard, TREE, key(n), Time::LATEST).await?;
            assert!(found.is_some_and(|version| version.value == value(n)));
        }
        Ok(())
    });
}

#[test]
fn lookups_of_a_batch_wait_for_the_disk_together() {
    let duration = |batch_len: usize| {
        simulate(async move |node| {
            let store = node.open(StoreConfig { cache_bytes: 0, ..smallest() }).await?;
            let shard = store.create(b"a")?;
            write_all(&store, shard, 0..100, Some(b"value")).await?;
            store.flush().await?;
            let keys: Vec<_> = (0..100).map(u64::to_be_bytes).collect();
            let keys: Vec<_> = keys.iter().map(|key| &key[..]).collect();
            let (mut found, start) = (Vec::new(), node.rt.mono());
            for batch in keys.chunks(batch_len) {
                found.extend(store.get_many(shard, TREE, batch, Time::LATEST).await?);
            }
            assert!(found.iter().flatten().map(|version| version.time.0).eq(1..=100));
            Ok(node.rt.mono() - start)
        })
    };
    assert!(duration(100) * 8 < duration(1));
}

#[test]
fn jumping_scan_reads_only_the_first_row_after_each_boundary() {
    simulate(async |node| {
        let store = node.open(smallest()).await?;
        let shard = store.create(b"a")?;
        write_all(&store, shard, 0..3000, Some(b"value")).await?;
        store.flush().await?;
        write_all(&store, shard, (0..30).map(|n| 100 * n), None).await?;
        for direction in [Direction::Forward, Direction::Reverse] {
            let scan = Scan { direction, rows_max: 3000, ..Scan::all(shard, TREE) };
            let all = store.scan(&scan).await?.rows;
            let jump = |key: &[u8]| {
                let next = all.iter().position(|row| row.key == key)? + 99;
                // In reverse, the scan continues before the boundary.
                let boundary = all.get(next - usize::from(direction == Direction::Reverse))?;
                Some(boundary.key.to_vec())
            };
            let before = store.stats().scanned_entries;
            let rows = store.scan_jumping(&scan, &jump).await?.rows;
            assert_eq!(rows, Vec::from_iter(all.iter().step_by(99).cloned()));
            assert!(store.stats().scanned_entries - before <= 3 * 30);
        }
        Ok(())
    });
}
