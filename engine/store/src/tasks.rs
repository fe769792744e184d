//! Background work: one task each to [`flush`], to [`compact`] and to empty the [`trash`], and
//! one to end the [`history`] if the settings limit it.
//!
//! Flushes and compactions both [`merge`] entries into an [`output`] of new tables, and [`commit`]
//! those to the manifest. An idle task holds no timer.

mod commit;
mod compact;
mod flush;
mod history;
mod merge;
mod output;
mod trash;

use crate::{error::Result, shared::Shared};
use std::{fmt::Display, rc::Rc, time::Duration};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// One of this many retries is logged.
const RETRIES_PER_WARNING: u64 = 60;

/// Starts the tasks unless they are running. They end when the store is closed.
pub(crate) fn start(shared: &Rc<Shared>) {
    if !shared.status.has_tasks() {
        spawn(shared, "store flush", flush::flush_next);
        spawn(shared, "store compaction", compact::compact_next);
        spawn(shared, "store trash", trash::delete_next);
        if let Some(history) = shared.config.history {
            spawn(shared, "store history", async move |shared| {
                history::end_next(shared, history).await
            });
        }
    }
}

/// Spawns a task that repeats `step`, with a pause after each error.
fn spawn(
    shared: &Rc<Shared>,
    name: &'static str,
    step: impl AsyncFn(&Shared) -> Result<()> + 'static,
) {
    let (disk, shared) = (&shared.disk, Rc::clone(shared));
    shared.status.task_started();
    let task = async move {
        loop {
            if let Err(error) = step(&shared).await
                && pause_before_retry(&shared, name, &error).await.is_err()
            {
                break shared.status.task_ended();
            }
        }
    };
    disk.spawn(name, Box::pin(task));
}

/// Reports a failure and waits. Fails if the store is closed.
async fn pause_before_retry(shared: &Shared, task: &str, error: &dyn Display) -> Result<()> {
    shared.status.check_open()?;
    if shared.counters.borrow().retries.is_multiple_of(RETRIES_PER_WARNING) {
        tracing::warn!(dir = %shared.disk.dir().display(), %error, "{task} failed; retrying");
    }
    shared.counters.borrow_mut().retries += 1;
    sleep(shared, RETRY_PAUSE).await
}

/// Waits for `duration`. Fails as soon as the store is closed.
async fn sleep(shared: &Shared, duration: Duration) -> Result<()> {
    shared.status.sleep_unless(shared.disk.sleep(duration), || false).await
}
