use super::*;
use crate::{
    Refused as NativeRefused, TopicView,
    tests::{persist, replay, times},
};
use millpond_wire::messages::Position;

mod chaos;
mod examples;

/// A coordinator, and the log that it is written to.
struct Harness {
    now_ms: u64,
    coordinator: Coordinator,
    log: Vec<Record>,
    topics: BTreeMap<Arc<str>, TopicView>,
    last_id: u64,
}

impl Harness {
    fn new(list: &[(&str, u64, u32)]) -> Self {
        let mut harness = Self {
            now_ms: 0,
            coordinator: Coordinator::new(),
            log: Vec::new(),
            topics: BTreeMap::new(),
            last_id: 0,
        };
        harness.set_topics(list);
        harness
    }

    /// Sets the topics, given as (name, id, partition count).
    fn set_topics(&mut self, list: &[(&str, u64, u32)]) {
        self.topics = list
            .iter()
            .map(|(name, topic_id, n)| {
                (Arc::from(*name), TopicView { topic_id: *topic_id, partitions: *n })
            })
            .collect();
        self.coordinator.set_topics(self.topics.clone());
        self.persist();
    }

    /// Simulates a coordinator failover by replaying the log.
    fn fail_over(&mut self) {
        self.coordinator = replay(&self.log);
        self.coordinator.set_topics(self.topics.clone());
        self.persist();
    }

    fn persist(&mut self) {
        persist(&mut self.coordinator, &mut self.log);
        self.coordinator.check();
    }

    fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatResponse, Refused> {
        self.last_id += 1;
        let response = self.coordinator.heartbeat_consumer(
            self.now_ms,
            request.clone(),
            format!("born-{}", self.last_id),
        );
        self.persist();
        response
    }

    fn wait(&mut self, ms: u64) -> Vec<String> {
        self.now_ms += ms;
        let expired = self.coordinator.expire(self.now_ms);
        self.persist();
        expired.into_iter().map(|gone| gone.member).collect()
    }

    fn described(&self) -> Described {
        self.coordinator.described_consumer("g").expect("it has members")
    }
}

/// A first heartbeat.
fn join(member: &str, names: &[&str]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group: "g".into(),
        member: member.into(),
        rebalance_timeout_ms: Some(30_000),
        names: Some(names.iter().map(ToString::to_string).collect()),
        owned: Some(BTreeSet::new()),
        ..ConsumerHeartbeat::default()
    }
}

fn slots(topic_id: u64, partitions: impl IntoIterator<Item = u32>) -> BTreeSet<Slot> {
    partitions.into_iter().map(|partition| Slot { topic_id, partition }).collect()
}
