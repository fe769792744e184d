//! Why a command on documents fails.

use millpond_calls::CallError;
use millpond_metadata::catalog::{CatalogError, Namespace};
use millpond_query::{Code, Error as QueryError};
use millpond_shard::{ErrorKind, Malformed};
use millpond_wire::messages::{Code as NativeCode, Failure};

/// The result of a command on documents.
pub type Result<T, E = DocumentError> = std::result::Result<T, E>;

/// Failure of a command. The failure of one statement of a write is in its outcome instead.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DocumentError {
    /// The command failed for a reason that an immediate retry does not change.
    #[error(transparent)]
    Failed(#[from] QueryError),
    /// A node that the command needs did not serve it.
    #[error("{why}")]
    Unavailable {
        /// The last failure.
        why: String,
        /// Whether some of a change may have taken effect, or still may.
        maybe_applied: bool,
    },
    /// The caller's deadline has passed. A change may still take effect.
    #[error("operation exceeded time limit")]
    TimedOut,
}

impl DocumentError {
    /// Another core has stopped before it responded.
    #[must_use]
    pub fn core_stopped() -> Self {
        let why = "the node stopped while the request was under way".into();
        Self::Unavailable { why, maybe_applied: true }
    }

    /// Returns an error that a retry does not change.
    pub fn failed(code: Code, message: impl Into<String>) -> Self {
        QueryError::new(code, message).into()
    }

    /// The collection does not exist.
    #[must_use]
    pub fn not_found(namespace: &Namespace) -> Self {
        Self::failed(Code::NAMESPACE_NOT_FOUND, format!("collection {namespace} does not exist"))
    }

    /// Returns the error of a command that needs stored documents.
    #[must_use]
    pub fn of_view(namespace: &Namespace) -> Self {
        let message = format!("the command does not apply to {namespace}, a view or a time series");
        Self::failed(Code::COMMAND_NOT_SUPPORTED_ON_VIEW, message)
    }

    pub(crate) fn collection_gone() -> Self {
        let message = "the collection was dropped or renamed during the operation";
        Self::failed(Code::QUERY_PLAN_KILLED, message)
    }

    /// Returns the error of a command that the node's shutdown has interrupted.
    #[must_use]
    pub fn stopping() -> Self {
        Self::Unavailable { why: "the node is stopping".into(), maybe_applied: true }
    }

    pub(crate) fn not_empty() -> Self {
        QueryError::unsupported("sharding a collection that has documents").into()
    }

    /// Whether a collection was not given new shards because it has documents.
    #[must_use]
    pub fn is_not_empty(&self) -> bool {
        matches!((self, Self::not_empty()), (Self::Failed(own), Self::Failed(it)) if *own == it)
    }

    /// Adds whether an earlier attempt or part of the command may have taken effect.
    #[must_use]
    pub fn or_applied(mut self, earlier: bool) -> Self {
        if let Self::Unavailable { maybe_applied, .. } = &mut self {
            *maybe_applied |= earlier;
        }
        self
    }
}

impl From<CatalogError> for DocumentError {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::BadNamespace { .. } => {
                Self::failed(Code::INVALID_NAMESPACE, error.to_string())
            }
            _ => error.failure().into(),
        }
    }
}

/// Converts the failure of an operation on the catalog.
impl From<Failure> for DocumentError {
    fn from(failure: Failure) -> Self {
        let code = match failure.code() {
            NativeCode::DiskFull => Code::OUT_OF_DISK_SPACE,
            code if !failure.is_final() => {
                let maybe_applied = code == NativeCode::MaybeDone;
                return Self::Unavailable { why: failure.message, maybe_applied };
            }
            NativeCode::TopicExists => Code::NAMESPACE_EXISTS,
            NativeCode::UnknownTopic => Code::NAMESPACE_NOT_FOUND,
            _ => Code::OPERATION_FAILED,
        };
        let separator = if failure.advice.is_empty() { "" } else { ": " };
        Self::failed(code, [&failure.message, separator, &failure.advice].concat())
    }
}

impl From<millpond_shard::Error> for DocumentError {
    fn from(error: millpond_shard::Error) -> Self {
        match error.kind {
            ErrorKind::Failed(error) => Self::Failed(error),
            ErrorKind::TimedOut => Self::TimedOut,
            kind => Self::Unavailable { why: kind.to_string(), maybe_applied: error.maybe_applied },
        }
    }
}

impl From<Malformed> for DocumentError {
    fn from(error: Malformed) -> Self {
        Self::failed(Code::INTERNAL_ERROR, format!("a shard has sent a {error}"))
    }
}

impl From<CallError> for DocumentError {
    fn from(error: CallError) -> Self {
        Self::Unavailable { why: error.to_string(), maybe_applied: error.was_sent }
    }
}
