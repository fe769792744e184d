//! What the clients of all regions share, and the history of their writes.

use super::plan::{Plan, Subject};
use crate::{history::History as Marks, nodes::RunningCores};
use millpond_node::Core;
use millpond_runtime::{Nanos, Rt, Runtime, SchedulingClass, rt::timeout};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// How long a client waits for a response. Its request keeps running.
pub(super) const PATIENCE: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(150);

pub(super) type SimCore = Rc<Core>;

/// What a client knows of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Refused,
    Unknown,
    /// With the time of the acknowledgement.
    Acknowledged(Nanos),
}

/// A record, or an id that is added to documents.
#[derive(Clone, Debug)]
pub(super) struct Attempted {
    pub(super) subject: Subject,
    /// The region of the client.
    pub(super) region: u8,
    /// The addressed partition, or the `_id`s.
    pub(super) keys: Vec<u32>,
    pub(super) sent: Nanos,
    pub(super) verdict: Verdict,
    /// The acknowledged offset of a record.
    pub(super) offset: Option<u64>,
}

/// A topic and one of its partitions.
pub(super) type Part = (&'static str, u32);

#[derive(Default)]
pub(super) struct History {
    /// By their ids.
    pub(super) writes: BTreeMap<u64, Attempted>,
    /// The acknowledged ids of each region's Kafka producer for a topic, in the order of sending.
    pub(super) ordered: BTreeMap<(u8, &'static str), Vec<u64>>,
    /// The ids of the records that a producer has written in a transaction.
    pub(super) transactional: BTreeSet<u64>,
    /// The `_id`s and ids that a delete or a `$pull` has, or may have, removed.
    pub(super) removed: BTreeMap<(u32, u64), Verdict>,
    /// The id that any consumer has read at an offset.
    pub(super) seen: BTreeMap<(Part, u64), u64>,
    /// What each region's consumer has read.
    pub(super) consumers: BTreeMap<u8, Consumed>,
    /// The last acknowledged offset of each region's group.
    pub(super) committed: BTreeMap<u8, u64>,
}

#[derive(Default)]
pub(super) struct Consumed {
    pub(super) next: BTreeMap<Part, u64>,
    pub(super) ids: BTreeSet<(u64, u64)>,
}

pub(super) struct Workload {
    pub(super) plan: Plan,
    pub(super) cores: Rc<RunningCores>,
    pub(super) marks: Rc<Marks>,
    pub(super) history: RefCell<History>,
    /// Whether any region has ever been declared lost.
    pub(super) was_lost: Cell<bool>,
}

impl Workload {
    /// Returns the running cores of a region.
    pub(super) fn cores_of(&self, region: u8) -> Vec<SimCore> {
        let (nodes, all) = (self.plan.nodes_of(region), self.cores.all().into_iter());
        all.filter(|(node, _)| nodes.contains(node)).map(|(_, core)| core).collect()
    }
}

/// A client in one region.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) rt: Runtime,
    pub(super) workload: Rc<Workload>,
    pub(super) region: u8,
}

impl Client {
    pub(super) fn below(&self, n: u64) -> u64 {
        self.rt.rand() % n
    }

    pub(super) fn mark(&self, mark: &'static str) {
        self.workload.marks.mark(mark);
    }

    /// Repeats an operation on a topic or on any, with pauses, until the run ends.
    pub(super) async fn repeat(&self, topic: Option<&str>, mut operation: impl AsyncFnMut()) {
        let marks = &self.workload.marks;
        marks.busy.update(|busy| busy + 1);
        while !marks.stopping.get() {
            operation().await;
            self.rt.sleep(self.pause(topic)).await;
        }
        marks.busy.update(|busy| busy - 1);
    }

    /// Returns a random time between two operations on a topic, or on any.
    pub(super) fn pause(&self, topic: Option<&str>) -> Duration {
        let plan = &self.workload.plan;
        let most = if topic.is_some() && topic == plan.busy { plan.pause / 8 } else { plan.pause };
        Duration::from_nanos(self.below(most.as_nanos() as u64))
    }

    pub(super) async fn back_off(&self) {
        self.rt.sleep(RETRY_PAUSE).await;
    }

    /// Returns the same client in any region.
    pub(super) fn moved(&self) -> Self {
        Self { region: self.below(self.workload.plan.regions.into()) as u8, ..self.clone() }
    }

    /// Returns a random core that knows a topic. A write at another would create a local one.
    pub(super) fn core_with(&self, topic: &str) -> Option<SimCore> {
        let mut cores = self.workload.cores_of(self.region);
        cores.retain(|core| core.catalog.borrow().topic(topic).is_some());
        (!cores.is_empty()).then(|| cores.swap_remove(self.below(cores.len() as u64) as usize))
    }

    /// Returns a core that considers itself the leader of a topic's first partition.
    pub(super) fn leader_of(&self, topic: &str) -> Option<SimCore> {
        let leads = |core: &SimCore| core.route(topic)?.partitions[0].here.as_ref()?.serves().ok();
        let mut cores = self.workload.cores_of(self.region);
        cores.retain(|core| leads(core).is_some());
        (!cores.is_empty()).then(|| cores.swap_remove(self.below(cores.len() as u64) as usize))
    }

    /// Runs a request on a core, as a connection would. Returns `None` without a response.
    pub(super) fn call<T: 'static>(
        &self,
        core: SimCore,
        request: impl AsyncFnOnce(SimCore) -> T + 'static,
    ) -> impl Future<Output = Option<T>> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        core.rt.clone().spawn("request", SchedulingClass::Serve, async move {
            let _ = sender.send(Box::pin(request(core)).await);
        });
        async { timeout(&self.rt, PATIENCE, receiver).await.ok()?.ok() }
    }

    pub(super) fn acknowledged(&self) -> Verdict {
        Verdict::Acknowledged(self.rt.mono())
    }

    /// Returns the id of a new write, and its entry for [`Client::record`].
    pub(super) fn begin(&self, subject: Subject, keys: Vec<u32>) -> (u64, Attempted) {
        let (region, sent, verdict) = (self.region, self.rt.mono(), Verdict::Refused);
        let write = Attempted { subject, region, keys, sent, verdict, offset: None };
        (self.workload.marks.value(), write)
    }

    pub(super) fn record(&self, id: u64, write: Attempted) {
        self.mark(match write.verdict {
            Verdict::Refused => "writes refused",
            Verdict::Unknown => "writes with an unknown outcome",
            Verdict::Acknowledged(_) => "writes acknowledged",
        });
        self.workload.history.borrow_mut().writes.insert(id, write);
    }
}
