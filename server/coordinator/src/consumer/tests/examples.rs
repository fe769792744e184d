use super::*;
use proptest::prelude::*;

/// A member that reconciles immediately.
struct Client {
    request: ConsumerHeartbeat,
    owned: BTreeSet<Slot>,
    /// All partitions that the member has revoked.
    revoked: BTreeSet<Slot>,
}

impl Client {
    fn new(join: ConsumerHeartbeat) -> Self {
        Self { request: join, owned: BTreeSet::new(), revoked: BTreeSet::new() }
    }

    fn heartbeat(&mut self, harness: &mut Harness) -> ConsumerHeartbeatResponse {
        let response = harness.heartbeat(&self.request).expect("it is a member");
        let changed = response.assigned.as_ref().is_some_and(|assigned| *assigned != self.owned);
        if let Some(assigned) = &response.assigned {
            self.revoked.extend(self.owned.difference(assigned));
            self.owned.clone_from(assigned);
        }
        let owned = changed.then(|| self.owned.clone());
        let ConsumerHeartbeat { group, instance, .. } = self.request.clone();
        self.request = ConsumerHeartbeat {
            group,
            instance,
            member: response.member.clone(),
            epoch: response.epoch,
            owned,
            ..ConsumerHeartbeat::default()
        };
        response
    }
}

fn converge(harness: &mut Harness, clients: &mut [&mut Client]) {
    for _ in 0..10 {
        harness.wait(1_000);
        clients.iter_mut().for_each(|client| drop(client.heartbeat(harness)));
    }
    assert_eq!(harness.described().state, "stable");
    let all: Vec<Slot> = clients.iter().flat_map(|c| c.owned.iter().copied()).collect();
    assert_eq!(all.len(), all.iter().collect::<BTreeSet<_>>().len(), "each has one reader");
}

const T: &[(&str, u64, u32)] = &[("t", 7, 12)];

#[test]
fn membership_changes_move_only_necessary_partitions() {
    let mut harness = Harness::new(T);
    let mut a = Client::new(join("a", &["t"]));
    assert_eq!(a.heartbeat(&mut harness).epoch, 1);
    assert_eq!(a.owned, slots(7, 0..12));
    let mut b = Client::new(join("b", &["t"]));
    // Partitions are unavailable until their owner has revoked them.
    let response = b.heartbeat(&mut harness);
    assert_eq!(
        (response.epoch, response.assigned, response.heartbeat_ms),
        (2, Some(BTreeSet::new()), HEARTBEAT_WAITING_MS)
    );
    let reply = a.heartbeat(&mut harness);
    assert_eq!(
        (reply.epoch, reply.assigned.map(|a| a.len())),
        (1, Some(6)),
        "the epoch advances only after the revocation"
    );
    assert_eq!(b.heartbeat(&mut harness).assigned, None);
    assert_eq!(
        (a.heartbeat(&mut harness).epoch, b.heartbeat(&mut harness).assigned.map(|b| b.len())),
        (2, Some(6))
    );
    converge(&mut harness, &mut [&mut a, &mut b]);
    let (had_a, had_b) = (a.owned.clone(), b.owned.clone());
    let mut c = Client::new(join("c", &["t"]));
    c.heartbeat(&mut harness);
    converge(&mut harness, &mut [&mut a, &mut b, &mut c]);
    assert!([&a, &b, &c].iter().all(|client| client.owned.len() == 4));
    assert!(
        a.owned.is_subset(&had_a) && b.owned.is_subset(&had_b),
        "no partition moves between existing members"
    );
    a.revoked.clear();
    b.revoked.clear();
    c.request = ConsumerHeartbeat { epoch: LEAVE, ..c.request };
    c.heartbeat(&mut harness);
    converge(&mut harness, &mut [&mut a, &mut b]);
    assert!(a.revoked.is_empty() && b.revoked.is_empty(), "only unowned partitions move");
    assert_eq!(a.owned.len() + b.owned.len(), 12);
}

#[test]
fn members_keep_epochs_across_failover() {
    let mut harness = Harness::new(T);
    let (mut a, mut b) = (Client::new(join("a", &["t"])), Client::new(join("b", &["t"])));
    converge(&mut harness, &mut [&mut a, &mut b]);
    let before = harness.described();
    harness.fail_over();
    assert_eq!(harness.described(), before);
    assert_eq!(a.heartbeat(&mut harness).assigned, None, "nothing is new");
    assert_eq!(
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &identity("a", before.epoch), at(0), None)
            .map(|commit| commit.records.len()),
        Ok(1)
    );
    // A failover during reconciliation preserves the state too.
    let mut c = Client::new(join("c", &["t"]));
    c.heartbeat(&mut harness);
    a.heartbeat(&mut harness);
    let before = harness.described();
    harness.fail_over();
    assert_eq!(harness.described(), before);
    converge(&mut harness, &mut [&mut a, &mut b, &mut c]);
    assert!([&a, &b, &c].iter().all(|client| client.owned.len() == 4));
    // Topics that have changed meanwhile are seen.
    harness.topics.insert("t".into(), TopicView { topic_id: 7, partitions: 15 });
    harness.fail_over();
    converge(&mut harness, &mut [&mut a, &mut b, &mut c]);
    assert!([&a, &b, &c].iter().all(|client| client.owned.len() == 5));
}

fn identity(member: &str, generation: i32) -> crate::classic::MemberRef {
    crate::classic::MemberRef {
        group: "g".into(),
        member: member.into(),
        instance: None,
        generation,
    }
}

fn at(partition: u32) -> Vec<Position> {
    vec![Position {
        topic: "t".into(),
        partition,
        offset: 3,
        metadata: String::new(),
        leader_epoch: None,
    }]
}

#[test]
fn offset_commit_requires_current_member_epoch() {
    let mut harness = Harness::new(T);
    let mut a = Client::new(join("a", &["t"]));
    a.heartbeat(&mut harness);
    let commit = |harness: &mut Harness, member: &str, epoch| {
        harness
            .coordinator
            .commit_from_kafka(times(harness.now_ms), &identity(member, epoch), at(0), None)
            .map(drop)
    };
    assert_eq!(commit(&mut harness, "a", 1), Ok(()));
    assert_eq!(commit(&mut harness, "a", 0), Err(Refused::StaleEpoch { current: 1, received: 0 }));
    assert_eq!(commit(&mut harness, "a", 2), Err(Refused::StaleEpoch { current: 1, received: 2 }));
    assert_eq!(commit(&mut harness, "b", 1), Err(unknown("b")));
    assert_eq!(
        commit(&mut harness, "", -1),
        Err(unknown("")),
        "non-members cannot commit while the group has members"
    );
    assert_eq!(harness.coordinator.check_member("g", "a", 1), Ok(()));
    assert_eq!(
        harness.coordinator.check_member("g", "a", 7),
        Err(Refused::StaleEpoch { current: 1, received: 7 })
    );
    assert_eq!(harness.coordinator.check_member("g", "x", 1), Err(unknown("x")));
    assert_eq!(
        harness.coordinator.check_member("g", "", -1),
        Ok(()),
        "non-members can fetch offsets"
    );
    a.request.epoch = LEAVE;
    a.heartbeat(&mut harness);
    assert_eq!(commit(&mut harness, "", -1), Ok(()));
}

#[test]
fn wrong_member_epochs_are_fenced() {
    let mut harness = Harness::new(T);
    let (mut a, mut b) = (Client::new(join("a", &["t"])), Client::new(join("b", &["t"])));
    converge(&mut harness, &mut [&mut a, &mut b]);
    let epoch = a.request.epoch;
    let heartbeat = |harness: &mut Harness, epoch, owned| {
        harness.heartbeat(&ConsumerHeartbeat {
            group: "g".into(),
            member: "a".into(),
            epoch,
            owned,
            ..ConsumerHeartbeat::default()
        })
    };
    let fenced = |received| Err(Refused::FencedEpoch { current: epoch, received });
    assert_eq!(heartbeat(&mut harness, epoch + 1, None), fenced(epoch + 1));
    assert_eq!(
        heartbeat(&mut harness, epoch - 1, None),
        fenced(epoch - 1),
        "the previous epoch requires the owned partitions"
    );
    assert_eq!(
        heartbeat(&mut harness, epoch - 1, Some(slots(7, 0..12))),
        fenced(epoch - 1),
        "the owned partitions must all be assigned"
    );
    let again = heartbeat(&mut harness, epoch - 1, Some(a.owned.clone()))
        .expect("retry after a lost response");
    assert_eq!((again.epoch, again.assigned), (epoch, Some(a.owned.clone())));
    // A member that rejoins with its id receives its full assignment.
    let again = harness.heartbeat(&join("a", &["t"])).expect("it is known");
    assert_eq!((again.epoch, again.assigned), (epoch, Some(a.owned.clone())));
    assert_eq!(
        harness.heartbeat(&ConsumerHeartbeat { epoch: 1, ..join("x", &["t"]) }),
        Err(unknown("x"))
    );
    let named = harness.heartbeat(&join("", &["t"])).expect("it is given an id");
    assert!(named.member.starts_with("born-"));
}

#[test]
fn members_are_removed_on_session_or_revocation_timeout() {
    let mut harness = Harness::new(T);
    let (mut a, mut b) = (Client::new(join("a", &["t"])), Client::new(join("b", &["t"])));
    a.heartbeat(&mut harness);
    b.heartbeat(&mut harness);
    assert_eq!(harness.wait(SESSION_MS - 1), Vec::<String>::new());
    b.heartbeat(&mut harness);
    assert_eq!(harness.wait(1), ["a"], "the session expired");
    b.heartbeat(&mut harness);
    assert_eq!(b.owned, slots(7, 0..12));
    b.heartbeat(&mut harness);
    // Member c joins; b keeps sending heartbeats but never revokes.
    Client::new(join("c", &["t"])).heartbeat(&mut harness);
    let heartbeat = ConsumerHeartbeat { owned: None, ..b.request.clone() };
    for _ in 0..30 {
        harness.heartbeat(&heartbeat).expect("it is a member");
        harness
            .heartbeat(&ConsumerHeartbeat {
                group: "g".into(),
                member: "c".into(),
                epoch: harness.described().epoch,
                ..ConsumerHeartbeat::default()
            })
            .expect("it is one");
        assert_eq!(harness.wait(999), Vec::<String>::new());
    }
    assert_eq!(harness.wait(31), ["b"]);
    // Restored members get a full session timeout.
    harness.fail_over();
    assert_eq!(harness.wait(SESSION_MS), Vec::<String>::new());
    assert_eq!(harness.wait(SESSION_MS), ["c"]);
    assert_eq!(harness.coordinator.described_consumer("g"), None);
    harness.fail_over();
    assert_eq!(harness.coordinator.described_consumer("g"), None, "nothing of it is left");
}

#[test]
fn static_members_regain_their_assignment() {
    let static_join = |member: &str, name: &str| ConsumerHeartbeat {
        instance: Some(name.into()),
        ..join(member, &["t"])
    };
    let mut harness = Harness::new(T);
    let (mut one, mut two) =
        (Client::new(static_join("a", "one")), Client::new(static_join("b", "two")));
    converge(&mut harness, &mut [&mut one, &mut two]);
    let (epoch, had) = (harness.described().epoch, one.owned.clone());
    assert_eq!(
        harness.heartbeat(&static_join("c", "one")),
        Err(Refused::Unreleased { instance: "one".into() }),
        "the instance id is in use"
    );
    one.request.epoch = STATIC_LEAVE;
    assert_eq!(one.heartbeat(&mut harness).epoch, STATIC_LEAVE);
    harness.fail_over();
    assert_eq!(two.heartbeat(&mut harness).assigned, None, "the partitions stay reserved");
    let mut again = Client::new(static_join("c", "one"));
    assert_eq!(again.heartbeat(&mut harness).epoch, epoch);
    assert_eq!(
        (again.owned.clone(), two.heartbeat(&mut harness).assigned, harness.described().epoch),
        (had, None, epoch),
        "no rebalance happens"
    );
    one.request.epoch = epoch;
    assert_eq!(
        harness.heartbeat(&one.request),
        Err(Refused::Fenced { instance: "one".into() }),
        "the previous member id is fenced"
    );
    let leave = |name: &str| ConsumerHeartbeat {
        group: "g".into(),
        member: "x".into(),
        instance: Some(name.into()),
        epoch: LEAVE,
        ..ConsumerHeartbeat::default()
    };
    assert_eq!(
        harness.heartbeat(&leave("one")),
        Err(Refused::Fenced { instance: "one".into() }),
        "another one may not leave for it"
    );
    // Administrators remove members by instance id.
    let who = [
        LeavingMember { member: String::new(), instance: Some("one".into()) },
        LeavingMember { member: String::new(), instance: Some("no".into()) },
    ];
    let left = harness.coordinator.leave_classic(harness.now_ms, "g", &who).expect("it is there");
    harness.persist();
    assert_eq!(left, [Ok(()), Err(unknown(""))]);
    two.heartbeat(&mut harness);
    assert_eq!(two.owned.len(), 12);
}

#[test]
fn assignment_follows_created_deleted_and_recreated_topics() {
    let mut harness = Harness::new(T);
    let mut a =
        Client::new(ConsumerHeartbeat { regex: Some("t.*".into()), names: None, ..join("a", &[]) });
    a.heartbeat(&mut harness);
    harness.set_topics(&[("t", 7, 12), ("t2", 8, 2), ("at", 9, 2)]);
    a.heartbeat(&mut harness);
    let both: BTreeSet<Slot> = slots(7, 0..12).union(&slots(8, 0..2)).copied().collect();
    assert_eq!(a.owned, both, "whole names match");
    harness.set_topics(&[("t", 10, 1), ("at", 9, 2)]);
    converge(&mut harness, &mut [&mut a]);
    assert_eq!(a.owned, slots(10, 0..1));
    a.request.regex = Some(String::new());
    a.request.names = Some(vec!["at".into(), "unborn".into()]);
    a.heartbeat(&mut harness);
    converge(&mut harness, &mut [&mut a]);
    assert_eq!(a.owned, slots(9, 0..2));
    assert_eq!(harness.coordinator.delete_offsets("g", &[]).map(drop), Ok(()));
    assert_eq!(
        harness.coordinator.delete_offsets("h", &[]).map(drop),
        Err(NativeRefused::UnknownGroup { group: "h".into() })
    );
}

#[test]
fn range_assignor_copartitions_topics() {
    let mut harness = Harness::new(&[("t", 7, 5), ("u", 8, 5)]);
    let range = |member: &str| ConsumerHeartbeat {
        assignor: Some("range".into()),
        ..join(member, &["t", "u"])
    };
    let (mut a, mut b) = (Client::new(range("a")), Client::new(range("b")));
    converge(&mut harness, &mut [&mut a, &mut b]);
    assert_eq!(a.owned, slots(7, 0..3).union(&slots(8, 0..3)).copied().collect());
    assert_eq!(b.owned, slots(7, 3..5).union(&slots(8, 3..5)).copied().collect());
    assert_eq!(harness.described().assignor, "range");
}

#[test]
fn invalid_heartbeats_are_rejected() {
    let mut harness = Harness::new(T);
    let mut refused =
        |request: ConsumerHeartbeat| harness.heartbeat(&request).expect_err("refused");
    assert_eq!(
        refused(ConsumerHeartbeat { group: String::new(), ..join("a", &["t"]) }),
        Refused::GroupName
    );
    assert_eq!(
        refused(ConsumerHeartbeat { assignor: Some("best".into()), ..join("a", &["t"]) }),
        Refused::Assignor { requested: "best".into() }
    );
    for invalid in [
        ConsumerHeartbeat { epoch: -3, ..join("a", &["t"]) },
        ConsumerHeartbeat { epoch: STATIC_LEAVE, ..join("a", &["t"]) },
        ConsumerHeartbeat { epoch: 3, ..join("", &["t"]) },
        ConsumerHeartbeat { rebalance_timeout_ms: None, ..join("a", &["t"]) },
        ConsumerHeartbeat { names: None, ..join("a", &["t"]) },
        ConsumerHeartbeat { owned: Some(slots(7, 0..1)), ..join("a", &["t"]) },
        ConsumerHeartbeat { instance: Some(String::new()), ..join("a", &["t"]) },
        join("a", &[""]),
    ] {
        assert!(matches!(refused(invalid.clone()), Refused::Invalid { .. }), "{invalid:?}");
    }
    assert!(matches!(
        refused(ConsumerHeartbeat { regex: Some("a(".into()), ..join("a", &[]) }),
        Refused::Pattern { .. }
    ));
    assert!(matches!(
        refused(ConsumerHeartbeat { regex: Some("(a{9999}){9999}".into()), ..join("a", &[]) }),
        Refused::Pattern { .. }
    ));
    assert!(matches!(
        refused(ConsumerHeartbeat { regex: Some("a".repeat(2_000)), ..join("a", &[]) }),
        Refused::TooLong { .. }
    ));
    assert!(matches!(refused(join(&"m".repeat(300), &["t"])), Refused::TooLong { .. }));
    assert_eq!(refused(ConsumerHeartbeat { epoch: LEAVE, ..join("a", &["t"]) }), unknown("a"));
    assert_eq!(harness.coordinator.groups(), 0, "rejected requests leave no state");
    for n in 0..MEMBERS_PER_GROUP_MAX {
        harness
            .coordinator
            .heartbeat_consumer(0, join(&n.to_string(), &[]), String::new())
            .expect("below the limit");
    }
    assert!(matches!(harness.heartbeat(&join("one more", &["t"])), Err(Refused::Full { .. })));
}

#[test]
fn group_types_cannot_be_mixed() {
    use millpond_wire::messages::GroupHeartbeat;
    let mut harness = Harness::new(T);
    harness.heartbeat(&join("a", &["t"])).expect("joined");
    let native = GroupHeartbeat {
        group: "g".into(),
        member_id: "n".into(),
        topics: vec!["t".into()],
        ..GroupHeartbeat::default()
    };
    assert_eq!(
        harness.coordinator.heartbeat(0, "host", &native),
        Err(NativeRefused::WrongGroupType { group: "g".into() })
    );
    harness
        .coordinator
        .heartbeat(0, "host", &GroupHeartbeat { group: "n".into(), ..native })
        .expect("joined");
    assert_eq!(
        harness.heartbeat(&ConsumerHeartbeat { group: "n".into(), ..join("a", &["t"]) }),
        Err(Refused::Inconsistent { protocol_type: String::new() })
    );
    let listed: Vec<(String, String, u32)> = harness
        .coordinator
        .list()
        .groups
        .into_iter()
        .map(|g| (g.group, g.sort, g.members))
        .collect();
    assert_eq!(listed, [("g".into(), "consumer".into(), 1), ("n".into(), "native".into(), 1)]);
    let reply = harness
        .coordinator
        .describe(&millpond_wire::messages::DescribeGroup { group: "g".into() })
        .expect("it is there");
    assert_eq!(
        (reply.sort.as_str(), reply.epoch, reply.members[0].owned[0].partitions.len()),
        ("consumer", 1, 12)
    );
}

proptest! {
    #[test]
    fn partition_runs_round_trip(
        all in proptest::collection::btree_set((1_u64..6, 0_u32..40), 0..60),
    ) {
        let all: BTreeSet<Slot> =
            all.into_iter().map(|(topic_id, partition)| Slot { topic_id, partition }).collect();
        prop_assert_eq!(stored::slots(&stored::runs(all.iter())), Some(all));
    }

    #[test]
    fn arbitrary_runs_do_not_panic(runs in proptest::collection::vec(any::<u64>(), 0..12)) {
        let _ = stored::slots(&runs);
    }
}

/// Each consecutive revocation gets the full timeout.
#[test]
fn revocation_deadline_resets_for_each_revocation() {
    let id: Arc<str> = "m".into();
    let mut owners: member::Owners =
        slots(7, 0..3).into_iter().map(|slot| (slot, Arc::clone(&id))).collect();
    let mut member = member::Member {
        assigned: slots(7, 0..3),
        target: slots(7, 0..2),
        ..member::Member::default()
    };
    assert!(member.reconcile(&id, 1, None, &mut owners));
    assert_eq!(member.revoking, slots(7, [2]));
    member.revoke_by_ms = Some(20_000);
    member.target = slots(7, 0..1);
    assert!(!member.reconcile(&id, 2, None, &mut owners), "the first revocation is still pending");
    assert_eq!(member.revoke_by_ms, Some(20_000));
    assert!(member.reconcile(&id, 2, Some(&slots(7, 0..2)), &mut owners));
    assert_eq!((member.revoking, member.revoke_by_ms), (slots(7, [1]), None));
}
