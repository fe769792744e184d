use super::*;
use crate::coordinator::tests::times;

/// Forms a stable group and returns its members, leader first.
fn stable(seat: &mut Seat, clients: &[&str]) -> Vec<Joined> {
    stable_of(seat, clients.iter().map(|client| join(client)).collect())
}

fn stable_of(seat: &mut Seat, joins: Vec<Join>) -> Vec<Joined> {
    let waiting: Vec<_> = joins.iter().map(|join| later(seat.join(join))).collect();
    seat.wait(FIRST_WAIT_MS);
    seat.wait(FIRST_WAIT_MS);
    let mut joined: Vec<Joined> = waiting.into_iter().map(|answer| then(answer).expect("joined")).collect();
    joined.sort_by_key(|one| one.leader != one.member);
    share_out(seat, &joined);
    joined
}

/// Completes SyncGroup, with each member's id as its assignment.
fn share_out(seat: &mut Seat, joined: &[Joined]) {
    let others: Vec<_> = joined[1..].iter().map(|one| later(seat.sync(&sync(one, &[])))).collect();
    let parts: Vec<String> = joined[0].members.iter().map(|m| m.member.clone()).collect();
    assert_eq!(now(seat.sync(&sync(&joined[0], &parts))).expect("synced").assignment, joined[0].member);
    for (answer, one) in others.into_iter().zip(&joined[1..]) {
        assert_eq!(then(answer).expect("synced").assignment, one.member);
    }
}

fn sync(joined: &Joined, parts: &[String]) -> Sync {
    let assignments = parts.iter().map(|id| (id.clone(), Bytes::from(id.clone()))).collect();
    Sync { speaker: speaker(joined), protocol_type: Some("consumer".into()), protocol: Some(joined.protocol.clone()), assignments }
}

fn again(joined: &Joined, client: &str) -> Join {
    Join { member: joined.member.clone(), ..join(client) }
}

fn by_name(client: &str, name: &str) -> Join {
    Join { instance: Some(name.into()), ..join(client) }
}

fn at(topic: &str, partition: u32, offset: u64) -> Vec<Position> {
    vec![Position { topic: topic.into(), partition, offset, metadata: String::new(), leader_epoch: None }]
}

#[test]
fn first_generation_waits_for_initial_delay() {
    let mut seat = Seat::new();
    let a = later(seat.join(&join("a")));
    seat.wait(FIRST_WAIT_MS - 1);
    let b = later(seat.join(&join("b")));
    seat.wait(1);
    seat.wait(FIRST_WAIT_MS);
    let (a, b) = (then(a).expect("joined"), then(b).expect("joined"));
    assert_eq!((a.generation, b.generation), (1, 1));
    assert_eq!((&a.leader, &b.leader), (&a.member, &a.member), "the first member to join is the leader");
    assert_eq!((a.members.len(), b.members.len()), (2, 0), "only the leader receives the member list");
    share_out(&mut seat, &[a, b]);
    assert_eq!(seat.coordinator.described("g").map(|g| g.state), Some("stable"));
}

#[test]
fn new_member_triggers_rebalance_and_waits_for_all_to_rejoin() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b"]);
    let c = later(seat.join(&join("c")));
    for one in &old {
        assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(one)), Err(Refused::Rebalance));
        assert_eq!(now(seat.sync(&sync(one, &[]))), Err(Refused::Rebalance));
    }
    let a = later(seat.join(&again(&old[0], "a")));
    let b = seat.join(&again(&old[1], "b"));
    let all = [then(a), now(b), then(c)].map(|joined| joined.expect("joined"));
    assert!(all.iter().all(|one| one.generation == 2 && one.leader == old[0].member));
    share_out(&mut seat, &all);
    // A heartbeat with the old generation is rejected.
    let said = Refused::Generation { is: 2, said: 1 };
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Err(said));
}

#[test]
fn late_member_is_removed_and_only_current_generation_commits() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b"]);
    let commit = seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&old[1]), at("t", 1, 5), None).expect("it is a member");
    seat.keep(commit.records);
    let c = later(seat.join(&join("c")));
    // A member may commit before it rejoins.
    assert!(seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&old[0]), at("t", 0, 7), None).is_ok());
    let a = later(seat.join(&again(&old[0], "a")));
    // The session of b expires before the rebalance timeout.
    for _ in 0..10 {
        seat.wait(1_000);
    }
    let (a, c) = (then(a).expect("joined"), then(c).expect("joined"));
    let gone = Err(Refused::UnknownMember { member: old[1].member.clone() });
    assert_eq!(seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&old[1]), at("t", 1, 6), None), gone);
    assert_eq!(
        seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&a), at("t", 1, 6), None),
        Err(Refused::Rebalance),
        "the assignment is not complete yet"
    );
    share_out(&mut seat, &[a.clone(), c]);
    let commit = seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&a), at("t", 1, 6), None).expect("it is a member");
    assert_eq!((commit.records.len(), commit.reply.failures.len()), (1, 0));
    let outside = Speaker { group: "g".into(), generation: -1, ..Speaker::default() };
    assert!(
        seat.coordinator.commit_from_kafka(times(seat.now_ms), &outside, at("t", 1, 0), None).is_err(),
        "non-members cannot commit while the group has members"
    );
}

#[test]
fn group_is_removed_after_members_expire_or_leave() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b"]);
    for _ in 0..9 {
        seat.wait(1_000);
        assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Ok(()));
    }
    seat.wait(1_001);
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Err(Refused::Rebalance), "the session of b expired");
    let a = now(seat.join(&again(&old[0], "a"))).expect("it is the only member");
    assert_eq!((a.generation, a.members.len()), (2, 1));
    let leave = |member: &str| [Leaver { member: member.into(), instance: None }];
    let unknown = vec![Err(Refused::UnknownMember { member: "b".into() })];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &leave("b")), Ok(unknown));
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &leave(&a.member)), Ok(vec![Ok(())]));
    assert_eq!(seat.coordinator.described("g"), None);
    seat.wait(1);
    assert!(seat.log.last().is_some_and(|record| record.value.is_none()), "the group's record is deleted");
    seat.moves();
    assert_eq!(seat.coordinator.described("g"), None);
}

#[test]
fn old_record_is_deleted_when_group_name_is_reused() {
    let mut seat = Seat::new();
    let one = stable(&mut seat, &["a"]).remove(0);
    let gone = [Leaver { member: one.member, instance: None }];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &gone), Ok(vec![Ok(())]));
    let waiting = later(seat.join(&join("b")));
    seat.write_changed();
    assert!(seat.log.last().is_some_and(|record| record.value.is_none()), "the record of the first group is deleted");
    seat.wait(FIRST_WAIT_MS);
    seat.wait(FIRST_WAIT_MS);
    let b = then(waiting).expect("joined");
    share_out(&mut seat, &[b]);
    seat.wait(1);
    assert!(seat.log.last().is_some_and(|record| record.value.is_some()), "the record of the second group remains");
}

/// A member leaves, and the node stops before the others have made a new generation without it.
#[test]
fn a_restarted_coordinator_does_not_wait_for_members_that_had_left() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b"]);
    let gone = [Leaver { member: old[1].member.clone(), instance: None }];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &gone), Ok(vec![Ok(())]));
    seat.coordinator.note_departures();
    seat.write_changed();
    seat.moves();
    seat.wait(1);
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Err(Refused::Rebalance));
    let a = now(seat.join(&again(&old[0], "a"))).expect("the join completes immediately");
    assert_eq!((a.generation, a.members.len()), (2, 1));
    share_out(&mut seat, std::slice::from_ref(&a));

    // The departure of the last member is persisted too, without waiting for a tick.
    let gone = [Leaver { member: a.member, instance: None }];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &gone), Ok(vec![Ok(())]));
    seat.write_changed();
    seat.moves();
    assert_eq!(seat.coordinator.described("g"), None);
}

/// Remaining members that never rejoin delay the rebalance only until they time out.
#[test]
fn pending_rebalance_completes_after_failover() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b", "c"]);
    let gone = [Leaver { member: old[1].member.clone(), instance: None }];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &gone), Ok(vec![Ok(())]));
    seat.wait(1);
    seat.moves();
    seat.wait(1);
    let a = later(seat.join(&again(&old[0], "a")));
    seat.wait(10_000);
    let a = then(a).expect("the third member's session expired");
    assert_eq!(a.members.len(), 1);
}

#[test]
fn member_id_is_issued_first_and_expires_if_unused() {
    let mut seat = Seat::new();
    let asked = Join { named_first: true, ..join("a") };
    let Err(Refused::NameGiven { member }) = now(seat.join(&asked)) else { panic!("expected MemberIdRequired") };
    let Err(Refused::NameGiven { member: other }) = now(seat.join(&Join { named_first: true, ..join("b") })) else {
        panic!("expected MemberIdRequired")
    };
    let a = later(seat.join(&Join { member: member.clone(), ..asked }));
    seat.wait(FIRST_WAIT_MS);
    assert_eq!(then(a).expect("joined").member, member);
    seat.wait(10_000);
    assert!(matches!(seat.join(&Join { member: other, ..join("b") }), Err(Refused::UnknownMember { .. })));
}

#[test]
fn static_member_rejoins_without_rebalance() {
    let mut seat = Seat::new();
    let old = stable_of(&mut seat, vec![by_name("a", "one"), by_name("b", "two")]);
    let (leader, follower) = if old[0].member.starts_with('a') { ("one", "two") } else { ("two", "one") };
    let back = now(seat.join(&by_name("x", follower))).expect("it is back");
    assert_eq!((back.generation, &back.leader, back.skip_assignment), (1, &old[0].member, false));
    let part = now(seat.sync(&sync(&back, &[]))).expect("synced").assignment;
    assert_eq!(part, old[1].member, "the assignment is inherited");
    // The previous member id is fenced.
    let before = Speaker { instance: Some(follower.into()), ..speaker(&old[1]) };
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &before), Err(Refused::Fenced { instance: follower.into() }));
    // A returning leader skips the assignment. Without KIP-814 support, the response names a different leader.
    let led = now(seat.join(&by_name("y", leader))).expect("it is back");
    assert_eq!((led.generation, &led.leader, led.skip_assignment, led.members.len()), (1, &led.member, true, 2));
    let led = now(seat.join(&Join { may_skip: false, ..by_name("z", leader) })).expect("it is back");
    assert_ne!(led.leader, led.member);
    assert!(led.members.is_empty());
    // The new member id survives a failover.
    seat.moves();
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &Speaker { instance: Some(leader.into()), ..speaker(&led) }), Ok(()));
    // A static member can be removed by its instance id.
    let leave = [Leaver { member: String::new(), instance: Some(leader.into()) }];
    assert_eq!(seat.coordinator.leave_classic(seat.now_ms, "g", &leave), Ok(vec![Ok(())]));
}

#[test]
fn generation_survives_failover() {
    let mut seat = Seat::new();
    let old = stable(&mut seat, &["a", "b"]);
    seat.moves();
    for one in &old {
        assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(one)), Ok(()));
        assert_eq!(now(seat.sync(&sync(one, &[]))).expect("synced").assignment, one.member);
    }
    assert!(seat.coordinator.commit_from_kafka(times(seat.now_ms), &speaker(&old[0]), at("t", 0, 1), None).is_ok());
    // Restored sessions start at the first tick.
    seat.wait(9_999);
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Ok(()));
    seat.wait(9_999);
    seat.wait(2);
    assert_eq!(seat.coordinator.beat_classic(seat.now_ms, &speaker(&old[0])), Err(Refused::Rebalance));
}

#[test]
fn leader_that_never_syncs_is_removed() {
    let mut seat = Seat::new();
    let (a, b) = (later(seat.join(&join("a"))), later(seat.join(&join("b"))));
    seat.wait(FIRST_WAIT_MS);
    seat.wait(FIRST_WAIT_MS);
    let (a, b) = (then(a).expect("joined"), then(b).expect("joined"));
    let waiting = later(seat.sync(&sync(&b, &[])));
    for _ in 0..30 {
        seat.wait(1_000);
        let _ = seat.coordinator.beat_classic(seat.now_ms, &speaker(&a));
    }
    assert_eq!(then(waiting), Err(Refused::Rebalance));
    let b = now(seat.join(&again(&b, "b"))).expect("it is the only member");
    assert_eq!((b.generation, &b.leader), (2, &b.member));
}

#[test]
fn retry_after_lost_response_gets_same_response() {
    let mut seat = Seat::new();
    let a = later(seat.join(&join("a")));
    seat.wait(FIRST_WAIT_MS);
    let a = then(a).expect("joined");
    assert_eq!(now(seat.join(&again(&a, "a"))).expect("still there"), a);
    share_out(&mut seat, std::slice::from_ref(&a));
    assert_eq!(now(seat.sync(&sync(&a, &[]))).expect("synced").assignment, a.member);
}

#[test]
fn most_preferred_common_protocol_is_selected() {
    let mut seat = Seat::new();
    let can = |client: &str, names: &[&str]| Join { protocols: names.iter().map(|name| protocol(name, "m")).collect(), ..join(client) };
    let joins = vec![can("a", &["range", "sticky"]), can("b", &["sticky", "range"]), can("c", &["sticky", "other", "range"])];
    let all = stable_of(&mut seat, joins);
    assert!(all.iter().all(|one| one.protocol == "sticky"));
    let other = Refused::Inconsistent { is: "consumer".into() };
    assert_eq!(now(seat.join(&can("d", &["other"]))), Err(other.clone()));
    assert_eq!(now(seat.join(&Join { protocol_type: "connect".into(), ..join("d") })), Err(other));
    assert_eq!(seat.coordinator.described("g").map(|g| g.state), Some("stable"), "a rejected join triggers no rebalance");
}

#[test]
fn requests_beyond_limits_are_rejected() {
    let mut seat = Seat::new();
    let refused = |seat: &mut Seat, join: Join| seat.join(&join).map(drop).expect_err("refused");
    assert_eq!(refused(&mut seat, Join { group: String::new(), ..join("a") }), Refused::GroupName);
    assert_eq!(refused(&mut seat, Join { session_timeout_ms: 10, ..join("a") }), Refused::SessionTimeout { is: 10 });
    assert!(matches!(refused(&mut seat, Join { client_id: "x".repeat(300), ..join("a") }), Refused::TooLong { .. }));
    assert!(matches!(refused(&mut seat, Join { member: "m".into(), ..join("a") }), Refused::UnknownMember { .. }));
    for n in 0..crate::coordinator::MEMBERS_PER_GROUP_MAX {
        later(seat.join(&join(&n.to_string())));
    }
    assert!(matches!(refused(&mut seat, join("one more")), Refused::Full { .. }));
    // A rejected first join leaves no state and no record.
    let mut seat = Seat::new();
    assert!(matches!(now(seat.join(&Join { protocols: Vec::new(), ..join("a") })), Err(Refused::Inconsistent { .. })));
    assert_eq!(seat.coordinator.described("g"), None);
    seat.wait(1);
    assert!(seat.log.is_empty());
    // The assignment must fit into a record.
    let mut seat = Seat::new();
    let a = later(seat.join(&join("a")));
    seat.wait(FIRST_WAIT_MS);
    let a = then(a).expect("joined");
    let huge = Sync { assignments: vec![(a.member.clone(), vec![7; GROUP_RECORD_BYTES_MAX].into())], ..sync(&a, &[]) };
    assert!(matches!(seat.sync(&huge), Err(Refused::TooLong { .. })));
    seat.coordinator.check();
}
