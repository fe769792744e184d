//! Latencies of requests, by protocol and kind.

use super::Latency;
use millpond_kafka::{Api, versions};
use millpond_wire::messages::Kind;

/// Number of request kinds in the native protocol, including [`Kind::Unknown`].
const NATIVE: usize = Kind::Login as usize + 1;
/// One more than the largest key of an API of Kafka's protocol.
const KAFKA: usize = keys_end(versions::ALL);

const fn keys_end(apis: &[Api]) -> usize {
    let (mut end, mut n) = (0, 0);
    while n < apis.len() {
        if apis[n].key as usize >= end {
            end = apis[n].key as usize + 1;
        }
        n += 1;
    }
    end
}

/// Request type in either protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// In the native protocol.
    Native(Kind),
    /// In Kafka's protocol.
    Kafka(&'static Api),
}

impl From<Kind> for RequestKind {
    fn from(kind: Kind) -> Self {
        Self::Native(kind)
    }
}

/// A latency for each [`RequestKind`].
#[derive(Clone, Debug, PartialEq)]
pub struct Requests {
    native: Box<[Latency; NATIVE]>,
    kafka: Box<[Latency; KAFKA]>,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            native: Box::new([Latency::default(); NATIVE]),
            kafka: Box::new([Latency::default(); KAFKA]),
        }
    }
}

impl Requests {
    /// Counts a request that took `ns`.
    pub fn observe(&mut self, kind: RequestKind, ns: u64) {
        match kind {
            RequestKind::Native(kind) => self.native[kind as usize].observe(ns),
            RequestKind::Kafka(api) => self.kafka[api.key as usize].observe(ns),
        }
    }

    /// Protocol, name and latency of each kind that was requested.
    pub fn seen(&self) -> impl Iterator<Item = (&'static str, String, &Latency)> {
        let native = (0..).zip(&*self.native).filter_map(|(number, latency)| {
            let kind = Kind::try_from(number).ok()?;
            Some(("native", format!("{kind:?}"), latency))
        });
        let kafka = (0..).zip(&*self.kafka).filter_map(|(key, latency)| {
            Some(("kafka", versions::api(key).ok()?.name.to_owned(), latency))
        });
        native.chain(kafka).filter(|(.., latency)| latency.count() > 0)
    }
}
