//! Leader epochs (KIP-320), tested with raw requests.

use crate::{
    harness::wait::{holds, until},
    kafka::raw::Raw,
};
use bytes::Bytes;
use kafka_protocol::{
    messages::{
        BrokerId, DeleteRecordsRequest, DescribeTopicPartitionsRequest, FetchRequest, GroupId,
        ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest,
        OffsetForLeaderEpochRequest, ProduceRequest, TopicName,
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        describe_topic_partitions_request::TopicRequest,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::{
            OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
        },
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::StrBytes,
};
use millpond_batch::{Builder, Compression, split};
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const NONE: i16 = 0;
const OFFSET_OUT_OF_RANGE: i16 = 1;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(crate) const FENCED_LEADER_EPOCH: i16 = 74;
const UNKNOWN_LEADER_EPOCH: i16 = 75;

fn name(topic: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(topic))
}

/// Builds a batch of one record with the current time, so that retention keeps it.
pub(crate) fn batch() -> Bytes {
    let now_ms =
        SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_millis() as i64;
    let mut builder = Builder::new(Compression::None, 100);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(now_ms, None, Some(b"value"), &headers);
    builder.build(None).expect("built").freeze()
}

/// A raw client for partition 0 of a topic.
pub(crate) struct PartitionClient {
    raw: Raw,
    topic: &'static str,
    /// Leader ID and epoch from the last fetch response, or (-1, -1) if it had none.
    pub(crate) current_leader: (i32, i32),
}

impl PartitionClient {
    pub(crate) fn new(server: &str, topic: &'static str) -> Self {
        Self { raw: Raw::connect(server), topic, current_leader: (-1, -1) }
    }

    /// Returns the leader ID and epoch from Metadata, cross-checked with DescribeTopicPartitions.
    pub(crate) fn leader(&mut self) -> (i32, i32) {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(name(self.topic)))];
        let result = self
            .raw
            .call(12, &MetadataRequest::default().with_topics(Some(topics)))
            .expect("a response");
        let p = &result.topics[0].partitions[0];
        let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(1);
        let request =
            request.with_topics(vec![TopicRequest::default().with_name(name(self.topic))]);
        let again = self.raw.call(0, &request).expect("a response");
        let again = &again.topics[0].partitions[0];
        assert!(again.leader_epoch >= p.leader_epoch, "{again:?} after {p:?}");
        (p.leader_id.0, p.leader_epoch)
    }

    /// Waits for a different leader, asserts that its epoch is higher, and returns its ID and
    /// epoch.
    pub(crate) fn leader_after(&mut self, (before, epoch): (i32, i32)) -> (i32, i32) {
        let now = until("another node leads", || {
            let now = self.leader();
            holds(now.0 != before, now).map(|()| now)
        });
        assert!(now.1 > epoch, "{now:?} follows {before} in {epoch}");
        now
    }

    /// Produces `records` batches of one record each.
    pub(crate) fn produce(&mut self, records: usize) {
        for _ in 0..records {
            let data = PartitionProduceData::default().with_index(0).with_records(Some(batch()));
            let topic = TopicProduceData::default()
                .with_name(name(self.topic))
                .with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(10_000)
                .with_topic_data(vec![topic]);
            until("the elected leader accepts the batch", || {
                let result = self.raw.call(9, &request).expect("a response");
                let code = result.responses[0].partition_responses[0].error_code;
                assert!([NONE, NOT_LEADER_OR_FOLLOWER].contains(&code), "{code}");
                holds(code == NONE, code)
            });
        }
    }

    /// Fetches from `offset`. Returns the error code, the diverging epoch and offset, and the epoch
    /// of each batch.
    pub(crate) fn fetch(
        &mut self,
        offset: i64,
        epoch: i32,
        last: i32,
    ) -> (i16, (i32, i64), Vec<i32>) {
        let wanted =
            FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
        let wanted = wanted.with_current_leader_epoch(epoch).with_last_fetched_epoch(last);
        let topic =
            FetchTopic::default().with_topic(name(self.topic)).with_partitions(vec![wanted]);
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(50)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20);
        let result = self
            .raw
            .call(12, &request.with_session_epoch(-1).with_topics(vec![topic]))
            .expect("a response");
        let p = &result.responses[0].partitions[0];
        let batches = p.records.clone().unwrap_or_default();
        let epochs = split(&batches).map(|batch| batch.expect("whole").0.leader_epoch).collect();
        self.current_leader = (p.current_leader.leader_id.0, p.current_leader.leader_epoch);
        (p.error_code, (p.diverging_epoch.epoch, p.diverging_epoch.end_offset), epochs)
    }

    /// Looks up a timestamp. Returns the error code, epoch and offset.
    pub(crate) fn list(&mut self, time: i64, epoch: i32) -> (i16, i32, i64) {
        let wanted =
            ListOffsetsPartition::default().with_timestamp(time).with_current_leader_epoch(epoch);
        let topic =
            ListOffsetsTopic::default().with_name(name(self.topic)).with_partitions(vec![wanted]);
        let result = self
            .raw
            .call(7, &ListOffsetsRequest::default().with_topics(vec![topic]))
            .expect("a response");
        let p = &result.topics[0].partitions[0];
        (p.error_code, p.leader_epoch, p.offset)
    }

    /// Returns the end offset, using the given ListOffsets version.
    fn list_in(&mut self, version: i16) -> i64 {
        let topic = ListOffsetsTopic::default().with_name(name(self.topic));
        let topic = topic.with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        let result = self
            .raw
            .call(version, &ListOffsetsRequest::default().with_topics(vec![topic]))
            .expect("a response");
        result.topics[0].partitions[0].offset
    }

    /// Returns the error code, epoch and end offset from OffsetForLeaderEpoch, and asserts that all
    /// versions agree.
    pub(crate) fn end_of(&mut self, epoch: i32, known: i32) -> (i16, i32, i64) {
        let mut result = Vec::new();
        for version in 2..=4 {
            let wanted = OffsetForLeaderPartition::default()
                .with_leader_epoch(epoch)
                .with_current_leader_epoch(known);
            let topics = vec![
                OffsetForLeaderTopic::default()
                    .with_topic(name(self.topic))
                    .with_partitions(vec![wanted]),
            ];
            let response = self
                .raw
                .call(version, &OffsetForLeaderEpochRequest::default().with_topics(topics))
                .expect("a response");
            let p = &response.topics[0].partitions[0];
            result.push((p.error_code, p.leader_epoch, p.end_offset));
        }
        assert!(result.windows(2).all(|pair| pair[0] == pair[1]), "{result:?}");
        result[0]
    }

    fn commit(&mut self, group: &'static str, offset: i64, epoch: i32) {
        let wanted = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_leader_epoch(epoch);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(name(self.topic))
            .with_partitions(vec![wanted]);
        let request =
            OffsetCommitRequest::default().with_group_id(GroupId(StrBytes::from_static_str(group)));
        let request = request.with_generation_id_or_member_epoch(-1).with_topics(vec![topic]);
        until("the group has a coordinator", || {
            let response = self.raw.call(9, &request).expect("a response");
            holds(response.topics[0].partitions[0].error_code == NONE, &response)
        });
    }

    /// Returns the committed offset, using a single-group version of OffsetFetch.
    fn committed_in(&mut self, version: i16, group: &'static str) -> i64 {
        let topics = vec![
            OffsetFetchRequestTopic::default()
                .with_name(name(self.topic))
                .with_partition_indexes(vec![0]),
        ];
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(StrBytes::from_static_str(group)));
        let result =
            self.raw.call(version, &request.with_topics(Some(topics))).expect("a response");
        result.topics[0].partitions[0].committed_offset
    }

    /// Returns the committed offset and its leader epoch.
    fn committed(&mut self, group: &'static str) -> (i64, i32) {
        let topics = vec![
            OffsetFetchRequestTopics::default()
                .with_name(name(self.topic))
                .with_partition_indexes(vec![0]),
        ];
        let request = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(StrBytes::from_static_str(group)));
        let request =
            OffsetFetchRequest::default().with_groups(vec![request.with_topics(Some(topics))]);
        let result = self.raw.call(9, &request).expect("a response");
        let p = &result.groups[0].topics[0].partitions[0];
        (p.committed_offset, p.committed_leader_epoch)
    }
}

/// Waits until all servers report the same leader, in an epoch after `after`. Returns its ID and
/// epoch.
pub(crate) fn agreed_leader(
    servers: &[impl AsRef<str>],
    topic: &'static str,
    after: i32,
) -> (i32, i32) {
    until("all nodes name the same leader", || {
        let leader = |server: &str| {
            let mut client = PartitionClient::new(server, topic);
            (client.list(-1, -1).0 != UNKNOWN_TOPIC_OR_PARTITION).then(|| client.leader())
        };
        let all = Vec::from_iter(servers.iter().map(|server| leader(server.as_ref())));
        match all[0] {
            Some((id, epoch)) if id > 0 && epoch > after && all.iter().all(|it| *it == all[0]) => {
                Ok((id, epoch))
            }
            _ => Err(format!("{all:?}")),
        }
    })
}

/// An unreplicated partition has a single epoch.
pub(crate) fn single_node_has_one_epoch(server: &str, topic: &'static str) {
    let mut at = PartitionClient::new(server, topic);
    assert_eq!(at.leader(), (1, 1));
    assert_eq!(at.end_of(1, 1), (NONE, -1, -1), "no epoch has records yet");
    at.produce(5);
    assert_eq!(at.fetch(0, 1, -1), (NONE, (-1, -1), vec![1; 5]));
    assert_eq!(at.fetch(0, -1, -1), (NONE, (-1, -1), vec![1; 5]), "epoch -1 skips the check");
    assert_eq!(at.fetch(0, 0, -1), (FENCED_LEADER_EPOCH, (-1, -1), vec![]));
    assert_eq!(
        at.fetch(0, 2, -1),
        (NOT_LEADER_OR_FOLLOWER, (-1, -1), vec![]),
        "makes the client refresh its metadata"
    );
    assert_eq!(
        at.fetch(5, 0, -1).0,
        FENCED_LEADER_EPOCH,
        "at the end, too, where there is nothing to read"
    );
    assert_eq!(at.fetch(3, 1, 1), (NONE, (-1, -1), vec![1; 2]));
    assert_eq!(at.fetch(3, 1, 0), (NONE, (0, 0), vec![]), "epoch 0 has no records");
    assert_eq!(at.fetch(5, 1, 0), (NONE, (0, 0), vec![]), "also at the end offset");
    assert_eq!(at.fetch(3, 1, 2).0, OFFSET_OUT_OF_RANGE, "epoch 2 is unknown");
    assert_eq!(
        (at.list(-1, 1), at.list(-2, -1), at.list(0, 1)),
        ((NONE, 1, 5), (NONE, 1, 0), (NONE, 1, 0))
    );
    assert_eq!(at.list(i64::MAX, 1), (NONE, -1, -1), "no record has such a late timestamp");
    assert_eq!((at.list(-1, 0).0, at.list(-1, 2).0), (FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH));
    assert_eq!((at.end_of(1, 1), at.end_of(1, -1)), ((NONE, 1, 5), (NONE, 1, 5)));
    assert_eq!((at.end_of(0, 1), at.end_of(2, 1)), ((NONE, 0, 0), (NONE, -1, -1)));
    assert_eq!(
        (at.end_of(-1, 1), at.end_of(i32::MIN, 1), at.end_of(i32::MAX, 1)),
        ((NONE, -1, -1), (NONE, -1, -1), (NONE, -1, -1))
    );
    assert_eq!((at.end_of(1, 0).0, at.end_of(1, 2).0), (FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH));
    let partition = DeleteRecordsPartition::default().with_offset(2);
    let deleted =
        DeleteRecordsTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    at.raw
        .call(2, &DeleteRecordsRequest::default().with_topics(vec![deleted]))
        .expect("a response");
    assert_eq!(
        (at.end_of(0, 1), at.end_of(1, 1)),
        ((NONE, 0, 2), (NONE, 1, 5)),
        "the first remaining record has epoch 1"
    );
    for (offset, epoch) in [(3, 1), (4, -1), (5, 0)] {
        at.commit("epochs", offset, epoch);
        assert_eq!(at.committed("epochs"), (offset, epoch));
    }
    at.commit("epochs", 5, 1);
    assert_eq!(
        (at.list_in(1), at.committed_in(1, "epochs")),
        (5, 5),
        "versions without epochs still work"
    );
    let mut nowhere = PartitionClient::new(server, "nowhere");
    assert_eq!(nowhere.end_of(1, 1).0, UNKNOWN_TOPIC_OR_PARTITION);
}
