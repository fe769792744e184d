//! The document that describes a migration. Times are milliseconds since 1970.

use crate::job::Selection;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The collection with one [`Migration`] for each name.
pub const MIGRATIONS: &str = "config.migrations";
/// The collection with what a runner needs to continue, under the same `_id`.
pub const CHECKPOINTS: &str = "config.migrationCheckpoints";
/// The age of [`Status::time_ms`] from which a migration counts as stopped.
pub const SILENCE_MS_MAX: i64 = 10_000;

/// A migration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Migration {
    /// The name.
    #[serde(rename = "_id")]
    pub name: String,
    /// The other system, without credentials, such as `mongodb://db1:27017`.
    pub source: String,
    /// Whether the changes go from Millpond to that system.
    pub is_reverse: bool,
    /// What moves.
    pub selection: Selection,
    /// The process that runs it. Another one can take over once the status stays the same.
    pub runner: String,
    /// What the runner reports.
    pub status: Status,
    /// What operators want of the runner.
    pub requests: Requests,
}

/// How far a migration has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Existing data is being copied, and changes are applied.
    #[default]
    Copying,
    /// The copy is being compared with the source.
    Verifying,
    /// Only changes are left. It is ready for the cut-over.
    Following,
    /// The cut-over is under way.
    CuttingOver,
    /// The cut-over is complete.
    Done,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copying => "copying",
            Self::Verifying => "verifying",
            Self::Following => "following",
            Self::CuttingOver => "cutting over",
            Self::Done => "done",
        })
    }
}

/// The report of a runner, which it writes twice a second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// When it was written, by the runner's clock; 0 once the runner has ended with an error.
    pub time_ms: i64,
    /// The phase.
    pub phase: Phase,
    /// The documents or offsets that this phase has copied or verified.
    pub done: i64,
    /// An estimate of all of them.
    pub total: i64,
    /// An estimate of the time left in this phase, in seconds.
    pub seconds_left: Option<i64>,
    /// When the runner has last had everything that the source had, by its own clock.
    pub current_ms: Option<i64>,
    /// Why it makes no progress, or has ended.
    pub problem: Option<String>,
    /// What does not move as it is.
    pub warnings: Vec<Finding>,
    /// The number of the last request that was served.
    pub served: i64,
    /// Why that request was refused.
    pub refusal: Option<String>,
    /// How long the cut-over took.
    pub cutover_ms: Option<i64>,
}

impl Status {
    /// Whether the runner of an unfinished migration has stopped reporting.
    #[must_use]
    pub fn is_stopped(&self, now_ms: i64) -> bool {
        self.phase != Phase::Done && now_ms.saturating_sub(self.time_ms) > SILENCE_MS_MAX
    }

    /// Returns the age of the oldest change that may be missing; `None` while data is being copied.
    #[must_use]
    pub fn lag_ms(&self, now_ms: i64) -> Option<i64> {
        let since = self.current_ms.filter(|_| !matches!(self.phase, Phase::Copying | Phase::Done));
        since.map(|ms| now_ms.saturating_sub(ms).max(0))
    }

    /// Returns the phase with its progress or its lag, as one line.
    #[must_use]
    pub fn summary(&self, now_ms: i64) -> String {
        let mut parts = vec![self.phase.to_string()];
        if matches!(self.phase, Phase::Copying | Phase::Verifying) && self.total > 0 {
            let (done, total) = (self.done, self.total.max(self.done));
            parts.push(format!("{done} of {total} ({:.0} %)", 100.0 * done as f64 / total as f64));
            parts.extend(self.seconds_left.map(|seconds| format!("{seconds} s left")));
        }
        parts.extend(self.lag_ms(now_ms).map(|ms| format!("lag {:.1} s", ms as f64 / 1000.0)));
        parts.extend(self.problem.clone());
        parts.join(", ")
    }
}

/// Something that the check has found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The collection, topic or user.
    pub subject: String,
    /// What is the matter, and what to do.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.text)
    }
}

/// What operators want of a runner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Requests {
    /// The number of the last request. Each asks for all that the source has at its time.
    pub last: i64,
    /// The last request for a cut-over.
    pub cutover: Option<Cutover>,
    /// Its number.
    pub cutover_number: i64,
}

/// The options of a cut-over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cutover {
    /// Whether the operator has stopped the clients of the source. MongoDB's writes are then not
    /// blocked, and Kafka's groups may still have members.
    pub clients_stopped: bool,
    /// Whether MongoDB may block writes although some of its collections do not move.
    pub blocks_all: bool,
    /// Whether all documents are compared again.
    pub verifies_all: bool,
}
