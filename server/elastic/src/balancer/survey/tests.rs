//! The catalog and the balancer of a large cluster. `NODES` sets its size; each has 300 groups.

use super::*;
use crate::balancer::report::Replica;
use millpond_metadata::catalog::{Node as Member, Plan, Release};
use millpond_wire::messages::CreateTopic;
use std::collections::BTreeSet;

const CORES: u16 = 16;
const PARTITIONS: u32 = 100;
const GIB: u64 = 1 << 30;

fn apply(catalog: &mut Catalog, plan: &Plan) {
    for record in &plan.records {
        catalog.apply(&record.key, record.value.as_deref()).expect("a planned record");
    }
}

fn join(catalog: &mut Catalog, id: u64) {
    let node = Member {
        host: format!("node-{id}"),
        ip: [10, 0, 0, 1].into(),
        port: 7400,
        ports: (7401..7401 + CORES).collect(),
        homes: CORES,
        rack: format!("zone-{}", id % 3),
        meta: 0,
        state: NodeState::In,
        age: <_>::default(),
        replaced_by: None,
        release: Release::current(),
    };
    let (_, plan) = catalog.plan_node((id == 1).then_some(1), node).expect("it may join");
    apply(catalog, &plan);
}

/// Returns a cluster in which a tenth of the nodes are new, and empty.
fn cluster(nodes: u64) -> Catalog {
    let (mut catalog, old) = (Catalog::new(), nodes * 9 / 10);
    let founding = catalog.plan_founding(CORES, &Release::current());
    apply(&mut catalog, &founding);
    (1..=old).for_each(|id| join(&mut catalog, id));
    for number in 0..3 * nodes {
        let request =
            CreateTopic { name: format!("t{number}"), partitions: PARTITIONS, ..<_>::default() };
        let plan = catalog.plan_create(&request, CORES).expect("there is room");
        apply(&mut catalog, &plan);
    }
    (old + 1..=nodes).for_each(|id| join(&mut catalog, id));
    catalog
}

/// Returns reports in which every replica is in use, and one group in 500 is hot.
fn reports(catalog: &Catalog, silent: Option<u64>) -> Vec<(u64, Option<Bytes>)> {
    let (free_bytes, disk_bytes, cores) = (9_000 * GIB, 10_000 * GIB, vec![0; CORES.into()]);
    let empty = Report { cores, free_bytes, disk_bytes, ..Report::default() };
    let mut all = BTreeMap::from_iter(catalog.nodes().map(|(id, _)| (id, empty.clone())));
    for partition in catalog.topics().filter(|it| it.name != META).flat_map(|it| &it.partitions) {
        let group = partition.group;
        for (at, node) in partition.nodes().into_iter().enumerate() {
            let load = if at == 0 && group.0.is_multiple_of(500) { 300_000 } else { 5_000 };
            let report = all.get_mut(&node).expect("a member");
            report.cores[usize::from(partition.log_dir.0)] += load;
            let bytes = (1 + group.0 % 4) * GIB;
            report.replicas.push(Replica { group, leads: at == 0, load, bytes, ..<_>::default() });
        }
    }
    all.iter().map(|(id, it)| (*id, (Some(*id) != silent).then(|| proto::encode(it)))).collect()
}

/// Returns the CPU time of this thread, in milliseconds.
#[expect(clippy::disallowed_methods, reason = "it measures the test itself")]
fn cpu_ms() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).unwrap_or(0) / 1_000_000
}

#[test]
fn large_cluster_takes_little_memory_and_few_partners() {
    let nodes = std::env::var("NODES").map_or(100, |text| text.parse().expect("a number"));
    let (mut catalog, mut observations) = (Catalog::new(), Observations::default());
    let of_catalog = allocation_counter::measure(|| catalog = cluster(nodes)).bytes_current;
    let (mut now, groups) = (0, catalog.partitions() as i64);
    let mut round = |what: &str, catalog: &Catalog, silent, minutes: u64| {
        now += minutes * 60_000_000_000;
        let (reports, began) = (reports(catalog, silent), cpu_ms());
        let survey = survey(&mut observations, catalog, reports, CORES, now);
        println!(
            "{what}: {} ms of CPU time, {} decisions",
            cpu_ms() - began,
            survey.decisions.len()
        );
        survey
    };
    let mut last = Survey::default();
    let rounds = allocation_counter::measure(|| {
        (0..4).for_each(|_| last = round("busy", &catalog, None, 1))
    });
    let [catalog_bytes, kept, peak] =
        [of_catalog, rounds.bytes_current, rounds.bytes_max as i64].map(|it| it / groups);
    println!(
        "{groups} groups; bytes of each: {catalog_bytes} in the catalog, {kept} in the balancer, \
         {peak} in a round"
    );
    assert!(catalog_bytes + kept <= 200);
    for reason in ["% busy", "holds more"] {
        assert!(last.decisions.iter().any(|it| it.2.contains(reason)), "{reason}");
    }

    let repairs = round("a node is lost", &catalog, Some(7), 11).decisions;
    assert!(repairs.iter().any(|it| it.2.contains("silent") && it.1 != Action::Refuse));

    let placed = catalog.topics().filter(|it| it.name != META).flat_map(|it| &it.partitions);
    let moved =
        repairs.into_iter().chain(last.decisions).filter_map(|(_, action, _)| match action {
            Action::Reassign(nodes) => Some(nodes),
            _ => None,
        });
    let mut partners = BTreeMap::<u64, BTreeSet<u64>>::new();
    for nodes in placed.map(|it| it.nodes()).chain(moved) {
        nodes.iter().for_each(|node| partners.entry(*node).or_default().extend(&nodes));
    }
    let most = partners.values().map(|all| all.len() - 1).max();
    println!("the most partners of a node: {most:?}");
    assert!(most < Some(48));
}
