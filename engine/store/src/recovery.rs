//! Finds the state of the last flush in a store's directory. No table is read.

use crate::{
    disk::Disk,
    error::{FormatError, Result},
    manifest::{self, file::ManifestFile, replay::Contents},
    table,
};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Recovered {
    pub(crate) manifest: Option<ManifestFile>,
    pub(crate) contents: Contents,
    /// Tables on disk that the manifest does not list.
    pub(crate) orphans: BTreeSet<u64>,
    /// Greater than the number of every table on disk.
    pub(crate) next_table: u64,
}

pub(crate) async fn recover(disk: &dyn Disk) -> Result<Recovered> {
    let missing = |name: &str| FormatError::MISSING.at(disk.dir().join(name), 0);
    let names = disk.list().await?;
    let mut orphans: BTreeSet<_> = names.iter().filter_map(|name| table::number_of(name)).collect();
    if !names.iter().any(|name| name == manifest::NAME) {
        // The manifest is durable before the first table is created.
        return orphans.is_empty().then(Recovered::default).ok_or_else(|| missing(manifest::NAME));
    }
    let (manifest, contents) = ManifestFile::recover(disk).await?;
    // A crash during a rename can leave both names, and the next rewrite would empty the file.
    disk.remove(manifest::TEMPORARY_NAME).await?;
    disk.sync_dir().await?;

    let next_table = orphans.last().map_or(0, |last| last + 1);
    for table in contents.levels.tables() {
        if !orphans.remove(&table.number) {
            return Err(missing(&table::file_name(table.number)));
        }
    }
    Ok(Recovered { manifest: Some(manifest), contents, orphans, next_table })
}

/// Removes the files of a store. If that is interrupted, the store is unchanged, damaged or empty.
pub(crate) async fn destroy(disk: &dyn Disk) -> Result<()> {
    let names = disk.list().await?;
    for name in &names {
        if name.starts_with(manifest::NAME) || table::number_of(name).is_some() {
            disk.remove(name).await?;
        }
    }
    if names.is_empty() { Ok(()) } else { disk.sync_dir().await }
}
