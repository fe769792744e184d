//! The balancer in whole nodes. The simulator has no CPU time, so a load is the work that is counted.

use super::{
    Cluster, Layout,
    clients::{namespace, touch},
};
use crate::{
    env,
    nodes::Nodes,
    schedule::{Fault, Schedule},
    wait::Wait,
};
use millpond_bson::{Document, ValueRef, doc};
use millpond_elastic::{Balancer, Elastic, Settings, ZoneMember};
use millpond_query::pipeline::Find;
use millpond_router::{Caller, CursorOptions, ReadOptions};
use millpond_runtime::{CoreId, NodeId, Rt};
use millpond_shard::{Statement, Write};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn documents_in(of: &Document, name: &str) -> Vec<Document> {
    let all = of.get(name).and_then(ValueRef::as_array).unwrap();
    all.iter().map(|it| it.as_document().unwrap().to_document()).collect()
}

impl Cluster {
    /// Starts the first three of some nodes. The others are to join them.
    fn growing_to(count: u64) -> Self {
        let of = |count| (1..=count).map(NodeId).collect();
        let schedule = Schedule {
            seed: 1,
            nodes: of(3),
            cores: 1,
            partitions: 1,
            leases: true,
            steps: Vec::new(),
        };
        let mut nodes = Nodes::bootstrap_with(&schedule, |config| config.verify_every = None);
        nodes.schedule.nodes = of(count);
        Self::of(nodes, Layout::Changing)
    }

    fn configure(&self, settings: Settings) -> Document {
        self.on_any_core("the balancer responds", async move |core, _| {
            Ok(Balancer(core).configure(settings.clone()).await?)
        })
    }

    fn status(&self) -> Document {
        self.configure(Settings::default())
    }

    fn insert(&self, documents: impl Iterator<Item = Document>) {
        let write =
            Write { statements: documents.map(Statement::Insert).collect(), ..Write::default() };
        self.on_any_core("documents are inserted", async move |core, caller| {
            core.documents(caller)
                .writes()
                .write(&namespace(), write.clone(), false)
                .await
                .map(drop)
        });
    }

    /// Reads so many keys in turn, 25 a second. Each tenth request is an update.
    fn load(&self, keys: i64) {
        let core = self.nodes.cores.all().remove(0).1;
        self.nodes.sim.node(NodeId(1)).start(CoreId(0), move |rt| async move {
            for step in 0.. {
                let (filter, caller) = (doc! {"_id": 1000 + step * 37 % keys}, Caller::default());
                let documents = core.documents(&caller);
                if step % 11 == 0 {
                    let statements = vec![touch(filter, 0, false).into()];
                    let write = Write { statements, ..Write::default() };
                    documents.writes().write(&namespace(), write, false).await.unwrap();
                } else {
                    let (find, options) =
                        (Find { filter, ..Find::default() }, ReadOptions::default());
                    let query =
                        documents.queries().find(&namespace(), &find, &options).await.unwrap();
                    let found =
                        documents.queries().open(query, CursorOptions::default()).await.unwrap();
                    assert_eq!(found.documents.len(), 1);
                }
                rt.sleep(millpond_runtime::rt::to_next(&rt, Duration::from_millis(40))).await;
            }
        });
    }

    fn heat(&self, keys: i64) {
        self.insert((0..2000).map(|id| doc! {"_id": id + 1}));
        self.configure(Settings { busy_millionths: Some(100), ..Settings::default() });
        self.load(keys);
    }

    /// Returns the nodes of each shard that serves, once none moves.
    fn placement(&self) -> Vec<Vec<u64>> {
        self.nodes.until("no shard moves", || {
            let topic = self.settled_topic();
            let nodes = topic.serving_shards().map(|(_, it)| (it.nodes(), it.target_nodes()));
            let is_settled = |now: &[u64], wanted: &[u64]| {
                now.len() == wanted.len() && wanted.iter().all(|it| now.contains(it))
            };
            Option::from_iter(
                nodes.map(|(now, wanted)| is_settled(&now, &wanted).then_some(wanted)),
            )
        })
    }
}

/// `QUIET_MINUTES` sets for how long no further step may follow.
#[test]
fn hot_range_is_spread_and_then_stays() {
    let cluster = Cluster::growing_to(3);
    cluster.heat(250);
    cluster.nodes.run_for(5 * MINUTE);
    let status = cluster.status();
    let load = |node: &Document| {
        node.get("cores").unwrap().as_array().unwrap().iter().next().unwrap().as_f64().unwrap()
    };
    let loads = Vec::from_iter(documents_in(&status, "nodes").iter().map(load));
    let (highest, mean) =
        (loads.iter().copied().fold(0.0, f64::max), loads.iter().sum::<f64>() / 3.0);
    assert!(mean > 1e-4 && highest <= 1.2 * mean, "{status}");
    cluster.nodes.run_for(MINUTE * env("QUIET_MINUTES").unwrap_or(1) as u32);
    assert_eq!(documents_in(&cluster.status(), "history"), documents_in(&status, "history"));
}

#[test]
fn hot_key_is_reported_and_stays() {
    let cluster = Cluster::growing_to(3);
    cluster.heat(1);
    cluster.nodes.run_for(2 * MINUTE);
    let status = cluster.status();
    assert!(documents_in(&status, "plan")[0].to_string().contains("for one document"), "{status}");
    assert_eq!(documents_in(&status, "history"), []);
}

#[test]
fn new_nodes_are_filled_with_few_copies() {
    let cluster = Cluster::growing_to(6);
    cluster.on_any_core("the collection is divided", async |core, caller| {
        Elastic { core, caller, namespace: &namespace() }
            .set_key(&doc! {"k": "hashed"}, Some(48), false)
            .await
    });
    let before = cluster.placement();
    (4..=6).for_each(|node| cluster.nodes.boot(NodeId(node)));
    cluster.nodes.run_for(3 * MINUTE);
    let after = cluster.placement();
    let moved = before
        .iter()
        .zip(&after)
        .flat_map(|(old, new)| new.iter().filter(|it| !old.contains(it)))
        .count();
    let steps = documents_in(&cluster.status(), "history").len();
    let on = |node| after.iter().filter(|nodes| nodes.contains(&node)).count();
    assert!((4..=6).all(|node| on(node) >= 12), "{after:?}");
    // Half of the replicas must move.
    assert!(
        moved > 0 && 10 * steps <= 12 * (48 * 3 / 2),
        "{steps} steps have moved {moved} replicas"
    );
}

#[test]
fn lost_node_is_replaced_and_zones_are_filled() {
    let cluster = Cluster::growing_to(5);
    (4..=5).for_each(|node| cluster.nodes.boot(NodeId(node)));
    cluster.configure(Settings { repair_after_ms: Some(90_000), ..Settings::default() });
    cluster.nodes.run_for(MINUTE);
    cluster.nodes.perform(&Fault::Crash(NodeId(3)));
    cluster.nodes.run_for(MINUTE);
    assert!(cluster.placement()[0].contains(&3));
    cluster.nodes.run_for(2 * MINUTE);
    assert!(matches!(&cluster.placement()[..], [nodes] if nodes.len() == 3 && !nodes.contains(&3)));

    cluster.nodes.up(NodeId(3));
    for node in [4, 5] {
        let member = Some(ZoneMember { zone: "east".into(), node, is_member: true });
        cluster.configure(Settings { member, ..Settings::default() });
    }
    cluster.on_any_core("a zone gets a range", async |core, caller| {
        let bounds = [doc! {"_id": 1}, doc! {"_id": 1_i64 << 34}];
        Elastic { core, caller, namespace: &namespace() }.set_zone(bounds, Some("east")).await
    });
    // The repaired shard rests first.
    cluster.nodes.run_for(12 * MINUTE);
    let placement = cluster.placement();
    assert!(
        matches!(&placement[..], [_, zoned, _] if zoned[..2].iter().all(|it| *it >= 4)),
        "{placement:?}"
    );
}
