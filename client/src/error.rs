//! Client errors. Each reports whether the operation took effect and how to recover.

use millpond_batch::BatchError;
use millpond_wire::messages::{Code, Failure};
use std::{fmt, time::Duration};

/// Results of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether a request that failed changed anything at the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The request had no effect and is safe to retry.
    None,
    /// The request took effect, but a later step failed.
    Done,
    /// The response was lost, so the request may have taken effect.
    Unknown,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "it had no effect",
            Self::Done => "it took effect",
            Self::Unknown => "it may have taken effect",
        })
    }
}

/// The error codes of MongoDB that the client acts on.
pub(crate) mod command_code {
    const INTERNAL_ERROR: i32 = 1;
    /// A shard has no reachable leader.
    pub(super) const HOST_UNREACHABLE: i32 = 6;
    pub(super) const UNAUTHORIZED: i32 = 13;
    pub(super) const CURSOR_NOT_FOUND: i32 = 43;
    const MAX_TIME_MS_EXPIRED: i32 = 50;
    const COMMAND_NOT_FOUND: i32 = 59;
    const INVALID_NAMESPACE: i32 = 73;
    pub(super) const STALE_EPOCH: i32 = 150;
    pub(super) const DUPLICATE_KEY: i32 = 11_000;
    pub(super) const OUT_OF_DISK_SPACE: i32 = 14_031;
    pub(super) const SNAPSHOT_TOO_OLD: i32 = 239;
    pub(super) const DATA_CORRUPTION_DETECTED: i32 = 301;

    /// Errors after which a transaction may succeed when it is run again: `WriteConflict`,
    /// `SnapshotTooOld` and `NoSuchTransaction`.
    pub(crate) const TRANSIENT: [i32; 3] = [112, 239, 251];
    /// Errors after which no command has taken effect.
    pub(crate) const BEFORE_EXECUTION: [i32; 3] =
        [UNAUTHORIZED, COMMAND_NOT_FOUND, INVALID_NAMESPACE];
    /// Errors after which even the write of a single document may have taken effect.
    pub(crate) const OUTCOME_UNKNOWN: [i32; 4] =
        [INTERNAL_ERROR, HOST_UNREACHABLE, MAX_TIME_MS_EXPIRED, OUT_OF_DISK_SPACE];
}

/// The error of one document of a write.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[non_exhaustive]
pub struct WriteError {
    /// The document's position in the input of `insert_many` or `run_write`; otherwise 0.
    pub index: usize,
    /// MongoDB's error code.
    pub code: i32,
    /// The server's error message.
    #[serde(rename = "errmsg")]
    pub message: String,
}

/// A client error. [`Error::effect`] reports whether the operation took effect, and
/// [`Error::advice`] how to recover.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No connection could be made, so nothing was sent.
    #[error("{doing}: no connection to {endpoint}: {why}")]
    Connect {
        /// The operation that failed.
        doing: String,
        /// Host and port.
        endpoint: String,
        /// The error from the operating system or the peer.
        why: String,
    },
    /// The connection failed while waiting for a response.
    #[error("{doing}: the connection to {endpoint} was lost: {why}")]
    Lost {
        /// The operation that failed.
        doing: String,
        /// Host and port.
        endpoint: String,
        /// The cause of the connection failure.
        why: String,
        /// `Effect::None` if no bytes of the request had been sent.
        effect: Effect,
    },
    /// The server rejected the request.
    #[error("{doing}: {message}")]
    Refused {
        /// The operation that failed.
        doing: String,
        /// The machine-readable error code.
        code: Code,
        /// The server's error message.
        message: String,
        /// The server's recovery advice.
        advice: String,
        /// The retry delay requested by the server, or zero.
        retry_after: Duration,
        /// Whether the request took effect.
        effect: Effect,
    },
    /// The operation timed out, including all retries.
    #[error(
        "{doing}: timed out after {after:?}{}",
        .last.as_ref().map_or_else(String::new, |e| format!("; last error: {e}"))
    )]
    Timeout {
        /// The operation that failed.
        doing: String,
        /// The timeout that expired.
        after: Duration,
        /// The error of the last failed attempt, if any.
        last: Option<Box<Error>>,
        /// Whether the request took effect.
        effect: Effect,
    },
    /// The server sent a response that this client version cannot interpret.
    #[error("{doing}: invalid response from {endpoint}: {what}")]
    Protocol {
        /// The operation that failed.
        doing: String,
        /// Host and port.
        endpoint: String,
        /// A description of the protocol violation.
        what: String,
    },
    /// A fetched batch is corrupt.
    #[error("corrupt batch in {topic}-{partition} at offset {offset}: {source}")]
    Damaged {
        /// Topic.
        topic: String,
        /// Partition.
        partition: u32,
        /// The offset at which reading stopped.
        offset: u64,
        /// The underlying batch error.
        source: BatchError,
    },
    /// A consumer has no valid position in a partition, and offset reset is disabled.
    #[error("{topic}-{partition} has no valid position: {why}")]
    NoPosition {
        /// Topic.
        topic: String,
        /// Partition.
        partition: u32,
        /// The reason: no committed offset, or an offset out of range.
        why: String,
    },
    /// A size limit was exceeded. Nothing was sent.
    #[error("{what} of {bytes} bytes, at most {limit} are allowed")]
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The caller's request is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The named component is already closed.
    #[error("the {0} is closed")]
    Closed(&'static str),
    /// A value is not the JSON that was expected.
    #[error("{doing}: {why}")]
    Json {
        /// The operation that failed.
        doing: &'static str,
        /// The parser's error message.
        why: String,
    },
    /// An operation on documents failed at the server.
    #[error("{doing}: {message} (code {code})")]
    Command {
        /// The operation that failed.
        doing: String,
        /// MongoDB's error code; of the first of `write_errors`, if there are any.
        code: i32,
        /// The server's error message.
        message: String,
        /// The documents that were refused; empty if the operation failed as a whole.
        write_errors: Vec<WriteError>,
        /// Whether any document was written.
        effect: Effect,
    },
    /// A value cannot be converted to or from BSON.
    #[error("{doing}: {why}")]
    Bson {
        /// The operation that failed.
        doing: &'static str,
        /// The error message of the conversion.
        why: String,
        /// `Effect::Done` if a write returned the document.
        effect: Effect,
    },
}

impl Error {
    /// Returns whether the failed operation took effect on the server.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Lost { effect, .. }
            | Self::Refused { effect, .. }
            | Self::Command { effect, .. }
            | Self::Bson { effect, .. }
            | Self::Timeout { effect, .. } => *effect,
            Self::Protocol { .. } => Effect::Unknown,
            _ => Effect::None,
        }
    }

    /// Returns advice on how to recover from the error.
    #[must_use]
    pub fn advice(&self) -> &str {
        match self {
            Self::Connect { why, .. } if why.contains("certificate") => {
                "trust the server's certificate authority: --tls-ca FILE, or `ClientBuilder::tls`"
            }
            Self::Connect { why, .. } if !why.contains("refused") => {
                "check the address, and whether the server expects TLS: --tls-ca FILE, or \
                 `ClientBuilder::tls`"
            }
            Self::Connect { .. } => {
                "is a server running there? start one with `millpond serve`, or see its log"
            }
            Self::Lost { effect: Effect::Unknown, .. }
            | Self::Command { effect: Effect::Unknown, .. }
            | Self::Timeout { effect: Effect::Unknown, .. } => {
                "it may have taken effect: check before retrying"
            }
            Self::Lost { .. } => "retry the request",
            Self::Refused { advice, .. } => advice,
            Self::Timeout { last: Some(last), .. } => last.advice(),
            Self::Timeout { .. } => "the server may be overloaded: retry, or increase the timeout",
            Self::Protocol { .. } => "use a client and a server of the same version",
            Self::Damaged { .. } => {
                "retry the fetch; if the error persists, check the server with `millpond \
                 doctor` and `millpond inspect`"
            }
            Self::NoPosition { .. } => "read from the earliest or the latest offset instead",
            Self::TooLarge { .. } => "make it smaller, or raise the limit",
            Self::Invalid(_) => "correct the request",
            Self::Closed(_) => "create a new one",
            Self::Json { .. } | Self::Bson { .. } => "correct the value or the type",
            Self::Command { code, .. } => match *code {
                command_code::DUPLICATE_KEY => "use another _id, or replace the document",
                command_code::UNAUTHORIZED => "add an ACL for the collection's topic",
                command_code::CURSOR_NOT_FOUND => "run the query again",
                command_code::HOST_UNREACHABLE => "retry, and see `millpond cluster health`",
                command_code::OUT_OF_DISK_SPACE => "free disk space on the server",
                command_code::SNAPSHOT_TOO_OLD => "choose a later time",
                command_code::DATA_CORRUPTION_DETECTED => "see `millpond cluster health`",
                _ => "correct the request",
            },
        }
    }

    /// Returns the server's error code, if the server rejected the request.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::Timeout { last: Some(last), .. } => last.code(),
            _ => None,
        }
    }

    /// Whether a write failed because a document with the same `_id` exists.
    #[must_use]
    pub fn is_duplicate_key(&self) -> bool {
        matches!(self, Self::Command { code: command_code::DUPLICATE_KEY, .. })
    }

    /// Whether [`Transaction::commit_offsets`](crate::Transaction::commit_offsets) has found the group
    /// beyond one of its records.
    #[must_use]
    pub fn is_already_processed(&self) -> bool {
        matches!(self, Self::Command { code: command_code::STALE_EPOCH, .. })
    }

    /// Whether retrying the same request may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Lost { .. } | Self::Timeout { .. } => true,
            Self::Refused { code, .. } => is_retryable(*code),
            Self::Command { code, .. } => *code == command_code::HOST_UNREACHABLE,
            _ => false,
        }
    }

    /// Returns the retry delay requested by the server.
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn refused(doing: impl Into<String>, failure: Failure) -> Self {
        let code = failure.code();
        Self::Refused {
            doing: doing.into(),
            code,
            message: failure.message,
            advice: failure.advice,
            retry_after: Duration::from_millis(u64::from(failure.retry_after_ms)),
            effect: effect_of(code),
        }
    }

    /// Sets the effect of the whole operation, in the errors that have one.
    pub(crate) fn with_effect(mut self, overall: Effect) -> Self {
        if let Self::Lost { effect, .. }
        | Self::Refused { effect, .. }
        | Self::Command { effect, .. }
        | Self::Bson { effect, .. }
        | Self::Timeout { effect, .. } = &mut self
        {
            *effect = overall;
        }
        self
    }

    pub(crate) fn bson(doing: &'static str, error: &bson::error::Error) -> Self {
        Self::Bson { doing, why: error.to_string(), effect: Effect::None }
    }

    pub(crate) fn json(doing: &'static str, error: &serde_json::Error) -> Self {
        Self::Json { doing, why: error.to_string() }
    }
}

/// Returns whether a request that failed with `code` took effect.
pub(crate) fn effect_of(code: Code) -> Effect {
    match code {
        Code::MaybeDone | Code::Internal => Effect::Unknown,
        _ => Effect::None,
    }
}

/// Whether `code` is a transient error.
pub(crate) fn is_retryable(code: Code) -> bool {
    matches!(
        code,
        Code::NotOwner
            | Code::Overloaded
            | Code::DiskFull
            | Code::Unavailable
            | Code::MaybeDone
            | Code::DamagedBatch
    )
}
