//! Applies a batch to the active memtable.

use crate::{
    batch::Batch,
    entry::Entry,
    error::{Result, check_len},
    memtable::Memtable,
    shared::Shared,
    types::{Progress, STATE_BYTES_MAX},
};

pub(crate) fn apply(shared: &Shared, batch: &Batch, mut progress: Progress) -> Result<()> {
    shared.status.check_open()?;
    check_len("state", &progress.state, STATE_BYTES_MAX)?;
    progress.time = progress.time.max(batch.time_max());
    let progress = shared.incarnations.borrow_mut().advance(batch.incarnation(), progress)?;
    let apply = |memtable: &mut Memtable| {
        let mut empty_ranges = shared.empty_ranges.borrow_mut();
        let mut derived = shared.derived.borrow_mut();
        for encoded in batch.encoded_entries() {
            memtable.insert(encoded);
            let Entry { key, value, .. } = Entry::trusted(encoded);
            derived.note_write(key);
            if value.is_some() {
                empty_ranges.note_put(key);
            }
        }
        memtable.set_progress(batch.incarnation(), progress);
    };
    if shared.memtables.borrow_mut().write(|| shared.disk.mono(), apply) {
        shared.status.notify();
    }
    Ok(())
}
