use super::*;
use crate::tests::persist;
use bytes::Bytes;
use millpond_wire::messages::Position;
use std::{collections::BTreeMap, sync::Arc};

mod chaos;
mod examples;

/// A coordinator, and the log that it is written to.
#[derive(Default)]
struct Harness {
    now_ms: u64,
    coordinator: Coordinator,
    log: Vec<Record>,
    names: u64,
}

type Response<T> = Result<Receiver<Result<T, Refused>>, Refused>;

impl Harness {
    fn new() -> Self {
        let mut harness = Self::default();
        harness.set_topics();
        harness
    }

    fn set_topics(&mut self) {
        let view = super::super::TopicView { topic_id: 7, partitions: 12 };
        self.coordinator.set_topics(BTreeMap::from([(Arc::from("t"), view)]));
    }

    /// Simulates a coordinator failover by replaying the log.
    fn fail_over(&mut self) {
        self.coordinator = Coordinator::new();
        for record in &self.log {
            self.coordinator.apply(&record.key, record.value.as_deref()).expect("valid record");
        }
        self.set_topics();
        self.coordinator.check();
    }

    fn persist(&mut self, records: Vec<Record>) {
        for record in records {
            self.coordinator.apply(&record.key, record.value.as_deref()).expect("valid record");
            self.log.push(record);
        }
        self.coordinator.check();
    }

    /// Persists changes outside a rebalance, such as a member's departure.
    fn write_changed(&mut self) {
        persist(&mut self.coordinator, &mut self.log);
        self.coordinator.check();
    }

    fn join(&mut self, join: &Join) -> Response<Joined> {
        self.names += 1;
        let PendingResponse { records, response } = self.coordinator.join(
            self.now_ms,
            join.clone(),
            format!("{}-{}", join.client_id, self.names),
        )?;
        self.persist(records);
        Ok(response)
    }

    fn sync(&mut self, sync: &Sync) -> Response<Synced> {
        let PendingResponse { records, response } = self.coordinator.sync(self.now_ms, sync)?;
        self.persist(records);
        Ok(response)
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.coordinator.expire(self.now_ms);
        self.coordinator.check();
        self.coordinator.note_departures();
        self.write_changed();
    }
}

fn protocol(name: &str, metadata: &'static str) -> Protocol {
    Protocol { name: name.into(), metadata: Bytes::from_static(metadata.as_bytes()) }
}

fn join(client: &str) -> Join {
    Join {
        group: "g".into(),
        member: String::new(),
        instance: None,
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range", "m")],
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        client_id: client.into(),
        host: "/127.0.0.1".into(),
        requires_member_id: false,
        may_skip: true,
    }
}

fn identity(joined: &Joined) -> MemberRef {
    MemberRef {
        group: "g".into(),
        member: joined.member.clone(),
        instance: None,
        generation: joined.generation,
    }
}

/// Returns a response that must already be available.
fn now<T>(response: Response<T>) -> Result<T, Refused> {
    response?.try_recv().expect("the response is ready")
}

fn later<T>(response: Response<T>) -> Receiver<Result<T, Refused>> {
    let mut response = response.expect("the request is accepted");
    assert!(response.try_recv().is_err(), "the response is still pending");
    response
}

fn then<T>(mut response: Receiver<Result<T, Refused>>) -> Result<T, Refused> {
    response.try_recv().expect("the response is ready")
}
