//! Apache Kafka's Java client, Kafka Streams, Kafka Connect and the command line tools.

use super::is_full_suite;
use crate::harness::{Node, program::Program};

/// A Maven project in `clients`.
#[derive(Clone, Copy)]
pub(super) struct Project(&'static str);

/// Programs that need only the client library.
pub(super) const CLIENT: Project = Project("java");
/// Programs that need Kafka Streams.
pub(super) const STREAMS: Project = Project("streams");
/// Programs that need Kafka's tools.
pub(super) const TOOLS: Project = Project("tools");

impl Project {
    pub(super) fn program(self, class: &str, args: &[&str]) -> Program {
        Program::java(self.0, class, args)
    }

    pub(super) fn run(self, class: &str, args: &[&str]) {
        self.program(class, args).run();
    }

    pub(super) fn run_with(self, class: &str, args: &[&str], meanwhile: impl FnOnce(&str)) {
        self.program(class, args).run_with(meanwhile);
    }
}

/// Consumer groups of the Java client, including static members.
#[test]
fn java_groups_rebalance_resume_and_are_administered() {
    let node = Node::start();
    for assignor in ["RangeAssignor", "CooperativeStickyAssignor"] {
        CLIENT.run("Groups", &[&node.address(), assignor]);
    }
}

/// KIP-848 groups of the Java client, including static members and member epochs.
#[test]
fn java_kip_848_groups_survive_a_kill() {
    let mut node = Node::start();
    for assignor in ["uniform", "range"] {
        CLIENT.run_with("Groups", &[&node.address(), assignor, "consumer"], |_| {
            node.kill();
            node.serve();
        });
    }
}

/// Java client with transaction protocol version 2 (KIP-890): isolation, fencing, offset commits,
/// timeouts and admin queries.
#[test]
fn transactions_of_the_java_client() {
    let node = Node::start();
    CLIENT.run("Transactions", &[&node.address(), "java", "1"]);
}

/// Kafka Streams counts words exactly once, though the server is killed in the middle.
#[test]
fn kafka_streams_counts_exactly_once_over_a_kill() {
    let mut node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    for n in 0..if is_full_suite() { 5 } else { 1 } {
        let at = dir.path().join(n.to_string()).display().to_string();
        STREAMS.run_with("WordCount", &[&node.address(), &format!("words-{n}"), &at, "1"], |_| {
            node.kill();
            node.serve();
        });
    }
}

#[test]
fn topics_are_administered_by_the_java_client() {
    let node = Node::start();
    CLIENT.run("Administration", &[&node.address(), "1"]);
}

/// Kafka Connect stores its state in compacted topics and uses its own group protocol. After the
/// server is killed, a second worker resumes where the first stopped.
#[test]
fn kafka_connect_copies_files_and_resumes() {
    let mut node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let at = dir.path().display().to_string();
    TOOLS.run("Connect", &[&node.address(), &at, "0", "1000"]);
    node.kill();
    node.serve();
    TOOLS.run("Connect", &[&node.address(), &at, "1000", "2000"]);
}

/// The Java client reads 200 partitions in a fetch session. Its requests stay small, and it
/// continues after the session is lost with the connection.
#[test]
fn the_java_client_reads_in_a_session() {
    let mut node = Node::start();
    CLIENT.run_with("Sessions", &[&node.address()], |_| {
        node.kill();
        node.serve();
    });
}

/// Runs Kafka's command line tools against a single node.
#[test]
fn kafkas_command_line_tools_work() {
    let node = Node::start();
    TOOLS.run("Tools", &[&node.address(), "1"]);
}
