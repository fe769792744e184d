//! Particular ways in which regions could lose, repeat or hide data.

use super::{
    documents::{find, namespace},
    plan::{Plan, Step},
    records::group_of,
    scenarios::named,
    workload::{Client, SimCore, Verdict},
    world::World,
};
use crate::{
    clients::batch,
    kafka::{Delivery, KafkaProducer},
    rpc::Connection,
    wait::Wait,
};
use millpond_batch::Producer;
use millpond_bson::{Document, Value, doc};
use millpond_metadata::catalog::{CONFLICTS, regions::Mode};
use millpond_node::meta::Change;
use millpond_query::index::Index;
use millpond_regions::{RegionCommand, Regions};
use millpond_router::Caller;
use millpond_shard::{Action, Modify, Statement};
use millpond_wire::messages::{
    AlterTopic, Code, CommitOffsets, CreateTopic, DeleteGroup, DeleteTopic, FetchOffsets, Kind,
    Position, Produce, ProduceBatch, ProduceReply, Setting,
};
use std::time::Duration;

impl World {
    pub(super) fn write_in(&self, region: u8, name: &'static str, statement: Statement) {
        let write = async move |client: Client| client.write(named(name), statement, None).await;
        assert!(self.finish(region, write) > Verdict::Unknown, "a write to {name} in {region}");
    }

    fn insert_in(&self, region: u8, name: &'static str, document: Document) {
        self.write_in(region, name, Statement::Insert(document));
    }

    /// Returns the `_id`s of the documents that match a filter.
    fn ids_in(&self, region: u8, name: &'static str, filter: &Document) -> Vec<i32> {
        let all = self.in_region(region, "the documents are read", |core| {
            let filter = filter.clone();
            async move { find(core, name, filter).await.ok_or(name) }
        });
        all.iter().map(|it| it.get("_id").unwrap().as_i32().unwrap()).collect()
    }

    fn create_index(&self, name: &'static str, spec: &Document) {
        self.in_region(0, "the index is created", |core| {
            let index = Index::parse(spec, None).unwrap();
            async move {
                core.documents(&Caller::default())
                    .indexes()
                    .create_indexes(&namespace(name), &[index])
                    .await
            }
        });
    }

    /// Waits until each region has one index, and it is ready.
    fn await_index(&self, name: &'static str) {
        for region in 0..3 {
            self.in_region(region, "the index is copied", |core| async move {
                let all = core
                    .documents(&Caller::default())
                    .indexes()
                    .list_indexes(&namespace(name))
                    .await;
                let all = all.ok().flatten().unwrap_or_default();
                matches!(&all[..], [index] if index.is_ready).then_some(()).ok_or(all)
            });
        }
    }

    /// Returns the `kind` and the `key` of each conflict, once the regions are equal.
    fn conflicts(&self) -> Vec<(String, i32)> {
        let describe = |it: &Document| {
            let (kind, key) = (it.get("kind").unwrap().as_str(), it.get("key").unwrap().as_i32());
            (kind.unwrap().to_owned(), key.unwrap())
        };
        self.converge().collection(CONFLICTS).map(describe).collect()
    }

    /// Returns the ids of the records in a region's topics.
    fn records_in(&self, region: u8) -> Vec<u64> {
        self.state_of(region).kept().into_keys().map(|(_, id)| id).collect()
    }

    /// Cuts region 0 off, lets it acknowledge these records of one producer, and waits for the
    /// failover.
    fn lose_records(&self, sequences: std::ops::Range<i32>) {
        self.perform(&Step::Isolate(0));
        sequences.for_each(|sequence| _ = self.send_in_sequence(0, "home", sequence));
        self.await_home("home", 1);
    }
}

#[test]
fn batch_does_not_overtake_one_that_a_lost_home_has_swallowed() {
    let world = World::replicated(&Plan::calm(1));
    let servers = world.addresses_of(2);
    let mut producer = world.finish(2, async |client| {
        let mut producer =
            KafkaProducer::new(&client.rt, &client.workload.marks, servers, ("home", 0));
        producer.may_expire = false;
        producer.send(1);
        while producer.poll(Duration::from_millis(100)).await.is_empty() {}
        producer
    });
    world.converge();
    world.perform(&Step::Isolate(0));
    producer = world.finish(2, async |_| {
        producer.send(2);
        assert!(producer.poll(Duration::from_millis(100)).await.is_empty());
        producer
    });
    world.await_home("home", 1);
    let delivered = world.finish(2, async move |_| {
        producer.send(3);
        producer.poll(Duration::from_secs(15)).await
    });
    use Delivery::Acknowledged;
    assert!(
        matches!(delivered[..], [(2, Acknowledged(Some(a))), (3, Acknowledged(Some(b)))] if a < b),
        "{delivered:?}"
    );
    assert_eq!(world.records_in(1), [1, 2, 3]);
}

#[test]
fn second_batch_of_a_producer_does_not_overtake_its_first_in_a_local_topic() {
    let world = World::start(&Plan::calm(1));
    let at = world.addresses_of(0)[0];
    let codes = world.finish(0, async move |client| {
        let (mut connection, mut codes) =
            (Connection::dial(&client.rt, at).await.unwrap(), Vec::new());
        for (base_sequence, is_intact) in [(0, false), (1, true), (0, true), (1, true)] {
            let mut batch = batch(1, Some(Producer { id: 7, epoch: 0, base_sequence }));
            *batch.last_mut().unwrap() ^= u8::from(!is_intact);
            let len = batch.len() as u32;
            let batches = vec![ProduceBatch { topic: "home".into(), partition: 0, len }];
            let request = Produce { batches, acks: 0 };
            let reply =
                connection.call::<ProduceReply>(&client.rt, Kind::Produce, &request, &batch);
            codes.push(reply.await.unwrap().0.results.remove(0).failure.map(|it| it.code()));
        }
        codes
    });
    assert!(matches!(codes[..], [Some(_), Some(Code::Unavailable), None, None]), "{codes:?}");
}

#[test]
fn retried_record_is_no_conflict() {
    for is_retried_first in [true, false] {
        let world = World::replicated(&Plan::calm(1));
        world.lose_records(0..3);
        if !is_retried_first {
            world.perform(&Step::Return);
            assert_eq!(world.converge().lost(false).len(), 3);
            world.switch_over("home", 0);
        }
        // The first acknowledgement has reached the producer, and the others have not.
        (1..3).for_each(|sequence| _ = world.send_in_sequence(1, "home", sequence));
        world.perform(&Step::Return);
        assert_eq!(Vec::from_iter(world.converge().lost(false)), [(0, 0)]);
        assert_eq!(world.records_in(0), [1, 2]);
    }
}

#[test]
fn skipped_records_stay_hidden_after_the_replication_has_ended() {
    let world = World::replicated(&Plan::calm(1));
    world.lose_records(0..1);
    let end = RegionCommand::Unreplicate { topic: "home".into() };
    let early = world.in_region(1, "the command is refused", |core| {
        let end = end.clone();
        async move { Regions::of(&core).change(end).await.err().ok_or("it succeeded") }
    });
    assert!(early.message.contains("region-0 has not caught up"), "{early:?}");
    world.perform(&Step::Return);
    world.converge();
    world.command(1, &end);
    world.until("the topic is local", || !world.map_in(0).streams.contains_key("home"));
    world.perform(&Step::Crash(0));
    world.perform(&Step::Return);
    world.until("a record is acknowledged", || {
        world.finish(0, async |client| client.send("home", 0, batch(7, None)).await)
    });
    assert_eq!(world.records_in(0), [7]);
}

#[test]
fn home_rejects_a_document_that_its_new_index_refuses() {
    for name in ["app.active", "app.fields"] {
        let world = World::replicated(&Plan::calm(1));
        let both = || vec![Value::from(1), Value::from(2)];
        // Region 2 has the index when the document arrives, and region 1 has not.
        world.perform(&Step::Isolate(1));
        world.create_index(name, &doc! {"key": {"a": 1, "b": 1}, "name": "ab"});
        world.insert_in(1, name, doc! {"_id": 1, "a": both(), "b": both()});
        world.insert_in(1, name, doc! {"_id": 2, "a": 1});
        world.nodes.run_for(Duration::from_secs(2));
        world.perform(&Step::Return);
        assert_eq!(world.conflicts(), [("refused".into(), 1)]);
        world.await_index(name);
        (0..3).for_each(|region| assert_eq!(world.ids_in(region, name, &doc! {"a": 1}), [2]));
    }
}

#[test]
fn copy_drops_an_index_that_refuses_a_document_of_the_lost_home() {
    let (world, name) = (World::replicated(&Plan::calm(1)), "app.home");
    world.create_index(name, &doc! {"key": {"a": 1, "b": 1}, "name": "ab"});
    world.await_index(name);
    world.in_region(0, "the index is dropped", |core| async move {
        core.documents(&Caller::default())
            .indexes()
            .drop_indexes(&namespace(name), vec!["ab".into()])
            .await
    });
    let both = || vec![Value::from(1), Value::from(2)];
    world.insert_in(0, name, doc! {"_id": 1, "a": both(), "b": both()});
    // The document arrives before the copies request the indexes again.
    world.nodes.run_for(Duration::from_millis(100));
    world.perform(&Step::Crash(0));
    world.await_home(name, 1);
    assert_eq!(world.ids_in(1, name, &doc! {"a": 1}), [1]);
}

#[test]
fn failing_copy_shows_in_the_status_of_both_regions_and_in_the_metrics() {
    let (world, name) =
        (World::replicated(&Plan { is_uneven: true, ..Plan::calm(1) }), "app.active");
    world.insert_in(0, name, doc! {"_id": 1, "filler": "x".repeat(300 << 10)});
    for region in [1, 0] {
        world.in_region(region, "the problem is reported", |core| async move {
            let status = Regions::of(&core).status().await.map_err(|it| it.message)?;
            status.streams[name].problem.clone().ok_or_else(|| format!("{status:?}"))
        });
    }
    assert!(Regions::of(&world.workload.cores_of(1)[0]).metrics().stalled > 0);
}

#[test]
fn write_that_a_failover_has_left_behind_does_not_appear_after_the_next() {
    for name in ["app.home", "app.quorum"] {
        let world = World::replicated(&Plan::calm(1));
        world.create_index(name, &doc! {"key": {"a": 1}, "name": "a", "unique": true});
        world.await_index(name);
        world.perform(&Step::Isolate(0));
        world.finish(0, async move |client| {
            client.write(named(name), Statement::Insert(doc! {"_id": 1, "a": 1}), None).await
        });
        world.await_home(name, 1);
        world.nodes.run_for(Duration::from_secs(2));
        world.insert_in(1, name, doc! {"_id": 2, "a": 1});
        world.until("the write is copied", || world.ids_in(2, name, &doc! {}) == [2]);
        // The first home returns only when the second is gone.
        world.nodes.clear_faults();
        world.perform(&Step::Isolate(1));
        world.until("a third home has opened", || {
            let stream = world.map_in(2).streams[name].clone();
            stream.home != 1 && stream.moving_from.is_none()
        });
        world.perform(&Step::Return);
        let conflicts = world.conflicts();
        assert_eq!(world.ids_in(0, name, &doc! {}), [2]);
        assert_eq!(conflicts, [("unreplicated".into(), 1)]);
    }
}

#[test]
fn delete_is_kept_until_all_regions_have_it() {
    let (world, name) =
        (World::replicated(&Plan { is_compacted: true, ..Plan::calm(1) }), "app.active");
    world.insert_in(0, name, doc! {"_id": 0});
    world.converge();
    world.perform(&Step::Crash(2));
    world.write_in(0, name, Modify::new(doc! {"_id": 0}, Action::Delete).into());
    // Further writes seal the segments, and move the floor of the compaction.
    for round in 0..200 {
        let update = doc! {"round": round, "filler": "x".repeat(900)}.into();
        let action =
            Action::Update { update, array_filters: Vec::new(), constants: None, upsert: true };
        world.write_in(0, name, Modify::new(doc! {"_id": 1 + round % 8}, action).into());
        world.nodes.run_for(Duration::from_millis(200));
    }
    world.perform(&Step::Return);
    world.converge();
    assert!(world.ids_in(2, name, &doc! {"_id": 0}).is_empty());
}

#[test]
fn deleted_group_is_gone_in_all_regions() {
    let world = World::replicated(&Plan::calm(1));
    let commit = |offset| {
        world.in_region(0, "the offset is committed", |core| async move {
            let offsets = vec![Position { topic: "home".into(), offset, ..Position::default() }];
            core.commit_offsets(CommitOffsets { group: group_of(0), offsets, ..<_>::default() })
                .await
        })
    };
    let await_everywhere = |expected: Option<u64>| {
        let read = async |core: SimCore| {
            let request = FetchOffsets { group: group_of(0), partitions: Vec::new() };
            let offset = core.fetch_offsets(request).await?.offsets.pop().map(|it| it.offset);
            core.list_groups(true).await.map(|all| (offset, all.groups.len()))
        };
        world.until("all regions have the offset", || {
            let all = [0, 1, 2].map(|region| world.in_region(region, "the group is read", read));
            (all == [(expected, usize::from(expected.is_some())); 3]).then_some(()).ok_or(all)
        });
    };
    commit(9);
    await_everywhere(Some(9));
    world.in_region(1, "the group is deleted", |core| async move {
        core.delete_group(DeleteGroup { group: group_of(0) }).await
    });
    await_everywhere(None);
    commit(3);
    await_everywhere(Some(3));
}

#[test]
fn acknowledged_indexes_and_settings_survive_a_move_at_once() {
    for is_planned in [true, false] {
        let (world, name) = (World::replicated(&Plan::calm(1)), "app.home");
        world.create_index(name, &doc! {"key": {"a": 1}, "name": "a", "unique": true});
        world.in_region(0, "the topic is altered", |core| async move {
            let settings =
                vec![Setting { name: "retention.ms".into(), value: "-1".into(), ..<_>::default() }];
            core.change(Change::Alter(AlterTopic {
                name: "home".into(),
                settings,
                ..<_>::default()
            }))
            .await
        });
        world.create_index("app.quorum", &doc! {"key": {"a": 1}, "name": "a"});
        world.perform(&if is_planned {
            Step::Switchover { at: 1, topic: None, to: 1 }
        } else {
            Step::Crash(0)
        });
        world.await_home(name, 1);
        world.perform(&Step::Return);
        world.converge();
        [name, "app.quorum"].into_iter().for_each(|it| world.await_index(it));
        assert_eq!(world.map_in(2).streams["home"].definition.settings["retention.ms"], "-1");
    }
}

#[test]
fn region_that_is_added_needs_nothing_of_a_removed_home() {
    let world = World::replicated(&Plan { regions: 4, ..Plan::calm(1) });
    world.insert_in(0, "app.home", doc! {"_id": 1});
    world.command(1, &RegionCommand::Switchover { topic: None, to: "region-1".into() });
    world.command(1, &RegionCommand::Remove { name: "region-0".into(), force: false });
    world.insert_in(1, "app.home", doc! {"_id": 2});
    world.perform(&Step::Add { at: 1 });
    world.until("it is a region", || world.map_in(3).streams.contains_key("home"));
    world.command(1, &RegionCommand::Switchover { topic: None, to: "region-3".into() });
    assert_eq!(world.ids_in(3, "app.home", &doc! {}), [1, 2]);
    let core = world.workload.cores_of(0).remove(0);
    assert!(!core.catalog.borrow().topics().any(|it| it.name.starts_with("__region")));
}

#[test]
fn offset_of_a_deleted_topic_does_not_reach_its_successor() {
    let world = World::empty(&Plan::calm(1));
    let (topic, mode) = ("o-*".into(), Mode::Home);
    world.command(0, &RegionCommand::Replicate { topic, mode, policy: doc! {} });
    let change = |change: Change| {
        world.in_region(0, "the catalog changes", |core| {
            let change = change.clone();
            async move { core.change(change).await }
        })
    };
    let create =
        Change::Create(CreateTopic { name: "o-a".into(), if_not_exists: true, ..<_>::default() });
    change(create.clone());
    world.until("the regions are equal", || world.check_idle());
    world.perform(&Step::Crash(1));
    world.in_region(0, "the offset is committed", |core| async move {
        let offsets = vec![Position { topic: "o-a".into(), offset: 9, ..Position::default() }];
        core.commit_offsets(CommitOffsets { group: group_of(0), offsets, ..<_>::default() }).await
    });
    world.nodes.run_for(Duration::from_millis(500));
    change(Change::Delete(DeleteTopic { name: "o-a".into(), if_exists: true, ..<_>::default() }));
    change(create);
    world.perform(&Step::Return);
    world.until("the regions are equal", || world.check_idle());
    let found = world.in_region(1, "the group is read", |core| async move {
        core.fetch_offsets(FetchOffsets { group: group_of(0), partitions: Vec::new() }).await
    });
    assert_eq!(found.offsets, []);
}
