//! The table of served Kafka APIs: one row each.
//!
//! ```text
//!   Name oldest..=newest [flags] => handler, memory: estimate;
//! ```
//!
//! - `Name` is Kafka's. It selects the API key and the schema that validates the request before the
//!   handler decodes it, and it labels the API's metrics.
//! - The versions are advertised and enforced.
//! - The optional flags are methods of [`Row`].
//! - `immediate` handlers run in the reader and queue their own response. `deferred` handlers run
//!   in the writer, in request order, and return it. Only Produce and Fetch charge a client quota.
//! - `memory` is charged to the core's request memory, in bytes, on top of what the size of the
//!   request implies. A row needs it if a small request can have a large response.
//!
//! To add an API, write its handler, add its row, and run `server/kafka/scripts/generate-schemas`.
//! A duplicate row, a name without a schema or a version that the codec lacks does not compile.

use super::{
    Closed, Reply, acls, api_versions, committed_offsets, consumer_groups, epochs, fetch,
    group_admin, groups, metadata, offsets, partitions, produce, quotas, replicas,
    row::{Row, apis},
    sasl, settings, telemetry, topics, transactions, users,
};
use crate::{Frontend, conn::Conn};
use millpond_kafka::{Api, Request, WireError};
use millpond_resources::RequestPermit;
use millpond_runtime::Nanos;
use std::rc::Rc;

apis! {
    |frontend, conn, request, now, permit|
    immediate {
        Produce 3..=13 => produce::handle(frontend, conn, request, now).await;
        ApiVersions 0..=4 [before_login, any_version] =>
            api_versions::handle(conn, request, ROWS, now);
    }
    deferred {
        Fetch 4..=18 [cancellable] => fetch::execute(frontend, conn, request, permit).await,
            memory: fetch::estimate_memory(conn, request);
        ListOffsets 1..=10 => offsets::list(frontend, conn, &request).await;
        Metadata 0..=12 => metadata::execute(frontend, conn, &request).await,
            memory: metadata::estimate_memory(frontend, request);
        OffsetCommit 2..=9 => committed_offsets::commit(frontend, conn, &request).await;
        OffsetFetch 1..=9 => committed_offsets::fetch(frontend, conn, &request).await,
            memory: committed_offsets::estimate_memory(frontend, request);
        FindCoordinator 0..=6 => groups::find(frontend, conn, &request);
        JoinGroup 0..=9 [cancellable] => groups::join(frontend, conn, &request, permit).await;
        Heartbeat 0..=4 => groups::heartbeat(frontend, conn, &request).await;
        LeaveGroup 0..=5 => groups::leave(frontend, conn, &request).await;
        SyncGroup 0..=5 [cancellable] => groups::sync(frontend, conn, &request, permit).await;
        DescribeGroups 0..=6 => group_admin::describe(frontend, conn, &request).await,
            memory: group_admin::estimate_describe_memory(frontend, request);
        ListGroups 0..=5 => group_admin::list(frontend, conn, &request).await,
            memory: group_admin::estimate_list_memory(frontend);
        SaslHandshake 1..=1 [before_login] => sasl::handshake(conn, &request);
        CreateTopics 2..=7 => topics::create(frontend, conn, &request).await,
            memory: topics::estimate_memory(request);
        DeleteTopics 1..=6 => topics::delete(frontend, conn, &request).await;
        DeleteRecords 0..=2 => settings::delete_records(frontend, conn, &request).await;
        InitProducerId 0..=5 => transactions::init(frontend, conn, &request).await;
        OffsetForLeaderEpoch 2..=4 => epochs::ends(frontend, conn, &request).await;
        // Versions from 4 are only used between brokers.
        AddPartitionsToTxn 0..=3 => transactions::add_partitions(frontend, conn, &request).await;
        AddOffsetsToTxn 0..=4 => transactions::add_offsets(frontend, conn, &request).await;
        EndTxn 0..=5 => transactions::end(frontend, conn, &request).await;
        WriteTxnMarkers 1..=1 => transactions::write_markers(frontend, conn, &request).await;
        TxnOffsetCommit 0..=5 => transactions::commit_offsets(frontend, conn, &request).await;
        DescribeAcls 1..=3 => acls::describe(frontend, conn, &request).await,
            memory: acls::estimate_memory(frontend);
        CreateAcls 1..=3 => acls::create(frontend, conn, &request).await;
        DeleteAcls 1..=3 => acls::delete(frontend, conn, &request).await,
            memory: acls::estimate_memory(frontend);
        DescribeConfigs 1..=4 => settings::describe(frontend, conn, &request).await,
            memory: settings::estimate_memory(request);
        AlterConfigs 0..=2 => settings::alter_all(frontend, conn, &request).await;
        DescribeLogDirs 1..=4 => replicas::log_dirs(frontend, conn, &request).await,
            memory: replicas::estimate_memory(frontend);
        SaslAuthenticate 0..=2 [before_login, cancellable] =>
            sasl::authenticate(frontend, conn, &request).await;
        CreatePartitions 0..=3 => partitions::create(frontend, conn, &request).await;
        DeleteGroups 0..=2 => group_admin::delete(frontend, conn, &request).await;
        ElectLeaders 0..=2 => replicas::elect(frontend, conn, &request).await,
            memory: replicas::estimate_memory(frontend);
        IncrementalAlterConfigs 0..=1 => settings::alter(frontend, conn, &request).await;
        AlterPartitionReassignments 0..=1 => replicas::reassign(frontend, conn, &request).await;
        ListPartitionReassignments 0..=0 => replicas::reassignments(frontend, conn, &request).await,
            memory: replicas::estimate_memory(frontend);
        OffsetDelete 0..=0 => committed_offsets::delete(frontend, conn, &request).await;
        DescribeClientQuotas 0..=1 => quotas::describe(frontend, conn, &request).await,
            memory: quotas::estimate_memory(frontend);
        AlterClientQuotas 0..=1 => quotas::alter(frontend, conn, &request).await;
        DescribeUserScramCredentials 0..=0 => users::describe(frontend, conn, &request).await,
            memory: users::estimate_memory(frontend);
        AlterUserScramCredentials 0..=0 => users::alter(frontend, conn, &request).await;
        DescribeCluster 0..=2 => settings::cluster(frontend, conn, &request);
        DescribeProducers 0..=0 => transactions::describe_producers(frontend, conn, &request).await,
            memory: transactions::estimate_producers_memory(request);
        DescribeTransactions 0..=0 => transactions::describe(frontend, conn, &request).await;
        ListTransactions 0..=2 => transactions::list(frontend, conn, &request).await,
            memory: transactions::estimate_list_memory(frontend);
        ConsumerGroupHeartbeat 0..=1 => consumer_groups::heartbeat(frontend, conn, &request).await,
            memory: consumer_groups::estimate_heartbeat_memory(frontend);
        ConsumerGroupDescribe 0..=1 => consumer_groups::describe(frontend, conn, &request).await,
            memory: consumer_groups::estimate_describe_memory(frontend, request);
        GetTelemetrySubscriptions 0..=0 => telemetry::subscriptions(frontend, &request);
        ListConfigResources 0..=1 => settings::list(frontend, conn, &request).await,
            memory: replicas::estimate_memory(frontend);
        DescribeTopicPartitions 0..=0 => replicas::describe(frontend, conn, &request).await,
            memory: replicas::estimate_memory(frontend);
    }
}

/// Returns the row of the API with this key, if it is served.
pub(super) fn find(key: i16) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.api.key == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_negotiation_and_sasl_are_served_before_login() {
        let open = ROWS.iter().filter(|row| !row.needs_login).map(|row| row.api.name);
        assert_eq!(open.collect::<Vec<_>>(), ["ApiVersions", "SaslHandshake", "SaslAuthenticate"]);
    }

    #[test]
    fn every_generated_schema_has_a_row() {
        for api in millpond_kafka::versions::ALL {
            assert!(find(api.key).is_some(), "{}: run generate-schemas", api.name);
        }
    }
}
