//! Randomized test of a native group whose members join, leave, crash and rejoin while heartbeats
//! and responses are lost, duplicated and delayed.
//!
//! The checks use what members consume, not the coordinator's state. A member follows the protocol:
//! it obeys only the response to its latest heartbeat, and stops consuming after a session timeout
//! without a response.

use super::*;
use proptest::prelude::*;

const SESSION_MS: u64 = 10_000;
const TICK_MS: u64 = 100;

struct Client {
    id: String,
    alive: bool,
    epoch: i64,
    topics: Vec<String>,
    reading: BTreeSet<(String, u32)>,
    /// Revoked partitions whose records are still being processed.
    finishing: BTreeSet<(String, u32)>,
    last_response_ms: u64,
    next_ms: u64,
    /// Number of the heartbeat that awaits a response.
    waits_for: Option<u64>,
}

impl Client {
    fn forget(&mut self) {
        self.epoch = 0;
        self.reading.clear();
        self.finishing.clear();
        self.waits_for = None;
    }
}

struct Envelope {
    at_ms: u64,
    client: usize,
    number: u64,
    what: Result<GroupHeartbeat, Result<GroupHeartbeatReply, Code>>,
}

struct World {
    rng: TestRng,
    now: u64,
    coordinator: Coordinator,
    clients: Vec<Client>,
    in_flight: Vec<Envelope>,
    sent: u64,
    /// Share of messages that are lost, repeated or late: one in this many; 0 for none.
    fault_one_in: u64,
    /// Partitions that members stopped reading since this was last cleared.
    revoked: BTreeSet<(String, u32)>,
}

impl World {
    fn new(seed: u64, list: &[(&str, u32)]) -> Self {
        let mut coordinator = Coordinator::new();
        coordinator.set_topics(topics(list));
        Self {
            rng: TestRng(seed | 1),
            now: 0,
            coordinator,
            clients: Vec::new(),
            in_flight: Vec::new(),
            sent: 0,
            fault_one_in: 0,
            revoked: BTreeSet::new(),
        }
    }

    fn join(&mut self, topics: &[&str]) {
        let id = format!("m{}", self.clients.len());
        self.clients.push(Client {
            id,
            alive: true,
            epoch: 0,
            topics: topics.iter().map(|t| (*t).to_owned()).collect(),
            reading: BTreeSet::new(),
            finishing: BTreeSet::new(),
            last_response_ms: self.now,
            next_ms: self.now,
            waits_for: None,
        });
    }

    fn post(
        &mut self,
        client: usize,
        number: u64,
        what: Result<GroupHeartbeat, Result<GroupHeartbeatReply, Code>>,
    ) {
        let bad = self.fault_one_in > 0;
        let copies = if bad && self.rng.one_in(self.fault_one_in) { self.rng.roll(3) } else { 1 };
        for _ in 0..copies {
            let late = if bad && self.rng.one_in(self.fault_one_in) {
                self.rng.roll(2 * SESSION_MS)
            } else {
                self.rng.roll(30)
            };
            self.in_flight.push(Envelope {
                at_ms: self.now + late,
                client,
                number,
                what: what.clone(),
            });
        }
    }

    fn send(&mut self, i: usize, epoch: i64) {
        self.sent += 1;
        let number = self.sent;
        let c = &mut self.clients[i];
        c.waits_for = Some(number);
        let owned: BTreeSet<_> = c.reading.union(&c.finishing).cloned().collect();
        let heartbeat = GroupHeartbeat {
            group: "g".into(),
            member_id: c.id.clone(),
            member_epoch: epoch,
            topics: c.topics.clone(),
            owned: unflat(&owned),
            session_timeout_ms: SESSION_MS as u32,
            client_id: String::new(),
        };
        self.post(i, number, Ok(heartbeat));
    }

    fn leave(&mut self, i: usize) {
        self.clients[i].reading.clear();
        self.clients[i].finishing.clear();
        self.send(i, LEAVE);
        self.clients[i].alive = false;
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        for i in 0..self.clients.len() {
            self.step_client(i);
        }
        let mut due: Vec<Envelope> = Vec::new();
        for e in std::mem::take(&mut self.in_flight) {
            if e.at_ms <= self.now { due.push(e) } else { self.in_flight.push(e) }
        }
        due.sort_by_key(|e| (e.at_ms, e.number));
        for e in due {
            match e.what {
                Ok(heartbeat) => {
                    let reply = self
                        .coordinator
                        .heartbeat(self.now, "host", &heartbeat)
                        .map_err(|r| r.code());
                    self.post(e.client, e.number, Err(reply));
                }
                Err(reply) => self.receive(e.client, e.number, reply),
            }
            self.check_exclusive();
        }
        self.coordinator.expire(self.now);
        self.coordinator.check();
        self.check_exclusive();
    }

    /// Runs one step of a client: session timeout, revocations and heartbeats.
    fn step_client(&mut self, i: usize) {
        let now = self.now;
        let c = &mut self.clients[i];
        if !c.alive {
            return;
        }
        // Its session began before the coordinator's did, so it stops first.
        if c.epoch != 0 && now >= c.last_response_ms + SESSION_MS - TICK_MS {
            c.forget();
        }
        let mut at_once = false;
        if !c.finishing.is_empty() && (self.fault_one_in == 0 || self.rng.one_in(3)) {
            self.revoked.append(&mut c.finishing);
            at_once = true;
        }
        let retry = c.waits_for.is_some() && now >= c.next_ms + 1_000;
        if (c.waits_for.is_none() && (at_once || now >= c.next_ms)) || retry {
            c.next_ms = now;
            let epoch = c.epoch;
            self.send(i, epoch);
        }
    }

    fn receive(&mut self, i: usize, number: u64, reply: Result<GroupHeartbeatReply, Code>) {
        let c = &mut self.clients[i];
        if !c.alive || c.waits_for != Some(number) {
            return;
        }
        c.waits_for = None;
        match reply {
            Ok(reply) => {
                c.last_response_ms = self.now;
                c.next_ms = self.now + u64::from(reply.heartbeat_ms);
                c.epoch = reply.member_epoch;
                let assigned = flat(&reply.assigned);
                let gone: Vec<_> = c.reading.difference(&assigned).cloned().collect();
                c.finishing.extend(gone);
                c.finishing.retain(|p| !assigned.contains(p));
                if !c.finishing.is_empty() {
                    c.next_ms = self.now;
                }
                c.reading = assigned;
            }
            Err(Code::UnknownMember | Code::FencedMember) => {
                c.forget();
                c.next_ms = self.now;
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Checks that no partition has two consumers.
    fn check_exclusive(&self) {
        let mut readers = BTreeMap::new();
        for c in &self.clients {
            for part in c.reading.iter().chain(&c.finishing) {
                if let Some(other) = readers.insert(part, &c.id) {
                    panic!("{part:?} is read by {other} and {} at {} ms", c.id, self.now);
                }
            }
        }
    }

    /// Runs on a good network until nothing changes any more.
    fn converge(&mut self) {
        self.fault_one_in = 0;
        for _ in 0..(4 * SESSION_MS / TICK_MS) {
            self.tick();
        }
        let alive: Vec<&Client> = self.clients.iter().filter(|c| c.alive).collect();
        let state =
            self.coordinator.list().groups.first().map_or("none".into(), |g| g.state.clone());
        assert_eq!(state, if alive.is_empty() { "none" } else { "stable" });
    }

    fn owners(&self) -> BTreeMap<(String, u32), String> {
        self.clients
            .iter()
            .flat_map(|c| c.reading.iter().map(|p| (p.clone(), c.id.clone())))
            .collect()
    }

    fn loads(&self) -> Vec<usize> {
        self.clients.iter().filter(|c| c.alive).map(|c| c.reading.len()).collect()
    }
}

const TOPICS: &[(&str, u32)] = &[("a", 120), ("b", 50), ("c", 29), ("d", 1)];
const ALL: &[&str] = &["a", "b", "c", "d"];

fn pick(world: &mut World) -> Option<usize> {
    let alive: Vec<usize> = (0..world.clients.len()).filter(|i| world.clients[*i].alive).collect();
    if alive.is_empty() {
        return None;
    }
    Some(alive[world.rng.roll(alive.len() as u64) as usize])
}

/// Makes hundreds of changes on a faulty network, then checks that the group converges to a
/// complete, balanced assignment.
fn chaos(seed: u64, mixed: bool) {
    let mut world = World::new(seed, TOPICS);
    for _ in 0..30 {
        world.join(ALL);
    }
    world.fault_one_in = 4;
    for _ in 0..300 {
        match world.rng.roll(10) {
            0..=2 if world.loads().len() < 50 => {
                let wants = if mixed { &ALL[world.rng.roll(4) as usize..] } else { ALL };
                world.join(wants);
            }
            3 if world.loads().len() > 1 => {
                if let Some(i) = pick(&mut world) {
                    world.leave(i);
                }
            }
            4 if world.loads().len() > 1 => {
                if let Some(i) = pick(&mut world) {
                    // SIGKILL: the client stops consuming without notifying the coordinator.
                    world.clients[i].alive = false;
                    world.clients[i].forget();
                }
            }
            5 => {
                let grown = 50 + world.rng.roll(2) as u32;
                let list = [("a", 120), ("b", grown), ("c", 29), ("d", 1)];
                world.coordinator.set_topics(topics(&list[..3 + world.rng.roll(2) as usize]));
            }
            _ => {}
        }
        for _ in 0..world.rng.roll(20) {
            world.tick();
        }
    }
    world.coordinator.set_topics(topics(TOPICS));
    world.converge();
    let loads = world.loads();
    if !mixed {
        assert_eq!(world.owners().len(), 200, "every partition is read");
        let (min, max) = (loads.iter().min(), loads.iter().max());
        assert!(max.zip(min).is_some_and(|(max, min)| max - min <= 1), "{loads:?}");
    }
}

#[test]
fn fifty_members_under_a_bad_network() {
    for seed in 1..=3u64 {
        chaos(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15), seed % 3 == 0);
    }
}

#[test]
fn single_membership_change_moves_minimal_partitions() {
    let mut world = World::new(7, TOPICS);
    for _ in 0..20 {
        world.join(ALL);
    }
    world.converge();
    for round in 0..30 {
        let before = world.owners();
        world.revoked.clear();
        let had = world.loads();
        let victim = pick(&mut world).filter(|_| world.loads().len() > 2);
        let lost = match (round % 3, victim) {
            (1, Some(i)) => {
                let lost = world.clients[i].reading.len();
                world.leave(i);
                lost
            }
            (2, Some(i)) => {
                let lost = world.clients[i].reading.len();
                world.clients[i].alive = false;
                world.clients[i].forget();
                lost
            }
            _ => {
                world.join(ALL);
                0
            }
        };
        world.converge();
        let after = world.owners();
        assert_eq!(after.len(), 200);
        let moved = before.iter().filter(|(p, owner)| after[*p] != **owner).count();
        let must = if lost > 0 { lost } else { 200 / (had.len() + 1) };
        assert_eq!(moved, must, "round {round}");
        for part in &world.revoked {
            assert_ne!(before[part], after[part], "{part:?} was revoked although it did not move");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]
    #[test]
    fn any_seed(seed in 1..u64::MAX, mixed in any::<bool>()) {
        chaos(seed, mixed);
    }
}
