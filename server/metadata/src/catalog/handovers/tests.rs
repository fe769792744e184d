use super::*;
use crate::catalog::{Collection, CollectionChange, Effect, Namespace};

struct Fixture {
    catalog: Catalog,
    next_id: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut this = Self { catalog: Catalog::new(), next_id: 1 };
        this.catalog.version = ClusterVersion::HANDOVERS;
        let name = Namespace::parse("shop.orders").expect("it is valid");
        let create = CollectionChange::Create(Collection::new(name, [1; 16], Bytes::new(), None));
        this.apply(&this.catalog.plan_collection(&create, 0, 2).expect("it is valid"));
        this
    }

    fn apply(&mut self, plan: &Plan) -> Vec<Effect> {
        let records = plan.records.iter();
        let applied = records.map(|it| self.catalog.apply(&it.key, it.value.as_deref()));
        let effects = applied.flat_map(|it| it.expect("it was planned")).collect();
        self.catalog.check();
        assert_eq!(plan.topic.as_ref(), Some(self.topic()), "the record has the whole topic");
        effects
    }

    fn topic(&self) -> &Topic {
        self.catalog.topic("shop.orders").expect("it exists")
    }

    fn map(&self) -> Arc<ShardMap> {
        Arc::clone(&self.topic().collection.as_ref().expect("it is a collection").shards)
    }

    fn step(&mut self, step: ShardStep) -> Result<Vec<Effect>, CatalogError> {
        let change = ShardChange { topic_id: self.topic().topic_id, step };
        Ok(self.apply(&self.catalog.plan_shards(&change, 2)?))
    }

    fn plan(&mut self, sources: &[u32], borders: &[u8]) -> Result<u64, CatalogError> {
        let at = |key: &u8| NewShard { start: vec![*key].into(), ..NewShard::default() };
        let targets = [NewShard::default()].into_iter().chain(borders.iter().map(at)).collect();
        self.next_id += 1;
        let plan = HandoverPlan { key: None, id: self.next_id, sources: sources.to_vec(), targets };
        self.step(ShardStep::Plan(plan)).map(|_| self.next_id)
    }

    fn commit(&mut self, id: u64, generation: u64, time: u64) {
        let ends = (0..self.map().next_number()).map(|number| (number, 7)).collect();
        self.step(ShardStep::Commit { id, generation, time, ends }).expect("it is valid");
    }

    fn hand_over(&mut self, sources: &[u32], borders: &[u8], time: u64) {
        let id = self.plan(sources, borders).expect("it is valid");
        self.commit(id, self.topic().generation(), time);
    }
}

fn numbers(map: &ShardMap) -> Vec<u32> {
    map.serving().map(|shard| shard.number).collect()
}

#[test]
fn each_time_has_its_shards_until_they_are_retired() {
    let mut it = Fixture::new();
    it.hand_over(&[0], &[50], 100);
    it.hand_over(&[1], &[20], 200);
    it.hand_over(&[4, 2], &[], 300);
    let at = |it: &Fixture, time| it.map().at(time).as_deref().map(numbers);
    let expected = [(99, vec![0]), (100, vec![1, 2]), (299, vec![3, 4, 2]), (300, vec![3, 5])];
    expected.into_iter().for_each(|(time, shards)| assert_eq!(at(&it, time), Some(shards)));
    assert_eq!(it.topic().public_partitions().len(), 1);

    let (retired, kept) = (it.topic().shard(1).cloned(), it.topic().shard(5).cloned());
    let effects = it.step(ShardStep::Retire(250)).expect("it is valid");
    assert_eq!(effects, Vec::from_iter(retired.map(|it| Effect::Drop(it.log_dir, it.group))));
    assert_eq!((at(&it, 199), at(&it, 200)), (None, Some(vec![3, 4, 2])));
    assert_eq!(it.topic().shard(5).cloned(), kept);
    assert!(it.map().get(0).is_some_and(|first| it.map().is_retired(first)));
}

#[test]
fn commit_has_no_effect_once_the_sources_were_reopened() {
    let mut it = Fixture::new();
    let (id, generation) = (it.plan(&[0], &[50]).expect("it is valid"), it.topic().generation());
    let reopen = CollectionChange::Reopen { topic_id: it.topic().topic_id, generation };
    it.apply(&it.catalog.plan_collection(&reopen, 0, 2).expect("it is valid"));
    it.commit(id, generation, 100);
    assert_eq!(numbers(&it.map()), [0]);

    let failure = HandoverFailure { why: "too late".into(), is_transient: true };
    let effects = it.step(ShardStep::Abort { id, failure }).expect("it is valid");
    assert!(matches!(effects[..], [Effect::Drop(..), Effect::Drop(..)]), "{effects:?}");
    it.hand_over(&[0], &[50], 100);
    assert_eq!(numbers(&it.map()), [3, 4]);
}

#[test]
fn invalid_plans_are_refused() {
    let mut it = Fixture::new();
    it.hand_over(&[0], &[20, 50], 100);
    let invalid: [(&[u32], &[u8]); 6] =
        [(&[], &[]), (&[0], &[]), (&[1, 3], &[]), (&[2, 1], &[]), (&[2], &[20]), (&[2], &[60])];
    for (sources, borders) in invalid {
        assert!(it.plan(sources, borders).is_err(), "{sources:?} at {borders:?}");
    }
    it.plan(&[1], &[10]).expect("it is valid");
    assert!(it.plan(&[3], &[60]).is_err(), "one handover at a time");
}
