use super::*;
use crate::{
    catalog::{DEPARTURES_MAX, DocumentFormat, Effect, Holder, Partition, names},
    keyed::Record,
};
use bytes::Bytes;
use millpond_wire::messages::{AlterTopic, CreateTopic, Setting};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// A catalog and the records that it has applied.
#[derive(Default)]
struct Logged {
    catalog: Catalog,
    records: Vec<Record>,
}

impl Logged {
    fn apply(&mut self, records: Vec<Record>) -> Vec<Effect> {
        let apply = |r: &Record| self.catalog.apply(&r.key, r.value.as_deref()).expect("valid");
        let effects = records.iter().flat_map(apply).collect();
        self.catalog.check();
        self.records.extend(records);
        effects
    }

    fn change(&mut self, change: &CollectionChange) -> Result<Vec<Effect>, CatalogError> {
        Ok(self.apply(self.catalog.plan_collection(change, 0, 2)?.records))
    }

    fn create(&mut self, name: &str) -> Result<Topic, CatalogError> {
        let uuid = (self.records.len() as u128).to_be_bytes();
        let options = Bytes::from_static(&[5, 0, 0, 0, 0]);
        self.change(&CollectionChange::Create(Collection::new(ns(name), uuid, options, None)))?;
        Ok(self.catalog.collection(&ns(name)).expect("created").clone())
    }
}

fn ns(name: &str) -> Namespace {
    Namespace::parse(name).expect("a valid namespace")
}

fn closed(topic: &Topic) -> Closed {
    Closed { topic_id: topic.topic_id, generation: topic.generation(), closure: Closure::Complete }
}

fn rename(source: &Topic, to: &str, replaced: Option<&Topic>) -> CollectionChange {
    let (attempt, replaced) = (source.topic_id, replaced.map(closed));
    CollectionChange::Rename(Rename {
        source: closed(source),
        to: ns(to),
        replaced,
        attempt,
        time: 7,
    })
}

fn drop_at(topic: &Topic, time: u64) -> CollectionChange {
    CollectionChange::Drop { all: vec![closed(topic)], time, ends_database: false }
}

#[test]
fn options_change_only_from_the_expected_ones() {
    let mut logged = Logged::default();
    let topic = logged.create("shop.orders").expect("created");
    let first = topic.collection.expect("a collection").options.clone();
    for options in ["second", "lost"] {
        let (topic_id, expected) = (topic.topic_id, first.clone());
        let alter = super::Alter { topic_id, expected, options: options.into() };
        assert_eq!(logged.change(&CollectionChange::Alter(alter)), Ok(Vec::new()));
    }
    let now = logged.catalog.topic_by_id(topic.topic_id).and_then(|it| it.collection.clone());
    assert_eq!(now.expect("it keeps its id").options, "second");
}

#[test]
fn usual_names_are_not_escaped() {
    assert_eq!(ns("my-shop.order_items.v2").topic(), "my-shop.order_items.v2");
    assert_eq!(ns("shop.my orders").topic(), "shop.my--20orders");
    for bad in ["shop", "shop.", ".a", "a..b", "a b.c", "a.$b", "a.b\0"] {
        assert!(Namespace::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn different_namespaces_have_different_topics() {
    let mut all = vec!["d.".to_owned()];
    let mut topics = BTreeSet::new();
    for _ in 0..6 {
        all = all
            .iter()
            .flat_map(|name| "- 20D".chars().map(move |c| format!("{name}{c}")))
            .collect();
        all.iter().for_each(|name| assert!(topics.insert(ns(name).topic().into_owned()), "{name}"));
    }
}

#[test]
fn longest_names_are_listed_in_their_own_database() {
    let mut logged = Logged::default();
    let databases = ["a", "b"].map(|last| "é".repeat(31) + last);
    for database in &databases {
        for last in ["x", "y"] {
            let topic = logged.create(&format!("{database}.{}{last}", "ü".repeat(95)));
            names::check(&topic.expect("255 bytes are allowed").name).expect("a topic's name");
        }
    }
    assert_eq!(logged.catalog.collections_of(&databases[0], None).count(), 2);
    assert!(logged.catalog.databases().eq([(&*databases[0], 2), (&*databases[1], 2)]));
}

#[test]
fn plain_topic_is_never_replaced() {
    let mut logged = Logged::default();
    let plain = CreateTopic { name: "shop.orders".into(), ..CreateTopic::default() };
    logged.apply(logged.catalog.plan_create(&plain, 1).expect("valid").records);
    let taken = Some(CatalogError::NotACollection { name: plain.name });
    assert_eq!(logged.create("shop.orders").err(), taken);
    let other = logged.create("shop.other").expect("valid");
    assert_eq!(logged.change(&rename(&other, "shop.orders", None)).err(), taken);
}

#[test]
fn create_and_rename_replace_a_provisional_topic() {
    let mut logged = Logged::default();
    let groups = ["a.x", "a.y"].map(|name| {
        let auto = CreateTopic { name: name.into(), provisional: true, ..CreateTopic::default() };
        logged.apply(logged.catalog.plan_create(&auto, 1).expect("valid").records);
        logged.catalog.topic(name).expect("created").partitions[0].group
    });
    let source = logged.create("a.x").expect("the name is free");
    assert!(logged.catalog.partition_of(groups[0]).is_none());
    let effects = logged.change(&rename(&source, "a.y", None)).expect("the name is free");
    assert!(matches!(effects[..], [Effect::Drop(_, group)] if group == groups[1]));
}

#[test]
fn rename_keeps_the_groups_of_both_collections_until_the_purge() {
    let mut logged = Logged::default();
    let [source, target] = ["a.x", "b.y"].map(|name| logged.create(name).expect("valid"));
    let before = logged.catalog.clone();
    logged.change(&rename(&source, "b.y", None)).expect("it is planned again");
    assert_eq!(logged.catalog, before, "a collection that is not closed is not replaced");

    let change = rename(&source, "b.y", Some(&target));
    assert_eq!(logged.change(&change), Ok(Vec::new()));
    let renamed = logged.catalog.collection(&ns("b.y")).expect("renamed");
    assert_eq!(renamed.partitions, source.partitions);
    assert!(logged.catalog.databases().eq([(DROPPED, 1), ("b", 1)]));

    let new = logged.create("a.x").expect("the name is free");
    let before = logged.catalog.clone();
    logged.change(&change).expect("a retry succeeds");
    logged.change(&drop_at(&source, 8)).expect("nothing to drop");
    logged.change(&CollectionChange::Purge(vec![new.topic_id])).expect("it is not dropped");
    assert_eq!(logged.catalog, before, "late requests do not touch the new collection");

    let Partition { group, log_dir, .. } = target.partitions[0];
    let hidden = logged.catalog.partition_of(group).expect("it is kept").0.topic_id;
    let purged = logged.change(&CollectionChange::Purge(vec![hidden]));
    assert_eq!(purged, Ok(vec![Effect::Drop(log_dir, group)]));
}

#[test]
fn reopened_collection_keeps_its_name_against_a_late_command() {
    let mut logged = Logged::default();
    let topic = logged.create("a.x").expect("valid");
    let (topic_id, generation) = (topic.topic_id, topic.generation());
    logged.change(&CollectionChange::Reopen { topic_id, generation }).expect("valid");
    let before = logged.catalog.clone();
    for late in [drop_at(&topic, 7), rename(&topic, "a.y", None)] {
        logged.change(&late).expect("it is planned again");
    }
    assert_eq!(logged.catalog, before);
    assert!(before.topic_by_id(topic_id).is_some_and(|it| it.generation() > generation));
}

#[test]
fn history_names_the_holder_of_a_name_until_it_is_forgotten() {
    let mut logged = Logged::default();
    let [first, other] = ["a.x", "a.y"].map(|name| logged.create(name).expect("valid"));
    logged.change(&drop_at(&first, 4)).expect("valid");
    logged.change(&rename(&other, "a.x", None)).expect("valid");
    let (catalog, name) = (&mut logged.catalog, ns("a.x"));
    let dropped = catalog.partition_of(first.partitions[0].group).expect("it is kept").0;
    assert_eq!(
        [4, 5, 7, 8].map(|time| catalog.holder_at(&name, time, u64::MAX)),
        [Holder::Former(dropped), Holder::Vacant, Holder::Vacant, Holder::Present]
    );
    let mut topic = catalog.collection(&name).expect("renamed").clone();
    for round in 0..DEPARTURES_MAX - 1 {
        let change = rename(&topic, ["b.x", "b.y"][round % 2], None);
        let plan = catalog.plan_collection(&change, 0, 1).expect("valid");
        plan.records.iter().for_each(|it| drop(catalog.apply(&it.key, it.value.as_deref())));
        topic = plan.topic.expect("renamed");
    }
    assert_eq!(catalog.departures_after(0).count(), DEPARTURES_MAX);
    assert_eq!(
        [4, 5].map(|at| catalog.holder_at(&name, at, u64::MAX)),
        [Holder::Unknown, Holder::Vacant]
    );
}

#[test]
fn only_safe_settings_of_a_collection_can_be_altered() {
    let mut logged = Logged::default();
    logged.create("a.x").expect("valid");
    assert!(logged.records[0].value.as_ref().is_some_and(|json| json.starts_with(b"{\"v\":2,")));
    let alter = |partitions, name: &str, value: &str| {
        let settings = vec![Setting { name: name.into(), value: value.into(), is_default: false }];
        let request = AlterTopic { name: "a.x".into(), partitions, settings, ..Default::default() };
        logged.catalog.plan_alter(&request, 1)
    };
    assert!(alter(0, "cleanup.policy", "delete").is_err());
    assert!(alter(2, "documents.format", "bson").is_err());
    assert!(TopicSettings::new([("documents.format", "bson")]).is_err());
    logged.apply(alter(0, "documents.format", "bson").expect("valid").records);
    let settings = &logged.catalog.topic("a.x").expect("it exists").settings;
    assert_eq!(settings.documents.map(|d| d.format), Some(DocumentFormat::Bson));
    assert!(settings.compact && !settings.delete);
    assert_eq!(settings.message_bytes_max, 17 << 20);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn compacted_log_gives_the_same_collections(
        steps in prop::collection::vec((0..3, 0..3, any::<bool>()), 1..20),
        compacted in 0..120_usize,
    ) {
        let mut logged = Logged::default();
        for (from, to, drops) in steps {
            let (topic, to) = (logged.create(&format!("d.{from}")).expect("valid"), format!("d.{to}"));
            let change = match drops {
                true => drop_at(&topic, 7),
                false => rename(&topic, &to, logged.catalog.topic(&to)),
            };
            logged.change(&change).expect("valid");
        }
        let all = &logged.records;
        let is_kept = |n: &usize| *n >= compacted || all[n + 1..].iter().all(|r| r.key != all[*n].key);
        let mut replayed = Logged::default();
        replayed.apply((0..all.len()).filter(is_kept).map(|n| all[n].clone()).collect());
        prop_assert_eq!(replayed.catalog, logged.catalog);
    }
}
