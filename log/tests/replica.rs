//! Simulates a replica's log with appends, truncations, commits and a power loss at any await
//! point. Recovery must yield a state that the journal once held, no older than the last synced
//! one.
//!
//! One seed: `SEED=123 cargo test --workspace --test integration replica:: -- --nocapture`.
//! Many: `SEEDS=20000`.

use crate::support::run::with_backlog;
use crate::transactions;
use bytes::Bytes;
use millpond_batch::{Builder, Compression, Header, Producer};
use millpond_log::{
    Entry, EntryKind, GroupConfig, HardState, Log, LogConfig, LogError, Lsn, Members, ReadLimits,
    ReplicaState,
};
use millpond_runtime::{
    GroupId, Index, NodeId, Offset, Rt, Runtime, Term,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
    rc::Rc,
    time::Duration,
};

const NODE: NodeId = NodeId(1);
const GROUP: GroupId = GroupId(9);
/// A second group whose traffic rolls and recycles journal files.
const OTHER: GroupId = GroupId(10);

/// Expected state of the log after a journal frame.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: Vec<Entry>,
    hard: HardState,
    members: Members,
}

impl Model {
    fn end(&self) -> Offset {
        self.entries.last().map_or(Offset(0), next_offset)
    }
    fn last(&self) -> u64 {
        self.entries.len() as u64
    }
}

fn next_offset(entry: &Entry) -> Offset {
    match entry.kind {
        EntryKind::Batch => Offset(Header::parse(&entry.payload).unwrap().next_offset()),
        EntryKind::Raft => entry.base_offset,
    }
}

/// All states that the journal may hold, in order, and the last synced LSN.
#[derive(Default)]
struct History {
    states: RefCell<Vec<(Lsn, Model)>>,
    synced: Cell<Lsn>,
    committed: Cell<u64>,
    truncated: Cell<u64>,
    flushes: Cell<u64>,
}

impl History {
    fn now(&self) -> Model {
        self.states.borrow().last().unwrap().1.clone()
    }
    fn last(&self) -> Lsn {
        self.states.borrow().last().unwrap().0
    }
    fn put(&self, lsn: Lsn, model: Model) {
        self.states.borrow_mut().push((lsn, model));
    }
}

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
        ..LogConfig::default()
    };
    if sim.below(2) == 0 { with_backlog(sim, config) } else { config }
}

fn entry(model: &Model, index: u64, term: u64, kind: EntryKind, fill: usize) -> Entry {
    let base_offset =
        index.checked_sub(2).map_or(Offset(0), |at| next_offset(&model.entries[at as usize]));
    let of_transaction =
        transactions::batch(index, base_offset, term, fill).filter(|_| kind == EntryKind::Batch);
    let payload = match kind {
        EntryKind::Raft => Bytes::from(format!("leader of term {term}")),
        EntryKind::Batch if let Some(batch) = of_transaction => batch,
        EntryKind::Batch => {
            let mut builder = Builder::new(Compression::None, 256);
            let headers: [(&[u8], Option<&[u8]>); 0] = [];
            for _ in 0..=fill % 3 {
                builder.append(
                    1_700_000_000_000 + index as i64,
                    Some(b"k"),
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

/// Drives the log as Raft would, until a crash or the last step.
async fn run_workload(
    rt: Runtime,
    log: Log,
    history: Rc<History>,
    steps: u64,
) -> Result<(), LogError> {
    for _ in 0..steps {
        log.wait_for_capacity().await;
        let mut model = history.now();
        match rt.rand() % 10 {
            0..=4 => {
                let term = model.hard.term.0.max(1);
                let kind =
                    if rt.rand().is_multiple_of(5) { EntryKind::Raft } else { EntryKind::Batch };
                let new = entry(&model, model.last() + 1, term, kind, rt.rand() as usize % 3_000);
                model.entries.push(new.clone());
                if_accepted(log.append_entry(GROUP, new, 0), |lsn| history.put(lsn, model))?;
            }
            5 => {
                // A new leader replaces uncommitted entries in a higher term.
                let committed = history.committed.get().max(model.hard.commit.0);
                if model.last() > committed {
                    let hard =
                        HardState { term: Term(model.hard.term.0 + 1), vote: 0, ..model.hard };
                    model.hard = hard;
                    let next = model.clone();
                    if_accepted(log.set_hard_state(GROUP, hard), |lsn| history.put(lsn, next))?;
                    if history.now().hard != hard {
                        continue;
                    }
                    let index = committed + 1 + rt.rand() % (model.last() - committed);
                    let new = entry(
                        &model,
                        index,
                        hard.term.0,
                        EntryKind::Batch,
                        rt.rand() as usize % 500,
                    );
                    model.entries.truncate(index as usize - 1);
                    let gone = model.clone();
                    model.entries.push(new.clone());
                    let before = log.synced_lsn();
                    match log.append_entry(GROUP, new, 0) {
                        // The truncation is a separate frame, and a crash may fall between the two.
                        Ok(lsn) => {
                            history.put(Lsn(lsn.0 - 1), gone);
                            history.put(lsn, model);
                            history.truncated.set(history.truncated.get() + 1);
                        }
                        Err(LogError::Full { .. }) => {
                            if log.replica(GROUP).unwrap().last_index.0 < index {
                                history.put(before.next(), gone);
                            }
                        }
                        Err(e) => return Err(e),
                    }
                }
            }
            6 => {
                model.hard = HardState {
                    term: Term(model.hard.term.0 + rt.rand() % 2),
                    vote: 1 + rt.rand() % 3,
                    commit: Index(history.committed.get()),
                };
                if model.hard.term == history.now().hard.term && history.now().hard.vote != 0 {
                    model.hard.vote = history.now().hard.vote;
                }
                let hard = model.hard;
                if_accepted(log.set_hard_state(GROUP, hard), |lsn| history.put(lsn, model))?;
            }
            7 => {
                let members = Members {
                    index: Index(model.last()),
                    bytes: Bytes::from(format!("{}", rt.rand())),
                };
                model.members = members.clone();
                if_accepted(log.set_members(GROUP, members), |lsn| history.put(lsn, model))?;
            }
            8 => {
                let to = history.committed.get()
                    + rt.rand() % (model.last() - history.committed.get() + 1);
                // This test commits only entries that are synced locally.
                log.synced(history.last()).await?;
                history.synced.set(log.synced_lsn());
                history.committed.set(to);
                log.commit(GROUP, Index(to));
                check(&log, &history.now(), &log.replica(GROUP).unwrap());
            }
            _ => {
                log.synced(history.last()).await?;
                history.synced.set(log.synced_lsn());
                rt.sleep(Duration::from_micros(rt.rand() % 3_000)).await;
            }
        }
        let other = entry(&Model::default(), 1, 1, EntryKind::Batch, 900);
        let header = Header::parse(&other.payload).unwrap();
        if rt.rand().is_multiple_of(2) && log.has_capacity() {
            let plain = Header { producer_id: -1, ..header };
            let _ = log.append(OTHER, other.payload.to_vec().as_slice().into(), &plain, 0);
        }
        log.check();
        history.flushes.set(history.flushes.get().max(log.stats().flushes));
    }
    Ok(())
}

/// Calls `then` if the write was accepted; ignores a full log.
fn if_accepted(put: Result<Lsn, LogError>, then: impl FnOnce(Lsn)) -> Result<(), LogError> {
    match put {
        Ok(lsn) => then(lsn),
        Err(LogError::Full { .. }) => {}
        Err(e) => return Err(e),
    }
    Ok(())
}

/// Asserts that the log's state matches the model.
fn check(log: &Log, model: &Model, found: &ReplicaState) {
    assert_eq!(
        (found.hard, &found.members, found.last_index.0),
        (model.hard, &model.members, model.last())
    );
    assert_eq!(found.last_term, model.entries.last().map_or(Term(0), |e| e.term));
    for entry in &model.entries {
        assert_eq!(log.term_of(GROUP, entry.index), Some(entry.term), "entry {}", entry.index);
    }
    assert_eq!(log.state(GROUP).unwrap().end_offset, model.end());
    // The producer's last batches are detected as duplicates, and truncated ones are not.
    let batches = model
        .entries
        .iter()
        .filter(|e| e.kind == EntryKind::Batch)
        .map(|e| Header::parse(&e.payload).unwrap());
    // Use its last contiguous run: batches of other producers leave gaps in its sequence.
    let mut batches: Vec<Header> = batches.filter(|header| header.producer_id == 1).collect();
    let follows =
        |pair: &[Header]| pair[0].base_offset + pair[0].record_span() == pair[1].base_offset;
    let gap = batches.windows(2).rposition(|pair| !follows(pair)).map_or(0, |at| at + 1);
    batches.drain(..gap);
    transactions::check(log, GROUP, &model.entries, false);
    for batch in batches.iter().rev().take(5) {
        assert_eq!(log.find_duplicate(GROUP, batch, 0).unwrap(), Some(Offset(batch.base_offset)));
    }
    if let Some(last) = batches.last() {
        let next = Header { base_sequence: i32::try_from(last.next_offset()).unwrap(), ..*last };
        assert_eq!(
            log.find_duplicate(GROUP, &next, 0).unwrap(),
            None,
            "the next sequence is not a duplicate"
        );
    }
    if let Some(first) = found.committed.0.checked_add(1).filter(|first| *first <= model.last()) {
        let rest = log
            .entries_in_memory(GROUP, Index(first), found.last_index, usize::MAX)
            .expect("what is not committed is in memory");
        assert_eq!(rest, model.entries[first as usize - 1..]);
    }
}

/// All batches that readers see.
async fn read(log: &Log) -> Vec<Bytes> {
    let end = log.state(GROUP).unwrap().high_watermark;
    let (mut from, mut all) = (Offset(0), Vec::new());
    while from < end {
        let out = log
            .read(GROUP, from, ReadLimits { bytes_max: 8 << 10, end })
            .await
            .expect("what is committed can be read");
        all.extend(out.batches);
        from = out.next;
    }
    all
}

/// All entries up to `upto`, by their index, in pieces.
async fn read_by_index(log: &Log, upto: u64, bytes_max: usize) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    while (all.len() as u64) < upto {
        let next = Index(all.len() as u64 + 1);
        let some = log
            .read_entries(GROUP, next, bytes_max)
            .await
            .expect("it can be read")
            .expect("nothing was trimmed");
        assert_eq!(some[0].index, next);
        all.extend(some);
    }
    all.truncate(upto as usize);
    all
}

/// Checks term end offsets and the terms of committed records against the model.
async fn check_ends(log: &Log, model: &Model, committed: u64) {
    let end = committed
        .checked_sub(1)
        .map_or(Offset(0), |last| next_offset(&model.entries[last as usize]));
    let last = model.entries.last().map_or(0, |entry| entry.term.0);
    for term in (0..=last + 1).map(Term) {
        let of = model
            .entries
            .iter()
            .rev()
            .map(|entry| entry.term)
            .find(|of| *of <= term)
            .unwrap_or(term);
        let later = model.entries.iter().find(|entry| entry.term > term);
        let expected = match later {
            Some(first) => Some((of, first.base_offset.min(end))),
            None => (last > 0 && of == term).then_some((term, end)),
        };
        assert_eq!(log.term_end(GROUP, term).await.unwrap(), expected, "the end of term {term}");
    }
    for entry in &model.entries[..committed as usize] {
        for offset in entry.base_offset.0..next_offset(entry).0 {
            assert_eq!(
                log.term_at(GROUP, Offset(offset)).await.unwrap(),
                Some(entry.term),
                "offset {offset}"
            );
        }
    }
    assert_eq!(log.term_at(GROUP, end).await.unwrap(), None);
}

/// Returns the position in the history of the recovered state.
fn find(history: &History, log: &Log) -> usize {
    let found = log.replica(GROUP).expect("the group was synced");
    let states = history.states.borrow();
    let fits = |model: &Model| {
        found.hard == model.hard
            && found.members == model.members
            && found.last_index.0 == model.last()
            && model.entries.iter().all(|e| log.term_of(GROUP, e.index) == Some(e.term))
    };
    let at = states
        .iter()
        .rposition(|(_, model)| fits(model))
        .unwrap_or_else(|| panic!("recovered state {found:?} never existed"));
    let must = states.iter().rposition(|(lsn, _)| *lsn <= history.synced.get()).unwrap();
    assert!(at >= must || fits(&states[must].1), "synced up to state {must}, found state {at}");
    at
}

fn create(log: &Log, kept: GroupConfig, members: Bytes, first: Model) -> (Lsn, Model) {
    (log.create_replica(GROUP, kept, members).unwrap(), first)
}

/// Creates an unreplicated group, appends some entries and converts it to a replica.
fn create_from_unreplicated(
    sim: &Sim,
    log: &Log,
    kept: GroupConfig,
    mut model: Model,
    history: &History,
) -> (Lsn, Model) {
    log.create_group(GROUP, kept).unwrap();
    for index in 1..=sim.below(30) {
        let new = entry(&model, index, 1, EntryKind::Batch, 5 * sim.below(180) as usize);
        let header = Header::parse(&new.payload).unwrap();
        let put = log.append(GROUP, new.payload.to_vec().as_slice().into(), &header, 0).unwrap();
        assert!(matches!(
            put,
            millpond_log::Appended::New { base_offset, .. } if base_offset == new.base_offset
        ));
        model.entries.push(new);
        model.hard = HardState { term: Term(1), vote: 0, commit: Index(index) };
        history.committed.set(index);
    }
    let lsn = log.replicate(GROUP, model.members.bytes.clone()).unwrap();
    let refused = log.replicate(GROUP, Bytes::new());
    assert!(
        matches!(refused, Err(LogError::Replica { .. })),
        "a second conversion is rejected: {refused:?}"
    );
    check(log, &model, &log.replica(GROUP).unwrap());
    (lsn, model)
}

fn run(seed: u64) -> (u64, u64, u64) {
    let sim = Sim::new(SimConfig { seed, faults: FaultPlan::survivable() });
    let (config, log_dir) = (config(&sim), PathBuf::from("/data/core-00"));
    let history = Rc::new(History::default());
    let members = Bytes::from_static(b"1 2 3");
    let first =
        Model { members: Members { index: Index(0), bytes: members.clone() }, ..Model::default() };
    let (log, _) =
        sim.block_on(NODE, |rt| Log::open(rt, log_dir.clone(), config.clone())).unwrap().unwrap();
    let kept =
        GroupConfig { retention_ms: None, producer_expiry_ms: u64::MAX, ..GroupConfig::default() };
    log.create_group(OTHER, kept.clone()).unwrap();
    let first = if sim.below(3) == 0 {
        create_from_unreplicated(&sim, &log, kept, first, &history)
    } else {
        create(&log, kept, members, first)
    };
    let (made, first) = first;
    sim.block_on(NODE, |_| async move { log.synced(made).await.map(|()| log) })
        .unwrap()
        .map(|log| log.check())
        .unwrap();
    history.put(Lsn(0), first);
    for _ in 0..3 + sim.below(4) {
        sim.crash(NODE);
        sim.restart(NODE);
        let opened =
            sim.block_on(NODE, |rt| Log::open(rt, log_dir.clone(), config.clone())).unwrap();
        let (log, _) = opened.unwrap_or_else(|e| panic!("open failed: {e}"));
        log.check();
        let at = find(&history, &log);
        let model = history.states.borrow()[at].1.clone();
        let found = log.replica(GROUP).unwrap();
        assert!(
            found.committed >= model.hard.commit && found.committed.0 <= history.committed.get(),
            "{found:?}, {:?}",
            history.committed
        );
        check(&log, &model, &found);
        // Apply the leader's commit index, which makes all committed entries readable.
        assert!(history.committed.get() <= model.last(), "committed entries are gone");
        log.commit(GROUP, Index(history.committed.get()));
        let batches = |entries: &[Entry]| {
            entries
                .iter()
                .filter(|e| e.kind == EntryKind::Batch)
                .map(|e| e.payload.clone())
                .collect::<Vec<_>>()
        };
        let seen = sim
            .block_on(NODE, |_| {
                let log = log.clone();
                async move { read(&log).await }
            })
            .unwrap();
        assert!(
            seen == batches(&model.entries[..history.committed.get() as usize]),
            "the readable batches differ from the committed ones"
        );
        let (again, upto, bytes_max) = (log.clone(), model.last(), 1 + sim.below(10_000) as usize);
        let entries = sim
            .block_on(NODE, |_| async move { read_by_index(&again, upto, bytes_max).await })
            .unwrap();
        assert!(entries == model.entries, "entries read by index differ from the model");
        let (again, whole, committed) = (log.clone(), model.clone(), history.committed.get());
        sim.block_on(NODE, |_| async move { check_ends(&again, &whole, committed).await }).unwrap();
        // From here on everything that was recovered is on stable media.
        *history.states.borrow_mut() = vec![(Lsn(0), model)];
        history.synced.set(Lsn(0));
        let (steps, polls) = (20 + sim.below(200), 1 + sim.below(4_000));
        if sim.below(4) > 0 {
            let now = sim.node(NODE).polls();
            sim.crash_at_poll(NODE, now + polls);
        }
        let (again, history) = (log.clone(), Rc::clone(&history));
        drop(log);
        match sim.block_on(NODE, |rt| run_workload(rt, again, history, steps)) {
            Ok(lived) => lived.unwrap(),
            Err(_) if sim.halted(NODE).is_none() => {}
            Err(stopped) => panic!("{stopped}: {:?}", sim.halted(NODE)),
        }
    }
    (history.truncated.get(), history.flushes.get(), history.committed.get())
}

/// Five entries stay uncommitted while another group writes ten times the journal's capacity.
#[test]
fn uncommitted_entries_do_not_pin_the_journal() {
    let sim = Sim::new(3);
    let config = LogConfig { journal_files_max: 4, tail_bytes_max: 1 << 20, ..config(&sim) };
    let (log_dir, bytes) = (
        PathBuf::from("/data/core-00"),
        10 * config.journal_file_bytes * config.journal_files_max as u64,
    );
    let open = |rt: Runtime| Log::open(rt, log_dir.clone(), config.clone());
    let (log, _) = sim.block_on(NODE, open).unwrap().unwrap();
    let kept = GroupConfig { retention_ms: None, ..GroupConfig::default() };
    let members = Members { index: Index(0), bytes: Bytes::from_static(b"1 2 3") };
    log.create_replica(GROUP, kept.clone(), members.bytes.clone()).unwrap();
    log.create_group(OTHER, kept).unwrap();
    let mut model = Model { members, ..Model::default() };
    for index in 1..=5 {
        let kind = if index == 3 { EntryKind::Raft } else { EntryKind::Batch };
        model.entries.push(entry(&model, index, 1, kind, 700));
        log.append_entry(GROUP, model.entries.last().unwrap().clone(), 0).unwrap();
    }
    let other = entry(&Model::default(), 1, 1, EntryKind::Batch, 3_000).payload;
    let header = Header { producer_id: -1, ..Header::parse(&other).unwrap() };
    let flood = |log: Log, other: Bytes| async move {
        for _ in 0..bytes / other.len() as u64 {
            log.wait_for_capacity().await;
            let done = log.append(OTHER, other.to_vec().as_slice().into(), &header, 0).unwrap();
            if let millpond_log::Appended::New { lsn, .. } = done {
                log.synced(lsn).await.unwrap();
            }
        }
        log
    };
    let log = sim.block_on(NODE, |_| flood(log, other.clone())).unwrap();
    let stats = log.stats();
    assert!(
        stats.uncommitted_rewrites > 0 && stats.uncommitted_rewrites <= stats.files_recycled,
        "at most one rewrite per recycled file: {stats:?}"
    );
    check(&log, &model, &log.replica(GROUP).unwrap());
    log.check();
    drop(log);
    for _ in 0..3 {
        sim.crash(NODE);
        sim.restart(NODE);
        let (log, _) = sim.block_on(NODE, open).unwrap().unwrap();
        check(&log, &model, &log.replica(GROUP).unwrap());
        let log = sim.block_on(NODE, |_| flood(log, other.clone())).unwrap();
        check(&log, &model, &log.replica(GROUP).unwrap());
    }
}

#[test]
fn recovery_restores_all_synced_state() {
    let env = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let (first, seeds) = env("SEED").map_or((0, env("SEEDS").unwrap_or(300)), |seed| (seed, 1));
    let (mut truncated, mut flushes, mut committed) = (0, 0, 0);
    for seed in first..first + seeds {
        let (t, s, c) = std::panic::catch_unwind(|| run(seed))
            .unwrap_or_else(|_| panic!("seed {seed}: SEED={seed} runs it again"));
        (truncated, flushes, committed) = (truncated + t, flushes + s, committed + c);
    }
    println!(
        "{seeds} seeds: {truncated} truncations, {flushes} flush runs, {committed} entries \
         committed"
    );
    assert!(
        seeds < 100 || (truncated > seeds && flushes > seeds && committed > 10 * seeds),
        "{truncated}, {flushes}, {committed}"
    );
}
