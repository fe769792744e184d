//! Checks plans against the filter itself, on random documents, indexes and queries.

use std::{collections::BTreeMap, sync::Arc};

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
        match self.below(15) {
            0 => doc! {(self.pick(&["$in", "$nin"])): [self.value(1), self.value(0)]},
            1 => doc! {"$exists": self.below(3) > 0},
            2 => doc! {"$regex": self.pick(&["^a", "b"])},
            3 => doc! {"$elemMatch": self.operator()},
            4 => doc! {"$elemMatch": {(self.pick(&["x", "y", "0"])): self.operator()}},
            5 => doc! {"$not": self.operator()},
            6 => doc! {"$gte": self.value(0), "$lte": self.value(0)},
            7 => doc! {"$elemMatch": {"x": self.operator(), "y": self.operator()}},
            8 => doc! {"$type": self.pick(&["string", "number", "null", "object", "bool"])},
            9 => doc! {"$in": [self.value(0), self.value(0), self.value(0)]},
            _ => doc! {(comparison): self.value(1)},
        }
    }

    fn filter(&self, depth: usize) -> Document {
        let branches = || vec![self.filter(depth - 1), self.filter(depth - 1)];
        let compare = || {
            let operator = self.pick(&["$eq", "$lt", "$lte", "$gt", "$gte"]);
            doc! {(operator): [format!("${}", self.pick(&PATHS)), {"$literal": self.value(1)}]}
        };
        match self.below(8) {
            6 => {
                doc! {"$expr": {(self.pick(&["$and", "$or"])): Vec::from_iter((0..=self.below(2)).map(|_| compare()))}}
            }
            0 if depth > 0 => doc! {"$or": branches()},
            1 | 2 if depth > 0 => doc! {"$and": branches()},
            _ => doc! {(self.pick(&PATHS)): self.operator()},
        }
    }

    fn pattern(&self, orders: &[Value]) -> Document {
        let (first, mut pattern) = (self.below(PATHS.len()), DocumentBuilder::new());
        let paths = PATHS.iter().cycle().skip(first).take(1 + self.below(3));
        pattern.extend(paths.map(|path| (path, self.pick(orders))));
        pattern.finish()
    }

    /// Returns a sort that begins with any field of an index, and may end with `_id`.
    fn sort(&self, index: &Index) -> Document {
        let names = index.pattern().iter().filter_map(|(name, _)| name.as_str());
        let names =
            names.skip(self.below(3)).take(1 + self.below(2)).filter(|it| !it.contains('$'));
        let mut names = Vec::from_iter(names);
        if names.is_empty() || self.below(4) == 0 {
            names.push(if index.wildcard.is_some() && names.is_empty() { "a.x" } else { "_id" });
        }
        let mut sort = DocumentBuilder::new();
        sort.extend(names.into_iter().map(|name| (name, self.pick(&[1, -1]))));
        sort.finish()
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

    /// Returns the documents that a leg finds, each with its key, and adds the keys that it examines.
    fn read_leg(
        &self,
        leg: &Leg,
        direction: Direction,
        is_match: &dyn Fn(usize) -> bool,
        keys: &mut usize,
    ) -> Vec<(Vec<u8>, usize)> {
        let (mut ranges, mut found, mut all) =
            (leg.ranges.clone(), Vec::new(), self.entries.clone());
        if direction == Direction::Descending {
            all.reverse();
        }
        for (key, number) in all {
            if !ranges.iter().any(|range| range.contains(&key)) {
                continue;
            }
            *keys += 1;
            let mut boundary = leg.seeks.after_mismatch(&key, direction);
            if boundary.is_none() {
                boundary = leg.seeks.after_match(&key, direction).filter(|_| is_match(number));
                found.push((key, number));
            }
            boundary.iter().for_each(|it| ranges.retain_mut(|range| range.skip_to(it, direction)));
        }
        found
    }

    /// Returns the documents with their places, and the number of keys examined.
    fn read(
        &self,
        access: &Access,
        is_match: &dyn Fn(usize) -> bool,
    ) -> (Vec<(Vec<u8>, usize)>, usize) {
        let (mut all, mut keys) = (Vec::new(), 0);
        for (number, leg) in access.legs.iter().enumerate() {
            let place = |(key, document): (Vec<u8>, usize)| match &access.merge[..] {
                [] => (key, document),
                fields => {
                    let place = Leg::place_in_merge(&key, (number as u8, leg.prefix_bytes), fields);
                    (place.expect("the key has these fields"), document)
                }
            };
            all.extend(
                self.read_leg(leg, access.direction, is_match, &mut keys).into_iter().map(place),
            );
        }
        if !access.merge.is_empty() {
            all.sort();
            if access.direction == Direction::Descending {
                all.reverse();
            }
        }
        (all, keys)
    }

    fn plans(&self, query: Query<'_>) -> Vec<Access> {
        let mut all = query.candidates(std::slice::from_ref(&self.available)).expect("no hints");
        all.retain(|access| access.legs.iter().all(|leg| leg.index.is_some()));
        all
    }

    /// Checks what a plan promises.
    fn check(&self, query: Query<'_>, access: &Access, random: &Random, case: &str) {
        let Query { filter, sort, context, .. } = query;
        let is_match =
            |at: usize| filter.matches(&self.documents[at], context).expect("it is evaluated");
        let (read, _) = self.read(access, &is_match);
        let mut firsts = Vec::new();
        for (_, at) in &read {
            assert!(
                !firsts.contains(at) || access.repeats,
                "{case} repeats {}",
                self.documents[*at]
            );
            firsts.extend((!firsts.contains(at)).then_some(*at));
        }
        firsts.retain(|at| is_match(*at));
        let key_of = |sort: &Sort, at: usize| sort.key(&self.documents[at], context).ok();
        let keys = firsts.iter().map(|at| sort.and_then(|sort| key_of(sort, *at)));
        assert!(!access.is_sorted || keys.flatten().is_sorted(), "{case} is not sorted");

        let skips = access.legs.iter().any(|leg| leg.seeks.distinct_fields > 0);
        let by_value =
            query.distinct.map(|path| Sort::parse(&doc! {(path.to_string()): 1}).expect("a sort"));
        for at in (0..self.documents.len()).filter(|at| is_match(*at)) {
            let stands_for = |other: &usize| {
                let is_alike =
                    by_value.as_ref().is_some_and(|it| key_of(it, at) == key_of(it, *other));
                *other == at
                    || skips
                        && is_alike
                        && sort.is_none_or(|it| key_of(it, *other) <= key_of(it, at))
            };
            assert!(firsts.iter().any(stands_for), "{case} misses {}", self.documents[at]);
        }
        if !read.is_empty() && !skips && (access.legs.len() == 1 || !access.merge.is_empty()) {
            let (mut rest, last) = (access.clone(), random.below(read.len()));
            rest.skip_through(&read[last].0).expect("it is a place");
            assert_eq!(self.read(&rest, &is_match).0, read[last + 1..], "{case} resumes wrongly");
        }
    }
}

#[test]
fn every_plan_reads_all_matches_and_keeps_its_promises() {
    let mut counts = BTreeMap::<_, usize>::new();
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
            let sort = Sort::parse(&random.sort(&shard.available.index)).expect("a sort");
            let (hints, distinct) = (Hints::default(), Path::parse(random.pick(&PATHS)).ok());
            let query =
                Query::new(&filter, Some(&sort).filter(|_| random.below(4) > 0), &hints, &context);
            let query = Query { distinct: distinct.as_ref(), ..query };
            for access in shard.plans(query) {
                shard.check(
                    query,
                    &access,
                    &random,
                    &format!("{spec} for {text} by {:?}", query.sort),
                );
                let seeks = || access.legs.iter().map(|leg| &leg.seeks);
                for (kind, holds) in [
                    ("all", true),
                    ("sorted", access.is_sorted),
                    (
                        "sorted by an array",
                        access.is_sorted && access.repeats && access.merge.is_empty(),
                    ),
                    ("merged", access.legs.len() > 1 && access.is_sorted),
                    ("united", access.legs.len() > 1 && !access.is_sorted),
                    ("seeking", seeks().any(|it| it.fields.len() > it.distinct_fields as usize)),
                    ("distinct", seeks().any(|it| it.distinct_fields > 0)),
                ] {
                    *counts.entry(kind).or_default() += usize::from(holds);
                }
            }
        }
    }
    assert!(counts["all"] > 4000 && counts.values().all(|count| *count > 20), "{counts:?}");
}

#[test]
fn wildcard_field_has_the_order_of_a_path_only_after_equalities() {
    let index =
        Index::parse(&doc! {"key": {"c": 1, "o.$**": 1}, "name": "n"}, None).expect("an index");
    let shard = Shard::new(index, [doc! {"_id": 1, "c": 1, "o": {"a": 1, "x": 2}}].into_iter());
    let (context, hints) = (Context::default(), Hints::default());
    let sort = Sort::parse(&doc! {"c": 1, "o.x": 1}).expect("a sort");
    for (operator, is_sorted) in [("$eq", true), ("$gte", false)] {
        let filter = Filter::parse(&doc! {"c": {(operator): 1}, "o.x": {"$gte": 0}}, &context)
            .expect("a filter");
        assert_eq!(
            shard.plans(Query::new(&filter, Some(&sort), &hints, &context))[0].is_sorted,
            is_sorted
        );
    }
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
        (doc! {"b": 1}, doc! {"$expr": {"$or": [{"$gte": ["$b", 98]}, {"$eq": [7, "$b"]}]}}, 3),
        (doc! {"b": 1}, doc! {"b": {"$type": "string"}}, 0),
        (doc! {"a": 1, "b": -1}, doc! {"a": {"$gte": 8}, "b": 58}, 5),
        (doc! {"d.k": 1, "d.v": 1}, doc! {"d": {"$elemMatch": {"k": 0, "v": 7}}}, 1),
    ];
    for (pattern, text, expected) in cases {
        let index = Index::parse(&doc! {"key": pattern, "name": "n"}, None).expect("an index");
        let documents = (0..100).map(|n: i32| doc! {"_id": n, "a": n % 10, "b": n, "c": [n, -n], "d": [{"k": 0, "v": n}, {"k": 1, "v": 7}]});
        let (shard, context) = (Shard::new(index, documents), Context::default());
        let (filter, hints) = (Filter::parse(&text, &context).expect("a filter"), Hints::default());
        let plans = shard.plans(Query::new(&filter, None, &hints, &context));
        assert_eq!(shard.read(&plans[0], &|_| true).1, expected, "{text}");
    }
}
