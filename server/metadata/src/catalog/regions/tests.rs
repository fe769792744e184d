use super::*;
use crate::catalog::{CatalogError, Plan};
use millpond_wire::messages::{AlterTopic, CreateTopic, DeleteTopic};

const G: u64 = GAP_OFFSETS_MIN;

fn region(cluster: u64) -> Region {
    let addresses = vec!["localhost:7400".into()];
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
    let next = edit(&base, Edit::SetLost(2, true));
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

/// Returns the map after the regions 1 and 2 have copied the history of a stream.
fn seeded(map: &RegionMap, id: u64) -> RegionMap {
    let stages = [Lack::Copying, Lack::Joining];
    let edits = [1, 2].map(|region| stages.map(|stage| Edit::Copied(id, region, stage)));
    map.edited(edits.as_flattened()).expect("it is allowed").expect("it changes the map")
}

/// Returns the map after the heir of `former` has opened its streams, with partitions that end
/// here.
fn closed(map: &RegionMap, former: RegionId, end: u64) -> RegionMap {
    let opening = |it: &Stream| (it.id, Opening { epoch: it.epoch, starts: vec![end; 2] });
    let streams = map.topics().map(|(_, it)| opening(it)).collect();
    let epoch = map.streams[&journal_name(former)].epoch;
    edit(map, Edit::Close(epoch, Takeover { former, applied: 5, streams }))
}

fn homes(map: &RegionMap) -> Vec<(RegionId, Option<RegionId>)> {
    map.topics().map(|(_, it)| (it.home, it.moving_from)).collect()
}

#[test]
fn lost_home_moves_only_once_the_topic_is_seeded() {
    let lost = edit(&three(Mode::Home), Edit::SetLost(0, true));
    assert_eq!(homes(&lost), [(0, None)]);
    assert_eq!(homes(&seeded(&lost, 7)), [(1, Some(0))]);
}

#[test]
fn group_fails_over_whole_or_not_at_all() {
    let rule = Rule { mode: Mode::Home, policy: Vec::new(), home: 0 };
    let map = edit(&seeded(&three(Mode::Home), 7), Edit::AddRule("t*".into(), rule));
    let second = Stream { id: 8, follows: Some("t*".into()), ..map.streams["t"].clone() };
    let lost =
        edit(&edit(&map, Edit::Replicate("t2".into(), second.into())), Edit::SetLost(0, true));
    assert_eq!(homes(&lost), [(0, None); 2], "no region has the history of the second");
    let opened = closed(&seeded(&lost, 8), 0, 9);
    assert_eq!((homes(&opened), opened.rules["t*"].home), (vec![(1, None); 2], 1));
}

#[test]
fn home_that_returns_before_its_heir_opens_loses_nothing() {
    let lost = edit(&seeded(&three(Mode::Home), 7), Edit::SetLost(0, true));
    let back = edit(&lost, Edit::SetLost(0, false));
    assert_eq!((homes(&back), back.tenure(0), back.must_revert(0)), (vec![(0, None)], 0, false));
    let late = Edit::Close(
        lost.streams[&journal_name(0)].epoch,
        Takeover { former: 0, applied: 5, streams: Vec::new() },
    );
    assert_eq!(back.edited(&[late]), Ok(None));
}

#[test]
fn skipped_offsets_stay_skipped() {
    let mut map = seeded(&three(Mode::Home), 7);
    let mut gaps_after = |end| {
        let former = map.streams["t"].home;
        map = closed(&edit(&map, Edit::Resign(former)), former, end);
        map = edit(&map, Edit::Reverted(former, map.tenure(former)));
        Vec::from_iter(map.streams["t"].gaps[&0].iter().map(|gap| (gap.start, gap.end)))
    };
    assert_eq!(gaps_after(900), [(900, 2 * G)]);
    assert_eq!(gaps_after(950), [(900, 3 * G)]);
    assert_eq!(gaps_after(3 * G + 5), [(900, 3 * G), (3 * G + 5, 5 * G)]);
    assert_eq!(gaps_after(890), [(890, 6 * G)]);
    assert_eq!(gaps_after(6 * G + 1).len(), 2);
    assert_eq!(decode(&encode(&map)), Ok(map.clone()));

    let (mut catalog, archived) =
        (with_topic(), edit(&map, Edit::ArchiveGaps(7, map.streams["t"].epoch)));
    [&map, &archived].into_iter().for_each(|map| learn(&mut catalog, 1, map));
    assert_eq!(archived.streams["t"].gaps[&0].len(), 1);
    assert_eq!(
        catalog.gaps_of(catalog.topic("t").expect("it exists"), 0),
        map.streams["t"].gaps[&0]
    );
}

#[test]
fn former_home_becomes_a_home_only_after_it_has_reverted() {
    let lost = edit(&seeded(&three(Mode::Home), 7), Edit::SetLost(0, true));
    let back = edit(&closed(&lost, 0, 9), Edit::SetLost(0, false));
    assert!(back.edited(&[Edit::Move("t".into(), 0)]).is_err());
    assert_eq!(homes(&edit(&back, Edit::SetLost(1, true))), [(2, Some(1))]);
    let reverted = edit(&back, Edit::Reverted(0, 1));
    assert_eq!(homes(&edit(&reverted, Edit::Move("t".into(), 0))), [(0, Some(1))]);
}

#[test]
fn star_stands_for_any_characters() {
    let fits = |pattern| ["bank.a", "bank.", "bank", "a.bank.a"].map(|name| matches(pattern, name));
    assert_eq!(fits("bank.*"), [true, true, false, false]);
    assert_eq!(fits("*a*a"), [true, false, false, true]);
    assert_eq!(fits("bank"), [false, false, true, false]);
    assert!(!matches("ab*ba", "aba"));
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
