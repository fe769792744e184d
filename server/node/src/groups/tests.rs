//! Tests of committed offsets, membership and transactions on a whole core.

use super::*;
use crate::{
    groups::maintenance::EXPIRE_EVERY,
    meta::Change,
    startup::tests::{NODE, core},
};
use millpond_log::ProducerView;
use millpond_runtime::{
    Offset, Rt, SchedulingClass,
    sim::{Sim, for_seeds},
};
use millpond_wire::messages::{CreateTopic, DeleteTopic, Position, TopicPartitions};

type Node = Rc<Core>;

async fn create(core: &Node) {
    let create = CreateTopic { name: "t".into(), partitions: 1, ..CreateTopic::default() };
    core.change(Change::Create(create)).await.expect("created");
}

async fn delete(core: &Node) {
    core.change(Change::Delete(DeleteTopic { name: "t".into(), ..DeleteTopic::default() }))
        .await
        .expect("deleted");
}

fn at(offset: u64) -> Vec<Position> {
    vec![Position {
        topic: "t".into(),
        partition: 0,
        offset,
        metadata: String::new(),
        leader_epoch: None,
    }]
}

fn commit(offset: u64) -> CommitOffsets {
    CommitOffsets {
        group: "g".into(),
        member_id: String::new(),
        member_epoch: 0,
        offsets: at(offset),
        sequence: 0,
        committer: 0,
    }
}

async fn committed(core: &Node) -> Option<u64> {
    let reply = core
        .fetch_offsets(FetchOffsets { group: "g".into(), partitions: Vec::new() })
        .await
        .expect("fetched");
    reply.offsets.first().map(|p| p.offset)
}

fn run<F: Future<Output = ()> + 'static>(seed: u64, test: impl FnOnce(Node) -> F + 'static) {
    let sim = Sim::new(seed);
    let done =
        sim.block_on(NODE, |rt| async move { test(core(rt).await.expect("a first start")).await });
    done.expect("the simulation completes");
}

/// An offset fetch must not return the previous offset while a newer commit is appended but not yet
/// synced.
#[test]
fn offset_fetch_waits_for_in_flight_commits() {
    for_seeds(20, |seed| {
        run(seed, |core| async move {
            create(&core).await;
            core.commit_offsets(commit(15)).await.expect("kept");
            let (here, log) =
                (Rc::clone(&core), core.log_dirs.logs().next().expect("one log directory").clone());
            let before = log.state(core.offsets(0).expect("here").group).expect("there").end_offset;
            core.rt.spawn("committer", SchedulingClass::Serve, async move {
                here.commit_offsets(commit(401)).await.expect("kept");
            });
            let group = core.offsets(0).expect("here").group;
            while log.state(group).expect("there").end_offset == before {
                core.rt.yield_now().await;
            }
            assert!(log.state(group).expect("there").high_watermark == before, "it is not synced");
            assert_eq!(committed(&core).await, Some(401));
        });
    });
}

/// Native group members are not persisted. After a restart a member rejoins and resumes from the
/// committed offset; a retried commit from its old membership must be fenced.
#[test]
fn native_membership_is_lost_on_restart() {
    for_seeds(20, |seed| {
        let sim = Sim::new(seed);
        let heartbeat = |epoch| GroupHeartbeat {
            group: "g".into(),
            member_id: "m".into(),
            member_epoch: epoch,
            topics: vec!["t".into()],
            ..GroupHeartbeat::default()
        };
        let member = |epoch, offset| CommitOffsets {
            member_id: "m".into(),
            member_epoch: epoch,
            ..commit(offset)
        };
        let before = sim.block_on(NODE, move |rt| async move {
            let core = core(rt).await.expect("a first start");
            create(&core).await;
            let epoch =
                core.heartbeat("host".into(), heartbeat(0)).await.expect("joined").member_epoch;
            core.commit_offsets(member(epoch, 15)).await.expect("kept");
            epoch
        });
        let before = before.expect("the simulation completes");
        sim.crash(NODE);
        sim.restart(NODE);
        let after = sim.block_on(NODE, move |rt| async move {
            let core = core(rt).await.expect("a second start");
            let unknown =
                core.heartbeat("host".into(), heartbeat(before)).await.expect_err("forgotten");
            assert_eq!(unknown.code(), Code::UnknownMember);
            let epoch = core
                .heartbeat("host".into(), heartbeat(0))
                .await
                .expect("joined again")
                .member_epoch;
            assert_eq!(committed(&core).await, Some(15));
            let late = core
                .commit_offsets(member(before, 401))
                .await
                .expect_err("the old member epoch is fenced");
            assert_eq!(late.code(), Code::FencedMember);
            core.commit_offsets(member(epoch, 16)).await.expect("kept");
            assert_eq!(committed(&core).await, Some(16));
        });
        after.expect("the simulation completes");
    });
}

/// Background tombstones for a deleted topic's offsets must not delete offsets committed for a new
/// topic of the same name.
#[test]
fn offset_of_recreated_topic_survives_tombstones() {
    for_seeds(20, |seed| {
        run(seed, |core| async move {
            create(&core).await;
            core.commit_offsets(commit(15)).await.expect("kept");
            delete(&core).await;
            create(&core).await;
            core.commit_offsets(commit(7)).await.expect("kept");
            assert_eq!(committed(&core).await, Some(7));
            core.rt.sleep(3 * EXPIRE_EVERY).await;
            assert_eq!(committed(&core).await, Some(7), "the offset is still committed");
        });
    });
}

fn batch(producer_id: i64, sequence: i32) -> bytes::BytesMut {
    let mut builder = millpond_batch::Builder::new(millpond_batch::Compression::None, 100);
    builder.set_transactional();
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(1_700_000_000_000, None, Some(b"value"), &headers);
    builder
        .build(Some(millpond_batch::Producer {
            id: producer_id,
            epoch: 0,
            base_sequence: sequence,
        }))
        .expect("built")
}

/// Appends a transactional batch that no coordinator knows about, which is the only way to create a
/// hanging transaction.
async fn append(core: &Node, producer_id: u64, sequence: i32) -> ProducerView {
    let here = core.partition(core.route("t").expect("known").partitions[0].group).expect("here");
    let batch = batch(producer_id as i64, sequence);
    let header = millpond_batch::Header::parse(&batch).expect("just built");
    here.append(batch, header, core.rt.wall_ms())
        .expect("it may")
        .wait_durable(&here.log)
        .await
        .expect("it is durable");
    here.producer(producer_id).expect("it serves").expect("known")
}

/// A hanging transaction can be aborted manually, unless its coordinator has it open or the
/// producer has advanced since it was inspected. Later transactions complete normally.
#[test]
fn only_hanging_transactions_can_be_force_aborted() {
    use millpond_coordinator::Part;
    use millpond_wire::messages::{JoinTransaction, TransactionRefusal as Refusal};
    for_seeds(20, |seed| {
        run(seed, |core| async move {
            create(&core).await;
            let part = Part { topic: "t".into(), partition: 0 };
            let group = core.route("t").expect("known").partitions[0].group;
            let here = core.partition(group).expect("here");
            let aborted = || here.log.aborted(group, Offset(0), Offset(100)).len();

            // A producer without a coordinator.
            let seen = append(&core, 900, 0).await;
            assert_eq!(core.abort_hanging(&part, 900, seen).await.expect("it serves"), Ok(()));
            let after = here.producer(900).expect("it serves").expect("known");
            assert_eq!((after.open, after.ended, aborted()), (None, 1, 1));
            assert_eq!(
                core.abort_hanging(&part, 900, seen).await.expect("it serves"),
                Err(Refusal::Concurrent),
                "the producer state has changed"
            );

            // A producer whose coordinator does not know about this partition.
            let (id, epoch) = core
                .init_transactions("a".into(), 60_000, None)
                .await
                .expect("it serves")
                .expect("begun");
            assert_eq!(epoch, 0);
            let seen = append(&core, id, 0).await;
            let later = append(&core, id, 1).await;
            assert_eq!(
                core.abort_hanging(&part, id, seen).await.expect("it serves"),
                Err(Refusal::Concurrent),
                "the producer has advanced"
            );
            assert_eq!(core.abort_hanging(&part, id, later).await.expect("it serves"), Ok(()));
            assert_eq!(aborted(), 2);

            // The next transaction is registered with the coordinator.
            let join = JoinTransaction {
                transactional_id: "a".into(),
                producer_id: id,
                partitions: vec![TopicPartitions { topic: "t".into(), partitions: vec![0] }],
                add: true,
                ..JoinTransaction::default()
            };
            assert_eq!(
                core.join_transaction(&join).await.expect("it serves").refusal,
                i32::from(Refusal::None)
            );
            let seen = append(&core, id, 2).await;
            assert_eq!(
                core.abort_hanging(&part, id, seen).await.expect("it serves"),
                Err(Refusal::State)
            );
            assert_eq!(
                core.end_transaction("a".into(), (id, 0), true, false).await.expect("it serves"),
                Ok((id, 0))
            );
            let after = here.producer(id).expect("it serves").expect("known");
            assert_eq!(
                (after.open, after.ended > seen.ended, aborted()),
                (None, true, 2),
                "it took effect"
            );
        });
    });
}

#[test]
fn a_large_group_is_deleted_whole() {
    run(1, |core| async move {
        let create = CreateTopic { name: "t".into(), partitions: 1_200, ..CreateTopic::default() };
        core.change(Change::Create(create)).await.expect("created");
        let all: Vec<Position> =
            (0..1_200).map(|partition| Position { partition, ..at(1).remove(0) }).collect();
        for some in all.chunks(1_000) {
            core.commit_offsets(CommitOffsets { offsets: some.to_vec(), ..commit(0) })
                .await
                .expect("kept");
        }
        let group = || DeleteGroup { group: "g".into() };
        core.delete_group(group()).await.expect("deleted");
        assert_eq!(committed(&core).await, None);
        let gone = core.delete_group(group()).await.expect_err("gone");
        assert_eq!(gone.code(), Code::UnknownGroup);
    });
}

/// KIP-848 member state is synced before it is returned: after a power cut the member keeps its
/// epoch, assignment and offsets.
#[test]
fn kip848_membership_survives_restart() {
    use millpond_coordinator::{classic::MemberRef, consumer::ConsumerHeartbeat};
    for_seeds(20, |seed| {
        let sim = Sim::new(seed);
        let join = || ConsumerHeartbeat {
            group: "g".into(),
            member: "m".into(),
            rebalance_timeout_ms: Some(1_000),
            names: Some(vec!["t".into()]),
            ..ConsumerHeartbeat::default()
        };
        let member = |generation| MemberRef {
            group: "g".into(),
            member: "m".into(),
            generation,
            ..MemberRef::default()
        };
        let before = sim.block_on(NODE, move |rt| async move {
            let core = core(rt).await.expect("a first start");
            create(&core).await;
            let joined = core.consumer_heartbeat(join()).await.expect("it serves").expect("joined");
            core.commit_group(member(joined.epoch), at(15), None)
                .await
                .expect("it serves")
                .expect("kept");
            joined
        });
        let before = before.expect("the simulation completes");
        assert_eq!(before.assigned.as_ref().map(std::collections::BTreeSet::len), Some(1));
        sim.crash(NODE);
        sim.restart(NODE);
        let after = sim.block_on(NODE, move |rt| async move {
            let core = core(rt).await.expect("a second start");
            let request = ConsumerHeartbeat {
                group: "g".into(),
                member: "m".into(),
                epoch: before.epoch,
                owned: before.assigned,
                ..ConsumerHeartbeat::default()
            };
            let response =
                core.consumer_heartbeat(request).await.expect("it serves").expect("it is known");
            assert_eq!(
                (response.epoch, response.assigned),
                (before.epoch, None),
                "nothing has changed"
            );
            core.commit_group(member(before.epoch), at(16), None)
                .await
                .expect("it serves")
                .expect("kept");
            let fetched = core
                .fetch_group(member(before.epoch))
                .await
                .expect("it serves")
                .expect("a member may fetch");
            assert_eq!(fetched.0.offsets.first().map(|p| p.offset), Some(16));
            assert!(core.fetch_group(member(before.epoch + 1)).await.expect("it serves").is_err());
            let leaves = ConsumerHeartbeat {
                group: "g".into(),
                member: "m".into(),
                epoch: -1,
                ..ConsumerHeartbeat::default()
            };
            core.consumer_heartbeat(leaves).await.expect("it serves").expect("it has left");
            assert_eq!(core.described_consumer("g".into()).await.expect("it serves"), None);
        });
        after.expect("the simulation completes");
    });
}

#[test]
fn group_can_be_deleted_as_soon_as_its_last_session_ends() {
    run(1, |core| async move {
        create(&core).await;
        core.commit_offsets(commit(7)).await.expect("committed");
        // The session ends halfway between two periodic checks.
        core.rt.sleep(millpond_runtime::rt::to_next(&core.rt, EXPIRE_EVERY)).await;
        let join = GroupHeartbeat {
            group: "g".into(),
            member_id: "m".into(),
            topics: vec!["t".into()],
            session_timeout_ms: 1_500,
            ..GroupHeartbeat::default()
        };
        core.heartbeat("host".into(), join).await.expect("joined");
        let request = || DeleteGroup { group: "g".into() };
        core.delete_group(request()).await.expect_err("the group has a member");
        core.rt.sleep(std::time::Duration::from_millis(1_510)).await;
        core.delete_group(request()).await.expect("the session has ended");
    });
}
