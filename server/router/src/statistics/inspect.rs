//! The cursors, the call links and the use of collections on this node, for diagnostic commands.

use super::Statistics;
use crate::{
    error::Result,
    router::Router,
    transaction::{LIFETIME_MS, Phase, Transaction},
};
use millpond_bson::{Document, DocumentBuilder, doc};
use millpond_runtime::{Nanos, NodeId, Rt};
use millpond_telemetry::activity::{Latencies, Usage};
use millpond_wire::messages::OpenTransaction;
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// A cursor that waits for its client.
#[derive(Clone, Debug)]
pub struct IdleCursor {
    /// The id.
    pub id: i64,
    /// The principal that has opened it.
    pub user: String,
    /// The session in which it was opened.
    pub session: Option<[u8; 16]>,
    /// The namespace.
    pub namespace: String,
    /// The time since its last batch.
    pub idle_ns: Nanos,
}

/// The call links of a core to other nodes.
#[derive(Clone, Debug, Default)]
pub struct LinkCounts {
    /// Links that were ever opened.
    pub opened: u64,
    /// Links with a call that waits for its response.
    pub busy: BTreeMap<NodeId, u64>,
    /// The other open links.
    pub idle: BTreeMap<NodeId, u64>,
}

impl Statistics<'_> {
    /// Returns the commands that this node has routed to one namespace, or to each.
    pub async fn usage(self, only: Option<&str>) -> Result<BTreeMap<String, Usage>> {
        let mut sums = BTreeMap::<String, Usage>::new();
        for id in self.router.core_ids() {
            let only = only.map(str::to_owned);
            let read = async move |router: Rc<Router>| router.activity.usage(only.as_deref());
            for (namespace, usage) in self.router.at(id, read).await? {
                sums.entry(namespace).or_default().add(&usage);
            }
        }
        Ok(sums)
    }

    /// Returns the section `latencyStats` of `$collStats`.
    pub(super) async fn latency_stats(self, namespace: &str, histograms: bool) -> Result<Document> {
        let usage = self.usage(Some(namespace)).await?.remove(namespace).unwrap_or_default();
        let describe = |latencies: &Latencies| {
            let bucket = |(us, count)| doc! {"micros": us as i64, "count": count as i64};
            let histogram = Vec::from_iter(latencies.buckets().map(bucket));
            let mut stats = DocumentBuilder::new();
            stats.append_some("histogram", histograms.then_some(histogram));
            stats.append("latency", latencies.total.time_us as i64);
            stats.append("ops", latencies.total.count as i64);
            stats.finish()
        };
        Ok(doc! {
            "reads": describe(&usage.reads),
            "writes": describe(&usage.writes),
            "commands": describe(&usage.commands),
            "transactions": describe(&Latencies::default()),
        })
    }
}

impl Router {
    /// Returns up to `count_max` idle cursors of this core.
    #[must_use]
    pub fn idle_cursors(&self, count_max: usize) -> Vec<IdleCursor> {
        let (idle, now) = (self.cursors.idle(count_max), self.rt.mono());
        idle.into_iter()
            .map(|(id, owner, last_used)| IdleCursor {
                id: id.0,
                user: owner.user,
                session: owner.session,
                namespace: owner.namespace,
                idle_ns: now.saturating_sub(last_used),
            })
            .collect()
    }

    /// Counts the call links of this core.
    #[must_use]
    pub fn link_counts(&self) -> LinkCounts {
        let mut counts = LinkCounts { opened: self.links.opened(), ..LinkCounts::default() };
        for (node, calls) in self.links.open() {
            let state = if calls > 0 { &mut counts.busy } else { &mut counts.idle };
            *state.entry(node).or_default() += 1;
        }
        counts
    }

    /// Closes the call links of this core to these nodes. Replication is not affected.
    pub fn close_links(&self, nodes: &[NodeId]) {
        self.links.close(nodes);
    }

    /// Describes the node's open transactions on documents, each with at most so many topics.
    #[must_use]
    pub fn open_transactions(&self, topics_max: usize) -> Vec<OpenTransaction> {
        self.transactions.all().iter().filter_map(|it| self.describe_open(it, topics_max)).collect()
    }

    fn describe_open(
        &self,
        transaction: &Transaction,
        topics_max: usize,
    ) -> Option<OpenTransaction> {
        let state = match transaction.phase() {
            Phase::Open if !transaction.has_expired(self.cluster().cluster_time()) => "Open",
            Phase::Committing => "Committing",
            _ => return None,
        };
        let (catalog, (shards, topic_ids)) = (self.catalog.borrow(), transaction.recipients());
        let collections = shards.into_iter().filter_map(|it| Some(catalog.partition_of(it)?.0));
        let topics =
            collections.chain(topic_ids.into_iter().filter_map(|id| catalog.topic_by_id(id)));
        let names = BTreeSet::from_iter(topics.map(|topic| &topic.name));
        let session = u128::from_be_bytes(transaction.id.session.uuid);
        Some(OpenTransaction {
            id: format!("{session:032x}/{}", transaction.id.number),
            is_kafka: false,
            state: state.into(),
            age_ms: (self.cluster().cluster_ms() - transaction.began.ms()).max(0) as u64,
            timeout_ms: LIFETIME_MS as u64,
            topics: names.into_iter().take(topics_max).cloned().collect(),
        })
    }
}
