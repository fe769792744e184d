//! What the leader of the catalog remembers of the reports and of its own steps. No I/O.

use super::{
    report::{Report, WHOLE},
    usage::{ROUNDS, Usage, mean},
    view::{CoreLoad, Group, Node, Shard, View},
};
use crate::handover::check_options;
use millpond_metadata::{
    catalog::{Catalog, FOUNDER, Hold, META, NodeState, Partition, Topic},
    catalog::{NewShard, Shard as CatalogShard},
};
use millpond_runtime::{GroupId, Nanos};
use millpond_shard::CommitTime;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const MINUTE_NS: Nanos = 60_000_000_000;
/// How long a group stays where it is after a step, and after a handover of it has failed.
const REST_NS: Nanos = 10 * MINUTE_NS;
const FAILED_REST_NS: Nanos = 60 * MINUTE_NS;
/// The length of each of the two periods whose highest loads are kept.
const DAY_NS: Nanos = 24 * 60 * MINUTE_NS;

/// The last reports of a node without their replicas, the newest last.
#[derive(Default)]
struct Reports {
    recent: VecDeque<Report>,
    heard_at: Nanos,
    is_silent: bool,
    /// The reports since the last round in which a step concerned the node.
    undisturbed: usize,
}

/// The highest load of a shard since `since`, and in the day before.
struct Peak {
    since: Nanos,
    current: f64,
    earlier: Option<f64>,
}

#[derive(Default)]
pub(super) struct Observations {
    nodes: BTreeMap<u64, Reports>,
    usage: Usage,
    resting_until: BTreeMap<GroupId, Nanos>,
    /// Why the last handover of a shard has failed, and until when that counts.
    failures: BTreeMap<GroupId, (String, Nanos)>,
    peaks: BTreeMap<GroupId, Peak>,
    /// The time of the last round, in milliseconds since 1970.
    pub(super) wall_ms: i64,
}

impl Observations {
    /// Takes in what the nodes have responded in a round.
    pub(super) fn record(&mut self, reports: &BTreeMap<u64, Option<Report>>, now: Nanos) {
        self.usage.advance(reports.values().flatten().flat_map(|it| &it.replicas));
        for (node, report) in reports {
            let new = || Reports { heard_at: now, ..<_>::default() };
            let known = self.nodes.entry(*node).or_insert_with(new);
            known.is_silent = report.is_none();
            let Some(report) = report else {
                known.undisturbed = 0;
                continue;
            };
            known.recent.push_back(Report {
                cores: report.cores.clone(),
                replicas: Vec::new(),
                ..*report
            });
            known.recent.drain(..known.recent.len().saturating_sub(ROUNDS));
            (known.heard_at, known.undisturbed) = (now, known.undisturbed + 1);
        }
    }

    /// Notes that a step has begun which concerns these nodes.
    pub(super) fn note_step(
        &mut self,
        group: GroupId,
        nodes: impl IntoIterator<Item = u64>,
        now: Nanos,
    ) {
        self.resting_until.insert(group, now + REST_NS);
        self.disturb(nodes);
    }

    pub(super) fn note_failure(&mut self, group: GroupId, why: String, now: Nanos) {
        self.failures.insert(group, (why, now + FAILED_REST_NS));
    }

    fn disturb(&mut self, nodes: impl IntoIterator<Item = u64>) {
        for node in nodes {
            self.nodes.entry(node).and_modify(|it| it.undisturbed = 0);
        }
    }

    /// Returns the view after a round.
    pub(super) fn view(&mut self, catalog: &Catalog, log_dirs: u16, now: Nanos) -> View {
        self.nodes.retain(|id, _| catalog.node(*id).is_some() || *id == FOUNDER);
        self.resting_until.retain(|_, until| *until > now);
        self.failures.retain(|_, (_, until)| *until > now);
        let (mut groups, mut disturbed) =
            (Vec::with_capacity(catalog.partitions()), BTreeSet::new());
        for topic in catalog.topics().filter(|it| it.name != META) {
            groups.extend(self.groups_of(catalog, topic));
            let filling = topic
                .shards()
                .iter()
                .flat_map(|map| map.all().iter().zip(&topic.partitions))
                .filter(|it| it.0.is_filling)
                .flat_map(|it| it.1.nodes())
                .collect::<Vec<_>>();
            disturbed.extend(filling);
        }
        disturbed.extend(
            groups
                .iter()
                .filter(|it| it.is_moving())
                .flat_map(|it| it.nodes.iter().chain(&it.current)),
        );
        self.disturb(disturbed);
        self.follow_peaks(&mut groups, now);
        let staying = self.nodes.iter().map(|(id, reports)| (*id, reports, catalog.node(*id)));
        let staying = staying.filter(|(.., known)| {
            known.map_or(catalog.nodes().next().is_none(), |it| it.state != NodeState::Leaving)
        });
        let nodes = staying.map(|(id, reports, known)| {
            let (rack, is_drained) = known.map_or_else(Default::default, |it| {
                (it.rack.clone(), it.state == NodeState::Drained)
            });
            (id, Node { rack, is_drained, ..reports.node(now) })
        });
        View { settings: catalog.balancing(), nodes: nodes.collect(), log_dirs, groups }
    }

    /// Returns the groups of a topic. The shards that serve come first, in the order of their keys.
    fn groups_of(&self, catalog: &Catalog, topic: &Topic) -> Vec<Group> {
        let is_busy = topic.shards().is_some_and(|it| it.handover().is_some())
            || catalog.hold_of(topic) == Hold::Locked;
        let group = |place: &Partition| Group {
            is_resting: is_busy || self.resting_until.contains_key(&place.group),
            ..group_of(place, &self.usage)
        };
        let Some(collection) = &topic.collection else {
            return topic.partitions.iter().map(group).collect();
        };
        let obstacle = catalog.check_handover(topic).map_err(|it| it.to_string());
        let obstacle =
            obstacle.and_then(|()| check_options(collection).map_err(|it| it.to_string())).err();
        let in_regions = "a split collection cannot be replicated to the cluster's other regions";
        let obstacle = obstacle
            .or_else(|| (catalog.regions().map.regions.len() > 1).then(|| in_regions.into()));
        let (map, serving) = (&collection.shards, Vec::from_iter(topic.serving_shards()));
        let mut all = Vec::from_iter(serving.iter().enumerate().map(|(at, (shard, place))| {
            let failure = self.failures.get(&place.group).map(|(why, _)| why.clone());
            let borders = map
                .zones()
                .iter()
                .flat_map(|it| [(&it.keys.start, &it.min), (&it.keys.end, &it.max)]);
            let is_neighbour = |next: &(&CatalogShard, _)| {
                next.0.partition == shard.partition
                    && borders.clone().all(|(key, _)| *key != shard.keys.end)
            };
            let inside = borders
                .clone()
                .find(|(key, _)| shard.keys.start < *key && shard.keys.contains(key));
            let zone =
                map.zone_of(&shard.keys).and_then(|it| catalog.zones().get(&it.zone)).cloned();
            let shard = Shard {
                topic_id: topic.topic_id,
                is_new: self.wall_ms - CommitTime(shard.birth.time).ms()
                    < (REST_NS / 1_000_000) as i64,
                obstacle: obstacle.clone().or(failure),
                zone_border: inside.map(|(start, min)| NewShard {
                    start: start.clone(),
                    min: min.clone(),
                    ..<_>::default()
                }),
                has_neighbour: serving.get(at + 1).is_some_and(is_neighbour),
                ..shard_of(place, &self.usage)
            };
            Group { zone, shard: Some(shard.into()), ..group(place) }
        }));
        // A sealed shard is repaired, but is not worth moving.
        let others =
            collection.shards.all().iter().zip(&topic.partitions).filter(|it| !it.0.is_serving());
        all.extend(others.map(|(_, place)| Group { is_resting: true, ..group(place) }));
        all
    }

    fn follow_peaks(&mut self, groups: &mut [Group], now: Nanos) {
        let (mut peaks, mut follows_neighbour) = (BTreeMap::new(), false);
        for Group { id, leader_load, shard, .. } in groups {
            let Some(shard) = shard else { continue };
            // Only shards that could be merged need one.
            if !std::mem::replace(&mut follows_neighbour, shard.has_neighbour)
                && !shard.has_neighbour
            {
                continue;
            }
            let mut peak =
                self.peaks.remove(id).unwrap_or(Peak { since: now, current: 0.0, earlier: None });
            if now - peak.since >= DAY_NS {
                peak = Peak { since: now, current: 0.0, earlier: Some(peak.current) };
            }
            peak.current = peak.current.max(*leader_load);
            shard.peak = peak.earlier.map(|earlier| earlier.max(peak.current));
            peaks.insert(*id, peak);
        }
        self.peaks = peaks;
    }
}

impl Reports {
    fn node(&self, now: Nanos) -> Node {
        let last = self.recent.back().cloned().unwrap_or_default();
        let core = |at: usize| {
            let loads =
                self.recent.iter().filter_map(|it| Some(f64::from(*it.cores.get(at)?) / WHOLE));
            CoreLoad {
                mean: loads.clone().sum::<f64>() / self.recent.len() as f64,
                lowest: loads.fold(f64::MAX, f64::min),
            }
        };
        Node {
            silent_ms: if self.is_silent { ((now - self.heard_at) / 1_000_000).max(1) } else { 0 },
            cores: (0..last.cores.len()).map(core).collect(),
            // The first report after a step has a part of it.
            is_settled: self.undisturbed > ROUNDS,
            free_bytes: last.free_bytes,
            disk_bytes: last.disk_bytes,
            ..Node::default()
        }
    }
}

fn group_of(place: &Partition, usage: &Usage) -> Group {
    let (nodes, current, usage) =
        (place.target_nodes(), place.nodes(), usage.of_group(place.group));
    Group {
        id: place.group,
        log_dir: place.log_dir.0,
        leader_load: mean(usage.leader),
        follower_load: mean(usage.followers) / current.len().saturating_sub(1).max(1) as f64,
        bytes: usage.bytes,
        nodes,
        current,
        ..Group::default()
    }
}

fn shard_of(place: &Partition, usage: &Usage) -> Shard {
    let Some(shard) = usage.of_shard(place.group) else { return Shard::default() };
    let load = mean(usage.of_group(place.group).leader).max(f64::MIN_POSITIVE);
    let mut keys = shard.keys.concat();
    keys.sort();
    Shard {
        document_bytes: shard.document_bytes,
        keys,
        scattered: mean(shard.scattered) / load,
        sequential: mean(shard.sequential) / load,
        ..Shard::default()
    }
}
