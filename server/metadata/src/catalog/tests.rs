use super::*;
use millpond_wire::messages::{AlterQuota, Placement};
use proptest::prelude::*;

fn create(name: &str, partitions: u32, settings: &[(&str, &str)]) -> CreateTopic {
    CreateTopic { name: name.into(), partitions, settings: wire(settings), ..Default::default() }
}

fn alter(name: &str, partitions: u32, settings: &[(&str, &str)]) -> AlterTopic {
    AlterTopic { name: name.into(), partitions, settings: wire(settings), ..AlterTopic::default() }
}

fn delete(name: &str) -> DeleteTopic {
    DeleteTopic { name: name.into(), ..Default::default() }
}

fn wire(settings: &[(&str, &str)]) -> Vec<Setting> {
    settings
        .iter()
        .map(|(n, v)| Setting { name: (*n).into(), value: (*v).into(), is_default: false })
        .collect()
}

fn apply(catalog: &mut Catalog, plan: &Plan) -> Vec<Effect> {
    let mut effects = Vec::new();
    for r in &plan.records {
        effects.extend(catalog.apply(&r.key, r.value.as_deref()).expect("planned record applies"));
    }
    catalog.check();
    effects
}

fn with_topic(name: &str, partitions: u32, settings: &[(&str, &str)]) -> Catalog {
    let mut catalog = Catalog::new();
    let plan = catalog.plan_create(&create(name, partitions, settings), 2).expect("valid");
    apply(&mut catalog, &plan);
    catalog
}

#[test]
fn topic_beside_another_takes_its_log_directories_in_turn() {
    let catalog = with_topic("orders", 1, &[]);
    let beside =
        |partitions| CreateTopic { beside: "orders".into(), ..create("e", partitions, &[]) };
    let log_dirs = |topic: &Topic| Vec::from_iter(topic.partitions.iter().map(|it| it.log_dir));
    let of_orders = log_dirs(catalog.topic("orders").expect("valid"));
    for (requested, count) in [(0, 1), (3, 3)] {
        let topic =
            catalog.plan_create(&beside(requested), 2).expect("valid").topic.expect("valid");
        assert_eq!(log_dirs(&topic), of_orders.repeat(count));
    }
    assert!(catalog.plan_create(&CreateTopic { replication: 1, ..beside(1) }, 2).is_err());
    assert!(Catalog::new().plan_create(&beside(1), 2).is_err());
}

#[test]
fn defaults_are_valid() {
    let all = TopicSettings::default();
    for spec in settings::SPECS.iter().filter(|spec| !spec.is_for_collections()) {
        let spelled =
            all.with([(spec.name, spec.default)]).expect("a default is within its own bounds");
        assert_eq!(
            spelled.to_wire().iter().find(|s| s.name == spec.name).map(|s| s.value.as_str()),
            Some(spec.default)
        );
    }
    assert!(
        all.delete
            && !all.compact
            && all.retention_bytes.is_none()
            && all.retention_ms == Some(604_800_000)
    );
    assert!(settings::SPECS.is_sorted_by_key(|s| s.name), "listed by name");
}

#[test]
fn kafka_settings_are_accepted_unless_misleading() {
    let kept = [
        ("min.insync.replicas", "2"),
        ("unclean.leader.election.enable", "false"),
        ("compression.type", "gzip"),
        ("compression.zstd.level", "-5"),
        ("max.compaction.lag.ms", "1000"),
        ("segment.bytes", "2147483647"),
        ("segment.ms", "1"),
        ("retention.bytes", "-2"),
        ("leader.replication.throttled.replicas", "0:1,2:3"),
        ("follower.replication.throttled.replicas", "*"),
        ("flush.messages", "9223372036854775807"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("preallocate", "true"),
    ];
    let settings = TopicSettings::new(kept).expect("all are accepted");
    let mut expected = kept;
    expected.sort_unstable();
    assert_eq!(
        settings.overrides().collect::<Vec<_>>(),
        expected,
        "values are reported as they were set"
    );
    assert_eq!(
        (settings.segment_bytes, settings.segment_ms),
        (1 << 30, 1_000),
        "effective values are clamped"
    );
    for (name, value) in [
        ("unclean.leader.election.enable", "true"),
        ("compression.type", "bzip2"),
        ("leader.replication.throttled.replicas", "0:"),
        ("remote.storage.enable", "true"),
        ("min.cleanable.dirty.ratio", "1.5"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("min.insync.replicas", "0"),
        ("max.compaction.lag.ms", "0"),
    ] {
        TopicSettings::new([(name, value)]).expect_err("invalid or unsupported value");
    }
    TopicSettings::new([("max.compaction.lag.ms", "5"), ("min.compaction.lag.ms", "6")])
        .expect_err("they contradict each other");
    // A majority of three is two, of one is one.
    let mut catalog = cluster(3);
    let insync = |topic: &str, replication: u32, n: &str| CreateTopic {
        replication,
        ..create(topic, 1, &[("min.insync.replicas", n)])
    };
    let plan = catalog.plan_create(&insync("two", 3, "2"), 1).expect("a majority");
    apply(&mut catalog, &plan);
    assert!(matches!(
        catalog.plan_create(&insync("t", 3, "3"), 1),
        Err(CatalogError::BadSetting { .. })
    ));
    // As in Kafka, such topics can be created but reject batches with acks=all.
    for (replication, n) in [(1, "2"), (2, "3")] {
        assert!(
            catalog.plan_create(&insync("t", replication, n), 1).is_ok(),
            "{n} of {replication}"
        );
    }
    assert!(
        catalog.plan_alter(&AlterTopic { replication: 1, ..alter("two", 0, &[]) }, 1).is_err(),
        "replication factor below min.insync.replicas"
    );
    assert!(catalog.plan_alter(&alter("two", 0, &[("min.insync.replicas", "3")]), 1).is_err());
    assert!(
        catalog
            .plan_alter(
                &AlterTopic { replication: 1, ..alter("two", 0, &[("min.insync.replicas", "1")]) },
                1
            )
            .is_ok()
    );
}

#[test]
fn create_spreads_new_groups_over_all_log_dirs() {
    let mut catalog = Catalog::new();
    let plan = catalog.plan_create(&create("a", 4, &[]), 2).expect("valid");
    assert!(catalog.topic("a").is_none(), "a plan changes nothing");
    let effects = apply(&mut catalog, &plan);
    assert_eq!(effects.len(), 4);
    let topic = catalog.topic("a").expect("created");
    // Log directory 0 holds the catalog, so the first partition goes to directory 1.
    assert_eq!(topic.partitions.iter().map(|p| p.log_dir.0).collect::<Vec<_>>(), [1, 0, 1, 0]);
    assert_eq!(topic.partitions.iter().map(|p| p.group.0).collect::<Vec<_>>(), [16, 17, 18, 19]);
    assert_eq!(
        catalog.partition_of(GroupId(18)).map(|(t, n)| (t.name.as_str(), n)),
        Some(("a", 2))
    );
    assert_eq!(catalog.epoch(), 1);
}

#[test]
fn names_follow_kafkas_rules() {
    for good in ["a", "a.b_c-D9", "...", &"x".repeat(249)] {
        names::check(good).expect("allowed");
    }
    for (bad, expected) in [
        ("", "empty"),
        (".", "`..`"),
        ("..", "`..`"),
        ("a b", "' '"),
        ("a/b", "'/'"),
        ("ä", "'ä'"),
        (&"x".repeat(250), "250 bytes"),
    ] {
        let error = names::check(bad).expect_err("refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn setting_errors_name_the_valid_values() {
    let refuse =
        |name: &str, value: &str| TopicSettings::new([(name, value)]).expect_err("refused");
    let similar = refuse("retention", "1").advice();
    assert!(similar.starts_with("did you mean ") && similar.contains("retention.ms"), "{similar}");
    assert!(refuse("no.such.setting", "1").advice().contains("topic settings"));
    assert!(refuse("retention.ms", "soon").to_string().contains("whole number"));
    assert!(refuse("retention.ms", "-2").to_string().contains("from -1"));
    assert!(refuse("cleanup.policy", "delete,rot").to_string().contains("delete, compact"));
    assert!(refuse("message.timestamp.type", "Never").to_string().contains("LogAppendTime"));
    assert!(refuse("segment.bytes", "1").to_string().contains("from 1048576"));
    let wide = TopicSettings::new([("segment.bytes", "1048576"), ("max.message.bytes", "2000000")])
        .expect("valid");
    assert_eq!(wide.message_bytes_max, 1_048_576, "a batch must fit into a segment");
    let both = TopicSettings::new([("cleanup.policy", " compact , delete ")]).expect("valid");
    assert!(both.compact && both.delete);
    assert_eq!(both.overrides().collect::<Vec<_>>(), [("cleanup.policy", "delete,compact")]);
    assert_eq!(TopicSettings::new([("retention.ms", "-1")]).expect("valid").retention_ms, None);
}

#[test]
fn duplicate_create_fails_unless_if_not_exists() {
    let catalog = with_topic("a", 1, &[]);
    assert_eq!(
        catalog.plan_create(&create("a", 1, &[]), 2),
        Err(CatalogError::TopicExists { name: "a".into() })
    );
    let again = CreateTopic { if_not_exists: true, ..create("a", 3, &[]) };
    let plan = catalog.plan_create(&again, 2).expect("fine");
    assert!(!plan.changes());
    assert_eq!(plan.topic.map(|t| t.partitions.len()), Some(1));
    let dry = CreateTopic { dry_run: true, ..create("b", 3, &[]) };
    let plan = catalog.plan_create(&dry, 2).expect("fine");
    assert!(!plan.changes() && plan.topic.is_some());
}

/// A retry with the same attempt token returns the created topic, also after a restart. Any other
/// token fails.
#[test]
fn create_is_idempotent_per_attempt() {
    let mut catalog = Catalog::new();
    let attempt = |attempt| CreateTopic { attempt, ..create("a", 2, &[]) };
    let plan = catalog.plan_create(&attempt(7), 2).expect("valid");
    apply(&mut catalog, &plan);
    let again = catalog.plan_create(&attempt(7), 2).expect("same attempt");
    assert_eq!((again.changes(), again.topic), (false, plan.topic));
    for other in [0, 8] {
        assert_eq!(
            catalog.plan_create(&attempt(other), 2),
            Err(CatalogError::TopicExists { name: "a".into() })
        );
    }
    let plan = catalog.plan_alter(&alter("a", 3, &[]), 2).expect("valid");
    apply(&mut catalog, &plan);
    assert!(catalog.plan_create(&attempt(7), 2).is_ok(), "it is the same topic");
    let plan =
        catalog.plan_create(&CreateTopic { name: "b".into(), ..attempt(0) }, 2).expect("valid");
    apply(&mut catalog, &plan);
    let without_token = CreateTopic { name: "b".into(), ..attempt(0) };
    assert!(catalog.plan_create(&without_token, 2).is_err(), "0 means no attempt token");
}

#[test]
fn delayed_alter_does_not_undo_a_newer_one() {
    let retention = |catalog: &Catalog, ms| AlterTopic {
        as_of: catalog.epoch(),
        ..alter("a", 0, &[("retention.ms", ms)])
    };
    let outdated = Err(CatalogError::Outdated { name: "a".into() });
    let mut catalog = with_topic("a", 1, &[]);
    // The second request changes nothing.
    for _ in 0..2 {
        let late = retention(&catalog, "1000");
        let plan = catalog.plan_alter(&retention(&catalog, "-1"), 2).expect("it is current");
        apply(&mut catalog, &plan);
        assert_eq!(catalog.plan_alter(&late, 2), outdated);
    }
    let late = retention(&catalog, "1000");
    let plan = catalog.plan_create(&create("b", 1, &[]), 2).expect("it is new");
    apply(&mut catalog, &plan);
    assert!(catalog.plan_alter(&late, 2).is_ok(), "other topics do not matter");
    let plan = catalog.plan_delete(&delete("a")).expect("it exists");
    apply(&mut catalog, &plan);
    let plan = catalog.plan_create(&create("a", 1, &[]), 2).expect("it was deleted");
    apply(&mut catalog, &plan);
    assert_eq!(catalog.plan_alter(&late, 2), outdated);
}

/// A delayed request neither recreates a topic deleted in the meantime nor deletes one created in
/// the meantime.
#[test]
fn requests_based_on_stale_metadata_are_rejected() {
    let mut catalog = with_topic("a", 1, &[]);
    let (first, as_of) = (catalog.topic("a").expect("there").topic_id, catalog.epoch());
    let late = CreateTopic { if_not_exists: true, as_of, ..create("a", 1, &[]) };
    let late_delete = DeleteTopic { topic_id: Some(first), ..delete("a") };
    assert!(!catalog.plan_create(&late, 2).expect("the topic exists").changes());
    let plan = catalog.plan_delete(&late_delete).expect("the topic id matches");
    apply(&mut catalog, &plan);
    let outdated = Err(CatalogError::Outdated { name: "a".into() });
    assert_eq!(catalog.plan_create(&late, 2), outdated);
    let fresh = CreateTopic { as_of: catalog.epoch(), ..create("a", 1, &[]) };
    let plan = catalog.plan_create(&fresh, 2).expect("nothing was deleted since");
    apply(&mut catalog, &plan);
    assert_eq!(catalog.plan_delete(&late_delete), outdated);
    assert_eq!(
        catalog.plan_delete(&DeleteTopic { topic_id: Some(0), ..delete("a") }),
        outdated,
        "the client expected no such topic"
    );
    assert!(catalog.plan_delete(&delete("a")).expect("any").changes());
}

#[test]
fn altering_grows_and_sets_and_never_shrinks() {
    let mut catalog = with_topic("a", 2, &[("retention.ms", "1000")]);
    let before = catalog.topic("a").expect("there").clone();
    let plan = catalog
        .plan_alter(&alter("a", 5, &[("retention.ms", ""), ("segment.ms", "5000")]), 2)
        .expect("valid");
    let effects = apply(&mut catalog, &plan);
    let after = catalog.topic("a").expect("there");
    assert_eq!(after.partitions[..2], before.partitions[..], "existing partitions do not move");
    assert_eq!(after.partitions.len(), 5);
    assert_eq!(after.settings.overrides().collect::<Vec<_>>(), [("segment.ms", "5000")]);
    assert_eq!(effects.iter().filter(|e| matches!(e, Effect::Alter(..))).count(), 2);
    assert_eq!(effects.iter().filter(|e| matches!(e, Effect::Create(..))).count(), 3);
    assert!(
        !catalog.plan_alter(&alter("a", 5, &[("segment.ms", "5000")]), 2).expect("valid").changes()
    );
    assert!(matches!(
        catalog.plan_alter(&alter("a", 4, &[]), 2),
        Err(CatalogError::BadPartitions { .. })
    ));
    assert!(matches!(
        catalog.plan_alter(&alter("b", 4, &[]), 2),
        Err(CatalogError::UnknownTopic { .. })
    ));
    assert!(matches!(
        catalog.plan_alter(&alter(META, 4, &[]), 2),
        Err(CatalogError::Internal { .. })
    ));
    assert!(matches!(catalog.plan_delete(&delete(META)), Err(CatalogError::Internal { .. })));
}

#[test]
fn ids_are_never_reused() {
    let mut catalog = with_topic("a", 2, &[]);
    let old = catalog.topic("a").expect("there").clone();
    let plan = catalog.plan_delete(&delete("a")).expect("there");
    assert_eq!(
        apply(&mut catalog, &plan),
        [Effect::Drop(LogDirId(1), GroupId(16)), Effect::Drop(LogDirId(0), GroupId(17))]
    );
    let plan = catalog.plan_create(&create("a", 2, &[]), 2).expect("valid");
    apply(&mut catalog, &plan);
    let new = catalog.topic("a").expect("there");
    assert!(new.topic_id > old.topic_id);
    assert!(new.partitions.iter().all(|p| !old.partitions.contains(p)));
    let (ids, plan) = catalog.plan_producers(1000);
    assert_eq!(ids, 1..1001);
    apply(&mut catalog, &plan);
    assert_eq!(catalog.plan_producers(1).0, 1001..1002);
}

#[test]
fn reconcile_completes_changes_interrupted_by_crash() {
    let mut catalog = with_topic("a", 2, &[]);
    let plan = catalog.plan_bootstrap(2);
    apply(&mut catalog, &plan);
    assert!(!catalog.plan_bootstrap(2).changes());
    // Log directory 1 should have 16 (a-0) and 18 (offsets-0). It missed the creation of 18 and the
    // drop of 99.
    let effects = catalog.reconcile(FOUNDER, LogDirId(1), &[GroupId(16), GroupId(99)]);
    let short: Vec<_> = effects
        .iter()
        .map(|e| match e {
            Effect::Create(_, g, _) => ("create", g.0),
            Effect::Alter(_, g, _) => ("alter", g.0),
            Effect::Drop(_, g) => ("drop", g.0),
            Effect::Quota(..) | Effect::Nodes | Effect::Regions | Effect::Backup => ("other", 0),
        })
        .collect();
    assert_eq!(short, [("create", 18), ("alter", 16), ("drop", 99)]);
    assert!(
        catalog
            .reconcile(FOUNDER, LogDirId(0), &[META_GROUP, GroupId(17), GroupId(19)])
            .iter()
            .all(|e| !matches!(e, Effect::Drop(..)))
    );
}

fn node(port: u16) -> Node {
    Node {
        host: "localhost".into(),
        ip: [127, 0, 0, 1].into(),
        port,
        ports: vec![port + 1],
        homes: 1,
        rack: String::new(),
        meta: 0,
        state: NodeState::In,
        replaced_by: None,
        age: DiskGeneration::default(),
        release: Release::current(),
    }
}

/// Registers a node that runs `release`.
fn register(catalog: &mut Catalog, id: Option<u64>, release: Release) -> Result<(), CatalogError> {
    let (_, plan) = catalog.plan_node(id, Node { release, ..node(7400) })?;
    apply(catalog, &plan);
    Ok(())
}

#[test]
fn version_rises_once_all_nodes_know_it_and_then_excludes_older_releases()
-> Result<(), CatalogError> {
    let mut catalog = Catalog::new();
    let founding = catalog.plan_founding(1, &Release::previous());
    apply(&mut catalog, &founding);
    register(&mut catalog, Some(1), Release::previous())?;
    assert!(!catalog.plan_finalize()?.changes());
    register(&mut catalog, None, Release::current())?;
    assert!(!catalog.plan_founding(1, &Release::current()).changes());
    let not_upgraded = |node| Err(CatalogError::NotUpgraded { version: 3, nodes: vec![node] });
    assert_eq!(catalog.plan_finalize(), not_upgraded(1));
    register(&mut catalog, Some(1), Release::current())?;
    register(&mut catalog, Some(2), Release::previous())?;
    assert_eq!(catalog.plan_finalize(), not_upgraded(2));
    register(&mut catalog, Some(2), Release::current())?;
    assert_eq!(catalog.version(), ClusterVersion(1));

    let plan = catalog.plan_finalize()?;
    apply(&mut catalog, &plan);
    assert_eq!(catalog.version(), ClusterVersion(3));
    assert!(!catalog.plan_finalize()?.changes());
    let unknown = |oldest, newest| CatalogError::UnknownVersion { version: 3, oldest, newest };
    for id in [None, Some(2)] {
        assert_eq!(register(&mut catalog, id, Release::previous()), Err(unknown(1, 1)));
    }
    let replacement = Node { release: Release::previous(), ..node(7500) };
    assert_eq!(catalog.plan_replacement(2, replacement), Err(unknown(1, 1)));
    let (oldest, newest) = (ClusterVersion(4), ClusterVersion(5));
    let too_new = Release { oldest, newest, ..Release::current() };
    assert_eq!(register(&mut catalog, Some(2), too_new), Err(unknown(4, 5)));
    Ok(())
}

#[test]
fn lists_of_replicas_are_omitted_only_from_version_2() -> Result<(), CatalogError> {
    for (founder, is_short) in [(Release::previous(), false), (Release::current(), true)] {
        let mut catalog = Catalog::new();
        let founding = catalog.plan_founding(1, &founder);
        apply(&mut catalog, &founding);
        for id in [Some(1), None, None] {
            register(&mut catalog, id, Release::current())?;
        }
        let plan = catalog.plan_create(&create("t", 1, &[]), 1)?;
        let text = String::from_utf8_lossy(plan.records[0].value.as_deref().unwrap_or_default());
        assert_eq!([r#""now""#, r#""wanted""#].map(|it| text.contains(it)), [!is_short; 2]);
        apply(&mut catalog, &plan);
        assert_eq!(catalog.topic("t"), plan.topic.as_ref());
        // The target differs from the current replicas, and then those from the first ones.
        let plan = catalog.plan_alter(&AlterTopic { replication: 1, ..alter("t", 0, &[]) }, 1)?;
        apply(&mut catalog, &plan);
        assert_eq!(catalog.topic("t"), plan.topic.as_ref());
        let partition =
            |catalog: &Catalog| catalog.topic("t").expect("valid").partitions[0].clone();
        let Partition { group, replicas, .. } = partition(&catalog);
        let moving = replicas.expect("replicated");
        let plan = catalog.plan_moved(&[(group, moving.wanted.to_vec())]);
        apply(&mut catalog, &plan);
        let moved = Replicas { now: moving.wanted.clone(), ..moving };
        assert_eq!(partition(&catalog).replicas, Some(moved));
    }
    Ok(())
}

fn cluster(nodes: u64) -> Catalog {
    let mut catalog = Catalog::new();
    let plan = catalog.plan_bootstrap(1);
    apply(&mut catalog, &plan);
    for id in 1..=nodes {
        let (given, plan) = catalog
            .plan_node((id == 1).then_some(1), node(7000 + 10 * id as u16))
            .expect("node registers");
        apply(&mut catalog, &plan);
        assert_eq!(given, id);
    }
    catalog
}

fn wanted(catalog: &Catalog, topic: &str) -> Vec<Vec<u64>> {
    let of = |p: &Partition| {
        p.replicas.as_ref().expect("it has replicas").wanted.iter().map(|r| r.node).collect()
    };
    catalog.topic(topic).expect("created").partitions.iter().map(of).collect()
}

#[test]
fn node_with_fewer_cores_gets_all_log_dirs_of_the_cluster() {
    let mut catalog = Catalog::new();
    let founder = Node { homes: 4, ..node(7010) };
    let (_, plan) = catalog.plan_node(Some(FOUNDER), founder).expect("it registers");
    apply(&mut catalog, &plan);
    let (second, plan) = catalog.plan_node(None, node(7020)).expect("it joins");
    apply(&mut catalog, &plan);
    assert_eq!(catalog.log_dirs(1), 4);
    let (_, plan) = catalog.plan_replacement(second, node(7030)).expect("it replaces");
    apply(&mut catalog, &plan);
    assert_eq!(catalog.log_dirs(1), 4);
}

#[test]
fn new_partitions_begin_on_the_nodes_that_they_are_assigned_to() {
    let mut catalog = cluster(3);
    let placements = |all: &[(u32, &[u64])]| -> Vec<Placement> {
        all.iter()
            .map(|(partition, nodes)| Placement { partition: *partition, nodes: nodes.to_vec() })
            .collect()
    };
    let assigned =
        |all: &[(u32, &[u64])]| CreateTopic { placements: placements(all), ..create("t", 0, &[]) };
    for wrong in [
        &[(0, &[4][..])][..],
        &[(0, &[1, 1])],
        &[(0, &[])],
        &[(0, &[1]), (0, &[2])],
        &[(0, &[1]), (2, &[2])],
        &[(0, &[1]), (1, &[2, 3])],
    ] {
        assert!(
            matches!(
                catalog.plan_create(&assigned(wrong), 1),
                Err(CatalogError::BadPlacement { .. })
            ),
            "{wrong:?}"
        );
    }
    let plan = catalog.plan_create(&assigned(&[(1, &[3, 1]), (0, &[2, 3])]), 1).expect("valid");
    apply(&mut catalog, &plan);
    let grow =
        |all: &[(u32, &[u64])]| AlterTopic { placements: placements(all), ..alter("t", 3, &[]) };
    for wrong in [&[(2, &[1][..])][..], &[(3, &[1, 2])], &[(2, &[1, 2]), (3, &[1, 2])]] {
        assert!(
            matches!(catalog.plan_alter(&grow(wrong), 1), Err(CatalogError::BadPlacement { .. })),
            "{wrong:?}"
        );
    }
    let plan = catalog.plan_alter(&grow(&[(2, &[1, 2])]), 1).expect("valid");
    apply(&mut catalog, &plan);
    assert_eq!(wanted(&catalog, "t"), [[2, 3], [3, 1], [1, 2]]);
    let begun =
        catalog.topic("t").expect("created").partitions.iter().filter_map(|p| p.replicas.as_ref());
    assert!(
        begun.clone().count() == 3
            && begun.into_iter().all(|replicas| replicas.first == replicas.wanted),
        "nothing has to move"
    );
}

#[test]
fn broken_replica_is_rebuilt_only_if_others_form_majority() {
    let mut catalog = cluster(3);
    for (name, replication) in [("t", 3), ("two", 2)] {
        let topic = CreateTopic { replication, ..create(name, 2, &[]) };
        let plan = catalog.plan_create(&topic, 1).expect("valid");
        apply(&mut catalog, &plan);
    }
    let partition = |catalog: &Catalog, topic: &str| {
        catalog.topic(topic).expect("created").partitions[1].clone()
    };
    let replicas =
        |catalog: &Catalog, topic: &str| partition(catalog, topic).replicas.expect("it has some");
    let (group, before) = (partition(&catalog, "t").group, replicas(&catalog, "t"));
    let old = before.wanted[1];
    let plan = catalog.plan_rebuild(&[
        (group, old),
        (META_GROUP, Replica { id: 1, node: 1 }),
        (GroupId(999), old),
    ]);
    apply(&mut catalog, &plan);
    let after = replicas(&catalog, "t");
    let new = after.wanted[1];
    assert!(new.node == old.node && new.id > old.id, "{after:?}");
    assert!(
        before.wanted.iter().zip(after.wanted.iter()).all(|(b, a)| b == a || *b == old)
            && after.now == before.now,
        "{after:?}"
    );
    assert_eq!(
        partition(&catalog, "t").hosting_on(old.node),
        Hosting::Replica(new.id),
        "the node hosts the new replica"
    );
    // A late duplicate report is a no-op.
    assert!(!catalog.plan_rebuild(&[(group, old)]).changes());
    // After the rebuild, the new replica can be rebuilt in turn.
    let plan = catalog.plan_moved(&[(group, after.wanted.to_vec())]);
    apply(&mut catalog, &plan);
    assert!(
        replicas(&catalog, "t").is_converged() && catalog.plan_rebuild(&[(group, new)]).changes()
    );
    // One of two replicas is not a majority and could not add a member.
    let lone = (partition(&catalog, "two").group, replicas(&catalog, "two").wanted[0]);
    assert!(!catalog.plan_rebuild(&[lone]).changes());
}

#[test]
fn lost_node_is_replaced_and_removed_once_empty() {
    let mut catalog = cluster(3);
    let plan = catalog.plan_create(&create("t", 6, &[]), 1).expect("valid");
    apply(&mut catalog, &plan);
    let before = wanted(&catalog, "t");
    let (new, plan) = catalog.plan_replacement(2, node(7777)).expect("it is known");
    apply(&mut catalog, &plan);
    assert_eq!(new, 4);
    let expected: Vec<Vec<u64>> = before
        .iter()
        .map(|all| all.iter().map(|n| if *n == 2 { 4 } else { *n }).collect())
        .collect();
    assert_eq!(wanted(&catalog, "t"), expected, "in the same places");
    assert_eq!(
        catalog.node(2).map(|n| (n.state, n.replaced_by)),
        Some((NodeState::Leaving, Some(4)))
    );
    // A retry after a lost response gets the same id; a different node gets a new one.
    let (again, plan) = catalog.plan_replacement(2, node(7777)).expect("it is known");
    assert!(again == 4 && !plan.changes());
    assert_eq!(catalog.plan_replacement(2, node(8888)).expect("it is known").0, 5);
    assert!(matches!(
        catalog.plan_replacement(9, node(8888)),
        Err(CatalogError::UnknownNode { node: 9 })
    ));
    // The catalog still lists replicas on the lost node.
    assert!(!catalog.plan_heal().changes() || catalog.plan_node_removal(2).is_err());
    heal(&mut catalog);
    assert_eq!(catalog.nodes().map(|(id, _)| id).collect::<Vec<_>>(), [1, 3, 4]);
    assert_eq!(wanted(&catalog, "t"), expected);
}

/// Completes reassignments and applies repair plans until none is left.
fn heal(catalog: &mut Catalog) {
    for _ in 0..100 {
        let groups: Vec<_> = catalog
            .topics()
            .filter(|t| t.name != META)
            .flat_map(|t| &t.partitions)
            .cloned()
            .collect();
        let done = groups
            .into_iter()
            .filter_map(|p| Some((p.group, p.replicas?.wanted.to_vec())))
            .collect::<Vec<_>>();
        let plan = catalog.plan_moved(&done);
        apply(catalog, &plan);
        let plan = catalog.plan_heal();
        if !plan.changes() {
            return;
        }
        apply(catalog, &plan);
    }
    panic!("repair does not converge");
}

/// Takes a node out of the cluster.
fn decommission(catalog: &mut Catalog, id: u64) {
    let plan = catalog.plan_node_state(id, NodeState::Leaving).expect("known");
    apply(catalog, &plan);
    heal(catalog);
    let plan = catalog.plan_node_removal(id).expect("the node has no replicas");
    apply(catalog, &plan);
}

#[test]
fn replication_factor_is_restored_when_nodes_join() {
    let mut catalog = cluster(3);
    for (name, replication) in [("three", 3), ("two", 2), ("lowered", 3)] {
        let plan = catalog
            .plan_create(&CreateTopic { replication, ..create(name, 2, &[]) }, 1)
            .expect("valid");
        apply(&mut catalog, &plan);
    }
    decommission(&mut catalog, 3);
    let replicas =
        |catalog: &Catalog, topic| wanted(catalog, topic).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!([replicas(&catalog, "three"), replicas(&catalog, "two")], [[2, 2], [2, 2]]);
    let plan = catalog
        .plan_alter(&AlterTopic { replication: 2, ..alter("lowered", 0, &[]) }, 1)
        .expect("valid");
    apply(&mut catalog, &plan);
    let (_, plan) = catalog.plan_node(None, node(7777)).expect("it may join");
    apply(&mut catalog, &plan);
    heal(&mut catalog);
    assert_eq!(
        ["three", "two", "lowered"].map(|topic| replicas(&catalog, topic)),
        [[3, 3], [2, 2], [2, 2]]
    );
}

fn join(catalog: &mut Catalog, port: u16) {
    let (_, plan) = catalog.plan_node(None, node(port)).expect("it may join");
    apply(catalog, &plan);
}

#[test]
fn replication_factor_grows_with_the_cluster_unless_a_user_chose_it() {
    let mut catalog = cluster(1);
    let placements = vec![Placement { partition: 0, nodes: vec![1] }];
    let requests = [
        (create("default", 1, &[]), 3),
        (create("two-in-sync", 1, &[("min.insync.replicas", "2")]), 3),
        (create("three-in-sync", 1, &[("min.insync.replicas", "3")]), 2),
        (create("altered", 1, &[]), 1),
        (CreateTopic { replication: 1, ..create("chosen", 1, &[]) }, 1),
        (CreateTopic { placements, ..create("placed", 0, &[]) }, 1),
        (CreateTopic { beside: "default".into(), ..create("beside-default", 1, &[]) }, 3),
        (CreateTopic { beside: "chosen".into(), ..create("beside-chosen", 1, &[]) }, 1),
    ];
    for (request, _) in &requests {
        let plan = catalog.plan_create(request, 1).expect("valid");
        apply(&mut catalog, &plan);
    }
    let one = AlterTopic { replication: 1, ..alter("altered", 0, &[]) };
    let plan = catalog.plan_alter(&one, 1).expect("valid");
    apply(&mut catalog, &plan);
    for port in [7777, 8888, 9999] {
        join(&mut catalog, port);
        heal(&mut catalog);
    }
    for (CreateTopic { name, .. }, expected) in requests {
        let topic = catalog.topic(&name).expect("created");
        assert_eq!(topic.partitions[0].replication(), expected, "{name}");
    }
}

#[test]
fn many_small_topics_gain_replicas_in_few_bounded_steps() {
    let mut catalog = cluster(1);
    for number in 0..1_000 {
        let plan = catalog.plan_create(&create(&format!("t{number}"), 1, &[]), 1).expect("valid");
        apply(&mut catalog, &plan);
    }
    join(&mut catalog, 7777);
    assert!((100..300).contains(&catalog.plan_heal().records.len()));
    heal(&mut catalog);
    assert_eq!(wanted(&catalog, "t999"), [[1, 2]]);
}

#[test]
fn topic_of_an_earlier_release_gains_replicas_only_if_it_was_unreplicated() {
    let mut catalog = cluster(3);
    let replicas = r#","replicas":[{"first":[[90,2]],"now":[[90,2]],"wanted":[[90,2]]}]"#;
    for (id, more, expected) in [(90, "", 3), (91, replicas, 1)] {
        let fields = format!(r#""topic_id":{id},"internal":false,"partitions":[[{id},0]]"#);
        let value = format!(r#"{{"v":1,{fields},"settings":{{}}{more}}}"#);
        catalog.apply(format!("topic/t{id}").as_bytes(), Some(value.as_bytes())).expect("valid");
        assert_eq!(catalog.replication_min(catalog.topic_by_id(id).expect("applied")), expected);
    }
}

#[test]
fn removed_founder_cannot_register_again() {
    let mut catalog = cluster(3);
    decommission(&mut catalog, FOUNDER);
    assert!(matches!(
        catalog.plan_node(Some(FOUNDER), node(7400)),
        Err(CatalogError::NodeRemoved { node: FOUNDER })
    ));
}

/// If the target changes during a reassignment, a former target may already be a voter and keeps
/// its log until the membership is reported. Planning must not wait for the reassignment, because
/// its target node may be lost.
#[test]
fn superseded_reassignment_drops_no_log() {
    let mut catalog = cluster(5);
    let three = CreateTopic { replication: 3, ..create("t", 1, &[]) };
    let plan = catalog.plan_create(&three, 1).expect("valid");
    apply(&mut catalog, &plan);
    let replicas = |catalog: &Catalog| {
        catalog.topic("t").expect("created").partitions[0].replicas.clone().expect("it has some")
    };
    let first = replicas(&catalog);
    let mut seen = first.now.to_vec();
    for _ in 0..2 {
        assert!(!catalog.has_invalid_targets());
        let node = replicas(&catalog).wanted.last().expect("three").node;
        let plan = catalog.plan_node_state(node, NodeState::Leaving).expect("known");
        apply(&mut catalog, &plan);
        assert!(catalog.has_invalid_targets());
        while catalog.has_invalid_targets() {
            let plan = catalog.plan_heal();
            assert!(plan.changes());
            apply(&mut catalog, &plan);
        }
        let current = replicas(&catalog);
        assert!(!current.is_converged() && current.wanted.iter().all(|r| r.node != node));
        seen.extend(
            current.wanted.iter().filter(|r| !seen.contains(r)).copied().collect::<Vec<_>>(),
        );
        for replica in &seen {
            assert_eq!(current.on(replica.node), Some(*replica), "it keeps its log: {current:?}");
        }
    }
    let group = catalog.topic("t").expect("created").partitions[0].group;
    let plan = catalog.plan_moved(&[(group, replicas(&catalog).wanted.to_vec())]);
    apply(&mut catalog, &plan);
    assert!(replicas(&catalog).is_converged());
}

/// A node cannot get a second replica of a group until the first is removed, which happens only
/// after all target replicas have joined.
#[test]
fn rebalance_never_targets_second_replica_on_a_node() {
    for partitions in 1..40 {
        let mut catalog = cluster(3);
        let plan = catalog.plan_create(&create("t", partitions, &[]), 1).expect("valid");
        apply(&mut catalog, &plan);
        for port in [7777, 8888] {
            let (_, plan) = catalog.plan_node(None, node(port)).expect("node registers");
            apply(&mut catalog, &plan);
        }
        for _ in 0..3 {
            let (plan, _) = catalog.plan_rebalance();
            apply(&mut catalog, &plan);
            for p in &catalog.topic("t").expect("created").partitions {
                let replicas = p.replicas.as_ref().expect("it has replicas");
                let mut nodes: Vec<u64> = replicas.wanted.iter().map(|r| r.node).collect();
                nodes.sort_unstable();
                nodes.dedup();
                assert_eq!(nodes.len(), 3, "{replicas:?}");
                let second = |r: &&Replica| {
                    replicas.now.iter().any(|now| now.node == r.node && now.id != r.id)
                };
                assert_eq!(replicas.wanted.iter().find(second), None, "{replicas:?}");
            }
        }
    }
}

#[test]
fn reassignment_moves_only_the_requested_partitions() {
    let mut catalog = cluster(4);
    let two = CreateTopic { replication: 2, ..create("t", 2, &[]) };
    let plan = catalog.plan_create(&two, 1).expect("valid");
    apply(&mut catalog, &plan);
    let before = wanted(&catalog, "t");
    let put = |partition: u32, nodes: &[u64]| AlterTopic {
        placements: vec![Placement { partition, nodes: nodes.to_vec() }],
        ..alter("t", 0, &[])
    };
    let free: Vec<u64> = (1..=4).filter(|node| !before[1].contains(node)).collect();
    let to = [free[0], before[1][0], free[1]];
    let plan = catalog.plan_alter(&put(1, &to), 1).expect("valid");
    apply(&mut catalog, &plan);
    assert_eq!(wanted(&catalog, "t"), [before[0].clone(), to.to_vec()]);
    let replicas = |catalog: &Catalog| {
        catalog.topic("t").expect("created").partitions[1].replicas.clone().expect("it has some")
    };
    let current = replicas(&catalog);
    assert!(
        !current.is_converged() && current.wanted[1] == current.now[0],
        "a retained node keeps its replica id: {current:?}"
    );
    // A retry is a no-op. After a cancellation, joining replicas keep their logs until the
    // membership is reported.
    assert!(!catalog.plan_alter(&put(1, &to), 1).expect("valid").changes());
    let plan = catalog.plan_alter(&put(1, &[]), 1).expect("valid");
    apply(&mut catalog, &plan);
    assert_eq!(wanted(&catalog, "t"), before);
    assert!(
        current.wanted.iter().all(|replica| replicas(&catalog).on(replica.node) == Some(*replica))
    );
    for (partition, nodes) in [(2, &[1][..]), (0, &[9]), (0, &[1, 1])] {
        assert!(
            matches!(
                catalog.plan_alter(&put(partition, nodes), 1),
                Err(CatalogError::BadPlacement { .. })
            ),
            "{nodes:?}"
        );
    }
    let plan = catalog.plan_node_state(free[0], NodeState::Leaving).expect("known");
    apply(&mut catalog, &plan);
    assert!(
        catalog.plan_alter(&put(0, &[free[0]]), 1).is_err(),
        "the node is being decommissioned"
    );
}

#[test]
fn returning_node_to_service_cancels_replacement() {
    let mut catalog = cluster(3);
    let (_, plan) = catalog.plan_replacement(2, node(7777)).expect("it is known");
    apply(&mut catalog, &plan);
    let plan = catalog.plan_node_state(2, NodeState::In).expect("it is known");
    apply(&mut catalog, &plan);
    assert_eq!(catalog.node(2).map(|n| (n.state, n.replaced_by)), Some((NodeState::In, None)));
}

#[test]
fn invalid_records_are_rejected() {
    let mut catalog = with_topic("a", 1, &[]);
    let before = catalog.clone();
    for (key, value) in [
        ("topic/b", Some(r#"{"v":2}"#)),
        ("topic/b", Some("no json")),
        ("topic/b", Some(r#"{"v":1,"topic_id":9,"internal":false,"partitions":[],"settings":{}}"#)),
        (
            "topic/b",
            Some(r#"{"v":1,"topic_id":9,"internal":false,"partitions":[[16,0]],"settings":{}}"#),
        ),
        (
            "topic/b",
            Some(
                r#"{"v":1,"topic_id":9,"internal":false,"partitions":[[77,0],[77,0]],"settings":{}}"#,
            ),
        ),
        (
            "topic/b",
            Some(
                r#"{"v":1,"topic_id":9,"internal":false,"partitions":[[77,0]],"settings":{"x":"1"}}"#,
            ),
        ),
        (
            "topic/b c",
            Some(r#"{"v":1,"topic_id":9,"internal":false,"partitions":[[77,0]],"settings":{}}"#),
        ),
        ("topic/__meta", None),
        ("ids", None),
        ("nonsense", None),
    ] {
        catalog.apply(key.as_bytes(), value.map(str::as_bytes)).expect_err(key);
        assert_eq!(catalog, before);
    }
}

#[test]
fn placement_is_even_and_fills_the_emptiest() {
    let of = |log_dirs: Vec<LogDirId>| log_dirs.iter().map(|h| h.0).collect::<Vec<_>>();
    assert_eq!(of(placement::place(4, &[9, 0, 0], &[0, 0, 0])), [1, 2, 0, 1]);
    assert_eq!(of(placement::place(2, &[0, 0], &[3, 1])), [1, 1]);
}

#[derive(Clone, Debug)]
enum Step {
    Create(u8, u32),
    Alter(u8, u32, u64),
    Delete(u8),
    Quota(u8, u64),
    Producers(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..6u8, 0..5u32).prop_map(|(t, n)| Step::Create(t, n)),
        2 => (0..6u8, 0..9u32, 0..4u64).prop_map(|(t, n, ms)| Step::Alter(t, n, ms)),
        2 => (0..6u8).prop_map(Step::Delete),
        1 => (0..3u8, 0..3u64).prop_map(|(c, q)| Step::Quota(c, q)),
        1 => (1..9u64).prop_map(Step::Producers),
    ];
    prop::collection::vec(step, 0..40)
}

fn plan(catalog: &Catalog, step: &Step) -> Result<Plan, CatalogError> {
    match step {
        Step::Create(t, n) => catalog.plan_create(&create(&format!("t{t}"), *n, &[]), 3),
        Step::Alter(t, n, ms) => {
            let ms = if *ms == 0 { String::new() } else { ms.to_string() };
            catalog.plan_alter(&alter(&format!("t{t}"), *n, &[("retention.ms", &ms)]), 3)
        }
        Step::Delete(t) => catalog.plan_delete(&delete(&format!("t{t}"))),
        Step::Quota(c, q) => catalog.plan_quota(&AlterQuota {
            client_id: format!("c{c}"),
            produce_bytes_per_s: *q,
            ..AlterQuota::default()
        }),
        Step::Producers(n) => Ok(catalog.plan_producers(*n).1),
    }
}

#[test]
fn move_in_a_large_topic_writes_one_group_and_survives_compaction() -> Result<(), CatalogError> {
    let mut catalog = cluster(4);
    catalog.version = ClusterVersion::GROUP_RECORDS;
    let (start, mut written) = (catalog.clone(), Vec::new());
    let mut commit = |catalog: &mut Catalog, plan: Plan| {
        apply(catalog, &plan);
        written.extend(plan.records.iter().cloned());
        let last = BTreeMap::from_iter(written.iter().enumerate().map(|(at, it)| (&it.key, at)));
        let kept = written
            .iter()
            .enumerate()
            .filter(|(at, it)| last[&it.key] == *at && it.value.is_some());
        let mut replayed = start.clone();
        apply(&mut replayed, &Plan { records: kept.map(|it| it.1.clone()).collect(), topic: None });
        assert_eq!(replayed, *catalog);
        Vec::from_iter(plan.records.iter().map(|it| String::from_utf8_lossy(&it.key).into_owned()))
    };
    let plan = catalog.plan_create(&create("t", 40, &[]), 1)?;
    let Topic { topic_id, partitions, .. } = plan.topic.clone().expect("a topic");
    commit(&mut catalog, plan);
    let group = format!("group/{}", partitions[7].group.0);
    for nodes in [vec![4, 1], vec![2, 3]] {
        let step = ShardStep::Reassign(7, nodes.clone());
        let plan = catalog.plan_shards(&ShardChange { topic_id, step }, 1)?;
        assert_eq!(commit(&mut catalog, plan), [&group, "ids"]);
        let plan =
            catalog.plan_alter(&alter("t", 0, &[("retention.ms", &nodes[0].to_string())]), 1)?;
        commit(&mut catalog, plan);
        assert_eq!(wanted(&catalog, "t")[7], nodes);
    }
    let plan = catalog.plan_delete(&delete("t"))?;
    commit(&mut catalog, plan);
    let plan = Plan { records: catalog.stale_group_records(), topic: None };
    assert_eq!(commit(&mut catalog, plan), [group]);
    assert!(catalog.recorded_groups.is_empty());
    Ok(())
}

fn replay<'a>(records: impl Iterator<Item = &'a Record>) -> Catalog {
    let mut catalog = Catalog::new();
    for r in records {
        catalog.apply(&r.key, r.value.as_deref()).expect("planned record applies");
    }
    catalog.check();
    catalog
}

proptest! {
    /// Replay yields the same catalog with and without compaction, and the effects keep the log
    /// directories consistent with it.
    #[test]
    fn replay_equals_state(steps in steps()) {
        let mut catalog = Catalog::new();
        let mut written = Vec::new();
        let mut groups = std::collections::BTreeMap::new();
        for step in &steps {
            let Ok(plan) = plan(&catalog, step) else { continue };
            for effect in apply(&mut catalog, &plan) {
                match effect {
                    Effect::Create(log_dir, group, settings) => {
                        groups.insert((log_dir, group), settings);
                    }
                    Effect::Alter(log_dir, group, settings) => {
                        prop_assert!(
                            groups.insert((log_dir, group), settings).is_some(),
                            "altered before it was made"
                        );
                    }
                    Effect::Drop(log_dir, group) => {
                        prop_assert!(groups.remove(&(log_dir, group)).is_some());
                    }
                    Effect::Quota(..) | Effect::Nodes | Effect::Regions | Effect::Backup => {}
                }
            }
            written.extend(plan.records);
        }
        prop_assert_eq!(&replay(written.iter()), &catalog);

        let last: BTreeMap<&[u8], usize> =
            written.iter().enumerate().map(|(i, r)| (&r.key[..], i)).collect();
        let compacted =
            written.iter().enumerate().filter(|(i, r)| last[&r.key[..]] == *i && r.value.is_some());
        prop_assert_eq!(&replay(compacted.map(|(_, r)| r)), &catalog);

        for log_dir in (0..3).map(LogDirId) {
            let there: Vec<GroupId> =
                groups.keys().filter(|(h, _)| *h == log_dir).map(|(_, g)| *g).collect();
            for effect in catalog.reconcile(FOUNDER, log_dir, &there) {
                match effect {
                    Effect::Alter(log_dir, group, settings) => {
                        prop_assert_eq!(&groups[&(log_dir, group)], &settings)
                    }
                    Effect::Create(_, group, _) => prop_assert_eq!(group, META_GROUP),
                    other => prop_assert!(false, "unexpected effect: {:?}", other),
                }
            }
        }
    }
}

#[test]
fn no_topic_takes_the_name_of_the_history_of_load() {
    let request = CreateTopic { name: LOAD_HISTORY.into(), ..CreateTopic::default() };
    assert!(matches!(Catalog::new().plan_create(&request, 1), Err(CatalogError::BadName { .. })));
}
