//! Latencies of requests, by protocol and kind.

use super::Latency;
use millpond_wire::messages::Kind;

/// Request type in any protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// In the native protocol.
    Native(Kind),
    /// In Kafka's protocol.
    Kafka {
        /// The API key.
        key: u16,
        /// The API's name, which labels its metrics.
        name: &'static str,
    },
    /// In MongoDB's protocol.
    Mongo {
        /// The position of the command in the table of commands.
        key: u16,
        /// The command's name, which labels its metrics.
        name: &'static str,
    },
}

impl From<Kind> for RequestKind {
    fn from(kind: Kind) -> Self {
        Self::Native(kind)
    }
}

/// A latency for each [`RequestKind`].
#[derive(Clone, Debug, PartialEq)]
pub struct Requests {
    native: Box<[Latency; Kind::COUNT]>,
    /// Name and latency by API key, up to the largest key seen.
    kafka: Vec<(&'static str, Latency)>,
    /// The same for the commands of MongoDB.
    mongo: Vec<(&'static str, Latency)>,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            native: Box::new([Latency::default(); Kind::COUNT]),
            kafka: Vec::new(),
            mongo: Vec::new(),
        }
    }
}

impl Requests {
    /// Counts a request that took `ns`.
    pub fn observe(&mut self, kind: RequestKind, ns: u64) {
        let (table, key, name) = match kind {
            RequestKind::Native(kind) => return self.native[kind as usize].observe(ns),
            RequestKind::Kafka { key, name } => (&mut self.kafka, usize::from(key), name),
            RequestKind::Mongo { key, name } => (&mut self.mongo, usize::from(key), name),
        };
        if key >= table.len() {
            table.resize(key + 1, Default::default());
        }
        let (label, latency) = &mut table[key];
        *label = name;
        latency.observe(ns);
    }

    /// Protocol, name and latency of each kind that was requested.
    pub fn seen(&self) -> impl Iterator<Item = (&'static str, String, &Latency)> {
        let native = (0..).zip(&*self.native).filter_map(|(number, latency)| {
            let kind = Kind::try_from(number).ok()?;
            Some(("native", format!("{kind:?}"), latency))
        });
        let kafka = self.kafka.iter().map(|(name, latency)| ("kafka", (*name).to_owned(), latency));
        let mongo = self.mongo.iter().map(|(name, latency)| ("mongo", (*name).to_owned(), latency));
        native.chain(kafka).chain(mongo).filter(|(.., latency)| latency.count() > 0)
    }
}
