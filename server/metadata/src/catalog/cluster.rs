//! Cluster topology in the catalog: the nodes, and the current and target replicas of each
//! partition.
//!
//! Reassignment is declarative. One record sets the target replicas (`wanted`), the group's leader
//! changes the Raft membership to match (adding learners first), and a second record reports
//! completion. Until then every current (`now`) or target replica keeps its log.

use super::{
    Catalog, CatalogError, DiskGeneration, Effect, FOUNDER, Ids, LogDirId, META, Node, NodeState,
    Partition, Plan, Replica, Replicas, Topic, check_insync, placement, records,
};
use crate::keyed::Record;
use millpond_runtime::{GroupId, NodeId};
use millpond_wire::messages::{NodeLoad, Placement, RebalanceReply, ReplicaMove};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Default replication factor, provided that there are enough nodes.
pub const REPLICATION_DEFAULT: usize = 3;
/// Maximum replication factor.
pub const REPLICATION_MAX: u32 = 7;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_000;
/// Maximum voters of the catalog's own group; the other nodes are learners.
pub const META_VOTERS: usize = 5;
/// Bytes of records after which a rebalance or a replacement includes no further topic. A change
/// must fit into a batch of 1 MiB.
const STEP_BYTES_MAX: usize = 256 << 10;
/// Bytes of the records of the topics that are repaired together: about a hundred small ones.
const HEAL_BYTES_MAX: usize = 32 << 10;

/// The load of each node that can host replicas.
type Loads = BTreeMap<u64, placement::NodeLoad>;

/// Placement of the replicas of new partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NewReplicas {
    /// On nodes that the catalog chooses.
    Chosen {
        /// Number of new partitions.
        partitions: u32,
        /// Replication factor.
        replication: usize,
    },
    /// Explicit nodes for each partition. The first is the preferred leader.
    Assigned(Vec<Vec<u64>>),
    /// The log directory and the nodes of an existing partition, for each new one.
    Beside(Vec<(LogDirId, Vec<u64>)>),
}

impl NewReplicas {
    pub(super) fn partitions(&self) -> u32 {
        match self {
            Self::Chosen { partitions, .. } => *partitions,
            Self::Assigned(nodes) => nodes.len() as u32,
            Self::Beside(others) => others.len() as u32,
        }
    }

    /// Returns the replication factor.
    pub(super) fn replication(&self) -> usize {
        match self {
            Self::Chosen { replication, .. } => *replication,
            Self::Assigned(nodes) => nodes.first().map_or(1, Vec::len),
            Self::Beside(others) => others.iter().map(|(_, nodes)| nodes.len()).min().unwrap_or(1),
        }
    }
}

/// The way in which a node hosts a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosting {
    /// The node does not host the partition.
    Elsewhere,
    /// The node holds the only copy, without Raft.
    Unreplicated,
    /// The node hosts the replica with this id.
    Replica(u64),
}

impl Partition {
    /// Returns how `node` hosts this partition, currently or as a target.
    #[must_use]
    pub fn hosting_on(&self, node: u64) -> Hosting {
        match &self.replicas {
            None if node == FOUNDER => Hosting::Unreplicated,
            None => Hosting::Elsewhere,
            Some(replicas) => {
                replicas.on(node).map_or(Hosting::Elsewhere, |replica| Hosting::Replica(replica.id))
            }
        }
    }

    /// Returns the replicas, first converting an unreplicated log into a group with one replica.
    fn replicate(&mut self, ids: &mut Ids) -> &mut Replicas {
        self.replicas.get_or_insert_with(|| Replicas::begin(vec![ids.replica_on(FOUNDER)]))
    }

    /// Returns the node of the preferred leader.
    #[must_use]
    pub fn preferred(&self) -> u64 {
        self.replicas.as_ref().and_then(|r| r.wanted.first()).map_or(FOUNDER, |first| first.node)
    }

    /// Returns the target replication factor.
    #[must_use]
    pub fn replication(&self) -> usize {
        self.replicas.as_ref().map_or(1, |replicas| replicas.wanted.len())
    }

    /// Returns the nodes of the target replicas, preferred leader first.
    #[must_use]
    pub fn target_nodes(&self) -> Vec<u64> {
        self.replicas
            .as_ref()
            .map_or_else(|| vec![FOUNDER], |r| r.wanted.iter().map(|r| r.node).collect())
    }

    /// Returns the nodes of the current replicas, preferred leader first.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.replicas
            .as_ref()
            .map_or_else(|| vec![FOUNDER], |r| r.now.iter().map(|r| r.node).collect())
    }
}

impl Catalog {
    /// Returns the node with this id.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns the host and port advertised to clients for a log directory of a node.
    #[must_use]
    pub fn advertised_address(&self, id: NodeId, log_dir: LogDirId) -> Option<(&str, u16)> {
        let node = self.nodes.get(&id.0)?;
        let port = node.ports.get(usize::from(log_dir.0) % node.ports.len().max(1))?;
        Some((&node.host, *port))
    }

    /// All nodes by id.
    pub fn nodes(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// Returns the number of log directories that all nodes have, or `own` if no node is
    /// registered. All replicas of a group use the same directory number.
    #[must_use]
    pub fn log_dirs(&self, own: u16) -> u16 {
        self.nodes.values().map(|node| node.homes).min().unwrap_or(own).max(1)
    }

    /// Returns the default replication factor for the current number of nodes.
    #[must_use]
    pub fn replication_default(&self) -> usize {
        self.nodes
            .values()
            .filter(|n| n.state != NodeState::Leaving)
            .count()
            .clamp(1, REPLICATION_DEFAULT)
    }

    /// Returns the initial members of the catalog's Raft group.
    #[must_use]
    pub fn meta_first(&self) -> &[Replica] {
        &self.meta_first
    }

    pub(super) fn check_replication(
        &self,
        name: &str,
        requested: u32,
    ) -> Result<usize, CatalogError> {
        if requested == 0 {
            return Ok(self.replication_default());
        }
        let nodes = self.nodes.values().filter(|n| n.state != NodeState::Leaving).count().max(1);
        if requested > REPLICATION_MAX || requested as usize > nodes {
            return Err(CatalogError::BadReplication { name: name.into(), requested, nodes });
        }
        Ok(requested as usize)
    }

    /// Counts the target replicas and preferred leaders on each node.
    pub(super) fn load(&self) -> Loads {
        let load_of = |id, node: &Node| placement::NodeLoad {
            rack: node.rack.clone(),
            replicas: self.counts.replicas_on(id),
            leaders: self.counts.leaders_on(id),
        };
        self.nodes()
            .filter(|(_, node)| node.state != NodeState::Leaving)
            .map(|(id, node)| (id, load_of(id, node)))
            .collect()
    }

    /// Validates an explicit replica assignment for the new partitions `numbers`: one node list per
    /// partition, all of equal length.
    pub(super) fn check_assigned(
        &self,
        name: &str,
        placements: &[Placement],
        numbers: Range<u32>,
        replication: Option<usize>,
    ) -> Result<NewReplicas, CatalogError> {
        let mut assigned: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        let replication =
            replication.or_else(|| placements.first().map(|first| first.nodes.len())).unwrap_or(1);
        for Placement { partition, nodes } in placements {
            let refuse = |why: String| {
                Err(CatalogError::BadPlacement {
                    name: name.into(),
                    partition: *partition,
                    nodes: nodes.clone(),
                    why,
                })
            };
            if let Some(why) = self.assignment_error(nodes) {
                return refuse(why);
            }
            if nodes.len() != replication {
                return refuse(format!(
                    "all partitions must have the same number of replicas, here {replication}"
                ));
            }
            if !numbers.contains(partition) {
                return refuse(format!(
                    "partitions must be numbered without gaps, here from {} to {}",
                    numbers.start,
                    numbers.end - 1
                ));
            }
            if assigned.insert(*partition, nodes.clone()).is_some() {
                return refuse("it is assigned twice".into());
            }
        }
        if let Some(partition) = numbers.clone().find(|number| !assigned.contains_key(number)) {
            let why = "replicas must be assigned for all new partitions or for none".into();
            return Err(CatalogError::BadPlacement {
                name: name.into(),
                partition,
                nodes: Vec::new(),
                why,
            });
        }
        Ok(NewReplicas::Assigned(assigned.into_values().collect()))
    }

    /// Returns the reason why `nodes` is not a valid replica assignment, if any.
    fn assignment_error(&self, nodes: &[u64]) -> Option<String> {
        // A single node may not have registered itself yet.
        let is_eligible = |node: &u64| {
            self.can_host_replicas(*node) || (self.nodes.is_empty() && *node == FOUNDER)
        };
        if nodes.is_empty() {
            return Some("it has no replicas".into());
        }
        if let Some(node) = nodes.iter().find(|node| !is_eligible(node)) {
            return Some(format!("node {node} does not exist or is being decommissioned"));
        }
        let is_distinct = nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len();
        (!is_distinct || nodes.len() > REPLICATION_MAX as usize).then(|| {
            format!("the nodes must be distinct, and at most {REPLICATION_MAX} are allowed")
        })
    }

    /// Allocates replicas for new partitions; `None` (unreplicated) if the founder is the only
    /// node.
    pub(super) fn new_replicas(
        &self,
        ids: &mut Ids,
        wanted: &NewReplicas,
    ) -> Vec<Option<Replicas>> {
        if self.has_only_founder() {
            return vec![None; wanted.partitions() as usize];
        }
        let mut begin = |nodes: Vec<u64>| {
            let all = nodes.into_iter().map(|node| ids.replica_on(node)).collect();
            Some(Replicas::begin(all))
        };
        match wanted {
            NewReplicas::Assigned(nodes) => nodes.iter().cloned().map(begin).collect(),
            NewReplicas::Beside(others) => others.iter().map(|it| begin(it.1.clone())).collect(),
            NewReplicas::Chosen { partitions, replication } => {
                let mut load = self.load();
                (0..*partitions)
                    .map(|_| begin(placement::spread(&mut load, &[], *replication)))
                    .collect()
            }
        }
    }

    /// Sets the replication factor of every partition of a topic. Existing replicas are kept;
    /// surplus ones are dropped from the end.
    pub(super) fn replicate(
        &self,
        ids: &mut Ids,
        load: &mut Loads,
        topic: &mut Topic,
        replication: usize,
    ) {
        for partition in &mut topic.partitions {
            if partition.replicas.is_none() && self.has_only_founder() {
                continue;
            }
            let replicas = partition.replicate(ids);
            let kept: Vec<u64> = replicas
                .wanted
                .iter()
                .map(|r| r.node)
                .filter(|node| self.can_host_replicas(*node))
                .take(replication)
                .collect();
            replicas.set_target_nodes(&placement::spread(load, &kept, replication), ids);
        }
    }

    /// Reassigns an existing partition to the given nodes. An empty list cancels a reassignment.
    pub(super) fn reassign(
        &self,
        ids: &mut Ids,
        topic: &mut Topic,
        placement: &Placement,
    ) -> Result<(), CatalogError> {
        let Placement { partition: number, nodes } = placement;
        if let Some(why) = self.assignment_error(nodes).filter(|_| !nodes.is_empty()) {
            return Err(bad_placement(topic, placement, &why));
        }
        if self.has_only_founder() {
            // The partition stays unreplicated on the only node.
            return Ok(());
        }
        let replicas = topic.partitions[*number as usize].replicate(ids);
        if nodes.is_empty() {
            replicas.set_target(replicas.now.to_vec());
        } else {
            replicas.set_target_nodes(nodes, ids);
        }
        Ok(())
    }

    /// Returns whether the founder, which hosts the unreplicated partitions, is the only node.
    fn has_only_founder(&self) -> bool {
        self.nodes.keys().all(|id| *id == FOUNDER)
    }

    /// Whether this cluster has, or had, more nodes than its founder.
    #[must_use]
    pub fn was_ever_multi_node(&self) -> bool {
        !self.meta_first.is_empty()
    }

    /// Returns whether `node` is a cluster member that is not being decommissioned.
    fn can_host_replicas(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state != NodeState::Leaving)
    }

    /// Plans the registration of a new node, or the update of the existing node `me`. Returns the
    /// node's id and the plan.
    pub fn plan_node(&self, me: Option<u64>, node: Node) -> Result<(u64, Plan), CatalogError> {
        node.release.check(self.version)?;
        let nothing = |id| Ok((id, Plan { records: Vec::new(), topic: None }));
        let mut ids = self.ids;
        let mut written = Vec::new();
        let id = match me {
            Some(id) => {
                let before = self.nodes.get(&id);
                // The founder is unregistered only at its first start. Any other unknown node was
                // removed.
                if before.is_none() && (id != FOUNDER || !self.nodes.is_empty()) {
                    return Err(CatalogError::NodeRemoved { node: id });
                }
                if let Some(known) =
                    before.map(|n| n.age).filter(|known| !node.age.is_at_least(*known))
                {
                    return Err(CatalogError::StaleDisk {
                        node: id,
                        generation: node.age.count,
                        known: known.count,
                    });
                }
                let meta = before.map_or(0, |n| n.meta);
                // A restart returns a drained node to service.
                let is_back =
                    |n: &Node| n.state == NodeState::Drained && n.age.start != node.age.start;
                let state = before
                    .map_or(NodeState::In, |n| if is_back(n) { NodeState::In } else { n.state });
                let node =
                    Node { meta, state, replaced_by: before.and_then(|n| n.replaced_by), ..node };
                if before == Some(&node) {
                    return nothing(id);
                }
                written.push(records::node(id, &node));
                if before.is_some_and(|before| Node { age: node.age, ..before.clone() } == node) {
                    // Only the disk generation changed. That concerns only peers, so the epoch
                    // stays.
                    return Ok((id, Plan { records: written, topic: None }));
                }
                id
            }
            None => {
                if self.nodes.len() >= NODES_MAX {
                    return Err(CatalogError::Full {
                        what: "nodes",
                        count: self.nodes.len(),
                        max: NODES_MAX,
                    });
                }
                if self.meta_first.is_empty() {
                    // The catalog becomes replicated with the second node.
                    let founder = self
                        .nodes
                        .get(&FOUNDER)
                        .ok_or(CatalogError::UnknownNode { node: FOUNDER })?;
                    let first = ids.replica_on(FOUNDER);
                    written.push(records::meta_first(&[first]));
                    written
                        .push(records::node(FOUNDER, &Node { meta: first.id, ..founder.clone() }));
                }
                let id = ids.node;
                ids.node += 1;
                let meta = ids.replica_on(id).id;
                written.push(records::node(id, &self.new_member(node, meta)));
                id
            }
        };
        ids.epoch += 1;
        written.push(records::ids(ids));
        Ok((id, Plan { records: written, topic: None }))
    }

    /// Returns the entry of a node that joins with `meta` as its replica of the catalog. It gets
    /// the cluster's log directories whatever its cores, so that it can hold any partition.
    fn new_member(&self, node: Node, meta: u64) -> Node {
        Node { meta, state: NodeState::In, homes: self.log_dirs(node.homes), ..node }
    }

    /// Plans the replacement of a node that was lost with its data. Returns the new node's id and
    /// the plan.
    ///
    /// The new node takes over the replicas one for one, and the lost node is removed once it has
    /// none. A retry returns the same id.
    pub fn plan_replacement(&self, lost: u64, node: Node) -> Result<(u64, Plan), CatalogError> {
        node.release.check(self.version)?;
        let before = self.nodes.get(&lost).ok_or(CatalogError::UnknownNode { node: lost })?;
        if let Some((id, replacement)) =
            before.replaced_by.and_then(|id| Some((id, self.nodes.get(&id)?)))
            && (replacement.ip, replacement.port) == (node.ip, node.port)
        {
            return Ok((id, Plan { records: Vec::new(), topic: None }));
        }
        let mut ids = self.ids;
        let (id, meta) = (ids.node, ids.replica_on(ids.node).id);
        ids.node += 1;
        let mut written = vec![
            records::node(id, &self.new_member(node, meta)),
            records::node(
                lost,
                &Node { state: NodeState::Leaving, replaced_by: Some(id), ..before.clone() },
            ),
        ];
        // What does not fit is repaired later, as for any node that leaves.
        let mut bytes = 0;
        for topic in self.topics().filter(|t| t.name != META) {
            let mut moved = topic.clone();
            for replicas in moved.partitions.iter_mut().filter_map(|p| p.replicas.as_mut()) {
                let replaced = |r: &Replica| if r.node == lost { ids.replica_on(id) } else { *r };
                replicas.wanted = replicas.wanted.iter().map(replaced).collect();
            }
            if moved == *topic {
                continue;
            }
            let records = self.update_of(&moved);
            if bytes > 0 && bytes + size_of(&records) > STEP_BYTES_MAX {
                break;
            }
            bytes += size_of(&records);
            written.extend(records);
        }
        ids.epoch += 1;
        written.push(records::ids(ids));
        Ok((id, Plan { records: written, topic: None }))
    }

    /// Plans a change of a node's state: drain, decommission or return to service.
    pub fn plan_node_state(&self, id: u64, state: NodeState) -> Result<Plan, CatalogError> {
        let node = self.nodes.get(&id).ok_or(CatalogError::UnknownNode { node: id })?;
        let is_other_in =
            |(other, node): (&u64, &Node)| *other != id && node.state == NodeState::In;
        if state != NodeState::In && !self.nodes.iter().any(is_other_in) {
            return Err(CatalogError::LastNode { node: id });
        }
        let replaced_by = node.replaced_by.filter(|_| state == NodeState::Leaving);
        let changed = Node { state, replaced_by, ..node.clone() };
        let written = if changed == *node { Vec::new() } else { vec![records::node(id, &changed)] };
        Ok(Plan { records: written, topic: None })
    }

    /// Plans the removal of a node that has no replicas left.
    pub fn plan_node_removal(&self, id: u64) -> Result<Plan, CatalogError> {
        self.nodes.get(&id).ok_or(CatalogError::UnknownNode { node: id })?;
        let hosted = self.topics().filter(|t| t.name != META).flat_map(|t| &t.partitions);
        let hosted = hosted.filter(|p| p.hosting_on(id) != Hosting::Elsewhere).count();
        if hosted > 0 {
            return Err(CatalogError::NodeInUse { node: id, replicas: hosted });
        }
        let ids = Ids { epoch: self.ids.epoch + 1, ..self.ids };
        Ok(Plan { records: vec![records::node_tombstone(id), records::ids(ids)], topic: None })
    }

    /// Plans an update of the current replicas of the given groups.
    #[must_use = "a plan does nothing until its records are synced and applied"]
    pub fn plan_moved(&self, moved: &[(GroupId, Vec<Replica>)]) -> Plan {
        let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
        for (group, now) in moved {
            let Some((topic, number)) = self.partition_of(*group) else { continue };
            let topic = topics.entry(topic.name.clone()).or_insert_with(|| topic.clone());
            if let Some(replicas) = &mut topic.partitions[number as usize].replicas
                && *replicas.now != **now
            {
                replicas.now = now.as_slice().into();
            }
        }
        topics.retain(|name, topic| self.topic(name) != Some(topic));
        self.plan_topic_updates(topics.into_values(), self.ids)
    }

    /// Plans the rebuild of broken replicas: each is replaced by one with a new id on the same
    /// node.
    ///
    /// Skips groups whose other replicas are not a majority. They could neither add the new replica
    /// nor catch it up, and the old replica's remaining data may be needed.
    #[must_use = "a plan does nothing until its records are synced and applied"]
    pub fn plan_rebuild(&self, broken: &[(GroupId, Replica)]) -> Plan {
        let mut ids = self.ids;
        let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
        for (group, old) in broken {
            let Some((topic, number)) =
                self.partition_of(*group).filter(|(topic, _)| topic.name != META)
            else {
                continue;
            };
            let topic = topics.entry(topic.name.clone()).or_insert_with(|| topic.clone());
            let Some(replicas) = &mut topic.partitions[number as usize].replicas else { continue };
            let others = replicas.now.iter().filter(|r| *r != old).count();
            let Some(at) = replicas
                .wanted
                .iter()
                .position(|r| r == old)
                .filter(|_| 2 * others > replicas.now.len())
            else {
                continue;
            };
            let mut wanted = replicas.wanted.to_vec();
            wanted[at] = ids.replica_on(old.node);
            replicas.set_target(wanted);
        }
        topics.retain(|name, topic| self.topic(name) != Some(topic));
        self.plan_topic_updates(topics.into_values(), ids)
    }

    /// Returns whether a target replica is on a leaving or removed node. Such a reassignment may
    /// never finish and must be planned again.
    #[must_use]
    pub fn has_invalid_targets(&self) -> bool {
        let is_in =
            |r: &Replica| self.nodes.get(&r.node).is_some_and(|n| n.state != NodeState::Leaving);
        let partitions = self.topics().filter(|t| t.name != META).flat_map(|t| &t.partitions);
        partitions.filter_map(|p| p.replicas.as_ref()).any(|r| !r.wanted.iter().all(is_in))
    }

    /// Returns the replication factor that a topic should have at least: the default, unless a user
    /// chose another, or the one from before nodes were removed.
    #[must_use]
    pub fn replication_min(&self, topic: &Topic) -> usize {
        let default = self.replication_default();
        // More replicas must not let through batches that `min.insync.replicas` refuses.
        let grows = !topic.has_chosen_replication
            && !topic.is_dropped()
            && check_insync(&topic.settings, default).is_ok();
        topic.reduced_from.max(if grows { default } else { 1 })
    }

    /// Plans the next repair step so that every partition has its full replica count on eligible
    /// nodes.
    ///
    /// Handles one topic per call, or several small ones. When no topic needs repair, removes a
    /// replaced node, or the records of deleted groups.
    #[must_use = "a plan does nothing until its records are synced and applied"]
    pub fn plan_heal(&self) -> Plan {
        let tidy = || Plan { records: self.stale_group_records(), topic: None };
        if self.nodes.len() < 2 {
            return tidy();
        }
        let (mut ids, mut load, mut bytes) = (self.ids, self.load(), 0);
        let mut step = Vec::new();
        for topic in self.topics().filter(|t| t.name != META) {
            let Some(healed) = self.healed(&mut ids, &mut load, topic) else { continue };
            bytes += size_of(&self.update_of(&healed));
            if bytes > HEAL_BYTES_MAX && !step.is_empty() {
                break;
            }
            step.push(healed);
        }
        if !step.is_empty() {
            return self.plan_topic_updates(step.into_iter(), ids);
        }
        let replaced = self
            .nodes
            .iter()
            .filter(|(_, node)| node.replaced_by.is_some() && node.state == NodeState::Leaving);
        replaced.filter_map(|(id, _)| self.plan_node_removal(*id).ok()).next().unwrap_or_else(tidy)
    }

    /// Returns the topic with all its target replicas on eligible nodes; `None` if it has them.
    fn healed(&self, ids: &mut Ids, load: &mut Loads, topic: &Topic) -> Option<Topic> {
        let have = topic.partitions.iter().map(Partition::replication).max().unwrap_or(1);
        let requested = have.max(self.replication_min(topic));
        let want = requested.min(load.len().max(1));
        let is_in = |node| self.can_host_replicas(node);
        let fine = |p: &Partition| match &p.replicas {
            Some(r) => r.wanted.len() == want && r.wanted.iter().all(|r| is_in(r.node)),
            None => want == 1 && is_in(FOUNDER),
        };
        if topic.partitions.iter().all(fine) {
            return None;
        }
        let mut healed = topic.clone();
        self.replicate(ids, load, &mut healed, want);
        healed.reduced_from = if want < requested && !topic.internal { requested } else { 0 };
        (healed != *topic).then_some(healed)
    }

    /// Plans moves that balance replicas and preferred leaders across the nodes. With thousands of
    /// moves, it plans only the first ones.
    #[must_use = "a plan does nothing until its records are synced and applied"]
    pub fn plan_rebalance(&self) -> (Plan, RebalanceReply) {
        let (before, mut load, mut ids) = (self.load(), self.load(), self.ids);
        let mut reply = RebalanceReply::default();
        let (mut topics, mut bytes) = (Vec::new(), 0);
        for old in self.topics().filter(|t| t.name != META) {
            if bytes > 0 && bytes + size_of(&[records::topic(old, self.version)]) > STEP_BYTES_MAX {
                break;
            }
            let mut topic = old.clone();
            for (number, partition) in topic.partitions.iter_mut().enumerate() {
                let Some(replicas) = &mut partition.replicas else { continue };
                let mut wanted = replicas.wanted.to_vec();
                for at in 0..wanted.len() {
                    let nodes: Vec<u64> = wanted.iter().map(|r| r.node).collect();
                    if let Some(to) = placement::better_node(&mut load, &nodes, at) {
                        reply.moves.push(ReplicaMove {
                            topic: topic.name.clone(),
                            partition: number as u32,
                            from: nodes[at],
                            to,
                        });
                        wanted[at] = replicas.current_on(to).unwrap_or_else(|| ids.replica_on(to));
                    }
                }
                let nodes: Vec<u64> = wanted.iter().map(|r| r.node).collect();
                if let Some(first) = placement::better_leader(&mut load, &nodes) {
                    wanted.swap(0, first);
                    reply.leaders += 1;
                }
                replicas.set_target(wanted);
            }
            if topic != *old {
                bytes += size_of(&self.update_of(&topic));
                topics.push(topic);
            }
        }
        reply.loads = load
            .iter()
            .map(|(id, after)| {
                let was = before.get(id).cloned().unwrap_or_default();
                NodeLoad {
                    node_id: *id,
                    replicas_before: was.replicas as u64,
                    replicas_after: after.replicas as u64,
                    leads_before: was.leaders as u64,
                    leads_after: after.leaders as u64,
                }
            })
            .collect();
        (self.plan_topic_updates(topics.into_iter(), ids), reply)
    }

    fn plan_topic_updates(&self, topics: impl Iterator<Item = Topic>, ids: Ids) -> Plan {
        let mut written: Vec<Record> = topics.flat_map(|topic| self.update_of(&topic)).collect();
        if !written.is_empty() {
            written.push(records::ids(Ids { epoch: ids.epoch + 1, ..ids }));
        }
        Plan { records: written, topic: None }
    }

    /// Returns whether `node` differs from what a node has registered since its start only by a
    /// later disk generation.
    #[must_use]
    pub fn is_next_generation(&self, id: u64, node: &Node) -> bool {
        self.nodes.get(&id).is_some_and(|known| {
            let Node { meta, state, replaced_by, age, .. } = *known;
            age.precedes(node.age)
                && *known == Node { meta, state, replaced_by, age, ..node.clone() }
        })
    }

    /// Plans to record later disk generations of nodes that have not restarted since.
    pub fn plan_generations(&self, all: &BTreeMap<u64, DiskGeneration>) -> Plan {
        let record = |(id, age): (&u64, &DiskGeneration)| {
            let known = self.nodes.get(id).filter(|known| known.age.precedes(*age))?;
            Some(records::node(*id, &Node { age: *age, ..known.clone() }))
        };
        Plan { records: all.iter().filter_map(record).collect(), topic: None }
    }

    pub(super) fn put_node(&mut self, id: u64, node: Option<Node>) -> Vec<Effect> {
        if let Some((known, node)) = self.nodes.get_mut(&id).zip(node.as_ref())
            && known.age.precedes(node.age)
            && *known == (Node { age: known.age, ..node.clone() })
        {
            // The common case, which must not take time for each node.
            known.age = node.age;
            return Vec::new();
        }
        match node {
            Some(node) => drop(self.nodes.insert(id, node)),
            None => drop(self.nodes.remove(&id)),
        }
        self.place_meta()
    }

    pub(super) fn put_meta_first(&mut self, first: Vec<Replica>) -> Vec<Effect> {
        self.meta_first = first;
        self.place_meta()
    }

    /// Every node has a replica of the catalog's own group.
    fn place_meta(&mut self) -> Vec<Effect> {
        let all: Vec<Replica> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.meta != 0)
            .map(|(id, node)| Replica { id: node.meta, node: *id })
            .collect();
        let replicas = (!self.meta_first.is_empty() && !all.is_empty())
            .then(|| Replicas::at(self.meta_first.as_slice().into(), &all, &all));
        let mut effects = vec![Effect::Nodes];
        if let Some(mut meta) = self.topic(META).cloned()
            && meta.partitions[0].replicas != replicas
        {
            meta.partitions[0].replicas = replicas;
            effects.push(Effect::Create(
                meta.partitions[0].log_dir,
                meta.partitions[0].group,
                meta.settings.clone(),
            ));
            self.index(meta.into());
        }
        effects
    }
}

fn size_of(records: &[Record]) -> usize {
    records.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, |value| value.len())).sum()
}

pub(super) fn bad_placement(topic: &Topic, placement: &Placement, why: &str) -> CatalogError {
    let Placement { partition, nodes } = placement.clone();
    CatalogError::BadPlacement { name: topic.name.clone(), partition, nodes, why: why.into() }
}
