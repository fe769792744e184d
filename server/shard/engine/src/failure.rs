//! Converts the errors of partitions, logs and stores to those of a shard.

use millpond_log::LogError;
use millpond_partition::NodeError;
use millpond_query::{Code, Error};
use millpond_shard::{ErrorKind, transaction::no_such_transaction};
use millpond_store::StoreError;
use std::fmt::Display;

pub(crate) type Result<T, E = ErrorKind> = std::result::Result<T, E>;

pub(crate) fn unavailable(why: impl Display) -> ErrorKind {
    ErrorKind::Unavailable(why.to_string())
}

pub(crate) fn snapshot_too_old() -> ErrorKind {
    let message = "the requested time has left the collection's history; or it is more than a \
        minute ago, and the read needs an index, the order of a capped collection, or a transaction";
    Error::new(Code::SNAPSHOT_TOO_OLD, message).into()
}

pub(crate) fn lost_workspace() -> Error {
    no_such_transaction("a shard has changed its leader or its indexes, or lost its router")
}

pub(crate) fn disk_full() -> ErrorKind {
    Error::new(
        Code::OUT_OF_DISK_SPACE,
        "the disk is full: delete documents, drop a collection or a topic, or add space",
    )
    .into()
}

pub(crate) fn of_store(error: StoreError) -> ErrorKind {
    match error {
        StoreError::TooOld { .. } => snapshot_too_old(),
        error => unavailable(error),
    }
}

pub(crate) fn of_log(error: LogError) -> ErrorKind {
    match error {
        LogError::UnknownGroup { .. } => ErrorKind::UnknownShard,
        error if error.is_disk_full() => disk_full(),
        // A replica that another can stand in for fails with `Damaged` instead.
        LogError::Corrupt { .. } | LogError::Io(_) if error.is_damage() => {
            let message = format!(
                "stored data is damaged, and has no other replica: {error}; restore the collection \
                 from a backup"
            );
            Error::new(Code::DATA_CORRUPTION_DETECTED, message).into()
        }
        error => unavailable(error),
    }
}

pub(crate) fn of_partition(error: NodeError) -> ErrorKind {
    match error {
        NodeError::NotLeader { leader, .. } => ErrorKind::NotLeader(Some(leader)),
        NodeError::NoLeader
        | NodeError::ReplicaStarting
        | NodeError::ReplicaOffline { .. }
        | NodeError::LeadershipUnconfirmed
        | NodeError::OutcomeUnknown(_) => ErrorKind::NotLeader(None),
        NodeError::Log(error) => of_log(error),
        error => unavailable(error),
    }
}
