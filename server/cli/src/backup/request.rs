//! Sends the commands on backups and restores. Each responds with the status of both.

use crate::{
    admin_command,
    fail::{Fail, Result},
    out::Out,
};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use millpond_client::{Client, bson::Document};
use millpond_repository::status::Status;
use std::time::Duration;

/// How long a command is retried while the cluster elects a leader.
const RETRY_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn send(client: &Client, command: Document) -> Result<Status> {
    let reply = admin_command::run(client, command, RETRY_WITHIN, "see `millpond cluster health`");
    admin_command::parse(&reply.await?)
}

/// Returns a URL as it is, and the path of a directory as an absolute one.
pub(super) fn absolute(url: &str) -> Result<String> {
    if url.contains("://") {
        return Ok(url.into());
    }
    let path =
        std::path::absolute(url).map_err(|why| Fail::io(format_args!("use `{url}`"), &why))?;
    Ok(std::fs::canonicalize(&path).unwrap_or(path).display().to_string())
}

/// Returns a line of progress on stderr, which is cleared when it is dropped.
pub(super) fn bar(out: &Out) -> ProgressBar {
    let bar =
        if out.quiet || out.json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    bar.with_style(ProgressStyle::default_spinner()).with_finish(ProgressFinish::AndClear)
}
