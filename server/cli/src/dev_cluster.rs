//! `millpond dev-cluster`: runs several nodes on this machine for development.

use crate::{
    fail::{Fail, Result},
    out::Out,
    region,
    units::{RegionDelay, Size},
};
use clap::Args;
use millpond_client::Client;
use millpond_metadata::catalog::regions::REGIONS_MAX;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{fs::File, net::SocketAddr, path::PathBuf, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
};

/// Distance between the ports of consecutive nodes.
const SPACING: u16 = 100;
/// Offset of a node's HTTP port from its client port.
const HTTP_PORT_OFFSET: u16 = 80;
/// The nodes of a region that the other regions contact, at most.
const REGION_ADDRESSES_MAX: usize = 16;
/// Maximum time for a node to start serving.
const START_WITHIN: Duration = Duration::from_secs(60);
/// Maximum time for a node to stop before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// Run a cluster of several nodes on this machine, for development
#[derive(Args)]
#[command(after_help = "\
Each node is a process. Node N listens on the port of --listen plus 100 x (N -
1), and serves HTTP on that port plus 80. Its data is in node-N and its log in
node-N.log, in the directory of --data. SIGINT and SIGTERM stop all nodes. A
node that was killed is not restarted: start it with the command that --json
prints.

With --regions, each region is a cluster of NODES nodes, and N counts on through
all of them. The regions are named r1, r2 and so on.

Examples:
  millpond dev-cluster 3
  export MILLPOND_SERVER=127.0.0.1:7400,127.0.0.1:7500,127.0.0.1:7600
  millpond dev-cluster 1 --regions 3 --region-delay 40ms")]
pub(crate) struct DevCluster {
    /// Number of nodes
    #[arg(default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    nodes: u16,
    /// Run this many clusters, and join them as regions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=REGIONS_MAX as i64))]
    regions: Option<u16>,
    /// Simulated round trip between neighbouring regions; from r1 to r3 it is twice as long
    #[arg(long, value_name = "TIME", requires = "regions")]
    region_delay: Option<RegionDelay>,
    /// Directory for data and logs
    #[arg(long, short = 'd', default_value = "./dev-cluster", value_name = "DIR")]
    data: PathBuf,
    /// Address and port of the first node
    #[arg(
        long,
        short = 'l',
        env = "MILLPOND_LISTEN",
        hide_env = true,
        default_value = "127.0.0.1:7400",
        value_name = "ADDR:PORT"
    )]
    listen: SocketAddr,
    /// Cores per node
    #[arg(
        long,
        short = 'c',
        default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=64)
    )]
    cores: u16,
    /// Memory per node
    #[arg(long, short = 'm', default_value = "512MiB", value_name = "SIZE")]
    memory: Size,
}

/// The JSON line that a node prints when it is ready.
#[derive(Deserialize)]
struct Ready {
    listen: SocketAddr,
    node_id: u64,
    cluster_id: String,
}

struct Node {
    child: Child,
    pid: u32,
    args: Vec<String>,
    log: PathBuf,
    ready: Option<Ready>,
}

impl DevCluster {
    pub(crate) async fn run(self, out: &mut Out) -> Result {
        let failed = |e| Fail::io("install signal handlers", &e);
        let (mut term, mut int) = (
            signal(SignalKind::terminate()).map_err(failed)?,
            signal(SignalKind::interrupt()).map_err(failed)?,
        );
        std::fs::create_dir_all(&self.data)
            .map_err(|e| Fail::io(format_args!("create {}", self.data.display()), &e))?;
        let mut nodes = Vec::new();
        let started = tokio::select! {
            started = self.start(&mut nodes) => started,
            _ = term.recv() => Err(Fail::new("interrupted before all nodes were ready", "")),
            _ = int.recv() => Err(Fail::new("interrupted before all nodes were ready", "")),
        };
        if let Err(failed) = started {
            stop(&mut nodes).await;
            return Err(failed);
        }
        match self.regions {
            None => print_nodes(&nodes, out)?,
            Some(_) => print_regions(nodes.chunks(self.nodes.into()), out)?,
        }
        out.flush()?;
        tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
        stop(&mut nodes).await;
        Ok(())
    }

    /// Starts all nodes.
    ///
    /// New nodes join one at a time, so that their ids match their directory names. Existing nodes
    /// start together, because they need a quorum to become ready.
    async fn start(&self, nodes: &mut Vec<Node>) -> Result {
        for n in 1..=self.nodes * self.regions.unwrap_or(1) {
            let new = !self.data.join(format!("node-{n}")).exists();
            nodes.push(self.spawn(n)?);
            if new {
                for (n, node) in nodes.iter_mut().enumerate() {
                    ready(node, n + 1).await?;
                }
            }
        }
        for (n, node) in nodes.iter_mut().enumerate() {
            ready(node, n + 1).await?;
        }
        if self.regions.is_some() { self.join_regions(nodes).await } else { Ok(()) }
    }

    /// Adds each cluster as a region. That changes nothing if it is one already.
    async fn join_regions(&self, nodes: &[Node]) -> Result {
        let client = Client::builder().bootstrap(&self.listen.to_string()).connect().await?;
        for (index, cluster) in nodes.chunks(self.nodes.into()).enumerate() {
            let ready = cluster.iter().filter_map(|node| node.ready.as_ref());
            let addresses =
                Vec::from_iter(ready.map(|it| it.listen.to_string()).take(REGION_ADDRESSES_MAX));
            region::add(&client, &region_name(index), &addresses).await?;
        }
        Ok(())
    }

    fn address(&self, n: u16) -> Result<SocketAddr> {
        let port = (n - 1)
            .checked_mul(SPACING)
            .and_then(|more| self.listen.port().checked_add(more))
            .filter(|p| *p < u16::MAX - SPACING);
        let port = port.ok_or_else(|| {
            Fail::usage(
                "port number out of range",
                "choose a lower port with --listen, or fewer nodes",
            )
        })?;
        Ok(SocketAddr::new(self.listen.ip(), port))
    }

    fn spawn(&self, n: u16) -> Result<Node> {
        let at = self.address(n)?;
        let http = SocketAddr::new(at.ip(), at.port() + HTTP_PORT_OFFSET);
        let mut args: Vec<String> = ["serve", "--json", "--no-pin"].map(str::to_owned).to_vec();
        let mut add = |name: &str, value: String| args.extend([name.to_owned(), value]);
        add("--listen", at.to_string());
        add("--http", http.to_string());
        add("--data", self.data.join(format!("node-{n}")).display().to_string());
        add("--cores", self.cores.to_string());
        add("--memory", self.memory.0.to_string());
        let first_of_cluster = n - (n - 1) % self.nodes;
        if n > first_of_cluster {
            add("--join", self.address(first_of_cluster)?.to_string());
        }
        if let Some(RegionDelay(delay)) = self.region_delay {
            add("--simulate-region-delay", humantime::format_duration(delay).to_string());
        }
        let program = std::env::current_exe().map_err(|e| Fail::io("find this program", &e))?;
        let log_path = self.data.join(format!("node-{n}.log"));
        let log = File::options().create(true).append(true).open(&log_path);
        let log = log.map_err(|e| Fail::io(format_args!("write {}", log_path.display()), &e))?;
        let mut command = Command::new(program);
        // Do not inherit settings that are meant for another server, except the runtime.
        for (name, _) in std::env::vars_os()
            .filter(|(name, _)| name.as_encoded_bytes().starts_with(b"MILLPOND_"))
            .filter(|(name, _)| name != "MILLPOND_RUNTIME")
        {
            command.env_remove(name);
        }
        command
            .args(&args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .kill_on_drop(true)
            .process_group(0);
        let child = command.spawn().map_err(|e| Fail::io("start a node", &e))?;
        let pid = child.id().unwrap_or(0);
        Ok(Node { child, pid, args, log: log_path, ready: None })
    }
}

/// Waits until a node is ready.
async fn ready(node: &mut Node, n: usize) -> Result {
    if node.ready.is_some() {
        return Ok(());
    }
    let Some(stdout) = node.child.stdout.take() else { return Ok(()) };
    let mut lines = BufReader::new(stdout).lines();
    let first_line = tokio::time::timeout(START_WITHIN, lines.next_line()).await;
    let line = first_line.ok().and_then(std::result::Result::ok).flatten().unwrap_or_default();
    let Ok(ready) = serde_json::from_str(&line) else {
        // The last log line holds the reason for the exit.
        let log = std::fs::read_to_string(&node.log).unwrap_or_default();
        let why: Option<Value> =
            log.lines().last().and_then(|line| serde_json::from_str(line).ok());
        let part = |name: &str| {
            why.as_ref()
                .and_then(|why| why[name].as_str())
                .map(|text| format!(": {text}"))
                .unwrap_or_default()
        };
        return Err(Fail::new(
            format!("node {n} did not start{}", part("error")),
            format!("see {}{}", node.log.display(), part("advice")),
        ));
    };
    node.ready = Some(ready);
    // Keep draining stdout, so that any further write by the node succeeds.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok(())
}

fn region_name(index: usize) -> String {
    format!("r{}", index + 1)
}

/// Returns the id of the cluster of these nodes, and their addresses with commas between them.
fn identify(nodes: &[Node]) -> (String, String) {
    let ready = || nodes.iter().filter_map(|node| node.ready.as_ref());
    let cluster = ready().next().map_or_else(String::new, |ready| ready.cluster_id.clone());
    (cluster, Vec::from_iter(ready().map(|ready| ready.listen.to_string())).join(","))
}

fn to_json(nodes: &[Node]) -> Value {
    let (cluster, servers) = identify(nodes);
    let program = std::env::current_exe().map(|p| p.display().to_string()).unwrap_or_default();
    let node = |node: &Node| {
        let ready = node.ready.as_ref();
        let command: Vec<&str> =
            std::iter::once(&program).chain(&node.args).map(String::as_str).collect();
        json!({
            "node": ready.map(|r| r.node_id),
            "listen": ready.map(|r| r.listen),
            "pid": node.pid,
            "command": command,
        })
    };
    let nodes: Vec<Value> = nodes.iter().map(node).collect();
    json!({ "cluster_id": cluster, "nodes": nodes, "mongodb": format!("mongodb://{servers}") })
}

fn print_nodes(nodes: &[Node], out: &mut Out) -> Result {
    if out.json {
        return out.value(&to_json(nodes));
    }
    for node in nodes {
        if let Some(Ready { listen, node_id, .. }) = &node.ready {
            out.line(format!("node {node_id} serves on {listen}, process {}", node.pid))?;
        }
    }
    let (cluster, servers) = identify(nodes);
    out.line(format!("for documents: mongodb://{servers}"))?;
    out.line(format!("cluster {cluster}; for all commands: export MILLPOND_SERVER={servers}"))
}

fn print_regions<'a>(regions: impl Iterator<Item = &'a [Node]>, out: &mut Out) -> Result {
    if out.json {
        let region = |(index, nodes)| {
            let mut value = to_json(nodes);
            value["name"] = region_name(index).into();
            value
        };
        return out.value(&json!({ "regions": Vec::from_iter(regions.enumerate().map(region)) }));
    }
    for (index, nodes) in regions.enumerate() {
        out.line(format!("region {}", region_name(index)))?;
        print_nodes(nodes, out)?;
        out.line("")?;
    }
    out.line("to share a topic or a collection: millpond region replicate NAME --mode home")
}

/// Signals all nodes to stop, then waits for them.
async fn stop(nodes: &mut [Node]) {
    for node in &*nodes {
        if node.child.id().is_some() {
            // The process may have exited in the meantime.
            let _ = millpond_runtime::sys::terminate(node.pid);
        }
    }
    for node in nodes {
        if tokio::time::timeout(STOP_WITHIN, node.child.wait()).await.is_err() {
            let _ = node.child.kill().await;
        }
    }
}
