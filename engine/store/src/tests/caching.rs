//! What the caches keep, by the reads that they save.

use super::*;

const VALUE: &[u8] = &[7; 1000];

/// Returns a flushed store with 2 MiB of cache and ten times as much data.
async fn large_store(node: &Node) -> Result<(Store, Incarnation)> {
    let store = node.open(StoreConfig::with_memory(8 << 20)).await?;
    let incarnation = store.create(b"")?;
    write_all(&store, incarnation, 0..20_000, Some(VALUE)).await?;
    store.flush().await?;
    node.idle().await;
    Ok((store, incarnation))
}

/// Returns the disk reads that getting these keys takes.
async fn reads_of(store: &Store, of: Incarnation, keys: impl Iterator<Item = u64>) -> Result<u64> {
    let before = store.stats().reads;
    for key in keys {
        assert!(contains(store, of, key).await?);
    }
    Ok(store.stats().reads - before)
}

#[test]
fn point_reads_keep_their_blocks_beside_a_long_scan() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        let hot = || (0..100).map(|n| 199 * n);
        for is_bulk in [true, false] {
            for _ in 0..3 {
                reads_of(&store, incarnation, hot()).await?;
            }
            assert_eq!(reads_of(&store, incarnation, hot()).await?, 0);
            let scan = Scan { is_bulk, ..Scan::all(incarnation, TREE) };
            assert_eq!(scan_all(&store, scan).await?.len(), 20_000);
            assert_eq!(reads_of(&store, incarnation, hot()).await? == 0, is_bulk);
        }
        Ok(())
    });
}

#[test]
fn shrinking_cache_first_gives_up_what_a_long_scan_has_added() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        let hot = || (0..100).map(|n| 199 * n);
        reads_of(&store, incarnation, hot()).await?;
        for _ in 0..5 {
            store.set_idle_memory(8 << 20);
            scan_all(&store, Scan { is_bulk: true, ..Scan::all(incarnation, TREE) }).await?;
            assert!(store.stats().memory_bytes > 4 << 20);
            (0..8).for_each(|_| store.set_idle_memory(0));
        }
        assert_eq!(reads_of(&store, incarnation, hot()).await?, 0);
        Ok(())
    });
}

#[test]
fn cache_borrows_half_of_the_idle_memory_and_returns_it() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        let memory = || store.stats().memory_bytes as usize;
        for _ in 0..3 {
            store.set_idle_memory((22 << 20) - memory());
            reads_of(&store, incarnation, 0..20_000).await?;
        }
        assert!((11 << 20..=12 << 20).contains(&memory()), "{}", memory());
        for _ in 0..8 {
            store.set_idle_memory(0);
        }
        assert!(memory() < 2200 << 10, "{}", memory());
        Ok(())
    });
}

#[test]
fn write_removes_only_the_kept_value_of_its_range() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        let rows_and_reads = async || {
            let before = store.stats().scanned_entries;
            let scan = Scan { rows_max: 100, ..Scan::all(incarnation, TREE) };
            let rows = scan_through_cache(&store, scan).await?.len();
            Result::<_>::Ok((rows, store.stats().scanned_entries - before))
        };
        assert_eq!(rows_and_reads().await?, (20_000, 20_000));
        assert_eq!(rows_and_reads().await?, (20_000, 0));
        write_all(&store, incarnation, [150], None).await?;
        assert_eq!(rows_and_reads().await?, (19_999, 101));
        store.flush().await?;
        node.idle().await;
        assert_eq!(rows_and_reads().await?, (19_999, 0));
        store.drop_incarnation(incarnation);
        assert_eq!(store.stats().derived_bytes, 0);
        Ok(())
    });
}

#[test]
fn kept_ranges_merge_when_their_rows_are_deleted() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        let scan = || Scan { rows_max: 100, ..Scan::all(incarnation, TREE) };
        scan_through_cache(&store, scan()).await?;
        let full_bytes = store.stats().derived_bytes;
        for first in (0..19_900).step_by(100) {
            write_all(&store, incarnation, first..first + 100, None).await?;
            scan_through_cache(&store, scan()).await?;
        }
        assert!(store.stats().derived_bytes < full_bytes / 10, "{:?}", store.stats());
        Ok(())
    });
}

#[test]
fn value_is_not_kept_if_its_range_was_written_after_the_page() {
    simulate(async |node| {
        let (store, incarnation) = large_store(&node).await?;
        for (key, is_kept) in [(9, false), (10, true)] {
            let scan = Scan { rows_max: 10, ..Scan::all(incarnation, TREE) };
            let page = store.scan_packed(&scan, &[255]).await?;
            write_all(&store, incarnation, [key], Some(VALUE)).await?;
            store.keep(&page, Rc::new(()), 0);
            assert_eq!(store.kept(incarnation, TREE, &[], Time::LATEST).is_some(), is_kept);
        }
        Ok(())
    });
}
