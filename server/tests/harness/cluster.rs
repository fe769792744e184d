//! Several nodes, and the states of a cluster that tests wait for.

use super::{
    Node,
    wait::{Check, holds, until_async},
};
use millpond_client::{Client, messages::DescribeClusterReply};
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    thread,
};

/// The test group of `.config/nextest.toml` whose tests get two CPUs each.
const TEST_GROUP: &str = "clusters";

/// Nodes in the order in which they joined: the one at index `n` has the id `n + 1`.
pub(crate) struct Cluster(Vec<Node>);

impl Cluster {
    /// Starts up to three nodes. Returns when the cluster [has settled](Cluster::settle).
    pub(crate) fn start(nodes: usize) -> Self {
        Self::start_with(nodes, |_, _| {})
    }

    /// The same as [`Cluster::start`], after `configure` has changed the settings of each node.
    pub(crate) fn start_with(nodes: usize, configure: impl Fn(usize, &mut Node)) -> Self {
        if let Ok(group) = std::env::var("NEXTEST_TEST_GROUP") {
            let advice = "add this test to that group in .config/nextest.toml";
            assert!(nodes == 1 || group == TEST_GROUP, "not in `{TEST_GROUP}`: {advice}");
        }
        let mut cluster = Self(Vec::new());
        for index in 0..nodes {
            let seed = cluster.first().map(Node::address);
            cluster.push(Node::start_with(|node| {
                node.seed = seed;
                configure(index, node);
            }));
        }
        cluster.settle();
        cluster
    }

    /// Starts three nodes in the racks `a`, `b` and `c`.
    pub(crate) fn start_in_racks() -> Self {
        Self::start_with(3, |index, node| node.set_args(&["--rack", ["a", "b", "c"][index]]))
    }

    /// Waits until each node has a replica of every partition, all replicas vote, and all nodes
    /// name the same leaders. The cluster then survives the loss of a minority.
    pub(crate) fn settle(&self) {
        // A thread of its own, because the caller may be inside another async runtime.
        let wait = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime
                .expect("a runtime")
                .block_on(until_async("the cluster settles", || self.check()));
        };
        thread::scope(|scope| scope.spawn(wait).join()).expect("the cluster settles");
    }

    async fn check(&self) -> Check {
        let mut views = Vec::new();
        for node in self.iter() {
            let client = node.client().await;
            let state = fully_replicated(&client, self.len()).await?;
            views.push((state.meta_leader, leaders(&client).await?));
        }
        holds(views.iter().all(|view| *view == views[0]), &views)
    }

    /// Starts all nodes that are down, together, because each may wait for the others.
    pub(crate) fn serve(&mut self) {
        let mut down = Vec::from_iter(self.iter_mut().filter(|node| !node.is_running()));
        down.iter_mut().for_each(|node| node.launch());
        down.iter_mut().for_each(|node| node.wait_until_ready());
    }

    /// Kills all nodes, as a power failure would.
    pub(crate) fn kill(&mut self) {
        self.iter_mut().for_each(|node| node.kill());
    }

    /// Stops all nodes cleanly.
    pub(crate) fn stop(&mut self) {
        self.iter_mut().for_each(|node| node.stop());
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.iter().map(Node::address).collect()
    }

    /// Returns all addresses, separated by commas.
    pub(crate) fn bootstrap(&self) -> String {
        self.addresses().join(",")
    }

    /// Connects a client that knows all nodes.
    pub(crate) async fn client(&self) -> Client {
        let builder = self[0].client_builder().bootstrap(&self.bootstrap());
        builder.connect().await.expect("a node serves")
    }
}

impl From<Node> for Cluster {
    fn from(node: Node) -> Self {
        Self(vec![node])
    }
}

impl IntoIterator for Cluster {
    type Item = Node;
    type IntoIter = std::vec::IntoIter<Node>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Deref for Cluster {
    type Target = Vec<Node>;

    fn deref(&self) -> &Vec<Node> {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Vec<Node> {
        &mut self.0
    }
}

/// Returns the leaders of each topic's partitions, as node ids.
async fn leaders(client: &Client) -> Check<BTreeMap<String, Vec<u64>>> {
    let placement = client.admin().placement(true).await.map_err(|error| error.to_string())?;
    let node_of =
        |endpoint: u32| placement.endpoints.get(endpoint as usize).map_or(0, |at| at.node_id);
    let topics = placement.topics.iter().map(|topic| {
        (topic.name.clone(), topic.partitions.iter().map(|p| node_of(p.endpoint)).collect())
    });
    Ok(topics.collect())
}

/// Returns the state of the cluster if `condition` holds for it.
pub(crate) async fn state_if(
    client: &Client,
    condition: impl FnOnce(&DescribeClusterReply) -> bool,
) -> Check<DescribeClusterReply> {
    let state = client.admin().describe_cluster().await.map_err(|error| error.to_string())?;
    holds(condition(&state), &state).map(|()| state)
}

/// A partition counts as under-replicated until each of its replicas votes.
fn is_healthy(state: &DescribeClusterReply, nodes: usize) -> bool {
    state.nodes.len() == nodes
        && state.nodes.iter().all(|node| node.up)
        && state.leaderless.is_empty()
        && state.under_replicated.is_empty()
}

async fn fully_replicated(client: &Client, nodes: usize) -> Check<DescribeClusterReply> {
    state_if(client, |state| {
        is_healthy(state, nodes) && state.nodes.iter().all(|n| n.replicas == state.partitions)
    })
    .await
}

/// Waits until `nodes` nodes are up, and every partition has a leader and all its replicas.
pub(crate) async fn wait_healthy(client: &Client, nodes: usize) -> DescribeClusterReply {
    until_async("the cluster is healthy", || state_if(client, |state| is_healthy(state, nodes)))
        .await
}

/// Waits until the cluster is healthy, and each node has a replica of every partition.
pub(crate) async fn wait_fully_replicated(client: &Client, nodes: usize) -> DescribeClusterReply {
    until_async("each node has all partitions", || fully_replicated(client, nodes)).await
}
