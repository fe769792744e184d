//! Tests of the retention of unused offsets and groups, and of per-user limits.

use super::*;
use crate::coordinator::{
    classic::{Leaver, Speaker},
    consumer::Beat,
    records::{Key, Value},
};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// A coordinator, its log, and one time source for both clocks.
struct Seat {
    now_ms: u64,
    coordinator: Coordinator,
    log: Vec<Record>,
}

impl Seat {
    fn new() -> Self {
        let mut seat = Self { now_ms: 1_000 * DAY_MS, coordinator: Coordinator::new(), log: Vec::new() };
        seat.coordinator.set_topics(topics(&[("a", 4), ("b", 4)]));
        seat
    }

    /// Simulates a coordinator failover by replaying the log.
    fn moves(&mut self) {
        self.coordinator = read_back(&self.log);
        self.coordinator.set_topics(topics(&[("a", 4), ("b", 4)]));
    }

    /// Advances time in two steps, expiring members that send no heartbeats.
    fn wait(&mut self, ms: u64) {
        for ms in [ms - 1, 1] {
            self.now_ms += ms;
            self.look();
        }
    }

    /// Runs the maintenance that a node performs every second.
    fn look(&mut self) {
        self.coordinator.expire(self.now_ms);
        let expired = self.coordinator.expire_offsets(self.now_ms as i64);
        self.put(expired);
        self.coordinator.note_departures();
        keep(&mut self.coordinator, &mut self.log);
        self.coordinator.check();
    }

    fn put(&mut self, records: Vec<Record>) {
        put(&mut self.coordinator, &records);
        self.log.extend(records);
    }

    fn commit(&mut self, group: &str, (member, generation): (&str, i32), topic: &str, retention_ms: Option<i64>) {
        let speaker = Speaker { group: group.into(), member: member.into(), instance: None, generation };
        let position = Position { topic: topic.into(), offset: 5, ..Position::default() };
        let commit = self.coordinator.commit_from_kafka(times(self.now_ms), &speaker, vec![position], retention_ms);
        self.put(commit.expect("accepted").records);
    }

    fn beat(&mut self, epoch: i32) -> i32 {
        let beat = Beat {
            group: "g".into(),
            member: "m".into(),
            epoch,
            rebalance_timeout_ms: Some(1_000),
            names: Some(vec!["a".into()]),
            owned: (epoch == 0).then(BTreeSet::new),
            ..Beat::default()
        };
        let beaten = self.coordinator.beat_consumer(self.now_ms, beat, String::new()).expect("a member");
        keep(&mut self.coordinator, &mut self.log);
        beaten.epoch
    }

    /// The topics in which a group has committed offsets.
    fn kept(&self, group: &str) -> Vec<String> {
        self.coordinator.fetch_all_offsets(group).positions.into_iter().map(|position| position.topic).collect()
    }
}

const NOBODY: (&str, i32) = ("", -1);

#[test]
fn offsets_of_a_consumer_without_a_group_expire_after_their_commit() {
    let mut seat = Seat::new();
    seat.commit("g", NOBODY, "a", None);
    seat.wait(3 * DAY_MS);
    seat.commit("g", NOBODY, "b", None);
    seat.wait(4 * DAY_MS - 1);
    assert_eq!(seat.kept("g"), ["a", "b"]);
    seat.moves();
    seat.wait(1);
    assert_eq!(seat.kept("g"), ["b"]);
    seat.wait(3 * DAY_MS);
    assert!(seat.coordinator.list().groups.is_empty(), "the group is gone with its last offset");
    assert_eq!(seat.coordinator.bytes(), 0);
    seat.moves();
    assert!(seat.coordinator.list().groups.is_empty());
}

/// A topic without traffic has no commits either: its consumers must find their offsets all the same.
#[test]
fn offsets_do_not_expire_while_members_subscribe_to_their_topic() {
    let mut seat = Seat::new();
    let mut epoch = seat.beat(0);
    seat.commit("g", ("m", epoch), "a", None);
    seat.commit("g", ("m", epoch), "b", None);
    for _ in 0..10 * 24 * 60 * 2 {
        seat.now_ms += MINUTE_MS / 2;
        epoch = seat.beat(epoch);
        if seat.now_ms.is_multiple_of(10 * MINUTE_MS) {
            seat.look();
        }
    }
    assert_eq!(seat.kept("g"), ["a"], "no member subscribes to the other topic");
    // The last member leaves. Retention counts from here, also across a failover.
    seat.beat(-1);
    seat.look();
    seat.moves();
    seat.wait(7 * DAY_MS - 1);
    assert_eq!(seat.kept("g"), ["a"]);
    seat.wait(2);
    assert!(seat.kept("g").is_empty());
}

/// Native members are not persisted, so they count as present until the failover.
#[test]
fn a_group_of_native_members_is_in_use_until_its_coordinator_fails() {
    let mut seat = Seat::new();
    seat.commit("g", NOBODY, "a", None);
    let mut beat = GroupHeartbeat { group: "g".into(), member_id: "m".into(), topics: vec!["a".into()], ..GroupHeartbeat::default() };
    for _ in 0..20 * 24 * 60 * 2 {
        seat.now_ms += MINUTE_MS / 2;
        beat.member_epoch = seat.coordinator.heartbeat(seat.now_ms, "host", &beat).expect("a member").member_epoch;
        if seat.now_ms.is_multiple_of(10 * MINUTE_MS) {
            seat.look();
        }
    }
    seat.moves();
    seat.look();
    assert_eq!(seat.kept("g"), ["a"], "the member may still rejoin");
    seat.wait(7 * DAY_MS - 1);
    assert_eq!(seat.kept("g"), ["a"]);
    seat.wait(2);
    assert!(seat.kept("g").is_empty());
}

#[test]
fn client_retention_overrides_configured_retention() {
    let mut seat = Seat::new();
    seat.commit("short", NOBODY, "a", Some(MINUTE_MS as i64));
    seat.commit("long", NOBODY, "a", Some(30 * DAY_MS as i64));
    seat.commit("other", NOBODY, "a", None);
    seat.coordinator.set_retention(Retention { offsets_ms: 2 * MINUTE_MS as i64, ..Retention::default() });
    seat.wait(MINUTE_MS);
    assert_eq!([seat.kept("short").len(), seat.kept("other").len(), seat.kept("long").len()], [0, 1, 1]);
    seat.wait(MINUTE_MS);
    assert_eq!([seat.kept("other").len(), seat.kept("long").len()], [0, 1]);
    seat.wait(30 * DAY_MS);
    assert!(seat.kept("long").is_empty());
}

#[test]
fn offset_with_pending_transaction_does_not_expire() {
    let mut seat = Seat::new();
    seat.commit("g", NOBODY, "a", None);
    let speaker = Speaker { group: "g".into(), generation: -1, ..Speaker::default() };
    let position = Position { topic: "a".into(), offset: 9, ..Position::default() };
    let pending = seat.coordinator.commit_in_transaction(times(seat.now_ms), &speaker, vec![position], 7, 1).expect("accepted");
    seat.put(pending.records);
    seat.wait(8 * DAY_MS);
    assert_eq!(seat.kept("g"), ["a"]);
    let ended = seat.coordinator.end_in_group("g", 7, 1, false, 100);
    seat.put(ended);
    seat.wait(1);
    assert!(seat.kept("g").is_empty());
}

/// An offset without a commit time is stamped once, at the first scan.
#[test]
fn offsets_without_timestamp_expire_from_first_scan() {
    let mut seat = Seat::new();
    let key = Key { group: "g".into(), topic: "a".into(), partition: 0 };
    let value = Value { offset: 5, topic_id: 10, ..Value::default() };
    seat.put(vec![records::write(&key, Some(&value))]);
    seat.look();
    seat.wait(4 * DAY_MS);
    seat.moves();
    seat.wait(3 * DAY_MS - 1);
    assert_eq!(seat.kept("g"), ["a"]);
    seat.wait(1);
    assert!(seat.kept("g").is_empty());
}

/// A batch that is written at once fits into `__consumer_offsets`, however long the metadata of the offsets are.
#[test]
fn offsets_with_long_metadata_are_written_in_several_batches() {
    let mut seat = Seat::new();
    let offsets = |n| {
        let value = Value { offset: 5, topic_id: 10, metadata: "m".repeat(4_096), ..Value::default() };
        records::write(&Key { group: format!("g{n}"), topic: "a".into(), partition: 0 }, Some(&value))
    };
    seat.put((0..500).map(offsets).collect());
    let mut written = 0;
    while written < 500 {
        let some = seat.coordinator.expire_offsets(seat.now_ms as i64);
        let bytes: usize = some.iter().map(|record| record.key.len() + record.value.as_ref().map_or(0, |value| value.len())).sum();
        assert!(!some.is_empty() && bytes <= 1_000_000, "{} records of {bytes} bytes", some.len());
        written += some.len();
        seat.put(some);
    }
}

/// Only memory limits the number of unused groups, and they expire incrementally.
#[test]
fn unused_groups_do_not_keep_new_ones_from_committing() {
    const GROUPS: usize = 30_000;
    let mut seat = Seat::new();
    for n in 0..GROUPS {
        seat.commit(&format!("g{n}"), NOBODY, "a", None);
    }
    assert_eq!(seat.coordinator.list().groups.len(), GROUPS);
    seat.now_ms += 7 * DAY_MS;
    seat.commit("new", NOBODY, "a", None);
    for _ in 0..100 {
        seat.now_ms += 1_000;
        seat.look();
    }
    let left: Vec<String> = seat.coordinator.list().groups.into_iter().map(|group| group.group).collect();
    assert_eq!(left, ["new"]);
}

/// A group without members and offsets is remembered for ten minutes, so that former members get an error that makes them rejoin.
#[test]
fn former_members_get_unknown_member_until_group_expires() {
    use crate::coordinator::classic::Refused;
    let mut seat = Seat::new();
    let epoch = seat.beat(0);
    seat.look();
    seat.beat(-1);
    seat.look();
    let speaker = Speaker { group: "g".into(), member: "m".into(), instance: None, generation: epoch };
    let refused = |seat: &mut Seat| seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker, Vec::new(), None).map(drop);
    assert_eq!(refused(&mut seat), Err(Refused::UnknownMember { member: "m".into() }));
    seat.wait(10 * MINUTE_MS);
    assert_eq!(refused(&mut seat), Err(Refused::UnknownGroup { group: "g".into() }));
    assert_eq!(seat.coordinator.bytes(), 0);
}

/// Scripts delete the offsets of a group, and then the group.
#[test]
fn a_group_without_its_last_offset_can_be_deleted() {
    let mut seat = Seat::new();
    seat.commit("g", NOBODY, "a", None);
    let parts = [TopicPartitions { topic: "a".into(), partitions: vec![0] }];
    let (tombstones, stay) = seat.coordinator.delete_offsets("g", &parts).expect("it is known");
    assert_eq!((tombstones.len(), stay.len()), (1, 0));
    seat.put(tombstones);
    seat.look();
    assert_eq!(seat.coordinator.delete(&DeleteGroup { group: "g".into() }, 100).expect("it is there"), []);
    assert!(seat.coordinator.list().groups.is_empty());
}

#[test]
fn group_deletion_removes_pending_offsets() {
    let mut seat = Seat::new();
    let speaker = Speaker { group: "g".into(), generation: -1, ..Speaker::default() };
    let position = Position { topic: "a".into(), offset: 9, ..Position::default() };
    let pending = seat.coordinator.commit_in_transaction(times(seat.now_ms), &speaker, vec![position], 7, 1).expect("accepted");
    seat.put(pending.records);
    let delete = DeleteGroup { group: "g".into() };
    let tombstones = seat.coordinator.delete(&delete, 100).expect("it is there");
    assert_eq!(tombstones.len(), 1);
    seat.put(tombstones);
    assert!(seat.coordinator.end_in_group("g", 7, 1, true, 100).is_empty());
    assert!(matches!(seat.coordinator.delete(&delete, 100), Err(Refused::UnknownGroup { .. })));
    // An empty group that never had offsets also exists until it is deleted.
    seat.beat(0);
    assert!(matches!(seat.coordinator.delete(&delete, 100), Err(Refused::NotEmpty { .. })));
    seat.look();
    seat.beat(-1);
    assert_eq!(seat.coordinator.delete(&delete, 100), Ok(Vec::new()));
    assert!(matches!(seat.coordinator.delete(&delete, 100), Err(Refused::UnknownGroup { .. })));
}

/// Random joins, commits, departures and failovers. No offset expires early, and all expire eventually.
#[test]
fn offsets_expire_on_time_across_failovers() {
    const GROUPS: [&str; 4] = ["g0", "g1", "g2", "g3"];
    for seed in 0..60 {
        let mut dice = Dice((seed + 1_u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let mut seat = Seat::new();
        // The last time at which each group had a commit or a member, as seen by its clients.
        let mut used: BTreeMap<&str, u64> = BTreeMap::new();
        let mut members: BTreeMap<&str, i32> = BTreeMap::new();
        for _ in 0..400 {
            let group = GROUPS[dice.roll(4) as usize];
            match dice.roll(8) {
                0 | 1 if !members.contains_key(group) => {
                    seat.commit(group, NOBODY, "a", None);
                    used.insert(group, seat.now_ms);
                }
                2 => {
                    let epoch = members.get(group).copied().unwrap_or(0);
                    let beat = Beat {
                        group: group.into(),
                        member: "m".into(),
                        rebalance_timeout_ms: Some(1_000),
                        names: Some(vec!["a".into()]),
                        owned: Some(BTreeSet::new()),
                        ..Beat::default()
                    };
                    if epoch == 0 {
                        let beaten = seat.coordinator.beat_consumer(seat.now_ms, beat, String::new()).expect("joined");
                        members.insert(group, beaten.epoch);
                        keep(&mut seat.coordinator, &mut seat.log);
                    } else {
                        let left = seat.coordinator.leave_classic(seat.now_ms, group, &[Leaver { member: "m".into(), instance: None }]);
                        assert_eq!(left, Ok(vec![Ok(())]), "seed {seed}");
                        members.remove(group);
                        keep(&mut seat.coordinator, &mut seat.log);
                        if let Some(at) = used.get_mut(group) {
                            *at = seat.now_ms;
                        }
                    }
                }
                3 => seat.moves(),
                _ => {
                    // Members send heartbeats meanwhile.
                    seat.now_ms += dice.roll(DAY_MS);
                    for (group, epoch) in &members {
                        let beat = Beat { group: (*group).into(), member: "m".into(), epoch: *epoch, ..Beat::default() };
                        seat.coordinator.beat_consumer(seat.now_ms, beat, String::new()).expect("a member");
                        if let Some(at) = used.get_mut(group) {
                            *at = seat.now_ms;
                        }
                    }
                    seat.look();
                }
            }
            for (group, at) in &used {
                let is_kept = !seat.kept(group).is_empty();
                assert!(is_kept || seat.now_ms >= at + 7 * DAY_MS, "seed {seed}: {group} has lost its offsets too early");
            }
            used.retain(|group, _| !seat.coordinator.fetch_all_offsets(group).positions.is_empty());
        }
        for group in members.keys() {
            let who = [Leaver { member: "m".into(), instance: None }];
            assert_eq!(seat.coordinator.leave_classic(seat.now_ms, group, &who), Ok(vec![Ok(())]));
        }
        seat.look();
        seat.wait(7 * DAY_MS + 1);
        assert!(seat.coordinator.list().groups.is_empty(), "seed {seed}");
        seat.wait(10 * MINUTE_MS);
        seat.moves();
        assert_eq!(seat.coordinator.bytes(), 0, "seed {seed}: nothing of it is left in the log");
    }
}

/// One user cannot exhaust the coordinator's memory.
#[test]
fn a_user_takes_no_more_than_a_share_of_the_memory() {
    let mut seat = Seat::new();
    seat.coordinator.bound_bytes(1 << 20);
    let fill = |seat: &mut Seat, user: &str| {
        for n in 0..10_000 {
            let group = format!("{user}-{n}");
            if seat.coordinator.check_share(user, &group).is_err() {
                return n;
            }
            seat.commit(&group, NOBODY, "a", None);
        }
        panic!("{user} has filled all memory");
    };
    let (greedy, other) = (fill(&mut seat, "greedy"), fill(&mut seat, "other"));
    assert!(other > greedy / 4 && other > 100, "{greedy} and {other} groups");
    seat.coordinator.check_share("third", "t").expect("other users still have capacity");
    seat.coordinator.check_share("greedy", "greedy-0").expect("existing groups keep working");
}

/// One user cannot exhaust the limit on groups with members, however small they are.
#[test]
fn a_user_takes_no_more_than_a_share_of_the_groups() {
    let mut seat = Seat::new();
    let mut join = |user: &str, n: usize| {
        let group = format!("{user}-{n}");
        let names = Some(vec!["a".into()]);
        let beat = Beat { member: "m".into(), rebalance_timeout_ms: Some(1_000), names, owned: Some(BTreeSet::new()), ..Beat::default() };
        seat.coordinator.check_share(user, &group).is_ok()
            && seat.coordinator.beat_consumer(seat.now_ms, Beat { group, ..beat }, String::new()).is_ok()
    };
    let greedy = (0..10_000).take_while(|n| join("greedy", *n)).count();
    assert!((5_000..5_100).contains(&greedy), "{greedy} groups of one user");
    assert!((0..2_000).all(|n| join("other", n)), "other users still have capacity");
}
