//! `millpond backup`, `millpond restore` and `millpond undo`.
//!
//! - [`request`] sends the commands, and [`status`] prints their replies
//! - [`key`] reads and creates key files
//! - [`offline`] verifies and copies a repository without its cluster
//! - [`undo`] compares two states and an [`interim`] one, which it [`walk`]s, and [`revert`]s each
//!   difference

mod interim;
mod key;
mod offline;
mod request;
pub(crate) mod restore;
mod revert;
mod status;
pub(crate) mod undo;
mod walk;

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    units::{Size, show_time},
};
use clap::{Args, Subcommand};
use humantime::Duration as Age;
use millpond_client::{
    Client,
    bson::{Bson, doc},
};
use millpond_repository::status::BackupStatus;
use request::{absolute, send};
use std::{path::PathBuf, time::Duration};

/// Interval between requests for the status.
const POLL: Duration = Duration::from_millis(200);

/// Back up the cluster continuously, and check the backup
#[derive(Subcommand)]
pub(crate) enum Backup {
    Enable(Enable),
    /// Stop backing up; the repository stays as it is
    Disable,
    Status(status::Status),
    /// Wait until all that is committed now can be restored
    Flush,
    /// Restore a sample of the partitions in memory, and compare it with the cluster
    Drill,
    Verify(offline::Verify),
    Copy(offline::Copy),
}

/// Back up all documents, topics, offsets, users and rights from now on
///
/// Run it again to change the settings. It waits until the first backup is complete.
#[derive(Args)]
#[command(after_help = "\
A directory must be the same on all nodes, such as a mount of NFS. For S3, the
nodes read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from their environment,
or use the role of their machine.

Examples:
  millpond backup enable /mnt/backups/prod --key-file prod.key --keep 30d
  millpond backup enable 's3://backups/prod?region=eu-west-1' --key-file key
  millpond backup enable 's3://prod?endpoint=http://minio:9000' --key-file key")]
pub(crate) struct Enable {
    /// The repository: a directory, or s3://BUCKET/PREFIX
    url: String,
    /// The key that encrypts the backup; a new one is written if the file does not exist
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// How long a time stays restorable [default: as before, or 14d]
    #[arg(long, value_name = "DURATION")]
    keep: Option<Age>,
    /// Interval between drills; 0s for none [default: as before, or 1d]
    #[arg(long, value_name = "DURATION")]
    drill_every: Option<Age>,
    /// Do not wait for the first backup
    #[arg(long)]
    no_wait: bool,
}

impl Backup {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let connect = async || Ok::<_, Fail>(Remote::connect(global).await?.client);
        match self {
            Self::Enable(args) => args.run(&connect().await?, out).await,
            Self::Status(args) => args.run(&connect().await?, out).await,
            Self::Verify(args) => args.run(out).await,
            Self::Copy(args) => args.run(out).await,
            Self::Drill => drill(&connect().await?, out).await,
            Self::Flush => {
                let backup = flush(&connect().await?, out).await?;
                let last = show_time(backup.last_ms.unwrap_or(0));
                out.either(&backup, format!("the backup reaches to {last}"))
            }
            Self::Disable => {
                let status = send(&connect().await?, doc! {"disableBackup": 1}).await?;
                out.either(&status, "the backup is off; its repository can still be restored")
            }
        }
    }
}

impl Enable {
    async fn run(self, client: &Client, out: &mut Out) -> Result {
        let (url, key) = (absolute(&self.url)?, key::read_or_create(&self.key_file, out)?);
        let ms = |age: Age| i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let mut command = doc! {"enableBackup": &url, "key": key::binary(&key)};
        for (name, age) in [("keepMs", self.keep), ("drillEveryMs", self.drill_every)] {
            command.extend(age.map(|age| (name.to_owned(), Bson::from(ms(age)))));
        }
        let status = send(client, command).await?;
        if self.no_wait {
            return out.either(&status.backup, format!("backing up to {url}"));
        }
        let backup = flush(client, out).await?;
        let first = show_time(backup.first_ms.unwrap_or(0));
        out.either(
            &backup,
            format!("backing up to {url}; any time from {first} on can be restored"),
        )
    }
}

fn is_off() -> Fail {
    Fail::new("the backup is off", "turn it on with `millpond backup enable`")
}

/// Waits until the present is restorable. Fails if the backup keeps failing.
async fn flush(client: &Client, out: &Out) -> Result<BackupStatus> {
    const PATIENCE: Duration = Duration::from_secs(20);
    let now_ms = send(client, doc! {"backupStatus": 1}).await?.now_ms;
    let (bar, mut stored, mut progressed) = (request::bar(out), 0, tokio::time::Instant::now());
    loop {
        let backup = send(client, doc! {"flushBackup": 1}).await?.backup.ok_or_else(is_off)?;
        if backup.last_ms >= Some(now_ms) {
            return Ok(backup);
        } else if std::mem::replace(&mut stored, backup.stored_bytes) != backup.stored_bytes {
            progressed = tokio::time::Instant::now();
        }
        let is_stuck = backup.is_failing || progressed.elapsed() > 3 * PATIENCE;
        if let Some(problem) =
            backup.problem.filter(|_| is_stuck && progressed.elapsed() > PATIENCE)
        {
            let advice = "it goes on trying: see `millpond backup status`";
            return Err(Fail::new(format!("the backup makes no progress: {problem}"), advice));
        }
        bar.set_message(format!("uploading: the repository has {}", Size(stored)));
        tokio::time::sleep(POLL).await;
    }
}

async fn drill(client: &Client, out: &mut Out) -> Result {
    flush(client, out).await?;
    let (began_ms, bar) = (send(client, doc! {"drillBackup": 1}).await?.now_ms, request::bar(out));
    loop {
        bar.set_message("restoring and comparing");
        tokio::time::sleep(POLL).await;
        let backup = send(client, doc! {"backupStatus": 1}).await?.backup.ok_or_else(is_off)?;
        match backup.drill.filter(|it| it.time_ms >= began_ms) {
            Some(drill) if drill.error.is_none() => {
                bar.finish_and_clear();
                return out.either(&drill, format!("the drill {}", status::describe_drill(&drill)));
            }
            Some(drill) => {
                let advice = "run `millpond backup verify`, and begin a new repository if this one is damaged";
                return Err(Fail::new(
                    format!("the drill {}", status::describe_drill(&drill)),
                    advice,
                ));
            }
            // A new leader of the catalog does not know of the request.
            None if !backup.is_drilling => drop(send(client, doc! {"drillBackup": 1}).await?),
            None => {}
        }
    }
}
