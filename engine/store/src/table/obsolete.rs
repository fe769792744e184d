//! Counts the entries of a table that a merge can drop once no read precedes a time.
//!
//! These are tombstones, and versions that a newer one in the same table has replaced. The counts
//! are only in memory, so they are unknown for a table from before a restart.

use crate::{
    entry::{Entry, incarnation_of},
    types::{Incarnation, Time},
};

/// Incarnations of a table that are counted: those with the most obsolete bytes.
const INCARNATIONS_MAX: usize = 16;

/// The obsolete entries of one incarnation in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Obsolete {
    pub(crate) incarnation: Incarnation,
    /// No read at or after this time returns any of them.
    pub(crate) since: Time,
    /// Their size before compression.
    pub(crate) bytes: u64,
}

/// Adds `entry` to `counts` if it is obsolete. `previous` precedes it in the table.
pub(super) fn count(counts: &mut Vec<Obsolete>, entry: Entry<'_>, previous: Option<Entry<'_>>) {
    let newer = previous.filter(|previous| previous.key == entry.key);
    let Some(Entry { time, .. }) = newer.or(entry.value.is_none().then_some(entry)) else { return };
    let (incarnation, bytes) = (incarnation_of(entry.key), entry.encoded_len() as u64);
    if let Some(last) = counts.last_mut().filter(|last| last.incarnation == incarnation) {
        last.since = last.since.max(time);
        last.bytes += bytes;
        return;
    }
    if counts.len() == INCARNATIONS_MAX {
        counts.sort_unstable_by_key(|count| std::cmp::Reverse(count.bytes));
        counts.pop();
    }
    counts.push(Obsolete { incarnation, since: time, bytes });
}
