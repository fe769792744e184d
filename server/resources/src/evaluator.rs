//! Evaluates the query language without stalling a core.
//!
//! Parsing, and the evaluation of one document, cannot yield. They get a [brief](Effort::Brief)
//! attempt on the core, and what exceeds it is repeated on the worker pool. A node runs one such job
//! at a time, which bounds their memory. The pool may have a single thread, which the log needs
//! too, so a pause of the same length follows each job.

use millpond_query::{Code, Context, Effort, Error, Result, pipeline::ShardPipeline};
use millpond_runtime::{Rt, Runtime, SchedulingClass};
use millpond_shard::{
    CommitTime, Modify, Write,
    evaluate::{self, Plan},
    planning::{Read, Selection},
    rules::Validator,
};
use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Mutex, oneshot};

/// The parsed size from which a statement waits for its memory. A smaller one counts as part of its
/// command.
pub const LARGE_STATEMENT_BYTES: usize = 256 << 10;

/// The right to evaluate on the pool, which the cores of a node get in FIFO order.
pub type Turn = Arc<Mutex<()>>;

/// A parsed specification that owns its context.
pub trait Parsed: Send + 'static {
    /// Returns the context of its evaluations.
    fn context(&self) -> &Context;
}

impl<T: Send + 'static> Parsed for (T, Context) {
    fn context(&self) -> &Context {
        &self.1
    }
}

impl Parsed for Plan {
    fn context(&self) -> &Context {
        self.context()
    }
}

impl Parsed for Read {
    fn context(&self) -> &Context {
        self.query().context
    }
}

impl Parsed for ShardPipeline {
    fn context(&self) -> &Context {
        self.context()
    }
}

impl Parsed for Validator {
    fn context(&self) -> &Context {
        self.context()
    }
}

/// A value that [`Evaluator::apply`] can move to the pool and back. It must not be used after such
/// a call has failed or was cancelled.
pub struct Movable<P>(Option<P>);

const LOST: &str = "a statement ends when its evaluation fails or is cancelled";

impl<P> Movable<P> {
    /// Wraps a value.
    pub fn new(parsed: P) -> Self {
        Self(Some(parsed))
    }

    /// Returns the parsed specification.
    pub fn into_inner(self) -> P {
        self.0.expect(LOST)
    }
}

impl<P> Deref for Movable<P> {
    type Target = P;

    fn deref(&self) -> &P {
        self.0.as_ref().expect(LOST)
    }
}

impl<P> DerefMut for Movable<P> {
    fn deref_mut(&mut self) -> &mut P {
        self.0.as_mut().expect(LOST)
    }
}

/// Runs evaluations on the core or on the pool. A brief one neither waits nor allocates here.
pub struct Evaluator<'a> {
    /// The runtime of the core.
    pub rt: &'a Runtime,
    /// Shared by all cores of the node.
    pub turn: &'a Turn,
}

impl Evaluator<'_> {
    /// Runs a job that makes its own context, with the effort that it is passed.
    pub async fn parse<T: Send + 'static>(
        &self,
        job: impl Fn(Effort) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match job(Effort::Brief) {
            Err(error) if error.is_deferred() => {}
            result => return result,
        }
        self.on_pool(move || job(Effort::Full)).await
    }

    /// Evaluates `parsed` on `input`.
    pub async fn apply<P: Parsed, I: Clone + Send + 'static, T: Send + 'static>(
        &self,
        parsed: &mut Movable<P>,
        input: &I,
        job: impl Fn(&mut P, &I) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        parsed.context().set_effort(Effort::Brief);
        match job(parsed, input) {
            Err(error) if error.is_deferred() => {}
            result => return result,
        }
        let (mut moved, input) = (Box::new(parsed.0.take().expect(LOST)), input.clone());
        moved.context().set_effort(Effort::Full);
        let (output, moved) = self.on_pool(move || Ok((job(&mut moved, &input)?, moved))).await?;
        parsed.0 = Some(*moved);
        Ok(output)
    }

    /// Returns the context of a write, with its `let` evaluated.
    pub async fn context(&self, write: &Write, now_ms: i64, time: CommitTime) -> Result<Context> {
        let (variables, seed) = (write.variables.clone(), self.rt.rand());
        self.parse(move |effort| evaluate::context(variables.as_ref(), now_ms, time, seed, effort))
            .await
    }

    /// Parses a statement of `write`. Unlike [`Self::parse`], this copies it only for the pool.
    pub async fn plan(&self, modify: &Modify, write: &Write, context: &Context) -> Result<Plan> {
        let transaction = write.retry_id;
        context.set_effort(Effort::Brief);
        match Plan::parse(modify, transaction, context.fork()) {
            Err(error) if error.is_deferred() => {}
            result => return result,
        }
        context.set_effort(Effort::Full);
        let (modify, context) = (modify.clone(), context.fork());
        self.on_pool(move || Plan::parse(&modify, transaction, context)).await
    }

    /// Runs a job on the pool in its turn. If the future is dropped before then, it does not run.
    pub fn on_pool<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            // The caller may have dropped the receiver.
            self.start(Box::new(move || drop(sender.send(job())))).await;
            receiver.await.map_err(|_| Error::new(Code::INTERNAL_ERROR, "the evaluation failed"))?
        })
    }

    async fn start(&self, job: Box<dyn FnOnce() + Send>) {
        let turn = Arc::clone(self.turn).lock_owned().await;
        let rt = self.rt.clone();
        // A running job cannot be cancelled, so a task of its own holds the turn.
        self.rt.spawn("evaluate on the pool", SchedulingClass::Serve, async move {
            let began = rt.mono();
            if let Err(error) = rt.offload("evaluate a query", job).await {
                tracing::error!(%error, "the evaluation of a query failed");
            }
            rt.sleep(Duration::from_nanos(rt.mono() - began)).await;
            drop(turn);
        });
    }
}
