//! `millpond cluster`: cluster status, health and rebalancing.

use crate::{
    balance::Balance,
    fail::Result,
    global::Global,
    health::{self, Health},
    out::Out,
    problem,
    remote::Remote,
    rolling::Pace,
    scale::Scale,
    upgrade::{self, Upgrade},
};
use clap::{Args, Subcommand};
use millpond_wire::messages::{DescribeClusterReply, NodeHealth, RebalanceReply};
use serde_json::json;

/// Show the state of the cluster and balance its load
#[derive(Subcommand)]
pub(crate) enum Cluster {
    Status(Status),
    Health(Health),
    #[command(subcommand)]
    Balance(Balance),
    Rebalance(Rebalance),
    #[command(subcommand)]
    Scale(Scale),
    Restart(Restart),
    #[command(subcommand)]
    Upgrade(Upgrade),
}

/// Show the nodes, their replicas and leaders, and problems
#[derive(Args)]
pub(crate) struct Status {}

/// Distribute replicas and leaders evenly over the nodes; topics stay available
#[derive(Args)]
pub(crate) struct Rebalance {
    /// Only print what would move
    #[arg(long)]
    dry_run: bool,
}

/// Restart one node after the other, for an upgrade; stops at the first failure
#[derive(Args)]
#[command(after_help = "\
Each node is drained, and the command runs once the node can stop. The next node
follows when the cluster is healthy again. The command runs in sh, and gets
$NODE_ID, $NODE_HOST and $NODE_PORT.

Example:
  millpond cluster restart --release 0.2.0 'ssh $NODE_HOST ./upgrade.sh'")]
pub(crate) struct Restart {
    /// Command that restarts a node
    command: String,
    #[command(flatten)]
    pace: Pace,
}

impl Cluster {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        match self {
            Self::Status(_) => {
                status(&Remote::connect(global).await?.describe_cluster().await?, out)
            }
            Self::Health(args) => args.run(global, out).await,
            Self::Balance(command) => {
                command.run(&Remote::connect(global).await?.client, out).await
            }
            Self::Scale(command) => command.run(&Remote::connect(global).await?, out).await,
            Self::Restart(Restart { command, pace }) => {
                pace.restart_all(&Remote::connect(global).await?, (&command, &[]), out).await?;
                out.either(&json!({"restarted": true}), "all nodes are restarted, and healthy")
            }
            Self::Upgrade(command) => command.run(global, out).await,
            Self::Rebalance(args) => rebalance(
                &Remote::connect(global).await?.rebalance(args.dry_run).await?,
                args.dry_run,
                out,
            ),
        }
    }
}

fn status(cluster: &DescribeClusterReply, out: &mut Out) -> Result {
    let problems = problem::sentences(cluster);
    if out.json {
        return out.value(&health::to_json(cluster, &problems));
    }
    let leader = cluster.meta_leader;
    out.line(format!(
        "cluster {}: {} partition(s), the catalog is led by node {leader}, cluster version {}\n",
        cluster.cluster_id, cluster.partitions, cluster.version
    ))?;
    let row = |health: &NodeHealth| {
        let node = health.node.clone().unwrap_or_default();
        vec![
            node.node_id.to_string(),
            node.state,
            if health.up { "yes" } else { "no" }.to_owned(),
            format!("{}:{}", node.host, node.port),
            node.ports.len().to_string(),
            node.rack,
            health.replicas.to_string(),
            health.leads.to_string(),
            node.release,
        ]
    };
    let rows: Vec<Vec<String>> = cluster.nodes.iter().map(row).collect();
    out.table(
        &["NODE", "STATE", "UP", "AT", "CORES", "RACK", "REPLICAS", "LEADS", "RELEASE"],
        &rows,
    )?;
    out.line("")?;
    upgrade::State::of(cluster).note().into_iter().try_for_each(|note| out.line(note))?;
    if problems.is_empty() {
        return out.line("all is well");
    }
    problems.iter().try_for_each(|problem| out.line(problem))?;
    out.line(
        "These problems may be transient: `millpond cluster health` reports only persistent ones.",
    )
}

fn rebalance(plan: &RebalanceReply, dry_run: bool, out: &mut Out) -> Result {
    if out.json {
        let moves = |m: &millpond_wire::messages::ReplicaMove| {
            json!({
                "topic": m.topic,
                "partition": m.partition,
                "from": m.from,
                "to": m.to,
            })
        };
        let loads = |l: &millpond_wire::messages::NodeLoad| {
            json!({
                "node": l.node_id,
                "replicas_before": l.replicas_before,
                "replicas_after": l.replicas_after,
                "leads_before": l.leads_before, "leads_after": l.leads_after,
            })
        };
        return out.value(&json!({
            "dry_run": dry_run,
            "moves": plan.moves.iter().map(moves).collect::<Vec<_>>(),
            "leaders_changed": plan.leaders,
            "loads": plan.loads.iter().map(loads).collect::<Vec<_>>(),
        }));
    }
    for m in &plan.moves {
        out.line(format!("{}-{}: node {} -> node {}", m.topic, m.partition, m.from, m.to))?;
    }
    if !plan.moves.is_empty() {
        out.line("")?;
    }
    let change = |before: u64, after: u64| {
        if before == after { before.to_string() } else { format!("{before} -> {after}") }
    };
    let row = |l: &millpond_wire::messages::NodeLoad| {
        vec![
            l.node_id.to_string(),
            change(l.replicas_before, l.replicas_after),
            change(l.leads_before, l.leads_after),
        ]
    };
    let rows: Vec<Vec<String>> = plan.loads.iter().map(row).collect();
    out.table(&["NODE", "REPLICAS", "SHOULD LEAD"], &rows)?;
    out.line("")?;
    let would = if dry_run {
        "would move"
    } else {
        "move in the background: see `millpond cluster status`"
    };
    out.line(format!("{} replica(s) and {} leader(s) {would}", plan.moves.len(), plan.leaders))
}
