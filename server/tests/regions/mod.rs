//! Replication between regions, with real processes and real clients.
//!
//! The programs in `clients/` drive the tests, and use the `millpond region` commands.

use crate::{
    kafka::{
        python::{assert_success, script},
        secure::Certificates,
    },
    mongo::cluster::serve_actions,
    node::Node,
    ports::free_ports,
};
use millpond_client::{Client, NewTopic, bson::doc};
use std::{process::Output, time::Duration};

/// Runs a program on three regions with round trips of 40 and 80 ms.
fn drive(program: &str, nodes_per_region: usize) {
    let mut nodes: Vec<Node> = Vec::new();
    for n in 0..3 * nodes_per_region {
        let mut node = Node::new(nodes.get(n - n % nodes_per_region).map(Node::address), None);
        node.extra_args = vec!["--simulate-region-delay".into(), "40ms".into()];
        node.http = format!("127.0.0.1:{}", free_ports(1));
        node.serve();
        nodes.push(node);
    }
    let https = Vec::from_iter(nodes.iter().map(|node| node.http.as_str())).join(",");
    serve_actions(program, &mut script("regions", program, &[&https]), &mut nodes);
}

#[test]
fn acknowledged_writes_survive_the_loss_of_a_region_and_a_switchover() {
    drive("failover.py", 3);
}

#[test]
fn operators_manage_regions_and_resolve_conflicts() {
    drive("commands.py", 1);
}

#[test]
fn change_streams_resume_in_another_region() {
    drive("streams.py", 1);
}

#[tokio::test]
async fn client_prefers_a_healthy_region() {
    let (region, other) = (Node::start(), Node::start());
    let direct = Client::connect(&region.address()).await.unwrap();
    let add = doc! {"addRegion": "eu", "addresses": [region.address()]};
    direct.run_command("admin", add).await.unwrap();
    direct.admin().create_topic(NewTopic::new("t")).await.unwrap();
    let down = format!("127.0.0.1:{}", free_ports(1));
    let has_topic = async |regions: &[&str]| {
        let builder = Client::builder().connect_timeout(Duration::from_secs(2));
        builder.connect_nearest(regions).await.unwrap().admin().describe_topic("t").await.is_ok()
    };
    assert!(has_topic(&[&down, &other.address(), &region.address()]).await);
    assert!(!has_topic(&[&down, &other.address()]).await);
}

fn assert_failure(output: &Output, reason: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains(reason), "{errors}");
}

#[test]
fn regions_need_node_certificates_of_a_common_authority() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    let secured = ["--authenticate", "--authorize"];
    let (eu, us) = (ours.serve(None, &secured), ours.serve(None, &secured));
    let run = |node: &Node, line: &str| {
        ours.command(node, &Vec::from_iter(line.split(' '))).output().unwrap()
    };
    let add = |name, node: &Node| format!("region add {name} --at {}", node.address());
    for line in [
        &add("eu", &eu),
        &add("us", &us),
        "topic create t",
        "region replicate t --mode quorum",
        "region status --wait 60s",
        "region switchover --to us",
    ] {
        assert_success(line, run(&eu, line));
    }
    assert_success("status of us", run(&us, "region status --wait 60s"));

    // A cluster without a node certificate of the authority can neither be added nor add a region.
    let (foreign, plain) = (theirs.serve(None, &[]), Node::start());
    let optional = ours.serve(None, &["--tls-optional"]);
    let run_plain = |line: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_millpond"));
        command.args(line.split(' ')).args(["--server", &plain.address()]).output().unwrap()
    };
    assert_success("found", run_plain(&add("plain", &plain)));
    std::thread::scope(|scope| {
        let addresses = [foreign.address(), optional.address()];
        let of_foreign = scope.spawn(|| run(&eu, &add("foreign", &foreign)));
        assert_failure(&run_plain(&add("optional", &optional)), &addresses[1]);
        assert_failure(&of_foreign.join().unwrap(), &addresses[0]);
    });
    assert_eq!(run(&optional, "region list --json").stdout, b"");
}
