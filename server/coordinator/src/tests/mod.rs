use crate::*;
use millpond_wire::messages::{
    Code, CommitOffsets, DeleteGroup, DescribeGroup, FetchOffsets, GroupHeartbeat,
    GroupHeartbeatReply, Position,
};

mod assigning;
mod chaos;
mod examples;
mod kafka_commits;
mod retention;

fn topics(list: &[(&str, u32)]) -> BTreeMap<Arc<str>, TopicView> {
    list.iter()
        .enumerate()
        .map(|(i, (name, n))| {
            (Arc::from(*name), TopicView { topic_id: i as u64 + 10, partitions: *n })
        })
        .collect()
}

fn flat(wire: &[TopicPartitions]) -> BTreeSet<(String, u32)> {
    wire.iter().flat_map(|t| t.partitions.iter().map(|p| (t.topic.clone(), *p))).collect()
}

fn unflat(parts: &BTreeSet<(String, u32)>) -> Vec<TopicPartitions> {
    parts
        .iter()
        .map(|(topic, p)| TopicPartitions { topic: topic.clone(), partitions: vec![*p] })
        .collect()
}

/// Builds a new coordinator by replaying the log.
pub(crate) fn replay(log: &[Record]) -> Coordinator {
    let mut coordinator = Coordinator::new();
    put(&mut coordinator, log);
    coordinator
}

/// Writes the coordinator's queued changes to the log and applies them.
pub(crate) fn persist(coordinator: &mut Coordinator, log: &mut Vec<Record>) {
    let mut written = Vec::new();
    let kept = coordinator.write_changed(|records| {
        written.extend(records);
        Ok::<(), ()>(())
    });
    kept.expect("the write cannot fail");
    put(coordinator, &written);
    log.extend(written);
}

/// Applies written records.
pub(crate) fn put(coordinator: &mut Coordinator, written: &[Record]) {
    for record in written {
        coordinator.apply(&record.key, record.value.as_deref()).expect("valid record");
    }
}

/// Returns both clocks set to `ms`.
pub(crate) fn times(ms: u64) -> transactions::Times {
    transactions::Times { mono_ms: ms, wall_ms: ms as i64, is_wall_trusted: true }
}

/// A seeded xorshift generator.
pub(crate) struct TestRng(pub(crate) u64);

impl TestRng {
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }

    pub(crate) fn one_in(&mut self, sides: u64) -> bool {
        self.roll(sides) == 0
    }
}
