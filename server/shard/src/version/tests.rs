use super::*;
use crate::{CommitTime, Wire, proto};
use millpond_bson::{Document, Value, doc};

mod convergence;

fn stamp(region: u8, time: u64) -> Stamp {
    Stamp { epoch: 1, time: CommitTime(time), region }
}

fn policy(spec: Document) -> Policy {
    Policy::parse(&spec).expect("a valid policy")
}

fn fields() -> Policy {
    policy(doc! { "policy": "fields", "counters": ["n", "stats.views"], "sets": ["tags"] })
}

fn write(
    policy: &Policy,
    before: Option<&Versioned>,
    after: impl Into<Option<Document>>,
    stamp: Stamp,
) -> Versioned {
    let document = after.into();
    Versioned { version: policy.written(before, document.as_ref(), stamp), document }
}

/// Merges two concurrent states in both directions.
fn combine(policy: &Policy, a: &Versioned, b: &Versioned) -> (Versioned, Option<Conflict>) {
    let merge = policy.merge(Some(a), b);
    assert_eq!(merge, policy.merge(Some(b), a));
    let Merge::Combine { result, conflict } = merge else { panic!("not concurrent: {merge:?}") };
    assert!(result.version.covers(&a.version) && result.version.covers(&b.version));
    (result, conflict)
}

/// Merges two concurrent writes over `base`. The second one is later.
fn diverge(
    policy: &Policy,
    base: impl Into<Option<Document>>,
    older: impl Into<Option<Document>>,
    newer: impl Into<Option<Document>>,
) -> (Option<Document>, Option<Vec<String>>) {
    let version = Version::implicit(0, CommitTime(1));
    let base = base.into().map(|base| Versioned { version, document: Some(base) });
    let older = write(policy, base.as_ref(), older, stamp(0, 10));
    let newer = write(policy, base.as_ref(), newer, stamp(1, 20));
    let (result, conflict) = combine(policy, &older, &newer);
    (result.document, conflict.map(|conflict| conflict.fields))
}

#[test]
fn write_with_a_slow_clock_replaces_what_it_saw() {
    let lww = Policy::default();
    let first = write(&lww, None, doc! { "_id": 1 }, stamp(0, 100));
    let second = write(&lww, Some(&first), None, stamp(1, 5));
    assert_eq!(second.version.stamp, stamp(1, 101));
    assert_eq!(lww.merge(Some(&first), &second), Merge::Adopt);
    assert_eq!(lww.merge(Some(&second), &first), Merge::Keep);
    assert_eq!(lww.merge(Some(&second), &second), Merge::Keep);
    let version = Version::overriding(Some(&first.version), &second.version, stamp(0, 7));
    assert!(version.covers(&second.version) && version.stamp == stamp(0, 102));
}

#[test]
fn lww_reports_different_concurrent_writes() {
    let (lww, a, b) = (Policy::default(), doc! { "_id": 1, "a": 1 }, doc! { "_id": 1, "b": 1 });
    assert_eq!(diverge(&lww, None, a.clone(), b.clone()), (Some(b.clone()), Some(vec![])));
    assert_eq!(diverge(&lww, a.clone(), b, None), (None, Some(vec![])));
    assert_eq!(diverge(&lww, None, a.clone(), a.clone()), (Some(a), None));
}

#[test]
fn different_fields_merge_without_a_conflict() {
    let base = doc! { "_id": 1, "a": { "x": 1, "y": 1 }, "gone": 1, "m": { "p": 1 } };
    let older = doc! { "_id": 1, "a": { "x": 2, "y": 1 }, "m": { "p": 1, "q": 1 }, "b": [1] };
    let newer = doc! { "_id": 1, "a": { "x": 1, "y": 3 }, "gone": 1 };
    let merged = doc! { "_id": 1, "a": { "x": 2, "y": 3 }, "m": { "q": 1 }, "b": [1] };
    assert_eq!(diverge(&fields(), base, older, newer), (Some(merged), None));
}

#[test]
fn same_field_keeps_the_later_value_and_is_reported() {
    let older = doc! { "_id": 1, "a": { "x": [1] }, "b": { "c": 1 }, "n": 1, "z": 1 };
    let newer = doc! { "_id": 1, "a": { "x": [2] }, "b": 5, "n": "text", "z": 1 };
    let paths = ["a.x", "b", "n"].map(String::from).to_vec();
    assert_eq!(diverge(&fields(), None, older, newer.clone()), (Some(newer), Some(paths)));
}

#[test]
fn documents_below_the_fourth_level_are_atoms() {
    let nested = |leaf: Document| doc! { "_id": 1, "a": { "b": { "c": { "d": leaf } } } };
    let (older, newer) = (nested(doc! { "x": 1 }), nested(doc! { "y": 1 }));
    let expected = (Some(newer.clone()), Some(vec!["a.b.c.d".into()]));
    assert_eq!(diverge(&fields(), None, older, newer), expected);
}

#[test]
fn counters_add_up() {
    let sum = |base: Option<Value>, older: Value, newer: Value| {
        let counter = |n: Value| doc! { "_id": 1, "stats": { "views": n } };
        let merged = diverge(&fields(), base.map(counter), counter(older), counter(newer));
        assert_eq!(merged.1, None);
        merged.0?.get("stats")?.as_document()?.get("views").map(|value| value.to_value())
    };
    assert_eq!(sum(None, 1.into(), 1.into()), Some(2.into()));
    assert_eq!(sum(Some(10.into()), 11.into(), 7.into()), Some(8.into()));
    assert_eq!(sum(None, i32::MAX.into(), 1.into()), Some((1i64 << 31).into()));
    assert_eq!(sum(None, i64::MAX.into(), 1.into()), Some(2f64.powi(63).into()));
    assert_eq!(sum(Some(1.into()), 1.5.into(), 2i64.into()), Some(2.5.into()));
}

#[test]
fn sets_keep_additions_and_observed_removals() {
    let tags = |tags: &[&str]| doc! { "_id": 1, "tags": tags };
    let merged = diverge(&fields(), tags(&["a", "b"]), tags(&["b", "c"]), tags(&["a", "b", "d"]));
    assert_eq!(merged, (Some(tags(&["b", "d", "c"])), None));
    let merged = diverge(&fields(), tags(&["a"]), tags(&["a", "b"]), doc! { "_id": 1 });
    assert_eq!(merged, (Some(tags(&["b"])), None));
}

#[test]
fn delete_loses_only_against_an_update_that_it_has_not_seen() {
    let policy = fields();
    let base = write(&policy, None, doc! { "_id": 1, "a": 1 }, stamp(0, 1));
    let update = write(&policy, Some(&base), doc! { "_id": 1, "a": 2 }, stamp(0, 10));
    let delete = write(&policy, Some(&base), None, stamp(1, 20));
    let (result, conflict) = combine(&policy, &update, &delete);
    assert_eq!(result.document, update.document);
    assert_eq!(conflict.map(|it| (it.winner, it.loser)), Some((update.clone(), delete)));
    let (result, conflict) =
        combine(&policy, &result, &write(&policy, Some(&update), None, stamp(0, 11)));
    assert_eq!((result.document, conflict), (None, None));
}

#[test]
fn oversized_merge_falls_back_to_lww() {
    let text = "x".repeat(9 << 20);
    let (older, newer) = (doc! { "_id": 1, "a": &text }, doc! { "_id": 1, "b": &text });
    assert!(diverge(&fields(), None, older, newer.clone()) == (Some(newer), Some(vec![])));
}

#[test]
fn rule_computes_the_result_or_falls_back_to_lww() {
    let (older, newer) = (doc! { "_id": 1, "n": 9 }, doc! { "_id": 1, "n": 3 });
    let result = |rule: Value| {
        let policy = policy(doc! { "policy": "rule", "rule": rule });
        let (document, conflict) = diverge(&policy, None, older.clone(), newer.clone());
        assert_eq!(conflict, Some(vec![]));
        document
    };
    let largest = doc! { "n": { "$max": ["$$older.n", "$$newer.n"] }, "_id": 7 };
    assert_eq!(result(largest.into()), Some(older.clone()));
    assert_eq!(result(Value::Null), None);
    assert_eq!(result("$$older.n".into()), Some(newer.clone()));
    assert_eq!(result(doc! { "n": { "$toUpper": "$$older" } }.into()), Some(newer.clone()));
}

#[test]
fn invalid_policies_are_rejected() {
    fn is_shareable<T: Send + Sync>(_: T) {}
    is_shareable(policy(doc! {}));
    for spec in [
        doc! { "policy": "first" },
        doc! { "policy": 1 },
        doc! { "counters": ["a"] },
        doc! { "policy": "fields", "sets": "a" },
        doc! { "policy": "fields", "sets": ["a"], "counters": ["a.b"] },
        doc! { "policy": "fields", "counters": ["_id.n"] },
        doc! { "policy": "fields", "counters": ["a.b.c.d.e"] },
        doc! { "policy": "fields", "counters": ["a..b"] },
        doc! { "policy": "rule" },
        doc! { "policy": "rule", "rule": { "a": [{ "$rand": {} }] } },
        doc! { "policy": "rule", "rule": { "a": "$$NOW" } },
        doc! { "policy": "rule", "rule": "$a" },
        doc! { "policy": "rule", "rule": "$$other" },
    ] {
        assert!(Policy::parse(&spec).is_err(), "{spec}");
    }
}

#[test]
fn damaged_states_are_rejected_or_merge_without_a_panic() {
    let policy = fields();
    let document = |n: i32| doc! { "_id": 1, "n": n, "tags": [0, n], "a": { "b": n, "c": 1 } };
    let base = write(&policy, None, document(1), stamp(0, 1));
    let local = write(&policy, Some(&base), document(2), stamp(0, 2));
    let bytes = proto::encode(&write(&policy, Some(&base), document(3), stamp(1, 2)));
    for (position, byte) in (0..bytes.len()).flat_map(|at| [0, 1, 2, 3, 4, 255].map(|b| (at, b))) {
        let mut damaged = bytes.to_vec();
        damaged[position] = byte;
        if let Ok(remote) = proto::decode::<Versioned>(&damaged.into()) {
            assert_eq!(remote.version.encode().len(), remote.version.bytes_max());
            let _ = policy.merge(Some(&local), &remote);
            let written = write(&policy, Some(&remote), document(4), stamp(2, 3));
            assert_eq!(proto::decode(&proto::encode(&written)), Ok(written));
        }
    }
}

#[test]
fn deeply_nested_marks_are_rejected() {
    let mut bytes = Version::implicit(0, CommitTime(1)).encode().to_vec();
    bytes.pop();
    bytes.push(1);
    (0..50_000).for_each(|_| ((2u8, stamp(0, 1)), 1u32).put(&mut bytes));
    assert!(Version::decode(bytes.into()).is_err());
}
