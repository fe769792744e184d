//! Example-based tests of native groups and committed offsets.

use super::*;

fn with(list: &[(&str, u32)]) -> Coordinator {
    let mut c = Coordinator::new();
    assert!(c.set_topics(topics(list)).is_empty());
    c
}

fn heartbeat(member: &str, epoch: i64, wants: &[&str], owned: &[(&str, u32)]) -> GroupHeartbeat {
    GroupHeartbeat {
        group: "g".into(),
        member_id: member.into(),
        member_epoch: epoch,
        topics: wants.iter().map(|t| (*t).to_owned()).collect(),
        owned: unflat(&owned.iter().map(|(t, p)| ((*t).to_owned(), *p)).collect()),
        session_timeout_ms: 10_000,
        client_id: "app".into(),
    }
}

fn send(c: &mut Coordinator, now: u64, request: &GroupHeartbeat) -> (i64, Vec<(String, u32)>) {
    let reply = c.heartbeat(now, "host", request).expect("accepted");
    c.check();
    (reply.member_epoch, flat(&reply.assigned).into_iter().collect())
}

fn t(p: u32) -> (String, u32) {
    ("t".into(), p)
}

fn position(partition: u32, offset: u64) -> Position {
    Position { topic: "t".into(), partition, offset, metadata: String::new(), leader_epoch: None }
}

fn commit(member: &str, epoch: i64, offsets: Vec<Position>) -> CommitOffsets {
    CommitOffsets {
        group: "g".into(),
        member_id: member.into(),
        member_epoch: epoch,
        offsets,
        sequence: 0,
        committer: 0,
    }
}

fn apply(c: &mut Coordinator, records: &[Record]) {
    for r in records {
        c.apply(&r.key, r.value.as_deref()).expect("valid record");
    }
    c.check();
}

fn code(refused: Result<impl Sized, Refused>) -> Code {
    refused.map(|_| ()).expect_err("refused").code()
}

#[test]
fn commit_that_follows_an_unapplied_import_ranks_after_it() {
    let mut c = with(&[("t", 1)]);
    let position = |offset| Position { topic: "t".into(), offset, ..Position::default() };
    let foreign = |committed_ms| CommittedOffset {
        group: "g".into(),
        position: position(9),
        committed_ms,
        producer_id: None,
        is_imported: true,
    };
    let imported = c.import(&foreign(500)).expect("the group has no members");
    assert!(c.import(&foreign(400)).is_err(), "it would replace the later one");
    let local = c.commit(100, &commit("", 0, vec![position(3)])).expect("accepted");
    let record = &local.records[0];
    let (written, _) = CommittedOffset::read(&record.key, record.value.as_deref()).expect("valid");
    assert_eq!(written.committed_ms, 501);
    apply(&mut c, imported.as_slice());
    apply(&mut c, &local.records);
    assert!(c.importing.is_empty());
}

#[test]
fn member_renews_old_offsets_for_other_regions() {
    let (mut c, day_ms) = (with(&[("t", 1)]), 86_400_000);
    let position = Position { topic: "t".into(), offset: 3, ..Position::default() };
    let committed = c.commit(100, &commit("", 0, vec![position])).expect("accepted");
    apply(&mut c, &committed.records);
    assert!(c.renew_offsets(2 * day_ms, |_| true).is_empty(), "the group has no members");
    send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    assert!(
        c.renew_offsets(day_ms, |_| true).is_empty()
            && c.renew_offsets(2 * day_ms, |_| false).is_empty()
    );
    let renewed = c.renew_offsets(2 * day_ms, |_| true).remove(0);
    let (read, _) = CommittedOffset::read(&renewed.key, renewed.value.as_deref()).expect("valid");
    assert_eq!((read.position.offset, read.committed_ms), (3, 2 * day_ms));
}

#[test]
fn partition_moves_only_after_revocation_is_acknowledged() {
    let mut c = with(&[("t", 2)]);
    let (a1, got) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    assert_eq!(got, [t(0), t(1)]);
    let (b1, got) = send(&mut c, 10, &heartbeat("b", 0, &["t"], &[]));
    assert_eq!(got, [], "a may own both");
    let waits =
        c.heartbeat(11, "host", &heartbeat("b", b1, &["t"], &[])).expect("accepted").heartbeat_ms;
    assert_eq!(u64::from(waits), HEARTBEAT_WAITING_MS);

    let (a2, got) = send(&mut c, 20, &heartbeat("a", a1, &["t"], &[("t", 0), ("t", 1)]));
    assert_eq!(got, [t(0)]);
    assert!(a2 > a1);
    assert_eq!(
        send(&mut c, 30, &heartbeat("b", b1, &["t"], &[])).1,
        [],
        "a has not acknowledged the revocation"
    );
    // A delayed heartbeat from a: it reports no partitions, but with an old epoch.
    assert_eq!(send(&mut c, 31, &heartbeat("a", a1, &["t"], &[])), (a2, vec![t(0)]));
    assert_eq!(
        send(&mut c, 32, &heartbeat("b", b1, &["t"], &[])).1,
        [],
        "an old epoch proves nothing"
    );

    assert_eq!(send(&mut c, 40, &heartbeat("a", a2, &["t"], &[("t", 0)])), (a2, vec![t(0)]));
    let (b2, got) = send(&mut c, 50, &heartbeat("b", b1, &["t"], &[]));
    assert_eq!(got, [t(1)]);
    assert_eq!(c.list().groups[0].state, "stable");
    let stable =
        c.heartbeat(60, "host", &heartbeat("b", b2, &["t"], &[("t", 1)])).expect("accepted");
    assert_eq!((stable.member_epoch, u64::from(stable.heartbeat_ms)), (b2, HEARTBEAT_MS));
}

#[test]
fn lost_response_is_repeated_and_counts_as_owned() {
    let mut c = with(&[("t", 1)]);
    let (a1, got) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    assert_eq!(
        send(&mut c, 1, &heartbeat("a", 0, &["t"], &[])),
        (a1, got),
        "a retried join gets the same response"
    );
    assert_eq!(
        send(&mut c, 2, &heartbeat("b", 0, &["t"], &[])).1,
        [],
        "a may have received the first response"
    );
}

#[test]
fn expired_members_lose_partitions_and_are_fenced() {
    let mut c = with(&[("t", 1)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    let (b1, _) = send(&mut c, 5_000, &heartbeat("b", 0, &["t"], &[]));
    assert!(c.expire(9_999).is_empty());
    assert_eq!(c.expire(10_000), [Expired { group: "g".into(), member: "a".into() }]);
    c.check();
    assert_eq!(send(&mut c, 10_001, &heartbeat("b", b1, &["t"], &[])).1, [t(0)]);
    assert_eq!(
        code(c.heartbeat(10_002, "host", &heartbeat("a", a1, &["t"], &[("t", 0)]))),
        Code::UnknownMember
    );
    assert_eq!(code(c.commit(1, &commit("a", a1, vec![position(0, 5)]))), Code::UnknownMember);
    let (a2, _) = send(&mut c, 10_003, &heartbeat("a", 0, &["t"], &[]));
    assert!(a2 > a1, "epochs are never reused");
    assert_eq!(c.expire(99_999).len(), 2);
    assert!(c.list().groups.is_empty(), "a group without members and offsets is removed");
}

/// A member loses a partition, another advances its offset, and the first regains it. A delayed
/// commit from the first ownership is rejected (KIP-1251).
#[test]
fn commit_from_earlier_ownership_is_fenced() {
    let mut c = with(&[("t", 2)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    let (b1, _) = send(&mut c, 1, &heartbeat("b", 0, &["t"], &[]));
    let (a2, _) = send(&mut c, 2, &heartbeat("a", a1, &["t"], &[("t", 0), ("t", 1)]));
    send(&mut c, 3, &heartbeat("a", a2, &["t"], &[("t", 0)]));
    let (b2, got) = send(&mut c, 4, &heartbeat("b", b1, &["t"], &[]));
    assert_eq!(got, [t(1)]);
    let kept = c.commit(1, &commit("b", b2, vec![position(1, 12)])).expect("accepted").records;
    apply(&mut c, &kept);
    send(&mut c, 5, &heartbeat("b", -1, &["t"], &[]));
    let (a3, got) = send(&mut c, 6, &heartbeat("a", a2, &["t"], &[("t", 0)]));
    assert_eq!(got, [t(0), t(1)]);
    for late in [a1, a2] {
        let commit = c
            .commit(1, &commit("a", late, vec![position(0, 3), position(1, 11)]))
            .expect("it is a member");
        let refused: Vec<_> = commit
            .reply
            .failures
            .iter()
            .map(|f| (f.position, f.failure.as_ref().map(|failure| failure.code())))
            .collect();
        assert_eq!(
            refused,
            [(1, Some(Code::FencedMember))],
            "a partition that was never revoked accepts any epoch of the member"
        );
    }
    assert!(
        c.commit(1, &commit("a", a3, vec![position(1, 13)]))
            .expect("accepted")
            .reply
            .failures
            .is_empty()
    );
}

#[test]
fn member_that_never_revokes_is_removed() {
    let mut c = with(&[("t", 1)]);
    let (mut a, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    (a, _) = send(&mut c, 1, &heartbeat("a", a, &["u"], &[("t", 0)]));
    let mut now = 1;
    while c.expire(now).is_empty() {
        now += 1_000;
        assert!(now < 2 * REVOKE_MS_MAX, "it is still there");
        if c.list().groups[0].members > 0 && now <= REVOKE_MS_MAX {
            send(&mut c, now, &heartbeat("a", a, &["u"], &[("t", 0)]));
        }
    }
    assert!(now >= REVOKE_MS_MAX);
    assert_eq!(
        code(c.heartbeat(now, "host", &heartbeat("a", a, &["u"], &[]))),
        Code::UnknownMember
    );
}

#[test]
fn stale_and_impossible_epochs_are_fenced() {
    let mut c = with(&[("t", 4)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    send(&mut c, 1, &heartbeat("b", 0, &["t"], &[]));
    let (a2, _) = send(&mut c, 2, &heartbeat("a", a1, &["t"], &[]));
    send(&mut c, 3, &heartbeat("a", a2, &["t"], &[]));
    assert_eq!(code(c.heartbeat(4, "host", &heartbeat("a", a1, &["t"], &[]))), Code::FencedMember);
    assert_eq!(
        code(c.heartbeat(4, "host", &heartbeat("a", a2 + 9, &["t"], &[]))),
        Code::FencedMember
    );
    assert_eq!(code(c.heartbeat(4, "host", &heartbeat("x", 7, &["t"], &[]))), Code::UnknownMember);
    assert_eq!(
        code(c.heartbeat(4, "host", &heartbeat("a", -7, &["t"], &[]))),
        Code::InvalidArgument
    );
    c.check();
}

#[test]
fn leaving_frees_at_once_and_may_be_repeated() {
    let mut c = with(&[("t", 1)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    let (b1, _) = send(&mut c, 1, &heartbeat("b", 0, &["t"], &[]));
    assert_eq!(send(&mut c, 2, &heartbeat("a", -1, &[], &[])).0, -1);
    assert_eq!(send(&mut c, 3, &heartbeat("b", b1, &["t"], &[])).1, [t(0)]);
    assert_eq!(send(&mut c, 4, &heartbeat("a", -1, &[], &[])).0, -1);
    assert_eq!(code(c.heartbeat(5, "host", &heartbeat("a", a1, &["t"], &[]))), Code::UnknownMember);
}

#[test]
fn assignment_follows_topic_changes() {
    let mut c = with(&[]);
    let (a, got) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    assert_eq!(got, []);
    c.set_topics(topics(&[("t", 1)]));
    let (a, got) = send(&mut c, 1, &heartbeat("a", a, &["t"], &[]));
    assert_eq!(got, [t(0)]);
    c.set_topics(topics(&[("t", 3)]));
    let (a, got) = send(&mut c, 2, &heartbeat("a", a, &["t"], &[("t", 0)]));
    assert_eq!(got, [t(0), t(1), t(2)]);
    let before = c.describe(&DescribeGroup { group: "g".into() }).expect("there").epoch;
    c.set_topics(topics(&[("t", 3), ("u", 1)]));
    let after = c.describe(&DescribeGroup { group: "g".into() }).expect("there").epoch;
    assert_eq!(before, after, "an unsubscribed topic does not change the epoch");
    c.set_topics(topics(&[]));
    assert_eq!(send(&mut c, 3, &heartbeat("a", a, &["t"], &[("t", 0)])).1, []);
}

#[test]
fn members_commit_only_owned_partitions() {
    let mut c = with(&[("t", 2)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    let (b1, _) = send(&mut c, 1, &heartbeat("b", 0, &["t"], &[]));
    let plan = c
        .commit(1, &commit("a", a1, vec![position(0, 7), position(1, 8), position(2, 9)]))
        .expect("accepted");
    assert_eq!(plan.records.len(), 2);
    let failures: Vec<_> = plan
        .reply
        .failures
        .iter()
        .map(|f| (f.position, f.failure.clone().map(|f| f.code)))
        .collect();
    assert_eq!(failures, [(2, Some(Code::UnknownTopic as i32))]);
    let all = FetchOffsets { group: "g".into(), partitions: vec![] };
    assert!(c.fetch_offsets(&all).offsets.is_empty(), "a commit is invisible until it is applied");
    apply(&mut c, &plan.records);
    assert_eq!(c.fetch_offsets(&all).offsets, [position(0, 7), position(1, 8)]);
    let one = FetchOffsets {
        partitions: vec![TopicPartitions { topic: "t".into(), partitions: vec![1, 5] }],
        ..all.clone()
    };
    assert_eq!(c.fetch_offsets(&one).offsets, [position(1, 8)]);

    // After a has revoked t-1, it cannot commit for it.
    let (a2, _) = send(&mut c, 2, &heartbeat("a", a1, &["t"], &[("t", 0), ("t", 1)]));
    let late = c.commit(1, &commit("a", a1, vec![position(1, 9)])).expect("accepted");
    assert!(late.reply.failures.is_empty(), "it may still own it");
    send(&mut c, 3, &heartbeat("a", a2, &["t"], &[("t", 0)]));
    // A commit with an older sequence number is rejected; a retry with the same one is accepted.
    let counted =
        |sequence, offset| CommitOffsets { sequence, ..commit("a", a2, vec![position(0, offset)]) };
    for (sequence, kept) in [(5, 1), (4, 0), (5, 1), (6, 1)] {
        let plan = c.commit(1, &counted(sequence, 7)).expect("accepted");
        assert_eq!((plan.records.len(), plan.reply.failures.len()), (kept, 1 - kept), "{sequence}");
    }
    let late = c.commit(1, &commit("a", a2, vec![position(1, 9)])).expect("accepted");
    assert!(late.records.is_empty());
    assert_eq!(
        late.reply.failures[0].failure.as_ref().map(|f| f.code),
        Some(Code::FencedMember as i32)
    );
    assert_eq!(code(c.commit(1, &commit("a", a2 + 50, vec![]))), Code::FencedMember);
    assert_eq!(code(c.commit(1, &commit("", 0, vec![position(0, 1)]))), Code::GroupNotEmpty);
    assert_eq!(code(c.delete(&DeleteGroup { group: "g".into() }, 9)), Code::GroupNotEmpty);
    let _ = b1;
}

/// A delayed non-member commit does not overwrite a newer one from the same client, whether that is
/// applied, only appended, or replayed by a new leader. Retries and other clients' commits are
/// accepted.
#[test]
fn delayed_non_member_commit_is_ignored() {
    let mut c = with(&[("t", 2)]);
    let counted = |committer, sequence, offset| CommitOffsets {
        sequence,
        committer,
        ..commit("", 0, vec![position(0, offset)])
    };
    let mut log = Vec::new();
    for (committer, sequence, offset, kept) in [
        (7, 5, 10, 1),
        (7, 4, 9, 0),
        (7, 5, 10, 1),
        (7, 6, 11, 1),
        (8, 1, 12, 1),
        (8, 0, 13, 1),
        (0, 3, 14, 1),
    ] {
        let plan = c.commit(1, &counted(committer, sequence, offset)).expect("accepted");
        assert_eq!(
            (plan.records.len(), plan.reply.failures.len()),
            (kept, 0),
            "{committer} {sequence}"
        );
        c.written(&plan.records);
        let again =
            c.commit(1, &counted(committer, sequence.saturating_sub(1), 1)).expect("accepted");
        assert_eq!(
            again.records.len(),
            usize::from(committer == 0 || sequence <= 1),
            "older commit while {committer} {sequence} is appended but not applied"
        );
        apply(&mut c, &plan.records);
        log.extend(plan.records);
    }
    let plan = c.commit(1, &counted(7, 9, 20)).expect("accepted");
    log.extend(plan.records);
    let mut next = with(&[("t", 2)]);
    apply(&mut next, &log);
    assert!(
        next.commit(1, &counted(7, 8, 19)).expect("accepted").records.is_empty(),
        "a new leader also detects the older commit"
    );
    assert_eq!(next.commit(1, &counted(7, 10, 21)).expect("accepted").records.len(), 1);
}

/// A commit sent before a member expired can arrive after it has rejoined and fetched the offsets.
/// If accepted, the member's next commit would move the offset backwards.
#[test]
fn commit_from_earlier_membership_is_fenced() {
    let mut c = with(&[("t", 1)]);
    let (a1, _) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
    assert_eq!(c.expire(10_000).len(), 1);
    let (a2, _) = send(&mut c, 10_001, &heartbeat("a", 0, &["t"], &[]));
    assert_eq!(code(c.commit(1, &commit("a", a1, vec![position(0, 5)]))), Code::FencedMember);
    let (a3, _) = send(&mut c, 10_002, &heartbeat("a", a2, &["t", "u"], &[("t", 0)]));
    assert_eq!(a3, a2, "the assignment is unchanged");
    assert_eq!(
        c.commit(1, &commit("a", a2, vec![position(0, 6)]))
            .expect("it is a member by this epoch")
            .records
            .len(),
        1
    );
    // The assignment grows. A commit in flight still belongs to the same membership.
    c.set_topics(topics(&[("t", 1), ("u", 1)]));
    let (a4, _) = send(&mut c, 10_003, &heartbeat("a", a2, &["t", "u"], &[("t", 0)]));
    assert!(a4 > a2);
    assert_eq!(
        c.commit(1, &commit("a", a2, vec![position(0, 7)]))
            .expect("it is a member by this epoch")
            .records
            .len(),
        1
    );
}

#[test]
fn epochs_from_previous_coordinator_are_fenced() {
    let epoch_bases = [(1, 1_000), (1_000, 1), (7, 7 + (1 << 32))];
    for (before, after) in epoch_bases {
        let start = |epochs| {
            let mut c = Coordinator::with_epochs_after(epochs);
            c.set_topics(topics(&[("t", 1)]));
            let (epoch, got) = send(&mut c, 0, &heartbeat("a", 0, &["t"], &[]));
            assert_eq!(got, [t(0)]);
            (c, epoch)
        };
        let (_, old) = start(before);
        let (mut c, new) = start(after);
        assert_ne!(old, new);
        assert_eq!(code(c.commit(1, &commit("a", old, vec![position(0, 5)]))), Code::FencedMember);
        assert_eq!(
            code(c.heartbeat(1, "host", &heartbeat("a", old, &["t"], &[]))),
            Code::FencedMember
        );
        assert_eq!(
            c.commit(1, &commit("a", new, vec![position(0, 5)]))
                .expect("it is a member")
                .records
                .len(),
            1
        );
    }
}

#[test]
fn offsets_survive_restart_but_not_topic_deletion() {
    let mut c = with(&[("t", 2)]);
    let plan = c
        .commit(1, &commit("", 0, vec![position(0, 7), position(1, 8)]))
        .expect("the group is empty");
    apply(&mut c, &plan.records);
    let mut again = with(&[("t", 2)]);
    apply(&mut again, &plan.records);
    let all = FetchOffsets { group: "g".into(), partitions: vec![] };
    assert_eq!(again.fetch_offsets(&all), c.fetch_offsets(&all));
    assert_eq!(again.list().groups[0].state, "empty");

    // A topic recreated under the same name is a different topic.
    let recreated: BTreeMap<_, _> =
        [(Arc::from("t"), TopicView { topic_id: 99, partitions: 2 })].into();
    let gone = again.set_topics(recreated);
    assert_eq!(gone.len(), 2);
    assert!(again.fetch_offsets(&all).offsets.is_empty());
    // Commit for the new topic before the tombstones are written.
    let kept = again.commit(1, &commit("", 0, vec![position(1, 1)])).expect("the group is empty");
    apply(&mut again, &kept.records);
    let stale = again.still_stale(&gone);
    assert_eq!(stale, gone[..1]);
    apply(&mut again, &stale);
    assert!(again.still_stale(&gone).is_empty());
    assert_eq!(again.fetch_offsets(&all).offsets, [position(1, 1)]);
    let recreated: BTreeMap<_, _> =
        [(Arc::from("t"), TopicView { topic_id: 100, partitions: 2 })].into();
    let gone = again.set_topics(recreated);
    apply(&mut again, &gone);
    assert_eq!(code(again.describe(&DescribeGroup { group: "g".into() })), Code::UnknownGroup);

    // The topic was deleted while the server was down. The first `set_topics` detects that.
    let mut late = Coordinator::new();
    apply(&mut late, &plan.records);
    assert_eq!(late.set_topics(topics(&[("u", 1)])).len(), 2);
    assert!(late.set_topics(topics(&[("u", 1), ("v", 1)])).is_empty());

    let gone = c.delete(&DeleteGroup { group: "g".into() }, 1).expect("the group is empty");
    assert_eq!(gone.len(), 1);
    apply(&mut c, &gone);
    let gone = c.delete(&DeleteGroup { group: "g".into() }, 9).expect("the group is empty");
    apply(&mut c, &gone);
    assert!(c.list().groups.is_empty());
    assert_eq!(code(c.delete(&DeleteGroup { group: "g".into() }, 9)), Code::UnknownGroup);
}

#[test]
fn limits_are_enforced() {
    let mut c = with(&[("t", 1)]);
    let refuse = |c: &mut Coordinator, change: &dyn Fn(&mut GroupHeartbeat)| {
        let mut b = heartbeat("a", 0, &["t"], &[]);
        change(&mut b);
        code(c.heartbeat(0, "host", &b))
    };
    assert_eq!(refuse(&mut c, &|b| b.group = String::new()), Code::InvalidArgument);
    assert_eq!(refuse(&mut c, &|b| b.member_id = "x".repeat(256)), Code::InvalidArgument);
    assert_eq!(refuse(&mut c, &|b| b.topics = vec!["t".into(); 1_001]), Code::InvalidArgument);
    assert_eq!(refuse(&mut c, &|b| b.session_timeout_ms = 10), Code::InvalidArgument);
    for i in 0..MEMBERS_PER_GROUP_MAX {
        c.heartbeat(0, "host", &heartbeat(&format!("m{i}"), 0, &["t"], &[]))
            .expect("below the limit");
    }
    assert_eq!(refuse(&mut c, &|_| {}), Code::Overloaded);
    let mut long = position(0, 1);
    long.metadata = "x".repeat(METADATA_BYTES_MAX + 1);
    let c = with(&[("t", 1)]);
    let plan =
        c.commit(1, &commit("", 0, vec![long])).expect("one offset is invalid, not the request");
    assert_eq!(
        plan.reply.failures[0].failure.as_ref().map(|f| f.code),
        Some(Code::InvalidArgument as i32)
    );
    assert_eq!(
        code(c.commit(1, &commit("", 0, vec![position(0, 1); 1_001]))),
        Code::InvalidArgument
    );
}

#[test]
fn invalid_records_are_rejected() {
    let mut c = with(&[]);
    for (key, value) in [
        (&b""[..], None),
        (b"\x02abc", None),
        (b"\x01\xff\xff", None),
        (b"\x01", Some(&b"\x09"[..])),
    ] {
        c.apply(key, value).expect_err("refused");
        c.check();
    }
}

#[test]
fn group_to_partition_hash_is_stable() {
    // Part of the format: these must never change.
    assert_eq!(
        (partition_of("", 50), partition_of("g", 50), partition_of("billing", 50)),
        (37, 24, 24)
    );
    assert_eq!(partition_of("anything", 1), 0);
}

/// Decodes the exact bytes of a record that predates leader epochs, and of one that has a leader
/// epoch.
#[test]
fn leader_epoch_is_optional_in_offset_records() {
    let mut c = with(&[("t", 2)]);
    let key = |partition: u8| {
        [&[1, 10, 1, b'g', 18, 1, b't'][..], if partition > 0 { &[24, 1][..] } else { &[] }]
            .concat()
    };
    // Offset 7, and the topic's id.
    c.apply(&key(0), Some(&[1, 8, 7, 24, 10])).expect("it is read");
    c.apply(&key(1), Some(&[1, 8, 8, 24, 10, 48, 6])).expect("it is read");
    let fetched = |c: &Coordinator| {
        c.readable_offsets("g").map(|p| (p.partition, p.offset, p.leader_epoch)).collect::<Vec<_>>()
    };
    assert_eq!(fetched(&c), [(0, 7, None), (1, 8, Some(3))]);
    let new = Position { leader_epoch: Some(4), ..position(0, 9) };
    let records = c.commit(1, &commit("", 0, vec![new])).expect("the group is empty").records;
    apply(&mut c, &records);
    assert_eq!(fetched(&c), [(0, 9, Some(4)), (1, 8, Some(3))]);
}

/// Native clients read by topic name, so the owner of a deleted partition may be reading the new
/// one.
#[test]
fn partition_of_recreated_topic_has_one_owner() {
    let mut c = with(&[("t", 1)]);
    let (b1, _) = send(&mut c, 0, &heartbeat("b", 0, &["t"], &[]));
    let (a1, _) = send(&mut c, 1, &heartbeat("a", 0, &["t"], &[]));
    c.set_topics(topics(&[]));
    let (b2, _) = send(&mut c, 2, &heartbeat("b", b1, &[], &[("t", 0)]));
    c.set_topics([(Arc::from("t"), TopicView { topic_id: 99, partitions: 1 })].into());
    send(&mut c, 3, &heartbeat("b", b2, &[], &[("t", 0)]));
    assert_eq!(send(&mut c, 4, &heartbeat("a", a1, &["t"], &[])).1, []);
    send(&mut c, 5, &heartbeat("b", b2, &[], &[]));
    let (a2, got) = send(&mut c, 6, &heartbeat("a", a1, &["t"], &[]));
    assert_eq!(got, [t(0)]);
    let plan = c.commit(1, &commit("a", a2, vec![position(0, 1)])).expect("accepted");
    apply(&mut c, &plan.records);
    assert_eq!(c.fetch_all_offsets("g").offsets, [position(0, 1)]);
}
