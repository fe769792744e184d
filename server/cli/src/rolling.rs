//! Restarts the nodes of a cluster one after the other, for `cluster restart` and `region upgrade`.

use crate::{
    can_stop,
    fail::{Fail, Result},
    hook, node,
    out::Out,
    problem,
    remote::Remote,
};
use clap::Args;
use millpond_wire::messages::{DescribeClusterReply, NodeChange, NodeInfo};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What an upgrade waits for.
#[derive(Args)]
pub(crate) struct Pace {
    /// The new release, such as 0.2.0: nodes that run it are skipped, and the others must return
    /// with it
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// Longest wait for each node, and for health
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    pub(crate) wait: Duration,
    /// Let partitions with fewer than three replicas be unavailable during a restart
    #[arg(long)]
    accept_downtime: bool,
}

/// Repeats `check` until it finds no obstacle. The last one, or the last failure, is the error.
pub(crate) async fn until_clear(
    wait: Duration,
    mut check: impl AsyncFnMut() -> Result<Vec<String>>,
) -> Result {
    let began = Instant::now();
    loop {
        match check().await {
            Ok(obstacles) if obstacles.is_empty() => return Ok(()),
            _ if began.elapsed() < wait => tokio::time::sleep(POLL_INTERVAL).await,
            found => return Err(Fail::new(found?.join("; "), "see `millpond cluster health`")),
        }
    }
}

pub(crate) fn nodes_of(cluster: &DescribeClusterReply) -> impl Iterator<Item = &NodeInfo> {
    cluster.nodes.iter().filter_map(|it| it.node.as_ref())
}

impl Pace {
    /// Returns the nodes that an upgrade restarts, once the cluster is healthy.
    pub(crate) async fn outdated(&self, remote: &Remote) -> Result<Vec<NodeInfo>> {
        until_clear(self.wait, async || Ok(problem::sentences(&remote.describe_cluster().await?)))
            .await?;
        let cluster = remote.describe_cluster().await?;
        Ok(nodes_of(&cluster)
            .filter(|it| self.release.as_ref() != Some(&it.release))
            .cloned()
            .collect())
    }

    /// Waits until these nodes have restarted with the new release, and the cluster is healthy.
    pub(crate) async fn await_restarts(&self, remote: &Remote, nodes: &[NodeInfo]) -> Result {
        let check = async || {
            let cluster = remote.describe_cluster().await?;
            let obstacle = |now: &NodeInfo| {
                let (id, before) =
                    (now.node_id, nodes.iter().find(|it| it.node_id == now.node_id)?);
                match &self.release {
                    _ if now.start == before.start => Some(format!("node {id} has not restarted")),
                    Some(name) if *name != now.release => {
                        Some(format!("node {id} runs {}", now.release))
                    }
                    _ => None,
                }
            };
            Ok(nodes_of(&cluster)
                .filter_map(obstacle)
                .chain(problem::sentences(&cluster))
                .collect())
        };
        until_clear(self.wait, check).await
    }

    /// Restarts each node by `command`, which also gets `variables`. Stops at the first failure.
    pub(crate) async fn restart_all(
        &self,
        remote: &Remote,
        (command, variables): (&str, &[(&'static str, String)]),
        out: &Out,
    ) -> Result {
        let mut nodes = self.outdated(remote).await?;
        // An interrupted run leaves a node drained, which keeps the others from stopping.
        nodes.sort_by_key(|it| it.state != "drained");
        let is_alone = remote.describe_cluster().await?.nodes.len() == 1;
        for node in nodes.iter().filter(|_| !is_alone && !self.accept_downtime) {
            can_stop::check_replicas(remote, node.node_id).await?;
        }
        for node in nodes {
            // A drain would end its decommission.
            let (id, stays) = (node.node_id, node.state != "leaving");
            out.note(format!("restarting node {id}"));
            let restart = async {
                if !is_alone && stays {
                    node::drain(remote, id, self.wait, out).await?;
                }
                if !is_alone {
                    can_stop::wait(remote, id, self.wait, self.accept_downtime).await?;
                }
                hook::run(command, &[variables, &hook::variables_of(&node)].concat()).await?;
                self.await_restarts(remote, std::slice::from_ref(&node)).await
            };
            if let Err(fail) = restart.await {
                // A drained node would keep each other one from stopping.
                if stays {
                    let _ = remote.alter_node(id, NodeChange::Return).await;
                }
                let message = format!("the upgrade has stopped at node {id}: {}", fail.message);
                return Err(Fail { message, ..fail });
            }
        }
        Ok(())
    }
}
