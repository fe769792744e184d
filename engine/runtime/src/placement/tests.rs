use super::*;
use crate::topology::tests::machine;
use proptest::prelude::*;

fn cpus(topology: &Topology, wanted: CoreSelection) -> Vec<usize> {
    Placement::plan(topology, wanted, true)
        .expect("a plan")
        .cpus()
        .into_iter()
        .map(|cpu| cpu.expect("pinned"))
        .collect()
}

#[cfg(feature = "numa")]
mod synthetic {
    use super::*;
    use crate::topology::tests::{synthetic, within};

    #[test]
    fn numa_nodes_alternate_and_smt_siblings_come_last() {
        let two = synthetic("NUMANode:2 Core:4 PU:2");
        assert_eq!(cpus(&two, CoreSelection::All), [0, 8, 2, 10, 4, 12, 6, 14]);
        assert_eq!(cpus(&two, CoreSelection::Count(3)), [0, 8, 2]);
        assert_eq!(cpus(&two, CoreSelection::Count(10)), [0, 8, 2, 10, 4, 12, 6, 14, 1, 9]);
        let plan = Placement::plan(&two, Some(4), true).expect("a plan");
        assert_eq!(
            plan.spots.iter().map(|spot| spot.node).collect::<Vec<_>>(),
            [Some(0), Some(1), Some(0), Some(1)]
        );
    }

    #[test]
    fn eight_nodes_get_the_same_number_each() {
        let eight = synthetic("NUMANode:8 Core:8 PU:1");
        let plan = Placement::plan(&eight, Some(16), true).expect("a plan");
        for node in 0..8 {
            assert_eq!(
                plan.spots.iter().filter(|spot| spot.node == Some(node)).count(),
                2,
                "node {node}"
            );
        }
        assert_eq!(cpus(&eight, CoreSelection::All).len(), 64);
        assert_eq!(cpus(&eight, CoreSelection::Count(9))[..], [0, 8, 16, 24, 32, 40, 48, 56, 1]);
    }

    #[test]
    fn a_container_with_two_cpus_gets_two_cores_of_a_big_machine() {
        let big = synthetic("NUMANode:2 Core:16 PU:2");
        assert_eq!(cpus(&within(&big, &[5, 40], 2), CoreSelection::All), [5, 40]);
        assert_eq!(
            cpus(&within(&big, &[6, 7], 2), CoreSelection::All),
            [6],
            "two threads of one physical core"
        );
        assert_eq!(cpus(&within(&big, &[6, 7], 2), CoreSelection::Count(2)), [6, 7]);
        let all: Vec<usize> = (0..64).collect();
        assert_eq!(
            cpus(&within(&big, &all, 3), CoreSelection::All),
            [0, 32, 2],
            "a quota of three CPUs' time"
        );
        assert_eq!(
            cpus(&within(&big, &all, 3), CoreSelection::Count(4)).len(),
            4,
            "an explicit count overrides the quota"
        );
    }
}

#[test]
fn uneven_numa_nodes_are_fully_used() {
    let uneven = machine(&[(0, 0, 0), (1, 1, 1), (2, 2, 1), (3, 3, 1)]);
    assert_eq!(cpus(&uneven, CoreSelection::All), [0, 1, 2, 3]);
}

#[test]
fn invalid_selection_is_rejected_with_details() {
    let two = machine(&[(2, 0, 0), (3, 1, 0)]);
    let refused = |wanted: CoreSelection| {
        Placement::plan(&two, wanted, true).expect_err("refused").to_string()
    };
    assert_eq!(
        refused(CoreSelection::Count(3)),
        "3 cores requested, but only 2 CPUs may be used (2-3)"
    );
    assert_eq!(
        refused(CoreSelection::Count(usize::MAX)),
        format!("{} cores requested, but only 2 CPUs may be used (2-3)", usize::MAX)
    );
    assert_eq!(refused(CoreSelection::Count(0)), "a node needs at least one core");
    assert_eq!(refused(CoreSelection::Cpus(vec![])), "a node needs at least one core");
    assert_eq!(refused(CoreSelection::Cpus(vec![2, 4])), "CPU 4 may not be used; 2-3 may");
    assert_eq!(refused(CoreSelection::Cpus(vec![3, 3])), "CPU 3 is named twice");
    assert!(Placement::plan(&two, Some(3), false).is_err(), "unpinned cores need CPUs too");
}

#[test]
fn listed_cpus_keep_their_order_and_unpinned_cores_have_no_affinity() {
    let two = machine(&[(0, 0, 0), (1, 0, 0)]);
    assert_eq!(cpus(&two, CoreSelection::Cpus(vec![1, 0])), [1, 0]);
    let plan = Placement::plan(&two, Some(2), false).expect("a plan");
    assert_eq!(plan.spots, [CoreAffinity::default(); 2]);
    assert_eq!(plan.cpus(), [None, None]);
}

#[test]
fn pool_threads_use_spare_cpus_if_there_are_enough() {
    let four = machine(&[(0, 0, 0), (1, 0, 0), (2, 1, 0), (3, 1, 0)]);
    assert_eq!(spare_cpus(&four, &[Some(0), Some(2)], 2), Some(vec![1, 3]));
    assert_eq!(
        spare_cpus(&four, &[Some(0), Some(2)], 3),
        None,
        "three threads on two CPUs would crowd"
    );
    assert_eq!(spare_cpus(&four, &[Some(0), Some(1), Some(2), Some(3)], 1), None);
    assert_eq!(spare_cpus(&four, &[None, None], 1), None);
}

proptest! {
    /// On any machine, a plan uses distinct allowed CPUs, takes physical cores first, balances NUMA
    /// nodes where possible, and is a prefix of every longer plan.
    #[test]
    fn plans_hold_on_any_machine(shape in prop::collection::vec((0..6_usize, 1..4_usize), 1..24)) {
        let mut all = Vec::new();
        for (core, (node, threads)) in shape.iter().enumerate() {
            for _ in 0..*threads {
                all.push((all.len(), core, *node));
            }
        }
        let topology = machine(&all);
        let whole = cpus(&topology, CoreSelection::Count(all.len()));
        let mut sorted = whole.clone();
        sorted.sort_unstable();
        prop_assert_eq!(sorted, (0..all.len()).collect::<Vec<_>>());
        for n in 1..=all.len() {
            prop_assert_eq!(&cpus(&topology, CoreSelection::Count(n))[..], &whole[..n]);
        }
        let firsts: Vec<_> = whole[..shape.len()].iter().map(|cpu| all[*cpu]).collect();
        let mut cores: Vec<_> = firsts.iter().map(|cpu| cpu.1).collect();
        cores.sort_unstable();
        prop_assert_eq!(
            cores,
            (0..shape.len()).collect::<Vec<_>>(),
            "a core is used twice before another is used once"
        );
        let has = |node, of: &[(usize, usize, usize)]| {
            of.iter().filter(|cpu| cpu.2 == node).count()
        };
        for n in 1..=firsts.len() {
            let most = (0..6).map(|node| has(node, &firsts[..n])).max().unwrap_or(0);
            for node in 0..6 {
                let (used, there) = (has(node, &firsts[..n]), has(node, &firsts));
                prop_assert!(
                    used + 1 >= most || used == there,
                    "node {} has {} of {} where another has {}",
                    node,
                    used,
                    there,
                    most
                );
            }
        }
    }
}
