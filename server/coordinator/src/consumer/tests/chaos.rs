//! Randomized test of a KIP-848 group with crashes, stalls, departures, restarts, lost responses,
//! topic growth and coordinator failovers.
//!
//! The checks use what members consume, not the coordinator's state. Members behave like Kafka's
//! Java client:
//!
//! - One heartbeat is in flight at a time.
//! - Owned partitions are reported after every reconciliation, even if unchanged (the client's
//!   local epoch).
//! - Reconciliation takes time.
//! - A lost response is followed by a full heartbeat.

use super::*;
use crate::tests::TestRng;
use proptest::prelude::*;

const TICK_MS: u64 = 100;
const REBALANCE_MS: u64 = 20_000;

#[derive(Default)]
struct Client {
    member: String,
    instance: Option<String>,
    range: bool,
    epoch: i32,
    reads: BTreeSet<Slot>,
    /// The assignment being reconciled.
    to: Option<BTreeSet<Slot>>,
    /// Number of reconciliations completed. The next two fields count those reported and those
    /// covered by the heartbeat in flight.
    reconciled: u64,
    reported: u64,
    reporting: Option<u64>,
    /// Whether the next heartbeat is a full one, after a lost response or when joining.
    send_full: bool,
    /// The response in flight, with its delivery time.
    response: Option<(u64, Result<ConsumerHeartbeatResponse, Refused>)>,
    /// Time of the last accepted heartbeat.
    last_accepted_ms: u64,
    /// Start time of a revocation that is not acknowledged yet.
    behind_ms: Option<u64>,
    next_ms: u64,
    stuck_until_ms: u64,
}

impl Client {
    fn heartbeat(&self) -> ConsumerHeartbeat {
        let all = self.send_full || self.epoch == 0;
        ConsumerHeartbeat {
            instance: self.instance.clone(),
            epoch: self.epoch,
            rebalance_timeout_ms: all.then_some(REBALANCE_MS as u32),
            names: all.then(|| vec!["t".into(), "u".into()]),
            assignor: all.then(|| if self.range { "range" } else { "uniform" }.into()),
            owned: (all || self.reconciled != self.reported).then(|| self.reads.clone()),
            ..join(&self.member, &[])
        }
    }

    fn forget(&mut self) {
        (self.epoch, self.send_full, self.to, self.behind_ms) = (0, true, None, None);
        self.reads.clear();
    }

    /// Drops the response in flight. Reconciliation pauses until the next response.
    fn lost(&mut self) {
        (self.send_full, self.to, self.response) = (true, None, None);
    }
}

struct World {
    rng: TestRng,
    harness: Harness,
    clients: Vec<Client>,
    spawned: u64,
    /// A fault is injected in one of this many steps; 0 for never.
    fault_one_in: u64,
    grown: u32,
    /// The newest epoch of the group, while it has members.
    epoch: i32,
    range: bool,
}

impl World {
    fn is_fault_due(&mut self) -> bool {
        self.fault_one_in > 0 && self.rng.one_in(self.fault_one_in)
    }

    fn spawn(&mut self) {
        self.spawned += 1;
        let instance = self.rng.one_in(3).then(|| format!("static-{}", self.spawned));
        let member = format!("m{}", self.spawned);
        self.clients.push(Client {
            member,
            instance,
            range: self.range,
            send_full: true,
            ..Client::default()
        });
    }

    /// Injects a random fault.
    fn inject_fault(&mut self) {
        let n = self.rng.roll(self.clients.len() as u64) as usize;
        match self.rng.roll(7) {
            // The client crashes.
            0 if self.clients.len() > 1 => drop(self.clients.remove(n)),
            1 => {
                self.clients[n].stuck_until_ms = self.harness.now_ms + self.rng.roll(2 * SESSION_MS)
            }
            // The client leaves. A static member may rejoin.
            2 if self.clients.len() > 1 => {
                let mut gone = self.clients.remove(n);
                let back = gone.instance.is_some() && self.rng.one_in(2);
                let epoch = if back { STATIC_LEAVE } else { LEAVE };
                let left = self
                    .harness
                    .heartbeat(&ConsumerHeartbeat { epoch, owned: None, ..gone.heartbeat() })
                    .is_ok();
                if back && left {
                    self.spawned += 1;
                    gone.forget();
                    gone.response = None;
                    gone.member = format!("m{}", self.spawned);
                    self.clients.push(gone);
                }
            }
            // The coordinator fails over; responses in flight are lost.
            3 => {
                self.harness.fail_over();
                self.clients.iter_mut().filter(|c| c.response.is_some()).for_each(Client::lost);
            }
            4 if self.clients[n].response.is_some() => self.clients[n].lost(),
            5 => {
                self.grown = (self.grown + 1) % 4;
                let grown = self.grown;
                self.harness.set_topics(&[("t", 7, 12 + grown), ("u", 8, 3)]);
            }
            _ if self.clients.len() < 7 => self.spawn(),
            _ => {}
        }
    }

    fn act(&mut self, n: usize) {
        let now_ms = self.harness.now_ms;
        let client = &mut self.clients[n];
        if client.stuck_until_ms > now_ms {
            return;
        }
        match client.response.take() {
            Some((at_ms, response)) if at_ms > now_ms => client.response = Some((at_ms, response)),
            Some((_, Ok(reply))) => {
                assert!(
                    reply.epoch >= client.epoch,
                    "{} goes back from {} to {}",
                    client.member,
                    client.epoch,
                    reply.epoch
                );
                (client.epoch, client.send_full) = (reply.epoch, false);
                client.reported = client.reporting.take().unwrap_or(client.reported);
                client.next_ms = now_ms + u64::from(reply.heartbeat_ms);
                if let Some(assigned) = reply
                    .assigned
                    .filter(|assigned| assigned != client.to.as_ref().unwrap_or(&client.reads))
                {
                    client.to = Some(assigned);
                }
            }
            Some((_, Err(Refused::Unreleased { .. }))) => {}
            Some((_, Err(_))) => client.forget(),
            None => {}
        }
        if self.rng.one_in(3)
            && let Some(to) = self.clients[n].to.take()
        {
            let client = &mut self.clients[n];
            client.reconciled += 1;
            client.next_ms = now_ms;
            client.reads = to;
        }
        let client = &self.clients[n];
        if client.response.is_none() && client.next_ms <= now_ms {
            self.send_heartbeat(n);
        }
    }

    fn send_heartbeat(&mut self, n: usize) {
        let now_ms = self.harness.now_ms;
        let request = self.clients[n].heartbeat();
        let response = self.harness.heartbeat(&request);
        let late = self.rng.roll(if self.fault_one_in > 0 { 400 } else { 30 });
        let client = &mut self.clients[n];
        if let Ok(reply) = &response {
            client.last_accepted_ms = now_ms;
            let may_stay =
                reply.assigned.as_ref().is_none_or(|assigned| client.reads.is_subset(assigned));
            client.behind_ms = match client.behind_ms {
                _ if may_stay && request.owned.is_some() => None,
                before if may_stay => before,
                before => before.or(Some(now_ms)),
            };
        }
        client.reporting = request.owned.map(|_| client.reconciled);
        client.next_ms = now_ms + 1_000;
        client.response = Some((now_ms + late, response));
    }

    fn check_invariants(&mut self) {
        let now_ms = self.harness.now_ms;
        let mut readers: BTreeMap<Slot, &str> = BTreeMap::new();
        let group = self.harness.coordinator.described_consumer("g");
        let members: BTreeSet<&str> =
            group.iter().flat_map(|g| &g.members).map(|m| m.member.as_str()).collect();
        // A stalled client does not notice its removal. No member may be removed long before its
        // timeout.
        for client in &self.clients {
            if !members.contains(&*client.member) {
                let lingers =
                    client.behind_ms.is_some_and(|since_ms| now_ms >= since_ms + REBALANCE_MS);
                let ill = now_ms >= client.last_accepted_ms + REBALANCE_MS / 2
                    || client.reads.is_empty()
                    || lingers;
                assert!(ill, "{} is removed too early", client.member);
                continue;
            }
            for slot in &client.reads {
                let other = readers.insert(*slot, &client.member);
                assert_eq!(
                    other, None,
                    "{slot:?} is read by {}, too, at {now_ms} ms",
                    client.member
                );
            }
        }
        let epoch = group.as_ref().map_or(0, |group| group.epoch);
        assert!(
            epoch == 0 || epoch >= self.epoch,
            "the group goes back from {} to {epoch}",
            self.epoch
        );
        self.epoch = epoch;
    }

    fn step(&mut self) {
        // Check after each action, to observe a group that one action removes and the next
        // recreates.
        self.harness.wait(TICK_MS);
        self.check_invariants();
        if self.is_fault_due() {
            self.inject_fault();
            self.check_invariants();
        }
        for n in 0..self.clients.len() {
            if self.rng.roll(3) > 0 {
                self.act(n);
            }
            self.check_invariants();
        }
    }

    /// Runs without faults and checks that all partitions are consumed and balanced.
    fn converge(&mut self) {
        self.fault_one_in = 0;
        self.clients.iter_mut().for_each(|client| client.stuck_until_ms = 0);
        for _ in 0..(3 * SESSION_MS / TICK_MS) {
            self.step();
        }
        assert_eq!(self.harness.described().state, "stable");
        let read: usize = self.clients.iter().map(|c| c.reads.len()).sum();
        assert_eq!(read, (12 + self.grown + 3) as usize, "everything is read");
        let loads = self.clients.iter().map(|c| c.reads.len());
        if !self.range {
            assert!(
                loads.clone().max() <= loads.min().map(|least| least + 1),
                "the assignment is balanced"
            );
        }
    }
}

fn world(seed: u64, fault_one_in: u64, range: bool) -> World {
    let harness = Harness::new(&[("t", 7, 12), ("u", 8, 3)]);
    let mut world = World {
        rng: TestRng(seed | 1),
        harness,
        clients: Vec::new(),
        spawned: 0,
        fault_one_in,
        grown: 0,
        epoch: 0,
        range,
    };
    (0..3).for_each(|_| world.spawn());
    world
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn ownership_is_exclusive_and_eventually_complete(
        seed in any::<u64>(),
        bad in 5_u64..60,
        range in any::<bool>(),
    ) {
        walk(seed, bad, range);
    }
}

fn walk(seed: u64, fault_one_in: u64, range: bool) {
    let mut world = world(seed, fault_one_in, range);
    for _ in 0..1_500 {
        world.step();
    }
    world.converge();
}

/// All members are removed and another joins in the same step, which creates a new group with fresh
/// epochs.
#[test]
fn recreated_group_restarts_its_epochs() {
    walk(9_816_994_930_298_548_254, 10, false);
}

/// A member must revoke a partition that it has not acquired yet. It has nothing to do but still
/// acknowledges.
#[test]
fn partition_revoked_right_after_assignment_is_released() {
    walk(3_181_277_902_979_574_218, 56, true);
}

/// A stalled member sends a heartbeat before it has revoked its partitions.
#[test]
fn member_that_misses_revocation_deadline_is_removed() {
    walk(16_176_874_295_180_605_426, 17, true);
    walk(8_563_808_629_506_164_012, 29, true);
}

/// Adds or removes one member at a time. Partitions that stay are never revoked, and the number of
/// moves is minimal.
#[test]
fn unmoved_partitions_are_never_revoked() {
    let mut world = world(7, 0, false);
    world.converge();
    for round in 0..20 {
        let before: BTreeMap<Slot, String> = world
            .clients
            .iter()
            .flat_map(|c| c.reads.iter().map(|s| (*s, c.member.clone())))
            .collect();
        let lost = if round % 2 == 0 || world.clients.len() < 3 {
            world.spawn();
            0
        } else {
            let n = world.rng.roll(world.clients.len() as u64) as usize;
            world.clients.remove(n).reads.len()
        };
        let must = if lost > 0 { lost } else { 15 / world.clients.len() };
        let stays = |world: &World, revoked: &mut BTreeSet<Slot>| {
            for client in &world.clients {
                revoked.extend(
                    before
                        .iter()
                        .filter(|(slot, owner)| {
                            **owner == client.member && !client.reads.contains(slot)
                        })
                        .map(|(slot, _)| *slot),
                );
            }
        };
        let mut given_up = BTreeSet::new();
        for _ in 0..(3 * SESSION_MS / TICK_MS) {
            world.step();
            stays(&world, &mut given_up);
        }
        world.converge();
        let after: BTreeMap<Slot, String> = world
            .clients
            .iter()
            .flat_map(|c| c.reads.iter().map(|s| (*s, c.member.clone())))
            .collect();
        let moved: BTreeSet<Slot> = before
            .iter()
            .filter(|(slot, owner)| after[slot] != **owner)
            .map(|(slot, _)| *slot)
            .collect();
        assert_eq!(moved.len(), must, "round {round}");
        assert!(given_up.is_subset(&moved), "round {round}: {given_up:?} of which {moved:?} moved");
    }
}
