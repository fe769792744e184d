//! Membership churn with raw requests: 50 members share 200 partitions, and 100 times a member dies
//! and is replaced.
//!
//! Members record their partitions in a shared tracker. A partition with two owners is detected
//! immediately, and one without an owner at the end.

use crate::{
    harness::{
        Node,
        wait::{holds, until},
    },
    kafka::raw::Raw,
};
use bytes::Bytes;
use kafka_protocol::{
    messages::{
        ConsumerGroupHeartbeatRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
        JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest, TopicName,
        consumer_group_heartbeat_request::TopicPartitions,
        join_group_request::JoinGroupRequestProtocol, leave_group_request::MemberIdentity,
        sync_group_request::SyncGroupRequestAssignment,
    },
    protocol::StrBytes,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    thread::JoinHandle,
    time::{Duration, Instant},
};

const MEMBERS: usize = 50;
const DEATHS: usize = 100;
const BETWEEN_DEATHS: Duration = Duration::from_millis(120);

const MEMBER_ID_REQUIRED: i16 = 79;
const REBALANCE_IN_PROGRESS: i16 = 27;
/// Retriable errors: coordinator loading, unavailable or moved.
const RETRIABLE: [i16; 3] = [14, 15, 16];

#[derive(Default)]
struct Tracker {
    readers: BTreeMap<u32, usize>,
    /// Members that must stop, and whether each leaves the group gracefully.
    dead: BTreeMap<usize, bool>,
    /// Number of times a member acquired a partition.
    taken: usize,
    violations: Vec<String>,
}

/// State shared by all members.
#[derive(Clone)]
struct World {
    address: String,
    topic: &'static str,
    group: &'static str,
    partitions: u32,
    tracker: Arc<Mutex<Tracker>>,
}

/// One member, in a thread of its own.
struct Member {
    world: World,
    number: usize,
    raw: Raw,
    owned: BTreeSet<u32>,
}

impl World {
    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.tracker.lock().expect("no thread has panicked")
    }
}

impl Member {
    fn group(&self) -> GroupId {
        GroupId(StrBytes::from_static_str(self.world.group))
    }

    /// Returns `Some(graceful)` if the member must stop.
    fn stop_requested(&self) -> Option<bool> {
        self.world.tracker().dead.get(&self.number).copied()
    }

    fn sleep(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end && self.stop_requested().is_none() {
            std::thread::sleep(Duration::from_millis(20).min(time));
        }
    }

    fn report_violation(&self, what: String) {
        let mut tracker = self.world.tracker();
        if !tracker.dead.contains_key(&self.number) {
            tracker.violations.push(format!("member {}: {what}", self.number));
        }
    }

    /// Replaces the member's assignment. Returns whether any partition was revoked.
    fn set_assignment(&mut self, next: BTreeSet<u32>) -> bool {
        let mut tracker = self.world.tracker();
        if tracker.dead.contains_key(&self.number) {
            return false;
        }
        for p in self.owned.difference(&next) {
            tracker.readers.remove(p);
        }
        for p in next.difference(&self.owned) {
            tracker.taken += 1;
            if let Some(other) = tracker.readers.insert(*p, self.number) {
                tracker.violations.push(format!("{p} is read by {other} and {}", self.number));
            }
        }
        drop(tracker);
        let revoked = !self.owned.is_subset(&next);
        self.owned = next;
        revoked
    }

    /// Runs the member with the KIP-848 protocol.
    fn run_consumer_protocol(mut self, topic_id: [u8; 16]) {
        let text = StrBytes::from_string;
        let id = text(format!("member-{}", self.number));
        let heartbeat = |epoch| {
            ConsumerGroupHeartbeatRequest::default()
                .with_group_id(self.group())
                .with_member_id(id.clone())
                .with_member_epoch(epoch)
        };
        let (mut epoch, mut owned_changed, joins) = (0, true, heartbeat(0));
        let leaves = heartbeat(-1);
        loop {
            match self.stop_requested() {
                Some(true) => return drop(self.raw.call(1, &leaves)),
                Some(false) => return,
                None => {}
            }
            let owned = TopicPartitions::default()
                .with_topic_id(TryFrom::try_from(topic_id.to_vec()).expect("sixteen bytes"))
                .with_partitions(self.owned.iter().map(|p| *p as i32).collect());
            let owned = if self.owned.is_empty() { Vec::new() } else { vec![owned] };
            let heartbeat = joins
                .clone()
                .with_member_epoch(epoch)
                .with_topic_partitions(owned_changed.then_some(owned));
            let names = vec![TopicName(StrBytes::from_static_str(self.world.topic))];
            let heartbeat = if epoch > 0 {
                heartbeat
            } else {
                heartbeat.with_rebalance_timeout_ms(30_000).with_subscribed_topic_names(Some(names))
            };
            let Some(response) = self.raw.call(1, &heartbeat) else {
                return self.report_violation("the connection ended".into());
            };
            if RETRIABLE.contains(&response.error_code) {
                self.sleep(Duration::from_millis(50));
                continue;
            }
            if response.error_code != 0 {
                return self.report_violation(format!(
                    "refused with {}: {:?}",
                    response.error_code, response.error_message
                ));
            }
            (epoch, owned_changed) = (response.member_epoch, false);
            if let Some(assigned) = response.assignment {
                let next = assigned
                    .topic_partitions
                    .iter()
                    .flat_map(|t| t.partitions.iter().map(|p| *p as u32))
                    .collect();
                owned_changed = next != self.owned;
                self.set_assignment(next);
            }
            if !owned_changed {
                self.sleep(Duration::from_millis(response.heartbeat_interval_ms as u64));
            }
        }
    }

    /// Runs the member with the classic protocol and cooperative rebalancing: it keeps its
    /// partitions across generations.
    fn run_classic_protocol(mut self) {
        let mut id = StrBytes::default();
        let kind = StrBytes::from_static_str("consumer");
        while self.stop_requested().is_none() {
            let owned: Vec<u8> = self.owned.iter().map(|p| *p as u8).collect();
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(StrBytes::from_static_str("steady"))
                .with_metadata(owned.into());
            let join = JoinGroupRequest::default()
                .with_group_id(self.group())
                .with_member_id(id.clone())
                .with_protocol_type(kind.clone())
                .with_session_timeout_ms(5_000)
                .with_rebalance_timeout_ms(10_000)
                .with_protocols(vec![protocol]);
            let Some(joined) = self.raw.call(5, &join) else {
                return self.report_violation("the connection ended".into());
            };
            match joined.error_code {
                0 => {}
                MEMBER_ID_REQUIRED => id = joined.member_id.clone(),
                REBALANCE_IN_PROGRESS => {}
                code if RETRIABLE.contains(&code) => self.sleep(Duration::from_millis(50)),
                code => return self.report_violation(format!("JoinGroup failed: {code}")),
            }
            if joined.error_code != 0 {
                continue;
            }
            id = joined.member_id.clone();
            let generation = joined.generation_id;
            let sync = SyncGroupRequest::default()
                .with_group_id(self.group())
                .with_member_id(id.clone())
                .with_generation_id(generation)
                .with_assignments(assign(&joined, self.world.partitions));
            let Some(synced) = self.raw.call(3, &sync) else {
                return self.report_violation("the connection ended".into());
            };
            match synced.error_code {
                0 => {}
                REBALANCE_IN_PROGRESS => continue,
                code => return self.report_violation(format!("SyncGroup failed: {code}")),
            }
            if self.set_assignment(synced.assignment.iter().map(|p| u32::from(*p)).collect()) {
                // Rejoin, so that the revoked partitions can be reassigned.
                continue;
            }
            let heartbeat = HeartbeatRequest::default()
                .with_group_id(self.group())
                .with_member_id(id.clone())
                .with_generation_id(generation);
            while self.stop_requested().is_none() {
                self.sleep(Duration::from_millis(300));
                match self.raw.call(3, &heartbeat).map(|response| response.error_code) {
                    Some(0) => {}
                    Some(REBALANCE_IN_PROGRESS) => break,
                    other => return self.report_violation(format!("Heartbeat failed: {other:?}")),
                }
            }
        }
        if self.stop_requested() == Some(true) {
            let leave = LeaveGroupRequest::default().with_group_id(self.group());
            drop(
                self.raw.call(
                    4,
                    &leave.with_members(vec![MemberIdentity::default().with_member_id(id)]),
                ),
            );
        }
    }
}

/// Computes the leader's assignment. Each member keeps its partitions up to its share; the excess
/// stays unassigned until it is revoked.
fn assign(joined: &JoinGroupResponse, partitions: u32) -> Vec<SyncGroupRequestAssignment> {
    let count = joined.members.len();
    if count == 0 {
        return Vec::new();
    }
    let mut parts: Vec<Vec<u8>> = joined.members.iter().map(|m| m.metadata.to_vec()).collect();
    let owned: BTreeSet<u8> = parts.iter().flatten().copied().collect();
    let mut free = (0..partitions as u8).filter(|p| !owned.contains(p));
    let (each, mut more) = (partitions as usize / count, partitions as usize % count);
    let mut quota = vec![each; count];
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by_key(|n| std::cmp::Reverse(parts[*n].len()));
    for n in order {
        if more > 0 {
            (quota[n], more) = (each + 1, more - 1);
        }
        parts[n].truncate(quota[n]);
    }
    for (part, quota) in parts.iter_mut().zip(quota) {
        part.extend(free.by_ref().take(quota - part.len()));
    }
    let assignment = |(m, part): (
        &kafka_protocol::messages::join_group_response::JoinGroupResponseMember,
        Vec<u8>,
    )| {
        SyncGroupRequestAssignment::default()
            .with_member_id(m.member_id.clone())
            .with_assignment(Bytes::from(part))
    };
    joined.members.iter().zip(parts).map(assignment).collect()
}

/// Group protocol of the members.
#[derive(Clone, Copy)]
pub(crate) enum GroupProtocol {
    /// KIP-848, with the topic ID.
    Consumer([u8; 16]),
    Classic,
}

/// Runs the churn test on a topic and asserts exclusive, complete and sticky assignment.
pub(crate) fn run(node: &Node, topic: &'static str, partitions: u32, sort: GroupProtocol) {
    let tracker = Arc::default();
    let world = World { address: node.address(), topic, group: "crowd", partitions, tracker };
    let mut threads: Vec<JoinHandle<()>> = Vec::new();
    let begin = |threads: &mut Vec<JoinHandle<()>>| {
        let member = Member {
            world: world.clone(),
            number: threads.len(),
            raw: Raw::connect(&world.address),
            owned: BTreeSet::new(),
        };
        threads.push(std::thread::spawn(move || match sort {
            GroupProtocol::Consumer(topic_id) => member.run_consumer_protocol(topic_id),
            GroupProtocol::Classic => member.run_classic_protocol(),
        }));
    };
    let wait = |what: &str| {
        until(&format!("all members read all partitions {what}"), || {
            let tracker = world.tracker();
            assert!(tracker.violations.is_empty(), "{what}: {:?}", tracker.violations);
            let busy: BTreeSet<usize> = tracker.readers.values().copied().collect();
            let counts = (tracker.readers.len(), busy.len());
            holds(counts == (partitions as usize, MEMBERS), counts)
        });
    };
    (0..MEMBERS).for_each(|_| begin(&mut threads));
    wait("in the beginning");
    world.tracker().taken = 0;
    let mut rng = 0x9e37_79b9_7f4a_7c15_u64;
    for _ in 0..DEATHS {
        std::thread::sleep(BETWEEN_DEATHS);
        rng = rng.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        let mut tracker = world.tracker();
        let alive: Vec<usize> =
            (0..threads.len()).filter(|n| !tracker.dead.contains_key(n)).collect();
        let victim = alive[(rng >> 33) as usize % alive.len()];
        // Two out of three members die without leaving the group.
        tracker.dead.insert(victim, (rng >> 17).is_multiple_of(3));
        tracker.readers.retain(|_, reader| *reader != victim);
        drop(tracker);
        begin(&mut threads);
    }
    wait("in the end");
    let taken = world.tracker().taken;
    // Each death and each join moves one member's share. Eager rebalancing would move ten times as
    // many partitions.
    let part = partitions as usize / MEMBERS + 1;
    assert!(taken <= 4 * part * DEATHS, "{taken} partition moves");
    for n in 0..threads.len() {
        world.tracker().dead.entry(n).or_insert(true);
    }
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    assert_eq!(world.tracker().violations, Vec::<String>::new());
}
