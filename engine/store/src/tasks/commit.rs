//! Makes a change durable in the manifest, and then applies it in memory.
//!
//! Every edit also carries all pending drops. A merge may therefore omit the entries of an
//! incarnation as soon as it is dropped in memory.

use super::pause_before_retry;
use crate::{
    disk::Pacer,
    error::Result,
    levels::TableEdit,
    manifest::{
        self,
        file::ManifestFile,
        record::{Edit, Record},
    },
    shared::Shared,
    types::{Incarnation, IncarnationInfo, Progress},
};
use std::{collections::BTreeMap, rc::Rc};

/// Records that a rewrite of the manifest encodes between two writes.
const REWRITE_STEP_RECORDS: usize = if cfg!(test) { 3 } else { 512 };

type FlushedProgress = BTreeMap<Incarnation, Rc<Progress>>;

/// Creates the directory and an empty manifest, unless they exist.
pub(super) async fn create_manifest(shared: &Shared) -> Result<()> {
    let mut manifest = shared.manifest.lock().await;
    if manifest.is_none() {
        shared.disk.create_dir().await?;
        let created = write_manifest(shared).await?;
        shared.disk.sync_dir().await?;
        *manifest = Some(created);
    }
    Ok(())
}

/// Commits a change. A failed attempt may have reached the disk and cannot be undone, so this
/// retries until it succeeds or the store is closed.
pub(super) async fn commit(
    shared: &Shared,
    tables: TableEdit,
    progress: FlushedProgress,
) -> Result<()> {
    let mut manifest = shared.manifest.lock().await;
    // The previous holder of the lock may have abandoned an edit because the store was closed.
    shared.status.check_open()?;
    let manifest = manifest.as_mut().expect("the first flush has created the manifest");
    let edit = encode(shared, &tables, &progress).await;
    while let Err(error) = append(shared, manifest, &edit).await {
        pause_before_retry(shared, "store manifest write", &error).await?;
    }
    apply(shared, &tables, progress).await;
    if manifest.needs_rewrite() {
        rewrite(shared, manifest).await;
    }
    Ok(())
}

async fn encode(shared: &Shared, tables: &TableEdit, progress: &FlushedProgress) -> Edit {
    let removed = tables.removed.iter().map(|number| Record::RemoveTable(*number));
    let added = tables.added.iter().map(|(run, table)| Record::AddTable(*run, Rc::clone(table)));
    let mut edit: Edit = removed.chain(added).collect();
    let mut pacer = Pacer::new(&*shared.disk);
    for (&incarnation, progress) in progress {
        if let Ok(IncarnationInfo { owner, .. }) = shared.incarnations.borrow().info(incarnation) {
            let progress = Progress::clone(progress);
            edit.push(&Record::SetIncarnation { incarnation, owner, progress });
        }
        pacer.tick(progress.state.len()).await;
    }
    // Drops come last, to include every incarnation that the loop has skipped.
    let mut incarnations = shared.incarnations.borrow_mut();
    for incarnation in incarnations.take_pending_drops() {
        edit.push(&Record::DropIncarnation(incarnation));
    }
    edit.push(&Record::NextIncarnation(incarnations.next()));
    edit
}

async fn append(shared: &Shared, manifest: &mut ManifestFile, edit: &Edit) -> Result<()> {
    // Covers the names of new tables, and that of a rewritten manifest.
    shared.disk.sync_dir().await?;
    manifest.append(edit).await
}

async fn apply(shared: &Shared, tables: &TableEdit, progress: FlushedProgress) {
    let mut pacer = Pacer::new(&*shared.disk);
    for (incarnation, progress) in progress {
        shared.incarnations.borrow_mut().set_flushed(incarnation, progress);
        pacer.tick(0).await;
    }
    let (levels, mut trash) = (shared.levels(), shared.trash.borrow_mut());
    let removed = levels.tables().filter(|table| tables.removed.contains(&table.number));
    trash.extend(removed.map(|table| (table.number, Rc::downgrade(table))));
    for (_, moved) in &tables.added {
        trash.remove(&moved.number);
    }
    shared.set_levels(levels.with(tables));
    shared.status.notify();
}

/// Replaces the manifest with one without history. After a failure the next commit tries again.
async fn rewrite(shared: &Shared, manifest: &mut ManifestFile) {
    match write_manifest(shared).await {
        Ok(rewritten) => *manifest = rewritten,
        Err(error) => {
            tracing::warn!(%error, "failed to rewrite the store's manifest");
            // This only frees space early: the next attempt replaces the file.
            let _ = shared.disk.remove(manifest::TEMPORARY_NAME).await;
        }
    }
}

/// Writes the committed state to a new manifest, in steps of bounded size.
async fn write_manifest(shared: &Shared) -> Result<ManifestFile> {
    let mut manifest = ManifestFile::create(&*shared.disk).await?;
    let (levels, next) = (shared.levels(), shared.incarnations.borrow().next());
    let tables = levels.runs().flat_map(|(run, tables)| {
        tables.iter().map(move |table| Record::AddTable(run, Rc::clone(table)))
    });
    let mut records = tables
        .chain(flushed_incarnations(shared))
        .chain([Record::NextIncarnation(next)])
        .peekable();
    while records.peek().is_some() {
        manifest.extend(&records.by_ref().take(REWRITE_STEP_RECORDS).collect()).await?;
    }
    manifest.publish(&*shared.disk).await?;
    Ok(manifest)
}

/// Returns a record for each flushed incarnation. Incarnations may be dropped between two items.
fn flushed_incarnations(shared: &Shared) -> impl Iterator<Item = Record> {
    let mut next = Incarnation(0);
    std::iter::from_fn(move || {
        let IncarnationInfo { incarnation, owner, flushed, .. } =
            shared.incarnations.borrow().list_from(next).next()?;
        next = Incarnation(incarnation.0 + 1);
        // Incarnations are first flushed in the order of their numbers.
        Some(Record::SetIncarnation { incarnation, owner, progress: flushed? })
    })
}
