//! Runs a command on the database `admin` that can be repeated, through transient failures.

use crate::{
    documents::metadata::to_json,
    fail::{Fail, Result},
};
use millpond_client::{Client, Error, bson::Document};
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};

/// The pause before a retry.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Runs a command, and starts no retry after `within`. A failure that lasts so long gets `advice`.
pub(crate) async fn run(
    client: &Client,
    command: Document,
    within: Duration,
    advice: &str,
) -> Result<Document> {
    let began = Instant::now();
    loop {
        match client.run_command("admin", command.clone()).await {
            Ok(reply) => return Ok(reply),
            Err(error) if error.is_retryable() && began.elapsed() < within => {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Err(error) => {
                let Error::Command { message, .. } = &error else { return Err(error.into()) };
                return Err(Fail::new(
                    message.clone(),
                    if error.is_retryable() { advice } else { "" },
                ));
            }
        }
    }
}

/// Runs a command once, without its fields that are null. Returns the reply without those that
/// every reply has.
pub(crate) async fn plain(client: &Client, command: Document) -> Result<Document> {
    let command = Document::from_iter(command.into_iter().filter(|(_, it)| it.as_null().is_none()));
    let reply = crate::shards::command(client, command).await?;
    let is_common = |name: &str| ["$clusterTime", "operationTime", "ok"].contains(&name);
    Ok(reply.into_iter().filter(|(name, _)| !is_common(name)).collect())
}

/// Returns a span as a field of a command.
pub(crate) fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

/// Converts the reply of a command that reports a status.
pub(crate) fn parse<T: DeserializeOwned>(reply: &Document) -> Result<T> {
    serde_json::from_str(&to_json(reply)).map_err(|error| {
        Fail::new(
            format!("cannot read the status: {error}"),
            "use the server's version of millpond",
        )
    })
}
