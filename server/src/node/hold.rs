//! Appends queued during a leadership transfer.
//!
//! Batches wait in order until the transfer ends. They are then appended, or rejected with the new leader's address. Other partitions are not blocked.

use super::{
    core::Core,
    partition::Partition,
    produce::{Checked, Hop, Outcome},
};
use bytes::BytesMut;
use millpond_runtime::{FxHashMap, GroupId, NodeId, Rt, Share, rt::timeout};
use millpond_wire::messages::{Code, Failure};
use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Maximum time batches are queued; longer than the leadership transfer timeout.
const HOLD_MAX: Duration = Duration::from_millis(500);
/// Poll interval for detecting a failed transfer, which sends no notification.
const LOOK: Duration = Duration::from_millis(10);

/// Queued batches by group, charged to the forwarding pool.
pub(super) type Holding = RefCell<FxHashMap<GroupId, VecDeque<Hop>>>;

impl<R: Rt> Core<R> {
    /// Whether batches for a partition have to wait.
    pub(super) fn holds(&self, partition: &Partition<R>) -> bool {
        partition.hands_over() || self.holding.borrow().contains_key(&partition.group)
    }

    /// Queues a batch that was received on this core.
    pub(super) async fn hold_here(
        self: &Rc<Self>,
        partition: &Rc<Partition<R>>,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> Outcome<R> {
        let (hop, answered) = self.prepare_hop(partition.group, batch, checked, synced).await;
        self.hold(Rc::clone(partition), hop);
        Outcome::There(answered)
    }

    /// Queues a batch until the leadership transfer ends.
    pub(super) fn hold(self: &Rc<Self>, partition: Rc<Partition<R>>, hop: Hop) {
        let mut holding = self.holding.borrow_mut();
        let waiting = holding.entry(partition.group).or_default();
        waiting.push_back(hop);
        if waiting.len() > 1 {
            return;
        }
        let core = Rc::clone(self);
        self.rt.spawn("transfer queue", Share::Serve, async move {
            let until = core.rt.mono() + HOLD_MAX.as_nanos() as u64;
            while partition.hands_over() && core.rt.mono() < until {
                let waiter = Rc::new(Notify::new());
                partition.wait_on(&waiter);
                // A timeout only triggers the next check.
                let _ = timeout(&core.rt, LOOK, waiter.notified()).await;
            }
            let waiting = core.holding.borrow_mut().remove(&partition.group).unwrap_or_default();
            for hop in waiting {
                core.append_now(core.partition(hop.group), hop);
            }
        });
    }

    /// Adds the address of the leader's owning core to a `NotOwner` failure that names the leader.
    pub(super) fn told_where(&self, failure: Failure, group: GroupId) -> Failure {
        if failure.code() != Code::NotOwner || failure.node_id == 0 {
            return failure;
        }
        let catalog = self.catalog.borrow();
        let home = catalog.partition_of(group).map(|(topic, n)| topic.partitions[n as usize].home);
        match home.and_then(|home| catalog.place_of(NodeId(failure.node_id), home)) {
            Some((host, port)) => Failure { host: host.to_owned(), port: u32::from(port), ..failure },
            None => failure,
        }
    }
}
