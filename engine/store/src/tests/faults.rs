//! A full disk, and damage.

use super::*;
use crate::{StoreError, frame::FILE_HEADER_BYTES, inspect};
use millpond_runtime::rt::timeout;
use std::path::Path;

const MANIFEST: &str = "/store/manifest";

/// Leaves a closed store with one table.
async fn create_store(node: &Node) -> Result<Incarnation> {
    let store = node.open(StoreConfig::tiny()).await?;
    let shard = store.create(b"a")?;
    write_all(&store, shard, (0..20).map(|n| 100 * n), Some(b"value")).await?;
    store.flush().await?;
    store.close().await;
    Ok(shard)
}

fn assert_damage<T>(result: Result<T>, file: &Path, position: u64) {
    let message = result.map(drop).expect_err("damage is found").to_string();
    let expected = format!("{} is damaged at byte {position}:", file.display());
    assert!(message.starts_with(&expected), "{message}");
}

#[test]
fn writes_wait_on_a_full_disk_and_resume() {
    for quota in [0, 8 << 10, 16 << 10, 24 << 10, 160 << 10] {
        simulate(async move |node| {
            node.disk.set_quota(Some(quota));
            let store = node.open(StoreConfig::tiny()).await?;
            let shard = store.create(b"a")?;
            let mut writes = Box::pin(write_all(&store, shard, scattered(500), Some(&[7; 200])));
            assert!(timeout(&node.rt, Duration::from_secs(20), &mut writes).await.is_err());
            assert!(store.stats().retries > 0 && contains(&store, shard, 0).await?);

            node.disk.set_quota(None);
            writes.await?;
            node.idle().await;
            store.close().await;
            assert_eq!(node.tables().len() as u64, store.stats().tables);
            let store = node.open(StoreConfig::tiny()).await?;
            assert_eq!(scan_all(&store, Scan::all(shard, TREE)).await?.len(), 500);
            Ok(())
        });
    }
}

#[test]
fn damaged_table_is_reported_and_a_reset_removes_it() {
    for is_found_by_compaction in [false, true] {
        simulate(async move |node| {
            let shard = create_store(&node).await?;
            let (table, position) = (&node.tables()[0], FILE_HEADER_BYTES as u64);
            node.disk.flip(table, position + 30, 1).expect("the table exists");
            let store = node.open(StoreConfig::tiny()).await?;
            let result = match is_found_by_compaction {
                true => write_all(&store, shard, scattered(2000), Some(b"value")).await,
                false => contains(&store, shard, 0).await.map(drop),
            };
            assert_damage(result, table, position);
            assert_damage::<()>(Err(store.damaged().await), table, position);

            store.reset();
            let stale = contains(&store, shard, 0).await;
            assert!(matches!(stale, Err(StoreError::UnknownIncarnation { .. })));
            let rebuilt = store.create(b"a")?;
            write_all(&store, rebuilt, 1..1000, Some(b"value")).await?;
            node.idle().await;
            assert_eq!(scan_all(&store, Scan::all(rebuilt, TREE)).await?.len(), 999);
            assert!(!node.tables().contains(table));
            Ok(())
        });
    }
}

#[test]
fn verification_finds_damage_behind_the_cache() {
    simulate(async |node| {
        let shard = create_store(&node).await?;
        let store = node.open(StoreConfig::tiny()).await?;
        store.verify(&async |_| ()).await?;
        assert!(contains(&store, shard, 0).await?);
        let (table, position) = (&node.tables()[0], FILE_HEADER_BYTES as u64);
        node.disk.flip(table, position + 30, 1).expect("the table exists");
        assert!(contains(&store, shard, 0).await?, "the block is cached");
        assert_damage(store.verify(&async |_| ()).await, table, position);
        assert_damage::<()>(Err(store.damaged().await), table, position);
        Ok(())
    });
}

#[test]
fn damage_in_the_last_edit_is_not_taken_for_a_torn_write() {
    simulate(async |node| {
        create_store(&node).await?;
        let (path, position) = (Path::new(MANIFEST), 3 * 4096);
        node.disk.flip(path, position + 20, 1).expect("the manifest exists");
        assert_damage(node.open(StoreConfig::tiny()).await, path, position);
        let bytes = node.disk.read(path, 0, 1 << 20).expect("the manifest exists");
        let text = inspect::describe("manifest", &bytes, false);
        assert_eq!(text.as_deref(), Some("DAMAGED at byte 12288: checksum mismatch\n"));

        Store::destroy(&node.rt, DIR.as_ref()).await?;
        assert_eq!(node.open(StoreConfig::tiny()).await?.incarnations(), []);
        Ok(())
    });
}

#[test]
fn missing_file_is_damage() {
    for path in [MANIFEST, "/store/000000000000.tbl"].map(Path::new) {
        simulate(async move |node| {
            create_store(&node).await?;
            node.disk.lose_name(path).expect("the file exists");
            assert_damage(node.open(StoreConfig::tiny()).await, path, 0);
            Ok(())
        });
    }
}

#[test]
fn unknown_version_is_refused_and_is_not_damage() {
    simulate(async |node| {
        create_store(&node).await?;
        let old = node.disk.read(MANIFEST.as_ref(), 0, FILE_HEADER_BYTES).expect("it exists");
        let mut new = old[..16].to_vec();
        new[4] = 2;
        new.extend(crc32fast::hash(&new).to_le_bytes());
        for (position, (old, new)) in (0..).zip(old.iter().zip(new)) {
            node.disk.flip(MANIFEST.as_ref(), position, old ^ new).expect("it exists");
        }
        let error = node.open(StoreConfig::tiny()).await.expect_err("the version is unknown");
        assert!(matches!(error, StoreError::UnknownVersion { found: 2, .. }), "{error}");
        Ok(())
    });
}
