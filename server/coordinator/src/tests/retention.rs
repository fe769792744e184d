//! Tests of the retention of unused offsets and groups, and of per-user limits.

use super::*;
use crate::{
    classic::{LeavingMember, MemberRef},
    consumer::ConsumerHeartbeat,
    records::{Key, Value},
};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// A coordinator, its log, and one time source for both clocks.
struct Harness {
    now_ms: u64,
    coordinator: Coordinator,
    log: Vec<Record>,
}

impl Harness {
    fn new() -> Self {
        let mut harness =
            Self { now_ms: 1_000 * DAY_MS, coordinator: Coordinator::new(), log: Vec::new() };
        harness.coordinator.set_topics(topics(&[("a", 4), ("b", 4)]));
        harness
    }

    /// Simulates a coordinator failover by replaying the log.
    fn fail_over(&mut self) {
        self.coordinator = replay(&self.log);
        self.coordinator.set_topics(topics(&[("a", 4), ("b", 4)]));
    }

    /// Advances time in two steps, expiring members that send no heartbeats.
    fn wait(&mut self, ms: u64) {
        for ms in [ms - 1, 1] {
            self.now_ms += ms;
            self.tick();
        }
    }

    /// Runs the maintenance that a node performs every second.
    fn tick(&mut self) {
        self.coordinator.expire(self.now_ms);
        let expired = self.coordinator.expire_offsets(self.now_ms as i64);
        self.put(expired);
        self.coordinator.note_departures();
        persist(&mut self.coordinator, &mut self.log);
        self.coordinator.check();
    }

    fn put(&mut self, records: Vec<Record>) {
        put(&mut self.coordinator, &records);
        self.log.extend(records);
    }

    fn commit(
        &mut self,
        group: &str,
        (member, generation): (&str, i32),
        topic: &str,
        retention_ms: Option<i64>,
    ) {
        let identity =
            MemberRef { group: group.into(), member: member.into(), instance: None, generation };
        let position = Position { topic: topic.into(), offset: 5, ..Position::default() };
        let commit = self.coordinator.commit_from_kafka(
            times(self.now_ms),
            &identity,
            vec![position],
            retention_ms,
        );
        self.put(commit.expect("accepted").records);
    }

    fn heartbeat(&mut self, epoch: i32) -> i32 {
        let request = ConsumerHeartbeat {
            group: "g".into(),
            member: "m".into(),
            epoch,
            rebalance_timeout_ms: Some(1_000),
            names: Some(vec!["a".into()]),
            owned: (epoch == 0).then(BTreeSet::new),
            ..ConsumerHeartbeat::default()
        };
        let response = self
            .coordinator
            .heartbeat_consumer(self.now_ms, request, String::new())
            .expect("a member");
        persist(&mut self.coordinator, &mut self.log);
        response.epoch
    }

    /// The topics in which a group has committed offsets.
    fn committed_topics(&self, group: &str) -> Vec<String> {
        self.coordinator
            .fetch_all_offsets(group)
            .offsets
            .into_iter()
            .map(|position| position.topic)
            .collect()
    }
}

const NON_MEMBER: (&str, i32) = ("", -1);

#[test]
fn offsets_of_a_consumer_without_a_group_expire_after_their_commit() {
    let mut harness = Harness::new();
    harness.commit("g", NON_MEMBER, "a", None);
    harness.wait(3 * DAY_MS);
    harness.commit("g", NON_MEMBER, "b", None);
    harness.wait(4 * DAY_MS - 1);
    assert_eq!(harness.committed_topics("g"), ["a", "b"]);
    harness.fail_over();
    harness.wait(1);
    assert_eq!(harness.committed_topics("g"), ["b"]);
    harness.wait(3 * DAY_MS);
    assert!(harness.coordinator.list().groups.is_empty(), "the group is gone with its last offset");
    assert_eq!(harness.coordinator.bytes(), 0);
    harness.fail_over();
    assert!(harness.coordinator.list().groups.is_empty());
}

/// Without it, a consumer would apply the records of the transaction again.
#[test]
fn offset_of_a_transaction_on_documents_is_stored_beyond_the_limit_and_does_not_expire() {
    let mut harness = Harness::new();
    harness.coordinator.bound_bytes(0);
    let offsets = vec![Position { topic: "a".into(), offset: 9, ..Position::default() }];
    let request = CommitOffsets { group: "g".into(), offsets, ..CommitOffsets::default() };
    let commit = harness.coordinator.advance(times(harness.now_ms).wall_ms, &request);
    harness.put(commit.records);
    assert_eq!(harness.committed_topics("g"), ["a"]);
    assert!(harness.coordinator.check_room("g", "a", 0).is_ok(), "it has an offset there");
    assert!(harness.coordinator.check_room("g", "b", 0).is_err());
    harness.wait(30 * DAY_MS);
    assert_eq!(harness.committed_topics("g"), ["a"]);
}

/// A topic without traffic has no commits either: its consumers must find their offsets all the
/// same.
#[test]
fn offsets_do_not_expire_while_members_subscribe_to_their_topic() {
    let mut harness = Harness::new();
    let mut epoch = harness.heartbeat(0);
    harness.commit("g", ("m", epoch), "a", None);
    harness.commit("g", ("m", epoch), "b", None);
    for _ in 0..10 * 24 * 60 * 2 {
        harness.now_ms += MINUTE_MS / 2;
        epoch = harness.heartbeat(epoch);
        if harness.now_ms.is_multiple_of(10 * MINUTE_MS) {
            harness.tick();
        }
    }
    assert_eq!(harness.committed_topics("g"), ["a"], "no member subscribes to the other topic");
    // The last member leaves. Retention counts from here, also across a failover.
    harness.heartbeat(-1);
    harness.tick();
    harness.fail_over();
    harness.wait(7 * DAY_MS - 1);
    assert_eq!(harness.committed_topics("g"), ["a"]);
    harness.wait(2);
    assert!(harness.committed_topics("g").is_empty());
}

/// Native members are not persisted, so they count as present until the failover.
#[test]
fn a_group_of_native_members_is_in_use_until_its_coordinator_fails() {
    let mut harness = Harness::new();
    harness.commit("g", NON_MEMBER, "a", None);
    let mut request = GroupHeartbeat {
        group: "g".into(),
        member_id: "m".into(),
        topics: vec!["a".into()],
        ..GroupHeartbeat::default()
    };
    for _ in 0..20 * 24 * 60 * 2 {
        harness.now_ms += MINUTE_MS / 2;
        request.member_epoch = harness
            .coordinator
            .heartbeat(harness.now_ms, "host", &request)
            .expect("a member")
            .member_epoch;
        if harness.now_ms.is_multiple_of(10 * MINUTE_MS) {
            harness.tick();
        }
    }
    harness.fail_over();
    harness.tick();
    assert_eq!(harness.committed_topics("g"), ["a"], "the member may still rejoin");
    harness.wait(7 * DAY_MS - 1);
    assert_eq!(harness.committed_topics("g"), ["a"]);
    harness.wait(2);
    assert!(harness.committed_topics("g").is_empty());
}

#[test]
fn client_retention_overrides_configured_retention() {
    let mut harness = Harness::new();
    harness.commit("short", NON_MEMBER, "a", Some(MINUTE_MS as i64));
    harness.commit("long", NON_MEMBER, "a", Some(30 * DAY_MS as i64));
    harness.commit("other", NON_MEMBER, "a", None);
    harness
        .coordinator
        .set_retention(Retention { offsets_ms: 2 * MINUTE_MS as i64, ..Retention::default() });
    harness.wait(MINUTE_MS);
    assert_eq!(
        [
            harness.committed_topics("short").len(),
            harness.committed_topics("other").len(),
            harness.committed_topics("long").len()
        ],
        [0, 1, 1]
    );
    harness.wait(MINUTE_MS);
    assert_eq!(
        [harness.committed_topics("other").len(), harness.committed_topics("long").len()],
        [0, 1]
    );
    harness.wait(30 * DAY_MS);
    assert!(harness.committed_topics("long").is_empty());
}

#[test]
fn offset_with_pending_transaction_does_not_expire() {
    let mut harness = Harness::new();
    harness.commit("g", NON_MEMBER, "a", None);
    let identity = MemberRef { group: "g".into(), generation: -1, ..MemberRef::default() };
    let position = Position { topic: "a".into(), offset: 9, ..Position::default() };
    let pending = harness
        .coordinator
        .commit_in_transaction(times(harness.now_ms), &identity, vec![position], 7, 1)
        .expect("accepted");
    harness.put(pending.records);
    harness.wait(8 * DAY_MS);
    assert_eq!(harness.committed_topics("g"), ["a"]);
    let ended = harness.coordinator.end_in_group("g", 7, 1, (false, 0), 100);
    harness.put(ended);
    harness.wait(1);
    assert!(harness.committed_topics("g").is_empty());
}

/// An offset without a commit time is stamped once, at the first scan.
#[test]
fn offsets_without_timestamp_expire_from_first_scan() {
    let mut harness = Harness::new();
    let key = Key { group: "g".into(), topic: "a".into(), partition: 0 };
    let value = Value { offset: 5, topic_id: 10, ..Value::default() };
    harness.put(vec![records::write(&key, Some(&value))]);
    harness.tick();
    harness.wait(4 * DAY_MS);
    harness.fail_over();
    harness.wait(3 * DAY_MS - 1);
    assert_eq!(harness.committed_topics("g"), ["a"]);
    harness.wait(1);
    assert!(harness.committed_topics("g").is_empty());
}

/// A batch that is written at once fits into `__consumer_offsets`, however long the metadata of the
/// offsets are.
#[test]
fn offsets_with_long_metadata_are_written_in_several_batches() {
    let mut harness = Harness::new();
    let offsets = |n| {
        let value =
            Value { offset: 5, topic_id: 10, metadata: "m".repeat(4_096), ..Value::default() };
        records::write(
            &Key { group: format!("g{n}"), topic: "a".into(), partition: 0 },
            Some(&value),
        )
    };
    harness.put((0..500).map(offsets).collect());
    let mut written = 0;
    while written < 500 {
        let some = harness.coordinator.expire_offsets(harness.now_ms as i64);
        let bytes: usize = some
            .iter()
            .map(|record| record.key.len() + record.value.as_ref().map_or(0, |value| value.len()))
            .sum();
        assert!(!some.is_empty() && bytes <= 1_000_000, "{} records of {bytes} bytes", some.len());
        written += some.len();
        harness.put(some);
    }
}

/// Only memory limits the number of unused groups, and they expire incrementally.
#[test]
fn unused_groups_do_not_keep_new_ones_from_committing() {
    const GROUPS: usize = 30_000;
    let mut harness = Harness::new();
    for n in 0..GROUPS {
        harness.commit(&format!("g{n}"), NON_MEMBER, "a", None);
    }
    assert_eq!(harness.coordinator.list().groups.len(), GROUPS);
    harness.now_ms += 7 * DAY_MS;
    harness.commit("new", NON_MEMBER, "a", None);
    for _ in 0..100 {
        harness.now_ms += 1_000;
        harness.tick();
    }
    let left: Vec<String> =
        harness.coordinator.list().groups.into_iter().map(|group| group.group).collect();
    assert_eq!(left, ["new"]);
}

/// A group without members and offsets is remembered for ten minutes, so that former members get an
/// error that makes them rejoin.
#[test]
fn former_members_get_unknown_member_until_group_expires() {
    use crate::classic::Refused;
    let mut harness = Harness::new();
    let epoch = harness.heartbeat(0);
    harness.tick();
    harness.heartbeat(-1);
    harness.tick();
    let identity =
        MemberRef { group: "g".into(), member: "m".into(), instance: None, generation: epoch };
    let refused = |harness: &mut Harness| {
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &identity, Vec::new(), None)
            .map(drop)
    };
    assert_eq!(refused(&mut harness), Err(Refused::UnknownMember { member: "m".into() }));
    harness.wait(10 * MINUTE_MS);
    assert_eq!(refused(&mut harness), Err(Refused::UnknownGroup { group: "g".into() }));
    assert_eq!(harness.coordinator.bytes(), 0);
}

/// Scripts delete the offsets of a group, and then the group.
#[test]
fn a_group_without_its_last_offset_can_be_deleted() {
    let mut harness = Harness::new();
    harness.commit("g", NON_MEMBER, "a", None);
    let parts = [TopicPartitions { topic: "a".into(), partitions: vec![0] }];
    let (tombstones, stay) = harness.coordinator.delete_offsets("g", &parts).expect("it is known");
    assert_eq!((tombstones.len(), stay.len()), (1, 0));
    harness.put(tombstones);
    harness.tick();
    assert_eq!(
        harness.coordinator.delete(&DeleteGroup { group: "g".into() }, 100).expect("it is there"),
        []
    );
    assert!(harness.coordinator.list().groups.is_empty());
}

#[test]
fn group_deletion_removes_pending_offsets() {
    let mut harness = Harness::new();
    let identity = MemberRef { group: "g".into(), generation: -1, ..MemberRef::default() };
    let position = Position { topic: "a".into(), offset: 9, ..Position::default() };
    let pending = harness
        .coordinator
        .commit_in_transaction(times(harness.now_ms), &identity, vec![position], 7, 1)
        .expect("accepted");
    harness.put(pending.records);
    let delete = DeleteGroup { group: "g".into() };
    let tombstones = harness.coordinator.delete(&delete, 100).expect("it is there");
    assert_eq!(tombstones.len(), 1);
    harness.put(tombstones);
    assert!(harness.coordinator.end_in_group("g", 7, 1, (true, 0), 100).is_empty());
    assert!(matches!(harness.coordinator.delete(&delete, 100), Err(Refused::UnknownGroup { .. })));
    // An empty group that never had offsets also exists until it is deleted.
    harness.heartbeat(0);
    assert!(matches!(harness.coordinator.delete(&delete, 100), Err(Refused::NotEmpty { .. })));
    harness.tick();
    harness.heartbeat(-1);
    assert_eq!(harness.coordinator.delete(&delete, 100), Ok(Vec::new()));
    assert!(matches!(harness.coordinator.delete(&delete, 100), Err(Refused::UnknownGroup { .. })));
}

/// Random joins, commits, departures and failovers. No offset expires early, and all expire
/// eventually.
#[test]
fn offsets_expire_on_time_across_failovers() {
    const GROUPS: [&str; 4] = ["g0", "g1", "g2", "g3"];
    for seed in 0..60 {
        let mut rng = TestRng((seed + 1_u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let mut harness = Harness::new();
        // The last time at which each group had a commit or a member, as seen by its clients.
        let mut used: BTreeMap<&str, u64> = BTreeMap::new();
        let mut members: BTreeMap<&str, i32> = BTreeMap::new();
        for _ in 0..400 {
            let group = GROUPS[rng.roll(4) as usize];
            match rng.roll(8) {
                0 | 1 if !members.contains_key(group) => {
                    harness.commit(group, NON_MEMBER, "a", None);
                    used.insert(group, harness.now_ms);
                }
                2 => {
                    let epoch = members.get(group).copied().unwrap_or(0);
                    let request = ConsumerHeartbeat {
                        group: group.into(),
                        member: "m".into(),
                        rebalance_timeout_ms: Some(1_000),
                        names: Some(vec!["a".into()]),
                        owned: Some(BTreeSet::new()),
                        ..ConsumerHeartbeat::default()
                    };
                    if epoch == 0 {
                        let response = harness
                            .coordinator
                            .heartbeat_consumer(harness.now_ms, request, String::new())
                            .expect("joined");
                        members.insert(group, response.epoch);
                        persist(&mut harness.coordinator, &mut harness.log);
                    } else {
                        let left = harness.coordinator.leave_classic(
                            harness.now_ms,
                            group,
                            &[LeavingMember { member: "m".into(), instance: None }],
                        );
                        assert_eq!(left, Ok(vec![Ok(())]), "seed {seed}");
                        members.remove(group);
                        persist(&mut harness.coordinator, &mut harness.log);
                        if let Some(at) = used.get_mut(group) {
                            *at = harness.now_ms;
                        }
                    }
                }
                3 => harness.fail_over(),
                _ => {
                    // Members send heartbeats meanwhile.
                    harness.now_ms += rng.roll(DAY_MS);
                    for (group, epoch) in &members {
                        let request = ConsumerHeartbeat {
                            group: (*group).into(),
                            member: "m".into(),
                            epoch: *epoch,
                            ..ConsumerHeartbeat::default()
                        };
                        harness
                            .coordinator
                            .heartbeat_consumer(harness.now_ms, request, String::new())
                            .expect("a member");
                        if let Some(at) = used.get_mut(group) {
                            *at = harness.now_ms;
                        }
                    }
                    harness.tick();
                }
            }
            for (group, at) in &used {
                let is_kept = !harness.committed_topics(group).is_empty();
                assert!(
                    is_kept || harness.now_ms >= at + 7 * DAY_MS,
                    "seed {seed}: {group} has lost its offsets too early"
                );
            }
            used.retain(|group, _| {
                !harness.coordinator.fetch_all_offsets(group).offsets.is_empty()
            });
        }
        for group in members.keys() {
            let leaving = [LeavingMember { member: "m".into(), instance: None }];
            assert_eq!(
                harness.coordinator.leave_classic(harness.now_ms, group, &leaving),
                Ok(vec![Ok(())])
            );
        }
        harness.tick();
        harness.wait(7 * DAY_MS + 1);
        assert!(harness.coordinator.list().groups.is_empty(), "seed {seed}");
        harness.wait(10 * MINUTE_MS);
        harness.fail_over();
        assert_eq!(harness.coordinator.bytes(), 0, "seed {seed}: nothing of it is left in the log");
    }
}

/// One user cannot exhaust the coordinator's memory.
#[test]
fn a_user_takes_no_more_than_a_share_of_the_memory() {
    let mut harness = Harness::new();
    harness.coordinator.bound_bytes(1 << 20);
    let fill = |harness: &mut Harness, user: &str| {
        for n in 0..10_000 {
            let group = format!("{user}-{n}");
            if harness.coordinator.check_share(user, &group).is_err() {
                return n;
            }
            harness.commit(&group, NON_MEMBER, "a", None);
        }
        panic!("{user} has filled all memory");
    };
    let (greedy, other) = (fill(&mut harness, "greedy"), fill(&mut harness, "other"));
    assert!(other > greedy / 4 && other > 100, "{greedy} and {other} groups");
    harness.coordinator.check_share("third", "t").expect("other users still have capacity");
    harness.coordinator.check_share("greedy", "greedy-0").expect("existing groups keep working");
}

/// One user cannot exhaust the limit on groups with members, however small they are.
#[test]
fn a_user_takes_no_more_than_a_share_of_the_groups() {
    let mut harness = Harness::new();
    let mut join = |user: &str, n: usize| {
        let group = format!("{user}-{n}");
        let names = Some(vec!["a".into()]);
        let request = ConsumerHeartbeat {
            member: "m".into(),
            rebalance_timeout_ms: Some(1_000),
            names,
            owned: Some(BTreeSet::new()),
            ..ConsumerHeartbeat::default()
        };
        harness.coordinator.check_share(user, &group).is_ok()
            && harness
                .coordinator
                .heartbeat_consumer(
                    harness.now_ms,
                    ConsumerHeartbeat { group, ..request },
                    String::new(),
                )
                .is_ok()
    };
    let greedy = (0..10_000).take_while(|n| join("greedy", *n)).count();
    assert!((5_000..5_100).contains(&greedy), "{greedy} groups of one user");
    assert!((0..2_000).all(|n| join("other", n)), "other users still have capacity");
}

/// Creates many small groups for one user, applies `grow` to each, and checks that memory is left.
fn assert_growth_is_limited(grow: impl Fn(&mut Harness, MemberRef)) {
    let mut harness = Harness::new();
    harness.coordinator.bound_bytes(1 << 20);
    let groups: Vec<String> = (0..200).map(|n| format!("g{n}")).collect();
    for group in &groups {
        harness.coordinator.check_share("greedy", group).expect("the groups are small");
        harness.commit(group, NON_MEMBER, "a", None);
    }
    for group in groups {
        grow(&mut harness, MemberRef { group, generation: -1, ..MemberRef::default() });
    }
    let bytes = harness.coordinator.bytes();
    assert!((500_000..600_000).contains(&bytes), "one user has {bytes} bytes");
    let written = harness.log.len();
    harness.commit("g199", NON_MEMBER, "a", None);
    assert_eq!(harness.log.len(), written + 1, "existing offsets can be overwritten");
    harness.coordinator.check_share("other", "h").expect("other users still have capacity");
    harness.commit("h", NON_MEMBER, "a", None);
    assert_eq!(harness.committed_topics("h"), ["a"]);
}

#[test]
fn share_limits_growth_by_offsets() {
    assert_growth_is_limited(|harness, identity| {
        let metadata = "m".repeat(METADATA_BYTES_MAX);
        let offsets = vec![Position { topic: "b".into(), metadata, ..Position::default() }];
        let commit = harness.coordinator.commit_from_kafka(times(1), &identity, offsets, None);
        harness.put(commit.expect("offsets fail individually").records);
    });
}

#[test]
fn share_limits_growth_by_pending_offsets() {
    assert_growth_is_limited(|harness, identity| {
        for producer in 0..20 {
            let offsets = vec![Position { topic: "a".into(), ..Position::default() }];
            let commit = harness.coordinator.commit_in_transaction(
                times(1),
                &identity,
                offsets,
                producer,
                1,
            );
            harness.put(commit.map(|commit| commit.records).unwrap_or_default());
        }
    });
}

#[test]
fn share_limits_growth_by_members() {
    assert_growth_is_limited(|harness, MemberRef { group, .. }| {
        let topics = (0..100).map(|n| n.to_string()).collect();
        let join = GroupHeartbeat { group, member_id: "m".into(), topics, ..Default::default() };
        let _may_fail = harness.coordinator.heartbeat(0, "host", &join);
    });
}
