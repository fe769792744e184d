//! Runs the requests of one command to several shards at the same time, within its own task.

use millpond_runtime::Rt;
use std::{future::poll_fn, task::Poll};

/// Requests of one command that are in flight at a time.
pub(super) const IN_FLIGHT_MAX: usize = 16;

/// Returns the outputs of `futures` in their order. The first error cancels the others.
pub(super) async fn try_join_all<T, E>(
    rt: &impl Rt,
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let mut waiting = futures.into_iter().map(Box::pin).enumerate();
    let (mut running, mut outputs) = (Vec::new(), Vec::new());
    loop {
        running.extend(waiting.by_ref().take(IN_FLIGHT_MAX - running.len()));
        if running.is_empty() {
            outputs.sort_unstable_by_key(|(index, _)| *index);
            return Ok(outputs.into_iter().map(|(_, output)| output).collect());
        }
        let first_ready = poll_fn(|context| {
            for (slot, (_, future)) in running.iter_mut().enumerate() {
                if let Poll::Ready(output) = future.as_mut().poll(context) {
                    return Poll::Ready((slot, output));
                }
            }
            Poll::Pending
        });
        let (slot, output) = first_ready.await;
        outputs.push((running.remove(slot).0, output?));
        rt.yield_if_needed().await;
    }
}
