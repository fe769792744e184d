//! Merges sorted sources into new tables, without the versions that no read can return.

use super::output::Output;
use crate::{
    cursor::Cursor,
    disk::Pacer,
    entry::{Entry, PREFIX_BYTES, SortKey, incarnation_of, tree_of},
    error::Result,
    levels::overlapping,
    retention::Retention,
    shared::Shared,
    table::Table,
    types::{Direction, IncarnationInfo, Progress, Time},
};
use std::rc::Rc;

pub(super) struct Merge<'a> {
    pub(super) shared: &'a Shared,
    /// The runs that may hold older versions than the sources.
    pub(super) older: Vec<&'a [Rc<Table>]>,
    /// The level into which the new tables will later be merged one by one.
    pub(super) next_level: &'a [Rc<Table>],
    /// Returns the progress that is durable once the new tables are in the manifest.
    pub(super) progress: &'a dyn Fn(IncarnationInfo) -> Option<Progress>,
}

/// The entry that a merge examined last.
#[derive(Default)]
struct Previous {
    key: Vec<u8>,
    time: Time,
    /// The retention of its tree; `None` if the incarnation was dropped.
    retention: Option<Retention>,
}

impl Merge<'_> {
    /// Writes and syncs the tables. `sources` lists the newest data first.
    pub(super) async fn run(&self, mut sources: Vec<Cursor<'_>>) -> Result<Vec<Rc<Table>>> {
        for source in &mut sources {
            source.seek(SortKey::new(&[], Time::LATEST), Direction::Forward).await?;
        }
        let mut output = Output::new(self.shared, self.next_level);
        let (mut previous, mut pacer) = (Previous::default(), Pacer::new(&*self.shared.disk));
        while let Some((source, entry)) = first_entry(&sources) {
            self.shared.status.check_open()?;
            if self.keeps(entry, &mut previous) {
                output.add(entry).await?;
            }
            pacer.tick(entry.encoded_len()).await;
            sources[source].step(Direction::Forward).await?;
        }
        output.finish().await
    }

    fn keeps(&self, entry: Entry<'_>, previous: &mut Previous) -> bool {
        let replaced = (previous.key == entry.key).then_some(previous.time);
        if !previous.key.starts_with(&entry.key[..PREFIX_BYTES]) {
            previous.retention = self.retention(entry.key);
        }
        entry.key.clone_into(&mut previous.key);
        previous.time = entry.time;

        let Some(retention) = &previous.retention else { return false };
        let may_hide_versions = || {
            retention.is_read_before(entry.time)
                || self.older.iter().any(|run| !overlapping(run, entry.key, entry.key).is_empty())
        };
        retention.is_visible(entry.time, replaced) && (entry.value.is_some() || may_hide_versions())
    }

    /// Returns the retention of the tree of `key`. A snapshot that is taken later reads only
    /// versions that this retention keeps, because its time must be readable then.
    fn retention(&self, key: &[u8]) -> Option<Retention> {
        let (incarnations, incarnation) = (self.shared.incarnations.borrow(), incarnation_of(key));
        let progress = (self.progress)(incarnations.info(incarnation).ok()?).unwrap_or_default();
        Some(Retention {
            horizon: progress.horizon,
            snapshots: incarnations.snapshots(incarnation),
            expired_before: self.shared.config.expired_before(tree_of(key), progress.horizon),
        })
    }
}

/// Returns the smallest entry and the index of its source; of equal entries, the first.
fn first_entry<'a>(sources: &'a [Cursor<'_>]) -> Option<(usize, Entry<'a>)> {
    let entries = sources.iter().enumerate().filter_map(|(i, source)| Some((i, source.entry()?)));
    entries.min_by_key(|(_, entry)| entry.sort_key())
}
