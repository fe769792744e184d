//! Simulates snapshots: one node takes them while trimming and compacting, and another installs
//! them with a power loss at any await point. Recovery yields the old replica or the new one, a
//! synced install is never lost, and readers see no intermediate state.
//!
//! One seed: `SEED=123 cargo test --workspace --test integration snapshot:: -- --nocapture`.
//! Many: `SEEDS=20000`.

use crate::support::run::with_backlog;
use crate::transactions;
use bytes::Bytes;
use millpond_batch::{Builder, Compression, Header, Producer};
use millpond_log::{
    Aborted, Entry, EntryKind, GroupConfig, HardState, Log, LogConfig, LogError, Manifest, Members,
    ReadLimits, Received, Snapshot,
};
use millpond_runtime::{
    GroupId, Index, NodeId, Offset, Rt, Runtime, SchedulingClass, Term,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

const SOURCE: NodeId = NodeId(1);
const TARGET: NodeId = NodeId(2);
const GROUP: GroupId = GroupId(9);
/// A second group on the target whose traffic rolls and recycles journal files.
const OTHER: GroupId = GroupId(10);
const LOG_DIR: &str = "/data/core-00";

fn config(sim: &Sim) -> LogConfig {
    let config = LogConfig {
        journal_file_bytes: 4096 * (24 + 8 * sim.below(4)),
        journal_files_max: 3 + sim.below(4) as usize,
        commit_bytes_max: 4096 * (2 + sim.below(4)) as usize,
        unsynced_bytes_max: 64 << 10,
        tail_bytes_max: 256 << 10,
        flush_threshold_bytes: (2 << 10) << sim.below(3),
        flush_run_bytes_max: (4 << 10) << sim.below(3),
        compression_level: sim.below(2) as i32,
        trash_step_bytes: 8 << 10,
        disk_reserve_bytes: 0,
        checkpoint_groups_max: 4096 * sim.below(2) as usize,
        mark_after: Duration::from_micros(500),
        maintain_every: Duration::from_millis(20),
        open_segments_max: 1 + sim.below(8) as usize,
        ..LogConfig::default()
    };
    if sim.below(2) == 0 {
        return config;
    }
    // The tail must hold the uncommitted entries.
    LogConfig { tail_bytes_max: config.tail_bytes_max, ..with_backlog(sim, config) }
}

/// The agreed log of all replicas so far.
#[derive(Default)]
struct ReferenceLog {
    entries: Vec<Entry>,
}

impl ReferenceLog {
    fn end(&self) -> Offset {
        self.entries.last().map_or(Offset(0), next_offset)
    }

    /// The next entry, of this term.
    fn grow(&mut self, term: u64, kind: EntryKind, fill: usize) -> Entry {
        let entry = entry(self.entries.len() as u64 + 1, self.end(), term, kind, fill);
        self.entries.push(entry.clone());
        entry
    }
}

fn next_offset(entry: &Entry) -> Offset {
    match entry.kind {
        EntryKind::Batch => Offset(Header::parse(&entry.payload).unwrap().next_offset()),
        EntryKind::Raft => entry.base_offset,
    }
}

fn entry(index: u64, base_offset: Offset, term: u64, kind: EntryKind, fill: usize) -> Entry {
    let of_transaction =
        transactions::batch(index, base_offset, term, fill).filter(|_| kind == EntryKind::Batch);
    let payload = match kind {
        EntryKind::Raft => Bytes::from(format!("leader of term {term}")),
        EntryKind::Batch if let Some(batch) = of_transaction => batch,
        EntryKind::Batch => {
            let mut builder = Builder::new(Compression::None, 256);
            let headers: [(&[u8], Option<&[u8]>); 0] = [];
            for n in 0..=fill % 3 {
                let key = [(index % 7) as u8, n as u8];
                builder.append(
                    1_700_000_000_000 + index as i64,
                    Some(&key),
                    Some(&vec![fill as u8; fill]),
                    &headers,
                );
            }
            // The producer's sequence equals the batch's offset.
            let producer =
                Producer { id: 1, epoch: 0, base_sequence: i32::try_from(base_offset.0).unwrap() };
            let mut bytes = builder.build(Some(producer)).unwrap();
            millpond_batch::stamp(&mut bytes, base_offset.0, term as i32);
            bytes.freeze()
        }
    };
    Entry { index: Index(index), term: Term(term), kind, base_offset, payload }
}

/// Everything that is retained up to `end`, as readers see it, by its offset.
async fn read(log: &Log, end: Offset) -> BTreeMap<u64, Bytes> {
    let (mut from, mut all) = (log.state(GROUP).unwrap().start_offset, BTreeMap::new());
    while from < end {
        let out = log
            .read(GROUP, from, ReadLimits { bytes_max: 8 << 10, end })
            .await
            .expect("what is retained can be read");
        all.extend(
            out.batches
                .into_iter()
                .map(|batch| (Header::parse(&batch).unwrap().base_offset, batch)),
        );
        from = out.next;
    }
    all
}

/// Appends an entry, waiting for capacity.
async fn put(rt: &Runtime, log: &Log, entry: Entry) -> Result<(), LogError> {
    loop {
        log.wait_for_capacity().await;
        match log.append_entry(GROUP, entry.clone(), 0) {
            Ok(_) => return Ok(()),
            Err(LogError::Full { .. }) => rt.sleep(Duration::from_millis(1)).await,
            Err(error) => return Err(error),
        }
    }
}

async fn persist_hard_state(rt: &Runtime, log: &Log, hard: HardState) -> Result<(), LogError> {
    loop {
        match log.set_hard_state(GROUP, hard) {
            Ok(lsn) => return log.synced(lsn).await,
            Err(LogError::Full { .. }) => rt.sleep(Duration::from_millis(1)).await,
            Err(error) => return Err(error),
        }
    }
}

/// A transferred snapshot, with the batches that were readable on the source.
struct Sent {
    manifest: Manifest,
    /// All entries up to its last.
    entries: Vec<Entry>,
    files: Vec<Vec<u8>>,
    seen: BTreeMap<u64, Bytes>,
    /// The source compacts.
    compacts: bool,
}

/// Appends, commits and trims on the source, then takes a snapshot and reads it during further
/// trims.
async fn advance_source(
    rt: Runtime,
    log: Log,
    reference: Rc<RefCell<ReferenceLog>>,
    piece: usize,
) -> Sent {
    let term = 1 + rt.rand() % 3 + reference.borrow().entries.last().map_or(0, |e| e.term.0);
    let initial = log.replica(GROUP).unwrap();
    persist_hard_state(
        &rt,
        &log,
        HardState { term: Term(term), vote: 1, commit: initial.committed },
    )
    .await
    .unwrap();
    for _ in 0..10 + rt.rand() % 100 {
        let kind = if rt.rand().is_multiple_of(5) { EntryKind::Raft } else { EntryKind::Batch };
        if !log.has_capacity() {
            // Only committing can free capacity.
            log.commit(GROUP, log.replica(GROUP).unwrap().last_index);
        }
        let new = reference.borrow_mut().grow(term, kind, rt.rand() as usize % 3_000);
        put(&rt, &log, new.clone()).await.unwrap();
        if rt.rand().is_multiple_of(3) {
            log.commit(GROUP, Index(new.index.0 - rt.rand() % 2));
            rt.sleep(Duration::from_micros(rt.rand() % 2_000)).await;
        }
    }
    let committed = Index(reference.borrow().entries.len() as u64);
    log.commit(GROUP, committed);
    log.set_members(
        GROUP,
        Members { index: committed, bytes: Bytes::from(format!("members of {committed}")) },
    )
    .unwrap();
    // Add entries that are never committed.
    let end = reference.borrow().end();
    let mut at = end;
    for n in 1..=rt.rand() % 6 {
        let new = entry(committed.0 + n, at, term, EntryKind::Batch, rt.rand() as usize % 900);
        at = next_offset(&new);
        put(&rt, &log, new).await.unwrap();
    }
    if rt.rand().is_multiple_of(2) {
        let start = log.state(GROUP).unwrap().start_offset;
        let _ = log.trim(GROUP, Offset(start.0 + rt.rand() % (end.0 - start.0 + 1)));
    }
    rt.sleep(Duration::from_millis(rt.rand() % 100)).await;
    let snapshot = loop {
        if let Some(taken) = log.take_snapshot(GROUP).await.unwrap() {
            break taken;
        }
        rt.sleep(Duration::from_millis(1)).await;
    };
    log.check();
    let Snapshot { manifest, .. } = &snapshot;
    assert_eq!((manifest.index, manifest.term, manifest.next_offset), (committed, Term(term), end));
    let seen = read(&log, end).await;
    // The snapshot keeps segments readable even if they are trimmed now.
    if rt.rand().is_multiple_of(2) {
        let _ = log.trim(GROUP, end);
    }
    let mut files = Vec::new();
    for (n, file) in manifest.files.iter().enumerate() {
        let mut bytes = Vec::new();
        loop {
            rt.sleep(Duration::from_micros(rt.rand() % 2_000)).await;
            match snapshot.read(n, bytes.len() as u64, piece).await.unwrap() {
                some if some.is_empty() => break,
                some => bytes.extend(some),
            }
        }
        assert_eq!(bytes.len() as u64, file.bytes);
        files.push(bytes);
    }
    // Replace the uncommitted entries, as a new leader would.
    let next = reference.borrow_mut().grow(term + 1, EntryKind::Raft, 0);
    persist_hard_state(&rt, &log, HardState { term: Term(term + 1), vote: 1, commit: committed })
        .await
        .unwrap();
    put(&rt, &log, next).await.unwrap();
    let manifest = Manifest::decode(snapshot.manifest_bytes()).expect("what was encoded");
    assert_eq!(&manifest, &snapshot.manifest);
    let entries = reference.borrow().entries[..manifest.index.0 as usize].to_vec();
    Sent { manifest, entries, files, seen, compacts: log.config(GROUP).unwrap().compact }
}

/// Expected state of the target.
#[derive(Default)]
struct Expected {
    /// Entries and hard state before the snapshot. Some entries diverge from the reference log.
    old: RefCell<(Vec<Entry>, HardState)>,
    /// Whether the install was reported as synced.
    installed: Cell<bool>,
    /// Highest high watermark seen in this incarnation.
    seen: Cell<Offset>,
    installs: Cell<u64>,
    found_old: Cell<u64>,
    done: Cell<bool>,
}

async fn receive(log: &Log, sent: &Sent, piece: usize) -> Result<Received, LogError> {
    let mut receiving = log.receive(GROUP, sent.manifest.clone()).await?;
    assert!(
        matches!(log.receive(GROUP, sent.manifest.clone()).await, Err(LogError::Full { .. })),
        "one at a time"
    );
    while let Some((file, position, left)) = receiving.wanted() {
        let at = position as usize;
        let bytes = &sent.files[file][at..at + piece.min(left as usize)];
        receiving.write(bytes).await?;
    }
    receiving.finish().await
}

/// Runs one incarnation of the target: checks the recovered state and installs the snapshot if
/// needed.
async fn run_target(
    rt: Runtime,
    log: Log,
    sent: Rc<Sent>,
    expected: Rc<Expected>,
    reference: Rc<RefCell<ReferenceLog>>,
    piece: usize,
) -> Result<(), LogError> {
    let m = &sent.manifest;
    let found = log.replica(GROUP).expect("the group was synced");
    let is_new = found.last_index >= m.index && found.committed >= m.index;
    assert!(is_new || !expected.installed.get(), "a synced install was lost");
    check_names(&rt).await;
    watch(&rt, &log, &sent, &expected);
    if !is_new {
        expected.found_old.set(expected.found_old.get() + 1);
        check_old(&log, &sent, &expected);
        let received = receive(&log, &sent, piece).await?;
        // Others append meanwhile.
        flood(&rt, &log).await;
        let mut ready = received.ready().await;
        let lsn = loop {
            match log.install(ready, Bytes::from_static(b"mine")) {
                Ok(lsn) => break lsn,
                Err(refused) => {
                    let (error, received) = *refused;
                    assert!(error.is_retryable(), "{error}");
                    rt.sleep(Duration::from_millis(1)).await;
                    ready = received.ready().await;
                }
            }
        };
        log.check();
        let (_, hard) = expected.old.borrow().clone();
        let now = log.replica(GROUP).unwrap();
        assert_eq!((now.last_index, now.committed, now.last_term), (m.index, m.index, m.term));
        let kept = if hard.term >= m.term { (hard.term, hard.vote) } else { (m.term, 0) };
        assert_eq!(
            (now.hard.term, now.hard.vote, now.hard.commit),
            (kept.0, kept.1, m.index),
            "the install lost the term or vote"
        );
        if rt.rand().is_multiple_of(4) {
            // Add another control frame after the install.
            let _ = log
                .set_members(GROUP, Members { index: m.index, bytes: Bytes::from_static(b"mine") });
        }
        log.synced(lsn).await?;
        expected.installed.set(true);
        expected.installs.set(expected.installs.get() + 1);
        assert_eq!(
            log.state(GROUP).unwrap().high_watermark,
            m.next_offset,
            "the whole snapshot is readable once synced"
        );
    }
    check_new(&log, &sent).await;
    // Continue replicating the leader's entries.
    let more: Vec<Entry> = reference
        .borrow()
        .entries
        .iter()
        .filter(|e| e.index > log.replica(GROUP).unwrap().last_index)
        .cloned()
        .collect();
    for entry in more {
        let hard = HardState {
            term: entry.term.max(log.replica(GROUP).unwrap().hard.term),
            vote: 0,
            ..log.replica(GROUP).unwrap().hard
        };
        if hard.term > log.replica(GROUP).unwrap().hard.term {
            persist_hard_state(&rt, &log, hard).await?;
        }
        put(&rt, &log, entry.clone()).await?;
        log.commit(GROUP, entry.index);
        let hard = HardState { commit: entry.index, ..log.replica(GROUP).unwrap().hard };
        persist_hard_state(&rt, &log, hard).await?;
        flood(&rt, &log).await;
    }
    log.check();
    check_new(&log, &sent).await;
    expected.done.set(true);
    Ok(())
}

/// Asserts that startup leaves at most one directory per group.
async fn check_names(rt: &Runtime) {
    let names = rt.list(Path::new(LOG_DIR).join("groups").as_path()).await.unwrap();
    for group in [GROUP, OTHER] {
        let of = |name: &&String| name.split('.').next() == Some(&group.0.to_string());
        assert!(names.iter().filter(of).count() <= 1, "{names:?}");
    }
}

/// Continuously checks that the high watermark never decreases and that reads match the source.
fn watch(rt: &Runtime, log: &Log, sent: &Rc<Sent>, expected: &Rc<Expected>) {
    expected.seen.set(log.state(GROUP).unwrap().high_watermark);
    let observer = Rc::clone(expected);
    log.on_advance(move |advances| {
        for advance in advances.iter().filter(|a| a.group == GROUP) {
            assert!(
                advance.high_watermark >= observer.seen.get(),
                "the reported high watermark decreased"
            );
            observer.seen.set(advance.high_watermark);
        }
    });
    let (task_rt, log, sent, expected) =
        (rt.clone(), log.clone(), Rc::clone(sent), Rc::clone(expected));
    rt.spawn("reader", SchedulingClass::Serve, async move {
        loop {
            let (before, state) = (expected.seen.get(), log.state(GROUP).unwrap());
            assert!(
                state.high_watermark
                    >= before.max(state.start_offset).min(sent.manifest.next_offset),
                "the high watermark decreased: {state:?}"
            );
            let from = state.start_offset.0
                + task_rt.rand() % (state.high_watermark.0 - state.start_offset.0 + 1);
            let limits = ReadLimits { bytes_max: 4 << 10, end: state.high_watermark };
            if let Ok(out) = log.read(GROUP, Offset(from), limits).await {
                for batch in out.batches {
                    let at = Header::parse(&batch).unwrap().base_offset;
                    if let Some(theirs) = sent.seen.get(&at) {
                        assert!(
                            Header::parse(theirs).unwrap().next_offset()
                                == Header::parse(&batch).unwrap().next_offset(),
                            "the batch differs from the source"
                        );
                    }
                }
            }
            task_rt.sleep(Duration::from_micros(task_rt.rand() % 3_000)).await;
        }
    });
}

fn check_old(log: &Log, sent: &Sent, expected: &Expected) {
    let (entries, hard) = expected.old.borrow().clone();
    let found = log.replica(GROUP).unwrap();
    assert_eq!((found.hard, found.last_index.0), (hard, entries.len() as u64));
    for entry in &entries {
        // Terms of trimmed entries may be unknown.
        let known = log.term_of(GROUP, entry.index);
        assert!(
            known == Some(entry.term) || (known.is_none() && entry.index <= found.committed),
            "entry {}: {known:?}",
            entry.index
        );
    }
    assert_eq!(log.state(GROUP).unwrap().end_offset, entries.last().map_or(Offset(0), next_offset));
    transactions::check(log, GROUP, &entries, sent.compacts);
}

/// Asserts that the target matches the source.
async fn check_new(log: &Log, sent: &Sent) {
    let m = &sent.manifest;
    let found = log.replica(GROUP).unwrap();
    if found.last_index == m.index {
        assert_eq!(
            (found.members.index, &found.members.bytes[..]),
            (m.members.index, &b"mine"[..])
        );
    }
    assert_eq!(log.term_of(GROUP, m.index), Some(m.term));
    let state = log.state(GROUP).unwrap();
    assert!(state.start_offset >= m.start_offset && state.high_watermark >= m.next_offset);
    // It has not been compacted here.
    let ours = read(log, m.next_offset).await;
    let theirs: BTreeMap<u64, Bytes> = sent
        .seen
        .iter()
        .filter(|(_, batch)| Header::parse(batch).unwrap().next_offset() > state.start_offset.0)
        .map(|(o, b)| (*o, b.clone()))
        .collect();
    if sent.compacts {
        // The source may serve records from memory that its segments no longer hold.
        let aborted = log.aborted(GROUP, Offset(0), m.next_offset);
        assert_eq!(
            newest(&ours, &aborted),
            newest(&theirs, &transactions::history(&sent.entries).aborted),
            "the newest record of a key differs"
        );
        return;
    }
    assert!(ours == theirs, "readers see other batches than where the snapshot was taken");
    if found.last_index == m.index {
        let mut next = None;
        // Check the producer's last contiguous run of batches.
        for batch in theirs
            .values()
            .rev()
            .map(|batch| Header::parse(batch).unwrap())
            .filter(|batch| batch.producer_id == 1)
            .take(5)
        {
            if next.is_some_and(|next: u64| batch.next_offset() != next) {
                break;
            }
            assert_eq!(
                log.find_duplicate(GROUP, &batch, 0).unwrap(),
                Some(Offset(batch.base_offset))
            );
            if next.is_none() {
                let follows = Header {
                    base_sequence: i32::try_from(batch.next_offset()).unwrap(),
                    producer_id: 1,
                    ..any_header()
                };
                assert_eq!(
                    log.find_duplicate(GROUP, &follows, 0).unwrap(),
                    None,
                    "the next sequence is not a duplicate"
                );
            }
            next = Some(batch.base_offset);
        }
        transactions::check(log, GROUP, &sent.entries, false);
    }
}

/// Returns the offset of each key's newest record that was not aborted.
fn newest(batches: &BTreeMap<u64, Bytes>, aborted: &[Aborted]) -> BTreeMap<Bytes, i64> {
    let mut newest = BTreeMap::new();
    for batch in batches.values() {
        let header = Header::parse(batch).unwrap();
        let (id, offset) = (header.producer_id, Offset(header.base_offset));
        if aborted.iter().any(|a| a.producer_id == id && (a.first..a.marker).contains(&offset)) {
            continue;
        }
        for record in
            millpond_batch::records(batch, millpond_batch::DecompressLimits::bytes(1 << 20))
                .unwrap()
        {
            let record = record.unwrap();
            newest.insert(
                Bytes::copy_from_slice(record.key.as_deref().unwrap()),
                record.offset as i64,
            );
        }
    }
    newest
}

fn any_header() -> Header {
    Header::parse(&entry(1, Offset(0), 1, EntryKind::Batch, 0).payload).unwrap()
}

/// Fills the other group's log for a while, so that journal files are used again.
async fn flood(rt: &Runtime, log: &Log) {
    for _ in 0..rt.rand() % 6 {
        log.wait_for_capacity().await;
        let other = entry(1, Offset(0), 1, EntryKind::Batch, 900);
        let plain = Header { producer_id: -1, ..Header::parse(&other.payload).unwrap() };
        let _ = log.append(OTHER, other.payload.to_vec().as_slice().into(), &plain, 0);
    }
}

/// Gives the target a prefix of the log and some divergent entries.
async fn prepare(
    rt: Runtime,
    log: Log,
    reference: Rc<RefCell<ReferenceLog>>,
    expected: Rc<Expected>,
) {
    let found = log.replica(GROUP).unwrap();
    let have = found.last_index.0 as usize;
    let known = reference.borrow().entries[have..].to_vec();
    let upto = have + rt.rand() as usize % (known.len() + 1) / 2;
    let mut term = found.hard.term.max(Term(1));
    for entry in &known[..upto - have] {
        if entry.term > term {
            term = entry.term;
            persist_hard_state(
                &rt,
                &log,
                HardState { term, vote: 0, ..log.replica(GROUP).unwrap().hard },
            )
            .await
            .unwrap();
        }
        put(&rt, &log, entry.clone()).await.unwrap();
    }
    let committed = found.committed.0.max(upto as u64 * (rt.rand() % 3) / 2);
    log.commit(GROUP, Index(committed));
    let start = log.state(GROUP).unwrap();
    if rt.rand().is_multiple_of(4) {
        let _ = log.trim(
            GROUP,
            Offset(
                start.start_offset.0 + rt.rand() % (start.end_offset.0 - start.start_offset.0 + 1),
            ),
        );
    }
    // Entries from a leader that never committed them.
    let mut at = start.end_offset;
    if rt.rand().is_multiple_of(2) {
        for n in 1..=rt.rand() % 8 {
            let own =
                entry(upto as u64 + n, at, term.0, EntryKind::Batch, rt.rand() as usize % 2_000);
            at = next_offset(&own);
            put(&rt, &log, own).await.unwrap();
        }
    }
    let before = log.replica(GROUP).unwrap();
    let term = Term(before.hard.term.0.max(1) + rt.rand() % 12);
    let vote = if term == before.hard.term && before.hard.vote != 0 {
        before.hard.vote
    } else {
        1 + rt.rand() % 3
    };
    persist_hard_state(&rt, &log, HardState { term, vote, commit: Index(committed) })
        .await
        .unwrap();
    let found = log.replica(GROUP).unwrap();
    let mut entries = reference.borrow().entries[..upto].to_vec();
    let mut at = entries.last().map_or(Offset(0), next_offset);
    for index in upto as u64 + 1..=found.last_index.0 {
        let own = log.entries_in_memory(GROUP, Index(index), Index(index), 1).unwrap().remove(0);
        at = at.max(next_offset(&own));
        entries.push(own);
    }
    *expected.old.borrow_mut() = (entries, found.hard);
    log.check();
}

fn open(sim: &Sim, node: NodeId, config: &LogConfig) -> Log {
    let opened =
        sim.block_on(node, |rt| Log::open(rt, PathBuf::from(LOG_DIR), config.clone())).unwrap();
    let (log, _) = opened.unwrap_or_else(|e| panic!("open failed: {e}"));
    log.check();
    log
}

/// Runs one seed. Returns the counts of installs, recoveries of the old replica and files sent.
fn run(seed: u64) -> (u64, u64, u64) {
    let sim = Sim::new(SimConfig { seed, faults: FaultPlan::survivable() });
    // Both nodes need extra journal files to rewrite their uncommitted entries.
    let with_files = |own: LogConfig, files: usize| LogConfig {
        journal_files_max: own.journal_files_max.max(files),
        ..own
    };
    let configs = (with_files(config(&sim), 8), with_files(config(&sim), 5));
    let kept = GroupConfig {
        retention_ms: None,
        producer_expiry_ms: u64::MAX,
        segment_bytes: 4096 << sim.below(5),
        compact: sim.below(3) == 0,
        ..GroupConfig::default()
    };
    let source = open(&sim, SOURCE, &configs.0);
    source.create_replica(GROUP, kept.clone(), Bytes::from_static(b"1 2 3")).unwrap();
    let target = open(&sim, TARGET, &configs.1);
    let own = GroupConfig { compact: false, ..kept };
    target.create_replica(GROUP, own.clone(), Bytes::from_static(b"mine")).unwrap();
    let made = target.create_group(OTHER, own).unwrap();
    sim.block_on(TARGET, |_| async move { target.synced(made).await }).unwrap().unwrap();
    let (reference, expected) =
        (Rc::new(RefCell::new(ReferenceLog::default())), Rc::new(Expected::default()));
    let (log, known) = (source.clone(), Rc::clone(&reference));
    sim.block_on(SOURCE, |rt| advance_source(rt, log, known, 4096)).unwrap();
    let mut files = 0;
    for _ in 0..1 + sim.below(3) {
        let piece = 4096 << sim.below(5);
        sim.crash(TARGET);
        sim.restart(TARGET);
        let (log, known, old) =
            (open(&sim, TARGET, &configs.1), Rc::clone(&reference), Rc::clone(&expected));
        sim.block_on(TARGET, |rt| prepare(rt, log, known, old)).unwrap();
        let (log, known) = (source.clone(), Rc::clone(&reference));
        let sent = sim.block_on(SOURCE, |rt| advance_source(rt, log, known, piece));
        let sent =
            Rc::new(sent.unwrap_or_else(|stopped| panic!("{stopped}: {:?}", source.stats())));
        files += sent.files.len() as u64;
        expected.installed.set(false);
        expected.done.set(false);
        let mut incarnation = 0;
        while !expected.done.get() {
            sim.crash(TARGET);
            sim.restart(TARGET);
            let log = open(&sim, TARGET, &configs.1);
            if incarnation < 6 {
                let now = sim.node(TARGET).polls();
                sim.crash_at_poll(TARGET, now + 1 + sim.below(3_000 >> sim.below(5)));
            }
            incarnation += 1;
            let (sent, expected, reference) =
                (Rc::clone(&sent), Rc::clone(&expected), Rc::clone(&reference));
            match sim.block_on(TARGET, |rt| run_target(rt, log, sent, expected, reference, piece)) {
                Ok(lived) => lived.unwrap(),
                Err(_) if sim.halted(TARGET).is_none() => {}
                Err(stopped) => panic!("{stopped}: {:?}", sim.halted(TARGET)),
            }
            sim.crash_at_poll(TARGET, u64::MAX);
        }
        source.check();
    }
    (expected.installs.get(), expected.found_old.get(), files)
}

#[test]
fn recovery_yields_the_old_replica_or_the_new_one() {
    let env = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let (first, seeds) = env("SEED").map_or((0, env("SEEDS").unwrap_or(200)), |seed| (seed, 1));
    let (mut installs, mut old, mut files) = (0, 0, 0);
    for seed in first..first + seeds {
        let (i, o, f) = std::panic::catch_unwind(|| run(seed))
            .unwrap_or_else(|_| panic!("seed {seed}: SEED={seed} runs it again"));
        (installs, old, files) = (installs + i, old + o, files + f);
    }
    println!(
        "{seeds} seeds: {installs} snapshots installed, {old} recoveries of the old replica, \
         {files} segments sent"
    );
    assert!(
        seeds < 100 || (installs > seeds && old > installs && files > 3 * seeds),
        "{installs}, {old}, {files}"
    );
}

/// A Raft entry committed while a full trim awaits its sync is kept and flushed normally.
#[test]
fn entry_committed_during_a_trim_is_kept() {
    let sim = Sim::new(SimConfig { seed: 1, faults: FaultPlan::none() });
    let config = LogConfig { disk_reserve_bytes: 0, ..LogConfig::default() };
    let log = open(&sim, SOURCE, &config);
    let task = async move {
        log.create_replica(GROUP, GroupConfig::default(), Bytes::from_static(b"1 2 3")).unwrap();
        let mut reference = ReferenceLog::default();
        log.append_entry(GROUP, reference.grow(1, EntryKind::Batch, 100), 0).unwrap();
        let lsn = log.append_entry(GROUP, reference.grow(1, EntryKind::Raft, 0), 0).unwrap();
        log.synced(lsn).await.unwrap();
        log.commit(GROUP, Index(1));
        let trimmed = log.trim(GROUP, reference.end()).unwrap();
        log.commit(GROUP, Index(2));
        log.synced(trimmed).await.unwrap();
        log.check();
        let snapshot = log.take_snapshot(GROUP).await.unwrap().expect("everything is flushed");
        assert_eq!(
            (snapshot.manifest.index, snapshot.manifest.start_offset),
            (Index(2), reference.end())
        );
        let lsn = log
            .set_hard_state(GROUP, HardState { term: Term(1), vote: 1, commit: Index(2) })
            .unwrap();
        log.synced(lsn).await.unwrap();
    };
    sim.block_on(SOURCE, |_| task).unwrap();
    sim.crash(SOURCE);
    sim.restart(SOURCE);
    assert_eq!(open(&sim, SOURCE, &config).replica(GROUP).unwrap().committed, Index(2));
}
