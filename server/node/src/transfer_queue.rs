//! Appends queued during a leadership transfer.
//!
//! Batches wait in order until the transfer ends. They are then appended, or rejected with the new
//! leader's address. Other partitions are not blocked.

use crate::{
    core::Core,
    partition::Partition,
    produce::{Checked, ForwardedAppend, Outcome},
};
use bytes::BytesMut;
use millpond_runtime::{FxHashMap, GroupId, NodeId, Rt, SchedulingClass, rt::timeout};
use millpond_wire::messages::{Code, Failure};
use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Maximum time batches are queued; longer than the leadership transfer timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// Poll interval for detecting a failed transfer, which sends no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Queued batches by group, charged to the forwarding pool.
pub(crate) type TransferQueues = RefCell<FxHashMap<GroupId, VecDeque<ForwardedAppend>>>;

impl<R: Rt> Core<R> {
    /// Whether batches for a partition have to wait.
    pub(crate) fn must_queue(&self, partition: &Partition<R>) -> bool {
        partition.is_transferring() || self.transfer_queues.borrow().contains_key(&partition.group)
    }

    /// Queues a batch that was received on this core.
    pub(crate) async fn queue_local_append(
        self: &Rc<Self>,
        partition: &Rc<Partition<R>>,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> Outcome<R> {
        let (append, reply_rx) =
            self.prepare_forward(partition.group, batch, checked, synced).await;
        self.queue_append(Rc::clone(partition), append);
        Outcome::Forwarded(reply_rx)
    }

    /// Queues a batch until the leadership transfer ends.
    pub(crate) fn queue_append(
        self: &Rc<Self>,
        partition: Rc<Partition<R>>,
        append: ForwardedAppend,
    ) {
        let mut queues = self.transfer_queues.borrow_mut();
        let waiting = queues.entry(partition.group).or_default();
        waiting.push_back(append);
        if waiting.len() > 1 {
            return;
        }
        let core = Rc::clone(self);
        self.rt.spawn("transfer queue", SchedulingClass::Serve, async move {
            let until = core.rt.mono() + QUEUE_TIMEOUT.as_nanos() as u64;
            while partition.is_transferring() && core.rt.mono() < until {
                let waiter = Rc::new(Notify::new());
                partition.wait_on(&waiter);
                // A timeout only triggers the next check.
                let _ = timeout(&core.rt, POLL_INTERVAL, waiter.notified()).await;
            }
            let waiting =
                core.transfer_queues.borrow_mut().remove(&partition.group).unwrap_or_default();
            for append in waiting {
                core.append_now(core.partition(append.group), append);
            }
        });
    }

    /// Adds the address of the leader's owning core to a `NotOwner` failure that names the leader.
    pub(crate) fn with_leader_address(&self, failure: Failure, group: GroupId) -> Failure {
        if failure.code() != Code::NotOwner || failure.node_id == 0 {
            return failure;
        }
        let catalog = self.catalog.borrow();
        let log_dir =
            catalog.partition_of(group).map(|(topic, n)| topic.partitions[n as usize].log_dir);
        match log_dir
            .and_then(|log_dir| catalog.advertised_address(NodeId(failure.node_id), log_dir))
        {
            Some((host, port)) => {
                Failure { host: host.to_owned(), port: u32::from(port), ..failure }
            }
            None => failure,
        }
    }
}
