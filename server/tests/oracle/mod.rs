//! Runs the scripts of `clients/scripts` against a real MongoDB and against Millpond, and compares
//! the answers. README.md explains how to add a case.

use crate::harness::{
    Node,
    command::MILLPOND,
    program::{Program, tool},
    server::{self, Server, ports},
};
use std::process::Command;

/// Starts both servers, and passes the address of MongoDB and the node to `test`.
fn beside_mongodb(test: impl FnOnce(&str, &Node)) {
    let (mut mongod, port) = (Server::new(), ports(1).to_string());
    let mut command = Command::new(tool("bin/mongod"));
    command.args(["--replSet", "rs0", "--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"]);
    command.args(["--bind_ip", "127.0.0.1", "--port", &port, "--dbpath"]);
    mongod.spawn(command.arg(mongod.dir()));
    let node = Node::start_with(|node| {
        (node.memory, node.http) = ("512MiB".into(), format!("127.0.0.1:{}", ports(1)));
    });
    mongod.wait_for_log("Waiting for connections");
    test(&format!("127.0.0.1:{port}"), &node);
}

fn compare(script: &str) {
    beside_mongodb(|mongod, node| {
        Program::python("oracle", "compare.py", &[mongod, &node.address(), script]).run();
    });
}

#[test]
fn batches() {
    let operations = std::env::var("OPERATIONS").unwrap_or_else(|_| "4000".into());
    beside_mongodb(|mongod, node| {
        let args = [&node.core_address(0), &node.http, &operations, mongod];
        Program::python("mongo", "batches.py", &args).run();
    });
}

#[test]
fn locations() {
    let queries = std::env::var("OPERATIONS").unwrap_or_else(|_| "1500".into());
    beside_mongodb(|mongod, node| {
        Program::python("mongo", "geo.py", &[&node.core_address(0), &queries, mongod]).run();
    });
}

/// The benchmark fails if a work fails or the results differ. Its figures are ignored.
#[test]
fn benchmark_gets_the_same_results_from_both_systems() {
    let mut dir = server::directory();
    let paths = [dir.path().to_owned(), tool("bin/mongod"), tool("python/bin/python")];
    let [data, mongod, python] = paths.map(|path| path.display().to_string());
    let line = "compare mongodb --data small,large --scale 0.01 --server-cpus all";
    let paths = ["--dir", &data, "--mongod", &mongod, "--python", &python, "--program", MILLPOND];
    if let Err(error) = millpond_bench::cli::run_args(line.split(' ').chain(paths)) {
        server::keep_and_print_logs(&mut dir);
        panic!("{error:#}");
    }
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
