//! Hostile input ends with an error, within bounded work, memory and stack.

use millpond_bson::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Document, doc};

use crate::*;

fn matches(spec: &Document, document: &Document) -> Result<bool, Code> {
    let context = Context::default();
    let filter = Filter::parse(spec, &context);
    filter.and_then(|filter| filter.matches(document, &context)).map_err(|error| error.code)
}

fn update(spec: &Document, document: &Document) -> Result<Updated, Code> {
    let context = Context::default();
    let update = Update::parse(spec.into(), &[], &context);
    let updated = update.and_then(|update| update.apply(document, &Filter::default(), &context));
    updated.map(|updated| updated.expect("a change")).map_err(|error| error.code)
}

#[test]
fn large_in_takes_logarithmic_work() -> Result<()> {
    let context = Context::default();
    let filter = Filter::parse(&doc! {"a": {"$in": Vec::from_iter(0..100_000)}}, &context)?;
    let before = context.work_done();
    assert!(filter.matches(&doc! {"a": 99_999}, &context)?);
    assert!(context.work_done() - before < 25);
    Ok(())
}

#[test]
fn large_all_takes_one_pass() {
    let spec = doc! {"a.b": {"$all": Vec::from_iter(0..20_000)}};
    let with = |last: i32| doc! {"a": [{"b": Vec::from_iter(1..20_000)}, {"b": last}]};
    assert_eq!(matches(&spec, &with(0)), Ok(true));
    assert_eq!(matches(&spec, &with(1)), Ok(false));
}

#[test]
fn catastrophic_patterns_end() {
    let document = doc! {"a": "x".repeat(64)};
    assert_eq!(matches(&doc! {"a": {"$regex": "(x+x+)+y"}}, &document), Ok(false));
    assert_eq!(matches(&doc! {"a": {"$regex": r"(x|xx)+\1[^x]"}}, &document), Err(Code(51156)));
}

#[test]
fn patterns_that_are_costly_to_compile_are_refused() {
    for pattern in [r"[a\S]".repeat(3000), "(a)".repeat(5000)] {
        let spec = doc! {"a": {"$regex": pattern, "$options": "i"}};
        assert_eq!(matches(&spec, &doc! {}), Err(Code::OPERATION_FAILED));
    }
}

#[test]
fn many_conditions_on_a_large_document_exhaust_the_budget() {
    let spec = doc! {"$or": vec![doc! {"a": {"$regex": "yyyyyyyy"}}; 100]};
    assert_eq!(matches(&spec, &doc! {"a": "x".repeat(1 << 20)}), Err(Code::OPERATION_FAILED));
}

#[test]
fn deepest_filters_fit_the_stack() {
    let nest = |name, core| (3..DEPTH_MAX).fold(core, |inner, _| doc! {name: inner});
    let arrays = (2..DEPTH_MAX).fold(doc! {"a": 1}, |inner, _| doc! {"a": [inner.get("a")]});
    assert_eq!(matches(&doc! {"a": nest("$elemMatch", doc! {"$size": 1})}, &arrays), Ok(true));
    assert_eq!(matches(&doc! {"$jsonSchema": nest("not", doc! {})}, &arrays), Ok(false));
}

#[test]
fn update_cannot_exceed_the_stored_depth() {
    let set = |depth| update(&doc! {"$set": {(vec!["a"; depth].join(".")): 1}}, &doc! {"_id": 0});
    assert!(set(STORED_DEPTH_MAX).is_ok());
    for depth in [STORED_DEPTH_MAX + 1, DEPTH_MAX, 100_000] {
        assert_eq!(set(depth), Err(Code::OVERFLOW));
    }
}

#[test]
fn large_update_is_described_without_storing_its_values_twice() {
    let (large, items) = ("x".repeat(20_000), Vec::from_iter(0..5_000));
    let old = doc! {"_id": 0, "a": [{"b": 1}, {"b": 2}], "gone": 1, "list": [-1]};
    let set = doc! {"a.1.b": &large, "c.d": &large, "small": 1};
    let change = doc! {"$set": &set, "$unset": {"gone": 1}, "$push": {"list": {"$each": items}}};
    let updated = update(&change, &old).expect("valid");
    let stored = updated.description.expect("it is no replacement");
    assert!(!stored.as_bytes().windows(4).any(|bytes| bytes == b"xxxx"));
    let described = crate::complete_description(&stored, &updated.document);
    let fields = described.get("updatedFields").and_then(|it| it.as_document()).expect("fields");
    assert_eq!(fields.iter().count(), 5_003);
    assert_eq!(fields.get("a.1.b"), set.get("a.1.b"));
    assert_eq!(fields.get("list.5000").and_then(|it| it.as_i32()), Some(4_999));
    assert_eq!(described.get("removedFields"), stored.get("removedFields"));
}

#[test]
fn update_cannot_exceed_the_stored_size() {
    let small = doc! {"_id": 0, "a": ""};
    let set = |bytes| update(&doc! {"$set": {"a": "x".repeat(bytes - small.byte_len())}}, &small);
    let largest = set(DOCUMENT_BYTES_MAX).expect("it fits");
    assert!(largest.description.is_some_and(|it| it.byte_len() < 100));
    assert_eq!(set(DOCUMENT_BYTES_MAX + 1).err(), Some(Code::BSON_OBJECT_TOO_LARGE));
}

#[test]
fn value_copied_into_every_item_stops_early() -> Result<()> {
    let (large, context) = ("x".repeat(1 << 20), Context::default());
    let document = doc! {"_id": 0, "a": vec![0; 10_000]};
    let updated = update(&doc! {"$set": {"a.$[]": large}}, &document);
    assert_eq!(updated.err(), Some(Code::EXCEEDED_MEMORY_LIMIT));
    let projection = Projection::add_fields((&doc! {"a.b": large}).into(), &context)?;
    let error = projection.apply(&document, &context).err();
    assert_eq!(error.map(|error| error.code), Some(Code::BSON_OBJECT_TOO_LARGE));
    Ok(())
}
