//! Reads all tables from the disk, to find damage before a reader needs them.

use crate::{
    error::Result,
    frame::Kind,
    shared::Shared,
    table::{Handle, Table, reader::Access},
};
use std::rc::Rc;

/// Checks the present tables, except those that compaction replaces before their turn.
pub(crate) async fn verify(shared: &Shared, pace: &impl AsyncFn(u64)) -> Result<()> {
    let tables = Vec::from_iter(shared.levels().tables().map(Rc::downgrade));
    for table in tables.iter().filter_map(|table| table.upgrade()) {
        shared.status.check_open()?;
        shared.record_damage(verify_table(shared, &table, pace).await)?;
    }
    Ok(())
}

async fn verify_table(shared: &Shared, table: &Table, pace: &impl AsyncFn(u64)) -> Result<()> {
    let (reader, access) = (&shared.reader, &mut Access::verification(shared.config.io_bytes));
    for section in reader.root(table, access).await?.entries() {
        reader.child(table, section, Kind::Filter, access).await?;
        for entry in reader.child(table, section, Kind::Index, access).await?.entries() {
            reader.child(table, entry, Kind::Data, access).await?;
            pace(Handle::of_child(entry.payload(), Kind::Data).map_or(0, |it| it.len.into())).await;
            shared.disk.yield_if_needed().await;
        }
    }
    Ok(())
}
