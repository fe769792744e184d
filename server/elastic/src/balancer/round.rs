//! Collects the reports and begins the steps. Runs on core 0 of the node that leads the catalog.

use super::{
    observations::Observations,
    plan::Action,
    report::{self, Meter},
    settings::Settings,
    survey::{Survey, survey},
    view::Group,
};
use crate::{Elastic, Selector, handover::is_transient, scaling};
use bytes::Bytes;
use millpond_metadata::catalog::{META_GROUP, Namespace, ShardChange, ShardStep};
use millpond_node::{Core, meta::Change};
use millpond_router::{Caller, concurrent::try_join_all};
use millpond_runtime::{
    CoreId, GroupId, Nanos, NodeId, Rt, Runtime, SchedulingClass,
    rt::{timeout, to_next},
};
use millpond_shard::{proto, proto_enums};
use millpond_wire::messages::{Code, Failure, Kind, Opaque};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    rc::Rc,
    time::Duration,
};

/// Rounds are ten seconds apart. In tests with a short day, they keep at least this distance.
const ROUNDS_PER_DAY: u32 = 8_640;
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// How long a node has for its report.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// The rounds for which a new leader only observes.
const OBSERVED_ROUNDS: u64 = 6;
/// The steps that are remembered.
const HISTORY_MAX: usize = 100;

/// A request to another node.
#[derive(Clone, Debug)]
pub(super) enum Call {
    /// Returns its [`report::Report`].
    Report,
    /// For the leader of the catalog: changes these settings, and returns the status as BSON.
    Status(Settings),
    /// For the same: responds to a question on scaling, as BSON.
    Scaling(scaling::Question),
}

proto_enums! {
    Call { 1 => Report, 2 => Status(1: settings), 3 => Scaling(1: question) }
}

/// A decision in words.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) time_ms: i64,
    pub(super) name: String,
    pub(super) action: String,
    pub(super) reason: String,
    pub(super) is_refusal: bool,
}

/// What the leader of the catalog knows. It is lost with the leadership.
#[derive(Default)]
pub(super) struct State {
    /// Empty while a round has them on the thread pool.
    observations: Observations,
    /// The handovers that have failed since the last round, and why.
    failures: Vec<(GroupId, String)>,
    pub(super) survey: Survey,
    pub(super) rounds: u64,
    /// The decisions of the last round, also those that it has not acted on.
    pub(super) plan: Vec<Entry>,
    /// The steps that were begun, and the failures of some. The oldest is first.
    pub(super) history: VecDeque<Entry>,
    /// For each copy that is under way, by its group and node: a time, and its size then.
    pub(super) copies: BTreeMap<(GroupId, u64), (Nanos, u64)>,
}

impl State {
    pub(super) fn of(core: &Core) -> Rc<RefCell<Self>> {
        core.extensions.get()
    }

    pub(super) fn is_observing(&self) -> bool {
        self.rounds < OBSERVED_ROUNDS
    }

    fn remember(&mut self, entry: Entry) {
        tracing::info!(
            group = entry.name,
            action = entry.action,
            reason = entry.reason,
            "balancing"
        );
        self.history.push_back(entry);
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
    }
}

/// Lets a core report. `busy` returns how long it has worked. On core 0, starts the rounds.
pub(crate) fn start(core: &Rc<Core>, busy: fn(&Runtime) -> Nanos) {
    let (rt, weak, meter) = (core.rt.clone(), Rc::downgrade(core), core.extensions.get::<Meter>());
    meter.busy.set(Some(busy));
    meter.last.set((rt.mono(), busy(&rt)));
    if core.id() != CoreId(0) {
        return;
    }
    core.rt.spawn("balance", SchedulingClass::Serve, async move {
        let mut known_term = None;
        loop {
            let Some(day_ms) =
                weak.upgrade().map(|it| it.catalog.borrow().balancing().scaling.day_ms)
            else {
                return;
            };
            let interval =
                (Duration::from_millis(day_ms.into()) / ROUNDS_PER_DAY).max(INTERVAL_MIN);
            rt.sleep(to_next(&rt, interval)).await;
            let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) else {
                return;
            };
            let term = core.partition(META_GROUP).and_then(|meta| meta.serves().ok());
            if std::mem::replace(&mut known_term, term) != term {
                State::of(&core).take();
                scaling::forget(&core);
            }
            if term.is_some() {
                Box::pin(round(&core)).await;
            }
            let refusals = State::of(&core).borrow().plan.iter().filter(|it| it.is_refusal).count();
            core.shards.resources().count(|it| it.balancer_refusals = refusals as u64);
        }
    });
}

/// Sends a call to another node, and returns the body of its response.
pub(super) async fn send(core: &Core, node: NodeId, call: &Call) -> Result<Bytes, Failure> {
    let reply: Opaque =
        core.peers.call(node, Kind::Balance, &Opaque { body: proto::encode(call) }).await?;
    Ok(reply.body)
}

pub(super) fn invalid(why: impl ToString) -> Failure {
    Failure::new(Code::BadRequest, why.to_string(), "upgrade all nodes")
}

/// Returns the encoded report of a node.
async fn report_of(core: &Rc<Core>, node: NodeId) -> Result<Bytes, Failure> {
    if node.0 == core.identity.node_id {
        return Ok(proto::encode(&report::of_node(core).await?));
    }
    send(core, node, &Call::Report).await
}

async fn round(core: &Rc<Core>) {
    // Nodes of an earlier release do not report, and would count as lost.
    if core.catalog.borrow().version() < millpond_metadata::catalog::ClusterVersion::HANDOVERS {
        return;
    }
    let ask = async |node: NodeId| {
        let report = timeout(&core.rt, REPORT_WAIT, report_of(core, node)).await;
        Ok::<_, Infallible>((node.0, report.ok().and_then(Result::ok)))
    };
    let nodes = core.peers.ids().into_iter().chain([NodeId(core.identity.node_id)]);
    let Ok(reports) = try_join_all(&core.rt, nodes.map(ask)).await;
    let (state, now) = (State::of(core), core.rt.mono());
    let mut observations = std::mem::take(&mut state.borrow_mut().observations);
    for (group, why) in state.borrow_mut().failures.drain(..) {
        observations.note_failure(group, why, now);
    }
    observations.wall_ms = core.record_ms();
    // The copy shares the topics.
    let catalog = core.catalog.borrow().clone();
    let (log_dirs, is_paused) =
        (catalog.log_dirs(core.identity.log_dirs), catalog.balancing().is_paused);
    let job = move || (survey(&mut observations, &catalog, reports, log_dirs, now), observations);
    let Ok((mut survey, observations)) = core.rt.offload("plan the balance", job).await else {
        return;
    };
    scaling::observe(core, std::mem::take(&mut survey.totals));
    let decisions = std::mem::take(&mut survey.decisions);
    let entries = Vec::from_iter(decisions.iter().map(|it| describe(core, it)));
    {
        let state = &mut *state.borrow_mut();
        let first_seen = |(key, [done, _]): (&_, &[u64; 2])| {
            (*key, state.copies.get(key).copied().unwrap_or((now, *done)))
        };
        state.copies = survey.copies.iter().map(first_seen).collect();
        (state.observations, state.survey, state.plan) = (observations, survey, entries.clone());
        state.rounds += 1;
        if state.is_observing() || is_paused {
            return;
        }
    }
    for ((group, action, _), entry) in
        decisions.into_iter().zip(entries).filter(|it| !it.1.is_refusal)
    {
        begin(core, group, action, entry).await;
    }
}

/// Returns the topic of a group, and the number of its partition or shard.
pub(super) fn name_of(core: &Core, group: GroupId) -> String {
    let catalog = core.catalog.borrow();
    match (catalog.shard_of(group), catalog.partition_of(group)) {
        (Some((topic, shard)), _) => format!("{} shard {}", topic.label(), shard.number),
        (None, found) => {
            found.map(|(topic, number)| format!("{}-{number}", topic.name)).unwrap_or_default()
        }
    }
}

fn describe(core: &Core, (group, action, reason): &(Group, Action, String)) -> Entry {
    let words = match action {
        Action::Reassign(nodes) => {
            let only_in =
                |these: &[u64], those: &[u64]| these.iter().copied().find(|it| !those.contains(it));
            match only_in(&group.nodes, nodes).zip(only_in(nodes, &group.nodes)) {
                Some((from, to)) => format!("move a replica from node {from} to node {to}"),
                None => format!("move the leader to node {}", nodes[0]),
            }
        }
        Action::ChangeCore(core) => format!("move to core {core}"),
        Action::SplitLoad(share, node, core) => {
            format!("split {:.0} % of its load off to core {core} of node {node}", share * 100.0)
        }
        Action::SplitSize => "split in the middle".into(),
        Action::SplitAt(_) => "split at the border of a zone".into(),
        Action::Merge => "merge with the next shard".into(),
        Action::Refuse => "none".into(),
    };
    let (time_ms, name) = (core.record_ms(), name_of(core, group.id));
    Entry {
        time_ms,
        name,
        action: words,
        reason: reason.clone(),
        is_refusal: *action == Action::Refuse,
    }
}

/// Begins a step, unless the group has changed since the view.
async fn begin(core: &Rc<Core>, group: Group, action: Action, entry: Entry) {
    let found = {
        let catalog = core.catalog.borrow();
        let found = catalog
            .partition_of(group.id)
            .filter(|(topic, at)| topic.partitions[*at as usize].target_nodes() == group.nodes);
        found.map(|(topic, at)| {
            let number = catalog.shard_of(group.id).map_or(at, |(_, shard)| shard.number);
            (topic.topic_id, number, topic.collection.as_ref().map(|it| it.namespace.clone()))
        })
    };
    let Some((topic_id, number, namespace)) = found else { return };
    let (state, mut concerned) = (State::of(core), group.nodes.clone());
    concerned.extend(if let Action::Reassign(nodes) = &action {
        nodes.clone()
    } else {
        Vec::new()
    });
    state.borrow_mut().observations.note_step(group.id, concerned, core.rt.mono());
    state.borrow_mut().remember(entry.clone());
    core.shards.resources().count(|counters| counters.balancer_steps += 1);
    let failed = move |why: String| Entry {
        action: format!("failed to {}", entry.action),
        reason: why,
        is_refusal: true,
        ..entry
    };
    if let Action::Reassign(nodes) = action {
        let change = ShardChange { topic_id, step: ShardStep::Reassign(number, nodes) };
        if let Err(failure) = core.change(Change::Shards(change)).await {
            state.borrow_mut().remember(failed(failure.message));
        }
    } else if let Some(namespace) = namespace {
        let core = Rc::clone(core);
        core.rt.clone().spawn("change shards", SchedulingClass::Serve, async move {
            let Err(error) = hand_over(&core, &namespace, number, &group, action).await else {
                return;
            };
            if !is_transient(&error) {
                state.borrow_mut().failures.push((group.id, error.to_string()));
            }
            state.borrow_mut().remember(failed(error.to_string()));
        });
    }
}

async fn hand_over(
    core: &Core,
    namespace: &Namespace,
    number: u32,
    group: &Group,
    action: Action,
) -> millpond_router::Result<()> {
    let (caller, shard) = (Caller::default(), Selector::Number(number));
    let elastic = Elastic { core, caller: &caller, namespace };
    match action {
        Action::ChangeCore(log_dir) => elastic.relocate(shard, None, Some(log_dir)).await,
        Action::SplitLoad(share, node, log_dir) => {
            let keys = group.shard.as_ref().map_or(&[][..], |it| &it.keys);
            elastic.split_off(number, share, keys, (node, log_dir)).await
        }
        Action::SplitSize => elastic.split(shard, None).await,
        Action::SplitAt(upper) => elastic.split_at(number, upper).await,
        Action::Merge => elastic.merge_with_next(number).await,
        Action::Reassign(_) | Action::Refuse => Ok(()),
    }
}
