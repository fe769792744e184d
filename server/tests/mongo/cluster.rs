//! Documents on three nodes.

use super::{Cluster, drive, ports, python};

#[test]
fn retried_writes_take_effect_once_when_leaders_are_killed() {
    drive("cluster.py", "failover", 3, "256MiB");
}

#[test]
fn driver_discovers_the_replica_set_and_survives_its_primary() {
    let mut cluster = Cluster::start_with(3, |_, node| node.set_args(&["--replica-set", "rs0"]));
    python("cluster.py", &["replica_set", "256MiB"]).drive(&mut cluster);
}

#[test]
fn any_node_serves_cursors_and_the_largest_documents() {
    drive("cluster.py", "any_node", 3, "1024MiB");
}

#[test]
fn slow_queries_are_found_by_shape_and_get_an_index() {
    drive("slow.py", "everything", 3, "256MiB");
}

#[test]
fn no_node_uses_a_renamed_or_dropped_collection() {
    drive("cluster.py", "renames", 3, "256MiB");
}

#[test]
fn forwarded_commands_give_the_same_results_and_do_not_deadlock() {
    drive("cluster.py", "forwarding", 3, "128MiB");
}

#[test]
fn change_streams_keep_their_order_when_nodes_are_killed() {
    drive("changes.py", "failover", 3, "256MiB");
}

/// For a long run, set `BANK_SECONDS`, and raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn transfers_and_their_events_commit_together_when_nodes_are_killed() {
    drive("transactions.py", "bank", 3, "256MiB");
}

/// For a long run, set `PROJECTION_KILLS`, and raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn projections_equal_a_recomputation_when_nodes_are_killed() {
    drive("projections.py", "kills", 3, "256MiB");
}

#[test]
fn split_collection_answers_as_a_whole_one() {
    drive("elastic.py", "commands", 3, "256MiB");
}

#[test]
fn split_collections_have_unique_indexes_new_keys_followers_and_zones() {
    let mut cluster =
        Cluster::start_with(3, |_, node| node.http = format!("127.0.0.1:{}", ports(1)));
    let http = Vec::from_iter(cluster.iter().map(|node| node.http.as_str())).join(",");
    python("elastic.py", &["features", "256MiB"]).env("HTTP", &http).drive(&mut cluster);
}

/// For a long run, set `HANDOVERS` and `HANDOVER_KILLS`, and raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn handovers_lose_nothing_when_nodes_are_killed() {
    drive("elastic.py", "kills", 3, "256MiB");
}
