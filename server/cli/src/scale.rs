//! `millpond cluster scale`: the nodes that the cluster wants, and commands that provide them.

use crate::{
    admin_command,
    fail::Result,
    hook, node,
    out::Out,
    problem,
    remote::Remote,
    rolling::{nodes_of, until_clear},
    shards,
    units::show_time,
};
use clap::{Args, Subcommand};
use millpond_client::bson::{Document, doc};
use millpond_wire::messages::{NodeChange, NodeInfo};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// How often `run` asks what is wanted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Show how many nodes the cluster wants, and add and remove them by itself
#[derive(Subcommand)]
pub(crate) enum Scale {
    /// Show the nodes that are wanted, and why
    Status,
    /// List the decisions, the newest first
    History {
        /// How far to look back
        #[arg(long, value_name = "TIME", default_value = "7d")]
        since: humantime::Duration,
    },
    Set(Set),
    Run(Run),
}

/// Change the settings of scaling, for the whole cluster
#[derive(Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct Set {
    /// With `on`, the Kubernetes operator or `scale run` acts [default: advise]
    #[arg(long, value_parser = ["off", "advise", "on"])]
    mode: Option<String>,
    /// The fewest nodes [default: the highest replication factor]
    #[arg(long, value_name = "NODES")]
    min: Option<u32>,
    /// The most nodes; the mode `on` needs it
    #[arg(long, value_name = "NODES")]
    max: Option<u32>,
    /// How busy the cores should be while one node is down [default: 75]
    #[arg(long, value_name = "PERCENT")]
    target: Option<f64>,
}

/// Add and remove nodes by your commands, while the mode is `on`
#[derive(Args)]
#[command(after_help = "\
Runs until it is stopped; run only one for a cluster. The commands run in sh.
That of --add starts $NODES_MISSING nodes with --join, to have $NODES_WANTED.
After a restart it runs again for nodes that have not joined yet. That of
--remove gets $NODE_ID, $NODE_HOST and $NODE_PORT of a node that has left the
cluster: it stops that, and deletes its data. The newest node of the largest
rack leaves first.")]
pub(crate) struct Run {
    /// Command that starts further nodes
    #[arg(long, value_name = "COMMAND")]
    add: String,
    /// Command that stops a node
    #[arg(long, value_name = "COMMAND")]
    remove: String,
    /// Longest wait for nodes to join or to leave; exits with 1 after that
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    wait: Duration,
}

/// The reply of `scalingStatus`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    mode: String,
    nodes_min: u32,
    nodes_max: Option<u32>,
    target_percent: f64,
    nodes: Option<usize>,
    nodes_wanted: Option<usize>,
    reason: String,
    inputs: Option<Inputs>,
    history_days: f64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Inputs {
    load_now: f64,
    forecast: Option<f64>,
    forecast_is_trusted: bool,
    health: String,
}

impl Scale {
    pub(crate) async fn run(self, remote: &Remote, out: &mut Out) -> Result {
        let command = match self {
            Self::Run(args) => return args.run(remote, out).await,
            Self::History { since } => return history(remote, *since, out).await,
            Self::Status => doc! {"scalingStatus": 1},
            Self::Set(Set { mode, min, max, target }) => doc! {
                "configureScaling": 1,
                "mode": mode,
                "nodesMin": min.map(i64::from),
                "nodesMax": max.map(i64::from),
                "targetPercent": target,
            },
        };
        let reply = admin_command::plain(&remote.client, command).await?;
        let text = describe(&admin_command::parse(&reply)?);
        out.either(&admin_command::parse::<serde_json::Value>(&reply)?, text)
    }
}

fn describe(status: &Status) -> String {
    let Status { mode, nodes_min, target_percent, reason, history_days, .. } = status;
    let max = status.nodes_max.map_or("any number of".into(), |max| max.to_string());
    let mut lines = vec![format!(
        "scaling is {mode}: {nodes_min} to {max} nodes, with cores {target_percent} % busy"
    )];
    lines.push(match status.nodes.zip(status.nodes_wanted) {
        Some((nodes, wanted)) => {
            format!("the cluster has {nodes} node(s) and wants {wanted}: {reason}")
        }
        None => reason.clone(),
    });
    lines.extend(status.inputs.as_ref().map(|inputs| {
        let forecast = match inputs.forecast {
            None => format!("a forecast needs 14 days of history, and there are {history_days:.1}"),
            Some(load) if inputs.forecast_is_trusted => format!("the forecast is {load:.2}"),
            Some(load) => format!(
                "the forecast, {load:.2}, is not used: it did not beat reactive scaling last week"
            ),
        };
        format!("the load is {:.2} cores; {forecast}", inputs.load_now)
    }));
    if status.inputs.as_ref().is_some_and(|it| it.health == "degraded") {
        lines.push(
            "a node does not respond, and still counts: see `millpond cluster health`".into(),
        );
    }
    lines.join("\n")
}

async fn history(remote: &Remote, since: Duration, out: &mut Out) -> Result {
    let command = doc! {"loadHistory": 1, "spanMs": admin_command::millis(since)};
    let decisions = crate::projection::documents_in(
        shards::command(&remote.client, command).await?,
        "decisions",
    );
    if out.json {
        return decisions
            .iter()
            .try_for_each(|it| out.value(&admin_command::parse::<serde_json::Value>(it)?));
    }
    let row = |it: &Document| {
        let inputs = it.get_document("inputs").ok();
        let load = |name| {
            inputs.and_then(|it| it.get_f64(name).ok()).map_or("-".into(), |it| format!("{it:.2}"))
        };
        let count = |name| crate::projection::number(it, name).to_string();
        let time =
            it.get_datetime("_id").map(|it| show_time(it.timestamp_millis())).unwrap_or_default();
        let reason = it.get_str("reason").unwrap_or_default().into();
        vec![time, count("nodes"), count("nodesWanted"), load("loadNow"), load("forecast"), reason]
    };
    out.table(
        &["TIME", "NODES", "WANTED", "LOAD", "FORECAST", "REASON"],
        &Vec::from_iter(decisions.iter().map(row)),
    )
}

/// What `run` does next.
enum Step {
    /// Add so many nodes, which makes so many.
    Add([usize; 2]),
    Remove(NodeInfo),
}

impl Run {
    async fn run(self, remote: &Remote, out: &mut Out) -> Result {
        // A missing right must not look like a cluster that is down.
        let status = shards::command(&remote.client, doc! {"configureScaling": 1}).await?;
        out.note(describe(&admin_command::parse(&status)?));
        loop {
            match next_step(remote).await {
                Ok(Some(Step::Add([missing, all]))) => {
                    let counts = [("NODES_MISSING", missing), ("NODES_WANTED", all)];
                    hook::run(&self.add, &counts.map(|(name, it)| (name, it.to_string()))).await?;
                    let check = async || {
                        let nodes = remote.describe_cluster().await?.nodes.len();
                        Ok(Vec::from_iter(
                            (nodes < all).then(|| format!("{nodes} of {all} nodes have joined")),
                        ))
                    };
                    until_clear(self.wait, check).await?;
                    out.either(&json!({"added": missing}), format!("added {missing} node(s)"))?;
                }
                Ok(Some(Step::Remove(node))) => {
                    let id = node.node_id;
                    remote.alter_node(id, NodeChange::Leave).await?;
                    node::remove(remote, id, self.wait, out).await?;
                    hook::run(&self.remove, &hook::variables_of(&node)).await?;
                    out.either(&json!({"removed": id}), format!("removed node {id}"))?;
                }
                Ok(None) => {}
                Err(fail) => out.note(format!("waiting for the cluster: {}", fail.message)),
            }
            out.flush()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn next_step(remote: &Remote) -> Result<Option<Step>> {
    let status: Status =
        admin_command::parse(&shards::command(&remote.client, doc! {"scalingStatus": 1}).await?)?;
    let Some((nodes, wanted)) =
        status.nodes.zip(status.nodes_wanted).filter(|_| status.mode == "on")
    else {
        return Ok(None);
    };
    let cluster = remote.describe_cluster().await?;
    let staying = nodes_of(&cluster).filter(|it| it.state != "leaving").count();
    let in_rack = |rack: &str| nodes_of(&cluster).filter(|it| it.rack == rack).count();
    let order = |it: &&NodeInfo| (it.state == "leaving", in_rack(&it.rack), it.node_id);
    let Some(next) = nodes_of(&cluster).max_by_key(order).cloned() else { return Ok(None) };
    Ok(match () {
        // The decision is older than the last change.
        () if nodes != staying => None,
        () if wanted > nodes => {
            Some(Step::Add([wanted - nodes, cluster.nodes.len() + wanted - nodes]))
        }
        // An earlier run has stopped halfway.
        () if next.state == "leaving" => Some(Step::Remove(next)),
        () if wanted < nodes && problem::problems(&cluster).is_empty() => Some(Step::Remove(next)),
        () => None,
    })
}
