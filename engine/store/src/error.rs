//! Errors of the store, with advice for operators.

use crate::types::{Incarnation, Time};
use millpond_runtime::{IoError, codec::UnexpectedEof};
use std::{path::PathBuf, sync::Arc};

/// Shorthand for results of the store.
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// An error of the store. The failed operation had no effect.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The incarnation was dropped, or the store was reset.
    #[error("incarnation {} not found in the store", incarnation.0)]
    UnknownIncarnation {
        /// The requested incarnation.
        incarnation: Incarnation,
    },
    /// The versions of this time may have been discarded.
    #[error("cannot read at time {}: versions are kept from time {} on", at.0, horizon.0)]
    TooOld {
        /// The requested time.
        at: Time,
        /// The earliest readable time.
        horizon: Time,
    },
    /// An argument exceeds its size limit.
    #[error("the {what} has {len} bytes, and the limit is {max}")]
    TooLarge {
        /// "key", "value", "owner tag" or "state".
        what: &'static str,
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// Synced data is missing, unreadable or changed.
    #[error("{} is damaged at byte {position}: {what}", file.display())]
    Corrupt {
        /// The damaged file.
        file: PathBuf,
        /// First byte of the damaged part.
        position: u64,
        /// What was found.
        what: String,
    },
    /// A file is intact, but has a format that this build cannot read.
    #[error("{} has format version {found}, which this build cannot read", file.display())]
    UnknownVersion {
        /// The file.
        file: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The configuration is invalid.
    #[error("store configuration: {what}")]
    Config {
        /// The invalid setting and its range.
        what: String,
    },
    /// All 2^32 incarnation numbers have been used.
    #[error("the store has no incarnation numbers left")]
    IncarnationsExhausted,
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// An I/O operation failed, and may succeed later.
    #[error(transparent)]
    Io(Arc<IoError>),
}

impl StoreError {
    /// Whether the store must be rebuilt from the log.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. })
    }

    /// Returns one sentence of advice for the operator.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::UnknownIncarnation { .. } => "retry: the shard was dropped or is being rebuilt",
            Self::TooOld { .. } => "read at a later time",
            Self::TooLarge { .. } => "fix the request: it will be refused again",
            Self::Corrupt { .. } => "check the disk; the store can be rebuilt from the log",
            Self::UnknownVersion { .. } => "run the version of millpond that wrote the file",
            Self::Config { .. } => "fix the setting that the message names",
            Self::IncarnationsExhausted => {
                "stop the node and remove the store's directory: it is rebuilt from the log"
            }
            Self::Closed => "retry when the node has restarted",
            Self::Io(_) => "check the free space and the permissions of the data directory",
        }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Io(error) if error.is_not_found())
    }
}

impl From<IoError> for StoreError {
    fn from(error: IoError) -> Self {
        Self::Io(Arc::new(error))
    }
}

/// Fails with [`StoreError::TooLarge`] if `bytes` is longer than `max`.
pub(crate) fn check_len(what: &'static str, bytes: &[u8], max: usize) -> Result<()> {
    let len = bytes.len();
    if len > max { Err(StoreError::TooLarge { what, len, max }) } else { Ok(()) }
}

/// An error of a decoder, which does not know where its bytes came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("format version {0}, which this build cannot read")]
    Version(u32),
}

impl FormatError {
    pub(crate) const MISSING: Self = Self::Invalid("the file is missing");

    /// Adds the file and the byte.
    pub(crate) fn at(self, file: PathBuf, position: u64) -> StoreError {
        match self {
            Self::Invalid(what) => StoreError::Corrupt { file, position, what: what.into() },
            Self::Version(found) => StoreError::UnknownVersion { file, found },
        }
    }
}

impl From<UnexpectedEof> for FormatError {
    fn from(_: UnexpectedEof) -> Self {
        Self::Invalid("unexpected end of data")
    }
}

/// Fails with the message `otherwise` unless the condition holds.
pub(crate) fn ensure(condition: bool, otherwise: &'static str) -> Result<(), FormatError> {
    if condition { Ok(()) } else { Err(FormatError::Invalid(otherwise)) }
}
