//! Starts the tasks of the handovers, partitions and sealed shards that a core leads.

use crate::{handover, retire, sequencer};
use futures_lite::future::or;
use millpond_metadata::catalog::Topic;
use millpond_node::Core;
use millpond_runtime::{GroupId, LocalBoxFuture, Rt, SchedulingClass};
use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

/// Interval between checks for new leaderships: while a handover is under way, and otherwise.
const BUSY_POLL: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(250);
/// The pause after a look at all topics, for each of them. It bounds the cost of many changes.
const PAUSE_PER_TOPIC: Duration = Duration::from_micros(5);

/// Work that the leader of a group has, whichever core that is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    /// For the first source of the handover with this id.
    Handover(u64),
    /// For the sealed first shard of a partition.
    Order,
    /// For a sealed shard that still has its documents.
    Retire,
    /// For every replica of a partition's first shard once that is retired.
    Trim,
}

/// Starts the task that gives this core its duties. It has no timer while no collection has any.
pub(crate) fn start(core: &Rc<Core>) {
    let (rt, weak, changes) = (core.rt.clone(), Rc::downgrade(core), core.catalog.changes());
    core.rt.spawn("supervise shards", SchedulingClass::Serve, async move {
        let (running, mut known, mut duties) = (Rc::default(), None, Vec::new());
        while let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) {
            let (changed, mut pause) = (changes.notified(), Duration::ZERO);
            if known.replace(core.catalog.version()) != Some(core.catalog.version()) {
                let catalog = core.catalog.borrow();
                let rate = catalog.balancing().copy_bytes_per_s;
                core.log_dirs.drivers().for_each(|driver| driver.set_catch_up_rate(rate));
                duties = catalog.topics().flat_map(duties_of).collect();
                pause = PAUSE_PER_TOPIC * catalog.topics().count() as u32;
            }
            duties.iter().for_each(|(group, duty)| begin(&core, &running, *group, *duty));
            drop(core);
            if pause >= Duration::from_millis(1) {
                rt.sleep(pause).await;
            }
            let is_busy = duties.iter().any(|(_, duty)| matches!(duty, Duty::Handover(_)));
            match duties.is_empty() {
                true => changed.await,
                false => or(changed, rt.sleep(if is_busy { BUSY_POLL } else { POLL })).await,
            }
        }
    });
}

fn duties_of(topic: &Topic) -> Vec<(GroupId, Duty)> {
    let Some(map) = topic.shards().filter(|map| map.has_handovers()) else { return Vec::new() };
    let mut all = Vec::new();
    for (shard, place) in map.all().iter().zip(&topic.partitions) {
        let handover = map.handover().filter(|it| it.sources.first() == Some(&shard.number));
        let (is_sealed, is_retired) = (shard.seal.is_some(), map.is_retired(shard));
        let duties = [
            handover.map(|it| Duty::Handover(it.id)),
            (is_sealed && shard.is_partition() && !topic.is_hidden()).then_some(Duty::Order),
            (is_sealed && !is_retired).then_some(Duty::Retire),
            is_retired.then_some(Duty::Trim),
        ];
        all.extend(duties.into_iter().flatten().map(|duty| (place.group, duty)));
    }
    all
}

/// Spawns the task of a duty if it falls to this core, and has none.
fn begin(
    core: &Rc<Core>,
    running: &Rc<RefCell<BTreeSet<(GroupId, Duty)>>>,
    group: GroupId,
    duty: Duty,
) {
    let Some(partition) = core.partition(group) else { return };
    if duty == Duty::Trim {
        return retire::trim(core, &partition);
    } else if partition.serves().is_err() || !running.borrow_mut().insert((group, duty)) {
        return;
    }
    let (task_core, running) = (Rc::clone(core), Rc::clone(running));
    let (name, class, work): (_, _, LocalBoxFuture<'static, ()>) = match duty {
        Duty::Handover(id) => {
            ("hand over", SchedulingClass::Serve, Box::pin(handover::run(task_core, group, id)))
        }
        Duty::Order => (
            "order changes",
            SchedulingClass::Serve,
            Box::pin(sequencer::run(task_core, partition)),
        ),
        _ => (
            "retire a shard",
            SchedulingClass::Background,
            Box::pin(retire::run(task_core, partition)),
        ),
    };
    core.rt.spawn(name, class, async move {
        work.await;
        running.borrow_mut().remove(&(group, duty));
    });
}
