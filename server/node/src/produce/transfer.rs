//! Appends queued during a leadership transfer.
//!
//! Batches wait in order until the transfer ends. They are then appended, or rejected with the new
//! leader's address. Other partitions are not blocked.

use crate::{
    core::{
        Core,
        append_queues::{Checked, ForwardedAppend},
    },
    produce::Outcome,
};
use bytes::BytesMut;
use millpond_partition::Partition;
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use std::{rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Maximum time batches are queued; longer than the leadership transfer timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// Poll interval for detecting a failed transfer, which sends no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Core {
    /// Queues a batch that was received on this core.
    pub(super) async fn queue_local_append(
        self: &Rc<Self>,
        partition: &Rc<Partition>,
        batch: BytesMut,
        checked: Checked,
        synced: bool,
    ) -> Outcome {
        let (append, reply_rx) =
            self.prepare_forward(partition.group, batch, checked, synced).await;
        self.queue_append(Rc::clone(partition), append);
        Outcome::Forwarded(reply_rx)
    }

    /// Queues a batch until the leadership transfer ends.
    pub(super) fn queue_append(self: &Rc<Self>, partition: Rc<Partition>, append: ForwardedAppend) {
        if !self.transfer_queues.push(append) {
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
            for append in core.transfer_queues.take(partition.group) {
                core.append_now(core.partition(append.group), append);
            }
        });
    }
}
