//! Compares the orders that were read with those that were written.

use super::{COLLECTION, NAMESPACE, script};
use crate::units::show_count;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The orders up to this `_id` are printed.
const SHOWN: i64 = 3;
/// Maximum number of differences that are described.
const LISTED_MAX: usize = 10;

/// A record of the collection's topic.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Change {
    pub(super) offset: u64,
    pub(super) id: i64,
    /// The document after the change; `None` after a delete.
    pub(super) document: Option<Value>,
}

/// All that is known about one `_id`.
#[derive(Default)]
struct Order {
    acknowledged: Vec<Option<Value>>,
    in_topic: Vec<Option<Value>>,
    found: Vec<Value>,
}

impl Order {
    fn find_has_last_of(&self, versions: &[Option<Value>]) -> bool {
        self.found.iter().eq(versions.last().into_iter().flatten())
    }

    /// Returns the result of each of [`CHECKS`].
    fn check(&self) -> [bool; 3] {
        [
            self.find_has_last_of(&self.acknowledged),
            self.in_topic == self.acknowledged,
            self.find_has_last_of(&self.in_topic),
        ]
    }

    fn describe(&self, id: i64) -> String {
        let (written, topic, found) =
            (json!(self.acknowledged), json!(self.in_topic), json!(self.found));
        format!("order {id}: written {written}, in the topic {topic}, found {found}")
    }
}

const CHECKS: [&str; 3] = [
    "find returns each order as its acknowledged writes left it",
    "the topic has each acknowledged write exactly once, in order",
    "applying the topic from offset 0 gives the same orders as find",
];

/// The result of the demo's documents.
#[derive(Debug, Serialize)]
pub(in crate::demo) struct Report {
    orders: i32,
    writes: usize,
    /// Writes that needed more than one attempt.
    retried: u64,
    /// Orders that fail any check.
    pub(in crate::demo) differences: u64,
    #[serde(skip)]
    pub(in crate::demo) listed: Vec<String>,
    #[serde(skip)]
    passed: [bool; 3],
    first_found: Vec<Value>,
    first_changes: Vec<Change>,
}

impl Report {
    /// Checks the results of `find` and the records of the topic against the orders 1 to `orders`.
    pub(super) fn new(orders: i32, retried: u64, found: &[Value], changes: &[Change]) -> Self {
        let id_of = |document: &Value| document["_id"].as_i64().unwrap_or_default();
        let mut all = BTreeMap::<i64, Order>::new();
        for id in 1..=orders {
            all.entry(id.into()).or_default().acknowledged = script::versions(id).into();
        }
        for change in changes {
            all.entry(change.id).or_default().in_topic.push(change.document.clone());
        }
        for document in found {
            all.entry(id_of(document)).or_default().found.push(document.clone());
        }
        let wrong: Vec<_> =
            all.iter().filter(|(_, order)| order.check().contains(&false)).collect();
        Self {
            orders,
            writes: all.values().map(|order| order.acknowledged.len()).sum(),
            retried,
            differences: wrong.len() as u64,
            listed: wrong.iter().take(LISTED_MAX).map(|(id, order)| order.describe(**id)).collect(),
            passed: std::array::from_fn(|n| wrong.iter().all(|(_, order)| order.check()[n])),
            first_found: found.iter().filter(|order| id_of(order) <= SHOWN).cloned().collect(),
            first_changes: changes.iter().filter(|change| change.id <= SHOWN).cloned().collect(),
        }
    }

    /// Returns the report for a reader who does not know Millpond yet.
    pub(in crate::demo) fn text(&self) -> String {
        let mut out = format!(
            "Documents\n  \
             At the same time, a MongoDB client placed {} orders, changed them, and paid or \
             deleted them.\n  \
             It sent {} of its {} writes again because of the crash.\n\n  \
             The first orders as a MongoDB client sees them, with db.{COLLECTION}.find():\n",
            show_count(self.orders.into()),
            self.retried,
            show_count(self.writes as f64),
        );
        for order in &self.first_found {
            out += &format!("    {order}\n");
        }
        out += &format!(
            "\n  Every collection is also a topic. A Kafka consumer of {NAMESPACE} sees each \
             change:\n    offset  key  value\n"
        );
        for Change { offset, id, document } in &self.first_changes {
            let value = document.as_ref().map_or("(none: deleted)".into(), Value::to_string);
            out += &format!("    {offset:6}  {id:3}  {value}\n");
        }
        out += "\n  Checked for all orders:\n";
        for (check, passed) in CHECKS.iter().zip(self.passed) {
            out += &format!("    {}: {check}\n", if passed { "ok" } else { "FAILED" });
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed_after(damage: fn(&mut Vec<Value>, &mut Vec<Change>)) -> [bool; 3] {
        let (mut found, mut changes) = (Vec::new(), Vec::new());
        for id in 1..=3 {
            let versions = script::versions(id);
            found.extend(versions[2].clone());
            changes.extend(versions.map(|document| Change { offset: 0, id: id.into(), document }));
        }
        damage(&mut found, &mut changes);
        let report = Report::new(3, 0, &found, &changes);
        assert_eq!(report.differences > 0, report.passed.contains(&false));
        report.passed
    }

    #[test]
    fn lost_repeated_and_unexpected_writes_are_detected() {
        assert_eq!(passed_after(|_, _| ()), [true; 3]);
        let only_find = [false, true, false];
        assert_eq!(passed_after(|found, _| found.truncate(1)), only_find);
        assert_eq!(passed_after(|found, _| found[0]["quantity"] = 3.into()), only_find);
        assert_eq!(passed_after(|found, _| found.push(found[0].clone())), only_find);
        assert_eq!(passed_after(|found, _| found.push(json!({"_id": 9}))), only_find);
        assert_eq!(passed_after(|_, topic| topic.insert(0, topic[0].clone())), [true, false, true]);
        let no_deletes = passed_after(|_, topic| topic.retain(|change| change.document.is_some()));
        assert_eq!(no_deletes, [true, false, false]);
    }
}
