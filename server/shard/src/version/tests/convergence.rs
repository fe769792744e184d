//! Regions that write one document at random, over a network that repeats and reorders states.

use super::*;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 300;

struct Network {
    policy: Policy,
    random: u64,
    clock: u64,
    states: Vec<Option<Versioned>>,
    /// States with their destinations.
    in_flight: Vec<(usize, Versioned)>,
    conflicts: Vec<Conflict>,
}

impl Network {
    /// Makes 30 writes, delivers everything, and returns the document that all regions have.
    fn run(
        policy: &Policy,
        seed: u64,
        mut change: impl FnMut(Option<&Document>, i32, usize) -> Option<Document>,
    ) -> (Option<Document>, Vec<Conflict>) {
        let mut network = Self {
            policy: policy.clone(),
            random: seed,
            clock: 0,
            states: vec![None; 3 + seed as usize % 2],
            in_flight: Vec::new(),
            conflicts: Vec::new(),
        };
        for number in 0..30 {
            let region = network.below(network.states.len());
            let before = network.states[region].clone();
            let document = before.as_ref().and_then(|before| before.document.as_ref());
            let after = change(document, number, network.below(1 << 20));
            network.clock += 3;
            let skewed = stamp(region as u8, network.clock + network.below(20) as u64);
            network.store(region, write(policy, before.as_ref(), after, skewed));
            (0..network.below(4 + seed as usize % 20)).for_each(|_| network.deliver());
        }
        for _ in 0..100_000 {
            if network.in_flight.is_empty() {
                break;
            }
            network.deliver();
        }
        assert!(network.in_flight.is_empty(), "seed {seed}: replication does not end");
        assert!(network.states.iter().all(|state| *state == network.states[0]), "seed {seed}");
        (network.states.swap_remove(0).and_then(|state| state.document), network.conflicts)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        self.random as usize % bound
    }

    fn store(&mut self, region: usize, state: Versioned) {
        assert_eq!(proto::decode(&proto::encode(&state)).as_ref(), Ok(&state));
        let others = (0..self.states.len()).filter(|other| *other != region);
        self.in_flight.extend(others.map(|other| (other, state.clone())));
        self.states[region] = Some(state);
    }

    fn deliver(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let position = self.below(self.in_flight.len());
        let (region, remote) = match self.below(8) {
            0 => self.in_flight[position].clone(),
            _ => self.in_flight.swap_remove(position),
        };
        let local = self.states[region].clone();
        match (self.policy.merge(local.as_ref(), &remote), local) {
            (Merge::Keep, _) => {}
            (Merge::Combine { .. }, Some(local)) => {
                let (result, conflict) = combine(&self.policy, &local, &remote);
                self.conflicts.extend(conflict);
                self.store(region, result);
            }
            _ if self.below(2) == 0 => self.store(region, remote),
            _ => self.states[region] = Some(remote),
        }
    }
}

/// Returns `document` with the dotted path set to `value`, or removed.
fn with(document: Option<&Document>, path: &str, value: Option<Value>) -> Document {
    let document = document.cloned().unwrap_or_else(|| doc! { "_id": 1 });
    let (name, value) = match path.split_once('.') {
        Some((name, rest)) => {
            let inner = document.get(name).and_then(|inner| inner.as_document());
            let inner = inner.map(|inner| inner.to_document()).unwrap_or_default();
            (name, Some(with(Some(&inner), rest, value).into()))
        }
        None => (path, value),
    };
    let others = document.iter().filter(|(other, _)| other != name);
    let mut builder = millpond_bson::DocumentBuilder::new();
    builder.extend(others);
    builder.append_some(name, value);
    builder.finish()
}

/// Returns the integers in a document, except for its `_id`.
fn numbers(document: Option<&Document>) -> BTreeSet<i32> {
    let fields = document.into_iter().flatten().filter(|(name, _)| name != "_id");
    let nested = fields.map(|(_, value)| match value.to_value() {
        Value::Document(inner) => numbers(Some(&inner)),
        Value::Array(items) => items.iter().filter_map(|item| item.as_i32()).collect(),
        other => other.as_i32().into_iter().collect(),
    });
    nested.flatten().collect()
}

#[test]
fn every_value_is_kept_or_knowingly_overwritten_or_reported() {
    let rule = doc! { "policy": "rule", "rule": { "$mergeObjects": ["$$newer", "$$older"] } };
    for policy in [Policy::default(), fields(), policy(rule)] {
        for seed in 0..SEEDS {
            let (mut written, mut accounted) = (BTreeSet::new(), BTreeSet::new());
            let (result, conflicts) = Network::run(&policy, seed, |before, number, random| {
                let path = ["a", "b", "a.x", "a.y", "c.d.e", "c.d", "tags"][random / 16 % 7];
                let after = match random % 16 {
                    0 => None,
                    1 | 2 => Some(with(before, path, None)),
                    3..7 => Some(with(before, path, Some(vec![number].into()))),
                    _ => Some(with(before, path, Some(number.into()))),
                };
                written.extend(numbers(after.as_ref()));
                accounted.extend(numbers(before).difference(&numbers(after.as_ref())));
                after
            });
            accounted.extend(numbers(result.as_ref()));
            for conflict in &conflicts {
                accounted.extend(numbers(conflict.loser.document.as_ref()));
                if !conflict.fields.is_empty() || policy.name() == "rule" {
                    accounted.extend(numbers(conflict.winner.document.as_ref()));
                }
            }
            assert_eq!(written, accounted, "{} with seed {seed}", policy.name());
        }
    }
}

#[test]
fn every_lww_write_is_kept_or_knowingly_overwritten_or_a_loser() {
    for seed in 0..SEEDS {
        let mut accounted = BTreeSet::new();
        let (result, conflicts) = Network::run(&Policy::default(), seed, |before, number, _| {
            accounted.extend(numbers(before));
            Some(doc! { "_id": 1, "write": number })
        });
        accounted.extend(numbers(result.as_ref()));
        accounted.extend(conflicts.iter().flat_map(|it| numbers(it.loser.document.as_ref())));
        assert_eq!(accounted, (0..30).collect(), "seed {seed}");
    }
}

#[test]
fn counters_are_exact_and_sets_lose_no_addition() {
    for seed in 0..SEEDS {
        let (mut sum, mut is_member) = (0, BTreeMap::new());
        let (result, conflicts) = Network::run(&fields(), seed, |before, number, random| {
            let field = |name| before.and_then(|before| before.get(name));
            let amount = (random % 11) as i32 - 4;
            sum += amount;
            let count = field("n").and_then(|n| n.as_i32()).unwrap_or(0) + amount;
            let tags = field("tags").and_then(|tags| tags.as_array()).into_iter().flatten();
            let mut tags: Vec<i32> = tags.filter_map(|tag| tag.as_i32()).collect();
            if random % 3 == 0 && !tags.is_empty() {
                is_member.insert(tags.remove(random % tags.len()), false);
            } else {
                tags.push(number);
                is_member.insert(number, true);
            }
            Some(doc! { "_id": 1, "n": count, "tags": tags })
        });
        let result = result.expect("the document is never deleted");
        assert_eq!(result.get("n").and_then(|n| n.as_i32()), Some(sum), "seed {seed}");
        is_member.retain(|_, is_member| *is_member);
        let tags = numbers(Some(&with(Some(&result), "n", None)));
        assert_eq!((tags, conflicts), (is_member.into_keys().collect(), vec![]), "seed {seed}");
    }
}
