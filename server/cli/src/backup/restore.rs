//! `millpond restore`: begins a restore and follows it. The cluster does the work.

use super::{
    POLL, key,
    request::{absolute, bar, send},
};
use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    units::{Instant, Size, show_time},
};
use clap::{Args, Subcommand};
use millpond_client::{
    Client,
    bson::{Bson, DateTime, Document, doc},
};
use millpond_repository::status::RestoreStatus;
use std::path::PathBuf;

/// Restore the cluster, a database, a collection or a topic to any point in time
///
/// A restore overwrites nothing, and clients see nothing of it until all is there. It goes on if
/// this command ends, or a node restarts.
#[derive(Args)]
#[command(after_help = "\
Examples:
  millpond restore --from /mnt/backups/prod --key-file backup.key
  millpond restore shop.orders --at 2026-01-31T12:00:00Z --as shop.at_noon
  millpond restore shop    # a dropped database, with its last writes
  millpond restore finish")]
pub(crate) struct Restore {
    #[command(subcommand)]
    step: Option<Step>,
    /// A database, a collection or a topic [default: the whole cluster]
    name: Option<String>,
    /// The time, such as 2026-01-31T12:00:00.250Z or 15m [default: the latest]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<Instant>,
    /// Restore it under this name, beside the original
    #[arg(long = "as", value_name = "NAME", requires = "name")]
    new_name: Option<String>,
    /// The repository [default: that of this cluster's backup]
    #[arg(long, value_name = "URL", requires = "key_file")]
    from: Option<String>,
    /// The key of that repository
    #[arg(long, value_name = "FILE", requires = "from")]
    key_file: Option<PathBuf>,
    /// Accept a time for which the repository lacks records, and name what it lacks
    #[arg(long)]
    incomplete: bool,
    /// Leave this many offsets unused, for consumers that have stored positions beyond the backup
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "new_name")]
    offset_gap: i64,
    /// Do not read all objects before writing; damage then ends the restore halfway
    #[arg(long)]
    skip_verification: bool,
    /// Return once the restore has begun
    #[arg(long)]
    no_wait: bool,
}

#[derive(Subcommand)]
enum Step {
    /// Show the progress or the result of the latest restore
    Status {
        /// Wait until it has ended
        #[arg(long)]
        wait: bool,
    },
    /// Resume retention, TTL indexes and projections in all that was restored
    Finish,
    /// Abort the running restore, and delete what it has written
    Cancel,
}

/// Returns the command that restores `name`, or the whole cluster, from the cluster's own backup.
pub(super) fn command(
    name: Option<&str>,
    time_ms: Option<i64>,
    new_name: Option<&str>,
) -> Document {
    let mut command = doc! {"restore": name.map_or(Bson::Int32(1), Bson::from)};
    command.extend(time_ms.map(|ms| ("at".to_owned(), Bson::from(DateTime::from_millis(ms)))));
    command.extend(new_name.map(|name| ("as".to_owned(), Bson::from(name))));
    command
}

/// Makes a command read the repository with this URL and this key file, if any.
pub(super) fn add_repository(command: &mut Document, from: Option<(&String, &PathBuf)>) -> Result {
    if let Some((url, key_file)) = from {
        command.extend(doc! {"from": absolute(url)?, "key": key::binary(&key::read(key_file)?)});
    }
    Ok(())
}

impl Restore {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let client = &Remote::connect(global).await?.client;
        let command = match self.step {
            Some(Step::Status { .. }) => doc! {"backupStatus": 1},
            Some(Step::Cancel) => doc! {"cancelRestore": 1},
            Some(Step::Finish) => {
                let status = send(client, doc! {"finishRestore": 1}).await?;
                return out.either(&status, "retention, TTL indexes and projections run again");
            }
            None => {
                let at = self.at.map(|it| it.0);
                let mut command = command(self.name.as_deref(), at, self.new_name.as_deref());
                add_repository(&mut command, self.from.as_ref().zip(self.key_file.as_ref()))?;
                command.extend(doc! {"incomplete": self.incomplete, "offsetGap": self.offset_gap, "skipVerification": self.skip_verification});
                command
            }
        };
        let mut restore = latest(client, command).await?;
        if !self.no_wait && !matches!(self.step, Some(Step::Status { wait: false })) {
            restore = follow(client, restore, out).await?;
        }
        if restore.state == "failed" && !matches!(self.step, Some(Step::Cancel)) {
            return Err(failed(&restore));
        }
        out.either(&restore, describe(&restore))?;
        out.flush()?;
        restore.warnings.iter().for_each(|warning| out.note(format!("warning: {warning}")));
        if restore.state == "done"
            && !send(client, doc! {"backupStatus": 1}).await?.paused.is_empty()
        {
            out.note("check the data, then run `millpond restore finish`: until then nothing in it expires, and its projections wait");
        }
        Ok(())
    }
}

/// Sends a command, and returns the latest restore after it.
pub(super) async fn latest(client: &Client, command: Document) -> Result<RestoreStatus> {
    let restore = send(client, command).await?.restore;
    restore.ok_or_else(|| {
        Fail::new("this cluster has had no restore", "see `millpond restore --help`")
    })
}

pub(super) fn failed(restore: &RestoreStatus) -> Fail {
    let why = restore.problem.as_deref().unwrap_or_default();
    Fail::new(format!("the restore has failed, and has left nothing behind: {why}"), "")
}

/// Shows the progress of a restore until it has ended.
pub(super) async fn follow(
    client: &Client,
    mut restore: RestoreStatus,
    out: &Out,
) -> Result<RestoreStatus> {
    const REPORT_EVERY: u32 = 50;
    let (bar, id, mut polls) = (bar(out), restore.id.clone(), 0);
    while !["done", "failed"].contains(&&*restore.state) {
        bar.set_message(describe(&restore));
        polls += 1;
        if bar.is_hidden() && !out.json && polls % REPORT_EVERY == 0 {
            out.note(describe(&restore));
        }
        tokio::time::sleep(POLL).await;
        let advice = "the restore goes on: follow it with `millpond restore status --wait`";
        restore = latest(client, doc! {"backupStatus": 1})
            .await
            .map_err(|it| Fail { advice: advice.into(), ..it })?;
        if restore.id != id {
            return Err(Fail::new(
                "the restore has ended, and another has begun",
                "check which data is there",
            ));
        }
    }
    Ok(restore)
}

fn describe(restore: &RestoreStatus) -> String {
    let RestoreStatus { state, name, new_name, time_ms, .. } = restore;
    let new_name = new_name.as_ref().map(|name| format!(" as {name}")).unwrap_or_default();
    let what = format!(
        "{}{new_name} to {}",
        name.as_deref().unwrap_or("the cluster"),
        show_time(*time_ms)
    );
    let problem = restore.problem.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
    match &**state {
        "done" => format!("restored {what}"),
        "failed" | "aborting" => format!("did not restore {what}{problem}"),
        _ => {
            let left = restore.seconds_left.map(|it| format!(", {it} s left")).unwrap_or_default();
            let (done, all) = (Size(restore.done_bytes), Size(restore.total_bytes));
            format!("restoring {what}: {state}, {done} of {all}{left}{problem}")
        }
    }
}
