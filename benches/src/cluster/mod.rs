//! A test cluster of child processes, on loopback or in network namespaces.
//!
//! Each node keeps its directory and address across restarts.
//!
//! - [`net`]: network namespaces and link faults
//! - [`disk`]: small disks that can be filled
//! - [`health`]: health checks
//! - [`timeline`]: timestamped event log

pub(crate) mod disk;
pub(crate) mod health;
pub(crate) mod net;
pub(crate) mod timeline;

use crate::{
    node::{Node, NodeSpec},
    system::native::Native,
};
use anyhow::{Context, Result, bail, ensure};
use millpond_wire::messages::PartitionInfo;
use net::Net;
use std::{
    fs, mem,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// The port of every node that runs in its own network namespace.
const PORT: u16 = 7400;

/// Configuration of a test cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSpec {
    /// The `millpond` executable, if `--program` names one.
    pub(crate) program: Option<PathBuf>,
    pub(crate) nodes: usize,
    /// Value of `millpond serve --cores` for each node; defaults to all.
    pub(crate) cores: Option<String>,
    /// Whether cores are pinned to CPUs.
    pub(crate) pin: bool,
    /// Value of `millpond serve --memory` for each node.
    pub(crate) memory: Option<String>,
    /// Value of `millpond serve --disk-reserve` for each node.
    pub(crate) disk_reserve: Option<String>,
}

/// A running test cluster. Dropping it kills its processes and then removes its network.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// Configuration for nodes added later.
    spec: ClusterSpec,
    dir: PathBuf,
    /// Number of nodes ever created, used to number their directories.
    nodes_created: usize,
    members: Vec<Member>,
    /// Declared after `members`, so that the processes exit before their namespaces are removed.
    net: Option<Net>,
}

#[derive(Debug)]
struct Member {
    spec: NodeSpec,
    state: State,
}

#[derive(Debug)]
enum State {
    Down,
    /// Spawned, but has not reported readiness yet.
    Starting(JoinHandle<Result<Node>>),
    Up(Box<Node>),
}

impl Cluster {
    /// Starts the nodes under `dir` one by one and waits until they are ready.
    ///
    /// Does not wait for the cluster to become healthy.
    pub(crate) async fn start(spec: &ClusterSpec, dir: &Path, net: Option<Net>) -> Result<Self> {
        let mut cluster = Self {
            spec: spec.clone(),
            dir: dir.to_owned(),
            nodes_created: 0,
            members: Vec::new(),
            net,
        };
        for _ in 0..spec.nodes {
            cluster.add().await?;
        }
        Ok(cluster)
    }

    /// Starts another node and waits until it is ready. Every node but the first joins the cluster.
    pub(crate) async fn add(&mut self) -> Result<()> {
        let number = self.nodes_created;
        let name = format!("node-{}", number + 1);
        let mut one = NodeSpec::new(
            self.spec.program.as_deref(),
            &self.dir.join(&name),
            self.spec.cores.as_deref(),
        )?;
        if let Some(net) = &self.net {
            one.netns = Some(net.namespace(number));
            one.listen = SocketAddr::from((net.address(number), PORT));
        }
        one.pin = self.spec.pin;
        one.memory.clone_from(&self.spec.memory);
        one.disk_reserve.clone_from(&self.spec.disk_reserve);
        one.join = self.addresses();
        let node = one.start().await.with_context(|| format!("starting {name}"))?;
        self.members.push(Member { spec: one, state: State::Up(Box::new(node)) });
        self.nodes_created += 1;
        Ok(())
    }

    /// Replaces a dead node with one that has an empty data directory, and waits until it is ready.
    pub(crate) async fn replace(&mut self, number: usize, id: u64) -> Result<()> {
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != number);
        let join = others.map(|(_, member)| member.spec.listen.to_string()).collect();
        let member = &mut self.members[number];
        ensure!(matches!(member.state, State::Down), "a node that is up cannot be replaced");
        // Rename instead of deleting, which would load the disk that all nodes of the test share.
        let data = member.spec.data();
        let aside = data.with_extension("lost");
        fs::rename(&data, &aside)
            .with_context(|| format!("moving {} to {}", data.display(), aside.display()))?;
        (member.spec.join, member.spec.replace) = (join, Some(id));
        let node = member.spec.start().await.context("starting a replacement node")?;
        member.state = State::Up(Box::new(node));
        Ok(())
    }

    /// Stops a node gracefully and waits for it to exit.
    pub(crate) async fn stop_one(&mut self, number: usize) -> Result<()> {
        match mem::replace(&mut self.members[number].state, State::Down) {
            State::Up(node) => (*node).stop().await,
            _ => bail!("node {} is not running", number + 1),
        }
    }

    /// Removes a permanently stopped node from the member list, renumbering the nodes after it.
    pub(crate) fn forget(&mut self, number: usize) {
        self.members.remove(number);
    }

    /// Returns the id of each node, or `None` for a node that is not up.
    pub(crate) fn ids(&self) -> Vec<Option<u64>> {
        self.members
            .iter()
            .map(|member| if let State::Up(node) = &member.state { Some(node.id) } else { None })
            .collect()
    }

    /// Returns the addresses of the nodes that are up.
    pub(crate) fn serving(&self) -> Vec<String> {
        let up = self.members.iter().filter(|member| matches!(member.state, State::Up(_)));
        up.map(|member| member.spec.listen.to_string()).collect()
    }

    /// Returns the process ids of the nodes that are up.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(
                |member| if let State::Up(node) = &member.state { node.pid().ok() } else { None },
            )
            .collect()
    }

    /// Returns the addresses of all nodes, in order.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.spec.listen.to_string()).collect()
    }

    /// Returns the paths of the nodes' log files.
    pub(crate) fn logs(&self) -> Vec<PathBuf> {
        self.members.iter().map(|member| member.spec.log()).collect()
    }

    /// Returns the cluster's virtual network, if any.
    pub(crate) fn net(&self) -> Option<&Net> {
        self.net.as_ref()
    }

    /// Kills a running or starting node with SIGKILL and waits for it to exit.
    pub(crate) async fn kill(&mut self, number: usize) -> Result<()> {
        match mem::replace(&mut self.members[number].state, State::Down) {
            State::Down => Ok(()),
            State::Up(node) => (*node).kill(),
            State::Starting(launch) => {
                launch.abort();
                match launch.await {
                    Ok(Ok(node)) => node.kill(),
                    // Dropping the aborted task kills the process.
                    Err(error) if error.is_cancelled() => Ok(()),
                    Ok(Err(error)) => Err(error),
                    Err(error) => Err(error).context("starting a node"),
                }
            }
        }
    }

    /// Starts a node that is down, without waiting for readiness.
    pub(crate) fn launch(&mut self, number: usize) -> Result<()> {
        let member = &mut self.members[number];
        if let State::Down = member.state {
            member.state = State::Starting(tokio::spawn(member.spec.launch()?.ready()));
        }
        Ok(())
    }

    /// Pauses a node with SIGSTOP. Returns `false` if the node is not up.
    pub(crate) fn pause(&self, number: usize) -> Result<bool> {
        let State::Up(node) = &self.members[number].state else { return Ok(false) };
        node.pause().map(|()| true)
    }

    /// Resumes a paused node.
    pub(crate) fn resume(&self, number: usize) -> Result<()> {
        let State::Up(node) = &self.members[number].state else { return Ok(()) };
        node.resume()
    }

    /// Marks nodes that have finished starting as up, and fails if a node has exited unexpectedly.
    pub(crate) async fn check_nodes(&mut self) -> Result<()> {
        for member in &mut self.members {
            let ready = matches!(&member.state, State::Starting(launch) if launch.is_finished());
            if ready {
                member.wait_ready().await?;
            }
            if let State::Up(node) = &mut member.state
                && let Some(how) = node.exit_status()
            {
                bail!("{} exited unexpectedly: {how}", member.spec.dir.display());
            }
        }
        Ok(())
    }

    /// Starts all nodes that are down and waits until every node is ready.
    pub(crate) async fn start_all(&mut self) -> Result<()> {
        for number in 0..self.members.len() {
            self.launch(number)?;
        }
        for member in &mut self.members {
            member.wait_ready().await?;
        }
        self.check_nodes().await
    }

    /// Stops all nodes gracefully and concurrently, and waits for them to exit.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        self.start_all().await?;
        let mut stopping = Vec::new();
        for member in &mut self.members {
            if let State::Up(node) = mem::replace(&mut member.state, State::Down) {
                stopping.push((member.spec.dir.clone(), tokio::spawn((*node).stop())));
            }
        }
        for (dir, stopped) in stopping {
            stopped
                .await
                .context("stopping a node")?
                .with_context(|| format!("stopping {}", dir.display()))?;
        }
        Ok(())
    }

    /// Returns the member index of the leader of each partition of `topic`.
    pub(crate) async fn leaders(&self, topic: &str) -> Result<Vec<usize>> {
        let reply = health::metadata(&mut Native::new(&self.serving()).any().await?).await?;
        let info = reply
            .topics
            .iter()
            .find(|info| info.name == topic)
            .with_context(|| format!("there is no topic {topic}"))?;
        let leader = |partition: &PartitionInfo| {
            let endpoint = reply
                .endpoints
                .get(partition.endpoint as usize)
                .context("metadata refers to an unknown endpoint")?;
            // Each core has its own port, above the node's shared port.
            let port = endpoint
                .port
                .checked_sub(1 + endpoint.core)
                .context("metadata contains an invalid port")?;
            let address = format!("{}:{port}", endpoint.host);
            self.addresses()
                .iter()
                .position(|own| *own == address)
                .with_context(|| format!("{address} is not a node of this cluster"))
        };
        info.partitions.iter().map(leader).collect()
    }

    /// Waits until every node reports a healthy cluster and returns the elapsed time. All nodes
    /// must be up.
    pub(crate) async fn wait_healthy(&self, within: Duration) -> Result<Duration> {
        let began = Instant::now();
        health::wait_healthy(&self.addresses(), within).await?;
        Ok(began.elapsed())
    }
}

impl Member {
    /// Waits until a starting node is ready.
    async fn wait_ready(&mut self) -> Result<()> {
        if let State::Starting(launch) = &mut self.state {
            let node = launch.await.context("starting a node")?;
            self.state = State::Up(Box::new(
                node.with_context(|| format!("starting {} again", self.spec.dir.display()))?,
            ));
        }
        Ok(())
    }
}
