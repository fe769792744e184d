//! The requests of operators: the state and the settings of scaling, its history, and the plan.

use super::{
    follow::{self, State},
    history::{self, date},
};
use millpond_bson::{Array, Document, doc};
use millpond_capacity::{
    forecast::DAY,
    plan::{Assumptions, Limit, Plan, Resource},
};
use millpond_metadata::catalog::{
    Balancing, LOAD_HISTORY, SCALING_DECISIONS, Scaling, ScalingMode,
};
use millpond_node::{Core, meta::Change};
use millpond_router::DocumentError;
use millpond_runtime::Rt;
use millpond_shard::{proto_enums, proto_structs};
use millpond_wire::messages::{Code, Failure};
use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

/// The days of history that a plan extends.
const PLANNED_FROM_DAYS: i64 = 90;
/// The rows of a plan.
const PERIODS: i64 = 12;
/// 10 Gbit/s.
const NETWORK_BYTES_PER_S: u64 = 1_250_000_000;
/// The most points and decisions in a history.
const POINTS_MAX: i64 = 360;
const DECISIONS_MAX: usize = 100;
/// The fields of samples that a history has. Each point is the highest of its samples.
const SERIES: [&str; 8] =
    ["load", "forecast", "nodes", "nodesWanted", "storedBytes", "diskBytes", "bytesIn", "bytesOut"];

/// A request to the leader of the catalog.
#[derive(Clone, Debug)]
pub enum Question {
    /// Changes some settings, or none. Returns all of them, and the last decision.
    Status(ScalingSettings),
    /// Returns the samples and decisions of so many milliseconds.
    History(u64),
    /// Returns the limits, and the needs of the months ahead.
    Plan(WhatIf),
}

/// The fields of [`Scaling`] to change.
#[derive(Clone, Debug, Default)]
#[expect(missing_docs, reason = "they are those of `Scaling`")]
pub struct ScalingSettings {
    pub mode: Option<String>,
    pub nodes_min: Option<u32>,
    pub nodes_max: Option<u32>,
    pub target_millionths: Option<u32>,
    pub day_ms: Option<u32>,
}

/// What a plan assumes in place of the history.
#[derive(Clone, Debug, Default)]
pub struct WhatIf {
    /// The time that it covers; a year by default.
    pub horizon_ms: Option<u64>,
    /// The load after a month, in millionths of the present one.
    pub monthly_millionths: Option<u64>,
    /// The retention of all topics that have one.
    pub retention_ms: Option<u64>,
    /// Whether the largest zone is down, and not just one node.
    pub loses_zone: bool,
    /// The load that is added, in millionths of a core.
    pub further_millionths: u64,
    /// The bytes per second that a node can send or receive.
    pub network_bytes_per_s: Option<u64>,
}

proto_enums! {
    Question { 1 => Status(1: settings), 2 => History(1: span_ms), 3 => Plan(1: what_if) }
}
proto_structs! {
    ScalingSettings { 1: mode, 2: nodes_min, 3: nodes_max, 4: target_millionths, 5: day_ms }
    WhatIf {
        1: horizon_ms, 2: monthly_millionths, 3: retention_ms, 4: loses_zone, 5: further_millionths,
        6: network_bytes_per_s,
    }
}

/// Responds on core 0 of the node that leads the catalog.
pub(crate) async fn respond(core: &Rc<Core>, question: Question) -> Result<Document, Failure> {
    match question {
        Question::Status(settings) => {
            let old = core.catalog.borrow().balancing();
            let scaling = settings.applied_to(old.scaling)?;
            if scaling != old.scaling {
                core.change(Change::Balancing(Balancing { scaling, ..old })).await?;
                let state = State::of(core);
                let state = &mut *state.borrow_mut();
                (state.is_outdated, state.has_read) = (true, false);
            }
            Ok(status(&scaling, &State::of(core).borrow()))
        }
        Question::History(span_ms) => history(core, bounded(span_ms)).await.map_err(unavailable),
        Question::Plan(what_if) => plan(core, &what_if).await,
    }
}

/// Returns a span of at most a century.
fn bounded(ms: u64) -> i64 {
    ms.min(36_500 * 86_400_000) as i64
}

fn unavailable(error: DocumentError) -> Failure {
    Failure::new(Code::Unavailable, format!("the history of load cannot be read: {error}"), "retry")
}

fn refused(why: impl Into<String>) -> Failure {
    Failure::new(Code::InvalidArgument, why, "")
}

impl ScalingSettings {
    fn applied_to(&self, old: Scaling) -> Result<Scaling, Failure> {
        let mode = self.mode.as_deref().map_or(Some(old.mode), ScalingMode::named);
        Ok(Scaling {
            mode: mode.ok_or_else(|| refused("the mode is off, advise or on"))?,
            nodes_min: self.nodes_min.unwrap_or(old.nodes_min),
            nodes_max: self.nodes_max.unwrap_or(old.nodes_max),
            target_millionths: self.target_millionths.unwrap_or(old.target_millionths),
            day_ms: self.day_ms.unwrap_or(old.day_ms),
        })
    }
}

fn status(settings: &Scaling, state: &State) -> Document {
    let last = state.last.filter(|_| !state.is_outdated);
    let count = |nodes: u32| i64::from(nodes);
    let reason = match last {
        Some((_, decision)) => decision.reason.to_string(),
        None if settings.mode == ScalingMode::Off => "scaling is off".into(),
        None => "the next decision comes within half a minute".into(),
    };
    doc! {
        "mode": settings.mode.name(),
        "nodesMin": count(settings.nodes_min),
        "nodesMax": (settings.nodes_max > 0).then(|| count(settings.nodes_max)),
        "targetPercent": f64::from(settings.target_millionths) / 1e4,
        "nodes": last.map(|it| count(it.0.nodes)),
        "nodesWanted": last.map(|it| count(it.1.wanted)),
        "nodesNeeded": last.map(|it| count(it.1.needed)),
        "reason": reason,
        "inputs": last.map(|it| follow::describe(&it.0)),
        "historyDays": state.outlook.steps as f64 / DAY as f64,
        "leadMs": state.outlook.lead_ms,
    }
}

async fn history(core: &Core, span_ms: i64) -> Result<Document, DocumentError> {
    let day_ms = i64::from(core.catalog.borrow().balancing().scaling.day_ms);
    let interval_ms = (span_ms / POINTS_MAX).max(day_ms / 288);
    let mut points = BTreeMap::<i64, (i64, [Option<f64>; SERIES.len()])>::new();
    let add = |time_ms: i64, sample: &Document| {
        let (last_ms, values) = points.entry(time_ms / interval_ms).or_default();
        *last_ms = time_ms;
        for (value, name) in values.iter_mut().zip(SERIES) {
            *value =
                value.iter().copied().chain(history::number(sample.view(), name)).reduce(f64::max);
        }
    };
    history::read(core, LOAD_HISTORY, span_ms, add).await?;
    let mut decisions = VecDeque::new();
    let add = |_, decision: &Document| {
        decisions.push_front(decision.view().to_document());
        decisions.truncate(DECISIONS_MAX);
    };
    history::read(core, SCALING_DECISIONS, span_ms, add).await?;
    let mut series = millpond_bson::DocumentBuilder::new();
    series.append("time", Array::from_iter(points.values().map(|it| it.0 as f64)));
    for (at, name) in SERIES.into_iter().enumerate() {
        series.append(name, Array::from_iter(points.values().map(|it| it.1[at])));
    }
    Ok(doc! {
        "intervalMs": interval_ms,
        "series": series.finish(),
        "decisions": Array::from_iter(decisions),
    })
}

async fn plan(core: &Core, what_if: &WhatIf) -> Result<Document, Failure> {
    let assumptions = assume(core, what_if)?;
    let (mut samples, day_ms) = (Vec::new(), assumptions.day_ms);
    // An imported sample may have only a load, for the forecast.
    let add = |time_ms, it: &Document| {
        samples
            .extend(Some(history::parse(time_ms, it)).filter(|it| it.nodes > 0 && it.cores > 0.0));
    };
    history::read(core, LOAD_HISTORY, PLANNED_FROM_DAYS * day_ms, add)
        .await
        .map_err(unavailable)?;
    let horizon_ms = what_if.horizon_ms.map_or(PERIODS * 30 * day_ms, bounded);
    let job = move || {
        let (plan, first, last) =
            (Plan::new(&samples, assumptions)?, samples.first()?, samples.last()?);
        let period = |number| {
            let after_ms = horizon_ms / PERIODS * number;
            doc! {
                "time": date(last.time_ms + after_ms),
                "nodes": i64::from(plan.nodes(after_ms)),
                "load": plan.used(Resource::Cpu, after_ms),
                "storedBytes": plan.used(Resource::Disk, after_ms),
            }
        };
        Some(doc! {
            "time": date(last.time_ms),
            "historyDays": (last.time_ms - first.time_ms) as f64 / day_ms as f64,
            "nodes": i64::from(last.nodes),
            "nodesLost": i64::from(plan.nodes_lost()),
            "limits": Array::from_iter(plan.limits().iter().map(describe)),
            "periods": Array::from_iter((0..=PERIODS).map(period)),
        })
    };
    let planned = core.rt.offload("plan the capacity", job).await.ok().flatten();
    planned.ok_or_else(|| refused("the cluster has no history of load yet: it takes ten minutes"))
}

fn assume(core: &Core, what_if: &WhatIf) -> Result<Assumptions, Failure> {
    let catalog = core.catalog.borrow();
    let (settings, mut zones) = (catalog.balancing().scaling, BTreeMap::<&str, u32>::new());
    catalog.nodes().for_each(|(_, node)| *zones.entry(&node.rack).or_default() += 1);
    let nodes_lost = match what_if.loses_zone {
        true if zones.len() < 2 => return Err(refused("all nodes are in one zone: see --rack")),
        true => zones.into_values().max().unwrap_or(0),
        false => 1,
    };
    Ok(Assumptions {
        day_ms: settings.day_ms.into(),
        target: f64::from(settings.target_millionths) / 1e6,
        growth: what_if.monthly_millionths.map(|it| it as f64 / 1e6 - 1.0),
        retention_ms: what_if.retention_ms,
        nodes_lost,
        loses_zone: what_if.loses_zone,
        further_load: what_if.further_millionths as f64 / 1e6,
        network_per_node: what_if.network_bytes_per_s.unwrap_or(NETWORK_BYTES_PER_S).max(1) as f64,
        partitions_max: catalog.partitions_max() as f64,
    })
}

fn describe(limit: &Limit) -> Document {
    doc! {
        "resource": format!("{:?}", limit.resource).to_lowercase(),
        "used": limit.used,
        "max": limit.max,
        "likely": limit.likely_ms.map(date),
        "earliest": limit.earliest_ms.map(date),
    }
}
