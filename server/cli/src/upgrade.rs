//! `millpond cluster upgrade`: shows the releases of the nodes, and raises the cluster version.

use crate::{fail::Result, global::Global, out::Out, remote::Remote};
use clap::{Args, Subcommand};
use millpond_wire::messages::{DescribeClusterReply, FinalizeUpgradeReply, NodeInfo};
use serde_json::{Value, json};

/// Show the progress of an upgrade, and finalize it
#[derive(Subcommand)]
pub(crate) enum Upgrade {
    Status(Status),
    Finalize(Finalize),
}

/// Show the cluster version, and the release of each node
#[derive(Args)]
pub(crate) struct Status {}

/// Turn on the formats of the new release; there is no way back
///
/// All nodes must run the new release. Until this command, they write only what the previous
/// release can read.
#[derive(Args)]
pub(crate) struct Finalize {}

impl Upgrade {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        if let Self::Status(_) = self {
            return status(&remote.describe_cluster().await?, out);
        }
        let FinalizeUpgradeReply { version, changed } =
            remote.client.admin().finalize_upgrade().await?;
        let text = if changed {
            format!(
                "the cluster version is now {version}; earlier releases can no longer run in this \
                 cluster"
            )
        } else {
            format!("the cluster version is {version} already")
        };
        out.either(&json!({ "cluster_version": version, "changed": changed }), text)
    }
}

/// How far an upgrade is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Complete,
    /// The nodes run different releases.
    Mixed,
    /// All nodes know this version, which is above the cluster's.
    Ready(u32),
}

impl State {
    pub(crate) fn of(cluster: &DescribeClusterReply) -> Self {
        let mut releases = nodes(cluster).map(|node| (&node.release, node.version_max));
        match releases.next() {
            Some(first) if releases.any(|other| other != first) => Self::Mixed,
            Some((_, newest)) if newest > cluster.version => Self::Ready(newest),
            _ => Self::Complete,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Mixed => "mixed",
            Self::Ready(_) => "ready",
        }
    }

    /// Returns what remains to be done, if anything.
    pub(crate) fn note(self) -> Option<String> {
        match self {
            Self::Complete => None,
            Self::Mixed => Some("an upgrade is under way: the nodes run different releases".into()),
            Self::Ready(version) => Some(format!(
                "all nodes know cluster version {version}: when you no longer need the way back, \
                 run `millpond cluster upgrade finalize`"
            )),
        }
    }
}

fn nodes(cluster: &DescribeClusterReply) -> impl Iterator<Item = &NodeInfo> {
    cluster.nodes.iter().filter_map(|health| health.node.as_ref())
}

fn status(cluster: &DescribeClusterReply, out: &mut Out) -> Result {
    let state = State::of(cluster);
    if out.json {
        let node = |it: &NodeInfo| -> Value {
            json!({
                "node": it.node_id,
                "release": it.release,
                "version_min": it.version_min,
                "version_max": it.version_max,
            })
        };
        return out.value(&json!({
            "cluster_version": cluster.version,
            "state": state.name(),
            "nodes": Vec::from_iter(nodes(cluster).map(node)),
        }));
    }
    out.line(format!("cluster version {}\n", cluster.version))?;
    let row = |it: &NodeInfo| {
        let versions = format!("{} to {}", it.version_min, it.version_max);
        vec![it.node_id.to_string(), it.release.clone(), versions]
    };
    out.table(&["NODE", "RELEASE", "KNOWS VERSIONS"], &Vec::from_iter(nodes(cluster).map(row)))?;
    out.line("")?;
    out.line(state.note().unwrap_or_else(|| "no upgrade is under way".into()))
}
