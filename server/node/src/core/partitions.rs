//! The partitions that a core owns and the routes to all others, derived from the catalog.

use crate::core::{log_dirs::LogDirs, validator::ProduceRules};
use millpond_log::Log;
use millpond_metadata::catalog::{
    Catalog, Collection, Hosting, LogDirId, META_GROUP, Topic, regions::Stream,
    settings::DocumentFormat,
};
use millpond_partition::Partition;
use millpond_runtime::{CoreId, FxHashMap, GroupId};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc};

/// Routing entry of one partition, for the hot path.
pub struct PartitionRoute {
    /// Its log.
    pub group: GroupId,
    /// The core that owns it.
    pub core: CoreId,
    /// Whether this node has it, or a replica of it.
    pub is_local: bool,
    /// The partition, if this core owns it.
    pub here: Option<Rc<Partition>>,
    /// Whether `min.insync.replicas` exceeds the replication factor.
    pub lacks_replicas: bool,
}

/// What a fetch needs to know about the topic of a collection.
#[derive(Clone)]
pub struct CollectionRoute {
    /// The collection.
    pub collection: Arc<Collection>,
    /// How consumers receive its changes.
    pub format: DocumentFormat,
}

/// Routing entry of one topic, for the hot path.
pub struct Route {
    /// Whether the topic is internal, and so read-only for clients.
    pub internal: bool,
    /// Whether a collection may still replace the topic, so that it must accept no records.
    pub provisional: bool,
    /// Set if the topic is a collection's, to which only its shards append.
    pub collection: Option<CollectionRoute>,
    /// Set if the topic is replicated to other regions.
    pub stream: Option<Stream>,
    /// Validation rules for produced batches.
    pub accepts: ProduceRules,
    /// Routing entries, indexed by partition number.
    pub partitions: Vec<PartitionRoute>,
    /// Those of the further shards of a collection, which clients do not see.
    shards: Vec<PartitionRoute>,
}

impl Route {
    /// Returns the entries of all groups, in the order of [`Topic::partitions`].
    pub(crate) fn groups(&self) -> impl Iterator<Item = &PartitionRoute> {
        self.partitions.iter().chain(&self.shards)
    }
}

/// Finds partitions by group and routes by topic name.
pub(crate) struct PartitionTable {
    node_id: u64,
    /// Partitions owned by this core.
    owned: RefCell<FxHashMap<GroupId, Rc<Partition>>>,
    routes: RefCell<BTreeMap<String, Rc<Route>>>,
}

impl PartitionTable {
    pub(super) fn new(node_id: u64) -> Self {
        Self { node_id, owned: RefCell::default(), routes: RefCell::default() }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Rc<Partition>> {
        self.owned.borrow().get(&group).cloned()
    }

    pub(super) fn route(&self, topic: &str) -> Option<Rc<Route>> {
        self.routes.borrow().get(topic).cloned()
    }

    /// Names of all topics.
    pub(crate) fn topics(&self) -> Vec<String> {
        self.routes.borrow().keys().cloned().collect()
    }

    /// Names of the topics whose routes lead to other regions, or wait for the region map.
    pub(crate) fn replicated_topics(&self) -> Vec<String> {
        let routes = self.routes.borrow();
        let is_held =
            |it: &PartitionRoute| it.here.as_ref().is_some_and(|it| it.regional.is_held());
        let is_regional = |it: &Route| it.stream.is_some() || it.partitions.iter().any(is_held);
        routes.iter().filter(|(_, it)| is_regional(it)).map(|(name, _)| name.clone()).collect()
    }

    /// Number of owned partitions.
    pub(crate) fn len(&self) -> usize {
        self.owned.borrow().len()
    }

    /// Groups of all owned partitions.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.groups_where(|_| true)
    }

    pub(super) fn all(&self) -> Vec<Rc<Partition>> {
        self.owned.borrow().values().cloned().collect()
    }

    /// Groups of the owned partitions that `filter` accepts.
    pub(crate) fn groups_where(&self, filter: impl Fn(&GroupId) -> bool) -> Vec<GroupId> {
        self.owned.borrow().keys().copied().filter(filter).collect()
    }

    /// Bytes on disk of each owned partition.
    pub(crate) fn sizes(&self) -> Vec<(GroupId, u64)> {
        let owned = self.owned.borrow();
        owned.iter().filter_map(|(group, p)| Some((*group, p.state().ok()?.bytes))).collect()
    }

    /// Wakes the tasks that wait on these partitions.
    pub(crate) fn wake(&self, groups: impl IntoIterator<Item = GroupId>) {
        let owned = self.owned.borrow();
        groups.into_iter().filter_map(|group| owned.get(&group)).for_each(|p| p.wake());
    }

    /// Discards the in-memory state of a partition and wakes the tasks that wait on it.
    pub(crate) fn remove(&self, group: GroupId) {
        let removed = self.owned.borrow_mut().remove(&group);
        if let Some(partition) = removed {
            partition.wake();
        }
    }

    /// Rebuilds the route of the topic `name`, or removes it if the topic no longer exists.
    pub(super) fn refresh(
        &self,
        name: &str,
        catalog: &Catalog,
        log_dirs: &LogDirs,
        owner: impl Fn(LogDirId) -> CoreId,
    ) {
        let before = self.routes.borrow_mut().remove(name);
        let route = catalog.topic(name).map(|topic| self.route_to(catalog, topic, log_dirs, owner));
        let is_kept = |group| {
            route.iter().flat_map(Route::groups).any(|p| p.group == group && p.here.is_some())
        };
        let is_renamed = |group| {
            catalog.partition_of(group).is_some_and(|(topic, number)| {
                let hosting = topic.partitions[number as usize].hosting_on(self.node_id);
                topic.name != name && hosting != Hosting::Elsewhere
            })
        };
        for place in before.iter().flat_map(|before| before.groups()) {
            if place.here.is_some() && !is_kept(place.group) && !is_renamed(place.group) {
                self.remove(place.group);
            }
        }
        if let Some(route) = route {
            self.routes.borrow_mut().insert(name.to_owned(), Rc::new(route));
        }
    }

    fn route_to(
        &self,
        catalog: &Catalog,
        topic: &Topic,
        log_dirs: &LogDirs,
        owner: impl Fn(LogDirId) -> CoreId,
    ) -> Route {
        let mut owned = self.owned.borrow_mut();
        let places = (0..).zip(&topic.partitions).map(|(number, p)| {
            let (log, driver) = (log_dirs.log(p.log_dir), log_dirs.driver(p.log_dir));
            let has_meta_log = |log: &Log| p.group == META_GROUP && log.state(p.group).is_some();
            let is_local =
                p.hosting_on(self.node_id) != Hosting::Elsewhere || log.is_some_and(has_meta_log);
            let here = log.zip(driver).filter(|_| is_local).map(|(log, driver)| {
                let partition = owned.entry(p.group).or_insert_with(|| {
                    Rc::new(Partition::new(p.group, log.clone(), driver.clone(), &topic.settings))
                });
                partition.set(&topic.settings);
                partition.hold.set(catalog.hold_of(topic));
                let shard = topic.shards().and_then(|map| map.all().get(number as usize));
                partition
                    .demand
                    .set_ordered(shard.is_some_and(|it| it.is_partition() && it.seal.is_some()));
                partition.regional.refresh(catalog, topic, number);
                log.restrain(p.group, partition.regional.restraint());
                Rc::clone(partition)
            });
            let lacks_replicas = topic.settings.insync_min > p.replication();
            PartitionRoute {
                group: p.group,
                core: owner(p.log_dir),
                is_local,
                here,
                lacks_replicas,
            }
        });
        let mut partitions = Vec::from_iter(places);
        Route {
            shards: partitions.split_off(topic.public_partitions().len()),
            internal: topic.internal,
            provisional: topic.provisional,
            collection: topic.collection.clone().zip(topic.settings.documents).map(
                |(collection, settings)| CollectionRoute { collection, format: settings.format },
            ),
            stream: catalog.stream_of(topic).cloned(),
            accepts: (&topic.settings).into(),
            partitions,
        }
    }
}
