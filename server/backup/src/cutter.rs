//! Makes the cuts, and keeps the repository small. Runs on the core that leads the catalog.

use crate::{
    calls::{self, broadcast, on_nodes},
    draft::{self, Draft, Survey},
    drill,
    local::{compute, local, name_of, of_failure, open},
    messages::{Reply, Step, Upload},
    round::{SETTLE_WAIT, SHORT_WAIT},
    status,
};
use futures_lite::future::or;
use millpond_metadata::catalog::{Backup, Hold};
use millpond_node::Core;
use millpond_repository::{
    Cut, Drill, Error, Manifest, Merged, ObjectId, Repository, Result, Unchecked, garbage, merge,
    plan_merge,
};
use millpond_runtime::{GroupId, Nanos, NodeId, Rt};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

/// Interval between cuts.
const INTERVAL: Duration = Duration::from_secs(5);
/// The first pause after a cut that has failed or is incomplete. It doubles up to [`INTERVAL`].
const RETRY: Duration = Duration::from_millis(100);
/// The time for a call, beyond what its round may wait for.
const CALL_WAIT: Duration = Duration::from_millis(500);
/// The time for the uploads of one cut.
const UPLOAD_NS: Nanos = 180_000_000_000;
/// The cuts from one checkpoint to the next. A reader needs all of them.
const CHECKPOINT_CUTS: u64 = 120;
/// How long an object stays after the last cut that needed it, for readers of that cut.
const GRACE_NS: Nanos = 600_000_000_000;

/// While uploads fail, a cut is written only for an expiry that is overdue by so much.
const EXPIRY_STEP_MS: i64 = 600_000;

/// A repository and its state.
#[derive(Clone)]
struct Loaded {
    repository: Repository,
    manifest: Rc<Manifest>,
}

/// The result of an attempt at a cut.
struct Outcome {
    /// Why it is not complete.
    problem: Option<String>,
    /// Whether more is to be uploaded at once.
    is_behind: bool,
    /// Whether the repository has accepted none of the uploads.
    has_failed: bool,
}

pub(crate) struct Cutter<'a> {
    core: &'a Rc<Core>,
    settings: &'a Backup,
    /// `None` after a failure: a write with an unknown outcome may have changed the repository.
    loaded: RefCell<Option<Loaded>>,
    /// What the next cut takes over.
    merged: RefCell<Vec<Merged>>,
    drill: RefCell<Option<Drill>>,
    /// The objects that merges cannot read, with the reasons.
    unreadable: RefCell<BTreeMap<String, Error>>,
}

impl<'a> Cutter<'a> {
    pub(crate) fn new(core: &'a Rc<Core>, settings: &'a Backup) -> Self {
        Self {
            core,
            settings,
            loaded: <_>::default(),
            merged: <_>::default(),
            drill: <_>::default(),
            unreadable: <_>::default(),
        }
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        or(Box::pin(self.make_cuts()), or(Box::pin(self.maintain()), Box::pin(self.make_drills())))
            .await;
    }

    async fn make_cuts(&self) {
        let (core, local, mut pause) = (self.core, local(self.core), RETRY);
        let mut status = status::of_settings(self.settings);
        core.backup.set_served(Some(0));
        loop {
            status::publish(&status, core, &local.backup);
            let (requests, began) = (core.backup.requests(), core.rt.mono());
            let outcome = self.cut().await;
            let problem = match &outcome {
                Ok(outcome) => outcome.problem.clone(),
                Err(error) => Some(error.to_string()),
            };
            let has_failed = outcome.as_ref().map_or(true, |it| it.has_failed);
            if let Some(problem) = problem.as_ref().filter(|_| has_failed && !status.is_failing) {
                tracing::warn!(problem, "the backup fails, and will be retried");
            }
            (status.is_failing, status.problem) = (has_failed, problem);
            status.damage = self.unreadable.borrow().values().next().map(Error::to_string);
            if let Some(loaded) = &*self.loaded.borrow() {
                status::describe(&mut status, &loaded.manifest, &core.catalog.borrow());
            }
            status::publish(&status, core, &local.backup);
            match outcome {
                Ok(Outcome { problem: None, is_behind, .. }) => {
                    core.backup.set_served(Some(requests));
                    let spent = Duration::from_nanos(core.rt.mono() - began);
                    let rest =
                        if is_behind { Duration::ZERO } else { INTERVAL.saturating_sub(spent) };
                    or(core.rt.sleep(rest), core.backup.next_request(requests)).await;
                    pause = RETRY;
                }
                Ok(Outcome { is_behind: true, .. }) => core.rt.sleep(RETRY).await,
                _ => {
                    if pause >= INTERVAL {
                        // Deletions do not wait for a backup that makes no progress.
                        core.backup.set_served(None);
                    }
                    core.rt.sleep(pause).await;
                    pause = INTERVAL.min(2 * pause);
                }
            }
        }
    }

    async fn cut(&self) -> Result<Outcome> {
        let outcome = self.try_cut().await;
        if outcome.is_err() {
            self.loaded.take();
        }
        outcome
    }

    async fn try_cut(&self) -> Result<Outcome> {
        let (core, Loaded { repository, manifest }) = (self.core, self.load().await?);
        let (survey, nodes, leaders) = self.survey().await?;
        let mut draft = Draft::new(&manifest, &survey, self.settings);
        let uploads = self.upload(manifest.cut + 1, draft.uploads(), &leaders).await;
        let made_progress = uploads.uploaded.iter().any(|it| !it.change.0.extents.is_empty());
        let (has_failed, now_ms) =
            (uploads.problem.is_some() && !made_progress, core.clock.expiry_ms());
        // A full repository gets room when old times expire.
        let is_overdue = now_ms > Some(manifest.first_ms + self.settings.keep_ms + EXPIRY_STEP_MS);
        if has_failed && !(is_overdue && draft.first_ms(now_ms) > manifest.first_ms) {
            self.loaded.replace(Some(Loaded { repository, manifest }));
            return Ok(Outcome { problem: uploads.problem, is_behind: false, has_failed });
        }
        uploads.uploaded.into_iter().for_each(|uploaded| draft.record(uploaded));
        // The merges stay in their place until the cut is written, so that none is made twice.
        let merged = self.merged.borrow().clone();
        merged.iter().for_each(|merged| draft.record_merge(merged.clone()));
        let is_behind = made_progress && draft.is_behind();
        let problem = draft
            .obstacle()
            .map(|group| uploads.problem.unwrap_or_else(|| self.describe(&survey, group)));
        let mut cut = draft.finish(now_ms);
        let drill = self.drill.borrow().clone();
        cut.drill = drill.clone().or(cut.drill);

        let manifest = Rc::new(self.write(&repository, Manifest::clone(&manifest), cut).await?);
        self.merged.borrow_mut().drain(..merged.len());
        if drill.is_some() {
            self.drill.take();
            local(core).wants_drill.set(false);
        }
        let pins = draft::pins(&manifest);
        self.loaded.replace(Some(Loaded { repository, manifest }));
        broadcast(core, nodes, Step::Release(pins), SHORT_WAIT).await;
        Ok(Outcome { problem, is_behind, has_failed })
    }

    async fn load(&self) -> Result<Loaded> {
        let known = self.loaded.borrow().clone();
        if let Some(known) = known.filter(|it| it.manifest.cut > 0) {
            // A directory that was emptied or unmounted would accept the next cut.
            return known.repository.read_cut(known.manifest.cut).await.map(|_| known);
        }
        // Another leader may have merged or deleted the same extents meanwhile.
        self.merged.take();
        let repository = open(self.core, &self.settings.location).await?;
        if repository.cipher.cluster() != self.core.identity.cluster_id {
            return Err(Error::Refused(
                "the repository holds the backup of another cluster".into(),
            ));
        }
        Ok(Loaded { manifest: Rc::new(repository.load().await?), repository })
    }

    /// Runs the [rounds](crate::round). Also returns the nodes that have responded, and the leaders.
    async fn survey(&self) -> Result<(Survey, Vec<NodeId>, BTreeMap<GroupId, NodeId>)> {
        let (core, all) = (self.core, calls::nodes(self.core));
        let time_ms = core.cluster_time().ms();
        let ask = async |nodes: Vec<NodeId>, step, wait| {
            broadcast(core, nodes, step, wait + CALL_WAIT).await
        };
        let nodes_of = |replies: &BTreeMap<NodeId, Reply>| Vec::from_iter(replies.keys().copied());
        let closed = ask(all.clone(), Step::Close(time_ms), SHORT_WAIT).await;
        // A log that is created from now on has only later times.
        core.catch_up().await.map_err(of_failure)?;
        let groups_end = core.catalog.borrow().groups_end();
        let mut survey = Survey { time_ms, groups_end, ..Survey::default() };
        for topic in core.catalog.borrow().topics() {
            // A region's journal only repeats other logs.
            let is_journal =
                millpond_metadata::catalog::regions::journal_owner(&topic.name).is_some();
            if core.catalog.borrow().hold_of(topic) != Hold::Locked && !is_journal {
                survey.required.extend(topic.partitions.iter().map(|partition| partition.group));
            }
        }
        let settled = ask(nodes_of(&closed), Step::Settle(time_ms), SETTLE_WAIT).await;
        let marked = ask(nodes_of(&settled), Step::Mark, SHORT_WAIT).await;
        let mut nodes = nodes_of(&marked);
        let confirmed = loop {
            let silent = all.iter().copied().filter(|node| !nodes.contains(node)).collect();
            let replies = ask(nodes.clone(), Step::Confirm(time_ms, silent), 2 * SHORT_WAIT).await;
            if replies.len() == std::mem::replace(&mut nodes, nodes_of(&replies)).len() {
                break replies.into_values().fold(Reply::default(), Reply::add);
            }
        };

        survey.required.retain(|group| core.catalog.borrow().partition_of(*group).is_some());
        let mut leaders = BTreeMap::new();
        for (node, reply) in marked.into_iter().filter(|(node, _)| nodes.contains(node)) {
            for mark in reply.marks.into_iter().filter(|it| survey.required.contains(&it.group)) {
                if survey.marks.get(&mark.group).is_none_or(|other| other.term < mark.term) {
                    survey.marks.insert(mark.group, mark);
                    leaders.insert(mark.group, node);
                }
            }
        }
        let term_of = |group| survey.marks.get(group).map(|mark| mark.term);
        let led = confirmed.led.iter().filter(|(group, term)| term_of(group) == Some(*term));
        let mut covered = BTreeSet::from_iter(led.map(|(group, _)| *group));
        for (group, _) in
            confirmed.terms.iter().filter(|(group, term)| term_of(group) < Some(*term))
        {
            covered.remove(group);
        }
        Ok((Survey { covered, ..survey }, nodes, leaders))
    }

    async fn upload(
        &self,
        cut: u64,
        all: Vec<Upload>,
        leaders: &BTreeMap<GroupId, NodeId>,
    ) -> Reply {
        let (core, mut waiting) = (self.core, BTreeMap::<NodeId, Vec<Upload>>::new());
        for task in all {
            waiting.entry(leaders[&task.mark.group]).or_default().push(task);
        }
        let (id, until, mut result) =
            (core.rt.rand(), core.rt.mono() + UPLOAD_NS, Reply::default());
        while !waiting.is_empty() && core.rt.mono() < until {
            let steps = waiting.into_iter().map(|(node, tasks)| {
                (node, Step::Upload { id, session: self.settings.session, cut, tasks })
            });
            let replies = on_nodes(core, Vec::from_iter(steps), 2 * SHORT_WAIT).await;
            waiting = BTreeMap::new();
            for (node, reply) in replies {
                match reply.is_uploading {
                    true => drop(waiting.insert(node, Vec::new())),
                    false => result = result.add(reply),
                }
            }
        }
        result
    }

    /// Writes a cut, or a checkpoint in its place, and returns the state after it.
    async fn write(
        &self,
        repository: &Repository,
        mut manifest: Manifest,
        mut cut: Cut,
    ) -> Result<Manifest> {
        manifest.apply(cut.clone());
        if manifest.checkpoint == 0 || cut.number - manifest.checkpoint >= CHECKPOINT_CUTS {
            cut = manifest.to_checkpoint();
            manifest.apply(cut.clone());
        }
        let (cipher, bytes) = (Arc::clone(&repository.cipher), prost::Message::encoded_len(&cut));
        let frame = compute(&self.core.rt, bytes, move || cipher.seal(&cut)).await?;
        repository.write_cut(manifest.cut, frame.into()).await.map(|()| manifest)
    }

    /// Says why a log keeps a cut from being complete.
    fn describe(&self, survey: &Survey, group: GroupId) -> String {
        let why = match (survey.marks.contains_key(&group), survey.covered.contains(&group)) {
            (false, _) => "has no leader that responds",
            (true, false) => {
                "has a new leader, a transaction that cannot end, or a leader with a wrong clock"
            }
            (true, true) => "is still being uploaded",
        };
        format!("{} {why}", name_of(self.core, group))
    }

    /// Merges extents, and deletes the objects that were already garbage a while ago.
    async fn maintain(&self) {
        let (rt, mut doomed, mut next_sweep) = (&self.core.rt, BTreeSet::new(), 0);
        loop {
            rt.sleep(INTERVAL).await;
            let loaded = self.loaded.borrow().clone().filter(|_| self.merged.borrow().is_empty());
            let Some(Loaded { repository, manifest }) = loaded else { continue };
            let work = async {
                if rt.mono() >= next_sweep {
                    let found = garbage(&repository, &manifest).await?;
                    for name in found.intersection(&doomed) {
                        repository.objects.delete(name).await?;
                    }
                    (doomed, next_sweep) = (found, rt.mono() + GRACE_NS);
                    // The operator may have put them back.
                    self.unreadable.take();
                }
                let merges =
                    plan_merge(&manifest, &self.unreadable.borrow().keys().cloned().collect());
                if !merges.is_empty() {
                    let object = ObjectId { cut: manifest.cut + 1, nonce: rt.rand(), bytes: 0 };
                    let check =
                        async |it: Unchecked| compute(rt, it.bytes(), || it.check()).await?;
                    self.merged.replace(merge(&repository, object, merges, check).await?);
                }
                Ok::<_, Error>(())
            };
            let Err(error) = work.await else { continue };
            if let Error::Missing(name) | Error::Damaged { name, .. } = &error {
                tracing::error!(%error, "the repository of the backup is damaged");
                self.unreadable.borrow_mut().insert(name.clone(), error);
            } else {
                tracing::debug!(%error, "failed to maintain the repository");
            }
        }
    }

    async fn make_drills(&self) {
        let (core, local) = (self.core, local(self.core));
        loop {
            core.rt.sleep(SHORT_WAIT).await;
            let Some(Loaded { repository, manifest }) = self.loaded.borrow().clone() else {
                continue;
            };
            let every_ms = self.settings.drill_every_ms;
            let last_ms = manifest.drill.as_ref().map_or(manifest.first_ms, |it| it.time_ms);
            let is_due = every_ms > 0 && manifest.time_ms.abs_diff(last_ms) >= every_ms as u64;
            let may_begin = self.drill.borrow().is_none() && manifest.last_point().is_some();
            if may_begin && (is_due || local.wants_drill.get()) {
                let result = drill::run(core, &repository).await;
                self.drill.replace(Some(result));
                core.backup.await_cut(&core.rt).await;
            }
        }
    }
}
