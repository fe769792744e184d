//! Fixed runs without faults.

use super::{
    Cluster,
    clients::{self, namespace, read_all},
};
use millpond_bson::doc;
use millpond_elastic::{Elastic, Selector};
use millpond_node::meta::Change;
use millpond_query::Code;
use millpond_router::DocumentError;
use millpond_runtime::Offset;
use millpond_shard::ReadConcern;
use millpond_wire::messages::{AlterTopic, Setting};
use std::time::Duration;

impl Cluster {
    fn split(&self) {
        self.on_any_core("a shard is split", async |core, caller| {
            Elastic { core, caller, namespace: &namespace() }
                .split(Selector::Owner(doc! {"_id": 0}), None)
                .await
        });
    }
}

#[test]
fn sealed_shards_leave_the_disk_at_the_end_of_the_history() {
    let cluster = Cluster::start(1, 1, 1, false);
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
    let read_before = async move |core: &std::rc::Rc<millpond_node::Core>, caller: &_| {
        Ok(read_all(core.documents(caller), ReadConcern::At(before)).await)
    };

    cluster.nodes.run_for(Duration::from_secs(9 * 60));
    assert_eq!(cluster.settled_topic().partitions.len(), 5);
    assert!(cluster.on_any_core("the past is read", read_before).is_ok());

    cluster.nodes.run_for(Duration::from_secs(2 * 60));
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
