//! Writes frozen memtables to level 0.

use super::{commit, merge::Merge};
use crate::{
    cursor::Cursor,
    error::Result,
    levels::{RunId, TableEdit},
    memtables::SharedMemtable,
    pick::LEVEL0_RUNS_MAX,
    shared::Shared,
};
use std::{cmp::Reverse, time::Duration};

/// Waits until a memtable is full, old or requested, and flushes it.
pub(super) async fn flush_next(shared: &Shared) -> Result<()> {
    let memtable = next_frozen(shared).await?;
    shared.status.wait_until(|| shared.levels().level0().count() < LEVEL0_RUNS_MAX).await?;
    commit::create_manifest(shared).await?;

    let tables = {
        let levels = shared.levels();
        let merge = Merge {
            shared,
            older: levels.runs().map(|(_, run)| run).collect(),
            next_level: &[],
            progress: &|info| {
                memtable.borrow().progress().get(&info.incarnation).map(|p| (**p).clone())
            },
        };
        merge.run(vec![Cursor::of_memtable(&memtable)]).await?
    };
    let run = RunId::Flush(Reverse(tables.first().map_or(0, |table| table.number)));
    let added = tables.into_iter().map(|table| (run, table)).collect();
    let progress = memtable.borrow_mut().take_progress();
    commit::commit(shared, TableEdit { added, ..TableEdit::default() }, progress).await?;
    shared.memtables.borrow_mut().finish_flush();
    shared.status.notify();
    Ok(())
}

async fn next_frozen(shared: &Shared) -> Result<SharedMemtable> {
    let frozen = || shared.memtables.borrow().frozen();
    let dirty_since = || shared.memtables.borrow().dirty_since();
    shared.status.wait_until(|| frozen().is_some() || dirty_since().is_some()).await?;
    if let Some(since) = dirty_since() {
        let age = Duration::from_nanos(shared.disk.mono().saturating_sub(since));
        let timer = shared.disk.sleep(shared.config.flush_after.saturating_sub(age));
        shared.status.sleep_unless(timer, || frozen().is_some()).await?;
    }
    if frozen().is_none() {
        shared.memtables.borrow_mut().request_flush();
    }
    shared.status.wait_for(frozen).await
}
