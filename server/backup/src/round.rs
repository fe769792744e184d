//! A core's part in the rounds of a cut with the time T. Each round begins when all have ended the
//! one before.
//!
//! 1. *Close*: from now on, the core's clock gives only times after T.
//! 2. *Settle*: the transactions up to T end in all their partitions and groups.
//! 3. *Mark*: so the high watermarks now cover each of them whole.
//! 4. *Confirm*: that holds if no clock was set back, and no partition has had another leader.

use crate::messages::{Mark, Reply};
use millpond_node::Core;
use millpond_partition::{NodeError, Partition};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, NodeId, Offset, Rt, Term, rt::timeout};
use millpond_shard::CommitTime;
use std::{cell::RefCell, collections::BTreeMap, convert::Infallible, rc::Rc, time::Duration};

/// How long a core waits for its clock, for an election, and for the confirmations of leadership.
pub(crate) const SHORT_WAIT: Duration = Duration::from_secs(1);
/// How long it waits for transactions.
pub(crate) const SETTLE_WAIT: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(20);

/// The cut that a core takes part in.
#[derive(Default)]
struct Round {
    /// Its time, once the clock is past that.
    closed_ms: Option<i64>,
    /// The partitions that have settled, with the terms in which they did.
    settled: BTreeMap<GroupId, Term>,
}

fn round(core: &Core) -> Rc<RefCell<Round>> {
    core.extensions.get()
}

/// Returns the last commit time of a millisecond.
fn end_of(time_ms: i64) -> CommitTime {
    CommitTime::from_ms(time_ms.saturating_add(1)).previous()
}

/// Returns the partitions of this core, in the order of their groups.
fn partitions(core: &Core) -> Vec<Rc<Partition>> {
    let mut all = core.owned_partitions();
    all.sort_unstable_by_key(|partition| partition.group);
    all
}

pub(crate) async fn close(core: &Core, time_ms: i64) -> Reply {
    round(core).take();
    let pass = async {
        while {
            core.observe_cluster_time(end_of(time_ms).next());
            core.cluster_time() <= end_of(time_ms)
        } {
            core.rt.sleep(POLL).await;
        }
    };
    if timeout(&core.rt, SHORT_WAIT, pass).await.is_err() {
        let problem = format!("the clock of node {} is behind", core.identity.node_id);
        return Reply { problem: Some(problem), ..Reply::default() };
    }
    core.shards.resources().clock.watch();
    round(core).replace(Round { closed_ms: Some(time_ms), ..Round::default() });
    Reply::default()
}

pub(crate) async fn settle(core: &Rc<Core>, time_ms: i64) -> Reply {
    let (round, elected_by) = (round(core), core.rt.mono() + SHORT_WAIT.as_nanos() as u64);
    let settle = async |partition: Rc<Partition>| {
        let is_electing = || {
            use NodeError::{LeaderNotReady, NoLeader, ReplicaStarting};
            matches!(partition.serves(), Err(NoLeader | LeaderNotReady | ReplicaStarting))
        };
        while is_electing() && core.rt.mono() < elected_by {
            core.rt.sleep(POLL).await;
        }
        if let Ok(term) = partition.serves()
            && millpond_node::settle::settle(core, &partition, end_of(time_ms)).await.is_ok()
            && round.borrow().closed_ms == Some(time_ms)
        {
            round.borrow_mut().settled.insert(partition.group, term);
        }
        Ok::<_, Infallible>(())
    };
    // A partition that has not settled by then makes the cut incomplete.
    let all = try_join_all(&core.rt, partitions(core).into_iter().map(settle));
    let _ = timeout(&core.rt, SETTLE_WAIT, all).await;
    Reply::default()
}

/// Does not yield, so that it sees a commit in one journal in all its partitions or in none.
pub(crate) fn mark(core: &Core) -> Reply {
    let time_ms = core.cluster_time().ms();
    let mark = |partition: &Rc<Partition>| {
        let (group, term, state) =
            (partition.group, partition.serves().ok()?, partition.state().ok()?);
        let config = partition.log.config(group)?;
        Some(Mark {
            group,
            term: term.0,
            time_ms,
            start: state.start_offset.0,
            end: state.high_watermark.0,
            compacted_bytes: (config.compact || config.is_collection()).then_some(state.bytes),
            gaps: partition.regional.gaps().len() as u32,
        })
    };
    Reply { marks: partitions(core).iter().filter_map(mark).collect(), ..Reply::default() }
}

/// The terms that all replicas report show whether a partition has had another leader. If one of
/// them is silent, the leader asks its group instead.
pub(crate) async fn confirm(core: &Core, time_ms: i64, silent: &[NodeId]) -> Reply {
    let (round, reply) = (round(core), RefCell::new(Reply::default()));
    let is_closed = round.borrow().closed_ms == Some(time_ms)
        && core.shards.resources().clock.has_stayed_after(end_of(time_ms));
    let has_silent_replica = |group| {
        let catalog = core.catalog.borrow();
        let replicas = catalog.partition_of(group);
        let replicas =
            replicas.and_then(|(topic, n)| topic.partitions[n as usize].replicas.as_ref());
        let mut all = replicas.into_iter().flat_map(|it| it.now.iter().chain(it.wanted.iter()));
        all.any(|replica| silent.contains(&NodeId(replica.node)))
    };
    let all = partitions(core);
    let terms =
        all.iter().filter(|it| it.is_replica()).filter_map(|it| Some((it.group, it.term()?.0)));
    reply.borrow_mut().terms.extend(terms);
    let confirm = async |partition: &Rc<Partition>| {
        let (group, term) =
            (partition.group, round.borrow().settled.get(&partition.group).copied());
        if let Some(term) =
            term.filter(|term| is_closed && partition.serves().is_ok_and(|it| it == *term))
            && (!has_silent_replica(group) || partition.confirm_in(term).await.is_ok())
        {
            reply.borrow_mut().led.push((group, term.0));
        }
        Ok::<_, Infallible>(())
    };
    let _ =
        timeout(&core.rt, 2 * SHORT_WAIT, try_join_all(&core.rt, all.iter().map(confirm))).await;
    reply.into_inner()
}

pub(crate) async fn release(core: &Core, pins: Vec<(GroupId, Offset)>) -> Reply {
    for (group, offset) in &pins {
        if let Some(partition) = core.partition(*group) {
            partition.log.pin(*group, *offset);
        }
        core.rt.yield_if_needed().await;
    }
    core.log_dirs.logs().for_each(millpond_log::Log::prune_pins);
    core.backup.trims.borrow_mut().retain(|group, _| core.partition(*group).is_some());
    let pins = BTreeMap::from_iter(pins);
    core.backup.retain_arrivals(|it| match pins.get(&it.group) {
        Some(pin) => it.offset >= *pin,
        None => core.partition(it.group).is_some(),
    });
    Reply::default()
}
