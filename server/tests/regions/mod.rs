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
    Program::python("regions", program, &[&https]).env("CONSOLES", &https).drive(&mut nodes);
}

#[test]
fn acknowledged_writes_survive_the_loss_of_a_region_and_a_switchover() {
    drive("failover.py", 3);
}

#[test]
fn upgrade_goes_from_region_to_region_and_stops_at_a_failure() {
    drive("upgrade.py", 3);
}

/// It makes 4 failovers, or as many as `FAILOVERS` sets.
#[test]
fn failovers_keep_transactions_whole_in_network_namespaces() {
    let count = std::env::var("FAILOVERS").unwrap_or_else(|_| "4".into());
    Program::python("regions", "bank.py", &[&count]).run();
}

#[test]
fn java_streams_count_continues_exactly_after_a_failover_in_quorum_mode() {
    let mut nodes = [(); 3].map(|()| Node::start());
    let (first, second) = (nodes[0].address(), nodes[1].address());
    let run = |line: String| command::run(&Vec::from_iter(line.split(' '))).ok();
    for (name, node) in ["eu", "us", "asia"].iter().zip(&nodes) {
        run(format!("region add {name} --at {} --server {first}", node.address()));
    }
    run(format!("region replicate words-* --mode quorum --server {first}"));
    run(format!("region status --wait 60s --server {second}"));
    let state = tempfile::tempdir().expect("a directory");
    let state = state.path().join("state").display().to_string();
    let program = Program::java("streams", "WordCount", &[&second, "words", &state, "1", &first]);
    program.run_with(|_| nodes[0].kill());
}

#[test]
fn console_shows_regions_and_conflicts() {
    drive("console.py", 1);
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
