//! Raises the horizon of incarnations that get no more writes, so that their obsolete entries can
//! leave the disk. The horizon of an incarnation with few obsolete entries stays.

use super::sleep;
use crate::{
    batch::Batch,
    error::Result,
    pick::is_worth_a_merge,
    shared::Shared,
    table::obsolete::Obsolete,
    types::{IncarnationInfo, Progress},
    write,
};
use std::{rc::Rc, time::Duration};

/// Waits for entries that a horizon keeps, and raises that horizon `history` later.
pub(super) async fn end_next(shared: &Shared, history: Duration) -> Result<()> {
    let kept = kept_by_horizons(shared);
    if kept.is_empty() {
        // A strong reference would keep the files of replaced tables.
        let seen = Rc::downgrade(&shared.levels());
        return shared.status.wait_until(|| seen.as_ptr() != Rc::as_ptr(&shared.levels())).await;
    }
    sleep(shared, history).await?;
    for obsolete in &kept {
        shared.status.wait_until(|| shared.memtables.borrow().has_capacity()).await?;
        if let Some(progress) = progress_before(shared, obsolete) {
            let progress = Progress { horizon: obsolete.since, ..progress };
            write::apply(shared, &Batch::new(obsolete.incarnation), progress)?;
        }
    }
    Ok(())
}

fn kept_by_horizons(shared: &Shared) -> Vec<Obsolete> {
    let levels = shared.levels();
    let tables = levels.tables().filter(|table| is_worth_a_merge(table, &shared.config, |_| true));
    let obsolete = tables.flat_map(|table| table.obsolete.iter().flatten());
    obsolete.filter(|obsolete| progress_before(shared, obsolete).is_some()).copied().collect()
}

/// Returns the progress of the entries' incarnation, if it exists and its horizon keeps them.
fn progress_before(shared: &Shared, obsolete: &Obsolete) -> Option<Progress> {
    let IncarnationInfo { progress, .. } =
        shared.incarnations.borrow().info(obsolete.incarnation).ok()?;
    (progress.horizon < obsolete.since).then_some(progress)
}
