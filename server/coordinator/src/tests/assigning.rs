//! Tests of the assignor: balance, stickiness and minimal movement.

use super::*;
use assignor::{Subscriber, assign};
use proptest::prelude::*;

struct TestMember {
    topics: BTreeSet<Arc<str>>,
    had: BTreeSet<Part>,
}

fn run(counts: &BTreeMap<Arc<str>, u32>, consumers: &[TestMember]) -> Vec<BTreeSet<Part>> {
    let members: Vec<_> = consumers
        .iter()
        .map(|p| Subscriber { topics: &p.topics, previous: &p.had, holds: &p.had })
        .collect();
    let out = assign(counts, &members);
    assert_eq!(out, assign(counts, &members), "the assignor is deterministic");
    out
}

/// Checks that every subscribed partition is assigned to exactly one of its subscribers.
fn check_complete(
    counts: &BTreeMap<Arc<str>, u32>,
    consumers: &[TestMember],
    out: &[BTreeSet<Part>],
) {
    let mut seen = BTreeSet::new();
    for (consumer, parts) in consumers.iter().zip(out) {
        for part in parts {
            assert!(seen.insert(part.clone()), "{part} twice");
            assert!(consumer.topics.contains(&part.topic) && part.partition < counts[&part.topic]);
        }
    }
    let wanted: BTreeSet<&Arc<str>> = consumers.iter().flat_map(|p| &p.topics).collect();
    let all: u32 = wanted.iter().filter_map(|t| counts.get(*t)).sum();
    assert_eq!(seen.len(), all as usize);
}

/// Checks that no member has two more partitions than a member reachable by a chain of moves. Uses
/// brute force over members rather than classes.
fn check_balanced(consumers: &[TestMember], out: &[BTreeSet<Part>]) {
    for start in 0..consumers.len() {
        let mut reached = BTreeSet::from([start]);
        let mut todo = vec![start];
        while let Some(m) = todo.pop() {
            for part in &out[m] {
                for (other, consumer) in consumers.iter().enumerate() {
                    if consumer.topics.contains(&part.topic) && reached.insert(other) {
                        todo.push(other);
                    }
                }
            }
        }
        for other in reached {
            assert!(
                out[start].len() <= out[other].len() + 1,
                "{start} has {} and {other} {}",
                out[start].len(),
                out[other].len()
            );
        }
    }
}

fn moved(consumers: &[TestMember], out: &[BTreeSet<Part>]) -> usize {
    consumers.iter().zip(out).map(|(p, now)| p.had.difference(now).count()).sum()
}

/// Returns the CPU time of this thread in ns, which does not grow while other threads run. It is 0
/// on a kernel without scheduler statistics.
#[expect(clippy::disallowed_methods, reason = "the test reads the kernel's accounting")]
fn cpu_time_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
}

#[test]
fn large_groups_are_assigned_cheaply() {
    let counts: BTreeMap<Arc<str>, u32> =
        (0..100).map(|i| (Arc::from(format!("t{i:03}")), 100)).collect();
    let topics: BTreeSet<Arc<str>> = counts.keys().cloned().collect();
    let consumer = |had| TestMember { topics: topics.clone(), had };
    let mut consumers = vec![consumer(BTreeSet::new())];
    for size in [1usize, 2, 100, 500] {
        while consumers.len() < size {
            consumers.push(consumer(BTreeSet::new()));
        }
        let before_ns = cpu_time_ns();
        let out = run(&counts, &consumers);
        check_complete(&counts, &consumers, &out);
        assert!(out.iter().all(|o| o.len().abs_diff(10_000 / size) <= 1));
        let cpu_ms = (cpu_time_ns() - before_ns) / 1_000_000;
        assert!(cpu_ms < 5_000, "{size} members took {cpu_ms} ms of CPU time");
        for (consumer, had) in consumers.iter_mut().zip(out) {
            consumer.had = had;
        }
    }
}

proptest! {
    /// With equal subscriptions: loads differ by at most one, and exactly as many partitions move
    /// as must.
    #[test]
    fn equal_subscriptions(
        sizes in prop::collection::vec(0..30u32, 1..5),
        owners in prop::collection::vec(0..12usize, 150),
        members in 1..12usize,
    ) {
        let counts: BTreeMap<Arc<str>, u32> =
            sizes.iter().enumerate().map(|(i, n)| (Arc::from(format!("t{i}")), *n)).collect();
        let topics: BTreeSet<Arc<str>> = counts.keys().cloned().collect();
        let mut people: Vec<TestMember> = (0..members)
            .map(|_| TestMember { topics: topics.clone(), had: BTreeSet::new() })
            .collect();
        let parts = counts
            .iter()
            .flat_map(|(t, n)| (0..*n).map(|p| Part { topic: Arc::clone(t), partition: p }));
        for (part, owner) in parts.zip(&owners) {
            // Some owners are gone: their partitions are free.
            if let Some(person) = people.get_mut(*owner) {
                person.had.insert(part);
            }
        }
        let out = run(&counts, &people);
        check_complete(&counts, &people, &out);
        let loads: Vec<usize> = out.iter().map(BTreeSet::len).collect();
        prop_assert!(loads.iter().max().unwrap_or(&0) - loads.iter().min().unwrap_or(&0) <= 1);

        let all: usize = loads.iter().sum();
        let (share, extra) = (all / members, all % members);
        let mut had: Vec<usize> = people.iter().map(|p| p.had.len()).collect();
        had.sort_unstable_by(|a, b| b.cmp(a));
        let must: usize = had
            .iter()
            .enumerate()
            .map(|(i, n)| n.saturating_sub(share + usize::from(i < extra)))
            .sum();
        prop_assert_eq!(moved(&people, &out), must);
    }

    /// With any subscriptions: complete, balanced, and a balanced assignment is left alone.
    #[test]
    fn any_subscriptions(
        sizes in prop::collection::vec(0..12u32, 1..6),
        wants in prop::collection::vec(0..64u8, 1..9),
        owners in prop::collection::vec(0..12usize, 72),
    ) {
        let counts: BTreeMap<Arc<str>, u32> =
            sizes.iter().enumerate().map(|(i, n)| (Arc::from(format!("t{i}")), *n)).collect();
        let mut people: Vec<TestMember> = wants
            .iter()
            .map(|bits| TestMember {
                topics: (0..6)
                    .filter(|t| bits >> t & 1 == 1)
                    .map(|t| Arc::from(format!("t{t}")))
                    .collect(),
                had: BTreeSet::new(),
            })
            .collect();
        let parts = counts
            .iter()
            .flat_map(|(t, n)| (0..*n).map(|p| Part { topic: Arc::clone(t), partition: p }));
        for (part, owner) in parts.zip(&owners) {
            if let Some(person) = people.get_mut(*owner) {
                person.had.insert(part);
            }
        }
        let out = run(&counts, &people);
        check_complete(&counts, &people, &out);
        check_balanced(&people, &out);
        for (person, now) in people.iter_mut().zip(&out) {
            person.had.clone_from(now);
        }
        prop_assert_eq!(run(&counts, &people), out);
    }
}
