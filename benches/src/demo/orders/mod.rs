//! The demo's documents: orders that are written through MongoDB's protocol across the crash, and
//! read back both with `find` and as a topic.
//!
//! - [`script`]: the writes of each order, and their expected results
//! - [`report`]: the comparison and its text

mod report;
mod script;

pub(super) use report::Report;

use crate::mongo::Session;
use anyhow::{Context, Result};
use bson::rawdoc;
use millpond_client::Client;
use report::Change;
use std::{
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::task::JoinSet;

const DATABASE: &str = "shop";
const COLLECTION: &str = "orders";
/// The name of the collection, and of its topic.
pub(super) const NAMESPACE: &str = "shop.orders";

/// Concurrent connections. In a cluster of three, each server has at least one.
const WRITERS: usize = 4;
/// Minimum number of orders before the crash, and again after the restart.
const ORDERS_MIN: i32 = 25;
/// How long a write is retried.
const RETRY_FOR: Duration = Duration::from_secs(300);

/// Tasks that write one order after the other, so that writes are in flight at any moment.
pub(super) struct Writers {
    servers: Vec<String>,
    ids: Arc<Ids>,
    tasks: JoinSet<Result<Session>>,
}

/// The `_id`s of orders, from 1 and without gaps.
struct Ids {
    /// The last one that a writer has taken.
    taken: AtomicI32,
    /// The one after which the writers stop.
    last: AtomicI32,
}

impl Ids {
    fn take(&self) -> Option<i32> {
        let next = |taken| (taken < self.last.load(Relaxed)).then(|| taken + 1);
        self.taken.fetch_update(Relaxed, Relaxed, next).ok().map(|before| before + 1)
    }
}

impl Writers {
    /// Writes the first orders, which creates the collection, and continues in the background.
    pub(super) async fn start(servers: &str) -> Result<Self> {
        let mut servers: Vec<String> = servers.split(',').map(str::to_owned).collect();
        let ids = Arc::new(Ids { taken: 0.into(), last: ORDERS_MIN.into() });
        write(session(&servers), Arc::clone(&ids)).await?;
        ids.last.store(i32::MAX, Relaxed);
        let mut tasks = JoinSet::new();
        for _ in 0..WRITERS {
            tasks.spawn(write(session(&servers), Arc::clone(&ids)));
            servers.rotate_left(1);
        }
        Ok(Self { servers, ids, tasks })
    }

    /// Writes the last orders, and waits until all writes are acknowledged.
    pub(super) async fn finish(mut self) -> Result<Written> {
        self.ids.last.store(self.ids.taken.load(Relaxed) + ORDERS_MIN, Relaxed);
        let mut retried = 0;
        while let Some(writer) = self.tasks.join_next().await {
            retried += writer.context("writing orders")??.retried();
        }
        Ok(Written { servers: self.servers, orders: self.ids.taken.load(Relaxed), retried })
    }
}

fn session(servers: &[String]) -> Session {
    Session::new(servers.to_vec(), DATABASE, RETRY_FOR)
}

async fn write(mut session: Session, ids: Arc<Ids>) -> Result<Session> {
    while let Some(id) = ids.take() {
        for command in script::commands(id) {
            session.write(command, 1).await.with_context(|| format!("writing order {id}"))?;
        }
    }
    Ok(session)
}

/// The acknowledged writes: all those of the orders from 1 to `orders`.
pub(super) struct Written {
    servers: Vec<String>,
    orders: i32,
    retried: u64,
}

impl Written {
    /// Returns the same writes, to be read from other servers.
    pub(super) fn at(self, servers: Vec<String>) -> Self {
        Self { servers, ..self }
    }

    /// Reads the collection and its topic, and compares them with the writes and each other.
    pub(super) async fn read_back(&self, client: &Client) -> Result<Report> {
        let mut found = Vec::new();
        let collect = |document: &bson::RawDocument| {
            found.push(bson::deserialize_from_slice(document.as_bytes())?);
            Ok(())
        };
        session(&self.servers).find(rawdoc! {"find": COLLECTION}, collect).await?;
        let mut changes = Vec::new();
        let mut replay = client.replay(NAMESPACE).records().await?;
        while let Some(record) = replay.next().await.transpose()? {
            changes.push(Change {
                offset: record.offset(),
                id: serde_json::from_slice(record.key().context("a record has no key")?)?,
                document: record.value().map(|json| serde_json::from_slice(json)).transpose()?,
            });
        }
        Ok(Report::new(self.orders, self.retried, &found, &changes))
    }
}
