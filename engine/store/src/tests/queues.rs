//! Queues keep their speed: scans skip the dead keys that earlier scans have read.
//!
//! `QUEUE_JOBS` sets the number of jobs that pass through each queue.

use super::*;
use crate::{Direction, MEMORY_BYTES_MIN};
use futures_lite::future::{poll_once, zip};
use std::{collections::BTreeSet, pin::pin};

/// Jobs that wait in a queue.
const BACKLOG: u64 = 20;

/// An index of jobs. It keeps all history, so compaction removes nothing.
struct Queue {
    store: Store,
    shard: Incarnation,
    time: Time,
}

impl Queue {
    async fn open(node: &Node, cache_bytes: usize) -> Result<Self> {
        let config = StoreConfig::with_memory(MEMORY_BYTES_MIN);
        let store =
            node.open(StoreConfig { memtable_bytes: 256 << 10, cache_bytes, ..config }).await?;
        Ok(Self { shard: store.create(b"jobs")?, store, time: Time::ZERO })
    }

    async fn write(&mut self, key: u64, value: Option<&[u8]>) -> Result<()> {
        self.time.0 += 1;
        let mut batch = Batch::new(self.shard);
        match value {
            Some(value) => batch.put(TREE, &key.to_be_bytes(), self.time, value)?,
            None => batch.delete(TREE, &key.to_be_bytes(), self.time)?,
        }
        self.store.ready().await?;
        self.store.write(&batch, Progress::default())
    }

    async fn pass_through(&mut self, keys: impl IntoIterator<Item = u64>) -> Result<()> {
        for key in keys {
            self.write(key, Some(b"job")).await?;
            self.write(key, None).await?;
        }
        Ok(())
    }

    /// Returns the first job, and the number of entries that were read to find it.
    async fn first(&self, direction: Direction, at: Time) -> Result<(Option<u64>, u64)> {
        let mut scan = Scan { direction, at, rows_max: 1, ..Scan::all(self.shard, TREE) };
        let before = self.store.stats().scanned_entries;
        loop {
            let page = self.store.scan(&scan).await?;
            let number = |row: &Row| u64::from_be_bytes(row.key[..].try_into().expect("8 bytes"));
            match (page.rows.first().map(number), page.resume) {
                (None, Some(key)) => scan.resume_after(key),
                (job, _) => return Ok((job, self.store.stats().scanned_entries - before)),
            }
        }
    }
}

/// Passes jobs through a queue, and compares the last thousand claims with the first ten.
fn check_claims(direction: Direction, key_of: fn(u64) -> u64) {
    let jobs = std::env::var("QUEUE_JOBS").map_or(10_000, |text| text.parse().expect("a number"));
    simulate(async move |node| {
        let mut queue = Queue::open(&node, 1 << 20).await?;
        let (mut waiting, mut costs) = (BTreeSet::new(), Vec::new());
        for job in 0..BACKLOG + jobs {
            queue.write(key_of(job), Some(b"job")).await?;
            waiting.insert(key_of(job));
            if job >= BACKLOG {
                let (claimed, entries) = queue.first(direction, queue.time).await?;
                let is_forward = direction == Direction::Forward;
                let expected = if is_forward { waiting.pop_first() } else { waiting.pop_last() };
                assert_eq!(claimed, expected);
                queue.write(claimed.expect("a job waits"), None).await?;
                costs.push(entries);
            }
        }
        let mean = |costs: &[u64]| costs.iter().sum::<u64>() as f64 / costs.len() as f64;
        let (new, old) = (mean(&costs[..10]), mean(&costs[costs.len() - 1000..]));
        let most = costs.iter().max();
        println!("entries per claim: {new} at first, {old} after {jobs} jobs, at most {most:?}");
        assert!(old <= 2.0 * new && queue.store.stats().flushes > 0);
        Ok(())
    });
}

#[test]
fn claim_of_the_oldest_job_reads_no_more_than_in_a_new_queue() {
    check_claims(Direction::Forward, |job| job);
    check_claims(Direction::Reverse, |job| u64::MAX - job);
}

#[test]
fn claim_of_the_newest_job_reads_no_more_than_in_a_new_queue() {
    check_claims(Direction::Reverse, |job| job);
}

#[test]
fn claim_by_a_random_priority_reads_no_more_than_in_a_new_queue() {
    check_claims(Direction::Forward, |job| job.wrapping_mul(0x9e37_79b9_7f4a_7c15));
}

#[test]
fn dead_keys_of_several_pages_are_read_once() {
    simulate(async |node| {
        let mut queue = Queue::open(&node, 1 << 20).await?;
        queue.pass_through(0..10_000).await?;
        assert_eq!(queue.first(Direction::Forward, Time::LATEST).await?, (None, 20_000));
        for direction in [Direction::Forward, Direction::Reverse] {
            assert_eq!(queue.first(direction, Time::LATEST).await?, (None, 0));
        }
        Ok(())
    });
}

#[test]
fn read_at_an_earlier_time_skips_the_older_jobs() {
    simulate(async |node| {
        let mut queue = Queue::open(&node, 1 << 20).await?;
        for job in 0..5000 {
            queue.pass_through([job]).await?;
            queue.first(Direction::Forward, Time::LATEST).await?;
        }
        for lag in [1, 10, 100] {
            let job = 5000 - lag;
            let (found, entries) = queue.first(Direction::Forward, Time(2 * job + 1)).await?;
            assert!(found == Some(job) && entries <= 20 * lag, "{found:?} after {entries}");
        }
        Ok(())
    });
}

#[test]
fn put_during_a_scan_is_not_remembered_as_empty() {
    simulate(async |node| {
        let mut queue = Queue::open(&node, 0).await?;
        queue.pass_through(0..100).await?;
        queue.store.flush().await?;
        let (store, scan) = (queue.store.clone(), Scan::all(queue.shard, TREE));
        let mut page = pin!(store.scan(&scan));
        assert!(poll_once(&mut page).await.is_none(), "the scan waits for the disk");
        let (written, page) = zip(queue.write(50, Some(b"job")), page).await;
        assert_eq!((written?, page?.rows), ((), Vec::new()));
        assert_eq!(queue.first(Direction::Forward, Time::LATEST).await?, (Some(50), 3));
        Ok(())
    });
}

#[test]
fn reverse_scan_at_an_earlier_time_does_not_hide_a_key_with_many_versions() {
    simulate(async |node| {
        let mut queue = Queue::open(&node, 0).await?;
        queue.pass_through([1, 2, 3].repeat(10)).await?;
        let earlier = queue.time;
        queue.write(2, Some(b"job")).await?;
        assert_eq!(queue.first(Direction::Reverse, earlier).await?.0, None);
        assert_eq!(queue.first(Direction::Reverse, Time::LATEST).await?.0, Some(2));
        Ok(())
    });
}

#[test]
fn empty_ranges_stay_within_their_memory() {
    simulate(async |node| {
        let mut queue = Queue::open(&node, 0).await?;
        queue.pass_through(0..2000).await?;
        queue.first(Direction::Forward, Time::LATEST).await?;
        for key in 0..1000 {
            queue.write(2 * key, Some(b"job")).await?;
        }
        queue.store.flush().await?;
        assert_eq!(scan_all(&queue.store, Scan::all(queue.shard, TREE)).await?.len(), 1000);
        assert!(queue.store.stats().memory_bytes < 20 << 10, "{:?}", queue.store.stats());
        Ok(())
    });
}
