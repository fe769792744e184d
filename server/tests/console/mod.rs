//! The console in headless Chromium. The programs drive the tests, as those of `mongo::cluster` do.
//!
//! `SCREENSHOTS=DIRECTORY` saves each page, at desktop and phone width, light and dark.

use crate::{
    kafka::{
        python::{assert_success, install_packages, script},
        secure::Certificates,
    },
    mongo::cluster::serve_actions,
    node::Node,
    ports::free_ports,
};
use std::{process::Command, sync::Once};

const PACKAGES: [&str; 2] = ["playwright==1.66.1", "axe-playwright-python==0.1.8"];

fn install() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let script = "set -e; command -v chromium && exit; s=; [ \"$(id -u)\" -eq 0 ] || s=sudo; \
                      $s apt-get update -qq; DEBIAN_FRONTEND=noninteractive $s apt-get install -y \
                      -qq --no-install-recommends chromium fonts-dejavu-core";
        let installed = Command::new("sh").args(["-c", script]).output();
        assert_success("install Chromium", installed.unwrap());
        install_packages(&PACKAGES);
    });
}

/// Starts a node whose console listens on `ip`.
fn serve(seed: Option<&Node>, ip: &str, args: &[String]) -> Node {
    let mut node = Node::new(seed.map(Node::address), None);
    (node.memory, node.http) = ("1024MiB", format!("{ip}:{}", free_ports(1)));
    node.extra_args = args.into();
    node.serve();
    node
}

fn drive(program: &str, test: &str, mut nodes: Vec<Node>) {
    install();
    let mut command = script("console", program, &[test, nodes[0].memory]);
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mongo/clients"));
    command.env("CONSOLES", Vec::from_iter(nodes.iter().map(|node| &*node.http)).join(","));
    serve_actions(program, &mut command, &mut nodes);
}

#[test]
fn user_finds_and_changes_records_documents_and_groups() {
    drive("tasks.py", "everything", vec![serve(None, "127.0.0.1", &[])]);
}

#[test]
fn each_page_works_with_many_topics_and_hostile_data() {
    drive("pages.py", "alone", vec![serve(None, "127.0.0.1", &[])]);
}

/// It has 250 topics, and with `CONSOLE_SCALE=full` 5,000.
#[test]
fn each_page_works_on_three_nodes_with_one_down() {
    let mut nodes = vec![serve(None, "127.0.0.1", &[])];
    (0..2).for_each(|_| nodes.push(serve(nodes.first(), "127.0.0.1", &[])));
    drive("pages.py", "cluster", nodes);
}

#[test]
fn other_sites_and_machines_cannot_use_the_console() {
    drive("security.py", "strangers", vec![serve(None, "0.0.0.0", &["--insecure".into()])]);
}

#[test]
fn users_log_in_over_tls_and_have_their_own_rights() {
    let certificates = Certificates::new();
    let mut args = certificates.node_args();
    args.extend(["--authenticate", "--authorize", "--super-user", "root"].map(String::from));
    let node = serve(None, "0.0.0.0", &args);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let mut create = certificates.command(&node, &["user", "create", "root"]);
    create.arg("--password-file").arg(file.path());
    assert_success("create a user", create.output().unwrap());
    drive("security.py", "rights", vec![node]);
}
