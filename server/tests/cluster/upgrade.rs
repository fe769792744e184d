//! Rolling upgrades as `docs/upgrade.md` describes them, and what releases promise each other.

use crate::harness::{
    Cluster, Node,
    command::{CommandOutput, MILLPOND, isolated, run},
    program::{Program, Running},
    server::ports,
    wait::{TIMEOUT, holds, until},
};
use bytes::{Buf, Bytes};
use millpond_shard::proto::{self, DecodeError};
use prost::encoding::{bytes as bytes_field, uint64};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::PathBuf,
};

const GUIDE: &str = include_str!("../../../docs/upgrade.md");
const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/releases");

/// The arguments of `serve` for the two releases.
const OLD: &[&str] = &["--simulate-previous-release"];
const NEW: &[&str] = &[];
const REFUSAL: &str = "the cluster version is 3, but the release of this node knows only";

/// Returns the first commands below a heading of the guide.
fn commands(heading: &str) -> &'static str {
    let (_, section) = GUIDE.split_once(heading).unwrap();
    section.split("```sh\n").nth(1).and_then(|block| block.split("```").next()).unwrap()
}

/// Three nodes under writes of both protocols.
struct Upgrading {
    nodes: Cluster,
    writers: Running,
}

impl Upgrading {
    /// Runs a script, in which `$ID` is the node at `index`.
    fn shell(&self, script: &str, index: usize) -> CommandOutput {
        let script = format!("millpond() {{ '{MILLPOND}' \"$@\"; }}\n{script}");
        let mut shell = isolated("bash", &["-ec", &script]);
        shell.env("MILLPOND_SERVER", self.nodes.bootstrap()).env("ID", (index + 1).to_string());
        shell.env("SERVERS", self.nodes.bootstrap());
        CommandOutput::of(&mut shell)
    }

    fn run(&self, script: &str) -> CommandOutput {
        self.shell(script, 0)
    }

    fn wait_for_writes(&mut self) {
        self.writers.resume();
        self.writers.expect_line("written");
    }

    /// Restarts a node with a release by the commands of the guide. Only `can-stop` sets the pace.
    fn restart(&mut self, index: usize, release: &[&str]) {
        let (before, rest) = commands("## Restart the nodes").split_once("systemctl").unwrap();
        assert_eq!(rest.lines().count(), 1, "the restart is the last command");
        self.shell(&format!("{before}true"), index).ok();
        self.nodes[index].stop();
        self.wait_for_writes();
        let refused = self.shell("millpond node can-stop $ID --json", (index + 1) % 3);
        let reasons = refused.json()[0]["reasons"].to_string();
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(reasons.contains(&format!("node {} does not respond", index + 1)), "{reasons}");
        self.nodes[index].set_args(release);
        self.nodes[index].launch();
    }

    /// Waits until all nodes serve, and the upgrade has this state and cluster version.
    fn expect(&mut self, state: &str, version: u32) {
        self.nodes.iter_mut().for_each(Node::wait_until_ready);
        until("all nodes have registered", || {
            let status = self.run("millpond cluster upgrade status --json").ok().json().remove(0);
            holds(status["state"] == state && status["cluster_version"] == version, status)
        });
    }

    /// Creates a topic, and returns whether its record has the format of version 1.
    fn writes_old_format(&self, topic: &str) -> bool {
        self.run(&format!("millpond topic create {topic}")).ok();
        // Clients cannot read the catalog, so this searches the journal, the newest file first.
        let record_in = |file: &PathBuf| {
            let sectors = fs::read(file).ok()?;
            let content = Vec::from_iter(sectors.chunks_exact(512).map(|it| &it[..504])).concat();
            let text = String::from_utf8_lossy(&content);
            let (_, rest) = text.split_once(&format!("topic/{topic}"))?;
            Some(rest.split_once("chosen_replication")?.0.to_owned())
        };
        let record = until("the record is in the journal", || {
            let files = fs::read_dir(self.nodes[0].data().join("core-00/journal")).unwrap();
            let files = BTreeSet::from_iter(files.map(|it| it.unwrap().path()));
            files.iter().rev().find_map(record_in).ok_or_else(|| format!("{files:?}"))
        });
        assert!(record.contains(r#""replicas":[{"first":"#), "{record}");
        record.contains("wanted")
    }
}

#[test]
fn cluster_goes_up_and_back_under_writes_until_it_is_finalized() {
    let nodes = Cluster::start_with(3, |_, node| node.set_args(OLD));
    run(&["topic", "create", "events", "-p", "3", "--server", &nodes.bootstrap()]).ok();
    let writers = Program::python("cluster", "writers.py", &[&nodes.bootstrap()]).spawn();
    let mut cluster = Upgrading { nodes, writers };
    cluster.wait_for_writes();
    cluster.run(commands("## Before you begin")).ok();

    cluster.restart(0, NEW);
    cluster.expect("mixed", 1);
    cluster.run(commands("## Finalize")).fails_with("nodes [2, 3] run a release that does not");
    (1..3).for_each(|index| cluster.restart(index, NEW));
    cluster.expect("ready", 1);
    assert!(cluster.run("millpond cluster status").ok().out.contains("cluster upgrade finalize"));
    assert!(cluster.writes_old_format("before"));

    (0..3).for_each(|index| cluster.restart(index, OLD));
    cluster.expect("complete", 1);

    (0..3).for_each(|index| cluster.restart(index, NEW));
    cluster.expect("ready", 1);
    assert!(GUIDE.contains(&cluster.run(commands("## Finalize")).ok().out));
    cluster.expect("complete", 3);
    assert!(!cluster.writes_old_format("after"));

    let mut joining = Node::new();
    joining.seed = Some(cluster.nodes[0].address());
    joining.set_args(OLD);
    assert!(joining.fail_to_start().contains(REFUSAL));
    cluster.restart(2, OLD);
    let node = &mut cluster.nodes[2];
    assert_eq!(node.wait_for_exit().code(), Some(1));
    assert!(node.latest_log().contains(REFUSAL));
    node.set_args(NEW);
    node.serve();
    cluster.wait_for_writes();
    cluster.writers.finish();
}

#[test]
fn single_node_goes_back_only_until_it_is_finalized() {
    let mut node = Node::start_with(|node| node.set_args(OLD));
    let address = node.address();
    let at = |args: &[&str]| run(&[args, &["--server", &address]].concat());
    at(&["node", "can-stop", "1"]).fails_with("fewer than three replicas");
    at(&["node", "can-stop", "1", "--accept-downtime"]).ok();
    at(&["node", "can-stop", "2"]).fails_with("there is no node 2");
    for release in [NEW, OLD, NEW] {
        node.stop();
        node.set_args(release);
        node.serve();
    }
    let identity = node.data().join("node");
    let before = fs::read(&identity).unwrap();
    let finalize = || at(&["cluster", "upgrade", "finalize", "--json"]).ok().json();
    let result =
        |changed: bool| -> [Value; 1] { [json!({ "cluster_version": 3, "changed": changed })] };
    assert_eq!(finalize(), result(true));
    assert_eq!(finalize(), result(false));
    node.kill();
    node.set_args(OLD);
    let output = node.fail_to_start();
    assert!(output.contains(REFUSAL) && !output.contains("journal recovered"), "{output}");
    // After a crash before the file was rewritten, the catalog refuses the release.
    fs::write(&identity, before).unwrap();
    assert!(node.fail_to_start().contains(REFUSAL));
    node.set_args(NEW);
    node.serve();
}

#[test]
fn can_stop_waits_for_a_server_that_is_down() {
    let mut node = Node::start();
    let address = node.address();
    node.stop();
    let check = |wait| {
        run(&["node", "can-stop", "1", "--accept-downtime", "--wait", wait, "--server", &address])
    };
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| check("1m"));
        assert_eq!(check("1s").code, 69);
        node.serve();
        waiting.join().unwrap().ok();
    });
}

#[test]
fn data_directories_of_earlier_releases_are_read() {
    let archives = Vec::from_iter(fs::read_dir(RELEASES).unwrap().map(|it| it.unwrap().path()));
    assert!(!archives.is_empty());
    for archive in archives {
        let args = ["check", MILLPOND, archive.to_str().unwrap(), &ports(3).to_string()];
        Program::python("cluster", "data_directory.py", &args).run();
    }
}

/// Returns a field that holds a message, after a field that no release knows.
fn with_unknown_field(number: u32, message: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    uint64::encode(1_000, &7, &mut out);
    bytes_field::encode(number, &message, &mut out);
    out
}

/// Sends a body on a call link, and decodes the response.
fn call(link: &mut TcpStream, id: u64, body: &[u8]) -> proto::Decoded<Result<bool, Bytes>> {
    let head = [&(body.len() as u32).to_le_bytes()[..], &id.to_le_bytes()].concat();
    link.write_all(&[&head, body].concat()).unwrap();
    loop {
        let mut head = [0; 12];
        link.read_exact(&mut head).expect("the link stays open");
        let mut head = &head[..];
        let mut body = vec![0; head.get_u32_le() as usize];
        link.read_exact(&mut body).unwrap();
        if head.get_u64_le() == id {
            return proto::decode(&body.into());
        }
    }
}

#[tokio::test]
async fn node_serves_a_call_with_unknown_fields_and_refuses_an_unknown_call() {
    const CONTROL_CLASS: u8 = 4;
    let node = Node::start();
    let cluster = node.client().await.admin().describe_cluster().await.unwrap().cluster_id;
    let cluster = u64::from_str_radix(&cluster, 16).unwrap();
    let mut link = TcpStream::connect(node.core_address(0)).unwrap();
    link.set_read_timeout(Some(TIMEOUT)).unwrap();
    let versions = [4u32, 9].map(u32::to_le_bytes).concat();
    let address = [cluster, 1].map(u64::to_le_bytes).concat();
    link.write_all(&[&b"MPCL"[..], &versions, &address, &[CONTROL_CLASS]].concat()).unwrap();

    // From the inside: a field of the variant, the variant of `Control`, its place in
    // `Call::Control`, that variant, and the value of the body.
    let control = |variant| {
        [99, variant, 1, 3, 1].into_iter().fold(Vec::new(), |inner, n| with_unknown_field(n, inner))
    };
    let refused = call(&mut link, 1, &control(777));
    let Err(DecodeError::Refused(why)) = refused else { panic!("{refused:?}") };
    assert!(why.contains("variant 777 of `Control` is unknown"), "{why}");
    const CATCH_UP: u32 = 2;
    assert_eq!(call(&mut link, 2, &control(CATCH_UP)), Ok(Ok(true)));
}
