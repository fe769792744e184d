//! The `_id` ranges of filters.

use millpond_bson::{Document, Value, doc, key, value};
use proptest::{collection::vec, prelude::*, sample::select};

use crate::{Collator, Context, Filter, KeyRange};

fn ids() -> Vec<Value> {
    let mut ids = vec![Value::MinKey, Value::Null, f64::NAN.into(), Value::MaxKey];
    ids.extend([value!(1), value!(1.0), value!(1.5), value!({"x": "a"}), value!({"x": "A"})]);
    ids.extend(["", "a", "A", "ab", "abc", "b"].map(Value::from));
    ids
}

fn filters() -> impl Strategy<Value = Document> {
    let operators = select(&["$eq", "$ne", "$lt", "$lte", "$gt", "$gte"][..]);
    let patterns = select(&["^a", "^ab", "^ab?", "^ab|b", "b"][..]);
    let condition = prop_oneof![
        (operators, select(ids())).prop_map(|(operator, id)| doc! {operator: id}),
        vec(select(ids()), 0..4).prop_map(|ids| doc! {"$in": ids}),
        patterns.prop_map(|pattern| doc! {"$regex": pattern}),
    ];
    condition.prop_map(|condition| doc! {"_id": condition}).prop_recursive(3, 12, 3, |inner| {
        (select(&["$and", "$or", "$nor"][..]), vec(inner, 1..4))
            .prop_map(|(operator, branches)| doc! {operator: branches})
    })
}

proptest! {
    #[test]
    fn ranges_are_disjoint_and_hold_every_match(spec in filters(), is_collated: bool) {
        let collator = Collator::parse(&doc! {"locale": "en", "strength": 1})?;
        let context = Context::default().with_collator(collator.filter(|_| is_collated));
        let filter = Filter::parse(&spec, &context)?;
        let ranges = filter.id_ranges(&context)?;
        let point = if let [range] = &ranges[..] { range.as_point() } else { None };
        prop_assert_eq!(filter.id_key(), point.map(<[u8]>::to_vec));
        prop_assert!(ranges.iter().flat_map(|range| [&range.start, &range.end]).is_sorted());
        for id in ids() {
            let matches = filter.matches(&doc! {"_id": id}, &context)?;
            let is_scanned = ranges.iter().any(|range| range.contains(&key::encode(&id)));
            prop_assert!(matches == is_scanned || is_scanned && !filter.is_id_lookup(), "{}", id);
        }
    }
}

#[test]
fn ranges_are_narrow() {
    let context = Context::default();
    let ranges = |spec| {
        Filter::parse(&spec, &context).and_then(|it| it.id_ranges(&context)).expect("a filter")
    };
    let points = [2, 3].map(|id| KeyRange::point(key::encode(id)));
    assert_eq!(ranges(doc! {"a": 1, "_id": {"$in": [3, 1, "x", 2], "$gt": 1}}), points);
    assert_eq!(ranges(doc! {"_id": {"$gt": 1, "$lte": 1}}), []);
    let prefix = KeyRange { start: key::encode("ab"), end: key::encode("ac") };
    assert_eq!(ranges(doc! {"_id": {"$regex": "^ab"}}), [prefix]);
}
