//! Topic IDs (KIP-516) and leader hints (KIP-951), tested with raw requests.

use crate::{
    harness::wait::{holds, until},
    kafka::{
        epochs::{NOT_LEADER_OR_FOLLOWER, batch},
        raw::Raw,
    },
};
use kafka_protocol::{
    messages::{
        BrokerId, FetchRequest, FetchResponse, MetadataRequest, ProduceRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic, ForgottenTopic},
        metadata_request::MetadataRequestTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::StrBytes,
};
use uuid::Uuid;

const NONE: i16 = 0;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const UNKNOWN_TOPIC_ID: i16 = 100;

/// Result for one partition: error code, leader ID and epoch, and the endpoints of the brokers
/// named.
type PartitionResult = (i16, (i32, i32), Vec<(i32, String)>);

pub(crate) fn name(topic: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(topic))
}

/// A topic's name and ID.
#[derive(Clone, Copy)]
pub(crate) struct Topic {
    name: &'static str,
    pub(crate) id: Uuid,
}

impl Topic {
    /// Waits until the topic exists with a leader and an ID other than `old_id`.
    pub(crate) fn of(raw: &mut Raw, topic: &'static str, old_id: Uuid) -> Self {
        until("the topic has a leader", || {
            let request = MetadataRequest::default().with_topics(Some(vec![
                MetadataRequestTopic::default().with_name(Some(name(topic))),
            ]));
            let response = raw.call(12, &request).expect("a response");
            let id = response.topics[0].topic_id;
            let found = &response.topics[0];
            let is_led = found.error_code == NONE && found.partitions[0].leader_id.0 >= 0;
            holds(is_led && id != old_id, found).map(|()| Self { name: topic, id })
        })
    }

    /// Produces a record, by topic ID or by name depending on `version`.
    fn produce(self, raw: &mut Raw, version: i16) -> PartitionResult {
        let data = PartitionProduceData::default().with_records(Some(batch()));
        let data = TopicProduceData::default().with_partition_data(vec![data]);
        let data = if version >= 13 {
            data.with_topic_id(self.id)
        } else {
            data.with_name(name(self.name))
        };
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![data]);
        let response = raw.call(version, &request).expect("a response");
        let (topic, p) = (&response.responses[0], &response.responses[0].partition_responses[0]);
        assert!(
            if version >= 13 { topic.topic_id == self.id } else { topic.name == name(self.name) },
            "the response identifies the topic as the request did"
        );
        let endpoints = response
            .node_endpoints
            .iter()
            .map(|endpoint| (endpoint.node_id.0, format!("{}:{}", endpoint.host, endpoint.port)));
        (
            p.error_code,
            (p.current_leader.leader_id.0, p.current_leader.leader_epoch),
            endpoints.collect(),
        )
    }

    /// Fetches from offset 0 in the given session.
    fn fetch(
        self,
        raw: &mut Raw,
        version: i16,
        session: (i32, i32),
        forgotten: &[Self],
    ) -> FetchResponse {
        self.fetch_at(raw, version, session, forgotten, (0, 10))
    }

    /// Fetches from `offset`, waiting up to `wait` ms.
    fn fetch_at(
        self,
        raw: &mut Raw,
        version: i16,
        (id, epoch): (i32, i32),
        forgotten: &[Self],
        (offset, wait): (i64, i32),
    ) -> FetchResponse {
        let wanted = vec![
            FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20),
        ];
        let topic = FetchTopic::default().with_partitions(wanted);
        let topic = if version >= 13 {
            topic.with_topic_id(self.id)
        } else {
            topic.with_topic(name(self.name))
        };
        let forget =
            |one: &Self| ForgottenTopic::default().with_topic_id(one.id).with_partitions(vec![0]);
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(wait)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20);
        let request = request
            .with_forgotten_topics_data(forgotten.iter().map(forget).collect())
            .with_topics(vec![topic]);
        raw.call(version, &request.with_session_id(id).with_session_epoch(epoch))
            .expect("a response")
    }

    /// Fetches from offset 0 without a session. Returns the size of the records and the partition
    /// result.
    fn read(self, raw: &mut Raw, version: i16) -> (usize, PartitionResult) {
        let response = self.fetch(raw, version, (0, -1), &[]);
        let (topic, p) = (&response.responses[0], &response.responses[0].partitions[0]);
        assert!(
            if version >= 13 { topic.topic_id == self.id } else { topic.topic == name(self.name) },
            "the response identifies the topic as the request did"
        );
        let endpoints = response
            .node_endpoints
            .iter()
            .map(|endpoint| (endpoint.node_id.0, format!("{}:{}", endpoint.host, endpoint.port)));
        let response = (
            p.error_code,
            (p.current_leader.leader_id.0, p.current_leader.leader_epoch),
            endpoints.collect(),
        );
        (p.records.as_ref().map_or(0, bytes::Bytes::len), response)
    }
}

fn codes(response: &FetchResponse) -> Vec<(Uuid, i16, bool)> {
    assert_eq!(response.error_code, NONE);
    let all = response
        .responses
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|p| (topic.topic_id, p)));
    all.map(|(id, p)| {
        (id, p.error_code, p.records.as_ref().is_some_and(|records| !records.is_empty()))
    })
    .collect()
}

/// After `recreate` deletes and recreates a topic, the old topic ID can neither write to nor read
/// from the new topic.
pub(crate) fn old_id_does_not_match_recreated_topic(
    server: &str,
    topic: &'static str,
    recreate: impl FnOnce(),
) {
    let mut raw = Raw::connect(server);
    let old = Topic::of(&mut raw, topic, Uuid::nil());
    let fine = (NONE, (-1, -1), vec![]);
    for version in [9, 12, 13] {
        assert_eq!(old.produce(&mut raw, version), fine);
    }
    let bytes = 3 * batch().len();
    for version in 12..=18 {
        assert_eq!(old.read(&mut raw, version), (bytes, fine.clone()), "{version}");
    }
    let mut reader = Raw::connect(server);
    let begun = old.fetch(&mut reader, 18, (0, 0), &[]);
    assert_eq!(codes(&begun), [(old.id, NONE, true)]);
    // A fetch waiting on the old topic must not receive records of the new one.
    let mut patient = Raw::connect(server);
    let waits = std::thread::spawn(move || {
        codes(&old.fetch_at(&mut patient, 18, (0, -1), &[], (3, 20_000)))
    });
    recreate();
    let new = Topic::of(&mut raw, topic, old.id);
    assert_eq!(new.produce(&mut raw, 13), fine);
    assert_eq!(waits.join().expect("a response"), [(old.id, UNKNOWN_TOPIC_ID, false)]);
    let unknown = (UNKNOWN_TOPIC_ID, (-1, -1), vec![]);
    let nonexistent = Topic { name: topic, id: Uuid::from_u128(7) };
    for gone in [old, nonexistent, Topic { id: Uuid::nil(), ..old }] {
        assert_eq!(gone.produce(&mut raw, 13), unknown);
        assert_eq!(gone.read(&mut raw, 13), (0, unknown.clone()));
        assert_eq!(gone.read(&mut raw, 18), (0, unknown.clone()));
    }
    assert_eq!(
        new.read(&mut raw, 18),
        (batch().len(), fine.clone()),
        "nothing of it was written to the new one"
    );
    let session = begun.session_id;
    assert_eq!(
        codes(&old.fetch(&mut reader, 18, (session, 1), &[])),
        [(old.id, UNKNOWN_TOPIC_ID, false)],
        "the session has the old one"
    );
    let both = codes(&new.fetch(&mut reader, 18, (session, 2), &[]));
    assert_eq!(both, [(old.id, UNKNOWN_TOPIC_ID, false), (new.id, NONE, true)]);
    assert_eq!(
        codes(&new.fetch(&mut reader, 18, (session, 3), &[old])),
        [(new.id, NONE, true)],
        "and forgets it"
    );
}

/// A client with only Describe permission gets authorization errors for produce and fetch, by ID
/// and by name.
pub(crate) fn access_is_denied_by_id_and_name(server: &str, topic: &'static str) {
    let mut raw = Raw::connect(server);
    let known = Topic::of(&mut raw, topic, Uuid::nil());
    let forbidden = (TOPIC_AUTHORIZATION_FAILED, (-1, -1), vec![]);
    for version in [9, 13] {
        assert_eq!(known.produce(&mut raw, version), forbidden, "Produce {version}");
    }
    for version in [12, 13, 18] {
        assert_eq!(known.read(&mut raw, version), (0, forbidden.clone()), "Fetch {version}");
    }
    let begun = known.fetch(&mut raw, 18, (0, 0), &[]);
    assert_eq!(codes(&begun), [(known.id, TOPIC_AUTHORIZATION_FAILED, false)], "in a session, too");
}

/// A follower returns the current leader and its endpoint, in the versions that support them.
pub(crate) fn follower_returns_leader_hint(
    other: &str,
    topic: &'static str,
    leader: (i32, i32),
    endpoint: &str,
) {
    let mut raw = Raw::connect(other);
    let known = Topic::of(&mut raw, topic, Uuid::nil());
    let (leader_only, both) = (
        (NOT_LEADER_OR_FOLLOWER, leader, vec![]),
        (NOT_LEADER_OR_FOLLOWER, leader, vec![(leader.0, endpoint.to_owned())]),
    );
    assert_eq!(known.produce(&mut raw, 9), (NOT_LEADER_OR_FOLLOWER, (-1, -1), vec![]));
    for version in [10, 12, 13] {
        assert_eq!(known.produce(&mut raw, version), both, "Produce {version}");
    }
    for version in [12, 13, 15] {
        assert_eq!(known.read(&mut raw, version).1, leader_only, "Fetch {version}");
    }
    for version in [16, 18] {
        assert_eq!(known.read(&mut raw, version).1, both, "Fetch {version}");
    }
}
