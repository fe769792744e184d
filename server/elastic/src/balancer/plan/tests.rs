use super::*;
use crate::balancer::view::{CoreLoad, Node, Shard};
use millpond_metadata::catalog::Balancing;

const GIB: u64 = 1 << 30;

fn cluster(nodes: u64, cores: usize) -> View {
    let cores = vec![CoreLoad::default(); cores];
    let log_dirs = cores.len() as u16;
    let node = Node {
        cores,
        is_settled: true,
        free_bytes: 9000 * GIB,
        disk_bytes: 10_000 * GIB,
        ..Node::default()
    };
    let settings = Balancing { splits: true, ..Balancing::default() };
    View {
        settings,
        nodes: (1..=nodes).map(|id| (id, node.clone())).collect(),
        log_dirs,
        groups: Vec::new(),
    }
}

fn partition(nodes: &[u64], bytes: u64, leader_load: f64) -> Group {
    Group { nodes: nodes.to_vec(), current: nodes.to_vec(), bytes, leader_load, ..Group::default() }
}

fn shard(nodes: &[u64], leader_load: f64, shard: Shard) -> Group {
    Group { shard: Some(shard.into()), ..partition(nodes, GIB, leader_load) }
}

/// Gives the cores the loads of their replicas.
fn measure(view: &mut View) {
    for (id, node) in &mut view.nodes {
        let count = node.cores.len();
        for (at, core) in node.cores.iter_mut().enumerate() {
            let here = view
                .groups
                .iter()
                .filter(|it| it.nodes.contains(id) && usize::from(it.log_dir) % count == at);
            let load = here
                .map(|it| if it.nodes[0] == *id { it.leader_load } else { it.follower_load })
                .sum();
            *core = CoreLoad { mean: load, lowest: load };
        }
    }
}

/// Carries steps out until there are none. Returns the rounds, and the bytes that have moved.
fn converge(view: &mut View) -> (usize, u64) {
    let mut moved = 0;
    for round in 0..1000 {
        measure(view);
        let mut steps = plan(view);
        steps.retain(|it| it.action != Action::Refuse);
        if steps.is_empty() {
            return (round, moved);
        }
        for Decision { group, action, .. } in steps {
            let group = &mut view.groups[group];
            match action {
                Action::Reassign(nodes) => {
                    group.nodes = nodes;
                    moved += group.bytes * group.arriving().count() as u64;
                    group.current = group.nodes.clone();
                }
                Action::ChangeCore(log_dir) => group.log_dir = log_dir,
                Action::SplitLoad(share, node, log_dir) => {
                    let mut upper = Group { log_dir, ..group.clone() };
                    upper.nodes.sort_by_key(|it| *it != node);
                    (upper.nodes[0], upper.current) = (node, Vec::new());
                    upper.current = upper.nodes.clone();
                    for (part, share) in [(group, 1.0 - share), (&mut upper, share)] {
                        (part.leader_load, part.follower_load) =
                            (part.leader_load * share, part.follower_load * share);
                    }
                    view.groups.push(upper);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    panic!("the balancer does not stop");
}

fn unevenness(view: &View) -> f64 {
    let loads = Vec::from_iter(view.nodes.values().flat_map(|it| &it.cores).map(|it| it.mean));
    loads.iter().copied().fold(0.0, f64::max) * loads.len() as f64 / loads.iter().sum::<f64>()
}

fn only(view: &mut View) -> Decision {
    measure(view);
    let [decision] = plan(view).try_into().expect("there is one decision");
    decision
}

#[test]
fn hot_shard_is_spread_in_few_steps() {
    for (nodes, cores, follower_load) in [(3, 1, 0.0), (3, 1, 0.2), (1, 4, 0.0), (3, 2, 0.0)] {
        let mut view = cluster(nodes, cores);
        view.settings.busy_millionths = 100_000;
        let replicas = Vec::from_iter(1..=nodes);
        view.groups.push(Group { follower_load, ..shard(&replicas, 1.0, Shard::default()) });
        let (rounds, _) = converge(&mut view);
        assert!(
            unevenness(&view) <= 1.2 && rounds <= 2 * nodes as usize * cores,
            "{rounds}: {view:?}"
        );
    }
}

#[test]
fn leaders_move_before_any_byte() {
    let mut view = cluster(3, 1);
    view.groups = vec![partition(&[1, 2, 3], GIB, 0.3); 6];
    assert_eq!(converge(&mut view).1, 0);
    assert!(unevenness(&view) < 1.01);
}

#[test]
fn growth_moves_little_more_than_the_fewest_bytes() {
    for seed in 1..20u64 {
        let mut view = cluster(6, 1);
        let size = |at: u64| (seed * 7919 + at).pow(2) % 4001 * (1 << 20);
        view.groups = (0..60)
            .map(|at| partition(&[1 + at % 3, 1 + (at + 1) % 3, 1 + (at + 2) % 3], size(at), 0.0))
            .collect();
        let all = 3 * view.groups.iter().map(|it| it.bytes).sum::<u64>();
        let (_, moved) = converge(&mut view);
        assert!(moved as f64 <= 1.2 * (all / 2) as f64, "{moved} of {all}");
        for node in 1..=6 {
            let held: u64 =
                view.groups.iter().filter(|it| it.nodes.contains(&node)).map(|it| it.bytes).sum();
            assert!(
                (held as f64 * 6.0 / all as f64 - 1.0).abs() < 0.12,
                "node {node} has {held} of {all}"
            );
        }
    }
}

#[test]
fn lost_node_is_replaced_in_another_rack_only_after_its_time() {
    let mut view = cluster(5, 1);
    for (node, rack) in view.nodes.values_mut().zip(["a", "b", "c", "b", "a"]) {
        node.rack = rack.into();
    }
    view.groups.push(partition(&[1, 2, 3], GIB, 0.0));
    let silence = |view: &mut View, node, ms| {
        view.nodes.entry(node).and_modify(|it| it.silent_ms = ms).or_default().silent_ms
    };
    silence(&mut view, 1, 599_000);
    assert_eq!(plan(&view), []);
    silence(&mut view, 1, 600_000);
    assert_eq!(only(&mut view).action, Action::Reassign(vec![2, 3, 5]));
    silence(&mut view, 4, 1);
    assert!(only(&mut view).reason.ends_with("too many nodes are silent"));
    silence(&mut view, 2, 1);
    assert!(only(&mut view).reason.ends_with("no majority"));
}

#[test]
fn split_that_cannot_help_is_refused_with_its_reason() {
    let cases = [
        (Shard { keys: vec!["a".into(); 99], ..Shard::default() }, "one document"),
        (Shard { sequential: 0.9, ..Shard::default() }, "a hashed shard key"),
        (Shard { scattered: 0.9, ..Shard::default() }, "secondary indexes"),
        (Shard { obstacle: Some("it is capped".into()), ..Shard::default() }, "capped"),
    ];
    for (hot, why) in cases {
        let mut view = cluster(3, 1);
        view.groups.push(shard(&[1, 2, 3], 0.9, hot));
        let decision = only(&mut view);
        assert!(decision.action == Action::Refuse && decision.reason.contains(why), "{decision:?}");
    }
}

#[test]
fn large_shards_split_and_cold_ones_merge() {
    let mut view = cluster(1, 1);
    let cold = Shard { has_neighbour: true, peak: Some(0.01), ..Shard::default() };
    view.groups = vec![
        shard(&[1], 0.0, cold.clone()),
        shard(&[1], 0.0, Shard { peak: None, ..cold.clone() }),
    ];
    assert_eq!(plan(&view), [], "the second was not observed for a day");
    view.groups[1] = shard(&[1], 0.0, cold);
    assert_eq!(only(&mut view).action, Action::Merge);
    view.groups[1] = shard(&[1], 0.0, Shard { document_bytes: 4 * GIB, ..Shard::default() });
    assert_eq!(only(&mut view).action, Action::SplitSize);
    view.nodes.values_mut().for_each(|node| node.free_bytes = 2001 * GIB);
    assert!(only(&mut view).reason.ends_with("no room for the new shards"));
}

#[test]
fn full_disk_gives_replicas_away() {
    let mut view = cluster(2, 1);
    view.groups = vec![partition(&[1], 10 * GIB, 0.0), partition(&[2], 10 * GIB, 0.0)];
    assert_eq!(plan(&view), []);
    view.nodes.entry(1).and_modify(|node| node.free_bytes = 1995 * GIB);
    assert_eq!(only(&mut view).action, Action::Reassign(vec![2]));
}
