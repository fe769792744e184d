//! Controls the demo's server or cluster.

use crate::{
    args::DemoArgs,
    cluster::{Cluster, ClusterSpec},
    node::{Node, NodeSpec},
};
use anyhow::{Context, Result, bail};
use std::{
    fmt,
    path::Path,
    time::{Duration, Instant},
};

/// Time allowed for the cluster to become healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);

/// The single server or the cluster that the demo runs against.
pub(super) enum Deployment {
    One { spec: Box<NodeSpec>, node: Option<Box<Node>> },
    Many(Box<Cluster>),
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One { spec, .. } => write!(f, "one server on {}", spec.listen),
            Self::Many(cluster) => write!(
                f,
                "a cluster of {} servers on {}",
                cluster.addresses().len(),
                cluster.addresses().join(", ")
            ),
        }
    }
}

impl Deployment {
    /// Starts all servers and waits until they are healthy.
    pub(super) async fn start(args: &DemoArgs, dir: &Path) -> Result<Self> {
        if args.nodes <= 1 {
            let spec = NodeSpec::new(args.program.as_deref(), dir, args.server_cpus.as_deref())?;
            let node = Some(Box::new(spec.start().await?));
            return Ok(Self::One { spec: Box::new(spec), node });
        }
        let spec = ClusterSpec {
            program: args.program.clone(),
            nodes: args.nodes,
            cores: Some(args.server_cpus.clone().unwrap_or_else(|| "1".into())),
            pin: false,
            memory: None,
            disk_reserve: None,
        };
        let cluster = Cluster::start(&spec, dir, None).await?;
        cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        Ok(Self::Many(Box::new(cluster)))
    }

    /// Returns the comma-separated bootstrap addresses.
    pub(super) fn servers(&self) -> String {
        match self {
            Self::One { spec, .. } => spec.listen.to_string(),
            Self::Many(cluster) => cluster.addresses().join(","),
        }
    }

    /// Returns the number of servers.
    pub(super) fn servers_count(&self) -> usize {
        match self {
            Self::One { .. } => 1,
            Self::Many(cluster) => cluster.addresses().len(),
        }
    }

    /// Returns whether there is only one server.
    pub(super) fn is_single_node(&self) -> bool {
        matches!(self, Self::One { .. })
    }

    /// Returns the index of the server that leads the first partition of `topic`.
    pub(super) async fn leader(&self, topic: &str) -> Result<usize> {
        match self {
            Self::One { .. } => Ok(0),
            Self::Many(cluster) => cluster
                .leaders(topic)
                .await?
                .first()
                .copied()
                .context("the topic has no partitions"),
        }
    }

    /// Returns a description of a server for progress messages.
    pub(super) fn name(&self, number: usize) -> String {
        if self.is_single_node() {
            "the server".into()
        } else {
            format!("server {}, the leader of the orders,", number + 1)
        }
    }

    /// Kills a server with SIGKILL.
    pub(super) async fn kill(&mut self, number: usize) -> Result<()> {
        match self {
            Self::One { node, .. } => node.take().context("no server is running")?.kill(),
            Self::Many(cluster) => cluster.kill(number).await,
        }
    }

    /// Restarts the servers that are down and returns the time taken.
    pub(super) async fn restart(&mut self) -> Result<Duration> {
        match self {
            Self::One { spec, node } => {
                let again = spec.start().await?;
                let took = again.startup_time;
                *node = Some(Box::new(again));
                Ok(took)
            }
            Self::Many(cluster) => {
                let began = Instant::now();
                cluster.start_all().await?;
                Ok(began.elapsed())
            }
        }
    }

    /// Waits until all replicas have caught up.
    pub(super) async fn wait_healthy(&self) -> Result<()> {
        match self {
            Self::One { .. } => Ok(()),
            Self::Many(cluster) => cluster.wait_healthy(HEALTHY_TIMEOUT).await.map(drop),
        }
    }

    /// Fails if a server has exited unexpectedly.
    pub(super) async fn check(&mut self) -> Result<()> {
        match self {
            Self::One { node, .. } => match node.as_mut().and_then(|node| node.exit_status()) {
                Some(how) => bail!("the server exited unexpectedly: {how}"),
                None => Ok(()),
            },
            Self::Many(cluster) => cluster.check_nodes().await,
        }
    }
}
