//! Describes the files of document stores, and compares each directory with its manifest.

use super::DAMAGED;
use millpond_store::inspect::{self, MANIFEST_NAME};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The tables that each manifest lists; `None` for a missing or damaged manifest.
#[derive(Default)]
pub(super) struct Stores(BTreeMap<PathBuf, Option<Vec<String>>>);

impl Stores {
    /// Describes a file, or returns `None` if it does not belong to a store.
    pub(super) fn describe(&mut self, path: &Path, bytes: &[u8], entries: bool) -> Option<String> {
        let name = path.file_name()?.to_str()?;
        let mut report = inspect::describe(name, bytes, entries)?;
        let read = |manifest: &PathBuf| inspect::listed_tables(&fs::read(manifest).ok()?);
        let listed = self.0.entry(path.with_file_name(MANIFEST_NAME)).or_insert_with_key(read);
        let Some(listed) = listed else { return Some(report) };
        if name == MANIFEST_NAME {
            for table in listed.iter().filter(|table| !path.with_file_name(table).exists()) {
                report += &format!("{DAMAGED}: table {table} is missing\n");
            }
        } else if !listed.iter().any(|table| table == name) {
            // A crash leaves such files incomplete, which is no damage.
            report = "not in the store's manifest: being written or deleted\n".into();
        }
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_runtime::{NodeId, sim::Sim};
    use millpond_store::{Batch, Progress, Store, StoreConfig, Time, Tree};

    #[test]
    fn only_tables_in_the_manifest_must_be_intact() -> Result<(), Box<dyn std::error::Error>> {
        let sim = Sim::new(1);
        sim.block_on(NodeId(1), |rt| async move {
            let store = Store::open(&rt, "/store".as_ref(), StoreConfig::tiny()).await?;
            let mut batch = Batch::new(store.create(b"a")?);
            batch.put(Tree(0), b"key", Time(1), b"value")?;
            store.write(&batch, Progress::default())?;
            store.flush().await
        })??;
        let manifest = sim.node(NodeId(1)).disk().read("/store/manifest".as_ref(), 0, 1 << 20)?;
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join(MANIFEST_NAME), &manifest)?;
        let is_damaged = |name: &str, bytes: &[u8]| {
            let report = Stores::default().describe(&dir.path().join(name), bytes, false);
            report.map(|report| report.contains(DAMAGED))
        };

        assert_eq!(is_damaged(MANIFEST_NAME, &manifest), Some(true));
        fs::write(dir.path().join("000000000000.tbl"), [])?;
        assert_eq!(is_damaged(MANIFEST_NAME, &manifest), Some(false));
        assert_eq!(is_damaged("000000000000.tbl", &[]), Some(true));
        assert_eq!(is_damaged("000000000001.tbl", &[]), Some(false));
        assert_eq!(is_damaged("00000001.jnl", &[]), None);
        Ok(())
    }
}
