use super::*;
use crate::tests::times;

/// Forms a stable group and returns its members, leader first.
fn stable(harness: &mut Harness, clients: &[&str]) -> Vec<Joined> {
    stable_of(harness, clients.iter().map(|client| join(client)).collect())
}

fn stable_of(harness: &mut Harness, joins: Vec<Join>) -> Vec<Joined> {
    let waiting: Vec<_> = joins.iter().map(|join| later(harness.join(join))).collect();
    harness.wait(INITIAL_DELAY_MS);
    harness.wait(INITIAL_DELAY_MS);
    let mut joined: Vec<Joined> =
        waiting.into_iter().map(|response| then(response).expect("joined")).collect();
    joined.sort_by_key(|one| one.leader != one.member);
    sync_all(harness, &joined);
    joined
}

/// Completes SyncGroup, with each member's id as its assignment.
fn sync_all(harness: &mut Harness, joined: &[Joined]) {
    let others: Vec<_> =
        joined[1..].iter().map(|one| later(harness.sync(&sync(one, &[])))).collect();
    let parts: Vec<String> = joined[0].members.iter().map(|m| m.member.clone()).collect();
    assert_eq!(
        now(harness.sync(&sync(&joined[0], &parts))).expect("synced").assignment,
        joined[0].member
    );
    for (response, one) in others.into_iter().zip(&joined[1..]) {
        assert_eq!(then(response).expect("synced").assignment, one.member);
    }
}

fn sync(joined: &Joined, parts: &[String]) -> Sync {
    let assignments = parts.iter().map(|id| (id.clone(), Bytes::from(id.clone()))).collect();
    Sync {
        identity: identity(joined),
        protocol_type: Some("consumer".into()),
        protocol: Some(joined.protocol.clone()),
        assignments,
    }
}

fn rejoin(joined: &Joined, client: &str) -> Join {
    Join { member: joined.member.clone(), ..join(client) }
}

fn static_join(client: &str, name: &str) -> Join {
    Join { instance: Some(name.into()), ..join(client) }
}

fn at(topic: &str, partition: u32, offset: u64) -> Vec<Position> {
    vec![Position {
        topic: topic.into(),
        partition,
        offset,
        metadata: String::new(),
        leader_epoch: None,
    }]
}

#[test]
fn first_generation_waits_for_initial_delay() {
    let mut harness = Harness::new();
    let a = later(harness.join(&join("a")));
    harness.wait(INITIAL_DELAY_MS - 1);
    let b = later(harness.join(&join("b")));
    harness.wait(1);
    harness.wait(INITIAL_DELAY_MS);
    let (a, b) = (then(a).expect("joined"), then(b).expect("joined"));
    assert_eq!((a.generation, b.generation), (1, 1));
    assert_eq!(
        (&a.leader, &b.leader),
        (&a.member, &a.member),
        "the first member to join is the leader"
    );
    assert_eq!(
        (a.members.len(), b.members.len()),
        (2, 0),
        "only the leader receives the member list"
    );
    sync_all(&mut harness, &[a, b]);
    assert_eq!(harness.coordinator.described("g").map(|g| g.state), Some("stable"));
}

#[test]
fn new_member_triggers_rebalance_and_waits_for_all_to_rejoin() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b"]);
    let c = later(harness.join(&join("c")));
    for one in &old {
        assert_eq!(
            harness.coordinator.heartbeat_classic(harness.now_ms, &identity(one)),
            Err(Refused::Rebalance)
        );
        assert_eq!(now(harness.sync(&sync(one, &[]))), Err(Refused::Rebalance));
    }
    let a = later(harness.join(&rejoin(&old[0], "a")));
    let b = harness.join(&rejoin(&old[1], "b"));
    let all = [then(a), now(b), then(c)].map(|joined| joined.expect("joined"));
    assert!(all.iter().all(|one| one.generation == 2 && one.leader == old[0].member));
    sync_all(&mut harness, &all);
    // A heartbeat with the old generation is rejected.
    let expected = Refused::Generation { current: 2, received: 1 };
    assert_eq!(
        harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])),
        Err(expected)
    );
}

#[test]
fn late_member_is_removed_and_only_current_generation_commits() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b"]);
    let commit = harness
        .coordinator
        .commit_from_kafka(times(harness.now_ms), &identity(&old[1]), at("t", 1, 5), None)
        .expect("it is a member");
    harness.persist(commit.records);
    let c = later(harness.join(&join("c")));
    // A member may commit before it rejoins.
    assert!(
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &identity(&old[0]), at("t", 0, 7), None)
            .is_ok()
    );
    let a = later(harness.join(&rejoin(&old[0], "a")));
    // The session of b expires before the rebalance timeout.
    for _ in 0..10 {
        harness.wait(1_000);
    }
    let (a, c) = (then(a).expect("joined"), then(c).expect("joined"));
    let gone = Err(Refused::UnknownMember { member: old[1].member.clone() });
    assert_eq!(
        harness.coordinator.commit_from_kafka(
            times(harness.now_ms),
            &identity(&old[1]),
            at("t", 1, 6),
            None
        ),
        gone
    );
    assert_eq!(
        harness.coordinator.commit_from_kafka(
            times(harness.now_ms),
            &identity(&a),
            at("t", 1, 6),
            None
        ),
        Err(Refused::Rebalance),
        "the assignment is not complete yet"
    );
    sync_all(&mut harness, &[a.clone(), c]);
    let commit = harness
        .coordinator
        .commit_from_kafka(times(harness.now_ms), &identity(&a), at("t", 1, 6), None)
        .expect("it is a member");
    assert_eq!((commit.records.len(), commit.reply.failures.len()), (1, 0));
    let outside = MemberRef { group: "g".into(), generation: -1, ..MemberRef::default() };
    assert!(
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &outside, at("t", 1, 0), None)
            .is_err(),
        "non-members cannot commit while the group has members"
    );
}

#[test]
fn group_is_removed_after_members_expire_or_leave() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b"]);
    for _ in 0..9 {
        harness.wait(1_000);
        assert_eq!(
            harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])),
            Ok(())
        );
    }
    harness.wait(1_001);
    assert_eq!(
        harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])),
        Err(Refused::Rebalance),
        "the session of b expired"
    );
    let a = now(harness.join(&rejoin(&old[0], "a"))).expect("it is the only member");
    assert_eq!((a.generation, a.members.len()), (2, 1));
    let leave = |member: &str| [LeavingMember { member: member.into(), instance: None }];
    let unknown = vec![Err(Refused::UnknownMember { member: "b".into() })];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &leave("b")), Ok(unknown));
    assert_eq!(
        harness.coordinator.leave_classic(harness.now_ms, "g", &leave(&a.member)),
        Ok(vec![Ok(())])
    );
    assert_eq!(harness.coordinator.described("g"), None);
    harness.wait(1);
    assert!(
        harness.log.last().is_some_and(|record| record.value.is_none()),
        "the group's record is deleted"
    );
    harness.fail_over();
    assert_eq!(harness.coordinator.described("g"), None);
}

#[test]
fn old_record_is_deleted_when_group_name_is_reused() {
    let mut harness = Harness::new();
    let one = stable(&mut harness, &["a"]).remove(0);
    let gone = [LeavingMember { member: one.member, instance: None }];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &gone), Ok(vec![Ok(())]));
    let waiting = later(harness.join(&join("b")));
    harness.write_changed();
    assert!(
        harness.log.last().is_some_and(|record| record.value.is_none()),
        "the record of the first group is deleted"
    );
    harness.wait(INITIAL_DELAY_MS);
    harness.wait(INITIAL_DELAY_MS);
    let b = then(waiting).expect("joined");
    sync_all(&mut harness, &[b]);
    harness.wait(1);
    assert!(
        harness.log.last().is_some_and(|record| record.value.is_some()),
        "the record of the second group remains"
    );
}

/// A member leaves, and the node stops before the others have made a new generation without it.
#[test]
fn a_restarted_coordinator_does_not_wait_for_members_that_had_left() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b"]);
    let gone = [LeavingMember { member: old[1].member.clone(), instance: None }];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &gone), Ok(vec![Ok(())]));
    harness.coordinator.note_departures();
    harness.write_changed();
    harness.fail_over();
    harness.wait(1);
    assert_eq!(
        harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])),
        Err(Refused::Rebalance)
    );
    let a = now(harness.join(&rejoin(&old[0], "a"))).expect("the join completes immediately");
    assert_eq!((a.generation, a.members.len()), (2, 1));
    sync_all(&mut harness, std::slice::from_ref(&a));

    // The departure of the last member is persisted too, without waiting for a tick.
    let gone = [LeavingMember { member: a.member, instance: None }];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &gone), Ok(vec![Ok(())]));
    harness.write_changed();
    harness.fail_over();
    assert_eq!(harness.coordinator.described("g"), None);
}

/// Remaining members that never rejoin delay the rebalance only until they time out.
#[test]
fn pending_rebalance_completes_after_failover() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b", "c"]);
    let gone = [LeavingMember { member: old[1].member.clone(), instance: None }];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &gone), Ok(vec![Ok(())]));
    harness.wait(1);
    harness.fail_over();
    harness.wait(1);
    let a = later(harness.join(&rejoin(&old[0], "a")));
    harness.wait(10_000);
    let a = then(a).expect("the third member's session expired");
    assert_eq!(a.members.len(), 1);
}

#[test]
fn member_id_is_issued_first_and_expires_if_unused() {
    let mut harness = Harness::new();
    let request = Join { requires_member_id: true, ..join("a") };
    let Err(Refused::MemberIdRequired { member }) = now(harness.join(&request)) else {
        panic!("expected MemberIdRequired")
    };
    let Err(Refused::MemberIdRequired { member: other }) =
        now(harness.join(&Join { requires_member_id: true, ..join("b") }))
    else {
        panic!("expected MemberIdRequired")
    };
    let a = later(harness.join(&Join { member: member.clone(), ..request }));
    harness.wait(INITIAL_DELAY_MS);
    assert_eq!(then(a).expect("joined").member, member);
    harness.wait(10_000);
    assert!(matches!(
        harness.join(&Join { member: other, ..join("b") }),
        Err(Refused::UnknownMember { .. })
    ));
}

#[test]
fn static_member_rejoins_without_rebalance() {
    let mut harness = Harness::new();
    let old = stable_of(&mut harness, vec![static_join("a", "one"), static_join("b", "two")]);
    let (leader, follower) =
        if old[0].member.starts_with('a') { ("one", "two") } else { ("two", "one") };
    let back = now(harness.join(&static_join("x", follower))).expect("it is back");
    assert_eq!((back.generation, &back.leader, back.skip_assignment), (1, &old[0].member, false));
    let part = now(harness.sync(&sync(&back, &[]))).expect("synced").assignment;
    assert_eq!(part, old[1].member, "the assignment is inherited");
    // The previous member id is fenced.
    let before = MemberRef { instance: Some(follower.into()), ..identity(&old[1]) };
    assert_eq!(
        harness.coordinator.heartbeat_classic(harness.now_ms, &before),
        Err(Refused::Fenced { instance: follower.into() })
    );
    // A returning leader skips the assignment. Without KIP-814 support, the response names a
    // different leader.
    let led = now(harness.join(&static_join("y", leader))).expect("it is back");
    assert_eq!(
        (led.generation, &led.leader, led.skip_assignment, led.members.len()),
        (1, &led.member, true, 2)
    );
    let led = now(harness.join(&Join { may_skip: false, ..static_join("z", leader) }))
        .expect("it is back");
    assert_ne!(led.leader, led.member);
    assert!(led.members.is_empty());
    // The new member id survives a failover.
    harness.fail_over();
    assert_eq!(
        harness.coordinator.heartbeat_classic(
            harness.now_ms,
            &MemberRef { instance: Some(leader.into()), ..identity(&led) }
        ),
        Ok(())
    );
    // A static member can be removed by its instance id.
    let leave = [LeavingMember { member: String::new(), instance: Some(leader.into()) }];
    assert_eq!(harness.coordinator.leave_classic(harness.now_ms, "g", &leave), Ok(vec![Ok(())]));
}

#[test]
fn generation_survives_failover() {
    let mut harness = Harness::new();
    let old = stable(&mut harness, &["a", "b"]);
    harness.fail_over();
    for one in &old {
        assert_eq!(harness.coordinator.heartbeat_classic(harness.now_ms, &identity(one)), Ok(()));
        assert_eq!(now(harness.sync(&sync(one, &[]))).expect("synced").assignment, one.member);
    }
    assert!(
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &identity(&old[0]), at("t", 0, 1), None)
            .is_ok()
    );
    // Restored sessions start at the first tick.
    harness.wait(9_999);
    assert_eq!(harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])), Ok(()));
    harness.wait(9_999);
    harness.wait(2);
    assert_eq!(
        harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])),
        Err(Refused::Rebalance)
    );
}

#[test]
fn leader_that_never_syncs_is_removed() {
    let mut harness = Harness::new();
    let (a, b) = (later(harness.join(&join("a"))), later(harness.join(&join("b"))));
    harness.wait(INITIAL_DELAY_MS);
    harness.wait(INITIAL_DELAY_MS);
    let (a, b) = (then(a).expect("joined"), then(b).expect("joined"));
    let waiting = later(harness.sync(&sync(&b, &[])));
    for _ in 0..30 {
        harness.wait(1_000);
        let _ = harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&a));
    }
    assert_eq!(then(waiting), Err(Refused::Rebalance));
    let b = now(harness.join(&rejoin(&b, "b"))).expect("it is the only member");
    assert_eq!((b.generation, &b.leader), (2, &b.member));
}

#[test]
fn retry_after_lost_response_gets_same_response() {
    let mut harness = Harness::new();
    let a = later(harness.join(&join("a")));
    harness.wait(INITIAL_DELAY_MS);
    let a = then(a).expect("joined");
    assert_eq!(now(harness.join(&rejoin(&a, "a"))).expect("still there"), a);
    sync_all(&mut harness, std::slice::from_ref(&a));
    assert_eq!(now(harness.sync(&sync(&a, &[]))).expect("synced").assignment, a.member);
}

#[test]
fn most_preferred_common_protocol_is_selected() {
    let mut harness = Harness::new();
    let can = |client: &str, names: &[&str]| Join {
        protocols: names.iter().map(|name| protocol(name, "m")).collect(),
        ..join(client)
    };
    let joins = vec![
        can("a", &["range", "sticky"]),
        can("b", &["sticky", "range"]),
        can("c", &["sticky", "other", "range"]),
    ];
    let all = stable_of(&mut harness, joins);
    assert!(all.iter().all(|one| one.protocol == "sticky"));
    let other = Refused::Inconsistent { protocol_type: "consumer".into() };
    assert_eq!(now(harness.join(&can("d", &["other"]))), Err(other.clone()));
    assert_eq!(
        now(harness.join(&Join { protocol_type: "connect".into(), ..join("d") })),
        Err(other)
    );
    assert_eq!(
        harness.coordinator.described("g").map(|g| g.state),
        Some("stable"),
        "a rejected join triggers no rebalance"
    );
}

#[test]
fn requests_beyond_limits_are_rejected() {
    let mut harness = Harness::new();
    let refused =
        |harness: &mut Harness, join: Join| harness.join(&join).map(drop).expect_err("refused");
    assert_eq!(
        refused(&mut harness, Join { group: String::new(), ..join("a") }),
        Refused::GroupName
    );
    assert_eq!(
        refused(&mut harness, Join { session_timeout_ms: 10, ..join("a") }),
        Refused::SessionTimeout { requested: 10 }
    );
    assert!(matches!(
        refused(&mut harness, Join { client_id: "x".repeat(300), ..join("a") }),
        Refused::TooLong { .. }
    ));
    assert!(matches!(
        refused(&mut harness, Join { member: "m".into(), ..join("a") }),
        Refused::UnknownMember { .. }
    ));
    for n in 0..crate::MEMBERS_PER_GROUP_MAX {
        later(harness.join(&join(&n.to_string())));
    }
    assert!(matches!(refused(&mut harness, join("one more")), Refused::Full { .. }));
    // A rejected first join leaves no state and no record.
    let mut harness = Harness::new();
    assert!(matches!(
        now(harness.join(&Join { protocols: Vec::new(), ..join("a") })),
        Err(Refused::Inconsistent { .. })
    ));
    assert_eq!(harness.coordinator.described("g"), None);
    harness.wait(1);
    assert!(harness.log.is_empty());
    // The assignment must fit into a record.
    let mut harness = Harness::new();
    let a = later(harness.join(&join("a")));
    harness.wait(INITIAL_DELAY_MS);
    let a = then(a).expect("joined");
    let huge = Sync {
        assignments: vec![(a.member.clone(), vec![7; GROUP_RECORD_BYTES_MAX].into())],
        ..sync(&a, &[])
    };
    assert!(matches!(harness.sync(&huge), Err(Refused::TooLong { .. })));
    harness.coordinator.check();
}

#[test]
fn share_limits_growth_by_metadata_and_assignments() {
    let mut harness = Harness::new();
    harness.coordinator.check_share("greedy", "g").expect("the first group");
    let old = stable(&mut harness, &["a"]);
    harness.coordinator.bound_bytes(harness.coordinator.bytes() + 100);
    let large = Bytes::from(vec![0; 10_000]);
    let mut grown = rejoin(&old[0], "a");
    grown.protocols[0].metadata = large.clone();
    assert!(matches!(now(harness.join(&grown)), Err(Refused::Full { .. })));
    let joined = now(harness.join(&rejoin(&old[0], "a"))).expect("the group can rebalance");
    let grown = Sync { assignments: vec![(joined.member.clone(), large)], ..sync(&joined, &[]) };
    assert!(matches!(now(harness.sync(&grown)), Err(Refused::Full { .. })));
    sync_all(&mut harness, &[joined]);
}

#[test]
fn pending_member_cannot_take_an_instance_id_in_use() {
    let mut harness = Harness::new();
    stable_of(&mut harness, vec![static_join("a", "one")]);
    let first = now(harness.join(&Join { requires_member_id: true, ..join("b") }));
    let Err(Refused::MemberIdRequired { member }) = first else { panic!("{first:?}") };
    let second = now(harness.join(&Join { member, ..static_join("b", "one") }));
    assert_eq!(second, Err(Refused::Fenced { instance: "one".into() }));
}

#[test]
fn static_rejoin_cannot_exceed_the_record_limit() {
    let mut harness = Harness::new();
    let old = stable_of(&mut harness, vec![static_join("a", "one")]);
    let mut large = static_join("a", "one");
    large.protocols[0].metadata = vec![0; GROUP_RECORD_BYTES_MAX].into();
    assert!(matches!(now(harness.join(&large)), Err(Refused::TooLong { .. })));
    assert_eq!(harness.coordinator.heartbeat_classic(harness.now_ms, &identity(&old[0])), Ok(()));
}
