//! What a lost region and the distance between regions cost, in simulated time; and retries that
//! cross a move of the home.

use super::{
    check::places_of,
    documents::addition,
    plan::{Content, Plan, SUBJECTS, Step, Subject},
    workload::{Client, SimCore, Verdict},
    world::World,
};
use crate::{clients::batch, nodes::CLIENTS, wait::Wait};
use millpond_batch::{Builder, Compression, Producer};
use millpond_bson::{Value, doc};
use millpond_metadata::catalog::regions::{GAP_OFFSETS_MIN, Mode};
use millpond_regions::{RegionCommand, Regions};
use millpond_runtime::Rt;
use millpond_shard::{Action, Modify, Statement};
use millpond_wire::messages::{Code, Failure};
use std::time::Duration;

/// The bytes of one write of the history, and of the load. They do not compress.
const HISTORY_BYTES: usize = 32 << 10;
const LOAD_BYTES: usize = 256;
/// The writes of the history of each topic and collection.
const HISTORY_WRITES: usize = 16;

impl Client {
    /// Sends a new record or a new document once.
    async fn insert(&self, subject: Subject, bytes: usize) -> Verdict {
        let (id, mut write) = self.begin(subject, Vec::new());
        let filler = Vec::from_iter((0..bytes / 8).flat_map(|_| self.rt.rand().to_le_bytes()));
        write.verdict = if subject.content == Content::Records {
            let mut batch = Builder::new(Compression::None, bytes);
            let headers: [(&[u8], Option<&[u8]>); 0] = [];
            batch.append(self.rt.wall_ms(), Some(&id.to_le_bytes()), Some(&filler), &headers);
            write.keys.push(0);
            write.offset = self.send(subject.name, 0, batch.build(None).unwrap()).await.ok();
            write.offset.map_or(Verdict::Unknown, |_| self.acknowledged())
        } else {
            let filler = Value::binary(0, filler);
            let document = doc! {"_id": id as i32, "list": [id as i64], "filler": filler};
            write.keys.push(id as u32);
            self.write(subject, Statement::Insert(document), None).await
        };
        let verdict = write.verdict;
        self.record(id, write);
        verdict
    }
}

impl World {
    /// Returns the mean time of writes in region 0 that follow each other after a pause.
    fn latency(&self, subject: Subject, bytes: usize, count: usize) -> Duration {
        let client = self.client(0);
        let timed = self.nodes.sim.block_on(CLIENTS, move |rt| async move {
            let mut sum = 0;
            for _ in 0..count {
                rt.sleep(client.workload.plan.pause).await;
                let began = rt.mono();
                assert!(client.insert(subject, bytes).await > Verdict::Unknown, "{subject:?}");
                sum += rt.mono() - began;
            }
            sum / count as u64
        });
        Duration::from_nanos(timed.unwrap())
    }

    /// Returns the bytes that the running nodes of a region have received from the others.
    fn received_in(&self, region: u8) -> usize {
        let cores = self.workload.cores_of(region).into_iter();
        let metrics = cores.flat_map(|it| Regions::of(&it).metrics().regions);
        metrics.map(|it| it.received_bytes as usize).sum()
    }

    /// Runs a request of a client in a region until it has a result.
    pub(super) fn finish<T: 'static>(
        &self,
        region: u8,
        request: impl AsyncFnOnce(Client) -> T + 'static,
    ) -> T {
        let client = self.client(region);
        self.nodes.sim.block_on(CLIENTS, |_| request(client)).unwrap()
    }

    /// Repeats a record of an idempotent producer until it is acknowledged, and returns its offset.
    pub(super) fn send_in_sequence(
        &self,
        region: u8,
        topic: &'static str,
        base_sequence: i32,
    ) -> u64 {
        let producer = Some(Producer { id: 1 << 32, epoch: 0, base_sequence });
        let batch = move || batch(base_sequence as u64, producer);
        self.until("the record is acknowledged", || {
            self.finish(region, async move |client| client.send(topic, 0, batch()).await)
        })
    }

    /// Waits until the other regions know that `home` accepts the writes of a topic.
    pub(super) fn await_home(&self, topic: &str, home: u8) {
        self.until("the home has moved", || {
            let streams = (1..3).map(|region| self.map_in(region).streams[topic].clone());
            let mut homes = streams.map(|it| (it.home, it.moving_from));
            homes.find(|it| *it != (home, None)).map_or(Ok(()), Err)
        });
    }

    pub(super) fn switch_over(&self, topic: &'static str, to: u8) {
        self.perform(&Step::Switchover { at: 1, topic: Some(topic), to });
        self.await_home(topic, to);
    }

    pub(super) fn replicated(plan: &Plan) -> Self {
        let world = Self::start(plan);
        world.replicate();
        world.await_seeded();
        world
    }
}

#[test]
fn lost_home_is_replaced_in_seconds_and_returns_without_a_full_copy() {
    let world =
        World::replicated(&Plan { nodes: 3, pause: Duration::from_millis(60), ..Plan::calm(1) });
    let subjects = Vec::from_iter(SUBJECTS.into_iter().filter(|it| it.mode != Mode::Active));
    for subject in &subjects {
        world.latency(*subject, HISTORY_BYTES, HISTORY_WRITES);
    }
    for (region, subject) in subjects.iter().flat_map(|it| [(0, *it), (1, *it)]) {
        world.spawn(region, |client| async move {
            client.repeat(None, async || _ = client.insert(subject, LOAD_BYTES).await).await;
        });
    }
    world.nodes.run_for(Duration::from_secs(1));
    world.perform(&Step::Crash(0));
    let crashed = world.now();
    world.nodes.run_for(Duration::from_secs(6));
    world.nodes.history.stopping.set(true);
    world.nodes.run_for(Duration::from_millis(500));

    let (kept, writes) = (world.state_of(1).kept(), world.workload.history.borrow().writes.clone());
    let (mut point, mut missed, mut resumed) = (0, 0, vec![u64::MAX; subjects.len()]);
    for (id, write) in &writes {
        let Verdict::Acknowledged(at) = write.verdict else { continue };
        if !kept.contains_key(&places_of(*id, write)[0]) {
            point = point.max(crashed.saturating_sub(at));
        } else if write.sent > crashed {
            let number = subjects.iter().position(|it| *it == write.subject).unwrap();
            (missed, resumed[number]) = (missed + LOAD_BYTES, resumed[number].min(at - crashed));
        }
    }
    let [point, time] = [point, resumed.into_iter().max().unwrap()].map(Duration::from_nanos);

    world.perform(&Step::Return);
    world.converge();
    let received = world.received_in(0);
    let history = subjects.len() * HISTORY_WRITES * HISTORY_BYTES;
    println!("recovery point {point:?}, recovery time {time:?}");
    println!("missed {missed} bytes after a history of {history}, and received {received}");
    assert!(point <= Duration::from_millis(250) && time <= Duration::from_secs(5));
    assert!((missed..history / 4).contains(&received));
    world.check();
}

#[test]
fn change_is_sent_once_to_each_region() {
    let world = World::replicated(&Plan { pause: Duration::from_millis(20), ..Plan::calm(1) });
    let mut before = [0, 1, 2].map(|region| world.received_in(region));
    for subject in SUBJECTS {
        world.latency(subject, HISTORY_BYTES, HISTORY_WRITES);
        world.converge();
        let after = [0, 1, 2].map(|region| world.received_in(region));
        let copies =
            [0, 1, 2].map(|it| (after[it] - before[it]) / (HISTORY_BYTES * HISTORY_WRITES));
        assert_eq!(copies, [0, 1, 1], "{subject:?}");
        before = after;
    }
}

#[test]
fn only_quorum_writes_wait_for_another_region() {
    let round_trip = Duration::from_millis(200);
    let [near, far] = [Duration::ZERO, round_trip].map(|delay| {
        let world = World::replicated(&Plan { delay, pause: 2 * round_trip, ..Plan::calm(1) });
        SUBJECTS.map(|subject| world.latency(subject, LOAD_BYTES, 8))
    });
    for (subject, (near, far)) in SUBJECTS.iter().zip(near.into_iter().zip(far)) {
        println!("{}: {near:?} without distance, {far:?} at {round_trip:?}", subject.name);
        let expected = near + round_trip * u32::from(subject.mode == Mode::Quorum);
        assert!(far.abs_diff(expected) < round_trip / 40, "{subject:?}");
    }
}

#[test]
fn local_writes_do_not_wait_for_the_clock_of_another_region() {
    let world = World::replicated(&Plan { pause: Duration::from_millis(100), ..Plan::calm(1) });
    let subject = named("app.active");
    world.perform(&Step::JumpClocks(0, -2_000));
    world.spawn(1, |client| async move {
        client.repeat(None, async || _ = client.insert(subject, LOAD_BYTES).await).await;
    });
    // A cluster adopts a jump within ten seconds.
    world.nodes.run_for(Duration::from_secs(15));
    let latency = world.latency(subject, LOAD_BYTES, 8);
    assert!(latency < Duration::from_millis(20), "{latency:?}");
}

#[test]
fn next_home_recognises_a_retried_record() {
    for topic in ["home", "quorum"] {
        let world = World::replicated(&Plan::calm(1));
        let send = |sequence| world.send_in_sequence(2, topic, sequence);
        assert_eq!([send(0), send(1)], [0, 1]);
        world.switch_over(topic, 1);
        assert_eq!([send(1), send(2)], [1, 2]);
        world.switch_over(topic, 0);
        world.converge();
        world.perform(&Step::Crash(0));
        world.await_home(topic, 1);
        let retried = send(2);
        if topic == "quorum" {
            let early = batch(4, Some(Producer { id: 1 << 32, epoch: 0, base_sequence: 4 }));
            let core = world.workload.cores_of(1).remove(0);
            let refusal = world.finish(1, async move |client| {
                let produce = async move |core: SimCore| {
                    let mut outcome = core.produce(topic, 0, early, true, None).await;
                    outcome.wait().await;
                    outcome.into_result().map_err(|error| Failure::from(error).code())
                };
                client.call(core, produce).await.unwrap().err()
            });
            assert_eq!(refusal, Some(Code::OutOfOrderSequence));
        }
        let next = send(3);
        assert!(retried == 2 && next >= GAP_OFFSETS_MIN, "{retried}, {next}");
        assert_eq!([send(2), send(3), send(4)], [2, next, next + 1]);
    }
}

#[test]
fn copy_that_has_missed_deleted_batches_continues_the_sequence() {
    let world = World::replicated(&Plan::calm(1));
    assert_eq!(world.send_in_sequence(0, "home", 0), 0);
    world.converge();
    world.perform(&Step::Crash(1));
    assert_eq!(world.send_in_sequence(0, "home", 1), 1);
    world.in_region(0, "the records are deleted", |core| async move {
        let (topic, before) = ("home".into(), 2);
        let request = millpond_wire::messages::DeleteRecords { topic, before, ..<_>::default() };
        core.trim_here(&request).await
    });
    assert_eq!(world.send_in_sequence(0, "home", 2), 2);
    world.nodes.run_for(Duration::from_millis(500));
    world.perform(&Step::Return);
    world.in_region(
        1,
        "the region is back",
        |core| async move { Regions::of(&core).status().await },
    );
    world.nodes.run_for(Duration::from_secs(3));
    world.switch_over("home", 1);
    assert_eq!([2, 3].map(|sequence| world.send_in_sequence(1, "home", sequence)), [2, 3]);
}

#[test]
fn switchover_waits_for_a_lost_home_that_has_the_only_copy() {
    let world = World::start(&Plan { delay: Duration::from_millis(200), ..Plan::calm(1) });
    assert_eq!([0, 1].map(|sequence| world.send_in_sequence(0, "home", sequence)), [0, 1]);
    let (topic, policy) = ("home".into(), doc! {});
    world.command(0, &RegionCommand::Replicate { topic, mode: Mode::Home, policy });
    world.perform(&Step::Isolate(0));
    world.until("the home is lost", || {
        let map = world.map_in(1);
        (map.streams.contains_key("home") && !map.is_live(0)).then_some(()).ok_or(map.version)
    });
    world.perform(&Step::Switchover { at: 1, topic: Some("home"), to: 1 });
    world.nodes.run_for(Duration::from_secs(10));
    assert_eq!(world.map_in(1).streams["home"].home, 0);
    world.perform(&Step::Return);
    world.await_home("home", 1);
    assert_eq!([1, 2].map(|sequence| world.send_in_sequence(1, "home", sequence)), [1, 2]);
}

#[test]
fn switchover_holds_records_instead_of_refusing_them() {
    let world = World::replicated(&Plan::calm(1));
    world.perform(&Step::Switchover { at: 1, topic: None, to: 1 });
    let mut refused = 0;
    for _ in 0..30 {
        world.nodes.run_for(Duration::from_millis(100));
        let verdict = world.finish(2, async |client| client.insert(named("home"), 8).await);
        refused += u32::from(verdict <= Verdict::Unknown);
    }
    assert_eq!(world.map_in(2).streams["home"].home, 1);
    // A region learns of the beginning of a move a little later than the former home.
    assert!(refused <= 2, "{refused}");
}

#[test]
fn retry_after_a_failback_does_not_acknowledge_a_rejected_write() {
    let (world, subject) = (World::replicated(&Plan::calm(1)), named("app.quorum"));
    let attempt = || {
        world.finish(0, async move |client| {
            let retry_id = client.transaction_id(subject, 1);
            client.write(subject, addition(subject, 0, 1), retry_id).await
        })
    };
    world.perform(&Step::Isolate(0));
    assert_eq!(attempt(), Verdict::Unknown);
    world.await_home(subject.name, 1);
    world.perform(&Step::Return);
    assert!(world.converge().kept().is_empty());
    world.switch_over(subject.name, 0);
    world.converge();
    assert_eq!(attempt(), Verdict::Unknown);
}

pub(super) fn named(name: &str) -> Subject {
    SUBJECTS.into_iter().find(|it| it.name == name).unwrap()
}

#[test]
fn modes_change_under_load() {
    let world = World::start(&Plan { partitions: 2, busy: Some("app.home"), ..Plan::calm(1) });
    world.replicate_under_load();
    let subject = named("app.home");
    for mode in [Mode::Quorum, Mode::Active, Mode::Home, Mode::Active, Mode::Quorum, Mode::Home] {
        world.nodes.run_for(Duration::from_millis(700));
        world.command(
            1,
            &RegionCommand::Replicate { topic: subject.name.into(), mode, policy: doc! {} },
        );
        assert_eq!(world.map_in(1).streams[subject.name].mode, mode);
    }
    world.heal();
    let state = world.converge();
    let (kept, lost, history) = (state.kept(), state.lost(false), world.workload.history.borrow());
    let writes = history
        .writes
        .iter()
        .filter(|(_, it)| it.subject == subject && it.verdict > Verdict::Unknown);
    for place in writes.flat_map(|(id, write)| places_of(*id, write)) {
        let is_known = kept.contains_key(&place)
            || lost.contains(&place)
            || history.removed.contains_key(&place);
        assert!(is_known, "{place:?}");
    }
}

#[test]
fn lost_region_cancels_a_change_of_mode() {
    let (world, subject) = (World::replicated(&Plan::calm(1)), named("app.home"));
    world.perform(&Step::Delay(0, 2, Duration::from_secs(1)));
    world.finish(0, async move |client| client.insert(subject, 8).await);
    let command = RegionCommand::Replicate {
        topic: subject.name.into(),
        mode: Mode::Active,
        policy: doc! {},
    };
    world.begin_command(0, command, "modes changed");
    world.until("the change begins", || world.map_in(0).streams[subject.name].next_mode);
    world.perform(&Step::Crash(2));
    world.until("writes go on", || {
        world.finish(1, async move |it| it.insert(subject, 8).await) > Verdict::Unknown
    });
    assert_eq!(world.map_in(0).streams[subject.name].mode, Mode::Home);
}

#[test]
fn region_whose_shard_has_no_majority_fails_over() {
    let world = World::replicated(&Plan { nodes: 5, ..Plan::calm(1) });
    let core = world.workload.cores_of(0).remove(0);
    let nodes_of = |name| core.catalog.borrow().topic(name).unwrap().partitions[0].nodes();
    let replicas = nodes_of("app.home");
    // The ids of a cluster's nodes depend on the order in which they have joined.
    for (node, core) in world.nodes.cores.all().into_iter().filter(|(node, _)| node.0 < 10) {
        if replicas[1..].contains(&core.identity.node_id) {
            world.perform(&Step::Node(crate::schedule::Fault::Crash(node)));
        }
    }
    world.await_home("app.home", 1);
    world.write_in(1, "app.home", Statement::Insert(doc! {"_id": 1}));
    world.perform(&Step::Return);
    world.until("the region has caught up", || world.check_idle());
}

#[test]
fn region_that_the_journal_has_outgrown_copies_the_topics_again() {
    let world = World::replicated(&Plan { has_small_journal: true, ..Plan::calm(1) });
    let subjects = ["home", "app.home"].map(named);
    world.write_in(0, "app.home", Statement::Insert(doc! {"_id": -1}));
    world.converge();
    world.perform(&Step::Crash(2));
    world.write_in(0, "app.home", Modify::new(doc! {"_id": -1}, Action::Delete).into());
    world.until("the journal is dropped", || {
        subjects.iter().for_each(|it| _ = world.latency(*it, HISTORY_BYTES, 1));
        world.map_in(0).journals[&0].dropped.contains(&2)
    });
    subjects.iter().for_each(|it| _ = world.latency(*it, HISTORY_BYTES, 8));
    world.perform(&Step::Return);
    world.check();
    world.switch_over("app.home", 2);
}
