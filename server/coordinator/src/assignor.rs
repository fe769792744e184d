//! Sticky, balanced partition assignor. Pure and deterministic.
//!
//! 1. Every member keeps its previous partitions of topics that it still subscribes to.
//! 2. Unassigned partitions go to the least loaded subscriber, preferring the current owner.
//! 3. Partitions move along the shortest chain of members to one with at least two fewer.
//!
//! Step 3 repeats until the result is balanced: no chain of moves reduces the greater of two loads.
//! With equal subscriptions, loads differ by at most one and the number of moves is minimal.
//!
//! Members with the same subscription form a *class* and are eligible for the same partitions.
//! Searching from the most loaded member of each class is sufficient, since it can pass any
//! partition to the others in its class.

use crate::Part;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// The assignor's input for one member.
#[derive(Clone, Copy, Debug)]
pub struct Subscriber<'a> {
    /// Subscribed topics. Those that do not exist are ignored.
    pub topics: &'a BTreeSet<Arc<str>>,
    /// The member's previous target assignment.
    pub previous: &'a BTreeSet<Part>,
    /// Partitions that the member may currently own.
    pub holds: &'a BTreeSet<Part>,
}

/// Assigns every partition of `topics` (name → partition count) that has a subscriber. Returns one
/// set per member, in the order of `members`.
#[must_use]
pub fn assign(topics: &BTreeMap<Arc<str>, u32>, members: &[Subscriber<'_>]) -> Vec<BTreeSet<Part>> {
    let mut assignor = Assignor::new(topics, members);
    assignor.keep(members);
    assignor.fill();
    assignor.balance();
    assignor.into_parts()
}

/// Topic index and partition.
type Slot = (usize, u32);

struct Assignor<'a> {
    names: Vec<&'a Arc<str>>,
    counts: Vec<u32>,
    /// Classes that subscribe to a topic.
    classes_of: Vec<Vec<usize>>,
    class: Vec<usize>,
    /// Per class: its members by load.
    by_load: Vec<BTreeSet<(usize, usize)>>,
    load: Vec<usize>,
    owner: BTreeMap<Slot, usize>,
    /// Per member and topic: the assigned partitions. `gained` holds the newly assigned subset.
    owned: Vec<BTreeMap<usize, BTreeSet<u32>>>,
    gained: Vec<BTreeMap<usize, BTreeSet<u32>>>,
    /// Per member: partitions previously assigned or currently owned. Assigning one of them is not
    /// a move.
    sticky: Vec<BTreeSet<Slot>>,
    holder: BTreeMap<Slot, usize>,
}

impl<'a> Assignor<'a> {
    fn new(topics: &'a BTreeMap<Arc<str>, u32>, members: &[Subscriber<'_>]) -> Self {
        let names: Vec<&Arc<str>> = topics.keys().collect();
        let number: BTreeMap<&str, usize> =
            names.iter().enumerate().map(|(i, name)| (&***name, i)).collect();
        let mut classes: BTreeMap<&BTreeSet<Arc<str>>, usize> = BTreeMap::new();
        let mut classes_of = vec![Vec::new(); names.len()];
        let mut by_load: Vec<BTreeSet<(usize, usize)>> = Vec::new();
        let mut class = Vec::new();
        for (m, member) in members.iter().enumerate() {
            let c = *classes.entry(member.topics).or_insert_with(|| {
                for t in member.topics.iter().filter_map(|t| number.get(&**t)) {
                    classes_of[*t].push(by_load.len());
                }
                by_load.push(BTreeSet::new());
                by_load.len() - 1
            });
            class.push(c);
            by_load[c].insert((0, m));
        }
        let slot = |p: &Part| number.get(&*p.topic).map(|t| (*t, p.partition));
        let mut holder = BTreeMap::new();
        let mut sticky = Vec::new();
        for (m, member) in members.iter().enumerate() {
            holder.extend(member.holds.iter().filter_map(slot).map(|s| (s, m)));
            sticky.push(member.previous.iter().chain(member.holds).filter_map(slot).collect());
        }
        Self {
            names,
            counts: topics.values().copied().collect(),
            classes_of,
            class,
            by_load,
            load: vec![0; members.len()],
            owner: BTreeMap::new(),
            owned: vec![BTreeMap::new(); members.len()],
            gained: vec![BTreeMap::new(); members.len()],
            sticky,
            holder,
        }
    }

    fn keep(&mut self, members: &[Subscriber<'_>]) {
        let number: BTreeMap<&str, usize> =
            self.names.iter().enumerate().map(|(i, name)| (&***name, i)).collect();
        for (m, member) in members.iter().enumerate() {
            for part in member.previous {
                let Some(&t) = number.get(&*part.topic) else { continue };
                let slot = (t, part.partition);
                if part.partition < self.counts[t]
                    && self.may_take(m, t)
                    && !self.owner.contains_key(&slot)
                {
                    self.give(m, slot);
                }
            }
        }
    }

    fn fill(&mut self) {
        let mut free: Vec<Slot> = (0..self.names.len())
            .filter(|t| !self.classes_of[*t].is_empty())
            .flat_map(|t| (0..self.counts[t]).map(move |p| (t, p)))
            .filter(|slot| !self.owner.contains_key(slot))
            .collect();
        // Assign partitions that still have an owner first, while its load is low; then those with
        // the fewest subscribers.
        free.sort_by_key(|slot| {
            (!self.holder.contains_key(slot), self.subscriber_count(slot.0), *slot)
        });
        for slot in free {
            let Some(least) = self.least_loaded(slot.0) else { continue };
            let holder = self.holder.get(&slot).copied();
            let m = holder
                .filter(|h| self.may_take(*h, slot.0) && self.load[*h] <= self.load[least])
                .unwrap_or(least);
            self.give(m, slot);
            if holder != Some(m) {
                self.gained[m].entry(slot.0).or_default().insert(slot.1);
            }
        }
    }

    fn balance(&mut self) {
        'again: loop {
            let mut starts: Vec<(usize, usize)> =
                self.by_load.iter().filter_map(|c| c.last().copied()).collect();
            starts.sort_unstable_by(|a, b| b.cmp(a));
            for (load, start) in starts {
                if load < 2 {
                    return;
                }
                if let Some(path) = self.find_move_path(start) {
                    for (from, topic, to) in path {
                        self.move_partition(from, topic, to);
                    }
                    continue 'again;
                }
            }
            return;
        }
    }

    /// Returns the shortest chain of moves from `start` to a member with at least two fewer
    /// partitions, as (from, topic, to), last move first.
    fn find_move_path(&self, start: usize) -> Option<Vec<(usize, usize, usize)>> {
        let mut reached = vec![false; self.by_load.len()];
        let mut predecessors: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            for &topic in self.owned[from].keys() {
                for &c in &self.classes_of[topic] {
                    if std::mem::replace(&mut reached[c], true) {
                        continue;
                    }
                    let (least, to) = *self.by_load[c].first().expect("a class has members");
                    if least + 2 <= self.load[start] {
                        let mut path = vec![(from, topic, to)];
                        let mut at = from;
                        while let Some(&(before, topic)) = predecessors.get(&at) {
                            path.push((before, topic, at));
                            at = before;
                        }
                        return Some(path);
                    }
                    if reached.iter().all(|r| *r) {
                        return None;
                    }
                    for &(_, m) in self.by_load[c].iter().filter(|(_, m)| *m != start) {
                        predecessors.entry(m).or_insert((from, topic));
                        queue.push_back(m);
                    }
                }
            }
        }
        None
    }

    /// Moves one partition of `topic`. Prefers one that `to` had before, then one that has already
    /// moved, then the last.
    fn move_partition(&mut self, from: usize, topic: usize, to: usize) {
        let returning = self.sticky[to]
            .range((topic, 0)..=(topic, u32::MAX))
            .find(|s| self.owner.get(s) == Some(&from));
        let partition = returning
            .map(|slot| slot.1)
            .or_else(|| self.gained[from].get(&topic).and_then(BTreeSet::last).copied())
            .or_else(|| self.owned[from].get(&topic).and_then(BTreeSet::last).copied())
            .expect("the path only uses topics of which the member owns a partition");
        let slot = (topic, partition);
        self.take(from, slot);
        self.give(to, slot);
        if !self.sticky[to].contains(&slot) {
            self.gained[to].entry(topic).or_default().insert(partition);
        }
    }

    fn give(&mut self, m: usize, slot: Slot) {
        self.owner.insert(slot, m);
        self.owned[m].entry(slot.0).or_default().insert(slot.1);
        self.set_load(m, self.load[m] + 1);
    }

    fn take(&mut self, m: usize, slot: Slot) {
        self.owner.remove(&slot);
        for of in [&mut self.owned[m], &mut self.gained[m]] {
            if let Some(set) = of.get_mut(&slot.0) {
                set.remove(&slot.1);
                if set.is_empty() {
                    of.remove(&slot.0);
                }
            }
        }
        self.set_load(m, self.load[m] - 1);
    }

    fn set_load(&mut self, m: usize, load: usize) {
        let class = &mut self.by_load[self.class[m]];
        class.remove(&(self.load[m], m));
        class.insert((load, m));
        self.load[m] = load;
    }

    fn may_take(&self, m: usize, topic: usize) -> bool {
        self.classes_of[topic].contains(&self.class[m])
    }

    fn subscriber_count(&self, topic: usize) -> usize {
        self.classes_of[topic].iter().map(|c| self.by_load[*c].len()).sum()
    }

    fn least_loaded(&self, topic: usize) -> Option<usize> {
        self.classes_of[topic]
            .iter()
            .filter_map(|c| self.by_load[*c].first())
            .min()
            .map(|(_, m)| *m)
    }

    fn into_parts(self) -> Vec<BTreeSet<Part>> {
        let name = |t: usize| Arc::clone(self.names[t]);
        self.owned
            .iter()
            .map(|of| {
                of.iter()
                    .flat_map(|(t, set)| {
                        set.iter().map(|p| Part { topic: name(*t), partition: *p })
                    })
                    .collect()
            })
            .collect()
    }
}
