//! Bulk appends stay in the journal while the disk is busy, and are flushed later.

use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_log::{
    Appended, Entry, EntryKind, GroupConfig, Log, LogConfig, LogError, LogStats, Members,
    ReadLimits, Recovered,
};
use millpond_runtime::{GroupId, Index, NodeId, Offset, Rt, Runtime, Term, sim::Sim};
use std::{ops::Range, path::PathBuf, time::Duration};

const NODE: NodeId = NodeId(1);
const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];
const FILE_BYTES: u64 = 1 << 20;
const VALUE_BYTES: usize = 30_000;
/// Timestamp of each group's first record; the next ones follow at intervals of 1 ms.
const FIRST_MS: i64 = 1_700_000_000_000;
/// Records per group that fill about 35 journal files.
const RECORDS: u64 = 400;

fn config() -> LogConfig {
    LogConfig {
        journal_file_bytes: FILE_BYTES,
        journal_files_max: 6,
        commit_bytes_max: 256 << 10,
        unsynced_bytes_max: 256 << 10,
        tail_bytes_max: 2 << 20,
        flush_threshold_bytes: 128 << 10,
        flush_run_bytes_max: 128 << 10,
        disk_reserve_bytes: 0,
        maintain_every: Duration::from_millis(50),
        ..LogConfig::default()
    }
}

/// Returns the batch with the one record at `offset`.
fn batch(group: GroupId, offset: u64) -> BytesMut {
    let mut builder = Builder::new(Compression::None, VALUE_BYTES + 100);
    let value = format!("{:05}{offset:05}", group.0).repeat(VALUE_BYTES / 10);
    builder.append(FIRST_MS + offset as i64, None, Some(value.as_bytes()), NO_HEADERS);
    let mut batch = builder.build(None).unwrap();
    millpond_batch::stamp(&mut batch, offset, 1);
    batch
}

fn first_entry(group: GroupId) -> Entry {
    Entry {
        index: Index(1),
        term: Term(1),
        kind: EntryKind::Batch,
        base_offset: Offset(0),
        payload: batch(group, 0).freeze(),
    }
}

struct Node {
    sim: Sim,
    log: Log,
}

impl Node {
    /// Starts a log with [`GROUPS`] on a disk that is slow enough to be busy after a few commits.
    fn new(config: LogConfig, topic: &GroupConfig) -> Self {
        Self::with_seed(1, config, topic)
    }

    fn with_seed(seed: u64, config: LogConfig, topic: &GroupConfig) -> Self {
        let sim = Sim::new(seed);
        sim.node(NODE).disk().slow_down(20);
        let (log, _) = open(&sim, config).unwrap();
        GROUPS.into_iter().for_each(|group| _ = log.create_group(group, topic.clone()).unwrap());
        Self { sim, log }
    }

    fn run<T: 'static>(&self, task: impl AsyncFnOnce(Log, Runtime) -> T + 'static) -> T {
        let log = self.log.clone();
        self.sim.block_on(NODE, |rt| async move { task(log, rt).await }).unwrap()
    }

    /// Appends to all groups as fast as the log accepts. Returns the most files that were retained.
    fn burst(&self, offsets: Range<u64>) -> u64 {
        self.run(async |log, rt| {
            let (mut last, mut retained) = (log.synced_lsn(), 0);
            for (offset, group) in offsets.flat_map(|offset| GROUPS.map(|group| (offset, group))) {
                log.wait_for_capacity().await;
                let batch = batch(group, offset);
                let header = millpond_batch::check(&batch).unwrap();
                match log.append(group, batch, &header, rt.wall_ms()).unwrap() {
                    Appended::New { lsn, .. } | Appended::Duplicate { lsn, .. } => last = lsn,
                }
                let stats = log.stats();
                assert!(stats.tail_unflushed_bytes <= config().tail_bytes_max as u64);
                retained = retained.max(stats.files_retained);
            }
            log.synced(last).await.unwrap();
            retained
        })
    }

    /// Cuts the power and recovers.
    fn restart(&mut self, config: LogConfig) -> Result<Recovered, LogError> {
        self.sim.crash(NODE);
        self.sim.restart(NODE);
        let (log, recovered) = open(&self.sim, config)?;
        self.log = log;
        Ok(recovered)
    }

    /// Reads a group from `offsets.start` to its end, which must be `offsets.end`.
    fn check(&self, group: GroupId, offsets: Range<u64>) -> Result<(), LogError> {
        assert_eq!(self.log.state(group).unwrap().high_watermark.0, offsets.end);
        self.run(async move |log, _| {
            let limits = ReadLimits { bytes_max: 100_000, end: Offset(u64::MAX) };
            let mut next = offsets.start;
            while next < offsets.end {
                for read in log.read(group, Offset(next), limits).await?.batches {
                    assert!(read == batch(group, next), "group {group} at offset {next}");
                    next += 1;
                }
            }
            log.check();
            Ok(())
        })
    }

    fn check_all(&self, offsets: Range<u64>) {
        GROUPS.into_iter().for_each(|group| self.check(group, offsets.clone()).unwrap());
    }

    /// Runs until `is_done` accepts the counters.
    fn run_until(&self, is_done: impl Fn(&LogStats) -> bool) {
        let ran = self.sim.run_until(|| is_done(&self.log.stats()), Duration::from_secs(120));
        ran.unwrap_or_else(|stopped| panic!("{stopped}: {:?}", self.log.stats()));
    }

    /// Returns the journal files that have an index.
    fn retained(&self) -> Vec<PathBuf> {
        let files = self.sim.node(NODE).disk().files().into_iter();
        files
            .filter(|(path, len)| path.extension().is_some_and(|e| e == "jnl") && *len > FILE_BYTES)
            .map(|(path, _)| path)
            .collect()
    }
}

fn open(sim: &Sim, config: LogConfig) -> Result<(Log, Recovered), LogError> {
    sim.block_on(NODE, |rt| Log::open(rt, PathBuf::from("/data/core-00"), config)).unwrap()
}

fn forever() -> GroupConfig {
    GroupConfig { retention_ms: None, ..GroupConfig::default() }
}

#[test]
fn a_burst_is_written_once_and_flushed_compressed_afterwards() {
    let node = Node::new(config(), &forever());
    node.burst(0..RECORDS);
    let stats = node.log.stats();
    assert!(stats.bytes_flushed < stats.bytes_appended / 10, "{stats:?}");
    assert!(stats.files_unfilled > stats.files_made * 3 / 4, "{stats:?}");
    node.check_all(0..RECORDS);
    assert!(node.log.stats().reads_journal > 0);
    node.run_until(|stats| stats.files_retained == 0 && stats.backlog_bytes < 512 << 10);
    let bytes: u64 = GROUPS.iter().map(|group| node.log.state(*group).unwrap().bytes).sum();
    assert!(bytes < stats.bytes_appended / 10, "{bytes} bytes of segments");
    node.check_all(0..RECORDS);
}

#[test]
fn recovery_reads_only_the_indexes_of_retained_files() {
    let mut node = Node::new(config(), &forever());
    node.burst(0..RECORDS);
    let before = node.sim.node(NODE).disk().bytes_read();
    let recovered = node.restart(config()).unwrap();
    let read = node.sim.node(NODE).disk().bytes_read() - before;
    assert!(recovered.files_retained > 20 && read < 12 * FILE_BYTES, "{read} bytes; {recovered:?}");
    assert!(node.log.stats().tail_unflushed_bytes <= config().tail_bytes_max as u64 * 3 / 4);
    let found = node.run(async |log, _| log.offset_for_time(GROUPS[1], FIRST_MS + 300).await);
    assert_eq!(found.unwrap(), Some((Offset(300), FIRST_MS + 300)));
    node.check_all(0..RECORDS);
    node.burst(RECORDS..RECORDS + 50);
    node.check_all(0..RECORDS + 50);
}

#[test]
fn appends_continue_at_the_limit_of_the_backlog() {
    for files_max in [0, 8] {
        let config = LogConfig { backlog_bytes_max: files_max * FILE_BYTES, ..config() };
        let node = Node::new(config, &forever());
        let retained = node.burst(0..2 * RECORDS);
        assert!((files_max * 3 / 4..=files_max * 3 / 2).contains(&retained), "{retained} files");
        node.check_all(0..2 * RECORDS);
    }
}

#[test]
fn entries_that_retention_removes_are_not_flushed() {
    let by_size =
        GroupConfig { retention_bytes: Some(2 << 20), segment_bytes: 1 << 20, ..forever() };
    let by_age = GroupConfig { retention_ms: Some(500), ..forever() };
    for topic in [by_size, by_age] {
        let node = Node::new(config(), &topic);
        let retained = node.burst(0..3 * RECORDS);
        let (stats, state) = (node.log.stats(), node.log.state(GROUPS[0]).unwrap());
        assert!(stats.bytes_flushed < stats.bytes_appended / 20, "{stats:?}");
        assert!(retained < 35 && state.start_offset.0 > 2 * RECORDS, "{retained} files, {state:?}");
        assert!(state.bytes >= topic.retention_bytes.unwrap_or(0), "{state:?}");
    }
}

#[test]
fn small_batches_are_flushed_beside_a_burst() {
    let node = Node::new(config(), &forever());
    let small = GroupId(9);
    node.log.create_group(small, forever()).unwrap();
    for round in 0..20 {
        let mut builder = Builder::new(Compression::None, 100);
        builder.append(FIRST_MS, None, Some(b"small"), NO_HEADERS);
        let batch = builder.build(None).unwrap();
        let header = millpond_batch::check(&batch).unwrap();
        node.log.append(small, batch, &header, FIRST_MS).unwrap();
        node.burst(20 * round..20 * (round + 1));
    }
    let files = node.sim.node(NODE).disk().files();
    assert!(files.iter().any(|(path, _)| path.to_string_lossy().contains("9/")), "{files:?}");
    assert!(node.log.stats().files_retained > 20);
}

#[test]
fn a_corrupt_entry_blocks_only_its_group_until_it_is_trimmed() {
    let node = Node::new(config(), &forever());
    node.burst(0..RECORDS);
    let file = node.retained().swap_remove(10);
    node.sim.node(NODE).disk().flip(&file, 20_000, 1).unwrap();
    let failed: Vec<_> =
        GROUPS.into_iter().filter_map(|g| Some((g, node.check(g, 0..RECORDS).err()?))).collect();
    let [(group, LogError::Corrupt { file: named, position: 19_968, .. })] = &failed[..] else {
        panic!("{failed:?}")
    };
    assert_eq!(*named, file);
    let bad = *group;
    let (last_good, error) = node.run(async move |log, _| {
        let (mut next, limits) =
            (Offset(0), ReadLimits { bytes_max: 1 << 20, end: Offset(RECORDS) });
        loop {
            match log.read(bad, next, limits).await {
                Ok(read) => next = read.next,
                Err(error) => return (next, error.to_string()),
            }
        }
    });
    assert!(error.contains(&format!("offsets {last_good} to")), "{last_good} were read: {error}");
    node.sim.run_for(Duration::from_secs(60)).unwrap();
    let append = |group| {
        let batch = batch(group, RECORDS);
        let header = millpond_batch::check(&batch).unwrap();
        node.log.append(group, batch, &header, FIRST_MS).is_ok()
    };
    assert_eq!(GROUPS.map(append), GROUPS.map(|other| other != *group));
    node.check(*group, RECORDS / 2..RECORDS).unwrap();
    node.log.trim(*group, Offset(RECORDS / 2)).unwrap();
    assert!(append(*group));
    node.run_until(|stats| stats.files_retained == 0);
    node.check_all(RECORDS / 2..RECORDS + 1);
}

#[test]
fn a_missing_retained_file_or_a_damaged_index_stops_recovery() {
    for is_missing in [true, false] {
        let mut node = Node::new(config(), &forever());
        node.burst(0..RECORDS);
        let (disk, file) = (node.sim.node(NODE).disk(), node.retained().swap_remove(10));
        if is_missing { disk.lose_name(&file) } else { disk.flip(&file, FILE_BYTES + 90, 1) }
            .unwrap();
        let error = node.restart(config()).unwrap_err();
        let LogError::Corrupt { file: named, .. } = &error else { panic!("{error}") };
        assert!(is_missing || *named == file, "{error}");
    }
}

/// Raft applies only the entries after the recovered commit index, so it would skip this change.
#[test]
fn an_index_does_not_commit_an_entry_before_its_members_are_durable() {
    let (replica, mut committed) = (GroupId(9), 0);
    for seed in 0..60 {
        let mut node = Node::with_seed(seed, config(), &forever());
        node.run(async move |log, _| {
            log.create_replica(replica, forever(), Bytes::new()).unwrap();
            log.append_entry(replica, first_entry(replica), FIRST_MS).unwrap();
            // The fourth live file makes the first one due.
            for offset in 0.. {
                log.wait_for_capacity().await;
                let batch = batch(GROUPS[0], offset);
                let header = millpond_batch::check(&batch).unwrap();
                log.append(GROUPS[0], batch, &header, FIRST_MS).unwrap();
                if log.stats().files_live == 4 {
                    break;
                }
            }
            log.set_members(replica, Members { index: Index(1), bytes: Bytes::new() }).unwrap();
            log.commit(replica, Index(1));
        });
        let disk = node.sim.node(NODE).disk();
        node.run_until(|stats| stats.files_indexed > 0 || stats.files_live < 4);
        committed += usize::from(disk.files().iter().any(|(_, len)| *len > FILE_BYTES));
        node.restart(config()).unwrap();
        let state = node.log.replica(replica).unwrap();
        assert!(state.members.index >= state.committed, "seed {seed}: {state:?}");
    }
    assert!(committed > 30, "only {committed} runs retained the file");
}

/// Raft records a commit index only with the next append, so the log has to record it.
#[test]
fn recovery_spills_the_last_entries_of_idle_replicas() {
    let mut node = Node::new(config(), &forever());
    let replicas = || (10..100).map(GroupId);
    node.run(async move |log, _| {
        for group in replicas() {
            log.wait_for_capacity().await;
            log.create_replica(group, forever(), Bytes::new()).unwrap();
            log.synced(log.append_entry(group, first_entry(group), FIRST_MS).unwrap())
                .await
                .unwrap();
            log.commit(group, Index(1));
        }
    });
    node.restart(config()).unwrap();
    let stats = node.log.stats();
    assert!(stats.tail_unflushed_bytes <= config().tail_bytes_max as u64 * 3 / 4, "{stats:?}");
    node.run(async move |log, _| {
        for group in replicas() {
            let read = log.read_entries(group, Index(1), 1).await.unwrap();
            assert_eq!(read, Some(vec![first_entry(group)]));
        }
    });
}
