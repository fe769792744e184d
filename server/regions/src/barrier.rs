//! Finds ends of a region's logs that divide no transaction, and have the causes of each.
//!
//! A transaction that writes to a stream with a home is *decided* at a partition that is watched
//! here: a shard that prepares it, or its producer's coordinator. That counts its commits, and
//! knows of the transaction until all its effects are in their logs. There are four rounds:
//!
//! 1. *Hold*: each partition notes its count, and then waits until it has no commit under way.
//! 2. *Read* the ends of the logs with consumers' offsets and projections' progress.
//! 3. *Read* the ends of the others. So no offset is ahead of its records, or of their results.
//! 4. *Release*: each partition reports its count again, and each replica its term.
//!
//! If no count and no leader has changed, no commit was under way during the reads. That depends on
//! no clock. The routers hold new commits back meanwhile, but only so that the attempt succeeds.

use crate::{
    Regions,
    contacts::Watched,
    logs::{Covered, Kind},
    messages::{Call, Mark, Report, Result, Step, caller, unavailable},
};
use millpond_metadata::catalog::{LogDirId, OFFSETS, OUTBOX, PROJECTIONS};
use millpond_node::Core;
use millpond_partition::Partition;
use millpond_router::concurrent::{run_until_true, try_join_all};
use millpond_runtime::{GroupId, Nanos, NodeId, Rt, rt::timeout};
use millpond_shard::CommitTime;
use millpond_wire::messages::Failure;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    rc::Rc,
    time::Duration,
};

/// Bounds of the time for which an attempt holds commits back. It doubles after a failure.
const HOLD_MIN: Duration = Duration::from_millis(200);
const HOLD_MAX: Duration = Duration::from_millis(3_200);
/// How long a node may take for a round, besides the wait for commits. It grows with the hold.
const ROUND_TIMEOUT: Duration = Duration::from_millis(300);
/// The failures that a log without a mark counts for.
const GLANCE_FAILURES: u32 = 2;
/// Interval between checks of a coordinator that is committing.
const POLL: Duration = Duration::from_millis(1);

/// The mark of each log.
pub(crate) type Marks = BTreeMap<GroupId, Mark>;

/// The logs of a region at a moment without commits.
pub(crate) struct Passed {
    /// The version of the map that all their leaders had.
    pub(crate) version: u64,
    pub(crate) logs: Vec<Covered>,
    pub(crate) marks: Marks,
}

/// What one attempt teaches the next.
#[derive(Default)]
pub(crate) struct Barrier {
    /// The nodes that have missed a round. A round that has all marks does not wait for them.
    silent: BTreeSet<NodeId>,
    /// The number of attempts since the last that has succeeded.
    failures: u32,
    /// For how long the last attempt has held commits back, and when that ended.
    held: (Nanos, Nanos),
    /// Since when a log has no leader.
    pub(crate) leaderless_since: Option<Nanos>,
}

impl Barrier {
    /// Returns the time at which commits have run `factor` times as long as they were held back.
    pub(crate) fn rested_at(&self, factor: u64) -> Nanos {
        self.held.1 + factor * self.held.0
    }

    fn hold(&self) -> Duration {
        HOLD_MAX.min(HOLD_MIN * (1 << self.failures.min(8)))
    }

    /// Returns marks without holding any commit back. Fails if a log has no leader.
    pub(crate) async fn glance(&mut self, regions: &Regions) -> Result<Passed> {
        let (version, logs) = covered(&regions.core);
        let marks = self.round(regions, version, Step::Read, &logs).await.0;
        let passed = Passed { version, logs, marks };
        let checked = check_marked(&regions.core, &passed.logs, &passed.marks);
        // A node may only be slow.
        self.failures =
            if checked.is_err() { self.failures.max(GLANCE_FAILURES) } else { self.failures };
        let since = self.leaderless_since.unwrap_or(regions.core.rt.mono());
        self.leaderless_since = checked.is_err().then_some(since);
        checked.map(|()| passed)
    }

    /// Makes one attempt. Its marks include all that was written when it calls `before_reads`.
    pub(crate) async fn pass(
        &mut self,
        regions: &Regions,
        before_reads: impl FnOnce(),
    ) -> Result<Passed> {
        let core = &regions.core;
        if self.failures > 0 {
            core.rt
                .sleep(Duration::from_nanos(self.rested_at(1).saturating_sub(core.rt.mono())))
                .await;
            self.glance(regions).await?;
        }
        let ((version, logs), began) = (covered(core), core.rt.mono());
        let hold = self.hold();
        let (first, _) =
            self.round(regions, version, Step::Hold(hold.as_millis() as u32), &logs).await;
        let (mut early, mut marks) = (Marks::new(), Marks::new());
        if first.len() == logs.len() {
            before_reads();
            early = self.round(regions, version, Step::Read, &logs).await.0;
            marks = self.round(regions, version, Step::Read, &logs).await.0;
        }
        let (last, terms) = self.round(regions, version, Step::Release, &logs).await;
        self.held = ((core.rt.mono() - began).min(hold.as_nanos() as u64), core.rt.mono());
        self.failures = self.failures.saturating_add(1);
        for round in [&first, &early, &marks, &last] {
            check_marked(core, &logs, round)?;
            let differs = |log: &Covered| {
                let (was, is) = (first[&log.group], round[&log.group]);
                // Local projections commit freely, and decide nothing for the others.
                was.term != is.term
                    || was.commits != is.commits && log.kind != Kind::Companion(PROJECTIONS)
            };
            if logs.iter().any(differs) {
                // A node that was taken for silent may have begun that commit.
                self.silent.clear();
                return Err(unavailable("a commit or an election has interrupted a cut"));
            }
        }
        self.confirm_leaders(regions, version, &logs, &marks, &terms).await?;
        // A transaction may have written to a stream that this node has not heard of.
        core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        if covered(core).1 != logs {
            return Err(unavailable("the replicated topics have changed during a cut"));
        }
        let companions = logs.iter().filter(|log| matches!(log.kind, Kind::Companion(_)));
        marks.extend(companions.map(|log| (log.group, early[&log.group])));
        (self.failures, self.leaderless_since) = (0, None);
        Ok(Passed { version, logs, marks })
    }

    /// Fails unless each mark comes from the leader. A majority of replicas at its term shows that
    /// without a message of Raft.
    async fn confirm_leaders(
        &mut self,
        regions: &Regions,
        version: u64,
        logs: &[Covered],
        marks: &Marks,
        terms: &BTreeMap<(GroupId, u64), usize>,
    ) -> Result<()> {
        let is_doubtful = |log: &&Covered| {
            let catalog = regions.core.catalog.borrow();
            let place = catalog.partition_of(log.group).map(|(it, n)| &it.partitions[n as usize]);
            let agreeing = terms.get(&(log.group, marks[&log.group].term)).copied().unwrap_or(0);
            let replicas = place.and_then(|it| it.replicas.as_ref());
            replicas.is_some_and(|it| it.now != it.wanted || 2 * agreeing <= it.now.len())
        };
        let doubtful = Vec::from_iter(logs.iter().filter(is_doubtful).cloned());
        if doubtful.is_empty() {
            return Ok(());
        }
        let step = Step::Confirm(doubtful.iter().map(|log| log.group).collect());
        let mut confirmed = self.round(regions, version, step, &doubtful).await.0;
        confirmed.retain(|group, it| it.term == marks[group].term);
        check_marked(&regions.core, &doubtful, &confirmed)
    }

    /// Returns the marks of the newest leaders of `logs`, and the number of replicas at each term.
    async fn round(
        &mut self,
        regions: &Regions,
        version: u64,
        step: Step,
        logs: &[Covered],
    ) -> (Marks, BTreeMap<(GroupId, u64), usize>) {
        let (core, wanted) = (&regions.core, BTreeSet::from_iter(logs.iter().map(|it| it.group)));
        let nodes =
            Vec::from_iter(core.peers.ids().into_iter().chain([NodeId(core.identity.node_id)]));
        let found =
            RefCell::new((Marks::new(), BTreeMap::new(), BTreeSet::from_iter(nodes.clone())));
        let ask = async |node: NodeId| {
            let reply =
                regions.call_node(node, LogDirId(0), Call::Round(version, step.clone())).await;
            let (marks, terms, missing) = &mut *found.borrow_mut();
            let Ok(Report { led, terms: seen }) = reply.and_then(|it| it.decode()) else {
                return false;
            };
            for mark in led.into_iter().filter(|it| wanted.contains(&it.group)) {
                let known = marks.entry(mark.group).or_insert(mark);
                *known = if mark.term > known.term { mark } else { *known };
            }
            seen.into_iter().for_each(|it| *terms.entry(it).or_default() += 1);
            missing.remove(&node);
            marks.len() == wanted.len() && missing.is_subset(&self.silent)
        };
        let limit = ROUND_TIMEOUT
            + self.hold() / 2
            + Duration::from_millis(if let Step::Hold(ms) = step { ms.into() } else { 0 });
        // What has arrived shows the outcome, also after a timeout.
        let _ = timeout(
            &core.rt,
            limit,
            Box::pin(run_until_true(&core.rt, nodes.into_iter().map(ask))),
        )
        .await;
        let (marks, terms, missing) = found.take();
        self.silent = missing;
        (marks, terms)
    }
}

fn covered(core: &Core) -> (u64, Vec<Covered>) {
    let catalog = core.catalog.borrow();
    (catalog.regions().map.version, Covered::all(&catalog))
}

fn check_marked(core: &Core, logs: &[Covered], marks: &Marks) -> Result<()> {
    let Some(log) = logs.iter().find(|log| !marks.contains_key(&log.group)) else { return Ok(()) };
    let catalog = core.catalog.borrow();
    let name = catalog.partition_of(log.group).map(|(topic, n)| format!("{}-{n}", topic.name));
    let name = name.unwrap_or_default();
    Err(unavailable(format_args!("{name} has no leader, or a transaction there does not end")))
}

impl Regions {
    /// Notes which partitions of this core the barrier watches. Their roles must follow the
    /// catalog.
    pub(crate) fn update_watched(&self) {
        let ((version, logs), mut watched) =
            (covered(&self.core), self.contacts.watched.borrow_mut());
        let run = if watched.run == 0 { self.core.rt.rand() | 1 } else { watched.run };
        let partitions = logs.iter().filter_map(|log| self.core.partition(log.group)).collect();
        *watched = Watched { version, run, partitions };
    }

    /// Executes a round on all cores of this node.
    pub(crate) async fn serve_round(&self, version: u64, step: Step) -> Result<Report> {
        let on_core = |id| {
            let step = step.clone();
            self.core.at(id, move |core| {
                Box::pin(async move { Self::of(&core).report(version, step).await })
            })
        };
        let mut all = Report::default();
        for report in try_join_all(&self.core.rt, self.core.core_ids().map(on_core)).await? {
            all.led.extend(report.led);
            all.terms.extend(report.terms);
        }
        Ok(all)
    }

    async fn report(&self, version: u64, step: Step) -> Report {
        let (core, watched) = (&self.core, self.contacts.watched.borrow().clone());
        let partitions = if watched.version == version { &watched.partitions[..] } else { &[] };
        let marks = || partitions.iter().filter_map(|it| Some((it, mark_of(it, watched.run)?)));
        let mut report = Report::default();
        match step {
            Step::Hold(ms) => {
                let (limit, led) = (Duration::from_millis(ms.into()), RefCell::new(Vec::new()));
                let quiesce = async |(partition, mark)| {
                    if quiesce(core, partition).await.is_ok() {
                        led.borrow_mut().push(mark);
                    }
                    Ok::<_, Infallible>(())
                };
                let drain = async {
                    core.router.commits.close(core.rt.mono() + limit.as_nanos() as u64).await;
                    try_join_all(&core.rt, marks().map(|(it, mark)| quiesce((&**it, mark)))).await
                };
                // A partition that is missing fails the attempt.
                let _ = timeout(&core.rt, limit, drain).await;
                report.led = led.take();
            }
            Step::Read => report.led.extend(marks().map(|(_, mark)| mark)),
            Step::Release => {
                report.led.extend(marks().map(|(_, mark)| mark));
                let replicas = watched.partitions.iter().filter(|it| it.is_replica());
                report.terms.extend(replicas.filter_map(|it| Some((it.group, it.term()?.0))));
                core.router.commits.open();
            }
            Step::Confirm(groups) => {
                let confirm = async |(partition, mark): (&Rc<Partition>, Mark)| {
                    let is_confirmed = partition.confirm().await.is_ok_and(|it| it.0 == mark.term);
                    Ok::<_, Infallible>(is_confirmed.then_some(mark))
                };
                let named = marks().filter(|(it, _)| groups.contains(&it.group));
                let Ok(confirmed) = try_join_all(&core.rt, named.map(confirm)).await;
                report.led.extend(confirmed.into_iter().flatten());
            }
        }
        report
    }
}

/// Returns the mark of a partition that this core leads.
pub(crate) fn mark_of(partition: &Partition, run: u64) -> Option<Mark> {
    let (term, state) = (partition.serves().ok()?, partition.state().ok()?);
    Some(Mark {
        group: partition.group,
        term: term.0,
        commits: partition.regional.commits().wrapping_add(run),
        start: state.start_offset,
        stable: state.stable_offset,
        end: state.high_watermark,
        has_open_transaction: partition.has_open_transaction(),
    })
}

/// Waits until a partition has no commit under way. One that takes no more writes also commits
/// those that it has accepted.
async fn quiesce(core: &Rc<Core>, partition: &Partition) -> Result<(), Failure> {
    let (group, role) = (partition.group, partition.regional.role());
    let number_in = |name| {
        let catalog = core.catalog.borrow();
        catalog
            .partition_of(group)
            .and_then(|(topic, number)| (topic.name == name).then_some(number))
    };
    if let Some(number) = number_in(OFFSETS) {
        while core.is_committing_at_home(number).await? {
            core.rt.sleep(POLL).await;
        }
    } else if role.is_some() || number_in(OUTBOX).is_some() {
        core.shards.settle(&**core, group, CommitTime::END).await.map_err(unavailable)?;
    }
    if role.is_some_and(|role| !role.writes()) {
        partition.wait_high_watermark(partition.state()?.end_offset).await?;
    }
    Ok(())
}
