//! Validation of offset commits by the group coordinator, tested with raw requests. Apache Kafka
//! 4.1 returns the same codes.

use crate::{
    harness::wait::{holds, until},
    kafka::raw::Raw,
};
use kafka_protocol::{
    messages::{
        AddOffsetsToTxnRequest, ConsumerGroupHeartbeatRequest, CreateTopicsRequest, GroupId,
        InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest,
        OffsetDeleteRequest, OffsetFetchRequest, ProducerId, SyncGroupRequest, TopicName,
        TransactionalId, TxnOffsetCommitRequest,
        create_topics_request::CreatableTopic,
        join_group_request::JoinGroupRequestProtocol,
        leave_group_request::MemberIdentity,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        sync_group_request::SyncGroupRequestAssignment,
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    protocol::StrBytes,
};

const NONE: i16 = 0;
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;
const REBALANCE_IN_PROGRESS: i16 = 27;
const STALE_MEMBER_EPOCH: i16 = 113;
const INVALID_REQUEST: i16 = 42;
const CONCURRENT_TRANSACTIONS: i16 = 51;
const GROUP_ID_NOT_FOUND: i16 = 69;
const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
const PRODUCER_FENCED: i16 = 90;
const TOPIC: &str = "commits";

fn text(string: &str) -> StrBytes {
    StrBytes::from_string(string.to_owned())
}

fn topic() -> TopicName {
    TopicName(text(TOPIC))
}

/// Sends InitProducerId with the previous producer ID and epoch, or (-1, -1). Returns the error
/// code, ID and epoch.
fn init(raw: &mut Raw, id: &str, (producer, epoch): (i64, i16)) -> (i16, i64, i16) {
    let request =
        InitProducerIdRequest::default().with_transactional_id(Some(TransactionalId(text(id))));
    let request = request
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(producer))
        .with_producer_epoch(epoch);
    until("the coordinator responds", || {
        let response = raw.call(4, &request).expect("a response");
        let retriable =
            [COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, CONCURRENT_TRANSACTIONS];
        holds(!retriable.contains(&response.error_code), &response)?;
        Ok((response.error_code, response.producer_id.0, response.producer_epoch))
    })
}

/// A raw client with the producer ID and epoch for its transactional commits.
struct Client {
    raw: Raw,
    producer: (ProducerId, i16),
}

impl Client {
    fn connect(server: &str) -> Self {
        let mut raw = Raw::connect(server);
        let wanted = CreatableTopic::default()
            .with_name(topic())
            .with_num_partitions(1)
            .with_replication_factor(1);
        raw.call(
            5,
            &CreateTopicsRequest::default().with_topics(vec![wanted]).with_timeout_ms(10_000),
        )
        .expect("a response");
        let (code, id, epoch) = init(&mut raw, "commits", (-1, -1));
        assert_eq!(code, NONE);
        Self { raw, producer: (ProducerId(id), epoch) }
    }

    fn commit(
        &mut self,
        version: i16,
        group: &str,
        (member, epoch): (&str, i32),
        offset: i64,
    ) -> i16 {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text("kept")));
        let topic =
            OffsetCommitRequestTopic::default().with_name(topic()).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(member));
        let response = self
            .raw
            .call(
                version,
                &request.with_generation_id_or_member_epoch(epoch).with_topics(vec![topic]),
            )
            .expect("a response");
        response.topics[0].partitions[0].error_code
    }

    fn commit_in_transaction(
        &mut self,
        group: &str,
        (member, epoch): (&str, i32),
        offset: i64,
    ) -> i16 {
        let id = TransactionalId(text("commits"));
        let (producer, producer_epoch) = self.producer;
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id.clone())
            .with_group_id(GroupId(text(group)));
        let added = self
            .raw
            .call(3, &request.with_producer_id(producer).with_producer_epoch(producer_epoch))
            .expect("a response");
        assert_eq!(added.error_code, NONE);
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic())
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(id)
            .with_group_id(GroupId(text(group)));
        let request = request
            .with_producer_id(producer)
            .with_producer_epoch(producer_epoch)
            .with_topics(vec![topic]);
        let response = self
            .raw
            .call(3, &request.with_member_id(text(member)).with_generation_id(epoch))
            .expect("a response");
        response.topics[0].partitions[0].error_code
    }

    /// Returns the error codes of a plain commit and of a transactional commit.
    fn both(&mut self, group: &str, who: (&str, i32)) -> (i16, i16) {
        (self.commit(9, group, who, 5), self.commit_in_transaction(group, who, 5))
    }

    fn fetch(&mut self, group: &str) -> (i64, String) {
        let topics =
            OffsetFetchRequestTopics::default().with_name(topic()).with_partition_indexes(vec![0]);
        let wanted = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![topics]));
        let response = self
            .raw
            .call(9, &OffsetFetchRequest::default().with_groups(vec![wanted.with_member_epoch(-1)]))
            .expect("a response");
        assert_eq!(response.groups[0].error_code, NONE);
        let partition = &response.groups[0].topics[0].partitions[0];
        assert_eq!(partition.error_code, NONE);
        (
            partition.committed_offset,
            partition.metadata.as_ref().map(ToString::to_string).unwrap_or_default(),
        )
    }

    fn delete(&mut self, group: &str) -> (i16, Option<i16>) {
        let partition = OffsetDeleteRequestPartition::default().with_partition_index(0);
        let topic =
            OffsetDeleteRequestTopic::default().with_name(topic()).with_partitions(vec![partition]);
        let request = OffsetDeleteRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(vec![topic]);
        let response = self.raw.call(0, &request).expect("a response");
        (response.error_code, response.topics.first().map(|topic| topic.partitions[0].error_code))
    }

    /// Joins a classic group without syncing. Returns the member ID and generation.
    fn join(&mut self, group: &str) -> (String, i32) {
        let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_protocol_type(text("consumer"));
        let request = request
            .with_protocols(vec![protocol])
            .with_session_timeout_ms(30_000)
            .with_rebalance_timeout_ms(30_000);
        let joined = self.raw.call(3, &request).expect("a response");
        assert_eq!(joined.error_code, NONE);
        (joined.member_id.to_string(), joined.generation_id)
    }

    fn sync(&mut self, group: &str, (member, generation): (&str, i32)) {
        let part = SyncGroupRequestAssignment::default().with_member_id(text(member));
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(member));
        let synced = self
            .raw
            .call(3, &request.with_generation_id(generation).with_assignments(vec![part]))
            .expect("a response");
        assert_eq!(synced.error_code, NONE);
    }

    fn leave(&mut self, group: &str, member: &str) {
        let one = MemberIdentity::default().with_member_id(text(member));
        let left = self.raw.call(
            4,
            &LeaveGroupRequest::default()
                .with_group_id(GroupId(text(group)))
                .with_members(vec![one]),
        );
        assert_eq!(left.expect("a response").members[0].error_code, NONE);
    }

    /// Sends a KIP-848 heartbeat and returns the member epoch.
    fn heartbeat(&mut self, group: &str, member: &str, epoch: i32) -> i32 {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(member));
        let request = request
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(30_000)
            .with_topic_partitions(Some(Vec::new()));
        let response = self
            .raw
            .call(0, &request.with_subscribed_topic_names(Some(vec![topic()])))
            .expect("a response");
        assert_eq!(response.error_code, NONE, "{:?}", response.error_message);
        response.member_epoch
    }
}

/// A consumer with manual assignment commits without an epoch. A KIP-848 client still sends its
/// self-generated member ID.
pub(crate) fn commit_validation_matches_kafka(server: &str) {
    let mut c = Client::connect(server);
    for member in ["", "chosen-by-the-client"] {
        let group = format!("simple-{member}");
        assert_eq!(c.both(&group, (member, -1)), (NONE, NONE));
        assert_eq!(c.both(&group, (member, 0)), (UNKNOWN_MEMBER_ID, UNKNOWN_MEMBER_ID));
    }

    let (member, generation) = c.join("classic");
    assert_eq!(
        c.both("classic", (&member, generation)),
        (REBALANCE_IN_PROGRESS, NONE),
        "partitions are not assigned yet"
    );
    c.sync("classic", (&member, generation));
    assert_eq!(c.both("classic", (&member, generation)), (NONE, NONE));
    assert_eq!(
        c.both("classic", (&member, generation + 1)),
        (ILLEGAL_GENERATION, ILLEGAL_GENERATION)
    );
    assert_eq!(c.both("classic", (&member, -1)), (ILLEGAL_GENERATION, ILLEGAL_GENERATION));
    assert_eq!(c.both("classic", ("", -1)), (UNKNOWN_MEMBER_ID, NONE));
    assert_eq!(c.both("classic", ("other", -1)), (UNKNOWN_MEMBER_ID, UNKNOWN_MEMBER_ID));
    c.leave("classic", &member);
    assert_eq!(c.both("classic", (&member, generation)), (UNKNOWN_MEMBER_ID, UNKNOWN_MEMBER_ID));
    assert_eq!(c.both("classic", (&member, -1)), (NONE, NONE));

    let epoch = c.heartbeat("modern", "member", 0);
    assert_eq!(c.both("modern", ("member", epoch)), (NONE, NONE));
    assert_eq!(c.both("modern", ("member", epoch + 1)), (STALE_MEMBER_EPOCH, ILLEGAL_GENERATION));
    assert_eq!(c.both("modern", ("member", -1)), (STALE_MEMBER_EPOCH, ILLEGAL_GENERATION));
    assert_eq!(c.both("modern", ("", -1)), (UNKNOWN_MEMBER_ID, NONE));
    assert_eq!(c.both("modern", ("other", -1)), (UNKNOWN_MEMBER_ID, UNKNOWN_MEMBER_ID));
    assert_eq!(c.delete("modern"), (NONE, Some(GROUP_SUBSCRIBED_TO_TOPIC)));
    c.heartbeat("modern", "member", -1);
    assert_eq!(c.both("modern", ("member", epoch)), (UNKNOWN_MEMBER_ID, UNKNOWN_MEMBER_ID));
    assert_eq!(c.both("modern", ("member", -1)), (NONE, NONE));
    assert_eq!(c.delete("modern"), (NONE, Some(NONE)));
    assert_eq!(c.fetch("modern"), (-1, String::new()));
    assert_eq!(c.delete("nobody"), (GROUP_ID_NOT_FOUND, None));
}

/// Some clients reset a group by committing -1 or -2 and expect to read that value back.
pub(crate) fn negative_offsets_are_kept(server: &str) {
    let mut c = Client::connect(server);
    for offset in [7, -1, -2, -77] {
        assert_eq!(c.commit(9, "reset", ("", -1), offset), NONE);
        assert_eq!(c.fetch("reset"), (offset, "kept".into()));
    }
    assert_eq!(c.fetch("nobody"), (-1, String::new()));
}

/// InitProducerId with and without the previous producer ID (KIP-360), including during an open
/// transaction.
pub(crate) fn producer_reinitialization_matches_kafka(server: &str) {
    let mut raw = Raw::connect(server);
    let none = (-1, -1);
    assert_eq!(init(&mut raw, "recreated", (5, -1)), (INVALID_REQUEST, -1, -1));
    assert_eq!(init(&mut raw, "recreated", (-1, 5)), (INVALID_REQUEST, -1, -1));
    // The transactional id is not known: any producer gets a new id.
    let (code, id, epoch) = init(&mut raw, "recreated", (1 << 40, 3));
    assert_eq!((code, epoch), (NONE, 0));
    assert_eq!(
        init(&mut raw, "recreated", (1 << 40, 3)),
        (PRODUCER_FENCED, -1, -1),
        "it is known by now"
    );
    assert_eq!(init(&mut raw, "recreated", (id, 0)), (NONE, id, 1));
    assert_eq!(init(&mut raw, "recreated", (id, 0)), (NONE, id, 1), "retry after a lost response");
    assert_eq!(init(&mut raw, "recreated", none), (NONE, id, 2));
    assert_eq!(init(&mut raw, "recreated", (id, 1)), (PRODUCER_FENCED, -1, -1));
    // Reinitializing aborts an open transaction and bumps the epoch.
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(TransactionalId(text("recreated")))
        .with_group_id(GroupId(text("recreated")));
    let added = raw
        .call(3, &request.with_producer_id(ProducerId(id)).with_producer_epoch(2))
        .expect("a response");
    assert_eq!(added.error_code, NONE);
    assert_eq!(init(&mut raw, "recreated", (id, 2)), (NONE, id, 3));
}
