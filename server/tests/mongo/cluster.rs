//! Documents on several nodes, and within the memory limit. The programs drive the tests: a line of
//! their output names an action on a node, and they continue once it is done.

use crate::{
    kafka::python::{Running, script},
    node::Node,
};
use std::process::Command;

/// Runs a test of `program`, which gets the address and the first process id of each node.
fn drive(program: &str, test: &str, node_count: usize, memory: &'static str) {
    let mut nodes: Vec<Node> = Vec::new();
    let mut command = script("mongo", program, &[test, memory]);
    for _ in 0..node_count {
        let mut node = Node::new(nodes.first().map(Node::address), None);
        node.memory = memory;
        node.serve();
        nodes.push(node);
    }
    serve_actions(program, &mut command, &mut nodes);
}

/// Runs a program with the nodes as its further arguments, and performs the actions that it prints.
pub(crate) fn serve_actions(program: &str, command: &mut Command, nodes: &mut [Node]) {
    command.env("PROGRAM", env!("CARGO_BIN_EXE_millpond"));
    for node in &*nodes {
        command.arg(format!("{}:{}", node.address(), node.child.as_ref().unwrap().id()));
    }
    let mut running = Running::spawn(program, command);
    while let Some((action, id)) = running.read_line().split_once(' ') {
        let node = &mut nodes[id.parse::<usize>().unwrap() - 1];
        match action {
            "kill" => node.kill(),
            "launch" => drop(node.launch()),
            "start" => node.serve(),
            _ => panic!("unknown action {action}"),
        }
        running.resume();
    }
    running.finish();
}

#[test]
fn retried_writes_take_effect_once_when_leaders_are_killed() {
    drive("cluster.py", "failover", 3, "256MiB");
}

#[test]
fn any_node_serves_cursors_and_the_largest_documents() {
    drive("cluster.py", "any_node", 3, "1024MiB");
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
fn out_and_merge_write_each_result_once() {
    drive("cluster.py", "outputs", 1, "256MiB");
}

/// `COLLECTIONS` sets the number of collections. With many, also raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn memory_stays_within_its_limit() {
    drive("memory.py", "everything", 1, "1024MiB");
}

#[test]
fn change_streams_report_each_change() {
    drive("changes.py", "events", 1, "256MiB");
}

#[test]
fn change_streams_keep_their_order_when_nodes_are_killed() {
    drive("changes.py", "failover", 3, "256MiB");
}

#[test]
fn transactions_isolate_their_changes_and_events() {
    drive("transactions.py", "semantics", 1, "1024MiB");
}

/// For a long run, set `BANK_SECONDS`, and raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn transfers_and_their_events_commit_together_when_nodes_are_killed() {
    drive("transactions.py", "bank", 3, "256MiB");
}

#[test]
fn projections_follow_their_sources_and_their_commands() {
    drive("projections.py", "lifecycle", 1, "1024MiB");
}

/// For a long run, set `PROJECTION_KILLS`, and raise `CLIENT_TIMEOUT_SECS`.
#[test]
fn projections_equal_a_recomputation_when_nodes_are_killed() {
    drive("projections.py", "kills", 3, "256MiB");
}
