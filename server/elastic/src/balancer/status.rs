//! The requests of operators to the balancer, and the calls of other nodes.

use super::{
    report,
    round::{Call, Entry, State, invalid, name_of, send},
    settings::{Settings, ZoneMember},
    survey::LISTED_MAX,
    view::Node,
};
use crate::scaling::{self, Question};
use bytes::Bytes;
use millpond_bson::{Array, Document, ValueRef, doc};
use millpond_metadata::catalog::META_GROUP;
use millpond_node::{Core, meta::Change};
use millpond_runtime::{CoreId, GroupId, LocalBoxFuture, Nanos, Rt};
use millpond_shard::proto;
use millpond_wire::messages::{Failure, Opaque};
use std::{rc::Rc, time::Duration};

/// How often a request looks for the leader of the catalog, and the pause in between.
const ATTEMPTS_MAX: u32 = 50;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

/// The balancer of the cluster, from any core. The caller checks permissions.
#[derive(Clone, Copy)]
pub struct Balancer<'a>(pub &'a Rc<Core>);

impl<'a> Balancer<'a> {
    /// Changes some settings, or none. Returns all of them, the loads, the plan and the last steps.
    pub fn configure(self, settings: Settings) -> LocalBoxFuture<'a, Result<Document, Failure>> {
        self.at_leader(Call::Status(settings))
    }

    /// Responds to a question on scaling or capacity.
    pub fn ask(self, question: Question) -> LocalBoxFuture<'a, Result<Document, Failure>> {
        self.at_leader(Call::Scaling(question))
    }

    fn at_leader(self, call: Call) -> LocalBoxFuture<'a, Result<Document, Failure>> {
        Box::pin(async move {
            let (core, mut attempts) = (self.0, 1);
            loop {
                let status = match core.leaders.leader_of(META_GROUP) {
                    Some(leader) if leader.0 != core.identity.node_id => {
                        send(core, leader, &call).await
                    }
                    _ => execute(core, call.clone()).await,
                };
                match status {
                    Err(failure) if !failure.is_final() && attempts < ATTEMPTS_MAX => attempts += 1,
                    status => return Document::from_bytes(status?).map_err(invalid),
                }
                core.rt.sleep(ATTEMPT_PAUSE).await;
            }
        })
    }
}

/// Responds to a request of the kind `Balance`, which only a node may send.
pub fn respond(core: &Rc<Core>, request: Opaque) -> LocalBoxFuture<'_, Result<Opaque, Failure>> {
    Box::pin(async move {
        Ok(Opaque { body: execute(core, proto::decode(&request.body).map_err(invalid)?).await? })
    })
}

async fn execute(core: &Rc<Core>, call: Call) -> Result<Bytes, Failure> {
    match call {
        Call::Report => Ok(proto::encode(&report::of_node(core).await?)),
        Call::Status(settings) => configure_here(core, settings).await,
        Call::Scaling(question) => {
            let respond = async move |core: Rc<Core>| {
                core.ensure_meta_leader().await?;
                Ok(Box::pin(scaling::respond(&core, question)).await?.into_bytes())
            };
            core.at(CoreId(0), respond).await?
        }
    }
}

async fn configure_here(core: &Rc<Core>, settings: Settings) -> Result<Bytes, Failure> {
    let configure = async move |core: Rc<Core>| {
        core.ensure_meta_leader().await?;
        let old = core.catalog.borrow().balancing();
        if settings.applied_to(old) != old {
            core.change(Change::Balancing(settings.applied_to(old))).await?;
        }
        if let Some(ZoneMember { zone, node, is_member }) = settings.member {
            core.change(Change::Zone(zone, node, is_member)).await?;
        }
        Ok(status(&core, &State::of(&core).borrow()).into_bytes())
    };
    core.at(CoreId(0), configure).await?
}

fn status(core: &Core, state: &State) -> Document {
    let settings = core.catalog.borrow().balancing();
    let entries =
        |all: &mut dyn Iterator<Item = &Entry>| Array::from_iter(all.take(LISTED_MAX).map(entry));
    let busiest = state.survey.busiest.iter().map(|it| {
        doc! {"name": name_of(core, it.id), "group": it.id.0 as i64, "node": it.nodes[0] as i64, "load": it.leader_load}
    });
    let copies =
        state.copies.iter().take(LISTED_MAX).map(|(to, began)| copy(core, state, *to, *began));
    doc! {
        "mode": if settings.is_paused { "off" } else { "full" },
        "inBalancerRound": !state.copies.is_empty(),
        "numBalancerRounds": state.rounds as i64,
        "isObserving": state.is_observing(),
        "splits": settings.splits,
        "busyPercent": f64::from(settings.busy_millionths) / 1e4,
        "splitBytes": settings.split_bytes as i64,
        "repairAfterMs": settings.repair_after_ms as i64,
        "copyBytesPerSecond": settings.copy_bytes_per_s as i64,
        "nodes": Array::from_iter(state.survey.nodes.iter().map(|(id, it)| node(*id, it))),
        "busiest": Array::from_iter(busiest),
        "copies": Array::from_iter(copies),
        "plan": entries(&mut state.plan.iter()),
        "history": entries(&mut state.history.iter().rev()),
    }
}

fn entry(Entry { time_ms, name, action, reason, is_refusal }: &Entry) -> Document {
    let time = ValueRef::DateTime(*time_ms);
    doc! {"time": time, "name": name.as_str(), "action": action.as_str(), "reason": reason.as_str(), "isRefusal": *is_refusal}
}

fn node(id: u64, node: &Node) -> Document {
    doc! {
        "node": id as i64,
        "silentMs": node.silent_ms as i64,
        "cores": Array::from_iter(node.cores.iter().map(|core| core.mean)),
        "freeBytes": node.free_bytes as i64,
        "diskBytes": node.disk_bytes as i64,
    }
}

/// Describes the copy of a group to a node, which had so many bytes at a time.
fn copy(
    core: &Core,
    state: &State,
    (group, node): (GroupId, u64),
    (began, first_bytes): (Nanos, u64),
) -> Document {
    let [done, total] = state.survey.copies.get(&(group, node)).copied().unwrap_or_default();
    let per_ms = done.saturating_sub(first_bytes) as f64 / ((core.rt.mono() - began) as f64 / 1e6);
    doc! {
        "name": name_of(core, group),
        "to": node as i64,
        "bytes": total as i64,
        "bytesLeft": (total - done) as i64,
        "msLeft": (per_ms > 0.0).then(|| ((total - done) as f64 / per_ms) as i64),
    }
}
