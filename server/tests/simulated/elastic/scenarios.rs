//! Fixed runs without faults.

use super::{
    Cluster, Layout,
    clients::{self, namespace, read_all},
    history::account,
};
use crate::schedule::Fault;
use millpond_bson::doc;
use millpond_elastic::{Elastic, Selector};
use millpond_node::meta::Change;
use millpond_query::Code;
use millpond_router::{Caller, DocumentError};
use millpond_runtime::{CoreId, NodeId, Offset, Rt};
use millpond_shard::{Action, CommitTime, Modify, ReadConcern, Statement, Write};
use millpond_wire::messages::{AlterTopic, Setting};
use std::{cell::RefCell, rc::Rc, time::Duration};

impl Cluster {
    pub(super) fn split(&self) {
        self.on_any_core("a shard is split", async |core, caller| {
            Elastic { core, caller, namespace: &namespace() }
                .split(Selector::Owner(doc! {"_id": 0}), None)
                .await
        });
    }
}

#[test]
fn sealed_shards_leave_the_disk_at_the_end_of_the_history() {
    let cluster = Cluster::start(1, 1, 1, Layout::ById);
    cluster.on_any_core("the history is shortened", async |core, _| {
        let history = Setting {
            name: "documents.history.ms".into(),
            value: "600000".into(),
            ..<_>::default()
        };
        let alter = AlterTopic {
            name: clients::COLLECTION.into(),
            settings: vec![history],
            ..<_>::default()
        };
        Ok(core.change(Change::Alter(alter)).await.map(drop)?)
    });
    let (before, _) = cluster.on_any_core("all is read", clients::write_and_read_all);
    cluster.split();
    cluster.split();
    let read_before = async move |core: &Rc<millpond_node::Core>, caller: &_| {
        Ok(read_all(core.documents(caller), ReadConcern::At(before)).await)
    };

    cluster.nodes.run_for(Duration::from_secs(19 * 60));
    assert_eq!(cluster.settled_topic().partitions.len(), 5);
    assert!(cluster.on_any_core("the past is read", read_before).is_ok());

    cluster.nodes.run_for(Duration::from_secs(3 * 60));
    let topic = cluster.settled_topic();
    assert_eq!(topic.partitions.len(), 4, "three shards serve, and the first has the order");
    let refused = cluster.on_any_core("the past is read", read_before);
    assert!(
        matches!(&refused, Err(DocumentError::Failed(it)) if it.code == Code::SNAPSHOT_TOO_OLD),
        "{refused:?}"
    );
    let group = topic.partitions[0].group;
    let (start, stored) = cluster.on_any_core("the first shard is read", async move |core, _| {
        let start = core.partition(group).unwrap().state().unwrap().start_offset;
        Ok((start, core.shards.contents(group).await.unwrap().documents.len()))
    });
    assert_eq!((start, stored), (Offset(topic.shards().unwrap().all()[0].seal.unwrap().offset), 0));

    let last = cluster.on_any_core("all is read", clients::write_and_read_all);
    cluster.workload.history.borrow_mut().last = Some(last);
    cluster.check_late_consumer(|| ());
    cluster.check_groups();
}

#[test]
fn writes_pause_for_at_most_four_commits() {
    let (cluster, latencies) =
        (Cluster::start(4, 3, 1, Layout::ById), Rc::new(RefCell::new(Vec::new())));
    // Syncs then take far longer than all else.
    cluster
        .nodes
        .schedule
        .nodes
        .iter()
        .for_each(|node| cluster.nodes.perform(&Fault::SlowDisk(*node, 16)));
    let (core, measured) = (cluster.nodes.cores.all().remove(0).1, Rc::clone(&latencies));
    cluster.nodes.sim.node(NodeId(1)).start(CoreId(0), move |rt| async move {
        loop {
            let (began, caller) = (rt.mono(), Caller::default());
            let statements = vec![clients::touch(doc! {"_id": account(9)}, 0, false).into()];
            let write = Write { statements, ..Write::default() };
            core.documents(&caller).writes().write(&namespace(), write, false).await.unwrap();
            measured.borrow_mut().push(rt.mono() - began);
        }
    });
    cluster.nodes.run_for(Duration::from_secs(2));
    let usual = latencies.take();
    let commit = usual.iter().sum::<u64>() / usual.len() as u64;
    // A sync takes a random time, so the pause is the mean of several.
    let pauses = [2, 4, 6, 8].map(|first| {
        cluster.on_any_core("the written shard is split", async move |core, caller| {
            let (name, middle) = (namespace(), doc! {"_id": account(first)});
            Elastic { core, caller, namespace: &name }
                .split(Selector::Owner(middle.clone()), Some(middle))
                .await
        });
        cluster.nodes.run_for(Duration::from_secs(1));
        // The longest write has also waited for its own commit.
        latencies.take().into_iter().max().unwrap() - commit
    });
    let pause = pauses.iter().sum::<u64>() / pauses.len() as u64;
    assert!(
        (commit..=4 * commit).contains(&pause),
        "writes paused for {pauses:?} ns, and a commit takes {commit}"
    );
}

#[test]
fn a_transaction_that_a_split_has_ended_cannot_read_on() {
    let cluster = Cluster::start(1, 1, 1, Layout::ById);
    cluster.split();
    let read = cluster.on_any_core("the transaction runs", async |core, outside| {
        let (name, outside) = (namespace(), Caller { session: Some([1; 16]), ..outside.clone() });
        let (transactions, id) =
            (core.documents(&outside).transactions(), outside.transaction_id(1));
        let step = transactions.start_transaction(id.unwrap(), ReadConcern::Committed)?;
        let inside = step.caller(&outside);
        let touch = async |caller: &Caller, number| {
            let statements = vec![clients::touch(doc! {"_id": account(number)}, 7, false).into()];
            let write = Write { statements, ..Write::default() };
            core.documents(caller).writes().write(&name, write, false).await
        };
        touch(&inside, 0).await?;
        let elastic = Elastic { core, caller: &Caller::default(), namespace: &name };
        elastic.split(Selector::Owner(doc! {"_id": 0}), None).await?;
        // This advances its snapshot beyond the split.
        touch(&Caller::default(), 15).await?;
        Ok(async {
            touch(&inside, 15).await?;
            let pinned = ReadConcern::At(inside.transaction.as_ref().unwrap().pin());
            read_all(core.documents(&inside), pinned).await
        }
        .await)
    });
    assert!(
        matches!(&read, Err(DocumentError::Failed(it)) if it.code == Code::WRITE_CONFLICT),
        "{read:?}"
    );
}

#[test]
fn a_unique_key_is_taken_after_it_was_freed_whatever_the_clocks_show() {
    let cluster = Cluster::start(2, 3, 1, Layout::ById);
    cluster.split();
    cluster.split();
    let times = Vec::from_iter((0..60).map(|round| {
        cluster.on_any_core("the key changes hands", async move |core, caller| {
            let id = account(round / 2 * 7 % 16) + 1;
            let statement = match round % 2 {
                0 => Statement::Insert(doc! {"_id": id, "seat": 1}),
                _ => {
                    // The delete gets a time that the other nodes have not reached.
                    core.observe_cluster_time(CommitTime::from_ms(core.cluster_time().ms() + 50));
                    Modify::new(doc! {"_id": id}, Action::Delete).into()
                }
            };
            let write = Write { statements: vec![statement], ..Write::default() };
            Ok(core.documents(caller).writes().write(&namespace(), write, false).await?.time)
        })
    }));
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
}
