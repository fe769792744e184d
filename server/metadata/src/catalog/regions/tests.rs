use super::*;
use crate::catalog::{CatalogError, Plan};
use millpond_wire::messages::{AlterTopic, CreateTopic, DeleteTopic};

const G: u64 = GAP_OFFSETS_MIN;

fn region(cluster: u64) -> Region {
    let addresses = vec![([127, 0, 0, 1], 7400).into()];
    Region { name: format!("r{cluster}"), cluster, addresses, is_lost: false }
}

fn edit(map: &RegionMap, edit: Edit) -> RegionMap {
    map.edited(&[edit]).expect("it is allowed").expect("it changes the map")
}

fn commit(catalog: &mut Catalog, plan: &Plan) {
    for record in &plan.records {
        catalog.apply(&record.key, record.value.as_deref()).expect("the record is valid");
    }
    catalog.check();
}

fn with_topic() -> Catalog {
    let (mut catalog, name) = (Catalog::new(), "t".to_owned());
    let plan = catalog.plan_create(&CreateTopic { name, partitions: 2, ..<_>::default() }, 1);
    commit(&mut catalog, &plan.expect("the name is free"));
    catalog
}

/// Returns three regions, of the clusters 1 to 3, that replicate the first one's topic `t`.
fn three(mode: Mode) -> RegionMap {
    let map = edit(&RegionMap::founded(9, region(1)), Edit::Add(region(2)));
    let stream = Stream::new(7, 0, with_topic().topic("t").expect("it exists"), mode, Vec::new());
    edit(&edit(&map, Edit::Replicate("t".into(), stream.into())), Edit::Add(region(3)))
}

fn learn(catalog: &mut Catalog, cluster: u64, map: &RegionMap) {
    let plan = catalog.plan_vote(cluster, &Vote { base: map.clone(), step: Step::Learn });
    commit(catalog, &plan);
}

#[test]
fn acceptor_keeps_its_promise_until_the_version_is_decided() {
    let (base, ballot) = (three(Mode::Home), |round| Ballot { round, random: 0 });
    let next = edit(&base, Edit::Move(7, 1));
    let vote = |state: &Regions, step| state.after(2, &Vote { base: base.clone(), step });
    let promised = vote(&Regions::default(), Step::Prepare(ballot(2)));
    assert_eq!((promised.me(), promised.promised), (Some(1), ballot(2)));
    assert_eq!(vote(&promised, Step::Accept(ballot(1), next.clone())), promised);
    let accepted = vote(&promised, Step::Accept(ballot(2), next.clone()));
    assert_eq!(vote(&accepted, Step::Prepare(ballot(3))).accepted, Some((ballot(2), next.clone())));
    let decided = accepted.after(2, &Vote { base: next, step: Step::Learn });
    assert_eq!(decided.accepted, None);
    assert_eq!(vote(&decided, Step::Prepare(ballot(9))), decided);
}

#[test]
fn region_ignores_the_map_of_other_regions() {
    let learned = |state: &Regions, base| state.after(2, &Vote { base, step: Step::Learn });
    let member = learned(&Regions::default(), three(Mode::Home));
    assert_eq!(
        learned(&member, RegionMap { version: 99, ..RegionMap::founded(8, region(2)) }),
        member
    );
    assert_eq!(learned(&Regions::default(), RegionMap::founded(8, region(1))), Regions::default());
}

#[test]
fn lost_home_moves_only_once_the_topic_is_seeded() {
    let lost = edit(&three(Mode::Home), Edit::SetLost(0, true));
    assert_eq!(lost.streams["t"].home, 0);
    let stream = &edit(&lost, Edit::Seeded(7, 3)).streams["t"];
    assert_eq!((stream.home, stream.epoch, stream.moving_from), (1, 2, Some(0)));
}

#[test]
fn skipped_offsets_stay_skipped() {
    let mut map = three(Mode::Home);
    let mut gaps_after = |to, end| {
        let moving = edit(&map, Edit::Move(7, to));
        let epoch = moving.streams["t"].epoch;
        map = edit(&moving, Edit::Open { stream: 7, epoch, cuts: vec![(0, end)] });
        Vec::from_iter(map.streams["t"].gaps[&0].iter().map(|gap| (gap.start, gap.end)))
    };
    assert_eq!(gaps_after(1, 900), [(900, 2 * G)]);
    assert_eq!(gaps_after(2, 950), [(900, 3 * G)]);
    assert_eq!(gaps_after(0, 3 * G + 5), [(900, 3 * G), (3 * G + 5, 5 * G)]);
    assert_eq!(gaps_after(1, 890), [(890, 6 * G)]);
}

#[test]
fn only_a_settled_region_becomes_the_home_of_a_collection() {
    let mut map = edit(&three(Mode::Home), Edit::Seeded(7, 3));
    let (namespace, options, shard_key) = ("a.t".into(), Vec::new(), Vec::new());
    let collection = CollectionDefinition { namespace, uuid: [0; 16], options, shard_key };
    map.streams.get_mut("t").expect("it is replicated").definition.collection = Some(collection);
    map = edit(&map, Edit::SetLost(0, true));
    map = edit(&map, Edit::Open { stream: 7, epoch: 2, cuts: vec![(0, 5)] });
    map = edit(&map, Edit::SetLost(0, false));
    assert!(map.edited(&[Edit::Move(7, 0)]).is_err());
    let home_after = |map: &RegionMap, change| edit(map, change).streams["t"].home;
    assert_eq!(home_after(&map, Edit::SetLost(1, true)), 1);
    assert_eq!(home_after(&map, Edit::Remove(1)), 0, "a removal leaves no choice");
    assert_eq!(home_after(&edit(&map, Edit::Settled(7, 2, 2)), Edit::SetLost(1, true)), 2);
}

#[test]
fn key_keeps_its_column_in_every_lane() {
    let stream = &three(Mode::Active).streams["t"];
    assert_eq!(stream.partitions(), 6);
    assert_eq!([0, 1, 2, 5].map(|partition| stream.fold(partition, 1)), [2, 3, 2, 3]);
    assert_eq!([1, 2, 5].map(|partition| stream.writer_of(partition)), [0, 1, 2].map(Some));
}

#[test]
fn copy_is_created_once_and_never_replaces_a_local_topic() {
    let (map, mut empty, mut occupied) = (three(Mode::Active), Catalog::new(), with_topic());
    learn(&mut empty, 2, &map);
    assert!(empty.lacks_copy("t") && !empty.lacks_copy("other"));
    let plan = empty.plan_copy("t", 0, 1).expect("the name is free");
    commit(&mut empty, &plan);
    let copy = empty.topic("t").expect("it was created");
    assert_eq!((copy.partitions.len(), empty.stream_of(copy).map(|it| it.id)), (6, Some(7)));
    assert!(!empty.plan_copy("t", 0, 1).expect("it is the copy").changes());

    learn(&mut occupied, 2, &map);
    assert!(matches!(occupied.plan_copy("t", 0, 1), Err(CatalogError::TopicExists { .. })));
}

#[test]
fn replicated_topic_is_not_deleted_or_grown() {
    let (mut catalog, name) = (with_topic(), || "t".to_owned());
    learn(&mut catalog, 1, &three(Mode::Home));
    let deleted = catalog.plan_delete(&DeleteTopic { name: name(), ..<_>::default() });
    let grown =
        catalog.plan_alter(&AlterTopic { name: name(), partitions: 3, ..<_>::default() }, 1);
    for plan in [deleted, grown] {
        let checked = catalog.check_replicated(&plan.expect("a local topic allows it"));
        assert!(matches!(checked, Err(CatalogError::Replicated { .. })));
    }
}
