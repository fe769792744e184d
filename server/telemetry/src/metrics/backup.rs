//! Metrics of the continuous backup.

/// The backup, as the core that makes its cuts sees it. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSnapshot {
    /// The latest restorable time; 0 if there is none.
    pub restorable_ms: i64,
    /// Whether the last cut has failed.
    pub is_failing: bool,
    /// The size of the objects that the repository needs.
    pub stored_bytes: u64,
    /// The ranges of time that some partition cannot be restored to.
    pub gaps: u64,
    /// When the last drill ended, and whether it has failed.
    pub drill: Option<(i64, bool)>,
}
