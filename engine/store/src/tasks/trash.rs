//! Deletes unused tables at a limited rate, as the log deletes its files (decision 0019).
//!
//! A table needs no rename first: the manifest no longer lists it, so recovery ignores its contents
//! and returns it to the trash.

use super::sleep;
use crate::{error::Result, shared::Shared, table};
use millpond_runtime::{Open, Space, limits::block_up};
use std::time::Duration;

/// Pause after a full truncation step, and between checks for readers.
const PAUSE: Duration = Duration::from_millis(20);
/// The disk is nearly full if the free space is below its size divided by this.
const FREE_ONE_IN: u64 = 10;

/// Waits for a table in the trash that no reader holds, and deletes it.
pub(super) async fn delete_next(shared: &Shared) -> Result<()> {
    shared.status.wait_until(|| !shared.trash.borrow().is_empty()).await?;
    let Some(number) = next_unused(shared) else { return sleep(shared, PAUSE).await };
    shared.reader.evict(number);
    let name = table::file_name(number);
    // If the file cannot be truncated, it is removed in one step.
    let left = truncate_gradually(shared, &name).await.unwrap_or(0);
    shared.status.check_open()?;
    if let Err(error) = shared.disk.remove(&name).await {
        tracing::warn!(%error, "failed to delete a table; it is kept until the next start");
    }
    shared.trash.borrow_mut().remove(&number);
    throttle(shared, left).await
}

fn next_unused(shared: &Shared) -> Option<u64> {
    let trash = shared.trash.borrow();
    trash.iter().find(|(_, table)| table.strong_count() == 0).map(|(number, _)| *number)
}

/// Truncates a file until at most one step is left, and returns its length.
async fn truncate_gradually(shared: &Shared, name: &str) -> Result<u64> {
    let step = step_bytes(shared);
    let file = shared.disk.open(name, Open::ReadWrite).await?;
    let mut left = file.len().await?;
    while left > step {
        left = block_up(left - step);
        file.truncate(left).await?;
        file.sync().await?;
        throttle(shared, step).await?;
    }
    Ok(left)
}

/// Pauses in proportion to the freed `bytes`, unless the disk is nearly full.
async fn throttle(shared: &Shared, bytes: u64) -> Result<()> {
    let Space { free, total } = shared.disk.space().await?;
    if free < (total / FREE_ONE_IN).max(shared.config.working_disk_bytes()) {
        return Ok(());
    }
    sleep(shared, PAUSE.mul_f64(bytes as f64 / step_bytes(shared) as f64)).await
}

fn step_bytes(shared: &Shared) -> u64 {
    block_up(shared.config.trash_step_bytes as u64)
}
