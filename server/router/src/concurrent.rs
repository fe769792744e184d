//! Runs the requests of one command to several shards at the same time, within its own task.

use millpond_runtime::{Rt, Runtime};
use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Requests of one command that are in flight at a time.
pub(crate) const IN_FLIGHT_MAX: usize = 16;

/// Returns the outputs of `futures` in their order. The first error cancels the others.
pub async fn try_join_all<T, E>(
    rt: &Runtime,
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let mut waiting = futures.into_iter().map(Box::pin).enumerate();
    let (mut running, mut outputs) = (VecDeque::new(), Vec::new());
    loop {
        running.extend(waiting.by_ref().take(IN_FLIGHT_MAX - running.len()));
        if running.is_empty() {
            outputs.sort_unstable_by_key(|(index, _)| *index);
            return Ok(outputs.into_iter().map(|(_, output)| output).collect());
        }
        let (index, output) = poll_fn(|context| poll_in_turn(&mut running, context)).await;
        outputs.push((index, output?));
        rt.yield_if_needed().await;
    }
}

/// Runs `futures` until one returns true, or all have ended. That cancels the others.
pub async fn run_until_true(
    rt: &Runtime,
    futures: impl IntoIterator<Item = impl Future<Output = bool>>,
) {
    let futures = futures.into_iter().map(|it| async { if it.await { Err(()) } else { Ok(()) } });
    let _ = try_join_all(rt, futures).await;
}

/// Removes the next future that is ready, and returns its index and its output.
///
/// When one future yields, the task yields, and continues with the following future. Otherwise the
/// task would hold the core for one turn of each.
fn poll_in_turn<F: Future>(
    running: &mut VecDeque<(usize, Pin<Box<F>>)>,
    context: &Context<'_>,
) -> Poll<(usize, F::Output)> {
    let task = Arc::new(Task { waker: context.waker().clone(), is_woken: AtomicBool::new(false) });
    let waker = Waker::from(Arc::clone(&task));
    for _ in 0..running.len() {
        let Some((index, mut future)) = running.pop_front() else { break };
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready((index, output));
        }
        running.push_back((index, future));
        if task.is_woken.load(Ordering::Relaxed) {
            break;
        }
    }
    Poll::Pending
}

/// A waker that records its use.
struct Task {
    waker: Waker,
    is_woken: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.waker.wake_by_ref();
    }
}
