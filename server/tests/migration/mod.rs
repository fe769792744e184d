//! Moves from a real MongoDB and a real Kafka. The programs start their own servers.

use crate::harness::{
    command::MILLPOND,
    program::{Program, tool},
    server::ports,
};

/// Runs a program with these tools and further arguments.
fn run(script: &str, tools: &[&str], more: &[&str]) {
    let port = ports(8).to_string();
    let tools = Vec::from_iter(tools.iter().map(|name| tool(name).display().to_string()));
    let args = [MILLPOND, &port].into_iter().chain(tools.iter().map(String::as_str));
    let args = Vec::from_iter(args.chain(more.iter().copied()));
    let directory = tool("bin/millpond-tools").with_file_name("");
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    Program::python("migration", script, &args).env("PATH", &path).run();
}

/// Each kill takes ten seconds, so `KILLS=20` also needs `CLIENT_TIMEOUT_SECS=600`.
#[test]
fn replica_set_moves_under_writes_and_kills_and_goes_back() {
    let kills = std::env::var("KILLS").unwrap_or_else(|_| "6".into());
    run("from_mongodb.py", &["bin/mongod"], &["0", &kills]);
}

#[test]
fn sharded_cluster_moves_and_goes_back() {
    run("from_mongodb.py", &["bin/mongod"], &["2", "4"]);
}

#[test]
fn kafka_moves_under_writes_and_kills() {
    run("from_kafka.py", &["java/tools/lib"], &["20"]);
}

#[test]
fn parse_server_and_payload_move_while_in_use() {
    run("applications.py", &["bin/mongod", "applications"], &[]);
}

#[test]
fn dumps_restore_in_both_directions() {
    run("dumps.py", &["bin/mongod", "bin/mongodump"], &[]);
}
