//! Decides the next steps of the balancer. No I/O.
//!
//! By priority: replace the replicas of a lost node; bring shards into their zones; relieve a busy core;
//! relieve a full disk and fill empty nodes; split large shards; merge cold ones. Each step counts for those after it.

use super::view::{Group, View};
use millpond_metadata::catalog::{
    NewShard,
    placement::{distance, stays_close},
};
use millpond_runtime::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// A core is relieved if it has so much more than the mean load, and only by a step that leaves no
/// core with more than this part of its load.
const UNEVEN: f64 = 1.15;
const GAIN: f64 = 0.95;
/// How much better than a change of the leader a step must be that copies a replica or documents.
const COPY_PENALTY: f64 = 1.05;
const HANDOVER_PENALTY: f64 = 1.1;
/// What a replica weighs besides its bytes, so that empty ones are spread too.
const REPLICA_BYTES: u64 = 16 << 20;
/// The difference between the fullest and the emptiest node at which replicas move: a part of the
/// mean, and at least so many bytes.
const SPREAD: f64 = 0.1;
const SPREAD_BYTES_MIN: u64 = 256 << 20;
/// The part of a disk beyond which it gives replicas away, and takes none.
const DISK_FULL: f64 = 0.8;
/// The copies that a node sends or receives at once: two large ones, or this many small ones.
const COPIES_MAX: u64 = 32;
/// Shards are merged below these parts of the size and of the load at which they would be split.
const MERGE_SIZE: u64 = 4;
const MERGE_LOAD: f64 = 0.2;

/// The decisions of a round, and the busy cores that it looks at. They bound its time.
const DECISIONS_MAX: usize = 1_000;
const RELIEVED_MAX: usize = 100;

/// A node, and the number of one of its cores.
type Core = (u64, usize);

/// What the balancer does to a group.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Moves its replicas to these nodes. The first is to lead.
    Reassign(Vec<u64>),
    /// Gives the keys of a shard to one in another log directory.
    ChangeCore(u16),
    /// Gives this part of a shard's load to a new one, with this leader and log directory.
    SplitLoad(f64, u64, u16),
    /// Splits a shard at the median of its documents.
    SplitSize,
    /// Splits a shard where this one begins.
    SplitAt(NewShard),
    /// Merges a shard with the next one.
    Merge,
    /// Nothing, although something is wrong.
    Refuse,
}

/// A step or a refusal.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Decision {
    /// The index of the group in the view.
    pub(super) group: usize,
    pub(super) action: Action,
    pub(super) reason: String,
}

/// Returns the steps to begin now, and the refusals.
pub(super) fn plan(view: &View) -> Vec<Decision> {
    let mut planner = Planner::new(view);
    let silent = view.nodes.values().filter(|node| node.silent_ms > 0).count();
    // Many silent nodes are more likely cut off than lost.
    planner.may_copy = silent <= (view.nodes.len() / 10).max(1);
    planner.repair();
    planner.enforce_zones();
    planner.relieve_cores();
    if planner.may_copy && silent == 0 {
        planner.spread_bytes();
        planner.resize_shards();
    }
    planner.decisions
}

/// What a node has once the steps so far are complete.
#[derive(Default)]
struct Account {
    weight: u64,
    free_bytes: u64,
    /// The copies that it receives and that it gives away, in units of small ones.
    copies: [u64; 2],
}

struct Planner<'a> {
    view: &'a View,
    may_copy: bool,
    accounts: FxHashMap<u64, Account>,
    /// For each node, those with which it may share groups, and itself.
    close: FxHashMap<u64, Vec<u64>>,
    /// The groups, and the collections, that have a step.
    taken: BTreeSet<usize>,
    changing: BTreeSet<u64>,
    decisions: Vec<Decision>,
}

fn weight(group: &Group) -> u64 {
    group.bytes + REPLICA_BYTES
}

fn copy_units(group: &Group) -> u64 {
    (weight(group) / REPLICA_BYTES).min(COPIES_MAX / 2)
}

fn replaced(group: &Group, old: u64, new: u64) -> Vec<u64> {
    group.nodes.iter().map(|node| if *node == old { new } else { *node }).collect()
}

impl<'a> Planner<'a> {
    fn new(view: &'a View) -> Self {
        let new = |free_bytes| Account { free_bytes, ..Account::default() };
        let mut accounts =
            FxHashMap::from_iter(view.nodes.iter().map(|(id, it)| (*id, new(it.free_bytes))));
        for group in &view.groups {
            for node in &group.nodes {
                accounts.entry(*node).or_default().weight += weight(group);
            }
            for node in group.arriving() {
                let account = accounts.entry(node).or_default();
                account.copies[0] += copy_units(group);
                account.free_bytes = account.free_bytes.saturating_sub(2 * group.bytes);
            }
            for node in group.current.iter().filter(|node| !group.nodes.contains(node)) {
                let account = accounts.entry(*node).or_default();
                account.copies[1] += copy_units(group);
                account.free_bytes += group.bytes;
            }
        }
        let (taken, changing, decisions) = Default::default();
        let ids = Vec::from_iter(view.nodes.keys().copied());
        let close_to =
            |node| ids.iter().copied().filter(|it| distance(node, *it, ids.len()) == 0).collect();
        let close = ids.iter().map(|node| (*node, close_to(*node))).collect();
        Self { view, may_copy: true, accounts, close, taken, changing, decisions }
    }

    fn is_done(&self) -> bool {
        self.decisions.len() >= DECISIONS_MAX
    }

    /// Returns the shards that a step may concern.
    fn free_shards(&self) -> Vec<(usize, &'a Group)> {
        self.free_groups().filter(|(_, group)| group.shard.is_some()).collect()
    }

    /// Whether the nodes of a group get no farther apart with `to` in place of `from`.
    fn stays_close(&self, group: &Group, from: u64, to: u64) -> bool {
        let others = group.nodes.iter().copied().filter(move |it| *it != from);
        stays_close(others, [from, to], self.view.nodes.len())
    }

    /// Returns the groups that a step may concern.
    fn free_groups(&self) -> impl Iterator<Item = (usize, &'a Group)> {
        let all = self.view.groups.iter().enumerate();
        all.filter(|(at, group)| {
            !group.is_resting && !group.is_moving() && !self.taken.contains(at)
        })
    }

    fn decide(&mut self, group: usize, action: Action, reason: String) {
        if self.is_done() {
            return;
        }
        let changed = &self.view.groups[group];
        match &action {
            Action::Reassign(nodes) => {
                for node in nodes.iter().filter(|node| !changed.nodes.contains(node)) {
                    let to = self.accounts.entry(*node).or_default();
                    (to.weight, to.copies[0]) =
                        (to.weight + weight(changed), to.copies[0] + copy_units(changed));
                    to.free_bytes = to.free_bytes.saturating_sub(2 * changed.bytes);
                }
                for node in changed.nodes.iter().filter(|node| !nodes.contains(node)) {
                    let from = self.accounts.entry(*node).or_default();
                    (from.weight, from.copies[1]) =
                        (from.weight - weight(changed), from.copies[1] + copy_units(changed));
                    from.free_bytes += changed.bytes;
                }
            }
            Action::Refuse => {}
            _ => self.changing.extend(changed.shard.as_ref().map(|shard| shard.topic_id)),
        }
        self.taken.insert(group);
        self.decisions.push(Decision { group, action, reason });
    }

    /// Whether a node stays below a full disk with a further copy of a group, and its store.
    fn has_room(&self, node: u64, group: &Group) -> bool {
        let kept_free =
            self.view.nodes.get(&node).map_or(0.0, |it| it.disk_bytes as f64 * (1.0 - DISK_FULL));
        self.accounts
            .get(&node)
            .is_some_and(|it| it.free_bytes as f64 >= kept_free + 2.0 * group.bytes as f64)
    }

    /// Whether a node could take the replica that another has, sooner or later.
    fn suits(&self, group: &Group, from: u64, to: u64) -> bool {
        let rack = |node: &u64| self.view.nodes.get(node).map(|it| &it.rack);
        let sharing =
            |of| group.nodes.iter().filter(|it| **it != from && rack(it) == rack(of)).count();
        let is_lost = self.view.nodes.get(&from).is_none_or(|it| it.silent_ms > 0);
        self.view.nodes[&to].is_usable()
            && !group.nodes.contains(&to)
            && (is_lost || !group.is_in_zone(from) || sharing(&to) <= sharing(&from))
            && (is_lost || group.is_in_zone(to) || !group.is_in_zone(from))
            && self.has_room(to, group)
    }

    fn can_receive(&self, node: u64) -> bool {
        self.may_copy && self.accounts[&node].copies[0] < COPIES_MAX
    }

    /// Gives the replicas of the nodes that have been silent for too long to others.
    fn repair(&mut self) {
        let view = self.view;
        let silent_ms = |node: &u64| view.nodes.get(node).map_or(0, |it| it.silent_ms);
        let is_lost = |node: &&u64| silent_ms(node) >= view.settings.repair_after_ms;
        let all_lost = BTreeSet::from_iter(view.nodes.keys().filter(is_lost));
        for (at, group) in view.groups.iter().enumerate() {
            let Some(&lost) = group.nodes.iter().find(|it| all_lost.contains(it)) else { continue };
            if self.is_done() {
                return;
            }
            let why = format!("node {lost} has been silent for {} s", silent_ms(&lost) / 1000);
            let shares_rack = |id: &u64| {
                let mut others = group.nodes.iter().filter(|it| **it != lost);
                others.any(|it| view.nodes.get(it).is_some_and(|it| it.rack == view.nodes[id].rack))
            };
            let best_of = |nodes: &mut dyn Iterator<Item = &'a u64>| {
                nodes.filter(|to| self.suits(group, lost, **to)).min_by_key(|to| {
                    let (in_zone, is_close) =
                        (group.is_in_zone(**to), self.stays_close(group, lost, **to));
                    (
                        !in_zone,
                        shares_rack(to),
                        !is_close,
                        !self.can_receive(**to),
                        self.accounts[to].weight,
                    )
                })
            };
            let close =
                self.close[&lost].iter().filter_map(|it| Some(view.nodes.get_key_value(it)?.0));
            let best = best_of(&mut close.filter(|_| group.zone.is_none()));
            let best = best.or_else(|| best_of(&mut view.nodes.keys()));
            let live = group.current.iter().filter(|node| silent_ms(node) == 0).count();
            let obstacle = match best {
                _ if 2 * live <= group.current.len() => "the other replicas are no majority",
                _ if !self.may_copy => "too many nodes are silent",
                None => "no further node has room for the replica",
                Some(&to) if self.can_receive(to) => {
                    // A replica that has the log leads meanwhile.
                    let mut nodes =
                        Vec::from_iter(group.nodes.iter().copied().filter(|it| *it != lost));
                    nodes.push(to);
                    self.decide(at, Action::Reassign(nodes), why);
                    continue;
                }
                Some(_) => continue,
            };
            self.decide(at, Action::Refuse, format!("{why}, but {obstacle}"));
        }
    }

    /// Splits shards at the borders of zones. Then gives each zone the leaders of its shards, and as
    /// many replicas as it has nodes.
    fn enforce_zones(&mut self) {
        for (at, group) in self.free_shards() {
            let Some(shard) = group.shard.as_ref().filter(|_| !self.is_changing(group)) else {
                continue;
            };
            if let Some(border) = shard.zone_border.clone() {
                let why = "a part of it belongs to a zone";
                match self.obstacle_to_handover(group) {
                    Some(obstacle) => {
                        self.decide(at, Action::Refuse, format!("{why}, but {obstacle}"))
                    }
                    None => self.decide(at, Action::SplitAt(border), why.into()),
                }
            } else if !self.view.nodes.keys().any(|node| group.is_in_zone(*node)) {
                self.decide(
                    at,
                    Action::Refuse,
                    "its zone has no node: add one with addShardToZone".into(),
                );
            } else if group.nodes.iter().any(|node| !group.is_in_zone(*node)) {
                let nodes = self.nodes_in_zone(group);
                if nodes != group.nodes {
                    self.decide(at, Action::Reassign(nodes), "it belongs to a zone".into());
                }
            }
        }
    }

    /// Returns the nodes of a group after those outside its zone are replaced, as far as they can be.
    fn nodes_in_zone(&self, group: &Group) -> Vec<u64> {
        let mut moved = group.clone();
        for &from in group.nodes.iter().filter(|node| !group.is_in_zone(**node)) {
            let members = group.zone.iter().flatten().filter(|to| self.view.nodes.contains_key(to));
            let free =
                members.filter(|to| self.suits(&moved, from, **to) && self.can_receive(**to));
            if let Some(&to) = free.min_by_key(|to| self.accounts[to].weight) {
                moved.nodes = replaced(&moved, from, to);
            }
        }
        let is_usable = |node| self.view.nodes.get(node).is_some_and(|it| it.is_usable());
        let leader = moved.nodes.iter().position(|node| group.is_in_zone(*node) && is_usable(node));
        moved.nodes.swap(0, leader.unwrap_or(0));
        moved.nodes
    }

    fn core_of(&self, node: u64, log_dir: u16) -> Core {
        (
            node,
            usize::from(log_dir) % self.view.nodes.get(&node).map_or(1, |it| it.cores.len().max(1)),
        )
    }

    /// Takes one step for each busy core. A node takes part in one of them, and then settles.
    fn relieve_cores(&mut self) {
        let usable = self.view.nodes.iter().filter(|(_, node)| node.is_usable());
        let cores = usable.flat_map(|(id, node)| {
            node.cores.iter().enumerate().map(move |(at, it)| ((*id, at), *it))
        });
        let mut cores = Vec::from_iter(cores);
        let mean = cores.iter().map(|(_, load)| load.mean).sum::<f64>() / cores.len().max(1) as f64;
        let threshold = (f64::from(self.view.settings.busy_millionths) / 1e6).max(UNEVEN * mean);
        let settled = cores.iter().filter(|(core, _)| self.view.nodes[&core.0].is_settled);
        let mut loads = BTreeMap::from_iter(settled.map(|(core, load)| (*core, load.mean)));
        cores.sort_by(|a, b| b.1.mean.total_cmp(&a.1.mean));
        cores.retain(|(core, load)| load.lowest > threshold && loads.contains_key(core));
        cores.truncate(RELIEVED_MAX);
        let mut hosted = FxHashMap::from_iter(cores.iter().map(|(core, _)| (core.0, Vec::new())));
        for (at, group) in self.free_groups() {
            for node in &group.nodes {
                hosted.get_mut(node).into_iter().for_each(|all| all.push(at));
            }
        }
        for (core, load) in cores {
            if !loads.contains_key(&core) {
                continue;
            }
            let (here, reason) = (
                Relief { core, load: load.mean, mean, loads: &loads },
                describe(core, load.mean, mean),
            );
            let (options, refusal) = here.options(self, &hosted[&core.0]);
            match (options.into_iter().min_by(|a, b| a.cost.total_cmp(&b.cost)), refusal) {
                (Some(Relieving { group, action, to, .. }), _) => {
                    self.decide(group, action, reason);
                    loads.retain(|(node, _), _| ![core.0, to].contains(node));
                }
                (None, Some((group, why))) => {
                    self.decide(group, Action::Refuse, format!("{reason}, but {why}"))
                }
                (None, None) => {}
            }
        }
    }

    /// Moves replicas from full disks, and from the nodes above the mean to those below it.
    fn spread_bytes(&mut self) {
        let usable =
            Vec::from_iter(self.view.nodes.iter().filter(|it| it.1.is_usable()).map(|it| *it.0));
        let mean = usable.iter().map(|node| self.accounts[node].weight).sum::<u64>()
            / usable.len().max(1) as u64;
        let spread = SPREAD_BYTES_MIN.max((mean as f64 * SPREAD) as u64);
        let mut groups = Vec::from_iter(self.free_groups().map(|(at, it)| (it.bytes, at)));
        groups.sort_unstable_by_key(|(bytes, at)| (std::cmp::Reverse(*bytes), *at));
        let mut sources = FxHashMap::default();
        usable.iter().for_each(|node| self.review_source(&mut sources, *node, spread));
        for (_, at) in groups {
            if sources.is_empty() || self.is_done() {
                return;
            }
            let (group, weight_of) =
                (&self.view.groups[at], |node: &u64| self.accounts[node].weight);
            let hosts = group
                .nodes
                .iter()
                .filter_map(|node| Some((*sources.get(node)?, weight_of(node), *node)));
            let Some((is_full, high, from)) = hosts.max_by_key(|it| (it.0, it.1)) else { continue };
            let (moved, must_move) = (weight(group), is_full && group.bytes >= REPLICA_BYTES);
            // Neither node ends far beyond the mean, so no byte moves twice.
            let helps = |low: u64| {
                high > low + spread.max(moved)
                    && high >= mean + moved / 2
                    && low + moved / 2 <= mean
            };
            let is_target = |to: &&u64| {
                (must_move || helps(weight_of(to)))
                    && self.can_receive(**to)
                    && self.stays_close(group, from, **to)
                    && self.suits(group, from, **to)
            };
            let targets = self.close[&from].iter().filter(is_target);
            let Some(&to) = targets.min_by_key(|node| weight_of(node)) else { continue };
            let reason = match must_move {
                true => format!("the disk of node {from} is more than 80 % full"),
                false => format!("node {from} holds more than node {to}"),
            };
            self.decide(at, Action::Reassign(replaced(group, from, to)), reason);
            for node in self.close[&to].iter().filter(|it| self.view.nodes[it].is_usable()) {
                self.review_source(&mut sources, *node, spread);
            }
        }
    }

    /// Enters whether the disk of a node is full if it may give replicas away: for that reason, or
    /// because a close node holds `spread` bytes less.
    fn review_source(&self, sources: &mut FxHashMap<u64, bool>, node: u64, spread: u64) {
        let (account, is_full) = (&self.accounts[&node], !self.has_room(node, &Group::default()));
        let takes =
            |to: &u64| self.accounts[to].weight + spread < account.weight && self.can_receive(*to);
        match account.copies[1] < COPIES_MAX && (is_full || self.close[&node].iter().any(takes)) {
            true => sources.insert(node, is_full),
            false => sources.remove(&node),
        };
    }

    /// Returns why a shard is not split or merged for its load or size.
    fn obstacle(&self, group: &'a Group) -> Option<&'a str> {
        let is_off = group.shard.is_some() && !self.view.settings.splits;
        if is_off { Some("automatic splits are off") } else { self.obstacle_to_handover(group) }
    }

    fn obstacle_to_handover(&self, group: &'a Group) -> Option<&'a str> {
        let has_room = group.nodes.iter().all(|node| self.has_room(*node, group));
        group
            .shard
            .as_ref()?
            .obstacle
            .as_deref()
            .or((!has_room).then_some("a disk has no room for the new shards"))
    }

    fn is_changing(&self, group: &Group) -> bool {
        group.shard.as_ref().is_some_and(|shard| self.changing.contains(&shard.topic_id))
    }

    fn resize_shards(&mut self) {
        let settings = self.view.settings;
        let free = BTreeMap::from_iter(self.free_shards());
        for (&at, &group) in &free {
            let Some(shard) =
                group.shard.as_ref().filter(|_| settings.splits && !self.is_changing(group))
            else {
                continue;
            };
            let next = free
                .get(&(at + 1))
                .and_then(|next| next.shard.as_ref())
                .filter(|_| shard.has_neighbour);
            let is_cold = next.is_some_and(|next| {
                let busy = f64::from(settings.busy_millionths) / 1e6;
                shard.document_bytes + next.document_bytes < settings.split_bytes / MERGE_SIZE
                    && shard.peak.zip(next.peak).is_some_and(|(a, b)| a + b < busy * MERGE_LOAD)
            });
            let large = (shard.document_bytes >= settings.split_bytes)
                .then(|| format!("it has {} MiB of documents", shard.document_bytes >> 20));
            match (large, self.obstacle(group)) {
                (Some(reason), Some(why)) => {
                    self.decide(at, Action::Refuse, format!("{reason}, but {why}"))
                }
                // Few at a time, because each copies much.
                _ if self.changing.len() >= self.view.nodes.len() => {}
                (Some(reason), None) => self.decide(at, Action::SplitSize, reason),
                (None, None) if is_cold => self.decide(
                    at,
                    Action::Merge,
                    "it and the next shard are small, and were idle for a day".into(),
                ),
                (None, _) => {}
            }
        }
    }
}

fn describe((node, core): Core, load: f64, mean: f64) -> String {
    format!(
        "core {core} of node {node} is {:.0} % busy, and the mean is {:.0} %",
        load * 100.0,
        mean * 100.0
    )
}

/// A way to relieve a core.
struct Relieving {
    group: usize,
    action: Action,
    /// The node that gets the load.
    to: u64,
    /// The higher of the two loads afterwards, with a penalty for the effort.
    cost: f64,
}

/// A busy core, and the others that may take some of its load.
struct Relief<'a> {
    core: Core,
    load: f64,
    mean: f64,
    loads: &'a BTreeMap<Core, f64>,
}

impl Relief<'_> {
    /// Returns the steps that would help, and why the group with most of the load is not split.
    /// `hosted` are the groups of the node.
    fn options(
        &self,
        planner: &Planner<'_>,
        hosted: &[usize],
    ) -> (Vec<Relieving>, Option<(usize, String)>) {
        let (node, mut all, mut refusal) = (self.core.0, Vec::new(), None);
        let is_here = |group: &Group| {
            group.nodes.contains(&node) && planner.core_of(node, group.log_dir) == self.core
        };
        let free = hosted.iter().filter(|at| !planner.taken.contains(at));
        for (at, group) in
            free.map(|at| (*at, &planner.view.groups[*at])).filter(|it| is_here(it.1))
        {
            let leads = group.nodes[0] == node;
            let own = if leads { group.leader_load } else { group.follower_load };
            let may_hand_over =
                leads && planner.may_copy && !planner.is_changing(group) && group.shard.is_some();
            let obstacle = planner.obstacle(group).map(str::to_owned);
            let split_obstacle = obstacle.clone().or_else(|| futile_split(group));
            let is_dominant = may_hand_over && 2.0 * own >= self.load;
            refusal =
                refusal.or(split_obstacle.clone().filter(|_| is_dominant).map(|why| (at, why)));
            if own <= 0.0 {
                continue;
            }
            let close =
                planner.close[&node].iter().filter(|to| planner.stays_close(group, node, **to));
            let nodes =
                BTreeSet::from_iter(close.chain(&group.nodes).chain(group.zone.iter().flatten()));
            let others =
                nodes.into_iter().flat_map(|to| self.loads.range((*to, 0)..=(*to, usize::MAX)));
            for (&(to, core), &other) in others.filter(|(core, _)| **core != self.core) {
                let mut offer = |action, moved: f64, penalty: f64| {
                    let highest = (self.load - moved).max(other + moved);
                    if highest <= GAIN * self.load {
                        all.push(Relieving { group: at, action, to, cost: highest * penalty });
                    }
                };
                let is_its_core = planner.core_of(to, group.log_dir) == (to, core);
                let has_replica = group.nodes.contains(&to);
                // A core that follows the group has the work of a follower already.
                let gained =
                    if is_its_core && has_replica { own - group.follower_load } else { own };
                if leads && !group.is_in_zone(to) {
                    continue;
                } else if is_its_core && has_replica && leads {
                    let mut nodes = replaced(group, to, node);
                    nodes[0] = to;
                    offer(Action::Reassign(nodes), gained, 1.0);
                } else if is_its_core && planner.can_receive(to) && planner.suits(group, node, to) {
                    offer(Action::Reassign(replaced(group, node, to)), own, COPY_PENALTY);
                }
                let log_dir = if is_its_core { group.log_dir } else { core as u16 };
                if !may_hand_over
                    || log_dir >= planner.view.log_dirs
                    || !planner.has_room(to, group)
                {
                    continue;
                } else if to == node
                    && obstacle.is_none()
                    && group.shard.as_ref().is_some_and(|it| !it.is_new)
                {
                    offer(Action::ChangeCore(log_dir), own, HANDOVER_PENALTY);
                }
                if is_dominant && split_obstacle.is_none() && gained > 0.0 {
                    // The other core ends at the mean, which leaves room for further splits.
                    let wanted = (self.mean - other).min(self.load - self.mean);
                    let share = (wanted / gained).clamp(0.25, 0.75);
                    offer(Action::SplitLoad(share, to, log_dir), share * gained, HANDOVER_PENALTY);
                }
            }
        }
        (all, refusal)
    }
}

/// Returns why no split would spread the load of a shard.
pub(super) fn futile_split(group: &Group) -> Option<String> {
    let shard = group.shard.as_ref()?;
    let most_equal = shard.keys.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0);
    let why = if shard.scattered > 0.5 {
        "most of its work is lookups in secondary indexes, which each further shard would repeat"
    } else if 2 * most_equal > shard.keys.len().max(1) {
        "most of its requests are for one document"
    } else if shard.sequential > 0.5 {
        "most of its work is inserts at its end; a hashed shard key would spread them"
    } else {
        return None;
    };
    Some(why.into())
}

#[cfg(test)]
mod tests;
