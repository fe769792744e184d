//! `millpond backup status`: the restorable times, and what is wrong.

use super::{is_off, request::send};
use crate::{
    fail::{Fail, Result},
    out::Out,
    units::{Size, show_time},
};
use clap::Args;
use humantime::{Duration as Age, format_duration};
use millpond_client::{Client, bson::doc};
use millpond_repository::status::{BackupStatus, DrillStatus};
use std::time::Duration;

/// Show the restorable times, gaps and the last drill
///
/// Exits with 1 if the backup is off, too old or damaged, or if the last drill has failed.
#[derive(Args)]
pub(crate) struct Status {
    /// The age of the latest restorable time from which the backup is too old
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    max_age: Age,
}

impl Status {
    pub(super) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let status = send(client, doc! {"backupStatus": 1}).await?;
        if out.json {
            out.value(&status)?;
        }
        let backup = status.backup.as_ref().ok_or_else(is_off)?;
        let age = backup
            .last_ms
            .map(|ms| Duration::from_millis(status.now_ms.saturating_sub(ms).max(0) as u64));
        if !out.json {
            print(backup, age, out)?;
        }
        out.flush()?;
        if age.is_none_or(|age| age > *self.max_age) {
            let message = match age {
                Some(_) => "the backup is too old",
                None if backup.is_failing => "the backup is failing",
                None => "no backup is complete yet",
            };
            return Err(Fail::new(message, backup.problem.clone().unwrap_or_default()));
        } else if backup.drill.as_ref().is_some_and(|drill| drill.error.is_some()) {
            return Err(Fail::new("the last drill has failed", "run `millpond backup verify`"));
        } else if let Some(damage) = &backup.damage {
            return Err(Fail::new(damage.clone(), "run `millpond backup verify`"));
        }
        Ok(())
    }
}

fn print(backup: &BackupStatus, age: Option<Duration>, out: &mut Out) -> Result {
    let mut line = |name: &str, text: String| out.line(format!("{name:<12}{text}"));
    line("repository", format!("{} ({})", backup.url, Size(backup.stored_bytes)))?;
    let times = backup.first_ms.zip(backup.last_ms).zip(age).map(|((first, last), age)| {
        let age = format_duration(Duration::from_secs(age.as_secs()));
        format!("{} to {} ({age} ago)", show_time(first), show_time(last))
    });
    let without = if backup.is_failing { "unknown" } else { "nothing yet" };
    line("restorable", times.unwrap_or_else(|| without.into()))?;
    line(
        "kept for",
        format_duration(Duration::from_millis(backup.keep_ms.max(0) as u64)).to_string(),
    )?;
    let drill =
        backup.drill.as_ref().map(|it| format!("{} {}", show_time(it.time_ms), describe_drill(it)));
    line("last drill", drill.unwrap_or_else(|| "none yet".into()))?;
    for gap in &backup.gaps {
        let end = gap.before_ms.map_or_else(|| "now".into(), show_time);
        line("gap", format!("{} from {} to {end}", gap.partition, show_time(gap.after_ms)))?;
    }
    backup.problem.iter().try_for_each(|problem| line("problem", problem.clone()))
}

pub(super) fn describe_drill(
    DrillStatus { partitions, records, error, .. }: &DrillStatus,
) -> String {
    match error {
        Some(error) => format!("failed: {error}"),
        None => format!("passed: {records} records of {partitions} partitions equal the originals"),
    }
}
