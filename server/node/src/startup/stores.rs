//! Opens the document store of a log directory.

use crate::shared::StartFailed;
use millpond_runtime::Runtime;
use millpond_store::{Store, StoreConfig};
use std::path::Path;

/// Opens the store. A damaged one is replaced by an empty one, which the shards fill from the log.
pub(super) async fn open(
    rt: &Runtime,
    log_dir: &Path,
    mut config: StoreConfig,
) -> Result<Store, StartFailed> {
    let dir = log_dir.join("store");
    config.expiry.push(millpond_shard_engine::session_expiry());
    let opened = async {
        match Store::open(rt, &dir, config.clone()).await {
            Err(damage) if damage.is_damage() => {
                tracing::error!(%damage, "the document store is damaged; rebuilding it from the log");
                Store::destroy(rt, &dir).await?;
                Store::open(rt, &dir, config).await
            }
            opened => opened,
        }
    };
    let doing = || format!("cannot open {}", dir.display());
    opened.await.map_err(|error| StartFailed::new(doing(), &error, error.advice()))
}
