//! The load generator: threads, connections and the measurement window.
//!
//! Each thread is pinned to a CPU and runs its connections on a current-thread runtime. All threads
//! first open their connections and then start at the same instant.
//!
//! - [`produce`]: closed-loop and open-loop producers
//! - [`consume`]: tailing and bulk consumers
//! - `schedule`: the intended send times of an open loop

pub(crate) mod consume;
pub(crate) mod produce;
pub(crate) mod schedule;
#[cfg(test)]
mod tests;

use crate::{
    measure::{Recorder, Totals},
    sys,
};
use anyhow::{Context, Result, bail};
use consume::Consume;
use hdrhistogram::Histogram;
use produce::Produce;
use std::{
    rc::Rc,
    sync::{atomic::Ordering, mpsc},
    time::{Duration, Instant},
};
use tokio::task::LocalSet;

/// Delay between opening the last connection and starting the run.
const START_DELAY: Duration = Duration::from_millis(20);
/// Time allowed for outstanding responses after the end of the run.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Duration and CPU placement of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Time before the measurement starts.
    pub warm_up: Duration,
    /// Length of the measurement window.
    pub duration: Duration,
    /// CPUs of the generator, one thread each; empty for one unpinned thread.
    pub cpus: Vec<usize>,
    /// Whether the threads run at the lowest scheduling priority.
    pub low_priority: bool,
}

/// The start time and measurement window of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// Sending begins.
    pub begin: Instant,
    /// Measuring begins.
    pub from: Instant,
    /// Both end.
    pub to: Instant,
}

/// Measurements of one thread, or of all threads merged.
pub(crate) struct Measured {
    /// Request throughput, and latency from the intended send time to the response.
    pub requests: Recorder,
    /// All acknowledged batches, including those outside the window.
    pub acknowledged: Totals,
    /// Latency from a batch's intended send time to its arrival at a consumer; empty without
    /// tailing consumers.
    pub end_to_end: Histogram<u64>,
    /// Scheduling delay of the generator itself.
    pub late: Histogram<u64>,
    /// Requests rejected because the system was overloaded.
    pub refused: u64,
    /// The time at which the last connection finished.
    pub ended: Instant,
}

impl Measured {
    fn new(window: &Window, is_finite: bool) -> Self {
        let hist = crate::measure::latencies;
        let requests = if is_finite {
            Recorder::open_ended(window.from)
        } else {
            Recorder::new(window.from, window.to - window.from)
        };
        Self {
            requests,
            acknowledged: Totals::default(),
            end_to_end: hist(),
            late: hist(),
            refused: 0,
            ended: window.from,
        }
    }

    fn merge(&mut self, other: &Self) {
        self.requests.merge(&other.requests);
        self.acknowledged.add(other.acknowledged);
        self.end_to_end.add(&other.end_to_end).expect("histograms of the same bounds");
        self.late.add(&other.late).expect("histograms of the same bounds");
        self.refused += other.refused;
        self.ended = self.ended.max(other.ended);
    }
}

/// A workload that the generator runs on each thread.
pub(crate) trait Work: Sync {
    /// An open connection.
    type Open;

    /// Returns the total number of connections.
    fn connections(&self) -> usize;

    /// Opens connection `number`.
    fn open(&self, number: usize) -> impl Future<Output = Result<Self::Open>>;

    /// Runs one thread's numbered connections to completion.
    fn run(
        &self,
        open: Vec<(usize, Self::Open)>,
        window: Window,
    ) -> impl Future<Output = Result<Measured>>;

    /// Returns whether the workload runs until its data is exhausted, which may exceed the planned
    /// window.
    fn is_finite(&self) -> bool {
        false
    }
}

/// Runs `work` on the plan's threads. Calls `began` with the window once all connections are open.
///
/// # Errors
/// The first error of any thread.
pub(crate) fn run<W: Work>(work: &W, plan: &Plan, began: impl FnOnce(Window)) -> Result<Measured> {
    let cpus: Vec<Option<usize>> = if plan.cpus.is_empty() {
        vec![None]
    } else {
        plan.cpus.iter().copied().map(Some).collect()
    };
    let threads = cpus.len().min(work.connections());
    let (ready, is_ready) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let mut starts = Vec::new();
        let mut running = Vec::new();
        for (number, cpu) in cpus.iter().take(threads).enumerate() {
            let (start, started) = mpsc::channel::<Window>();
            starts.push(start);
            let ready = ready.clone();
            let thread = std::thread::Builder::new().name(format!("load-{number}"));
            let body = move || {
                configure_thread(*cpu, plan.low_priority)?;
                on_thread(work, number, threads, plan, ready, &started)
            };
            running.push(thread.spawn_scoped(scope, body).context("starting a thread")?);
        }
        drop(ready);
        // Each thread drops its sender: after sending, or by failing before that.
        let all_open = is_ready.iter().count() == threads;
        if all_open {
            let begin = Instant::now() + START_DELAY;
            let window = Window {
                begin,
                from: begin + plan.warm_up,
                to: begin + plan.warm_up + plan.duration,
            };
            for start in &starts {
                // If the thread has exited, its error is returned below.
                let _ = start.send(window);
            }
            began(window);
        }
        drop(starts);
        let mut all: Option<Measured> = None;
        for thread in running {
            let measured = thread
                .join()
                .unwrap_or_else(|_| bail!("a thread of the load generator panicked"))?;
            match (&mut all, measured) {
                (_, None) => {}
                (Some(all), Some(measured)) => all.merge(&measured),
                (all, measured) => *all = measured,
            }
        }
        all.context("the connections did not open")
    })
}

/// Producers and tailing consumers that share a window and threads.
#[derive(Clone, Debug)]
pub(crate) struct EndToEnd {
    /// Source of the request measurements.
    pub producers: Produce,
    /// Source of the end-to-end latencies.
    pub consumers: Consume,
}

impl EndToEnd {
    /// Makes `consumers` read until they have received all that `producers` send in one run.
    #[must_use]
    pub(crate) fn new(producers: Produce, consumers: Consume) -> Self {
        consumers.producing.store(producers.connections, Ordering::Release);
        Self { producers, consumers }
    }
}

/// A producer or consumer connection.
pub(crate) enum Either<A, B> {
    /// A producer connection.
    Producer(A),
    /// A tailing consumer connection.
    Consumer(B),
}

impl Work for EndToEnd {
    type Open = Either<<Produce as Work>::Open, <Consume as Work>::Open>;

    fn connections(&self) -> usize {
        self.producers.connections() + self.consumers.connections()
    }

    async fn open(&self, number: usize) -> Result<Self::Open> {
        // Open the consumers first, so that they are connected before anything is sent.
        match number.checked_sub(self.consumers.connections()) {
            None => Ok(Either::Consumer(self.consumers.open(number).await?)),
            Some(number) => Ok(Either::Producer(self.producers.open(number).await?)),
        }
    }

    async fn run(&self, open: Vec<(usize, Self::Open)>, window: Window) -> Result<Measured> {
        let (mut producers, mut consumers) = (Vec::new(), Vec::new());
        for (number, one) in open {
            match one {
                Either::Producer(one) => {
                    producers.push((number - self.consumers.connections(), one))
                }
                Either::Consumer(one) => consumers.push((number, one)),
            }
        }
        let produce = async {
            let count = producers.len();
            let sent = self.producers.run(producers, window).await?;
            self.consumers.producing.fetch_sub(count, Ordering::AcqRel);
            anyhow::Ok(sent)
        };
        let (mut sent, seen) = tokio::try_join!(produce, self.consumers.run(consumers, window))?;
        sent.end_to_end = seen.end_to_end;
        Ok(sent)
    }
}

fn configure_thread(cpu: Option<usize>, low_priority: bool) -> Result<()> {
    if let Some(cpu) = cpu {
        sys::pin_thread(&[cpu])
            .with_context(|| format!("binding the load generator to CPU {cpu}"))?;
    }
    if low_priority {
        sys::lower_priority().context("lowering the priority of a thread")
    } else {
        Ok(())
    }
}

fn on_thread<W: Work>(
    work: &W,
    number: usize,
    threads: usize,
    plan: &Plan,
    ready: mpsc::Sender<()>,
    started: &mpsc::Receiver<Window>,
) -> Result<Option<Measured>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("starting a runtime")?;
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let mut open = Vec::new();
        for connection in (number..work.connections()).step_by(threads) {
            open.push((connection, work.open(connection).await?));
        }
        let _ = ready.send(());
        drop(ready);
        // Blocks this thread's runtime, which has no other tasks yet.
        let Ok(window) = started.recv() else { return Ok(None) };
        tokio::time::sleep_until(window.begin.into()).await;
        let measured = work.run(open, window);
        if work.is_finite() {
            return measured.await.map(Some);
        }
        let until = window.to + plan.duration + RESPONSE_TIMEOUT;
        match tokio::time::timeout_at(until.into(), measured).await {
            Ok(measured) => measured.map(Some),
            Err(_) => bail!(
                "a request got no response within {RESPONSE_TIMEOUT:?} after the end of the run"
            ),
        }
    })
}

/// Runs one future per connection concurrently; the first error cancels the rest.
async fn try_join_all<F: Future<Output = Result<()>> + 'static>(futures: Vec<F>) -> Result<()> {
    let mut tasks = tokio::task::JoinSet::new();
    for future in futures {
        tasks.spawn_local(future);
    }
    while let Some(ended) = tasks.join_next().await {
        ended.context("a connection's task panicked")??;
    }
    Ok(())
}

/// Unwraps an `Rc` that has no other owners.
fn unshare<T>(shared: Rc<std::cell::RefCell<T>>) -> Result<T> {
    Rc::try_unwrap(shared)
        .map(std::cell::RefCell::into_inner)
        .ok()
        .context("a connection's task outlived the run")
}
