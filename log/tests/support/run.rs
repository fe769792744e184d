//! Runs one seed: repeated workloads, crashes and restarts, with checks after each.

use super::{
    model::Model,
    verify,
    workload::{self, WorkloadPlan},
};
use millpond_log::{
    Log, LogConfig, LogError, Recovered,
    journal::format::{CommitHeader, FileHeader},
};
use millpond_runtime::{
    CoreId, NodeId,
    sim::{DiskFault, FaultPlan, Sim, SimConfig, SimDisk, Stopped},
};
use std::{
    cell::RefCell, collections::BTreeMap, ops::Range, path::PathBuf, rc::Rc, time::Duration,
};

const NODE: NodeId = NodeId(1);

/// Result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) trace_hash: u64,
    pub(crate) seen: BTreeMap<&'static str, u64>,
}

/// Disk fault injected in this run, in addition to crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultMode {
    None,
    FailedIo,
    Corruption,
    FullDisk,
}

/// Nested results of the simulation, of opening the log and of verifying it.
type Opened = Result<Result<(Log, Recovered, Result<(), String>), LogError>, Stopped>;

struct Runner {
    sim: Sim,
    model: Rc<RefCell<Model>>,
    config: LogConfig,
    plan: WorkloadPlan,
    fault_mode: FaultMode,
    log: Rc<RefCell<Option<Log>>>,
}

/// Runs one seed. The error describes the violated invariant.
pub(crate) fn run(seed: u64) -> Result<Outcome, String> {
    let sim = Sim::new(SimConfig { seed, faults: FaultPlan::survivable() });
    if sim.below(6) == 0 {
        // Disk stalls reorder operations, which exposes missing waits for a sync.
        sim.set_faults(FaultPlan { disk_stall: 0.03, ..FaultPlan::survivable() });
    }
    let fault_mode = match sim.below(8) {
        0 => FaultMode::FailedIo,
        1 => FaultMode::Corruption,
        2 => FaultMode::FullDisk,
        _ => FaultMode::None,
    };
    let block = 4096;
    let file = block * (24 + 8 * sim.below(4));
    // Enough groups that a checkpoint spans several journal commits.
    let many = sim.below(6) == 0;
    let config = LogConfig {
        cluster_id: 7,
        node_id: 1,
        log_dir: 3,
        journal_file_bytes: file,
        journal_files_max: 3 + sim.below(4) as usize,
        commit_bytes_max: (block * if many { 1 } else { 2 + sim.below(4) }) as usize,
        unsynced_bytes_max: 64 << 10,
        tail_bytes_max: (128 << 10) << sim.below(2),
        flush_threshold_bytes: (4 << 10) << sim.below(3),
        flush_run_bytes_max: (8 << 10) << sim.below(3),
        compression_level: sim.below(2) as i32,
        trash_step_bytes: 8 << 10,
        disk_reserve_bytes: if fault_mode == FaultMode::FullDisk { 64 << 10 } else { 0 },
        // Without sync markers, only its own sectors show that the last commit was fully written.
        mark_after: [Duration::from_micros(500), Duration::from_secs(3600)][sim.below(2) as usize],
        maintain_every: Duration::from_millis(5),
        open_segments_max: 4,
        checkpoint_groups_max: [0, 3, 4096, 4096][sim.below(4) as usize],
        ..LogConfig::default()
    };
    let config = if seed % 2 == 1 { with_backlog(&sim, config) } else { config };
    let plan = WorkloadPlan {
        think_us: 50 << sim.below(6),
        burst_max: 1 + sim.below(4),
        groups_max: if many { 48 } else { 2 + sim.below(5) as usize },
    };
    if std::env::var("SEED").is_ok() {
        println!("{fault_mode:?} {plan:?} {config:?}");
    }
    let mut runner =
        Runner { sim, model: Rc::default(), config, plan, fault_mode, log: Rc::default() };
    runner.run_incarnations()?;
    let mut seen = runner.model.borrow().seen.clone();
    for (what, n) in runner.sim.coverage() {
        *seen.entry(what).or_default() += n;
    }
    Ok(Outcome { trace_hash: runner.sim.trace_hash(), seen })
}

/// Defers the flush of most groups, with a backlog that is sometimes short of disk or memory.
pub(crate) fn with_backlog(sim: &Sim, config: LogConfig) -> LogConfig {
    LogConfig {
        deferred_entry_bytes_min: [1, 1, 300][sim.below(3) as usize],
        backlog_bytes_max: config.journal_file_bytes * [0, 3, 8, 1000][sim.below(4) as usize],
        backlog_disk_millionths: 1_000_000,
        tail_bytes_max: (64 << 10) << sim.below(3),
        flush_threshold_bytes: (8 << 10) << sim.below(3),
        ..config
    }
}

/// Maximum attempts per startup. Injected faults are random or one-shot, so retries succeed.
const STARTS_MAX: usize = 100;

impl Runner {
    fn below(&self, n: u64) -> u64 {
        self.sim.below(n)
    }

    fn saw(&self, what: &'static str) {
        self.model.borrow_mut().saw(what);
    }

    fn broken(&self) -> Result<(), String> {
        self.model.borrow().violation.clone().map_or(Ok(()), Err)
    }

    fn run_incarnations(&mut self) -> Result<(), String> {
        let lives = 3 + self.below(6);
        for incarnation in 0..lives {
            let Some(log) = self.start(incarnation > 0)? else { continue };
            if self.below(5) == 0 {
                // Recovered data has been read, so it must survive an immediate crash.
                self.saw("died_after_start");
                self.sim.crash(NODE);
                continue;
            }
            self.run_workload(log)?;
        }
        // The end: everything must still be readable, and a clean stop must lose nothing.
        self.sim.node(NODE).disk().set_quota(None);
        let Some(log) = self.start(true)? else { return Ok(()) };
        self.record_stats(&log);
        self.close(log)?;
        self.broken()
    }

    /// Closes the log. An injected fault may still trigger.
    fn close(&self, log: Log) -> Result<(), String> {
        match self.sim.block_on(NODE, |_| async move { log.close().await }) {
            Ok(()) => self.saw("closed"),
            Err(_) if self.fault_mode == FaultMode::FailedIo && self.sim.halted(NODE).is_some() => {
                self.saw("halted_after_failed_io")
            }
            Err(stopped) => {
                return Err(format!("closing: {stopped}; halted: {:?}", self.sim.halted(NODE)));
            }
        }
        Ok(())
    }

    /// Starts the node, with occasional crashes during recovery, and verifies its state. Returns
    /// `None` if corruption was injected, checked and undone.
    fn start(&mut self, may_corrupt: bool) -> Result<Option<Log>, String> {
        for _ in 0..STARTS_MAX {
            if !self.sim.node(NODE).is_up() {
                self.sim.restart(NODE);
            }
            let damage =
                if may_corrupt && self.fault_mode == FaultMode::Corruption && self.below(2) == 0 {
                    self.damage()?
                } else {
                    None
                };
            if damage.is_none() && self.below(4) == 0 {
                self.sim.crash_at_poll(NODE, self.below(60));
            }
            if !self.sim.node(NODE).disk().is_clean() {
                self.saw("started_on_unsynced_data");
            }
            let (config, model) = (self.config.clone(), self.model.clone());
            let promised = model.borrow().groups.clone();
            let opened = self.sim.block_on(NODE, |rt| async move {
                let (log, recovered) =
                    Log::open(rt, PathBuf::from("/data/core-03"), config).await?;
                Ok::<_, LogError>((log.clone(), recovered, verify::after_start(&log, &model).await))
            });
            if damage.is_some() {
                let outcome = self.after_damage(damage, opened);
                self.model.borrow_mut().groups = promised;
                return outcome;
            }
            match opened {
                Err(_) if !self.sim.node(NODE).is_up() && self.sim.halted(NODE).is_none() => {
                    self.saw("crash_in_recovery");
                    continue;
                }
                Err(_)
                    if self.fault_mode == FaultMode::FailedIo
                        && self.sim.halted(NODE).is_some() =>
                {
                    self.saw("halted_after_failed_io");
                    self.sim.restart(NODE);
                    self.sim.crash(NODE);
                }
                Err(stopped) => {
                    return Err(format!(
                        "starting: {stopped}; halted: {:?}",
                        self.sim.halted(NODE)
                    ));
                }
                Ok(Err(LogError::DiskFull { .. })) if self.fault_mode == FaultMode::FullDisk => {
                    self.sim.node(NODE).disk().set_quota(None);
                    continue;
                }
                Ok(Err(LogError::Io(_))) if self.fault_mode == FaultMode::FailedIo => {
                    self.saw("start_refused_after_failed_io");
                    self.sim.crash(NODE);
                }
                Ok(Err(error)) => return Err(format!("starting: {error}")),
                Ok(Ok((log, recovered, verified))) => {
                    self.recovered(&recovered);
                    verified.map_err(|what| format!("after {recovered:?}: {what}"))?;
                    // Cancel the crash scheduled for recovery.
                    self.sim.crash_at_poll(NODE, u64::MAX);
                    *self.log.borrow_mut() = Some(log.clone());
                    return Ok(Some(log));
                }
            }
        }
        Err(format!("the log failed to open in {STARTS_MAX} attempts"))
    }

    fn recovered(&self, recovered: &Recovered) {
        if recovered.torn.is_some() {
            self.saw("torn_tail_cut");
        }
        if recovered.discarded_file {
            self.saw("file_discarded");
        }
        if recovered.files > 1 {
            self.saw("recovered_over_files");
        }
        if recovered.files_retained > 0 {
            self.saw("recovered_retained_files");
        }
        if recovered.entries > 0 {
            self.saw("recovered_entries");
        }
    }

    /// Runs the workload from a successful start until the node stops.
    fn run_workload(&mut self, log: Log) -> Result<(), String> {
        let node = self.sim.node(NODE);
        let (model, plan) = (self.model.clone(), self.plan);
        let l = log.clone();
        node.start(CoreId(0), |rt| async move { workload::start(&rt, &l, &model, plan) });
        let polls = node.polls();
        let dies_at = polls + self.below([100, 1000, 5000, 20_000][self.below(4) as usize]);
        let clean = self.below(5) == 0;
        if !clean {
            self.sim.crash_at_poll(NODE, dies_at);
        }
        match self.fault_mode {
            FaultMode::FailedIo => self.inject_io_failure(),
            FaultMode::FullDisk => {
                let used: u64 = node.disk().files().iter().map(|(_, len)| len).sum();
                node.disk().set_quota(Some(used + (128 << 10) + self.below(512 << 10)));
            }
            FaultMode::None | FaultMode::Corruption => {}
        }
        let broken = || self.model.borrow().violation.is_some();
        let ran = self
            .sim
            .run_until(|| !node.is_up() || broken(), Duration::from_millis(100 + self.below(400)));
        match ran {
            Ok(()) | Err(Stopped::OutOfTime { .. }) => {}
            Err(other) => return Err(other.to_string()),
        }
        self.record_stats(&log);
        self.broken()?;
        if self.fault_mode == FaultMode::FullDisk && node.is_up() {
            self.lift_quota(&log)?;
        }
        self.end(log, clean)
    }

    fn inject_io_failure(&self) {
        let fault = [DiskFault::SyncError, DiskFault::WriteError][self.below(2) as usize];
        let place = ["journal/", ".seg", "groups"][self.below(3) as usize];
        self.sim.node(NODE).disk().inject(place, fault);
    }

    /// Frees disk space and checks that appends resume.
    fn lift_quota(&self, log: &Log) -> Result<(), String> {
        let node = self.sim.node(NODE);
        if !log.stats().disk_full {
            return Ok(());
        }
        self.saw("disk_was_full");
        node.disk().set_quota(None);
        let log = log.clone();
        let before = log.stats().entries_synced;
        let broken = || self.model.borrow().violation.is_some();
        let has_groups = !log.groups().is_empty();
        let resumed = || !has_groups || log.stats().entries_synced > before;
        match self.sim.run_until(|| !node.is_up() || broken() || resumed(), Duration::from_secs(60))
        {
            Ok(()) => Ok(()),
            Err(stopped) => Err(format!(
                "appends did not resume after space was freed: {stopped}; {:?}",
                log.stats()
            )),
        }
    }

    fn end(&self, log: Log, clean: bool) -> Result<(), String> {
        let node = self.sim.node(NODE);
        if let Some(why) = self.sim.halted(NODE) {
            if self.fault_mode != FaultMode::FailedIo {
                return Err(format!("the node halted: {why}"));
            }
            self.saw("halted_after_failed_io");
            self.sim.restart(NODE);
            self.sim.crash(NODE);
        } else if node.is_up() {
            match self.below(3) {
                _ if clean => {
                    self.sim.crash_at_poll(NODE, u64::MAX);
                    self.close(log)?;
                    self.sim.crash(NODE);
                }
                0 => {
                    self.saw("killed");
                    self.sim.kill(NODE);
                    if self.below(2) == 0 {
                        self.sim.crash(NODE);
                    }
                }
                _ => self.sim.crash(NODE),
            }
        }
        self.log.borrow_mut().take();
        self.broken()
    }

    fn record_stats(&self, log: &Log) {
        let stats = log.stats();
        let mut m = self.model.borrow_mut();
        for (what, n) in [
            ("files_made", stats.files_made),
            ("files_extra", stats.files_extra),
            ("files_recycled", stats.files_recycled),
            ("checkpoints_in_steps", stats.checkpoints_in_steps),
            ("flushes", stats.flushes),
            ("compactions", stats.compactions),
            ("seals_for_compaction", stats.seals_for_compaction),
            ("compactions_interrupted", stats.compactions_interrupted),
            ("marks", stats.marks),
            ("syncs", stats.syncs),
            ("files_indexed", stats.files_indexed),
            ("files_unfilled", stats.files_unfilled),
            ("reads_journal", stats.reads_journal),
            ("reads_tail", stats.reads_tail),
            ("reads_segments", stats.reads_segments),
        ] {
            *m.seen.entry(what).or_default() += n;
        }
    }

    /// Flips a random bit. Returns its location and the previous disk image.
    fn damage(&self) -> Result<Option<Damage>, String> {
        let disk = self.sim.node(NODE).disk();
        let files: Vec<(PathBuf, u64)> = disk
            .files()
            .into_iter()
            .filter(|(path, len)| {
                *len > 0 && path.extension().is_some_and(|e| e == "jnl" || e == "seg")
            })
            .collect();
        if files.is_empty() {
            return Ok(None);
        }
        let (path, len) = files[self.below(files.len() as u64) as usize].clone();
        let last = last_commit(&disk, &files);
        let (path, position) = match (self.below(4), &last) {
            // Target headers, which a uniform choice would rarely hit.
            (0, _) => (path, self.below(len / 4096) * 4096 + self.below(64)),
            // Target the last commit, which has no successor to prove that it was synced.
            (1 | 2, Some((path, range))) => {
                (path.clone(), range.start + self.below(range.end - range.start))
            }
            _ => (path, self.below(len)),
        };
        let in_last = last.is_some_and(|(file, range)| file == path && range.contains(&position));
        let before = disk.snapshot();
        // After a kill the position may not be on stable media yet.
        if disk.flip(&path, position, 1 << self.below(8)).is_err() {
            return Ok(None);
        }
        self.model.borrow_mut().damaged = Some(path.clone());
        self.saw("damaged");
        Ok(Some(Damage { path, position, in_last, before }))
    }

    /// Checks that the log either reported the corruption or still has correct data.
    fn after_damage(
        &mut self,
        damage: Option<Damage>,
        opened: Opened,
    ) -> Result<Option<Log>, String> {
        let Some(Damage { path, position, in_last, before }) = damage else { return Ok(None) };
        let outcome = match opened {
            // The active segment is loaded on the next flush; corruption then halts the node and
            // names the file.
            Err(_)
                if self.sim.halted(NODE).is_some_and(|why| {
                    why.contains(&*path.to_string_lossy()) && why.contains("damaged")
                }) =>
            {
                self.saw("damage_halted");
                Ok(())
            }
            Err(stopped) => Err(format!("{stopped}; halted {:?}", self.sim.halted(NODE))),
            Ok(Err(LogError::Corrupt { file, position: at, len, what })) if file == path => {
                self.saw(if in_last { "damage_refused_in_last_commit" } else { "damage_refused" });
                if what.contains("commit")
                    && len > 0
                    && (position < at || position >= at + len)
                    && at + len != at
                {
                    Err(format!("damage at byte {position} reported at {at}+{len}: {what}"))
                } else {
                    Ok(())
                }
            }
            Ok(Err(LogError::Foreign { file, .. })) if file == path => {
                self.saw("damage_refused");
                Ok(())
            }
            Ok(Err(error)) => Err(format!("{error}")),
            Ok(Ok((_, recovered, verified))) => match verified {
                Ok(()) => {
                    self.saw("damage_harmless");
                    Ok(())
                }
                Err(what) => Err(format!("{what}; {recovered:?}")),
            },
        };
        outcome.map_err(|what| {
            format!("after a flipped bit at byte {position} of {}: {what}", path.display())
        })?;
        self.model.borrow_mut().damaged = None;
        self.sim.crash(NODE);
        self.sim.node(NODE).disk().restore(&before);
        Ok(None)
    }
}

/// Returns the file and byte range of the newest durable commit with a readable header.
fn last_commit(disk: &SimDisk, files: &[(PathBuf, u64)]) -> Option<(PathBuf, Range<u64>)> {
    let mut newest: Option<(u64, PathBuf, Range<u64>)> = None;
    for (path, len) in files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "jnl"))
    {
        let bytes = disk.read_stable(path, 0, *len as usize).ok()?;
        let Ok(file) = FileHeader::decode(&bytes) else { continue };
        for position in (4096..bytes.len()).step_by(4096) {
            let Ok((header, _)) = CommitHeader::decode(&bytes[position..]) else { continue };
            let newer = newest.as_ref().is_none_or(|(seq, ..)| *seq < header.commit_seq);
            if newer && header.belongs(&file, position as u64) {
                newest = Some((
                    header.commit_seq,
                    path.clone(),
                    header.position..header.position + header.disk_len(),
                ));
            }
        }
    }
    newest.map(|(_, path, range)| (path, range))
}

struct Damage {
    path: PathBuf,
    position: u64,
    /// Whether the flip is in the newest journal commit.
    in_last: bool,
    before: millpond_runtime::sim::DiskImage,
}
