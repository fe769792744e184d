//! What a lost region and the distance between regions cost, in simulated time.

use super::{
    check::places_of,
    plan::{Content, Plan, SUBJECTS, Step, Subject},
    workload::{Client, Verdict},
    world::World,
};
use crate::simulated::nodes::CLIENTS;
use millpond_batch::{Builder, Compression};
use millpond_bson::{Value, doc};
use millpond_metadata::catalog::regions::Mode;
use millpond_runtime::Rt;
use millpond_shard::Statement;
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

    fn replicated(plan: &Plan) -> Self {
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
    let metrics = world.workload.cores_of(0).into_iter().flat_map(|it| it.region_metrics().regions);
    let received = metrics.map(|it| it.received_bytes as usize).sum::<usize>();
    let history = subjects.len() * HISTORY_WRITES * HISTORY_BYTES;
    println!("recovery point {point:?}, recovery time {time:?}");
    println!("missed {missed} bytes after a history of {history}, and received {received}");
    assert!(point <= Duration::from_millis(250) && time <= Duration::from_secs(5));
    // A collection's changes arrive from both other regions.
    assert!((missed..3 * missed).contains(&received) && received < history / 4);
    world.check();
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
