//! Errors of the log, with advice for operators.

use millpond_runtime::{GroupId, IoError, Offset};
use std::path::PathBuf;

/// Shorthand for results of the log.
pub type Result<T, E = LogError> = std::result::Result<T, E>;

/// An error of the log. The failed operation had no effect unless the variant states otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The group is not in this log directory.
    #[error("group {group} not found in this log directory")]
    UnknownGroup {
        /// The group asked for.
        group: GroupId,
    },
    /// A group of this id exists, or once existed: ids are never reused.
    #[error("group {group} exists already")]
    GroupExists {
        /// The group that was to be created.
        group: GroupId,
    },
    /// The offset is outside what the group retains and has synced.
    #[error("offset {asked} is out of range: the log has {start} to {end}")]
    OffsetOutOfRange {
        /// The group asked for.
        group: GroupId,
        /// First offset that is retained.
        start: Offset,
        /// Offset after the last one that is synced: a reader may wait there.
        end: Offset,
        /// The offset asked for.
        asked: Offset,
    },
    /// A producer's sequence has a gap: a batch was lost or reordered.
    #[error("producer {producer_id} sent sequence {found}, expected {expected}")]
    OutOfOrderSequence {
        /// The producer.
        producer_id: i64,
        /// The sequence that would have followed.
        expected: i32,
        /// The base sequence of the batch.
        found: i32,
    },
    /// A newer incarnation of the producer has written.
    #[error("producer {producer_id} of epoch {found} is fenced by epoch {current}")]
    ProducerFenced {
        /// The producer.
        producer_id: i64,
        /// The newest epoch that has written.
        current: i16,
        /// The epoch of the batch.
        found: i16,
    },
    /// A duplicate batch too old for its offset to be known. The original was appended.
    #[error(
        "producer {producer_id} repeats sequence {found}, which is older than the remembered window"
    )]
    DuplicateForgotten {
        /// The producer.
        producer_id: i64,
        /// The base sequence of the batch.
        found: i32,
    },
    /// The batch does not match the caller's header or is too large for the journal.
    #[error("the batch cannot be appended: {what}")]
    BadBatch {
        /// What is wrong with it.
        what: String,
    },
    /// Free space is below the reserve. Appends are rejected until space is freed; reads continue.
    #[error(
        "the disk of {} is full: {free} bytes are free, {reserve} are kept in reserve",
        dir.display()
    )]
    DiskFull {
        /// The log directory.
        dir: PathBuf,
        /// Free bytes at the last check.
        free: u64,
        /// Bytes reserved for flushing and deletion.
        reserve: u64,
    },
    /// Tail memory or journal space is exhausted until a flush frees some.
    #[error("the {what} is temporarily full: {used} of {bound} bytes in use")]
    Full {
        /// "tail" or "journal".
        what: &'static str,
        /// Bytes in use.
        used: u64,
        /// The bound, in bytes.
        bound: u64,
    },
    /// A group of this number was dropped, and its files are still being deleted.
    #[error("files of dropped group {group} are still being deleted")]
    Dropping {
        /// The group.
        group: GroupId,
    },
    /// Raft requested an invalid operation, which is a bug. The group stops.
    #[error("group {group}: {what}")]
    Replica {
        /// The group.
        group: GroupId,
        /// The invalid operation.
        what: String,
    },
    /// Bytes on disk are not what we wrote and synced. Nothing was truncated or skipped.
    #[error("{} is damaged at byte {position} ({len} bytes): {what}", file.display())]
    Corrupt {
        /// The damaged file.
        file: PathBuf,
        /// First damaged byte.
        position: u64,
        /// Bytes that cannot be trusted.
        len: u64,
        /// What was found and what was expected.
        what: String,
    },
    /// A replica's segments are known or suspected to be corrupt. Other replicas have the data.
    #[error("the local replica of group {group} is damaged: {what}")]
    Damaged {
        /// The group.
        group: GroupId,
        /// The first error found.
        what: String,
    },
    /// The file or log directory belongs to another node or core, or has a newer format.
    #[error("{} has an unexpected owner or format: {what}", file.display())]
    Foreign {
        /// The file.
        file: PathBuf,
        /// What was found and what was expected.
        what: String,
    },
    /// The configuration is invalid.
    #[error("log configuration: {what}")]
    Config {
        /// Which settings contradict each other.
        what: String,
    },
    /// The journal was closed, or a write or sync failed. The latest appends may or may not be
    /// durable.
    #[error("the journal has stopped: {why}")]
    Stopped {
        /// The cause.
        why: String,
    },
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

impl LogError {
    /// Returns one sentence of advice for the operator.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::UnknownGroup { .. } => {
                "refresh the metadata: the partition was deleted or lives elsewhere"
            }
            Self::GroupExists { .. } => "use a new group id",
            Self::OffsetOutOfRange { .. } => {
                "seek to an offset inside the range, or to the earliest or latest"
            }
            Self::OutOfOrderSequence { .. } => {
                "the producer lost a batch or sends out of order: resend from the expected \
                 sequence, or start a new producer"
            }
            Self::ProducerFenced { .. } => {
                "another instance of this producer took over: stop this one"
            }
            Self::DuplicateForgotten { .. } => {
                "the batch was written earlier: do not send it again"
            }
            Self::BadBatch { .. } => "fix the request: this batch will be refused again",
            Self::DiskFull { .. } => {
                "enlarge the file system of the data directory, or remove other files from it; \
                 writes resume by themselves"
            }
            Self::Dropping { .. } => "retry after a short wait",
            Self::Full { .. } => {
                "retry after a short wait; if it persists, the disk is slower than the producers"
            }
            Self::Replica { .. } => "report this as a bug, with the log of the node",
            Self::Corrupt { .. } => {
                "do not delete anything: run `millpond inspect` on the file, and restore it \
                 from a copy if there is one"
            }
            Self::Damaged { .. } => {
                "retry: another replica takes over and this one is rebuilt; `millpond cluster \
                 health` lists partitions awaiting a rebuild"
            }
            Self::Foreign { .. } => {
                "check that the data directory belongs to this node and this version of millpond"
            }
            Self::Config { .. } => "fix the settings that the message names",
            Self::Stopped { .. } => {
                "the node restarts from what is on disk; check the disk's health first"
            }
            Self::Io(error) if error.is_disk_full() => {
                "enlarge the file system of the data directory, or remove other files from it"
            }
            Self::Io(_) => "check the disk and the permissions of the data directory",
        }
    }

    /// Whether the same request may succeed on a retry.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::DiskFull { .. }
                | Self::Full { .. }
                | Self::Dropping { .. }
                | Self::Stopped { .. }
        )
    }

    /// Whether previously synced data is unreadable or corrupt.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Damaged { .. } => true,
            Self::Io(error) => !error.is_not_found() && !error.is_disk_full(),
            _ => false,
        }
    }

    /// Whether the error is caused by a lack of disk space.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io(error) => error.is_disk_full(),
            _ => false,
        }
    }
}

/// An error decoding journal data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Wrong magic: the position is unwritten or corrupt.
    #[error("bad magic: expected {expected:?}, found {found:?}")]
    Magic {
        /// The expected magic.
        expected: [u8; 4],
        /// The bytes found.
        found: [u8; 4],
    },
    /// A version that this build cannot read.
    #[error("format version {found}, this build reads {supported}")]
    Version {
        /// The version found.
        found: u32,
        /// The version that this build reads.
        supported: u32,
    },
    /// A checksum does not match.
    #[error("crc of the {what} is {computed:08x}, recorded {recorded:08x}")]
    Crc {
        /// What the checksum covers.
        what: &'static str,
        /// Checksum of the bytes read.
        computed: u32,
        /// Stored checksum.
        recorded: u32,
    },
    /// A length or field is invalid.
    #[error("{what}")]
    Invalid {
        /// Description of the invalid value.
        what: String,
    },
}

impl From<millpond_runtime::codec::UnexpectedEof> for FormatError {
    fn from(short: millpond_runtime::codec::UnexpectedEof) -> Self {
        Self::Invalid { what: short.to_string() }
    }
}
