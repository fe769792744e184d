//! Maps failures to Kafka error codes (`org.apache.kafka.common.protocol.Errors`). A code that
//! current clients retry is used only where a retry is safe.

use millpond_coordinator::classic::Refused;
use millpond_kafka::{StrBytes, produce::RecordError};
use millpond_log::LogError;
use millpond_partition::NodeError;
use millpond_wire::messages::{Argument, Code, Failure, TransactionRefusal as Refusal};

pub(super) const NONE: i16 = 0;
pub(super) const OFFSET_OUT_OF_RANGE: i16 = 1;
pub(super) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(super) const OFFSET_METADATA_TOO_LARGE: i16 = 12;
pub(super) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
pub(super) const INVALID_REQUIRED_ACKS: i16 = 21;
pub(super) const INVALID_TOPIC_EXCEPTION: i16 = 17;
pub(super) const INVALID_PARTITIONS: i16 = 37;
pub(super) const INVALID_REPLICATION_FACTOR: i16 = 38;
pub(super) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
pub(super) const INVALID_CONFIG: i16 = 40;
pub(super) const INVALID_REQUEST: i16 = 42;
pub(super) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(super) const ILLEGAL_SASL_STATE: i16 = 34;
pub(super) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(super) const UNSTABLE_OFFSET_COMMIT: i16 = 88;
pub(super) const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
pub(super) const INVALID_TXN_STATE: i16 = 48;
pub(super) const TRANSACTION_COORDINATOR_FENCED: i16 = 52;
pub(super) const NOT_ENOUGH_REPLICAS: i16 = 19;
pub(super) const GROUP_ID_NOT_FOUND: i16 = 69;
pub(super) const OFFSET_NOT_AVAILABLE: i16 = 78;
pub(super) const MEMBER_ID_REQUIRED: i16 = 79;
pub(super) const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
pub(super) const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
pub(super) const ELECTION_NOT_NEEDED: i16 = 84;
pub(super) const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
pub(super) const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
pub(super) const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
pub(super) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
pub(super) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
pub(super) const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
pub(super) const OPERATION_NOT_ATTEMPTED: i16 = 55;
pub(super) const RESOURCE_NOT_FOUND: i16 = 91;
pub(super) const UNKNOWN_TOPIC_ID: i16 = 100;
pub(super) const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
pub(super) const DUPLICATE_RESOURCE: i16 = 92;
pub(super) const UNACCEPTABLE_CREDENTIAL: i16 = 93;

const FENCED_LEADER_EPOCH: i16 = 74;
const UNKNOWN_LEADER_EPOCH: i16 = 75;
const UNKNOWN_SERVER_ERROR: i16 = -1;
const CORRUPT_MESSAGE: i16 = 2;
pub(super) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const REQUEST_TIMED_OUT: i16 = 7;
const MESSAGE_TOO_LARGE: i16 = 10;
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const NOT_COORDINATOR: i16 = 16;
pub(super) const ILLEGAL_GENERATION: i16 = 22;
const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
const INVALID_GROUP_ID: i16 = 24;
const UNKNOWN_MEMBER_ID: i16 = 25;
const INVALID_SESSION_TIMEOUT: i16 = 26;
const REBALANCE_IN_PROGRESS: i16 = 27;
const INVALID_TIMESTAMP: i16 = 32;
pub(super) const UNSUPPORTED_VERSION: i16 = 35;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const NOT_CONTROLLER: i16 = 41;
pub(super) const POLICY_VIOLATION: i16 = 44;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
pub(super) const INVALID_PRODUCER_EPOCH: i16 = 47;
const KAFKA_STORAGE_ERROR: i16 = 56;
const UNKNOWN_PRODUCER_ID: i16 = 59;
const NON_EMPTY_GROUP: i16 = 68;
const GROUP_MAX_SIZE_REACHED: i16 = 81;
const FENCED_INSTANCE_ID: i16 = 82;
const INVALID_RECORD: i16 = 87;
const FENCED_MEMBER_EPOCH: i16 = 110;
const UNRELEASED_INSTANCE_ID: i16 = 111;
const UNSUPPORTED_ASSIGNOR: i16 = 112;
pub(super) const STALE_MEMBER_EPOCH: i16 = 113;
const INVALID_REGULAR_EXPRESSION: i16 = 128;

/// Whether the code means that the client's leader or leader epoch is stale.
pub(super) fn is_stale_leader(code: i16) -> bool {
    [NOT_LEADER_OR_FOLLOWER, FENCED_LEADER_EPOCH].contains(&code)
}

/// Returns the error code for a failed operation on a partition.
pub(super) fn of_node(error: &NodeError) -> i16 {
    match error {
        NodeError::UnknownPartition { .. } | NodeError::NegativePartition => {
            UNKNOWN_TOPIC_OR_PARTITION
        }
        NodeError::InternalTopicWrite { .. } | NodeError::CollectionTopicWrite { .. } => {
            INVALID_TOPIC_EXCEPTION
        }
        NodeError::InternalTopicTrim { .. } | NodeError::InvalidLookupTime { .. } => {
            INVALID_REQUEST
        }
        NodeError::CatchingUp
        | NodeError::NotLeader { .. }
        | NodeError::NoLeader
        | NodeError::ReplicaStarting
        | NodeError::ReplicaOffline { .. }
        | NodeError::Restoring
        | NodeError::LeaderNotReady
        | NodeError::LeadershipUnconfirmed => NOT_LEADER_OR_FOLLOWER,
        NodeError::StaleEpoch { .. } => FENCED_LEADER_EPOCH,
        NodeError::FutureEpoch { .. } => UNKNOWN_LEADER_EPOCH,
        NodeError::NotEnoughReplicas { .. } => NOT_ENOUGH_REPLICAS,
        NodeError::BatchTooLarge { .. } => MESSAGE_TOO_LARGE,
        NodeError::DamagedBatch(_) => CORRUPT_MESSAGE,
        NodeError::BadTimestamp(_) => INVALID_TIMESTAMP,
        NodeError::InvalidBatch(_)
        | NodeError::UnverifiedTransaction
        | NodeError::BatchRejected { .. } => INVALID_RECORD,
        NodeError::TransactionEnded => COORDINATOR_LOAD_IN_PROGRESS,
        NodeError::ReplicaBusy => KAFKA_STORAGE_ERROR,
        NodeError::OutcomeUnknown(_)
        | NodeError::TrimNotReplicated { .. }
        | NodeError::Stopped(_) => REQUEST_TIMED_OUT,
        NodeError::Log(error) => of_log(error),
        NodeError::Forwarded(failure) => of(failure),
    }
}

fn of_log(error: &LogError) -> i16 {
    match error {
        LogError::UnknownGroup { .. } => UNKNOWN_TOPIC_OR_PARTITION,
        LogError::OffsetOutOfRange { .. } => OFFSET_OUT_OF_RANGE,
        LogError::OutOfOrderSequence { .. } => OUT_OF_ORDER_SEQUENCE_NUMBER,
        LogError::ProducerFenced { .. } => INVALID_PRODUCER_EPOCH,
        LogError::BadBatch { .. } | LogError::DuplicateForgotten { .. } => INVALID_RECORD,
        LogError::Full { .. } => KAFKA_STORAGE_ERROR,
        LogError::Corrupt { .. } => CORRUPT_MESSAGE,
        LogError::Stopped { .. } => REQUEST_TIMED_OUT,
        // The partition has just changed from unreplicated to replicated.
        LogError::Replica { .. } => NOT_LEADER_OR_FOLLOWER,
        // Another replica leads soon.
        LogError::Damaged { .. } => NOT_LEADER_OR_FOLLOWER,
        full if full.is_disk_full() => KAFKA_STORAGE_ERROR,
        _ => UNKNOWN_SERVER_ERROR,
    }
}

/// Returns the error code for a failure of the catalog, of a group or on another node.
pub(super) fn of(failure: &Failure) -> i16 {
    match failure.code() {
        Code::Ok => NONE,
        Code::Internal => UNKNOWN_SERVER_ERROR,
        Code::BadBatch => INVALID_RECORD,
        Code::TooLarge => MESSAGE_TOO_LARGE,
        Code::UnknownTopic => UNKNOWN_TOPIC_OR_PARTITION,
        Code::TopicExists => TOPIC_ALREADY_EXISTS,
        // The leader may have changed: the client refreshes metadata and retries.
        Code::NotOwner | Code::Unavailable => NOT_LEADER_OR_FOLLOWER,
        Code::OffsetOutOfRange => OFFSET_OUT_OF_RANGE,
        Code::OutOfOrderSequence => OUT_OF_ORDER_SEQUENCE_NUMBER,
        Code::ProducerFenced => INVALID_PRODUCER_EPOCH,
        Code::UnknownProducer => UNKNOWN_PRODUCER_ID,
        Code::UnknownMember => UNKNOWN_MEMBER_ID,
        Code::FencedMember => FENCED_MEMBER_EPOCH,
        Code::UnknownGroup => GROUP_ID_NOT_FOUND,
        Code::GroupNotEmpty => NON_EMPTY_GROUP,
        Code::Overloaded | Code::DiskFull => KAFKA_STORAGE_ERROR,
        Code::MaybeDone => REQUEST_TIMED_OUT,
        Code::Corrupt | Code::DamagedBatch => CORRUPT_MESSAGE,
        Code::BadTimestamp => INVALID_TIMESTAMP,
        Code::UnsupportedVersion => UNSUPPORTED_VERSION,
        Code::BadRequest => INVALID_REQUEST,
        Code::InvalidArgument => of_argument(failure.argument()),
        Code::Outdated => COORDINATOR_LOAD_IN_PROGRESS,
        Code::LeaderFenced => FENCED_LEADER_EPOCH,
        Code::LeaderUnknown => UNKNOWN_LEADER_EPOCH,
        Code::Forbidden => CLUSTER_AUTHORIZATION_FAILED,
        Code::Unauthenticated => SASL_AUTHENTICATION_FAILED,
        Code::NotEnoughReplicas => NOT_ENOUGH_REPLICAS,
    }
}

/// Error code for an argument that is not allowed.
fn of_argument(argument: Argument) -> i16 {
    match argument {
        Argument::Other => INVALID_REQUEST,
        Argument::Topic => INVALID_TOPIC_EXCEPTION,
        Argument::Setting => INVALID_CONFIG,
        Argument::Partitions => INVALID_PARTITIONS,
        Argument::Replication => INVALID_REPLICATION_FACTOR,
        Argument::Placement => INVALID_REPLICA_ASSIGNMENT,
        Argument::Limit => POLICY_VIOLATION,
    }
}

/// Returns the error code for a failed coordinator request.
pub(super) fn of_coordinator(failure: &Failure) -> i16 {
    match failure.code() {
        Code::NotOwner => NOT_COORDINATOR,
        // The client rediscovers the coordinator and retries. This includes unknown outcomes:
        // Java's KIP-848 consumer treats REQUEST_TIMED_OUT as fatal, and Kafka maps it the same way
        // (CoordinatorOperationExceptionHelper).
        Code::Unavailable
        | Code::Overloaded
        | Code::DiskFull
        | Code::Outdated
        | Code::MaybeDone => COORDINATOR_NOT_AVAILABLE,
        _ => of(failure),
    }
}

/// Returns the error code for a failed catalog change.
pub(super) fn of_controller(failure: &Failure) -> i16 {
    match failure.code() {
        // The client rediscovers the controller and retries.
        Code::NotOwner | Code::Unavailable => NOT_CONTROLLER,
        _ => of(failure),
    }
}

/// Returns the error code for a transaction error. `knows_fenced` is true if the request version
/// supports `PRODUCER_FENCED`.
pub(super) fn of_refusal(refusal: Refusal, knows_fenced: bool) -> i16 {
    match refusal {
        Refusal::Fenced if !knows_fenced => INVALID_PRODUCER_EPOCH,
        refusal => refusal as i16,
    }
}

/// Returns the error code for a group protocol error.
pub(super) fn of_refused(refused: &Refused) -> i16 {
    match refused {
        Refused::GroupName => INVALID_GROUP_ID,
        Refused::UnknownMember { .. } => UNKNOWN_MEMBER_ID,
        Refused::UnknownGroup { .. } => GROUP_ID_NOT_FOUND,
        Refused::Generation { .. } => ILLEGAL_GENERATION,
        Refused::Rebalance => REBALANCE_IN_PROGRESS,
        Refused::Fenced { .. } => FENCED_INSTANCE_ID,
        Refused::Inconsistent { .. } => INCONSISTENT_GROUP_PROTOCOL,
        Refused::MemberIdRequired { .. } => MEMBER_ID_REQUIRED,
        Refused::SessionTimeout { .. } => INVALID_SESSION_TIMEOUT,
        Refused::TooLong { .. } | Refused::Invalid { .. } => INVALID_REQUEST,
        Refused::FencedEpoch { .. } => FENCED_MEMBER_EPOCH,
        Refused::StaleEpoch { .. } => STALE_MEMBER_EPOCH,
        Refused::Unreleased { .. } => UNRELEASED_INSTANCE_ID,
        Refused::Assignor { .. } => UNSUPPORTED_ASSIGNOR,
        Refused::Pattern { .. } => INVALID_REGULAR_EXPRESSION,
        Refused::Full { .. } => GROUP_MAX_SIZE_REACHED,
    }
}

/// The records for which a batch was refused.
pub(super) fn record_errors(error: &NodeError) -> Vec<RecordError> {
    let convert = |record: &millpond_batch::RecordError| RecordError {
        batch_index: record.index as i32,
        message: Some(StrBytes::from_string(record.fault.to_string())),
    };
    error.bad_records().iter().map(convert).collect()
}

/// Returns the human-readable error message.
pub(super) fn text(failure: &Failure) -> StrBytes {
    StrBytes::from_string(format!("{}: {}", failure.message, failure.advice))
}

/// Returns the human-readable message of a failed operation on a partition.
pub(super) fn node_text(error: &NodeError) -> StrBytes {
    StrBytes::from_string(format!("{error}: {}", error.advice()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transient failures map only to codes that no client treats as fatal.
    #[test]
    fn transient_coordinator_failures_are_retriable() {
        for code in [
            Code::NotOwner,
            Code::Unavailable,
            Code::Overloaded,
            Code::DiskFull,
            Code::Outdated,
            Code::MaybeDone,
        ] {
            let mapped = of_coordinator(&Failure::new(code, "transient", "retry"));
            assert!(
                [NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS]
                    .contains(&mapped),
                "{code:?} maps to {mapped}"
            );
        }
    }
}
