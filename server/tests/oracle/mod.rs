//! Runs the scripts of `clients/scripts` against a real MongoDB and against Millpond, and compares
//! the answers. README.md explains how to add a case.

use crate::harness::{
    Node,
    program::{Program, tool},
    server::{Server, ports},
};
use std::process::Command;

fn compare(script: &str) {
    let (mut mongod, port) = (Server::new(), ports(1).to_string());
    let mut command = Command::new(tool("bin/mongod"));
    command.args(["--replSet", "rs0", "--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"]);
    command.args(["--bind_ip", "127.0.0.1", "--port", &port, "--dbpath"]);
    mongod.spawn(command.arg(mongod.dir()));
    let node = Node::start_with(|node| node.memory = "512MiB".into());
    mongod.wait_for_log("Waiting for connections");
    let args = [&format!("127.0.0.1:{port}"), &node.address(), script];
    Program::python("oracle", "compare.py", &args).run();
}

/// Defines a test for each script.
macro_rules! scripts {
    ($($script:ident),* $(,)?) => {
        $(
            #[test]
            fn $script() {
                compare(stringify!($script));
            }
        )*
    };
}

scripts!(
    aggregation,
    change_streams,
    collection_options,
    crud,
    indexes,
    queries,
    transactions,
    work
);
