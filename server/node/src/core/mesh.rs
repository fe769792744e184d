//! Calls between cores: bounded queues of owned messages, one per core.
//!
//! A call runs to completion as its own task on the target core, even if the caller stops waiting,
//! so state changes are never left half done. Forwarded batches are not tasks: they are appended in
//! arrival order (see [`crate::produce`]).

use crate::core::{Core, append_queues::ForwardedAppend};
use millpond_partition::CoreStopped;
use millpond_runtime::{CoreId, Rt, SchedulingClass, mailbox::Sender};
use std::{future::Future, pin::Pin, rc::Rc};
use tokio::sync::oneshot;

/// Maximum queued calls per core; further callers wait.
pub const DEPTH: usize = 1024;

type Job = Box<dyn FnOnce(Rc<Core>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A request from one core to another.
pub enum Call {
    /// Run a job on the target core.
    Run(Job),
    /// Append a batch.
    Append(ForwardedAppend),
}

/// The senders to the call queues of all cores.
pub(crate) struct Mesh {
    this_core: CoreId,
    senders: Vec<Sender<Call>>,
}

impl Mesh {
    pub(super) fn new(this_core: CoreId, senders: Vec<Sender<Call>>) -> Self {
        Self { this_core, senders }
    }

    pub(super) fn cores(&self) -> usize {
        self.senders.len()
    }

    /// Number of queued calls from other cores.
    pub(crate) fn depth(&self) -> usize {
        self.senders[usize::from(self.this_core.0)].depth()
    }

    /// Queues a call on another core, waiting while its queue is full.
    pub(crate) async fn send(&self, to: CoreId, call: Call) -> Result<(), CoreStopped> {
        self.senders[usize::from(to.0)].send(call).await.map_err(|_| CoreStopped)
    }
}

impl Core {
    /// Runs `call` on any core and waits for its result. The call runs to completion even if this
    /// future is dropped.
    pub async fn at<T, F>(
        self: &Rc<Self>,
        core: CoreId,
        call: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T, CoreStopped>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (reply_tx, reply_rx) = oneshot::channel();
        let job = move |core| async move {
            // The caller may have dropped the receiver.
            let _ = reply_tx.send(call(core).await);
        };
        self.spawn_at(core, job).await?;
        reply_rx.await.map_err(|_| CoreStopped)
    }

    /// Runs a read-only `call` on any core, cancelling it if this future is dropped.
    pub async fn watch_at<T, F>(
        self: &Rc<Self>,
        core: CoreId,
        call: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T, CoreStopped>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (mut reply_tx, reply_rx) = oneshot::channel();
        let job = move |core| async move {
            let outcome = futures_lite::future::or(async { Some(call(core).await) }, async {
                reply_tx.closed().await;
                None
            })
            .await;
            if let Some(outcome) = outcome {
                let _ = reply_tx.send(outcome);
            }
        };
        self.spawn_at(core, job).await?;
        reply_rx.await.map_err(|_| CoreStopped)
    }

    /// Starts `job` as a task of any core.
    pub(crate) async fn spawn_at<F>(
        self: &Rc<Self>,
        core: CoreId,
        job: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<(), CoreStopped>
    where
        F: Future<Output = ()> + 'static,
    {
        if core == self.id() {
            self.rt.spawn("call", SchedulingClass::Serve, job(Rc::clone(self)));
            return Ok(());
        }
        let call = Call::Run(Box::new(move |core| Box::pin(job(core))));
        self.mesh.send(core, call).await
    }
}
