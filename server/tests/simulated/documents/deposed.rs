//! A leader is paused and cut off, another one accepts a write, and the old one resumes.

use super::{
    clients::namespace,
    cluster::{Cluster, Replica},
    schedule::{Plan, Step},
};
use millpond_bson::doc;
use millpond_router::Caller;
use millpond_runtime::{CoreId, Rt, SchedulingClass};
use millpond_shard::{Action, Modify, Operation, ReadConcern, Request, Statement, Write};
use std::time::Duration;
use tokio::sync::oneshot;

const PAUSE: Duration = Duration::from_secs(5);

#[test]
fn deposed_leader_serves_only_reads_that_may_be_stale() {
    let write = |statement| Write { statements: vec![statement], ..Write::default() };
    let cluster = Cluster::start(&Plan::generate(1));
    cluster.heal();
    let Replica { node: deposed, core: old, group, .. } = cluster.leader().unwrap();
    cluster.perform(&Step::IsolateLeader(PAUSE));
    cluster.run_for(PAUSE / 2);

    let mut cores = cluster.nodes.cores.all().into_iter();
    let (node, new) =
        cores.find(|(node, core)| *node != deposed && core.id() == CoreId(0)).unwrap();
    let inserted = cluster.nodes.sim.block_on(node, |_| async move {
        let insert = write(Statement::Insert(doc! { "_id": 99 }));
        new.documents(&Caller::default())
            .writes()
            .write(&namespace(), insert, false)
            .await
            .unwrap()
            .time
    });
    let cluster_time = inserted.unwrap();

    let operations = [
        Operation::Stats(ReadConcern::Committed),
        Operation::Stats(ReadConcern::Linearizable),
        Operation::Stats(ReadConcern::After(cluster_time)),
        Operation::Write(write(Modify::new(doc! { "_id": 99 }, Action::Delete).into())),
    ];
    let responses = operations.map(|operation| {
        let (core, (sender, receiver)) = (old.clone(), oneshot::channel());
        old.rt.spawn("request", SchedulingClass::Serve, async move {
            let request = Request {
                operation,
                timeout_ms: 1_000,
                cluster_time,
                membership: None,
                knows_seal: false,
                stale_ms_max: None,
            };
            sender.send(core.execute_on_shard(group, request).await.is_ok()).unwrap();
        });
        receiver
    });
    cluster.run_for(PAUSE);
    // The first response shows that the old leader had not stepped down yet.
    assert_eq!(responses.map(|mut served| served.try_recv().unwrap()), [true, false, false, false]);
}
