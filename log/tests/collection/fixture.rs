//! A collection on the simulated disk, with an index in memory as its store.

use bytes::BytesMut;
use millpond_batch::{Builder, Compression, DecompressLimits, Header, Record, records};
use millpond_log::{Appended, DiskUse, Floor, GroupConfig, Log, LogConfig, LogError, ReadLimits};
use millpond_runtime::{CoreId, GroupId, NodeId, Offset, Rt, sim::Sim};
use std::{collections::BTreeMap, time::Duration};

pub(super) const NODE: NodeId = NodeId(1);
pub(super) const GROUP: GroupId = GroupId(9);
pub(super) const HISTORY: Duration = Duration::from_secs(10);

/// A key with the size of its new value, or `None` to delete it.
pub(super) type Change = (u32, Option<usize>);

pub(super) fn log_config() -> LogConfig {
    LogConfig {
        journal_file_bytes: 256 << 10,
        commit_bytes_max: 64 << 10,
        unsynced_bytes_max: 64 << 10,
        tail_bytes_max: 256 << 10,
        flush_threshold_bytes: 16 << 10,
        compression_level: 0,
        disk_reserve_bytes: 0,
        history_min: HISTORY,
        ..LogConfig::default()
    }
}

pub(super) fn group_config() -> GroupConfig {
    GroupConfig { segment_bytes: 32 << 10, ..GroupConfig::collection(0) }
}

fn previous(record: &Record) -> Result<Option<Offset>, String> {
    let named = record.headers().next().ok_or("no header")?.value;
    Ok(named.map(|bytes| Offset(u64::from_le_bytes(bytes[..].try_into().unwrap()))))
}

pub(super) fn key_of(record: &Record) -> u32 {
    u32::from_le_bytes(record.key.as_deref().unwrap().try_into().unwrap())
}

pub(super) struct Collection {
    pub(super) sim: Sim,
    pub(super) log: Log,
    config: LogConfig,
    /// The offset of each existing document.
    pub(super) index: BTreeMap<u32, u64>,
}

fn open(sim: &Sim, config: &LogConfig) -> Log {
    sim.block_on(NODE, |rt| Log::open(rt, "/data/core-00".into(), config.clone()))
        .unwrap()
        .unwrap()
        .0
}

impl Collection {
    pub(super) fn new(seed: u64, config: LogConfig, group: GroupConfig) -> Self {
        let sim = Sim::new(seed);
        let log = open(&sim, &config);
        log.create_group(GROUP, group).unwrap();
        Self { sim, log, config, index: BTreeMap::new() }
    }

    pub(super) fn restart(&mut self) {
        self.sim.restart(NODE);
        self.log = open(&self.sim, &self.config);
    }

    pub(super) fn end(&self) -> u64 {
        self.log.end_of(GROUP).unwrap().1.0
    }

    /// Applies changes to the index and returns their batch.
    fn batch(&mut self, changes: &[Change], now_ms: i64) -> BytesMut {
        let mut builder = Builder::new(Compression::None, 4096);
        for (offset, &(key, len)) in (self.end()..).zip(changes) {
            let before = if len.is_some() {
                self.index.insert(key, offset)
            } else {
                self.index.remove(&key)
            };
            let (before, value) =
                (before.map(u64::to_le_bytes), len.map(|len| vec![key as u8; len]));
            let headers = [(&b"m"[..], before.as_ref().map(|bytes| &bytes[..]))];
            builder.append(now_ms, Some(&key.to_le_bytes()), value.as_deref(), &headers);
        }
        builder.build(None).unwrap()
    }

    /// Appends one batch and waits for its sync.
    pub(super) fn append(&mut self, changes: &[Change], disk: DiskUse) -> Result<(), LogError> {
        let now_ms = self.sim.node(NODE).rt(CoreId(0)).wall_ms();
        let batch = self.batch(changes, now_ms);
        let header = Header::parse(&batch).unwrap();
        // After a timeout, the append reports the cause.
        let _ = self.sim.run_until(|| self.log.has_capacity_for(disk), HISTORY);
        let (Appended::New { lsn, .. } | Appended::Duplicate { lsn, .. }) =
            self.log.append_with(GROUP, batch, &header, now_ms, disk)?;
        self.sim.run_until(|| self.log.synced_lsn() >= lsn, HISTORY).unwrap();
        Ok(())
    }

    /// Sets documents to values of `len` bytes, or deletes them.
    pub(super) fn write(&mut self, keys: impl IntoIterator<Item = u32>, len: Option<usize>) {
        let changes: Vec<Change> = keys.into_iter().map(|key| (key, len)).collect();
        changes.chunks(20).for_each(|batch| self.append(batch, DiskUse::Normal).unwrap());
    }

    pub(super) fn set_floor(&self, offset: u64) {
        self.log.set_floor(GROUP, Floor { offset: Offset(offset), installs: 0, previous });
    }

    /// Raises the floor to the log end, and waits for `histories` times the history.
    pub(super) fn age(&self, histories: u32) {
        self.set_floor(self.end());
        self.sim.run_for(HISTORY * histories).unwrap();
    }

    pub(super) fn record(&self, offset: u64) -> Result<Option<Record>, LogError> {
        let log = self.log.clone();
        self.sim
            .block_on(NODE, |_| async move { log.read_record(GROUP, Offset(offset)).await })
            .unwrap()
    }

    pub(super) fn has(&self, offset: u64) -> bool {
        self.record(offset).unwrap().is_some()
    }

    /// Asserts that a store rebuilt from the log equals the index. Returns the log's record count.
    pub(super) fn check_replay(&self) -> usize {
        let (mut rebuilt, mut count, mut from) = (BTreeMap::new(), 0, Offset(0));
        let limits = ReadLimits { bytes_max: 256 << 10, end: Offset(self.end()) };
        while from < limits.end {
            let log = self.log.clone();
            let read =
                self.sim.block_on(NODE, |_| async move { log.read(GROUP, from, limits).await });
            let read = read.unwrap().unwrap();
            let all =
                read.batches.iter().flat_map(|b| records(b, DecompressLimits::default()).unwrap());
            for record in all.map(Result::unwrap) {
                count += 1;
                match record.value {
                    Some(_) => rebuilt.insert(key_of(&record), record.offset),
                    None => rebuilt.remove(&key_of(&record)),
                };
            }
            from = read.next;
        }
        assert!(
            rebuilt == self.index,
            "{} documents, expected {}",
            rebuilt.len(),
            self.index.len()
        );
        count
    }
}
