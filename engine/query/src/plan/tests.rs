//! Checks plans against the filter itself, on random documents, indexes and queries.

use std::sync::Arc;

use millpond_bson::{Array, Document, DocumentBuilder, Value, doc, key};

use super::*;
use crate::index::{ArrayFields, Index, IndexId};

const PATHS: [&str; 6] = ["a", "b", "a.x", "a.y", "a.0", "b.x"];

/// A source of random parts of documents and queries.
struct Random(Context);

impl Random {
    fn below(&self, count: usize) -> usize {
        self.0.random() as usize % count
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn value(&self, depth: usize) -> Value {
        match self.below(if depth == 0 { 7 } else { 10 }) {
            0..=2 => (self.below(4) as i32 - 1).into(),
            3 => self.pick(&[0.5, 1.0, 255.5, f64::NAN]).into(),
            4 | 5 => self.pick(&["", "a", "A", "ab", "b"]).into(),
            6 => self.pick(&[Value::Null, true.into(), false.into(), Value::MinKey]),
            7 => self.fields(&["x", "y"], depth - 1).finish().into(),
            _ => (0..self.below(3)).map(|_| self.value(depth - 1)).collect::<Array>().into(),
        }
    }

    fn fields(&self, names: &[&str], depth: usize) -> DocumentBuilder {
        let mut fields = DocumentBuilder::new();
        fields.extend(names.iter().filter(|_| self.below(4) > 0).map(|n| (n, self.value(depth))));
        fields
    }

    fn operator(&self) -> Document {
        let comparison = self.pick(&["$eq", "$eq", "$ne", "$lt", "$lte", "$gt", "$gte"]);
        match self.below(12) {
            0 => doc! {(self.pick(&["$in", "$nin"])): [self.value(1), self.value(0)]},
            1 => doc! {"$exists": self.below(3) > 0},
            2 => doc! {"$regex": self.pick(&["^a", "b"])},
            3 => doc! {"$elemMatch": self.operator()},
            4 => doc! {"$elemMatch": {(self.pick(&["x", "y", "0"])): self.operator()}},
            5 => doc! {"$not": self.operator()},
            6 => doc! {"$gte": self.value(0), "$lte": self.value(0)},
            _ => doc! {(comparison): self.value(1)},
        }
    }

    fn filter(&self, depth: usize) -> Document {
        let branches = || vec![self.filter(depth - 1), self.filter(depth - 1)];
        match self.below(6) {
            0 if depth > 0 => doc! {"$or": branches()},
            1 | 2 if depth > 0 => doc! {"$and": branches()},
            _ => doc! {(self.pick(&PATHS)): self.operator()},
        }
    }

    fn pattern(&self, orders: &[Value]) -> Document {
        let (first, mut pattern) = (self.below(PATHS.len()), DocumentBuilder::new());
        let paths = PATHS.iter().cycle().skip(first).take(1 + self.below(2));
        pattern.extend(paths.map(|path| (path, self.pick(orders))));
        pattern.finish()
    }

    fn collation(&self) -> Option<Document> {
        (self.below(4) == 0).then(|| doc! {"locale": "en", "strength": 2})
    }

    fn index(&self) -> Option<Index> {
        let pattern = match self.below(8) {
            0 => self.pick(&[doc! {"$**": 1}, doc! {"a.$**": -1}, doc! {"b": 1, "a.$**": 1}]),
            1 => self.pattern(&[1.into(), "hashed".into()]),
            _ => self.pattern(&[1.into(), (-1).into()]),
        };
        let mut spec = DocumentBuilder::new();
        spec.append("key", pattern).append("name", "index").append("sparse", self.below(5) == 0);
        spec.append_some("partialFilterExpression", (self.below(4) == 0).then(|| self.filter(1)));
        Index::parse(&spec.finish(), self.collation().as_ref()).ok()
    }
}

/// Documents with one index, as a shard stores them.
struct Shard {
    documents: Vec<Document>,
    available: Available,
    /// The keys of the index with their documents, in order.
    entries: Vec<(Vec<u8>, usize)>,
}

impl Shard {
    /// Leaves out the documents that the index refuses.
    fn new(index: Index, all: impl Iterator<Item = Document>) -> Self {
        let (mut documents, mut entries, mut arrays) = (Vec::new(), Vec::new(), 0);
        for document in all {
            let Ok(found) = index.entries(&document, &index.context()) else { continue };
            let id = key::encode(document.get("_id").expect("it has one"));
            entries.extend(found.keys.iter().map(|key| ([key, &id[..]].concat(), documents.len())));
            arrays |= found.arrays.0;
            documents.push(document);
        }
        entries.sort();
        let (id, arrays) = (IndexId(1), ArrayFields(arrays));
        Self { documents, entries, available: Available { id, index: Arc::new(index), arrays } }
    }

    fn read(&self, access: &Access) -> Vec<usize> {
        let [Leg { index: Some(_), ranges }] = &access.legs[..] else { return Vec::new() };
        let within = self.entries.iter().filter(|(key, _)| ranges.iter().any(|r| r.contains(key)));
        let mut found: Vec<usize> = within.map(|(_, number)| *number).collect();
        if access.direction == Direction::Descending {
            found.reverse();
        }
        found
    }

    fn plans(&self, filter: &Filter, sort: Option<&Sort>, context: &Context) -> Vec<Access> {
        let query = Query { filter, sort, hints: &Hints::default(), outputs: None, context };
        let mut all = query.candidates(std::slice::from_ref(&self.available)).expect("no hints");
        all.retain(|access| access.id_ranges().is_none());
        all
    }
}

#[test]
fn every_plan_reads_all_matches_and_keeps_its_promises() {
    let (mut plans, mut sorted) = (0, 0);
    for seed in 0..1000 {
        let random = Random(Context::new(0, Default::default(), seed));
        let Some(index) = random.index() else { continue };
        let (spec, depth) = (index.spec().clone(), random.pick(&[0, 0, 1, 2, 3]));
        let document = |id| doc! {"_id": id};
        let documents = (0..40).map(|id: i32| {
            let mut fields = random.fields(&["a", "b"], depth);
            fields.append_all(&document(id));
            fields.finish()
        });
        let shard = Shard::new(index, documents);
        for _ in 0..40 {
            let collator = random.collation().and_then(|c| crate::Collator::parse(&c).ok()?);
            let (text, context) = (random.filter(2), Context::default().with_collator(collator));
            let Ok(filter) = Filter::parse(&text, &context) else { continue };
            let sort = Sort::parse(&random.pattern(&[1.into(), (-1).into()])).expect("a sort");
            for access in shard.plans(&filter, Some(&sort), &context) {
                let read = shard.read(&access);
                for (number, document) in shard.documents.iter().enumerate() {
                    let times = read.iter().filter(|found| **found == number).count();
                    let is_match = filter.matches(document, &context).expect("it is evaluated");
                    assert!(times > 0 || !is_match, "{spec} misses {document} for {text}");
                    assert!(times < 2 || access.repeats, "{spec} repeats {document} for {text}");
                }
                let keys = read.iter().map(|at| sort.key(&shard.documents[*at], &context).ok());
                assert!(!access.is_sorted || keys.is_sorted(), "{spec} for {text} by {sort:?}");
                (plans, sorted) = (plans + 1, sorted + usize::from(access.is_sorted));
            }
        }
    }
    assert!(plans > 4000 && sorted > 500, "{plans} plans, {sorted} sorted");
}

#[test]
fn plans_read_only_the_keys_of_their_matches() {
    let cases = [
        (doc! {"a": 1, "b": -1}, doc! {"a": 3, "b": {"$gt": 20, "$lte": 53}}, 4),
        (doc! {"a": -1, "b": 1}, doc! {"a": {"$in": [1, 2]}, "b": {"$lt": 12}}, 3),
        (doc! {"b": "hashed"}, doc! {"b": 7.0}, 1),
        (doc! {"c": 1}, doc! {"c": {"$elemMatch": {"$gt": 5, "$lt": 8}}}, 2),
        (doc! {"$**": 1}, doc! {"b": {"$gte": 98}}, 2),
        (doc! {"b": 1}, doc! {"$or": [{"b": {"$lt": 2}}, {"b": 50}]}, 3),
    ];
    for (pattern, text, expected) in cases {
        let index = Index::parse(&doc! {"key": pattern, "name": "n"}, None).expect("an index");
        let documents = (0..100).map(|n: i32| doc! {"_id": n, "a": n % 10, "b": n, "c": [n, -n]});
        let (shard, context) = (Shard::new(index, documents), Context::default());
        let plans = shard.plans(&Filter::parse(&text, &context).expect("a filter"), None, &context);
        assert_eq!(shard.read(&plans[0]).len(), expected, "{text}");
    }
}
