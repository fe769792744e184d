//! The cursors, the call links and the use of collections on this node, for diagnostic commands.

use super::{Documents, error::Result};
use crate::core::Core;
use millpond_bson::{Document, DocumentBuilder, doc};
use millpond_runtime::{Nanos, NodeId, Rt};
use millpond_telemetry::activity::{Latencies, Usage};
use std::{collections::BTreeMap, rc::Rc};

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

impl Documents<'_> {
    /// Returns the commands that this node has routed to one namespace, or to each.
    pub async fn usage(self, only: Option<&str>) -> Result<BTreeMap<String, Usage>> {
        let mut sums = BTreeMap::<String, Usage>::new();
        for id in self.core.core_ids() {
            let only = only.map(str::to_owned);
            let read = async move |core: Rc<Core>| core.activity.usage(only.as_deref());
            for (namespace, usage) in self.core.at(id, read).await? {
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

impl Core {
    /// Returns up to `count_max` idle cursors of this core.
    #[must_use]
    pub fn idle_cursors(&self, count_max: usize) -> Vec<IdleCursor> {
        let (idle, now) = (self.router.cursors.idle(count_max), self.rt.mono());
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
        let mut counts = LinkCounts { opened: self.router.links.opened(), ..LinkCounts::default() };
        for (node, calls) in self.router.links.open() {
            let state = if calls > 0 { &mut counts.busy } else { &mut counts.idle };
            *state.entry(node).or_default() += 1;
        }
        counts
    }

    /// Closes the call links of this core to these nodes. Replication is not affected.
    pub fn close_links(&self, nodes: &[NodeId]) {
        self.router.links.close(nodes);
    }
}
