//! Randomized test of a classic group with crashes, stalls, departures, restarts, lost responses
//! and coordinator failovers.
//!
//! The checks use the members' view. A member consumes its assignment until it must rejoin or has
//! had no response for a session timeout. No partition has two consumers, and only a partition's
//! consumer commits its offset.

use super::*;
use crate::tests::{TestRng, times};
use proptest::prelude::*;
use std::collections::BTreeSet;

const PARTITIONS: u32 = 12;
const SESSION_MS: u64 = 10_000;

#[derive(Default)]
enum Activity {
    #[default]
    Idle,
    Joining(Receiver<Result<Joined, Refused>>),
    Syncing(Receiver<Result<Synced, Refused>>),
    Consuming,
}

#[derive(Default)]
struct Client {
    name: String,
    instance: Option<String>,
    member: String,
    generation: i32,
    activity: Activity,
    reads: BTreeSet<u32>,
    last_response_ms: u64,
    /// Time of the client's last action.
    acted_ms: u64,
    /// Until this time the client sends nothing but keeps consuming.
    stuck_until_ms: u64,
}

impl Client {
    fn forget(&mut self) {
        self.member.clear();
        self.reads.clear();
        self.activity = Activity::Idle;
    }

    fn identity(&self) -> MemberRef {
        MemberRef {
            group: "g".into(),
            member: self.member.clone(),
            instance: self.instance.clone(),
            generation: self.generation,
        }
    }

    fn joins(&self) -> Join {
        Join {
            member: self.member.clone(),
            instance: self.instance.clone(),
            requires_member_id: true,
            ..super::join(&self.name)
        }
    }

    fn refused(&mut self, refused: &Refused) {
        match refused {
            Refused::MemberIdRequired { member } => self.member.clone_from(member),
            Refused::UnknownMember { .. } | Refused::Fenced { .. } => self.forget(),
            _ => self.reads.clear(),
        }
        self.activity = Activity::Idle;
    }
}

struct World {
    rng: TestRng,
    harness: Harness,
    clients: Vec<Client>,
    spawned: u64,
    /// A fault is injected in one of this many steps; 0 for never.
    fault_one_in: u64,
    generations: BTreeSet<i32>,
}

impl World {
    fn is_fault_due(&mut self) -> bool {
        self.fault_one_in > 0 && self.rng.roll(self.fault_one_in) == 0
    }

    fn spawn(&mut self) -> Client {
        self.spawned += 1;
        let instance = (self.rng.roll(3) == 0).then(|| format!("static-{}", self.spawned));
        Client {
            name: format!("c{}", self.spawned),
            instance,
            last_response_ms: self.harness.now_ms,
            ..Client::default()
        }
    }

    /// Injects a random fault.
    fn inject_fault(&mut self) {
        let n = self.rng.roll(self.clients.len() as u64) as usize;
        match self.rng.roll(6) {
            // The client crashes. A static member restarts at once.
            0 => {
                let instance = self.clients[n].instance.clone();
                let mut next = self.spawn();
                if instance.is_some() {
                    next.instance = instance;
                }
                self.clients[n] = next;
            }
            1 => {
                self.clients[n].stuck_until_ms = self.harness.now_ms + self.rng.roll(3 * SESSION_MS)
            }
            2 => {
                let client = &mut self.clients[n];
                let who = [LeavingMember {
                    member: client.member.clone(),
                    instance: client.instance.clone(),
                }];
                client.forget();
                let _ = self.harness.coordinator.leave_classic(self.harness.now_ms, "g", &who);
            }
            // The coordinator fails over; pending requests get no response.
            3 => {
                self.harness.fail_over();
                for client in &mut self.clients {
                    if !matches!(client.activity, Activity::Consuming) {
                        client.activity = Activity::Idle;
                    }
                }
            }
            // A response is lost.
            4 if !matches!(self.clients[n].activity, Activity::Consuming) => {
                self.clients[n].activity = Activity::Idle
            }
            _ => {
                let more = self.spawn();
                if self.clients.len() < 6 {
                    self.clients.push(more);
                }
            }
        }
    }

    fn act(&mut self, n: usize) {
        let now_ms = self.harness.now_ms;
        let client = &mut self.clients[n];
        if client.stuck_until_ms > now_ms {
            return;
        }
        let acted_ms = std::mem::replace(&mut client.acted_ms, now_ms);
        let last_response_ms = if matches!(client.activity, Activity::Consuming) {
            client.last_response_ms
        } else {
            acted_ms
        };
        if now_ms >= last_response_ms + SESSION_MS {
            // The session may have expired and the partitions been reassigned, so ignore any
            // response.
            client.activity = Activity::Idle;
        }
        match std::mem::take(&mut client.activity) {
            Activity::Idle => {
                // The client revokes its partitions before it joins.
                client.reads.clear();
                let join = client.joins();
                match self.harness.join(&join) {
                    Ok(response) => self.clients[n].activity = Activity::Joining(response),
                    Err(refused) => self.clients[n].refused(&refused),
                }
            }
            Activity::Joining(mut response) => match response.try_recv() {
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) => {
                    client.activity = Activity::Joining(response)
                }
                Err(_) => {}
                Ok(Err(refused)) => client.refused(&refused),
                Ok(Ok(joined)) => self.joined(n, &joined),
            },
            Activity::Syncing(mut response) => match response.try_recv() {
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) => {
                    client.activity = Activity::Syncing(response)
                }
                Err(_) => {}
                Ok(Err(refused)) => client.refused(&refused),
                Ok(Ok(synced)) => {
                    client.reads = synced.assignment.iter().map(|p| u32::from(*p)).collect();
                    // The session was extended when the response was sent, which may be as early as
                    // the previous poll.
                    client.last_response_ms = acted_ms;
                    client.activity = Activity::Consuming;
                }
            },
            Activity::Consuming => {
                client.activity = Activity::Consuming;
                let identity = client.identity();
                match self.harness.coordinator.heartbeat_classic(now_ms, &identity) {
                    Ok(()) => self.clients[n].last_response_ms = now_ms,
                    Err(refused) => self.clients[n].refused(&refused),
                }
                self.commit(n, identity);
            }
        }
    }

    fn joined(&mut self, n: usize, joined: &Joined) {
        let client = &mut self.clients[n];
        self.generations.insert(joined.generation);
        (client.member, client.generation) = (joined.member.clone(), joined.generation);
        let mut parts: BTreeMap<String, Vec<u8>> = BTreeMap::new();
        if !joined.skip_assignment {
            for partition in (0..PARTITIONS).filter(|_| !joined.members.is_empty()) {
                let member = &joined.members[partition as usize % joined.members.len()].member;
                parts.entry(member.clone()).or_default().push(partition as u8);
            }
        }
        let assignments = parts.into_iter().map(|(member, part)| (member, part.into())).collect();
        let sync =
            Sync { identity: client.identity(), protocol_type: None, protocol: None, assignments };
        match self.harness.sync(&sync) {
            Ok(response) => self.clients[n].activity = Activity::Syncing(response),
            Err(refused) => self.clients[n].refused(&refused),
        }
    }

    /// Commits an offset, possibly after a long delay.
    fn commit(&mut self, n: usize, identity: MemberRef) {
        let Some(partition) = self.clients[n].reads.first().copied() else { return };
        let position = Position {
            topic: "t".into(),
            partition,
            offset: self.harness.now_ms,
            metadata: String::new(),
            leader_epoch: None,
        };
        if self
            .harness
            .coordinator
            .commit_from_kafka(times(self.harness.now_ms), &identity, vec![position], None)
            .is_ok()
        {
            let now_ms = self.harness.now_ms;
            let others = self
                .clients
                .iter()
                .enumerate()
                .filter(|(other, c)| *other != n && now_ms < c.last_response_ms + SESSION_MS);
            for (other, client) in others {
                assert!(
                    !client.reads.contains(&partition),
                    "{n} committed an offset of partition {partition}, which {other} consumes"
                );
            }
        }
    }

    fn step(&mut self) {
        self.harness.wait(100);
        if self.is_fault_due() {
            self.inject_fault();
        }
        for n in 0..self.clients.len() {
            if self.rng.roll(3) > 0 {
                self.act(n);
            }
        }
        let mut readers: BTreeMap<u32, usize> = BTreeMap::new();
        let now_ms = self.harness.now_ms;
        // A stalled client with an expired session still consumes. It only must not commit.
        for (n, client) in self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, c)| now_ms < c.last_response_ms + SESSION_MS)
        {
            for partition in &client.reads {
                assert_eq!(
                    readers.insert(*partition, n),
                    None,
                    "partition {partition} has two readers"
                );
            }
        }
    }
}

fn world(seed: u64, fault_one_in: u64) -> World {
    let mut world = World {
        rng: TestRng(seed | 1),
        harness: Harness::new(),
        clients: Vec::new(),
        spawned: 0,
        fault_one_in,
        generations: BTreeSet::new(),
    };
    for _ in 0..3 {
        let client = world.spawn();
        world.clients.push(client);
    }
    world
}

/// Runs with faults, then without, and checks that the group converges.
fn run(seed: u64, fault_one_in: u64) -> Result<(), TestCaseError> {
    let mut world = world(seed, fault_one_in);
    for _ in 0..1_500 {
        world.step();
    }
    world.fault_one_in = 0;
    for client in &mut world.clients {
        client.stuck_until_ms = 0;
    }
    for _ in 0..1_500 {
        world.step();
    }
    let all: BTreeSet<u32> = world.clients.iter().flat_map(|c| &c.reads).copied().collect();
    prop_assert_eq!(
        all,
        (0..PARTITIONS).collect::<BTreeSet<u32>>(),
        "after {:?}",
        world.generations
    );
    prop_assert!(
        world.clients.iter().all(|c| matches!(c.activity, Activity::Consuming)),
        "all clients are in the group"
    );
    prop_assert!(world.generations.len() > 1, "at least one rebalance happened");
    Ok(())
}

/// Regression test: a member polled a response 300 ms late and then stalled for a session timeout.
#[test]
fn session_starts_when_response_is_sent() {
    run(6_949_434_247_155_640_660, 24).expect("no partition has two consumers");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn ownership_is_exclusive_and_eventually_complete(seed in any::<u64>(), bad in 5_u64..60) {
        run(seed, bad)?;
    }
}
