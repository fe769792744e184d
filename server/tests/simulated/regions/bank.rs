//! A bank and its ledger in three regions of three nodes, replicated as one database. The home is
//! killed, paused and cut off, and often its heir right afterwards.
//!
//! - Each snapshot in each region has the right sum, and each transfer whole or not at all.
//! - What a region has shown as a follower is never taken back.
//! - In the end each transfer has one event, and the projection equals a recomputation.
//! - In quorum mode no acknowledged transfer is missing. In home mode it is in the data, or whole
//!   in one conflict.
//! - The same holds for the transactions of Kafka producers, and their offsets agree with them.
//!
//! - [`clients`]: transfers and audits
//! - [`check`]: the final invariants

mod check;
mod clients;

use super::{
    documents::namespace,
    plan::{Plan, Step},
    workload::SimCore,
    world::World,
};
use crate::{
    Outcome, env, history::TOPIC, kafka_transactions, run_seeds, schedule::fault, wait::Wait,
};
use clients::{ACCOUNT_COUNT, ACCOUNTS, BALANCE, Books, LEDGER, SPENT, Teller};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::regions::Mode;
use millpond_node::meta::Change;
use millpond_projections::{Definition, Projections};
use millpond_regions::RegionCommand;
use millpond_router::Caller;
use millpond_runtime::{Nanos, sim::ScheduleRng};
use millpond_shard::{Statement, Write};
use millpond_wire::messages::{CreateTopic, Setting};
use std::{cell::RefCell, rc::Rc, sync::Mutex, time::Duration};

const DEFAULT_SEEDS: u64 = 4;
/// A run of this many seeds must hit all of [`REQUIRED_MARKS`].
const COVERING_SEEDS: u64 = 100;
/// Coverage marks. The default seeds must hit the first [`COMMON_MARKS`].
const REQUIRED_MARKS: &[&str] = &[
    "audits of followers",
    "failovers",
    "transfers",
    "transfers in conflicts",
    "failovers in quick succession",
    "producers' transactions in conflicts",
    "regions crashed",
    "regions cut off",
    "regions paused",
    "switchovers",
    "transactions committed",
];
const COMMON_MARKS: usize = 4;
/// The partitions of the Kafka producers' topic.
const PARTITIONS: i32 = 2;

/// For each kind of figure: its value in each failover of all runs, in milliseconds.
static FIGURES: Mutex<Vec<(&str, u64)>> = Mutex::new(Vec::new());

struct Bank {
    world: World,
    mode: Mode,
    books: Rc<RefCell<Books>>,
    /// What the Kafka producers have observed, if the run has any.
    producers: Option<Rc<RefCell<kafka_transactions::Ledger>>>,
    /// The faults that have hit the home: their times, the region, and whether it went on running.
    outages: Vec<(Nanos, u8, bool)>,
}

async fn create_topic(core: &SimCore, name: &str) -> Result<(), String> {
    // The records of the Kafka producers are old.
    let (setting, value) = ("message.timestamp.after.max.ms".into(), i64::MAX.to_string());
    let topic = CreateTopic {
        name: name.into(),
        partitions: PARTITIONS as u32,
        settings: vec![Setting { name: setting, value, ..Setting::default() }],
        if_not_exists: true,
        ..CreateTopic::default()
    };
    core.change(Change::Create(topic)).await.map(drop).map_err(|it| it.message)
}

/// Creates the accounts, the ledger and the projection. It can be repeated.
async fn open(core: SimCore) -> Result<(), String> {
    create_topic(&core, LEDGER).await?;
    let (caller, name) = (Caller::default(), namespace(ACCOUNTS));
    let (documents, key) = (core.documents(&caller), doc! {"_id": "hashed"});
    let account = |n| Statement::Insert(doc! {"_id": n, "balance": BALANCE, "list": []});
    let write = Write { statements: (0..ACCOUNT_COUNT).map(account).collect(), ..<_>::default() };
    let group =
        doc! {"$group": {"_id": "$from", "sum": {"$sum": "$amount"}, "list": {"$push": "$id"}}};
    let spec = doc! {"source": {"topic": LEDGER}, "pipeline": [group]};
    let (projections, definition) =
        (Projections::new(&core, &caller), Definition::parse("bank", &spec).unwrap());
    let opened = async {
        documents.namespaces().shard_collection(&name, &key, Some(2)).await?;
        documents.writes().write(&name, write, false).await?;
        projections.create_projection(&namespace(SPENT), &definition, |_| Ok(())).await
    };
    opened.await.map(drop).map_err(|error| error.to_string())
}

impl Bank {
    /// Opens the bank in region 0, before or after its database is replicated.
    fn open(plan: &Plan, mode: Mode, has_producers: bool) -> Self {
        let world = World::empty(plan);
        let replicate = |topic: &str| {
            let command =
                RegionCommand::Replicate { topic: topic.into(), mode, policy: Document::new() };
            world.command(0, &command);
        };
        if !plan.has_history {
            replicate("bank.*");
        }
        world.in_region(0, "the bank is open", open);
        replicate("bank");
        if has_producers {
            world.in_region(0, "the topic exists", async |core| create_topic(&core, TOPIC).await);
            replicate(TOPIC);
        }
        world.until("the projection is replicated", || world.map_in(0).streams.contains_key(SPENT));
        world.until("all regions have the accounts", || world.check_idle());
        let (books, producers) = (Rc::default(), has_producers.then(Rc::default));
        Self { world, mode, books, producers, outages: Vec::new() }
    }

    fn start_clients(&self) {
        for region in 0..3 {
            let teller = |client| Teller { client, books: Rc::clone(&self.books) };
            (0..2).for_each(|n| self.world.spawn(region, |it| teller(it).transfer_often(n)));
            self.world.spawn(region, |client| teller(client).audit_often());
            if let Some(ledger) = &self.producers {
                let servers = self.world.addresses_of(region);
                kafka_transactions::start_producers(
                    &self.world.nodes,
                    ledger,
                    PARTITIONS,
                    &servers,
                );
            }
        }
    }

    /// Returns the home, or the region that is becoming it, by the newest map.
    fn home(&self) -> u8 {
        let maps = (0..3).map(|region| self.world.map_in(region));
        maps.max_by_key(|map| map.version)
            .and_then(|map| Some(map.streams.get(ACCOUNTS)?.home))
            .unwrap_or(0)
    }

    fn wait(&self, least_ms: u64, more_ms: u64, rng: &mut ScheduleRng) {
        self.world.nodes.run_for(Duration::from_millis(least_ms + rng.below(more_ms)));
    }

    /// Kills, pauses or cuts off a region.
    fn hit(&mut self, region: u8, rng: &mut ScheduleRng) {
        let pause = Duration::from_millis(2_500 + rng.below(3_000));
        let steps = [
            Step::Crash(region),
            Step::Kill(region),
            Step::Isolate(region),
            Step::Pause(region, pause),
        ];
        let step = &steps[rng.below(4) as usize];
        if region == self.home() {
            self.outages.push((self.world.now(), region, matches!(step, Step::Isolate(_))));
        }
        self.world.perform(step);
    }

    fn inject_faults(&mut self, rng: &mut ScheduleRng) {
        self.wait(400, 800, rng);
        let other = 1 + rng.below(2) as u8;
        let node_fault = Step::Node(fault(&self.world.plan().nodes_of(0), 1, rng));
        match rng.below(8) {
            0 => self.world.perform(&Step::Switchover { at: other, topic: None, to: other }),
            1 => {
                self.world.perform(&Step::Delay(0, other, Duration::from_millis(rng.below(3_000))))
            }
            2 => self.world.perform(&Step::Cut(0, other)),
            3 | 4 if !matches!(node_fault, Step::Node(crate::schedule::Fault::JumpClock(..))) => {
                self.world.perform(&node_fault);
            }
            5 => self.world.perform(&Step::JumpClocks(0, rng.below(4_000) as i64 - 2_000)),
            _ => {}
        }
        self.wait(0, 600, rng);
        let first = self.home();
        self.hit(first, rng);
        self.wait(2_600, 2_000, rng);
        self.world.perform(&Step::Return);
        if rng.one_in(2) {
            let most_ms = rng.any(&[1, 300, 3_000]);
            self.wait(0, most_ms, rng);
            if self.home() != first {
                self.world.nodes.history.mark("failovers in quick succession");
            }
            self.hit(self.home(), rng);
            self.wait(2_600, 3_000, rng);
        }
    }

    /// Removes all faults, waits until a transfer commits, and stops the clients.
    fn heal(&self) {
        let (world, marks) = (&self.world, &self.world.nodes.history);
        world.perform(&Step::Return);
        let healed = world.now();
        world.until("a transfer commits", || {
            self.books
                .borrow()
                .acknowledged()
                .any(|(_, it)| it.sent > healed)
                .then_some(())
                .ok_or(world.unsettled())
        });
        marks.stopping.set(true);
        world.until("the clients have stopped", || marks.busy.get() == 0);
    }
}

fn run(seed: u64) -> Outcome {
    let mut rng = ScheduleRng::new(seed ^ 0x6261_6e6b);
    let plan = Plan {
        nodes: 3,
        has_history: rng.one_in(2),
        delay: Duration::from_millis(rng.any(&[40, 40, 5, 100])),
        pause: Duration::from_millis(300),
        ..Plan::calm(seed)
    };
    let mode = if seed.is_multiple_of(2) { Mode::Home } else { Mode::Quorum };
    let mut bank = Bank::open(&plan, mode, seed % 6 >= 4 || seed == 3);
    bank.start_clients();
    bank.inject_faults(&mut rng);
    bank.heal();
    bank.check();
    let nodes = &bank.world.nodes;
    (nodes.history.marks.borrow().clone(), nodes.sim.trace_hash())
}

#[test]
fn failovers_keep_transactions_whole() {
    let is_long = env("SEEDS").is_some_and(|seeds| seeds >= COVERING_SEEDS);
    let required = if is_long { REQUIRED_MARKS } else { &REQUIRED_MARKS[..COMMON_MARKS] };
    run_seeds(run, DEFAULT_SEEDS, required);
    let mut figures = FIGURES.lock().unwrap().clone();
    figures.sort_unstable();
    for all in figures.chunk_by(|one, other| one.0 == other.0) {
        let ((name, median), (_, worst)) = (all[all.len() / 2], all[all.len() - 1]);
        println!("{name}: median {median} ms, worst {worst} ms, of {}", all.len());
    }
}

#[test]
fn commit_waits_for_no_region_in_home_mode_and_for_one_round_trip_in_quorum_mode() {
    let round_trip = Duration::from_millis(200);
    for mode in [Mode::Home, Mode::Quorum] {
        let [near, far] = [Duration::ZERO, round_trip].map(|delay| {
            let bank = Bank::open(&Plan { nodes: 3, delay, ..Plan::calm(1) }, mode, false);
            for _ in 0..10 {
                bank.world.nodes.run_for(3 * round_trip);
                let books = Rc::clone(&bank.books);
                bank.world.finish(0, async |client| Teller { client, books }.transfer(0).await);
            }
            let books = bank.books.borrow();
            let mut times = Vec::from_iter(books.acknowledged().map(|(at, it)| at - it.sent));
            times.sort_unstable();
            assert_eq!(times.len(), 10);
            Duration::from_nanos(times[5])
        });
        println!("{mode}: {near:?} without distance, {far:?} at {round_trip:?}");
        let expected = near + round_trip * u32::from(mode == Mode::Quorum);
        // Without distance the faster of two regions makes the majority, which saves some syncs' time.
        assert!(far.abs_diff(expected) < round_trip / 8, "{mode}");
    }
}
