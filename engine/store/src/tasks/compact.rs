//! Runs the jobs that [`crate::pick`] chooses, one at a time.

use super::{commit::commit, merge::Merge, pause_before_retry};
use crate::{
    cursor::Cursor,
    error::Result,
    levels::{RunId, TableEdit},
    pick::{Job, Picker},
    shared::Shared,
    table::{Table, reader::Access, run_cursor::RunCursor},
};
use std::{collections::BTreeMap, rc::Rc};

/// Runs the next job, or waits until there may be one.
pub(super) async fn compact_next(shared: &Shared) -> Result<()> {
    let has_drops = || shared.incarnations.borrow().has_pending_drops();
    let has_tables = || shared.levels().tables().next().is_some();
    let is_intact = || shared.status.damage().is_none();
    shared.status.wait_until(|| is_intact() && (has_tables() || has_drops())).await?;

    let edit = match pick(shared, shared.disk.space().await?.free) {
        Some(Job::Delete { tables }) => {
            TableEdit { removed: tables.iter().map(|t| t.number).collect(), added: Vec::new() }
        }
        Some(Job::Move { tables, level }) => replace(&tables, &tables, level),
        Some(Job::Merge { runs, level }) => {
            let merged = shared.record_damage(merge(shared, &runs, level).await)?;
            replace(&runs.concat(), &merged, level)
        }
        _ if has_drops() => return commit(shared, TableEdit::default(), BTreeMap::new()).await,
        Some(Job::WaitForSpace) => {
            return pause_before_retry(shared, "store compaction", &"the disk is full").await;
        }
        None => {
            let releases = || shared.incarnations.borrow().releases();
            let (seen, released) = (shared.levels(), releases());
            let has_changed =
                || has_drops() || releases() != released || !Rc::ptr_eq(&seen, &shared.levels());
            return shared.status.wait_until(has_changed).await;
        }
    };
    commit(shared, edit, BTreeMap::new()).await?;
    shared.counters.borrow_mut().compactions += 1;
    Ok(())
}

fn pick(shared: &Shared, free_bytes: u64) -> Option<Job> {
    let incarnations = shared.incarnations.borrow();
    let is_any_live = &|range| incarnations.is_any_live(range);
    let oldest_read = &|incarnation| incarnations.oldest_read(incarnation);
    let (levels, config) = (&shared.levels(), &shared.config);
    Picker { levels, config, free_bytes, is_any_live, oldest_read }.pick()
}

fn replace(old: &[Rc<Table>], new: &[Rc<Table>], level: u8) -> TableEdit {
    TableEdit {
        removed: old.iter().map(|table| table.number).collect(),
        added: new.iter().map(|table| (RunId::Level(level), Rc::clone(table))).collect(),
    }
}

async fn merge(shared: &Shared, runs: &[Vec<Rc<Table>>], level: u8) -> Result<Vec<Rc<Table>>> {
    let levels = shared.levels();
    let cursors = runs.iter().map(|run| {
        let access = Access::compaction(shared.config.io_bytes);
        Cursor::of_run(RunCursor::new(&shared.reader, run, access))
    });
    let merge = Merge {
        shared,
        older: levels.older_than(RunId::Level(level)).collect(),
        next_level: levels.level(level + 1),
        // A crash returns to the flushed horizon, so its versions must stay.
        progress: &|info| info.flushed,
    };
    merge.run(cursors.collect()).await
}
