//! Cluster health: per-node replica reports and their aggregation.

use crate::{
    Core,
    disk::fuller,
    node_info::to_wire,
    reconcile::{intended_voters, leads_with_others},
    shared::Stage,
};
use millpond_metadata::catalog::{META, META_GROUP, Partition};
use millpond_partition::LAG_ENTRIES_MAX;
use millpond_raft::{Driver, RaftId};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, NodeId, rt::timeout};
use millpond_wire::messages::{
    Damage, DescribeClusterReply, Failure, Kind, Leads, NodeHealth, NodeInfo, NodeReport,
    NodeReportReply, Quorum, TopicPartitions, Voter,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// A node that does not respond within this time is considered down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum partitions listed per category.
const LISTED_MAX: usize = 1_000;
/// Maximum damaged partitions listed per node.
const DAMAGE_MAX: usize = 100;

/// Health of a partition's target replicas, as seen by its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaHealth {
    /// Whether a replica is missing, unresponsive or lagging, or does not vote yet.
    pub(crate) under_replicated: bool,
    /// Lag of the slowest replica, in entries.
    pub(crate) lag_entries: u64,
}

impl Core {
    /// Reports the partitions that this node leads and the health of their replicas.
    pub async fn report_node(
        self: &Rc<Self>,
        request: NodeReport,
    ) -> Result<NodeReportReply, Failure> {
        let is_serving =
            matches!(self.shared.stage(), Stage::Serving { .. }) && !self.shared.is_catching_up();
        let mut all = NodeReportReply { is_serving, ..NodeReportReply::default() };
        for core in self.core_ids() {
            let here =
                self.at(core, move |core| async move { core.report_core(request).await }).await?;
            all.leads.extend(here.leads);
            all.quorums.extend(here.quorums);
            all.behind.extend(here.behind);
            all.broken.extend(here.broken);
            all.damaged.extend(here.damaged.into_iter().take(DAMAGE_MAX - all.damaged.len()));
            all.leads_with_others += here.leads_with_others;
            all.live_peers.extend(here.live_peers);
            all.disk = fuller(all.disk, here.disk);
        }
        Ok(all)
    }

    async fn report_core(&self, request: NodeReport) -> NodeReportReply {
        // Cores without a log directory have no disk.
        let disk = if self.log_dirs.is_empty() { None } else { Some(self.disk_space().await) };
        let mut report = NodeReportReply {
            leads_with_others: leads_with_others(self),
            disk,
            ..NodeReportReply::default()
        };
        let here: Vec<GroupId> = self.partitions.groups();
        for group in here {
            let Some(partition) = self.partition(group) else { continue };
            if partition.leads().is_ok() {
                report.leads.push(group.0);
                let catalog = self.catalog.borrow();
                let found = catalog
                    .partition_of(group)
                    .and_then(|(topic, n)| topic.partitions.get(n as usize));
                let driver = found.and_then(|partition| self.log_dirs.driver(partition.log_dir));
                let wanted = driver.filter(|_| request.quorums);
                report.quorums.extend(wanted.and_then(|driver| quorum_of(driver, group)));
                if found
                    .and_then(|partition| self.replica_health(partition))
                    .is_some_and(|copies| copies.under_replicated)
                {
                    report.behind.push(group.0);
                }
            }
        }
        report.live_peers = self
            .peers
            .ids()
            .into_iter()
            .filter(|node| self.log_dirs.is_peer_alive(*node))
            .map(|node| node.0)
            .collect();
        report.broken =
            self.log_dirs.drivers().flat_map(Driver::all_broken).map(|group| group.0).collect();
        let catalog = self.catalog.borrow();
        let named = |(group, what)| {
            let (topic, partition) = catalog.partition_of(group)?;
            Some(Damage { topic: topic.label(), partition, what })
        };
        let damage = self.log_dirs.logs().flat_map(millpond_log::Log::all_damage);
        report.damaged = damage.filter_map(named).collect();
        report
    }

    /// Returns the health of the target replicas of a partition led by this core; `None` if it is
    /// unreplicated.
    pub(crate) fn replica_health(&self, partition: &Partition) -> Option<ReplicaHealth> {
        let driver = self.log_dirs.driver(partition.log_dir)?;
        let replicas = partition.replicas.as_ref()?;
        let matched = |id| driver.matched_by(partition.group, id).map(|index| index.0);
        let Some(last) = driver.status(partition.group).and_then(|status| matched(status.me))
        else {
            return Some(ReplicaHealth { under_replicated: true, lag_entries: 0 });
        };
        let mut copies = ReplicaHealth::default();
        for replica in replicas.wanted.iter() {
            let lag = last.saturating_sub(matched(replica.id).unwrap_or(0));
            let there =
                replica.node == self.identity.node_id || driver.is_peer_alive(NodeId(replica.node));
            copies.under_replicated |=
                !there || matched(replica.id).is_none() || lag > LAG_ENTRIES_MAX;
            copies.lag_entries = copies.lag_entries.max(lag);
        }
        // The catalog records when other groups have converged, but not when its own group has.
        if partition.group == META_GROUP {
            let intended = intended_voters(META_GROUP, replicas, &self.catalog.leaving_nodes());
            copies.under_replicated |= driver.members(META_GROUP).is_none_or(|members| {
                let conf = &members.conf;
                !conf.voters_outgoing.is_empty()
                    || intended.iter().any(|id| !conf.voters.contains(id))
            });
        }
        Some(copies)
    }

    /// Returns the groups led by nodes that this node cannot reach but a responding peer can,
    /// meaning that only the link is down.
    async fn leads_of_unreachable(
        self: &Rc<Self>,
        nodes: &[(u64, NodeInfo)],
        reports: &BTreeMap<u64, NodeReportReply>,
    ) -> BTreeMap<u64, Vec<u64>> {
        let mut relayed = BTreeMap::new();
        for (id, _) in nodes.iter().filter(|(id, _)| !reports.contains_key(id)) {
            let Some((relay, _)) =
                reports.iter().find(|(_, report)| report.live_peers.contains(id))
            else {
                continue;
            };
            let groups = {
                let catalog = self.catalog.borrow();
                let there = catalog
                    .topics()
                    .flat_map(|topic| &topic.partitions)
                    .filter(|p| p.nodes().contains(id));
                there.map(|partition| partition.group.0).collect()
            };
            let request = Leads { groups, ..Leads::default() };
            let response = if *relay == self.identity.node_id {
                Ok(Ok(self.cached_leaders(request)))
            } else {
                timeout(
                    &self.rt,
                    REPORT_TIMEOUT,
                    self.peers.call::<Leads>(NodeId(*relay), Kind::WhoLeads, &request),
                )
                .await
            };
            let Ok(Ok(response)) = response else { continue };
            relayed.insert(
                *id,
                response
                    .groups
                    .iter()
                    .zip(&response.nodes)
                    .filter(|(_, node)| *node == id)
                    .map(|(group, _)| *group)
                    .collect(),
            );
        }
        relayed
    }

    /// Aggregates cluster health from the reports of all nodes.
    pub async fn describe_cluster(self: &Rc<Self>) -> Result<DescribeClusterReply, Failure> {
        let me = self.identity.node_id;
        let nodes: Vec<_> =
            self.catalog.borrow().nodes().map(|(id, node)| (id, to_wire(id, node))).collect();
        let reports = collect_reports(self, NodeReport::default()).await?;
        let relayed = self.leads_of_unreachable(&nodes, &reports).await;
        let is_up = |id: &u64| reports.contains_key(id) || relayed.contains_key(id);
        let catalog = self.catalog.borrow();
        let mut hosted = BTreeMap::<u64, u64>::new();
        for partition in catalog.topics().filter(|t| t.name != META).flat_map(|t| &t.partitions) {
            let (now, wanted) = (partition.nodes(), partition.target_nodes());
            BTreeSet::from_iter(now.into_iter().chain(wanted))
                .into_iter()
                .for_each(|node| *hosted.entry(node).or_default() += 1);
        }
        let health = |(id, node): &(u64, _)| NodeHealth {
            node: Some(Clone::clone(node)),
            up: is_up(id),
            replicas: hosted.get(id).copied().unwrap_or(0),
            leads: reports
                .get(id)
                .map(|report| &report.leads)
                .or(relayed.get(id))
                .map_or(0, |leads| {
                    leads.iter().filter(|group| **group != META_GROUP.0).count() as u64
                }),
            leads_with_others: reports.get(id).map_or(0, |report| report.leads_with_others),
            disk: reports.get(id).and_then(|report| report.disk),
            damaged: reports.get(id).map_or_else(Vec::new, |report| report.damaged.clone()),
        };
        let led: BTreeSet<u64> = reports
            .values()
            .flat_map(|report| &report.leads)
            .chain(relayed.values().flatten())
            .copied()
            .collect();
        let behind: BTreeSet<u64> =
            reports.values().flat_map(|report| &report.behind).copied().collect();
        let broken: BTreeSet<u64> =
            reports.values().flat_map(|report| &report.broken).copied().collect();
        let named = |which: &dyn Fn(&Partition) -> bool| {
            let mut left = LISTED_MAX;
            let mut all = Vec::new();
            for topic in catalog.topics() {
                let some = topic
                    .partitions
                    .iter()
                    .enumerate()
                    .filter(|(_, p)| which(p))
                    .map(|(n, _)| n as u32);
                let partitions: Vec<u32> = some.take(left).collect();
                left -= partitions.len();
                if !partitions.is_empty() {
                    all.push(TopicPartitions { topic: topic.label(), partitions });
                }
            }
            all
        };
        let too_few = |p: &Partition| {
            let found = catalog.partition_of(p.group);
            found.is_some_and(|(topic, _)| p.replication() < catalog.replication_min(topic))
        };
        let down = |p: &Partition| p.nodes().iter().any(|node| !is_up(node));
        Ok(DescribeClusterReply {
            cluster_id: self.identity.cluster(),
            meta_leader: self.leaders.leader_of(META_GROUP).map_or(me, |node| node.0),
            nodes: nodes.iter().map(health).collect(),
            version: catalog.version().0,
            partitions: catalog
                .topics()
                .filter(|t| t.name != META)
                .map(|t| t.partitions.len() as u64)
                .sum(),
            leaderless: named(&|p| !led.contains(&p.group.0)),
            under_replicated: named(&|p| {
                too_few(p)
                    || behind.contains(&p.group.0)
                    || broken.contains(&p.group.0)
                    || down(p)
                    || p.replicas.as_ref().is_some_and(|r| !r.is_converged())
            }),
        })
    }
}

/// Returns the report of each node that responds.
pub(crate) async fn collect_reports(
    core: &Rc<Core>,
    request: NodeReport,
) -> Result<BTreeMap<u64, NodeReportReply>, Failure> {
    let nodes = Vec::from_iter(core.catalog.borrow().nodes().map(|(id, _)| id));
    let report_of = async |id: u64| {
        let report = if id == core.identity.node_id {
            Some(core.report_node(request).await?)
        } else {
            let call = core.peers.call(NodeId(id), Kind::NodeReport, &request);
            timeout(&core.rt, REPORT_TIMEOUT, call).await.ok().and_then(Result::ok)
        };
        Ok::<_, Failure>(report.map(|report| (id, report)))
    };
    let reports = try_join_all(&core.rt, nodes.into_iter().map(report_of)).await?;
    Ok(reports.into_iter().flatten().collect())
}

/// Returns the voters of a group that `driver` leads, and how far each has confirmed its log.
fn quorum_of(driver: &Driver, group: GroupId) -> Option<Quorum> {
    let (status, members) = (driver.status(group)?, driver.members(group)?);
    let voter = |id: &RaftId| {
        let node = members.nodes.get(id).copied().unwrap_or(NodeId(0));
        let is_reachable = *id == status.me || driver.is_peer_alive(node);
        let matched = driver.matched_by(group, *id).filter(|_| is_reachable);
        Voter { node_id: node.0, matched: matched.map(|index| index.0) }
    };
    Some(Quorum {
        group: group.0,
        committed: status.applied.0,
        voters: members.conf.voters.iter().map(voter).collect(),
        outgoing: members.conf.voters_outgoing.iter().map(voter).collect(),
    })
}
