//! The console in headless Chromium. The programs in `clients/` drive the tests.
//!
//! `SCREENSHOTS=DIRECTORY` saves each page, at desktop and phone width, light and dark.

use crate::harness::{Certificates, Cluster, Node, program::Program, server::ports};

/// Starts nodes whose consoles listen on `ip`.
fn serve(nodes: usize, ip: &str, configure: impl Fn(&mut Node)) -> Cluster {
    Cluster::start_with(nodes, |_, node| {
        (node.memory, node.http) = ("1024MiB".into(), format!("{ip}:{}", ports(1)));
        configure(node);
    })
}

fn drive(script: &str, test: &str, mut nodes: Cluster) {
    let consoles = Vec::from_iter(nodes.iter().map(|node| &*node.http)).join(",");
    let program = Program::python("console", script, &[test, &nodes[0].memory]);
    program.env("CONSOLES", &consoles).drive(&mut nodes);
}

#[test]
fn user_finds_and_changes_records_documents_and_groups() {
    drive("tasks.py", "everything", serve(1, "127.0.0.1", |_| {}));
}

#[test]
fn each_page_works_with_many_topics_and_hostile_data() {
    drive("pages.py", "alone", serve(1, "127.0.0.1", |_| {}));
}

/// It has 250 topics, and with `CONSOLE_SCALE=full` 5,000.
#[test]
fn each_page_works_on_three_nodes_with_one_down() {
    drive("pages.py", "cluster", serve(3, "127.0.0.1", |_| {}));
}

#[test]
fn other_sites_and_machines_cannot_use_the_console() {
    drive("security.py", "strangers", serve(1, "0.0.0.0", |node| node.set_args(&["--insecure"])));
}

#[test]
fn users_log_in_over_tls_and_have_their_own_rights() {
    let certificates = Certificates::new();
    let args = ["--authenticate", "--super-user", "root"];
    let nodes = serve(1, "0.0.0.0", |node| certificates.secure(node, &args));
    certificates.create_user(&nodes[0], "root", "secret");
    drive("security.py", "rights", nodes);
}
