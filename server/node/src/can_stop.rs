//! Decides whether a node can stop without making a partition unavailable.
//!
//! It can if each group that it hosts has a majority of *current* voters elsewhere. A voter is
//! current if it has every entry that was committed when the check began, its leader reaches it,
//! and its node serves. The verdict is about that moment, and reserves nothing. But a drained node
//! does not count as serving, so two callers that each drain their node first cannot both succeed
//! at the cost of a majority.

use crate::{Core, health::collect_reports};
use millpond_metadata::catalog::{Catalog, CatalogError, Hosting, META, NodeState};
use millpond_runtime::{Rt, rt::timeout};
use millpond_wire::messages::{
    CanStop, CanStopReply, Failure, Hindrance, NodeReport, NodeReportReply, Obstacle, Quorum, Voter,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// Time that a follower gets for the entries that were on their way at the first reports.
const CONFIRM_WITHIN: Duration = Duration::from_millis(200);
/// Timeout for confirming that the catalog is current.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Fewest replicas of which a majority outlasts the stop of one.
const REPLICAS_MIN: usize = 3;
/// Maximum partitions named for each reason.
const NAMED_MAX: usize = 10;

type Reports = BTreeMap<u64, NodeReportReply>;

/// Returns the partitions that need a node.
pub async fn can_stop(
    core: &Rc<Core>,
    CanStop { node_id }: CanStop,
) -> Result<CanStopReply, Failure> {
    // A stale catalog may lack partitions, or the state of a node that was just drained.
    let is_current =
        matches!(timeout(&core.rt, CATCH_UP_TIMEOUT, core.catch_up()).await, Ok(Ok(())));
    if is_current && core.catalog.borrow().node(node_id).is_none() {
        return Err(CatalogError::UnknownNode { node: node_id }.failure());
    }
    let request = NodeReport { quorums: true };
    let first = collect_reports(core, request).await?;
    let mut reply = decide(&core.catalog.borrow(), node_id, &first, &first);
    if reply.obstacles.iter().any(|it| it.hindrance() == Hindrance::NoMajority) {
        core.rt.sleep(CONFIRM_WITHIN).await;
        let second = collect_reports(core, request).await?;
        reply = decide(&core.catalog.borrow(), node_id, &first, &second);
    }
    if !is_current && reply.obstacles.iter().all(|it| it.hindrance() != Hindrance::NoLeader) {
        let hindrance = Hindrance::NoLeader as i32;
        reply.obstacles.push(Obstacle {
            hindrance,
            count: 1,
            partitions: vec![format!("{META}-0")],
        });
    }
    Ok(reply)
}

/// Returns the partitions that need `stopping`. Voters must have in the `latest` reports what was
/// committed in the `first`.
fn decide(catalog: &Catalog, stopping: u64, first: &Reports, latest: &Reports) -> CanStopReply {
    let (mut serving, mut absences) = (BTreeSet::new(), Vec::new());
    for (id, node) in catalog.nodes().filter(|(id, _)| *id != stopping) {
        match absence(node.state, latest.get(&id)) {
            Some(why) => absences.push(format!("node {id} {why}")),
            None => drop(serving.insert(id)),
        }
    }
    let broken = BTreeSet::from_iter(
        latest.iter().flat_map(|(node, report)| report.broken.iter().map(|group| (*node, *group))),
    );
    let (first, latest) = (by_group(first), by_group(latest));
    let outlasts = |quorum: &&Quorum| {
        let earlier =
            first.get(&quorum.group).and_then(|all| all.iter().map(|it| it.committed).max());
        let is_current = |voter: &&Voter| {
            voter.matched >= Some(earlier.unwrap_or(quorum.committed))
                && serving.contains(&voter.node_id)
                && !broken.contains(&(voter.node_id, quorum.group))
        };
        let has_majority = |all: &[Voter]| all.iter().filter(is_current).count() > all.len() / 2;
        has_majority(&quorum.voters)
            && (quorum.outgoing.is_empty() || has_majority(&quorum.outgoing))
    };
    let mut obstacles = BTreeMap::<Hindrance, Obstacle>::new();
    for topic in catalog.topics() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let hindrance = match latest.get(&partition.group.0) {
                _ if partition.hosting_on(stopping) == Hosting::Elsewhere => continue,
                Some(quorums) if quorums.iter().all(outlasts) => continue,
                _ if partition.replication() < REPLICAS_MIN => Hindrance::TooFewReplicas,
                Some(_) => Hindrance::NoMajority,
                None => Hindrance::NoLeader,
            };
            let obstacle = obstacles.entry(hindrance).or_default();
            obstacle.set_hindrance(hindrance);
            obstacle.count += 1;
            if obstacle.partitions.len() < NAMED_MAX {
                obstacle.partitions.push(format!("{}-{number}", topic.label()));
            }
        }
    }
    CanStopReply { obstacles: obstacles.into_values().collect(), absences }
}

/// Returns why the replicas of a node do not count; `None` if they do.
fn absence(state: NodeState, report: Option<&NodeReportReply>) -> Option<&'static str> {
    match report {
        None => Some("does not respond"),
        Some(report) if !report.is_serving => Some("is starting or stopping"),
        Some(report) if report.disk.is_some_and(|disk| disk.is_full) => Some("has a full disk"),
        Some(_) => (state == NodeState::Drained).then_some("is drained"),
    }
}

/// Returns the quorums of each group. During an election, several nodes may report one.
fn by_group(reports: &Reports) -> BTreeMap<u64, Vec<&Quorum>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for quorum in reports.values().flat_map(|report| &report.quorums) {
        groups.entry(quorum.group).or_default().push(quorum);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_info::from_wire;
    use millpond_metadata::catalog::{META_GROUP, Plan};
    use millpond_wire::messages::{DiskSpace, NodeInfo};

    fn apply(catalog: &mut Catalog, plan: &Plan) {
        for record in &plan.records {
            catalog.apply(&record.key, record.value.as_deref()).expect("a planned record");
        }
    }

    /// Returns a catalog whose only partition is its own.
    fn cluster(nodes: usize) -> Catalog {
        let info = NodeInfo { ip: "10.0.0.1".into(), ports: vec![1], ..NodeInfo::default() };
        let mut catalog = Catalog::new();
        for id in [Some(1), None, None].into_iter().take(nodes) {
            let planned = catalog.plan_node(id, from_wire(&info).expect("a node"));
            apply(&mut catalog, &planned.expect("it may join").1);
        }
        catalog
    }

    /// Returns the reports of nodes that have these entries. Node 1 leads, and has committed all.
    fn reports(matched: &[u64]) -> Reports {
        let voter = |(node_id, index): (u64, &u64)| Voter { node_id, matched: Some(*index) };
        let voters = (1..).zip(matched).map(voter).collect();
        let quorum =
            Quorum { group: META_GROUP.0, committed: matched[0], voters, outgoing: vec![] };
        let report = |node| NodeReportReply {
            is_serving: true,
            quorums: Vec::from_iter((node == 1).then(|| quorum.clone())),
            ..NodeReportReply::default()
        };
        (1..=matched.len() as u64).map(|node| (node, report(node))).collect()
    }

    fn hindrances(reply: &CanStopReply) -> Vec<Hindrance> {
        reply.obstacles.iter().map(Obstacle::hindrance).collect()
    }

    #[test]
    fn only_the_lagging_node_can_stop_until_it_has_what_was_committed() {
        let (catalog, first) = (cluster(3), reports(&[9, 9, 8]));
        let can_stop = |latest: &Reports| {
            [1, 2, 3].map(|node| decide(&catalog, node, &first, latest).obstacles.is_empty())
        };
        assert_eq!(can_stop(&first), [false, false, true]);
        assert_eq!(can_stop(&reports(&[20, 20, 8])), [false, false, true]);
        assert_eq!(can_stop(&reports(&[20, 20, 9])), [true; 3]);
    }

    #[test]
    fn current_replica_does_not_count_if_it_cannot_take_writes() {
        fn of(reports: &mut Reports, node: u64) -> &mut NodeReportReply {
            reports.get_mut(&node).expect("it has reported")
        }
        let faults: [fn(&mut Reports); 6] = [
            |all| drop(all.remove(&3)),
            |all| of(all, 3).is_serving = false,
            |all| of(all, 3).disk = Some(DiskSpace { is_full: true, ..DiskSpace::default() }),
            |all| of(all, 3).broken.push(META_GROUP.0),
            |all| of(all, 1).quorums[0].voters[2].matched = None,
            |all| of(all, 1).quorums[0].outgoing = of(all, 1).quorums[0].voters[..2].to_vec(),
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut all = reports(&[9, 9, 9]);
            fault(&mut all);
            let reply = decide(&cluster(3), 2, &all, &all);
            assert_eq!(hindrances(&reply), [Hindrance::NoMajority], "fault {number}");
            assert_eq!(reply.obstacles[0].partitions, ["__meta-0"]);
        }
    }

    #[test]
    fn reasons_are_named() {
        let (mut catalog, mut all) = (cluster(3), reports(&[9, 9, 9]));
        let drain = catalog.plan_node_state(3, NodeState::Drained).expect("others serve");
        apply(&mut catalog, &drain);
        assert_eq!(hindrances(&decide(&catalog, 3, &all, &all)), []);
        let reply = decide(&catalog, 2, &all, &all);
        assert_eq!(hindrances(&reply), [Hindrance::NoMajority]);
        assert_eq!(reply.absences, ["node 3 is drained"]);
        all.remove(&1);
        assert_eq!(hindrances(&decide(&catalog, 3, &all, &all)), [Hindrance::NoLeader]);
        let two = reports(&[9, 9]);
        assert_eq!(hindrances(&decide(&cluster(2), 2, &two, &two)), [Hindrance::TooFewReplicas]);
    }
}
