use super::*;
use crate::{
    meta::Change,
    startup::tests::{NODE, core},
};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_log::GroupConfig;
use millpond_metadata::catalog::{LogDirId, Namespace, TopicSettings};
use millpond_partition::failure::code_of;
use millpond_raft::Membership;
use millpond_router::Caller;
use millpond_runtime::{NodeId, Offset, sim::Sim};
use millpond_wire::messages::{Code, CreateTopic, DeleteRecords, DeleteTopic};
use std::{collections::BTreeMap, time::Duration};

/// The writer takes ready results without waiting. A proposal with an unknown outcome is ready, but
/// must not be reported as a success.
#[test]
fn a_batch_whose_leader_is_gone_is_not_acknowledged() {
    let sim = Sim::new(1);
    let results = sim.block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("it starts");
        let (group, log_dir) = (GroupId(99), LogDirId(0));
        let (log, driver) = (
            core.log_dirs.log(log_dir).expect("owned").clone(),
            core.log_dirs.driver(log_dir).expect("owned").clone(),
        );
        let members = Membership::first(7, BTreeMap::from([(7, NodeId(1))]));
        driver.create(group, GroupConfig::default(), &members).expect("created");
        driver.campaign(group);
        let partition =
            Partition::new(group, log.clone(), driver.clone(), &TopicSettings::default());
        while partition.serves().is_err() {
            core.rt.sleep(Duration::from_millis(1)).await;
        }
        let append = || {
            let mut builder = Builder::new(Compression::None, 64);
            builder.append(1, None, Some(b"value"), NO_HEADERS);
            let batch = builder.build(None).expect("no codec");
            let header = millpond_batch::check(&batch).expect("just built");
            Outcome::Local(log.clone(), partition.append(batch, header, 1).expect("it leads"))
        };
        let kept = append();
        while !kept.is_ready() {
            core.rt.sleep(Duration::from_millis(1)).await;
        }
        let (lost, mut lost_too) = (append(), append());
        driver.close(group);
        assert!(lost.is_ready());
        lost_too.wait().await;
        [kept, lost, lost_too].map(Outcome::into_result)
    });
    let [kept, lost, lost_too] = results.expect("it runs");
    assert_eq!(kept.expect("acknowledged").base_offset, Offset(0));
    for lost in [lost, lost_too] {
        assert_eq!(lost.err().map(|error| code_of(&error)), Some(Code::MaybeDone));
    }
}

#[test]
fn either_the_producer_or_the_collection_gets_a_provisional_topic() {
    let winners = Sim::new(1).block_on(NODE, |rt| async move {
        let (core, caller) = (core(rt).await.expect("it starts"), Caller::default());
        let mut winners = Vec::new();
        for delay_us in [0, 19_900, 19_999, 20_000, 20_001, 20_100, 40_000] {
            let name = format!("shop.{delay_us}");
            let auto = CreateTopic { name: name.clone(), provisional: true, ..Default::default() };
            core.change(Change::Create(auto)).await.expect("created");
            let produce = async {
                core.rt.sleep(Duration::from_micros(delay_us)).await;
                let mut builder = Builder::new(Compression::None, 100);
                builder.append(core.rt.wall_ms(), None, Some(b"value"), NO_HEADERS);
                let batch = builder.build(None).expect("built");
                core.produce(&name, 0, batch, false, None).await.into_result()
            };
            let create = async {
                core.rt.sleep(Duration::from_millis(20)).await;
                let namespace = Namespace::parse(&name).expect("a valid name");
                core.documents(&caller).namespaces().create(&namespace, &Default::default()).await
            };
            winners.push(match futures_lite::future::zip(produce, create).await {
                (Ok(_), Err(_)) => "producer",
                (Err(NodeError::CollectionTopicWrite { .. }), Ok(_)) => "collection",
                other => panic!("after {delay_us} us: {other:?}"),
            });
        }
        winners
    });
    assert!(matches!(winners.expect("it ends")[..], ["producer", .., "collection"]));
}

/// Creates the topic `t`, and appends one batch with these timestamps. Returns the topic's id.
async fn topic_with(core: &Rc<Core>, timestamps: &[i64]) -> u64 {
    let request = CreateTopic { name: "t".into(), ..CreateTopic::default() };
    let topic =
        core.change(Change::Create(request)).await.expect("created").topic.expect("a topic");
    let partition = core.partition(topic.partitions[0].group).expect("it is local");
    let mut builder = Builder::new(Compression::None, 64);
    for ms in timestamps {
        builder.append(*ms, None, None, NO_HEADERS);
    }
    let batch = builder.build(None).expect("no codec");
    let header = millpond_batch::check(&batch).expect("just built");
    let mut appended = partition.append(batch, header, core.record_ms()).expect("it leads");
    appended.wait_durable(&partition.log).await.expect("synced");
    topic.topic_id
}

fn trim(topic_id: u64, before: u64) -> DeleteRecords {
    DeleteRecords { topic: "t".into(), partition: 0, before, topic_id: Some(topic_id) }
}

#[test]
fn delayed_trim_spares_a_newer_topic_of_the_same_name() {
    let done = Sim::new(1).block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("it starts");
        let old = topic_with(&core, &[1, 2]).await;
        let delete = DeleteTopic { name: "t".into(), ..DeleteTopic::default() };
        core.change(Change::Delete(delete)).await.expect("deleted");
        let new = topic_with(&core, &[3, 4]).await;
        let late = core.trim(trim(old, 2)).await;
        assert_eq!(late.map_err(|error| code_of(&error)), Err(Code::UnknownTopic));
        assert_eq!(core.trim(trim(new, 1)).await.expect("trimmed"), Offset(1));
    });
    done.expect("the test ends");
}

#[test]
fn largest_timestamp_is_that_of_the_records_that_remain() {
    let done = Sim::new(1).block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("it starts");
        let topic_id = topic_with(&core, &[900, 100, 500, 500, 300]).await;
        let partition = core.partition(core.locate("t", 0).expect("local").1).expect("open");
        for (before, expected) in [(1, (2, Some(500))), (4, (4, Some(300))), (5, (5, None))] {
            core.trim(trim(topic_id, before)).await.expect("trimmed");
            let target = millpond_partition::OffsetTarget::MaxTimestamp;
            let found = partition.offset_for(target, false, None).await.expect("it leads");
            assert_eq!((found.offset.0, found.time_ms), expected);
        }
    });
    done.expect("the test ends");
}
