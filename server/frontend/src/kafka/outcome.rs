//! Error code and message of a response, or of one of its parts.
//!
//! No message goes with `NONE`: it is null, as Kafka's brokers send it. The defaults of the
//! generated messages would send an empty one.

use super::{codes, text};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsResponse, DescribeAclsResponse, DescribeClientQuotasResponse,
    DescribeClusterResponse, DescribeUserScramCredentialsResponse, FindCoordinatorResponse,
    ListPartitionReassignmentsResponse, SaslAuthenticateResponse, alter_client_quotas_response,
    alter_configs_response, alter_partition_reassignments_response,
    alter_user_scram_credentials_response, create_acls_response, create_partitions_response,
    create_topics_response, delete_acls_response, delete_topics_response,
    describe_configs_response, describe_user_scram_credentials_response, elect_leaders_response,
    find_coordinator_response, incremental_alter_configs_response,
};
use millpond_kafka::StrBytes;
use millpond_wire::messages::Failure;

/// An error code, and its message.
pub(super) type Refused = (i16, StrBytes);

pub(super) fn refused(code: i16, why: &str) -> Refused {
    (code, text(why))
}

/// Code and message of a failed change of the catalog.
pub(super) fn of_controller(failure: &Failure) -> Refused {
    (codes::of_controller(failure), codes::text(failure))
}

/// A response, or a part of one, with an error code and a message.
pub(super) trait Outcome: Sized {
    /// Sets the error code and message from `result`.
    fn with_outcome(self, result: Result<(), Refused>) -> Self;

    /// Sets the error code to `NONE` and the message to null.
    fn succeeded(self) -> Self {
        self.with_outcome(Ok(()))
    }
}

macro_rules! outcome {
    ($($message:ty),* $(,)?) => {$(
        impl Outcome for $message {
            fn with_outcome(self, result: Result<(), Refused>) -> Self {
                match result {
                    Ok(()) => self.with_error_code(codes::NONE).with_error_message(None),
                    Err((code, why)) => self.with_error_code(code).with_error_message(Some(why)),
                }
            }
        }
    )*};
}

outcome!(
    alter_client_quotas_response::EntryData,
    alter_configs_response::AlterConfigsResourceResponse,
    alter_partition_reassignments_response::ReassignablePartitionResponse,
    alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    AlterPartitionReassignmentsResponse,
    create_acls_response::AclCreationResult,
    create_partitions_response::CreatePartitionsTopicResult,
    create_topics_response::CreatableTopicResult,
    delete_acls_response::DeleteAclsFilterResult,
    delete_acls_response::DeleteAclsMatchingAcl,
    delete_topics_response::DeletableTopicResult,
    describe_configs_response::DescribeConfigsResult,
    describe_user_scram_credentials_response::DescribeUserScramCredentialsResult,
    DescribeAclsResponse,
    DescribeClientQuotasResponse,
    DescribeClusterResponse,
    DescribeUserScramCredentialsResponse,
    elect_leaders_response::PartitionResult,
    find_coordinator_response::Coordinator,
    FindCoordinatorResponse,
    incremental_alter_configs_response::AlterConfigsResourceResponse,
    ListPartitionReassignmentsResponse,
    SaslAuthenticateResponse,
);
