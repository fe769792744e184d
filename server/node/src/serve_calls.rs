//! The task that executes calls from other cores.

use crate::core::{Core, mesh::Call};
use millpond_runtime::{Rt, SchedulingClass, mailbox::Receiver};
use std::rc::Rc;

/// Calls dequeued between yields.
const RECV_BATCH: usize = 64;

impl Core {
    /// Spawns the task that serves calls from other cores until all senders are dropped.
    pub fn serve_calls(self: &Rc<Self>, mut calls: Receiver<Call>) {
        let core = Rc::clone(self);
        self.rt.spawn("mesh", SchedulingClass::Serve, async move {
            let mut received = Vec::with_capacity(RECV_BATCH);
            while calls.recv_many(&mut received, RECV_BATCH).await > 0 {
                for call in received.drain(..) {
                    match call {
                        Call::Run(job) => {
                            core.rt.spawn("call", SchedulingClass::Serve, job(Rc::clone(&core)))
                        }
                        Call::Append(append) => core.accept_forwarded(append),
                    }
                }
                core.rt.yield_if_needed().await;
            }
        });
    }
}
