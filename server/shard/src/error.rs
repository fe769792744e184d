//! Failures of whole requests, and of decoding.

use crate::fence::Fence;
use millpond_runtime::NodeId;

/// Failure of a request. The failure of a single statement is in its [`crate::Outcome`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{kind}")]
pub struct Error {
    /// The cause.
    pub kind: ErrorKind,
    /// Whether some of the write may have taken effect, or still may. If so, only a retryable write
    /// can be sent again.
    pub maybe_applied: bool,
}

/// The cause of an [`Error`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ErrorKind {
    /// The core has no such shard: it was dropped or moved, or is not created yet.
    #[error("this node has no replica of the collection")]
    UnknownShard,
    /// This replica does not lead. The field is the leader, if it is known.
    #[error("this node does not lead the collection")]
    NotLeader(Option<NodeId>),
    /// The shard cannot serve at the moment, for example while its store is rebuilt.
    #[error("the collection is temporarily unavailable: {0}")]
    Unavailable(String),
    /// The collection is about to lose the name by which the request has found it.
    #[error("the collection is being dropped, renamed or replaced")]
    Closed(Fence),
    /// Other shards have the keys of this one, now or at the time of the read.
    #[error("the keys of the shard have moved to others")]
    Moved,
    /// The request's timeout has passed.
    #[error("the operation exceeded its time limit")]
    TimedOut,
    /// The request failed for a reason that a retry does not change.
    #[error(transparent)]
    Failed(#[from] millpond_query::Error),
}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Self {
        Self { kind, maybe_applied: false }
    }
}

/// Bytes from a disk or a peer do not have the expected format. The field names the invalid part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);
