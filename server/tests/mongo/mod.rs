//! MongoDB's protocol against a real server: pymongo, and hostile bytes.

pub(crate) mod cluster;

use crate::{
    kafka::{
        python::{assert_success, run_command_with, script},
        secure::Certificates,
    },
    node::Node,
    ports::free_ports,
};

fn run(program: &str, args: &[&str]) {
    assert_success(program, script("mongo", program, args).output().unwrap());
}

/// The node is killed once the documents are written.
#[test]
fn pymongo_writes_and_reads_across_a_kill() {
    let listener = format!("127.0.0.1:{}", free_ports(1));
    let mut node = Node::new(None, None);
    node.extra_args = vec!["--mongo-listen".into(), listener.clone()];
    node.serve();
    let mut program =
        script("mongo", "scenario.py", &[&listener, &node.core_address(0), &node.core_address(1)]);
    run_command_with("scenario.py", &mut program, |_| {
        node.kill();
        node.serve();
    });
}

#[test]
fn options_of_collections_are_enforced_across_a_kill() {
    let mut node = Node::start();
    let mut program = script("mongo", "options.py", &[&node.address()]);
    run_command_with("options.py", &mut program, |_| {
        node.kill();
        node.serve();
    });
}

#[test]
fn logins_and_acls_protect_collections() {
    let certificates = Certificates::new();
    let node = certificates.serve(None, &["--authenticate", "--authorize", "--super-user", "root"]);
    // SASLprep changes the second password.
    for (user, password) in [("root", "secret"), ("ann", "chapter\u{a0}\u{2163}")] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, password).unwrap();
        let mut create = certificates.command(&node, &["user", "create", user]);
        assert_success(user, create.arg("--password-file").arg(file.path()).output().unwrap());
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
    let mut node = Node::new(None, None);
    node.serve();
    run("admin.py", &[&node.address(), "open"]);
    node.kill();
    node.extra_args =
        ["--authenticate", "--authorize", "--enable-test-commands"].map(String::from).into();
    node.serve();
    run("admin.py", &[&node.address(), "secured"]);
}

#[test]
fn pipelines_compute_windows_buckets_and_facets() {
    let node = Node::start();
    run("stages.py", &[&node.core_address(0)]);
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
    let mut node = Node::new(None, None);
    // With the usual memory, a `$in` with 100,000 values would only be refused.
    node.memory = "1GiB";
    node.serve();
    run("costly.py", &[&node.core_address(0)]);
}

#[test]
fn indexes_narrow_reads_and_stay_unique_across_a_kill() {
    let mut node = Node::start();
    let mut program = script("mongo", "indexes.py", &[&node.address()]);
    run_command_with("indexes.py", &mut program, |_| {
        node.kill();
        node.serve();
    });
}

/// The program starts and kills the server itself, so that long runs need no test harness.
#[test]
fn indexes_shards_compactions_and_restarts_change_no_result() {
    let (program, directory) = (env!("CARGO_BIN_EXE_millpond"), env!("CARGO_TARGET_TMPDIR"));
    run("random_queries.py", &[program, directory, "--port", &free_ports(2).to_string()]);
}

#[test]
fn sharded_collections_behave_like_unsharded_ones() {
    let node = Node::start();
    run("sharding.py", &[&node.core_address(0), &node.core_address(1)]);
}
