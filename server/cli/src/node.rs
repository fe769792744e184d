//! `millpond node`: drains, returns and removes cluster nodes without downtime.

use crate::{
    can_stop::CanStop,
    fail::{Fail, Result},
    global::Global,
    out::Out,
    progress::Progress,
    remote::Remote,
};
use clap::{Args, Subcommand};
use millpond_wire::messages::{NodeChange, NodeHealth};
use serde_json::json;
use std::time::{Duration, Instant};

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Drain, return, decommission and recover nodes of a cluster
#[derive(Subcommand)]
pub(crate) enum Node {
    Drain(Drain),
    CanStop(CanStop),
    Return(Return),
    Decommission(Decommission),
    // The program defines and runs it: see `Program`.
    Recover,
}

/// Transfer leadership away from a node before it is stopped
#[derive(Args)]
#[command(after_help = "\
The node leads partitions again after a restart, or after `millpond node
return`.")]
pub(crate) struct Drain {
    /// Node id, see `millpond cluster status`
    node: u64,
    /// Longest wait for the transfer
    #[arg(
        long,
        value_name = "TIME",
        default_value = "1m",
        value_parser = humantime::parse_duration
    )]
    wait: Duration,
}

/// Return a drained or decommissioned node to service
#[derive(Args)]
pub(crate) struct Return {
    /// Node id, see `millpond cluster status`
    node: u64,
}

/// Move all replicas of nodes to other nodes, and remove the nodes from the cluster
#[derive(Args)]
#[command(after_help = "\
A node may be down, or its disk lost: its replicas are rebuilt from the others.
A removed node can join again as a new one, with an empty data directory.")]
pub(crate) struct Decommission {
    /// Node ids; name all lost nodes in one command
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<u64>,
    /// Longest wait for the move, which continues after that
    #[arg(
        long,
        value_name = "TIME",
        default_value = "1h",
        value_parser = humantime::parse_duration
    )]
    wait: Duration,
}

impl Node {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let began = Instant::now();
        let wait = if let Self::CanStop(args) = &self { args.wait } else { Duration::ZERO };
        let remote = Remote::connect_until(global, began + wait).await?;
        match self {
            Self::Recover => unreachable!("the program runs this command"),
            Self::Drain(args) => {
                drain(&remote, args.node, args.wait, out).await?;
                out.either(
                    &json!({ "node": args.node, "state": "drained" }),
                    format!(
                        "node {0} is drained; before you stop it, run `millpond node can-stop {0}`",
                        args.node
                    ),
                )
            }
            Self::CanStop(args) => args.run(&remote, began, out).await,
            Self::Return(args) => {
                remote.alter_node(args.node, NodeChange::Return).await?;
                out.either(
                    &json!({ "node": args.node, "state": "in" }),
                    format!("node {} is back in service", args.node),
                )
            }
            Self::Decommission(args) => {
                for node in &args.nodes {
                    remote.alter_node(*node, NodeChange::Leave).await?;
                }
                for node in args.nodes {
                    remove(&remote, node, args.wait, out).await?;
                    let text = format!(
                        "node {node} was removed from the cluster: stop it; its data directory \
                         is no longer needed"
                    );
                    out.either(&json!({ "node": node, "state": "gone" }), text)?;
                }
                Ok(())
            }
        }
    }
}

/// Makes a node give away all that it leads.
pub(crate) async fn drain(remote: &Remote, id: u64, wait: Duration, out: &Out) -> Result {
    remote.alter_node(id, NodeChange::Drain).await?;
    let left = |node: &NodeHealth| if node.up { node.leads_with_others } else { 0 };
    until_none(remote, id, wait, out, left, "groups that it leads").await
}

/// Removes a node that is leaving, once it has no replicas.
pub(crate) async fn remove(remote: &Remote, id: u64, wait: Duration, out: &Out) -> Result {
    until_none(remote, id, wait, out, |node| node.replicas, "replicas").await?;
    remote.alter_node(id, NodeChange::Remove).await.map(drop)
}

/// Waits until the count that `left` returns for a node reaches zero.
async fn until_none(
    remote: &Remote,
    id: u64,
    wait: Duration,
    out: &Out,
    left: impl Fn(&NodeHealth) -> u64,
    what: &str,
) -> Result {
    let began = Instant::now();
    let mut bar: Option<(Progress, u64)> = None;
    loop {
        let cluster = remote.describe_cluster().await?;
        let Some(node) =
            cluster.nodes.iter().find(|n| n.node.as_ref().is_some_and(|n| n.node_id == id))
        else {
            return Ok(());
        };
        let now = left(node);
        let (progress, all) = bar.get_or_insert_with(|| (Progress::new(out, Some(now)), now));
        progress.at(all.saturating_sub(now));
        if now == 0 {
            progress.finish();
            return Ok(());
        }
        if began.elapsed() >= wait {
            progress.finish();
            return Err(Fail::new(
                format!(
                    "node {id} still has {now} {what} after {}",
                    humantime::format_duration(wait)
                ),
                "see `millpond cluster status` for the cause; the operation continues, run the \
                 command again to wait for it",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
