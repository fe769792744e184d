//! A step of the demo: backs up, deletes all data directories, and restores into new servers.

use super::{PATIENCE, Progress};
use crate::{
    cluster::{Cluster, ClusterSpec},
    units::show_bytes,
};
use anyhow::{Context, Result, bail, ensure};
use millpond_client::{
    Client,
    bson::{Binary, Document, doc, spec::BinarySubtype},
};
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// Interval between requests for the status.
const POLL: Duration = Duration::from_millis(50);

/// Replaces a cluster in `dir` by one that is restored from its backup. Returns that, a client of
/// it, and what was done.
pub(super) async fn restore_elsewhere(
    (mut cluster, client): (Cluster, &Client),
    spec: &ClusterSpec,
    dir: &Path,
    progress: &Progress,
) -> Result<(Cluster, Client, String)> {
    let url = std::path::absolute(dir.join("backup"))?.display().to_string();
    let key = Binary { subtype: BinarySubtype::Generic, bytes: rand::random::<[u8; 32]>().into() };
    progress.print(format_args!("Backing up to {url}"));
    let began = Instant::now();
    let enabled = client.run_command("admin", doc! {"enableBackup": &url, "key": &key}).await?;
    let now_ms = number(&enabled, "nowMs");
    let backup = wait(client, "backup", |it| Ok(number(it, "lastMs") >= now_ms)).await?;
    let backed_up = began.elapsed();

    progress.print("Killing the servers, deleting their data, and restoring into new ones");
    for node in 0..spec.nodes {
        cluster.kill(node).await?;
        std::fs::remove_dir_all(dir.join(format!("node-{}", node + 1)))?;
    }
    drop(cluster);
    let cluster = Cluster::start(spec, dir, None).await?;
    cluster.wait_healthy(PATIENCE).await?;
    let client = Client::builder().bootstrap(&cluster.addresses().join(","));
    let client = client.request_timeout(PATIENCE).api_timeout(PATIENCE).connect().await?;
    let began = Instant::now();
    client.run_command("admin", doc! {"restore": 1, "from": url, "key": key}).await?;
    let is_done = |restore: &Document| match restore.get_str("state")? {
        "failed" => bail!("the restore has failed: {}", restore.get_str("problem")?),
        state => Ok(state == "done"),
    };
    wait(&client, "restore", is_done).await?;
    client.run_command("admin", doc! {"finishRestore": 1}).await?;
    let done = format!(
        "Backup: wrote {} in {:.1} s, deleted all data, and restored it in {:.1} s.",
        show_bytes(number(&backup, "storedBytes") as u64),
        backed_up.as_secs_f64(),
        began.elapsed().as_secs_f64(),
    );
    Ok((cluster, client, done))
}

fn number(status: &Document, name: &str) -> i64 {
    status.get_i64(name).or_else(|_| status.get_i32(name).map(i64::from)).unwrap_or(0)
}

/// Returns a part of the status once `is_done` accepts it.
async fn wait(
    client: &Client,
    part: &str,
    is_done: impl Fn(&Document) -> Result<bool>,
) -> Result<Document> {
    let began = Instant::now();
    loop {
        let status = client.run_command("admin", doc! {"backupStatus": 1}).await?;
        let found = status.get_document(part).with_context(|| format!("there is no {part}"))?;
        if is_done(found)? {
            return Ok(found.clone());
        }
        ensure!(began.elapsed() < PATIENCE, "the {part} does not end: {found}");
        tokio::time::sleep(POLL).await;
    }
}
