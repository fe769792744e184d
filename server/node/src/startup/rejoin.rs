//! `--join` on a data directory that was used before.
//!
//! A member of a cluster restarts with the command line that it joined with, so the option is
//! expected then, and the nodes that it names may be down. A directory that belongs to another
//! cluster must not be served instead: the node would run a cluster of its own, or one that the
//! operator did not name, and look healthy.
//!
//! The check runs once the catalog is loaded and before clients are served. It only reads.

use super::join::open_native;
use crate::{Core, shared::StartFailed};
use millpond_runtime::{Runtime, rt::timeout};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

/// How long an address of `--join` may take to name its cluster. Nodes that are down must not delay
/// a restart for long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster that the `--join` addresses belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SeedCluster {
    /// At least one address is a node of this node's own cluster.
    Own,
    /// The addresses that responded belong to these other clusters.
    Other(BTreeSet<String>),
    /// No address responded.
    Unreachable,
}

/// Refuses to start a node whose data directory does not belong to the cluster that `--join` names.
pub async fn check(core: &Core) -> Result<(), StartFailed> {
    let config = &core.config;
    if config.join.is_empty() {
        return Ok(());
    }
    let own = core.identity.cluster();
    // Skip this node's own address: it is not listening yet.
    let itself = SocketAddr::new(config.ip, config.listen.port());
    let others: Vec<SocketAddr> = config.join.iter().copied().filter(|at| *at != itself).collect();
    let names_itself = others.len() < config.join.len();
    // An address that the catalog has for a node of this cluster names that node, even if a node of
    // another cluster responds there now.
    let is_member = |at: SocketAddr| {
        core.catalog.borrow().nodes().any(|(_, node)| SocketAddr::new(node.ip, node.port) == at)
    };
    let named = clusters_at(&core.rt, &others, &own, is_member).await;
    decide(&named, core.is_member() || names_itself).map_err(|why| {
        let data = config.data.display();
        let topics = core.catalog.borrow().topics().filter(|it| !it.is_system()).count();
        let why = format!(
            "{data} already belongs to node {} of cluster {own}, with {topics} topic(s); \
             {why}",
            core.identity.node_id
        );
        let advice = "give an empty directory with --data DIR to join, or leave out --join to \
                 serve what this directory holds";
        StartFailed::new("cannot join the cluster", why, advice)
    })?;
    if named == SeedCluster::Unreachable {
        tracing::info!(
            cluster = own,
            "no --join address responds; continuing in the cluster that the data directory \
             belongs to"
        );
    }
    Ok(())
}

/// Whether the node may start, or why not. `is_expected` if its cluster has, or may have, other
/// nodes that `--join` can name.
fn decide(named: &SeedCluster, is_expected: bool) -> Result<(), String> {
    match named {
        SeedCluster::Own => Ok(()),
        SeedCluster::Unreachable if is_expected => Ok(()),
        SeedCluster::Unreachable => {
            Err("that cluster has no other node, and no address of --join answers".into())
        }
        SeedCluster::Other(clusters) => {
            let names: Vec<&str> = clusters.iter().map(String::as_str).collect();
            Err(format!("--join names cluster {}", names.join(" and ")))
        }
    }
}

/// Probes addresses for their cluster id in turn, until one belongs to `own`.
async fn clusters_at(
    rt: &Runtime,
    addresses: &[SocketAddr],
    own: &str,
    is_member: impl Fn(SocketAddr) -> bool,
) -> SeedCluster {
    let mut clusters = BTreeSet::new();
    for at in addresses {
        let response = timeout(rt, PROBE_TIMEOUT, open_native(rt, *at))
            .await
            .map_err(|late| late.to_string())
            .and_then(|done| done);
        match response {
            Ok((welcome, ..)) if welcome.cluster_id == own => return SeedCluster::Own,
            Ok((welcome, ..)) if is_member(*at) => tracing::error!(
                %at,
                own,
                other = welcome.cluster_id,
                "a node of this cluster now belongs to another one: it lost its disk and was \
                 started without --join. Stop it, remove its data directory, and have it join \
                 this cluster with --join and --replace"
            ),
            Ok((welcome, ..)) => drop(clusters.insert(welcome.cluster_id)),
            Err(why) => tracing::debug!(%at, why, "no response from --join address"),
        }
    }
    if clusters.is_empty() { SeedCluster::Unreachable } else { SeedCluster::Other(clusters) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_of_the_named_cluster_may_start() {
        let other = SeedCluster::Other(BTreeSet::from(["b".to_owned()]));
        for is_expected in [false, true] {
            assert_eq!(decide(&SeedCluster::Own, is_expected), Ok(()));
            assert_eq!(decide(&other, is_expected), Err("--join names cluster b".into()));
        }
        assert_eq!(
            decide(&SeedCluster::Unreachable, true),
            Ok(()),
            "a member restarts while the others are down"
        );
        decide(&SeedCluster::Unreachable, false).expect_err("it would run a cluster of its own");
    }
}
