//! Calls between cores: bounded queues of owned messages, one per core.
//!
//! A call runs to completion as its own task on the target core, even if the caller stops waiting,
//! so state changes are never left half done. Forwarded batches are not tasks: they are appended in
//! arrival order (see [`super::produce`]).

use crate::{core::Core, produce::ForwardedAppend};
use millpond_runtime::{CoreId, Rt, SchedulingClass, mailbox::Receiver};
use millpond_wire::messages::{Code, Failure};
use std::{future::Future, pin::Pin, rc::Rc};
use tokio::sync::oneshot;

/// Maximum queued calls per core; further callers wait.
pub const DEPTH: usize = 1024;
/// Calls dequeued between yields.
const RECV_BATCH: usize = 64;

type Job<R> = Box<dyn FnOnce(Rc<Core<R>>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A request from one core to another.
pub enum Call<R: Rt> {
    /// Run a job on the target core.
    Run(Job<R>),
    /// Append a batch.
    Append(ForwardedAppend),
}

/// The target core did not respond because the node is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node stopped while the request was under way")]
pub struct CoreStopped;

impl From<CoreStopped> for Failure {
    fn from(stopped: CoreStopped) -> Self {
        Self::new(
            Code::MaybeDone,
            stopped.to_string(),
            "retry after the restart; idempotent producers do so by themselves",
        )
        .retry_after(500)
    }
}

impl<R: Rt> Core<R> {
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
        self.send(core, job).await?;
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
        self.send(core, job).await?;
        reply_rx.await.map_err(|_| CoreStopped)
    }

    async fn send<F>(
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
        self.mesh[usize::from(core.0)].send(call).await.map_err(|_| CoreStopped)
    }

    /// Spawns the task that serves calls from other cores until all senders are dropped.
    pub fn serve_calls(self: &Rc<Self>, mut calls: Receiver<Call<R>>) {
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
