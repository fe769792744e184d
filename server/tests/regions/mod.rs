//! Replication between regions, with real processes and real clients.
//!
//! The programs in `clients/` drive the tests, and use the `millpond region` commands.

use crate::harness::{Certificates, Cluster, Node, command, program::Program, server::ports};
use millpond_client::{Client, NewTopic, bson::doc};
use std::time::Duration;

/// Runs a program on three regions with round trips of 40 and 80 ms.
fn drive(program: &str, nodes_per_region: usize) {
    let start_region = |_| {
        Cluster::start_with(nodes_per_region, |_, node| {
            node.set_args(&["--simulate-region-delay", "40ms"]);
            node.http = format!("127.0.0.1:{}", ports(1));
        })
    };
    let mut nodes = Vec::from_iter((0..3).flat_map(start_region));
    let https = Vec::from_iter(nodes.iter().map(|node| node.http.as_str())).join(",");
    Program::python("regions", program, &[&https]).drive(&mut nodes);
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
    let down = format!("127.0.0.1:{}", ports(1));
    let has_topic = async |regions: &[&str]| {
        let builder = Client::builder().connect_timeout(Duration::from_secs(2));
        builder.connect_nearest(regions).await.unwrap().admin().describe_topic("t").await.is_ok()
    };
    assert!(has_topic(&[&down, &other.address(), &region.address()]).await);
    assert!(!has_topic(&[&down, &other.address()]).await);
}

#[test]
fn regions_need_node_certificates_of_a_common_authority() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    let secured = ["--authenticate"];
    let (eu, us) = (ours.serve(&secured), ours.serve(&secured));
    let run = |node: &Node, line: &str| ours.run(node, &Vec::from_iter(line.split(' ')));
    let add = |name, node: &Node| format!("region add {name} --at {}", node.address());
    for line in [
        &add("eu", &eu),
        &add("us", &us),
        "topic create t",
        "region replicate t --mode quorum",
        "region status --wait 60s",
        "region switchover --to us",
    ] {
        run(&eu, line).ok();
    }
    run(&us, "region status --wait 60s").ok();

    // A cluster without a node certificate of the authority can neither be added nor add a region.
    let (foreign, plain) = (theirs.serve(&[]), Node::start());
    let optional = ours.serve(&["--tls-optional"]);
    let run_plain = |line: &str| {
        let line = format!("{line} --server {}", plain.address());
        command::run(&Vec::from_iter(line.split(' ')))
    };
    run_plain(&add("plain", &plain)).ok();
    std::thread::scope(|scope| {
        let addresses = [foreign.address(), optional.address()];
        let of_foreign = scope.spawn(|| run(&eu, &add("foreign", &foreign)));
        run_plain(&add("optional", &optional)).fails_with(&addresses[1]);
        of_foreign.join().unwrap().fails_with(&addresses[0]);
    });
    assert_eq!(run(&optional, "region list --json").out, "");
}
