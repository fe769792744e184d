//! The settings of the continuous backup, and the state of a restore.
//!
//! A restore creates its topics under their final names. They are *locked* while it runs, so that
//! clients can neither use them nor take their names. One record then opens all of them. They stay
//! *paused* until the restore is finished: retention, TTL indexes and projections would at once
//! change what was restored.

use super::{Catalog, Topic};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The place of a repository, and the key of its objects.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// An absolute path, or `s3://bucket/prefix`.
    pub url: String,
    /// The encryption key.
    pub key: [u8; 32],
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// The settings of the continuous backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The repository.
    pub location: Location,
    /// How long a time stays restorable, in milliseconds.
    pub keep_ms: i64,
    /// The interval between drills, in milliseconds; 0 for none.
    pub drill_every_ms: i64,
    /// Random. It stays for as long as the backup goes to this repository without a pause.
    pub session: u64,
}

/// What a restore is to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The repository. Its key is forgotten when the restore ends.
    pub location: Location,
    /// The time to restore, in milliseconds since 1970; `None` for the latest.
    pub time_ms: Option<i64>,
    /// A database, a collection or a topic; `None` for the whole cluster.
    pub name: Option<String>,
    /// The name to restore it under.
    pub new_name: Option<String>,
    /// Whether to accept a time for which the repository lacks some records.
    pub allows_incomplete: bool,
    /// The offsets that a log under its old name leaves unused after all that the backup has.
    pub offset_gap: u64,
    /// Whether to write without reading all objects first.
    pub skips_verification: bool,
}

/// The latest restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Random, and not 0.
    pub id: u64,
    /// What it is to do.
    pub request: RestoreRequest,
    /// The time that it restores, in milliseconds since 1970.
    pub time_ms: i64,
    /// The number of the last cut that it reads.
    pub cut: u64,
    /// The logs from this group on had no records at that cut.
    pub groups_end: u64,
    /// When it began, in milliseconds since 1970.
    pub started_ms: i64,
    /// How far it has come.
    pub state: RestoreState,
    /// What the user should know about the result.
    pub warnings: Vec<String>,
}

/// How far a restore has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// It reserves the names of its topics, and reads the objects that it needs.
    #[default]
    Verifying,
    /// It fills its topics.
    Copying,
    /// Its topics are open.
    Done,
    /// It deletes its topics, for this reason.
    Aborting(String),
    /// It has ended without a result, for this reason.
    Failed(String),
}

impl Restore {
    /// Whether it has work left.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !matches!(self.state, RestoreState::Done | RestoreState::Failed(_))
    }
}

/// How far a restore keeps a topic from being used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// Not at all.
    #[default]
    None,
    /// Clients can use it, but nothing expires and no projection writes to it.
    Paused,
    /// Only the restore has access.
    Locked,
}

impl Catalog {
    /// Returns the settings of the continuous backup, if it is on.
    #[must_use]
    pub fn backup(&self) -> Option<&Backup> {
        self.backup.as_ref()
    }

    /// Returns the latest restore.
    #[must_use]
    pub fn restore(&self) -> Option<&Restore> {
        self.restore.as_ref()
    }

    /// Returns how far a restore keeps a topic from being used.
    #[must_use]
    pub fn hold_of(&self, topic: &Topic) -> Hold {
        match self.restore() {
            _ if topic.restored_by == 0 => Hold::None,
            Some(restore) if restore.id == topic.restored_by && restore.is_running() => {
                Hold::Locked
            }
            _ => Hold::Paused,
        }
    }
}
