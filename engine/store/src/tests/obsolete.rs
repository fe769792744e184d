//! Deleted and replaced versions leave the disk without further writes, and not too early.

use super::*;
use crate::{MEMORY_BYTES_MIN, StoreError};

const KEYS: u64 = 3000;
/// The time after the first version of each key.
const INSERTED: Time = Time(1);

fn config(history_s: Option<u64>) -> StoreConfig {
    let history = history_s.map(Duration::from_secs);
    let flush_after = Duration::from_secs(1);
    StoreConfig { history, flush_after, ..StoreConfig::with_memory(MEMORY_BYTES_MIN) }
}

/// Inserts keys, and replaces all but one with `value` at a time after the horizon.
async fn insert_and_replace(store: &Store, value: Option<&[u8]>) -> Result<Incarnation> {
    let (shard, mut rng) = (store.create(b"a")?, ScheduleRng::new(1));
    let mut batch = Batch::new(shard);
    for key in 0..=KEYS {
        batch.put(TREE, &key.to_be_bytes(), INSERTED, &random_bytes(&mut rng, 100))?;
    }
    for key in (0..KEYS).map(u64::to_be_bytes) {
        match value {
            Some(value) => batch.put(TREE, &key, Time(2), value)?,
            None => batch.delete(TREE, &key, Time(2))?,
        }
    }
    store.write(&batch, Progress::default())?;
    store.flush().await.map(|()| shard)
}

async fn rows_at(store: &Store, shard: Incarnation, at: Time) -> Result<u64> {
    Ok(scan_all(store, Scan { at, ..Scan::all(shard, TREE) }).await?.len() as u64)
}

#[test]
fn deleted_keys_leave_the_disk_after_the_history() {
    simulate(async |node| {
        let store = node.open(config(Some(150))).await?;
        let (shard, quiet) = (insert_and_replace(&store, None).await?, store.create(b"b")?);
        let mut batch = Batch::new(quiet);
        batch.put(TREE, b"key", Time(5), b"value")?;
        store.write(&batch, Progress::default())?;
        node.idle().await;
        assert_eq!(rows_at(&store, shard, INSERTED).await?, KEYS + 1);

        node.idle().await;
        assert_eq!(
            (store.stats().disk_bytes, rows_at(&store, shard, Time(2)).await?),
            (2 * 4096, 1)
        );
        assert!(matches!(rows_at(&store, shard, INSERTED).await, Err(StoreError::TooOld { .. })));
        assert_eq!(store.incarnation(quiet)?.progress.horizon, Time::ZERO);
        Ok(())
    });
}

#[test]
fn replaced_versions_leave_the_disk_when_the_owner_raises_the_horizon() {
    simulate(async |node| {
        let store = node.open(config(None)).await?;
        let shard = insert_and_replace(&store, Some(b"")).await?;
        node.idle().await;
        let before = store.stats();
        store.write(&Batch::new(shard), Progress { horizon: Time(2), ..Progress::default() })?;
        node.idle().await;
        assert!(before.compactions == 0 && store.stats().disk_bytes < before.disk_bytes / 4);
        Ok(())
    });
}

#[test]
fn snapshot_keeps_deleted_keys_until_it_is_dropped() {
    simulate(async |node| {
        let store = node.open(config(Some(10))).await?;
        let shard = insert_and_replace(&store, None).await?;
        let snapshot = store.snapshot(shard, INSERTED)?;
        node.idle().await;
        assert_eq!(rows_at(&store, shard, INSERTED).await?, KEYS + 1);
        assert!(store.stats().compactions <= 1, "{:?}", store.stats());

        drop(snapshot);
        node.idle().await;
        assert_eq!(store.stats().disk_bytes, 4096);
        Ok(())
    });
}

#[test]
fn deleted_keys_leave_the_disk_after_a_restart() {
    simulate(async |node| {
        let store = node.open(config(None)).await?;
        insert_and_replace(&store, None).await?;
        node.idle().await;
        store.close().await;
        let store = node.open(config(Some(10))).await?;
        node.idle().await;
        assert_eq!((store.stats().disk_bytes, store.stats().compactions), (4096, 2));
        Ok(())
    });
}
