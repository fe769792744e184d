//! A core's copy of the cluster metadata.

use millpond_metadata::{
    catalog::{Catalog, DiskGeneration, Effect, NodeState, Topic},
    keyed::{BadRecord, Record},
};
use millpond_partition::NodeError;
use millpond_runtime::{GroupId, NodeId};
use std::{
    cell::{Cell, Ref, RefCell},
    collections::BTreeSet,
    rc::Rc,
    sync::Arc,
};
use tokio::sync::Notify;

/// The catalog as far as this core has applied it. Only committed metadata changes it.
pub struct LocalCatalog {
    catalog: Rc<RefCell<Catalog>>,
    version: Cell<u64>,
    changes: Rc<Notify>,
}

impl LocalCatalog {
    pub(super) fn new() -> Self {
        Self {
            catalog: Rc::new(RefCell::new(Catalog::new())),
            version: Cell::new(0),
            changes: Rc::default(),
        }
    }

    /// Borrows the catalog. The borrow must not be held across an await.
    pub fn borrow(&self) -> Ref<'_, Catalog> {
        self.catalog.borrow()
    }

    /// Returns the catalog for a component that only reads it.
    pub(super) fn share(&self) -> Rc<RefCell<Catalog>> {
        Rc::clone(&self.catalog)
    }

    /// Whether a topic has the same offsets in all regions. That of a collection has not.
    pub fn is_replicated(&self, topic_id: u64) -> bool {
        let catalog = self.borrow();
        let plain = catalog.topic_by_id(topic_id).filter(|topic| topic.collection.is_none());
        plain.is_some_and(|topic| catalog.stream_of(topic).is_some())
    }

    /// Returns the id of the plain topic that a request deletes, if that is replicated.
    pub(crate) fn replicated_id(
        &self,
        request: &millpond_wire::messages::DeleteTopic,
    ) -> Option<u64> {
        let topic_id = self.borrow().topic(&request.name)?.topic_id;
        let is_meant = request.topic_id.is_none_or(|expected| expected == topic_id);
        (is_meant && self.is_replicated(topic_id)).then_some(topic_id)
    }

    /// A number that increases whenever this copy changes.
    pub fn version(&self) -> u64 {
        self.version.get()
    }

    /// Returns what wakes its waiters whenever this copy changes.
    pub fn changes(&self) -> Rc<Notify> {
        Rc::clone(&self.changes)
    }

    /// Applies committed records and returns their effects on logs, quotas and peers.
    pub(crate) fn apply(&self, records: &[Record]) -> Result<Vec<Effect>, BadRecord> {
        let mut catalog = self.catalog.borrow_mut();
        let mut effects = Vec::new();
        self.version.update(|version| version + 1);
        self.changes.notify_waiters();
        for record in records {
            effects.extend(catalog.apply(&record.key, record.value.as_deref())?);
        }
        // In a compacted log, the tombstone of a renamed collection can precede its new record.
        effects.retain(|effect| match effect {
            Effect::Drop(_, group) => catalog.partition_of(*group).is_none(),
            _ => true,
        });
        Ok(effects)
    }

    /// Replaces topics by the equal ones of another core, so that a node has each only once.
    pub(crate) fn adopt(&self, topics: Vec<Arc<Topic>>) {
        topics.into_iter().for_each(|topic| self.catalog.borrow_mut().adopt(topic));
    }

    /// Replaces the catalog with one that was loaded from the metadata log.
    pub(crate) fn replace(&self, catalog: Catalog) {
        self.catalog.replace(catalog);
        self.version.update(|version| version + 1);
        self.changes.notify_waiters();
    }

    pub(crate) fn node_state(&self, node: u64) -> Option<NodeState> {
        self.catalog.borrow().node(node).map(|n| n.state)
    }

    /// Nodes that are being taken out of the cluster.
    pub(crate) fn leaving_nodes(&self) -> BTreeSet<u64> {
        self.catalog
            .borrow()
            .nodes()
            .filter(|(_, node)| node.state == NodeState::Leaving)
            .map(|(id, _)| id)
            .collect()
    }

    /// Checks a peer's disk generation against the catalog. Logs a warning and returns false if its
    /// disk was rolled back.
    pub fn check_disk_generation(&self, node: NodeId, age: DiskGeneration) -> bool {
        let known =
            self.catalog.borrow().node(node.0).map_or(DiskGeneration::default(), |node| node.age);
        let fine = age.is_at_least(known);
        if !fine {
            let message = "rejecting a node with a stale disk generation: its disk was rolled back";
            tracing::warn!(
                node = node.0,
                disk_generation = age.count,
                known = known.count,
                message
            );
        }
        fine
    }

    /// Adds the address of the leader's owning core to [`NodeError::NotLeader`].
    pub(crate) fn with_leader_address(&self, error: NodeError, group: GroupId) -> NodeError {
        let NodeError::NotLeader { leader, .. } = error else { return error };
        let catalog = self.catalog.borrow();
        let log_dir =
            catalog.partition_of(group).map(|(topic, n)| topic.partitions[n as usize].log_dir);
        let address = log_dir.and_then(|log_dir| catalog.advertised_address(leader, log_dir));
        NodeError::NotLeader {
            leader,
            address: address.map(|(host, port)| (host.to_owned(), port)),
        }
    }
}
