//! Follows the rounds of the balancer: makes samples, renews the forecast, and decides.

use super::history::{self, date};
use millpond_bson::{Document, doc};
use millpond_capacity::{
    forecast::{DAY, Forecast, STEPS_MAX, highest_until, steps_of},
    plan::Sample,
    scaler::{Decision, Health, Inputs, Policy, Scaler},
};
use millpond_metadata::catalog::{
    LOAD_HISTORY, SCALING_DECISIONS, Scaling, ScalingMode, cluster::NODES_MAX,
};
use millpond_node::Core;
use millpond_router::Result;
use millpond_runtime::{Rt, SchedulingClass};
use std::{cell::RefCell, collections::VecDeque, rc::Rc};

const SAMPLES_PER_DAY: i64 = 288;
/// The rounds whose mean is the load of the last seconds.
const RECENT_ROUNDS: usize = 3;
/// The last growths of which the slowest is the lead time.
const ARRIVALS: usize = 5;
/// The decisions that wait to be written. Further ones are only logged.
const UNWRITTEN_MAX: usize = 1_000;

/// The whole cluster in one round.
#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) sample: Sample,
    pub(crate) health: Health,
    /// The highest replication factor.
    pub(crate) replication: u32,
}

/// What the history predicts.
#[derive(Clone, Copy, Default)]
pub(super) struct Outlook {
    pub(super) forecast: Option<Forecast>,
    /// The half hours of history that it had.
    pub(super) steps: usize,
    /// How long nodes have taken from being wanted until their replicas had arrived.
    pub(super) lead_ms: Option<i64>,
}

/// What the leader of the catalog knows. It is lost with the leadership.
#[derive(Default)]
pub(super) struct State {
    scaler: Scaler,
    /// The load of the last rounds.
    recent: VecDeque<f64>,
    /// The rounds since the last sample.
    rounds: Vec<Sample>,
    /// The load of the last sample.
    load: Option<f64>,
    pub(super) outlook: Outlook,
    pub(super) last: Option<(Inputs, Decision)>,
    /// Whether the settings have changed since that decision.
    pub(super) is_outdated: bool,
    /// Since when more nodes are wanted, in the mode `on`.
    growing_since_ms: Option<i64>,
    unwritten: VecDeque<(i64, Document)>,
    pub(super) has_read: bool,
    is_writing: bool,
}

impl State {
    pub(super) fn of(core: &Core) -> Rc<RefCell<Self>> {
        core.extensions.get()
    }
}

/// Forgets what this node has seen as the leader of the catalog.
pub(crate) fn forget(core: &Core) {
    State::of(core).take();
    core.shards.resources().count(|it| it.nodes_wanted = None);
}

/// Takes in the totals of a round.
pub(crate) fn observe(core: &Rc<Core>, mut totals: Totals) {
    let (shared, settings) = (State::of(core), core.catalog.borrow().balancing().scaling);
    let state = &mut *shared.borrow_mut();
    totals.sample.time_ms = core.record_ms();
    state.recent.push_back(totals.sample.load);
    state.recent.drain(..state.recent.len().saturating_sub(RECENT_ROUNDS));
    let is_known = state.recent.len() == RECENT_ROUNDS && totals.sample.cores > 0.0;
    if settings.mode == ScalingMode::Off {
        (state.scaler, state.last) = <_>::default();
    } else if is_known {
        state.decide(&settings, &totals);
    }
    let wanted = state.last.map(|(inputs, decision)| [inputs.nodes, decision.wanted]);
    core.shards.resources().count(|it| it.nodes_wanted = wanted);
    state.rounds.push(totals.sample);
    if state.is_writing {
        state.rounds.drain(..state.rounds.len().saturating_sub(100));
        return;
    }
    let sample = state.take_sample(i64::from(settings.day_ms) / SAMPLES_PER_DAY);
    if sample.is_some() || !state.has_read || !state.unwritten.is_empty() {
        state.is_writing = true;
        let (core, shared, has_sample) = (Rc::clone(core), Rc::clone(&shared), sample.is_some());
        core.rt.clone().spawn("history of load", SchedulingClass::Background, async move {
            if let Err(error) = Box::pin(persist(&core, &shared, settings, sample)).await {
                // The forecast was for another time.
                shared.borrow_mut().outlook.forecast = None;
                if has_sample {
                    tracing::warn!(%error, "failed to record the load; scaling is reactive meanwhile");
                }
            }
            shared.borrow_mut().is_writing = false;
        });
    }
}

impl State {
    fn decide(&mut self, settings: &Scaling, Totals { sample, health, replication }: &Totals) {
        let policy = Policy {
            target: f64::from(settings.target_millionths) / 1e6,
            nodes_min: settings.nodes_min,
            nodes_max: if settings.nodes_max == 0 { NODES_MAX as u32 } else { settings.nodes_max },
            hold_ms: i64::from(settings.day_ms) / 24,
        };
        let load_now = self.recent.iter().sum::<f64>() / RECENT_ROUNDS as f64;
        let inputs = Inputs {
            time_ms: sample.time_ms,
            nodes: sample.nodes,
            cores_per_node: sample.cores / f64::from(sample.nodes),
            replication: *replication,
            load_now,
            load: self.load.unwrap_or(load_now),
            forecast: self.outlook.forecast,
            disk_use: sample.stored_bytes / sample.disk_bytes.max(1.0),
            health: *health,
        };
        let decision = self.scaler.decide(&policy, &inputs);
        let before = self.last.replace((inputs, decision)).map_or(inputs.nodes, |it| it.1.wanted);
        self.is_outdated = false;
        let is_short = decision.wanted > inputs.nodes;
        let has_arrived = !is_short && inputs.health == Health::Settled;
        let since_ms = self.growing_since_ms.take_if(|_| has_arrived);
        if is_short && settings.mode == ScalingMode::On {
            self.growing_since_ms.get_or_insert(inputs.time_ms);
        }
        // A growth that was called off says nothing about the lead time.
        let took_ms = since_ms.filter(|_| decision.wanted >= before).map(|it| inputs.time_ms - it);
        if decision.wanted == before && took_ms.is_none() {
            return;
        }
        let reason =
            took_ms.map_or(decision.reason.to_string(), |_| "the nodes have arrived".into());
        tracing::info!(nodes = inputs.nodes, wanted = decision.wanted, reason, "scaling");
        let entry = doc! {
            "_id": date(inputs.time_ms),
            "mode": settings.mode.name(),
            "nodes": i64::from(inputs.nodes),
            "nodesWanted": i64::from(decision.wanted),
            "nodesNeeded": i64::from(decision.needed),
            "reason": reason,
            "arrivedAfterMs": took_ms,
            "inputs": describe(&inputs),
            "targetPercent": 100.0 * policy.target,
            "nodesMin": i64::from(policy.nodes_min),
            "nodesMax": i64::from(policy.nodes_max),
        };
        if self.unwritten.len() < UNWRITTEN_MAX {
            self.unwritten.push_back((inputs.time_ms, entry));
        }
    }

    /// Returns the means of the rounds, once they cover the period.
    fn take_sample(&mut self, period_ms: i64) -> Option<Sample> {
        let ([first, ..], [.., last]) = (&self.rounds[..], &self.rounds[..]) else { return None };
        // The first round ends where the sample begins. Rounds are not exactly on time.
        if last.time_ms.abs_diff(first.time_ms) < period_ms as u64 * 49 / 50 {
            return None;
        }
        let (mut sample, rounds) = (last.clone(), &self.rounds[1..]);
        let mean =
            |of: &dyn Fn(&Sample) -> f64| rounds.iter().map(of).sum::<f64>() / rounds.len() as f64;
        sample.load = mean(&|it| it.load);
        (sample.bytes_in, sample.bytes_out) = (mean(&|it| it.bytes_in), mean(&|it| it.bytes_out));
        for logs in &mut sample.logs {
            let kind = logs.retention;
            let written = |it: &Sample| {
                it.logs.iter().filter(|it| it.retention == kind).map(|it| it.written_per_s).sum()
            };
            logs.written_per_s = mean(&written);
        }
        self.load = Some(sample.load);
        self.rounds.drain(..self.rounds.len() - 1);
        Some(sample)
    }
}

/// Returns the inputs of a decision as a document.
pub(super) fn describe(inputs: &Inputs) -> Document {
    doc! {
        "coresPerNode": inputs.cores_per_node,
        "replication": i64::from(inputs.replication),
        "loadNow": inputs.load_now,
        "load": inputs.load,
        "forecast": inputs.forecast.map(|it| it.load),
        "forecastWithHeadroom": inputs.forecast.map(|it| it.with_headroom),
        "forecastIsTrusted": inputs.forecast.is_some_and(|it| it.is_trusted),
        "diskUse": inputs.disk_use,
        "health": format!("{:?}", inputs.health).to_lowercase(),
    }
}

/// Writes the decisions and a sample. After a sample, and at first, reads the history for a
/// forecast.
async fn persist(
    core: &Core,
    state: &RefCell<State>,
    settings: Scaling,
    sample: Option<Sample>,
) -> Result<()> {
    let oldest = || state.borrow().unwritten.front().cloned();
    while let Some((time_ms, entry)) = oldest() {
        history::append(core, SCALING_DECISIONS, entry).await?;
        state.borrow_mut().unwritten.retain(|it| it.0 != time_ms);
    }
    if let Some(sample) = &sample {
        let (forecast, last) = (state.borrow().outlook.forecast, state.borrow().last);
        let document =
            history::describe(sample, forecast.map(|it| it.load), last.map(|it| it.1.wanted));
        history::append(core, LOAD_HISTORY, document).await?;
    }
    if sample.is_some() || !state.borrow().has_read {
        let outlook = outlook(core, settings.day_ms.into()).await?;
        let state = &mut *state.borrow_mut();
        (state.outlook, state.has_read) = (outlook, true);
    }
    Ok(())
}

async fn outlook(core: &Core, day_ms: i64) -> Result<Outlook> {
    let (step_ms, mut loads, mut arrivals) = (day_ms / DAY as i64, Vec::new(), Vec::new());
    let (span_ms, field) =
        (step_ms * STEPS_MAX as i64, |of: &Document, name| history::number(of.view(), name));
    // A query for a missing collection would ask the other nodes.
    let exists = |name| core.catalog.borrow().topic(name).is_some();
    if exists(LOAD_HISTORY) {
        let add =
            |time_ms, it: &Document| loads.extend(field(it, "load").map(|load| (time_ms, load)));
        history::read(core, LOAD_HISTORY, span_ms, add).await?;
    }
    if exists(SCALING_DECISIONS) {
        let add =
            |_, it: &Document| arrivals.extend(field(it, "arrivedAfterMs").map(|ms| ms as i64));
        history::read(core, SCALING_DECISIONS, span_ms, add).await?;
    }
    let lead_ms = arrivals.into_iter().rev().take(ARRIVALS).max();
    // The step after the lead time, which is at least one step.
    let horizon = 1 + (lead_ms.unwrap_or(0).max(1) as u64).div_ceil(step_ms as u64) as usize;
    let steps = steps_of(&loads, core.record_ms(), day_ms);
    let (count, job) = (steps.len(), move || highest_until(&steps, horizon));
    let forecast = core.rt.offload("forecast the load", job).await.ok().flatten();
    Ok(Outlook { forecast, steps: count, lead_ms })
}
