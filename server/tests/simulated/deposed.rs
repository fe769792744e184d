//! Requests to a paused leader that does not yet know it was deposed.
//!
//! Its state is stale, so it may return a redirect or a retriable error. It must not return a final
//! error or report that there is nothing to do.

use crate::{
    clients::{Client, batch},
    history::TOPIC,
    nodes::{CLIENTS, Nodes, is_fully_replicated},
    rpc::{RequestError, call},
    schedule::Schedule,
    wait::Wait,
};
use millpond_batch::Producer;
use millpond_runtime::{CoreId, NodeId, Rt, Runtime};
use millpond_wire::messages::{
    Code, CreateTopic, DeleteTopic, DescribeCluster, DescribeClusterReply, DescribeGroup,
    DescribeGroupReply, Done, Failure, Fetch, FetchPartition, FetchReply, FetchedPartition,
    GroupHeartbeat, GroupHeartbeatReply, Kind, Produce, ProduceBatch, ProduceReply, TopicReply,
};
use std::{net::SocketAddr, rc::Rc, time::Duration};

/// Duration of the pause: long enough for the other nodes to elect a leader and serve requests.
const PAUSE: Duration = Duration::from_secs(60);

impl Nodes {
    pub(crate) fn with_client<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        run: impl FnOnce(Client) -> F + 'static,
    ) -> T {
        let (history, at) = (Rc::clone(&self.history), self.history.servers[0]);
        self.sim
            .block_on(CLIENTS, move |rt| async move { run(Client::of(&rt, &history, at)).await })
            .unwrap()
    }

    /// Pauses and isolates a node, runs `meanwhile` against the others, and runs `then` as soon as
    /// the node resumes.
    fn depose<T: 'static, F: Future<Output = ()> + 'static, A: Future<Output = T> + 'static>(
        &self,
        at: SocketAddr,
        meanwhile: impl FnOnce(Client) -> F + 'static,
        then: impl FnOnce(Runtime) -> A + 'static,
    ) -> T {
        let is_at = |node: &&NodeId| self.sim.node(**node).addr(at.port()) == at;
        let node = *self.schedule.nodes.iter().find(is_at).unwrap();
        for other in self.schedule.nodes.iter().filter(|other| **other != node) {
            self.sim.cut(node, *other);
            self.sim.cut(*other, node);
        }
        self.sim.node(node).pause(CoreId(0), PAUSE);
        self.with_client(move |client| async move {
            let until = client.rt.mono() + PAUSE.as_nanos() as u64;
            let rt = client.rt.clone();
            meanwhile(client).await;
            let left = until.checked_sub(rt.mono()).expect("the others were too slow");
            rt.sleep(Duration::from_nanos(left + 1)).await;
            then(rt).await
        })
    }
}

pub(crate) fn cluster(seed: u64) -> Nodes {
    cluster_with_cores(seed, 1)
}

pub(crate) fn cluster_with_cores(seed: u64, cores: u16) -> Nodes {
    let nodes = (1..=3).map(NodeId).collect();
    let cluster = Nodes::bootstrap(&Schedule {
        nodes,
        cores,
        partitions: 1,
        leases: false,
        steps: Vec::new(),
        ..Schedule::generate(seed)
    });
    cluster.until("all nodes have all partitions", || cluster.health(is_fully_replicated));
    cluster
}

fn producer(base_sequence: i32) -> Producer {
    Producer { id: 1, epoch: 0, base_sequence }
}

/// Appends a batch and returns the address of the node that accepted it.
async fn produce(client: &Client, sequence: i32) -> SocketAddr {
    let batch = batch(sequence as u64, Some(producer(sequence)));
    while let Err(error) = client.produce(0, &batch).await {
        client.back_off(error).await;
    }
    client.target().unwrap()
}

/// Runs a scenario with several seeds and asserts that the deposed leaders return only retriable
/// errors.
fn for_seeds(scenario: impl Fn(Nodes) -> Vec<Failure>) {
    let outcome: Vec<Failure> = (0..12).map(cluster).flat_map(scenario).collect();
    // Either its leadership check times out, or it has already stepped down.
    let is_uncertain =
        |failure: &Failure| [Code::Unavailable, Code::NotOwner].contains(&failure.code());
    assert!(outcome.iter().all(is_uncertain), "{outcome:?}");
    let believed = outcome.iter().any(|failure| failure.code() == Code::Unavailable);
    assert!(believed, "coverage lost: no deposed node still considered itself leader: {outcome:?}");
}

fn refused<T: std::fmt::Debug>(result: Result<T, RequestError>) -> Failure {
    match result {
        Err(RequestError::Refused(failure)) => failure,
        other => panic!("deposed leader returned {other:?}"),
    }
}

#[test]
fn deposed_leader_does_not_report_a_sequence_gap() {
    for_seeds(|nodes| {
        let leader = nodes.with_client(|client| async move { produce(&client, 0).await });
        let meanwhile = |client: Client| async move {
            for sequence in 1..4 {
                produce(&client, sequence).await;
            }
        };
        let outcome = nodes.depose(leader, meanwhile, move |rt| async move {
            let batch = batch(4, Some(producer(4)));
            let batches =
                vec![ProduceBatch { topic: TOPIC.into(), partition: 0, len: batch.len() as u32 }];
            let (reply, _): (ProduceReply, _) =
                call(&rt, leader, Kind::Produce, &Produce { batches, acks: 0 }, &batch)
                    .await
                    .unwrap();
            reply.results.into_iter().next().unwrap()
        });
        vec![outcome.failure.expect("a batch after a sequence gap must not be accepted")]
    });
}

/// Fetches from `offset` with a last fetched epoch far newer than any the node knows.
async fn fetch(rt: &Runtime, at: SocketAddr, offset: u64, any_replica: bool) -> FetchedPartition {
    let part = FetchPartition {
        offset,
        last_epoch: Some(1_000),
        bytes_max: 1_000,
        topic: TOPIC.into(),
        ..FetchPartition::default()
    };
    let request =
        Fetch { partitions: vec![part], bytes_max: 1_000, any_replica, ..Fetch::default() };
    let (reply, _): (FetchReply, _) = call(rt, at, Kind::Fetch, &request, &[]).await.unwrap();
    reply.partitions.into_iter().next().unwrap()
}

#[test]
fn deposed_leader_does_not_report_divergence() {
    for_seeds(|nodes| {
        let leader = nodes.with_client(|client| async move { produce(&client, 0).await });
        let meanwhile = |client: Client| async move {
            produce(&client, 1).await;
        };
        let outcome = nodes
            .depose(leader, meanwhile, move |rt| async move { fetch(&rt, leader, 2, false).await });
        assert_eq!(outcome.diverging, None, "missing records are not a divergence");
        vec![outcome.failure.expect("it knows nothing of the next record")]
    });
}

/// A lagging follower must not mistake missing records for divergence.
#[test]
fn lagging_follower_does_not_report_divergence() {
    for nodes in (0..4).map(cluster) {
        let leader = nodes.with_client(|client| async move { produce(&client, 0).await });
        let follower = *nodes.history.servers.iter().find(|at| **at != leader).unwrap();
        let meanwhile = |client: Client| async move {
            produce(&client, 1).await;
        };
        let outcome = nodes.depose(follower, meanwhile, move |rt| async move {
            fetch(&rt, follower, 2, true).await
        });
        assert_eq!((outcome.diverging, outcome.failure, outcome.len), (None, None, 0));
    }
}

fn heartbeat() -> GroupHeartbeat {
    GroupHeartbeat {
        group: "group".into(),
        member_id: "member".into(),
        topics: vec![TOPIC.into()],
        ..GroupHeartbeat::default()
    }
}

/// Joins the group and returns the coordinator's address.
async fn join(client: &Client) -> SocketAddr {
    while let Err(error) =
        client.call::<GroupHeartbeatReply>(Kind::GroupHeartbeat, &heartbeat(), &[]).await
    {
        client.back_off(error).await;
    }
    client.target().unwrap()
}

#[test]
fn deposed_coordinator_returns_only_retriable_errors() {
    for_seeds(|nodes| {
        let coordinator = nodes.with_client(|client| async move { join(&client).await });
        let meanwhile = |client: Client| async move {
            join(&client).await;
        };
        let outcome = nodes.depose(coordinator, meanwhile, move |rt| async move {
            // Send both concurrently, because the node steps down soon.
            let late = GroupHeartbeat { member_epoch: 40, ..heartbeat() };
            let heartbeat_reply =
                call::<GroupHeartbeatReply>(&rt, coordinator, Kind::GroupHeartbeat, &late, &[]);
            let other = DescribeGroup { group: "group".into() };
            let described =
                call::<DescribeGroupReply>(&rt, coordinator, Kind::DescribeGroup, &other, &[]);
            futures_lite::future::zip(heartbeat_reply, described).await
        });
        vec![refused(outcome.0), refused(outcome.1)]
    });
}

#[test]
fn deposed_catalog_leader_does_not_report_a_topic_as_missing() {
    for_seeds(|nodes| {
        let leader = nodes.with_client(|client| async move {
            let (health, _) = client
                .call::<DescribeClusterReply>(Kind::DescribeCluster, &DescribeCluster {}, &[])
                .await
                .unwrap();
            let mut nodes = health.nodes.into_iter().filter_map(|node| node.node);
            let leader = nodes.find(|node| node.node_id == health.meta_leader).unwrap();
            SocketAddr::new(leader.ip.parse().unwrap(), leader.port as u16)
        });
        let meanwhile = |client: Client| async move {
            let request = CreateTopic {
                name: "late".into(),
                partitions: 1,
                attempt: 7,
                ..CreateTopic::default()
            };
            while let Err(error) = client.call::<TopicReply>(Kind::CreateTopic, &request, &[]).await
            {
                client.back_off(error).await;
            }
        };
        // The node must not report an unknown topic, or success because of `if_exists`.
        let delete = DeleteTopic { name: "late".into(), if_exists: true, ..DeleteTopic::default() };
        let deleted = nodes.depose(leader, meanwhile, move |rt| async move {
            call::<Done>(&rt, leader, Kind::DeleteTopic, &delete, &[]).await
        });
        vec![refused(deleted)]
    });
}
