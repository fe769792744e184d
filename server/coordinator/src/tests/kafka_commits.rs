//! Tests that offset commits are validated as by Kafka's group coordinator.

use super::*;
use crate::{
    classic::{Join, Joined, MemberRef, Protocol, Refused},
    consumer::ConsumerHeartbeat,
};
use bytes::Bytes;

const UNKNOWN: Result<usize, &str> = Err("unknown member");
const ACCEPTED: Result<usize, &str> = Ok(1);

fn coordinator() -> Coordinator {
    let mut coordinator = Coordinator::new();
    coordinator.set_topics(topics(&[("t", 4)]));
    coordinator
}

fn position() -> Vec<Position> {
    vec![Position { topic: "t".into(), offset: 5, ..Position::default() }]
}

/// Returns the number of records that a commit by this member and epoch writes, without and with a
/// transaction.
fn commit(
    coordinator: &mut Coordinator,
    member: &str,
    generation: i32,
) -> [Result<usize, &'static str>; 2] {
    let identity =
        MemberRef { group: "g".into(), member: member.into(), instance: None, generation };
    let plain = coordinator.commit_from_kafka(times(0), &identity, position(), None);
    let within = coordinator.commit_in_transaction(times(0), &identity, position(), 7, 1);
    [plain, within].map(|commit| match commit {
        Ok(commit) => Ok(commit.records.len()),
        Err(Refused::UnknownMember { .. }) => Err("unknown member"),
        Err(Refused::UnknownGroup { .. }) => Err("unknown group"),
        Err(Refused::Generation { .. }) => Err("generation"),
        Err(Refused::StaleEpoch { .. }) => Err("stale epoch"),
        Err(Refused::Rebalance) => Err("rebalance"),
        Err(_) => Err("another refusal"),
    })
}

/// A consumer with manual assignment commits with epoch -1. A KIP-848 client still sends its
/// generated member id.
#[test]
fn without_members_any_sender_without_an_epoch_may_commit() {
    let mut coordinator = coordinator();
    for member in ["", "chosen-by-the-client"] {
        assert_eq!(commit(&mut coordinator, member, -1), [ACCEPTED, ACCEPTED]);
        assert_eq!(commit(&mut coordinator, member, 0), [Err("unknown group"); 2]);
        assert_eq!(commit(&mut coordinator, member, 3), [Err("unknown group"); 2]);
    }
    // The same once the group has committed offsets.
    let identity = MemberRef { group: "g".into(), generation: -1, ..MemberRef::default() };
    let records = coordinator
        .commit_from_kafka(times(0), &identity, position(), None)
        .expect("accepted")
        .records;
    put(&mut coordinator, &records);
    assert_eq!(commit(&mut coordinator, "chosen-by-the-client", -1), [ACCEPTED, ACCEPTED]);
    assert_eq!(commit(&mut coordinator, "chosen-by-the-client", 3), [UNKNOWN, UNKNOWN]);
}

#[test]
fn members_of_kip_848_commit_by_their_epochs() {
    let mut coordinator = coordinator();
    let request = ConsumerHeartbeat {
        group: "g".into(),
        member: "m".into(),
        rebalance_timeout_ms: Some(1_000),
        names: Some(vec!["t".into()]),
        owned: Some(BTreeSet::new()),
        ..ConsumerHeartbeat::default()
    };
    let epoch = coordinator.heartbeat_consumer(0, request, String::new()).expect("joined").epoch;
    assert_eq!(commit(&mut coordinator, "m", epoch), [ACCEPTED, ACCEPTED]);
    assert_eq!(commit(&mut coordinator, "m", epoch + 1), [Err("stale epoch"); 2]);
    assert_eq!(commit(&mut coordinator, "m", -1), [Err("stale epoch"); 2]);
    assert_eq!(commit(&mut coordinator, "other", -1), [UNKNOWN, UNKNOWN]);
    assert_eq!(
        commit(&mut coordinator, "", -1),
        [UNKNOWN, ACCEPTED],
        "a transactional id fences by itself"
    );
    assert_eq!(commit(&mut coordinator, "", epoch), [UNKNOWN, UNKNOWN]);
}

#[test]
fn classic_commits_need_current_generation_and_only_transactions_commit_during_sync() {
    let mut coordinator = coordinator();
    let join = Join {
        group: "g".into(),
        member: String::new(),
        instance: None,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata: Bytes::new() }],
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        client_id: String::new(),
        host: String::new(),
        requires_member_id: false,
        may_skip: false,
    };
    let mut response = coordinator.join(0, join, "m".into()).expect("accepted").response;
    coordinator.tick(classic::INITIAL_DELAY_MS, "g");
    coordinator.tick(2 * classic::INITIAL_DELAY_MS, "g");
    let Joined { generation, .. } = response.try_recv().expect("answered").expect("joined");
    assert_eq!(commit(&mut coordinator, "m", generation), [Err("rebalance"), ACCEPTED]);
    assert_eq!(commit(&mut coordinator, "m", generation + 1), [Err("generation"); 2]);
    assert_eq!(commit(&mut coordinator, "m", -1), [Err("generation"); 2]);
    assert_eq!(commit(&mut coordinator, "other", generation), [UNKNOWN, UNKNOWN]);
    assert_eq!(commit(&mut coordinator, "other", -1), [UNKNOWN, UNKNOWN]);
    assert_eq!(commit(&mut coordinator, "", -1), [UNKNOWN, ACCEPTED]);
}

/// Kafka clients reset a group by committing -1 or -2 and read these values back. Other clients see
/// no committed offset.
#[test]
fn negative_offsets_are_visible_only_to_kafka_clients() {
    let mut coordinator = coordinator();
    let identity = MemberRef { group: "g".into(), generation: -1, ..MemberRef::default() };
    for offset in [-1_i64, -2, i64::MIN] {
        let position = Position { topic: "t".into(), offset: offset as u64, ..Position::default() };
        let records = coordinator
            .commit_from_kafka(times(0), &identity, vec![position.clone()], None)
            .expect("accepted")
            .records;
        put(&mut coordinator, &records);
        assert_eq!(coordinator.fetch_all_offsets("g").offsets, std::slice::from_ref(&position));
        assert!(
            coordinator
                .fetch_offsets(&FetchOffsets { group: "g".into(), partitions: Vec::new() })
                .offsets
                .is_empty()
        );
        assert!(
            coordinator
                .describe(&DescribeGroup { group: "g".into() })
                .expect("known")
                .offsets
                .is_empty()
        );
        let native = CommitOffsets {
            group: "g".into(),
            offsets: vec![position],
            ..CommitOffsets::default()
        };
        assert_eq!(
            coordinator.commit(1, &native).expect_err("refused").code(),
            Code::InvalidArgument
        );
    }
}
