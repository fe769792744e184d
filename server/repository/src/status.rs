//! What a cluster reports of its backup and of a restore. Times are milliseconds since 1970.

use serde::{Deserialize, Serialize};

/// The state of the backup and of the latest restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The cluster time.
    pub now_ms: i64,
    /// The continuous backup, if it is on.
    pub backup: Option<BackupStatus>,
    /// The latest restore.
    pub restore: Option<RestoreStatus>,
    /// The first of the restored topics whose retention, TTL indexes and projections are paused.
    pub paused: Vec<String>,
}

impl Status {
    /// Returns it as a JSON object.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain structs always serialise")
    }
}

/// The state of the continuous backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The repository.
    pub url: String,
    /// How long a time stays restorable.
    pub keep_ms: i64,
    /// The earliest restorable time.
    pub first_ms: Option<i64>,
    /// The latest restorable time.
    pub last_ms: Option<i64>,
    /// The number of the last cut.
    pub cut: u64,
    /// The size of the objects that the repository needs.
    pub stored_bytes: u64,
    /// Whether the last cut has failed.
    pub is_failing: bool,
    /// Why it has failed or is incomplete.
    pub problem: Option<String>,
    /// The damage that was found in the repository while it was maintained.
    pub damage: Option<String>,
    /// The latest of the times that a partition cannot be restored to.
    pub gaps: Vec<Gap>,
    /// The last drill.
    pub drill: Option<DrillStatus>,
    /// Whether a drill was requested and has not ended.
    pub is_drilling: bool,
}

/// Times that a partition cannot be restored to, because it lost records before they were uploaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Gap {
    /// The topic and the number of the partition, or a description of several.
    pub partition: String,
    /// The last restorable time before the gap.
    pub after_ms: i64,
    /// The first restorable time after it, once there is one.
    pub before_ms: Option<i64>,
}

/// The result of a drill.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillStatus {
    /// When it ended.
    pub time_ms: i64,
    /// The partitions that it has restored.
    pub partitions: u64,
    /// The records that it has compared.
    pub records: u64,
    /// Why it has failed.
    pub error: Option<String>,
}

/// The state of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreStatus {
    /// Its id, in hexadecimal.
    pub id: String,
    /// `verifying`, `copying`, `done`, `aborting` or `failed`.
    pub state: String,
    /// The repository.
    pub url: String,
    /// What it restores; `None` for the whole cluster.
    pub name: Option<String>,
    /// The name that it restores it under.
    pub new_name: Option<String>,
    /// The time that it restores.
    pub time_ms: i64,
    /// The bytes of the repository that its present state has read.
    pub done_bytes: u64,
    /// The bytes that its present state reads.
    pub total_bytes: u64,
    /// An estimate of the time until it is done.
    pub seconds_left: Option<u64>,
    /// Why it has failed, or why it makes no progress.
    pub problem: Option<String>,
    /// What the user should know about the result.
    pub warnings: Vec<String>,
}
