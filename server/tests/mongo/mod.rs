//! MongoDB's protocol against a real server: pymongo, and hostile bytes.

mod cluster;

use crate::harness::{
    Certificates, Cluster, Node, command::MILLPOND, program::Program, server::ports,
};

fn python(script: &str, args: &[&str]) -> Program {
    Program::python("mongo", script, args)
}

fn run(script: &str, args: &[&str]) {
    python(script, args).run();
}

/// Runs a script, and kills and restarts the node when the script prints a line.
fn run_across_a_kill(script: &str, args: &[&str], node: &mut Node) {
    python(script, args).run_with(|_| {
        node.kill();
        node.serve();
    });
}

/// Runs a test of a script that [drives](Program::drive) its nodes.
fn drive(script: &str, test: &str, nodes: usize, memory: &str) {
    let mut cluster = Cluster::start_with(nodes, |_, node| node.memory = memory.into());
    python(script, &[test, memory]).drive(&mut cluster);
}

/// The node is killed once the documents are written.
#[test]
fn pymongo_writes_and_reads_across_a_kill() {
    let listener = format!("127.0.0.1:{}", ports(1));
    let mut node = Node::start_with(|node| node.set_args(&["--mongo-listen", &listener]));
    let args = [&*listener, &node.core_address(0), &node.core_address(1)];
    run_across_a_kill("scenario.py", &args, &mut node);
}

#[test]
fn options_of_collections_are_enforced_across_a_kill() {
    let mut node = Node::start();
    run_across_a_kill("options.py", &[&node.address()], &mut node);
}

#[test]
fn damaged_document_fails_at_once_and_is_reported_until_it_is_restored() {
    let mut node = Node::start_with(|node| {
        node.http = format!("127.0.0.1:{}", ports(1));
        node.set_args(&["--verify-every", "1s"]);
    });
    let (data, http) = (node.data().display().to_string(), node.http.clone());
    run_across_a_kill("damage.py", &[&node.address(), &http, &data, MILLPOND], &mut node);
    node.wait_for_log("a partition has damaged data");
}

#[test]
fn logins_and_acls_protect_collections() {
    let certificates = Certificates::new();
    let node = certificates.serve(&["--authenticate", "--super-user", "root"]);
    // SASLprep changes the second password.
    for (user, password) in [("root", "secret"), ("ann", "chapter\u{a0}\u{2163}")] {
        certificates.create_user(&node, user, password);
    }
    run("security.py", &[&node.address(), &certificates.authority()]);
}

#[test]
fn joins_and_spilled_sorts_return_their_results() {
    let node = Node::start();
    run("joins.py", &[&node.address(), &node.data().display().to_string()]);
}

#[test]
fn administrators_inspect_the_node_and_manage_users() {
    let mut node = Node::start();
    run("admin.py", &[&node.address(), "open"]);
    node.kill();
    node.set_args(&["--authenticate", "--enable-test-commands"]);
    node.serve();
    run("admin.py", &[&node.address(), "secured"]);
}

#[test]
fn pipelines_compute_windows_buckets_and_facets() {
    let node = Node::start();
    run("stages.py", &[&node.core_address(0)]);
}

#[test]
fn usual_queries_examine_little_and_equal_a_scan() {
    let node = Node::start();
    run("plans.py", &[&node.core_address(0)]);
}

#[test]
fn batches_give_the_results_of_single_rows_beside_writes() {
    let node = Node::start_with(|node| node.http = format!("127.0.0.1:{}", ports(1)));
    run("batches.py", &[&node.core_address(0), &node.http, "400"]);
}

#[test]
fn locations_are_found_through_their_indexes() {
    let node = Node::start();
    run("geo.py", &[&node.core_address(0), "120"]);
}

#[test]
fn applications_and_tools_find_what_they_rely_on() {
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/replace-debezium.md");
    run("moving_in.py", &[crate::harness::command::MILLPOND, &ports(4).to_string(), guide]);
}

#[test]
fn searches_find_text_and_vectors() {
    let node = Node::start();
    run("search.py", &[&node.core_address(0)]);
    run("recall.py", &[&node.core_address(0), "2000", "32", "5"]);
}

#[test]
fn hostile_messages_harm_no_other_client() {
    let node = Node::start();
    run("hostile.py", &[&node.core_address(0)]);
}

#[test]
fn costly_queries_end_while_another_client_is_served() {
    // With the usual memory, a `$in` with 100,000 values would only be refused.
    let node = Node::start_with(|node| node.memory = "1GiB".into());
    run("costly.py", &[&node.core_address(0)]);
}

#[test]
fn indexes_narrow_reads_and_stay_unique_across_a_kill() {
    let short_window = ["--enable-test-commands", "--snapshot-window", "1s"];
    let mut node = Node::start_with(|node| node.set_args(&short_window));
    run_across_a_kill("indexes.py", &[&node.address()], &mut node);
}

/// The program starts and kills the server itself, so that long runs need no test harness.
#[test]
fn indexes_shards_compactions_and_restarts_change_no_result() {
    let (program, directory) = (MILLPOND, env!("CARGO_TARGET_TMPDIR"));
    run("random_queries.py", &[program, directory, "--port", &ports(2).to_string()]);
}

#[test]
fn sharded_collections_behave_like_unsharded_ones() {
    let node = Node::start();
    run("sharding.py", &[&node.core_address(0), &node.core_address(1)]);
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
fn dropped_collections_are_read_to_their_end_and_come_back() {
    drive("drops.py", "everything", 1, "256MiB");
}

#[test]
fn transactions_isolate_their_changes_and_events() {
    drive("transactions.py", "semantics", 1, "1024MiB");
}

#[test]
fn projections_follow_their_sources_and_their_commands() {
    drive("projections.py", "lifecycle", 1, "1024MiB");
}

#[test]
fn costly_records_are_quarantined_and_stall_no_projection() {
    drive("projections.py", "costly_records", 1, "128MiB");
}
