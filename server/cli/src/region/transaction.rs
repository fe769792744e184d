//! Applies a transaction that a failover has left behind, as one transaction.
//!
//! The new home may have changed its documents since. So each is merged field by field, from its
//! versions before and after the transaction and the current one (a three-way merge).

use super::request::{self, Report};
use crate::fail::{Fail, Result};
use clap::Args;
use millpond_client::{
    Client, ProducerRecord, Transaction,
    bson::{Bson, Document, doc},
};
use millpond_metadata::catalog::CONFLICTS;
use std::fmt::Display;

/// What becomes of a field that has changed since the conflict.
#[derive(Args, Default)]
pub(super) struct Merge {
    /// A number to which a transaction's difference is added; may be repeated
    #[arg(long, value_name = "FIELD")]
    counter: Vec<String>,
    /// An array that gets a transaction's additions and removals; may be repeated
    #[arg(long, value_name = "FIELD")]
    set: Vec<String>,
    /// Also if the conflict is not open; overwrite what has changed since
    #[arg(long)]
    pub(super) force: bool,
}

/// A value before and after the transaction, and now.
type Versions<'a> = [Option<&'a Bson>; 3];

impl Merge {
    /// Returns the value that a field must get, or the path of a field that both sides have changed.
    fn merge(&self, path: &str, versions: Versions<'_>) -> Result<Option<Bson>, String> {
        let ([before, after, current], is_in) =
            (versions, |all: &[String]| all.iter().any(|it| it == path));
        if before == after {
            return Ok(current.cloned());
        } else if before == current {
            return Ok(after.cloned());
        }
        let merged = match versions.map(|it| it.and_then(Bson::as_document)) {
            [Some(before), Some(after), Some(current)] => {
                Some(self.merge_fields(path, [before, after, current])?.into())
            }
            _ if is_in(&self.counter) => add_difference(versions),
            _ if is_in(&self.set) => merge_sets(versions),
            _ => None,
        };
        merged.map(Some).or(self.force.then(|| after.cloned())).ok_or_else(|| path.to_owned())
    }

    fn merge_fields(&self, path: &str, versions: [&Document; 3]) -> Result<Document, String> {
        let ([before, after, current], mut merged) = (versions, doc! {});
        for name in current.keys().chain(after.keys()).chain(before.keys()) {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            if let Some(value) = self.merge(&path, versions.map(|it| it.get(name)))? {
                merged.insert(name, value);
            }
        }
        Ok(merged)
    }
}

/// Adds the difference of integers or doubles. A missing value is 0, as for `$inc`.
fn add_difference(versions: Versions<'_>) -> Option<Bson> {
    let versions = versions.map(|it| it.unwrap_or(&Bson::Int32(0)));
    let integers = versions.map(|it| it.as_i64().or(it.as_i32().map(i64::from)));
    if let [Some(before), Some(after), Some(current)] = integers {
        let sum = current.checked_add(after.checked_sub(before)?)?;
        let narrow =
            i32::try_from(sum).ok().filter(|_| versions.iter().all(|it| it.as_i32().is_some()));
        return Some(narrow.map_or(sum.into(), Bson::from));
    }
    let [before, after, current] =
        [0, 1, 2].map(|n| versions[n].as_f64().or(integers[n].map(|it| it as f64)));
    Some((current? + (after? - before?)).into())
}

fn merge_sets(versions: Versions<'_>) -> Option<Bson> {
    let [before, after, current] =
        versions.map(|it| it.map_or(Some(&[][..]), |it| it.as_array().map(Vec::as_slice)));
    let (before, after, current) = (before?, after?, current?);
    let kept = current.iter().filter(|it| after.contains(it) || !before.contains(it));
    let added = after.iter().filter(|it| !before.contains(it) && !current.contains(it));
    Some(Vec::from_iter(kept.chain(added).cloned()).into())
}

pub(super) fn malformed(why: impl Display) -> Fail {
    Fail::new(format!("the conflict is malformed: {why}"), "dismiss it")
}

fn items<'a>(conflict: &'a Document, name: &str) -> impl Iterator<Item = &'a Document> {
    conflict.get_array(name).into_iter().flatten().filter_map(Bson::as_document)
}

/// Commits the changes and the records of a conflict, together with its new state.
pub(super) async fn apply(client: &Client, conflict: &Document, merge: &Merge) -> Result {
    let (id, report) =
        (conflict.get_str("_id").map_err(malformed)?, &request::report(client).await?);
    check(id, conflict, report, merge.force)?;
    let write = |transaction: Transaction| async move {
        let (filter, close) =
            (doc! {"_id": id, "state": conflict.get("state")}, doc! {"$set": {"state": "applied"}});
        if transaction
            .collection::<Document>(CONFLICTS)
            .update_one(filter, close)
            .await?
            .matched_count
            == 0
        {
            return Err(Fail::new(
                format!("{id} has changed meanwhile"),
                "see `region conflicts show`",
            ));
        }
        for change in items(conflict, "changes") {
            write_change(&transaction, id, change, report, merge).await?;
        }
        for record in items(conflict, "records") {
            send(&transaction, record).await?;
        }
        Ok(())
    };
    client.transaction(write).await
}

/// Fails in another region than the home, and if the transaction's input has been processed again.
fn check(id: &str, conflict: &Document, report: &Report, force: bool) -> Result {
    let names = |field| {
        Vec::from_iter(conflict.get_array(field).into_iter().flatten().filter_map(Bson::as_str))
    };
    let mut topics = report.topics.iter().filter(|it| names("topics").contains(&it.name.as_str()));
    if let Some(topic) =
        topics.find(|it| it.mode != "active" && Some(&it.home) != report.region.as_ref())
    {
        let home = report.regions.iter().filter(|it| it.name == topic.home);
        let servers = Vec::from_iter(home.flat_map(|it| it.addresses.clone())).join(",");
        let message =
            format!("a transaction on {} runs only in its home, {}", topic.name, topic.home);
        return Err(Fail::new(message, format!("repeat the command with --server {servers}")));
    }
    if let Some(group) = names("groups").first().filter(|_| !force) {
        let message = format!(
            "{id} has committed offsets of {group}, so that group computes its results again"
        );
        return Err(Fail::new(message, "dismiss the conflict, or give --force to have them twice"));
    }
    Ok(())
}

async fn write_change(
    transaction: &Transaction,
    id: &str,
    change: &Document,
    report: &Report,
    merge: &Merge,
) -> Result {
    let topic = change.get_str("topic").map_err(malformed)?;
    let namespace = report.namespace_of(topic);
    let (collection, key) = (transaction.collection::<Document>(namespace), change.get("key"));
    let filter = doc! {"_id": {"$eq": key.ok_or_else(|| malformed("a change has no key"))?}};
    let current = collection.find_one(filter.clone()).await?.map(Bson::Document);
    let [before, after] =
        ["before", "after"].map(|it| change.get(it).filter(|it| **it != Bson::Null));
    let merged = merge.merge("", [before, after, current.as_ref()]).map_err(|path| {
        let (key, field) = (key.unwrap_or(&Bson::Null), if path.is_empty() { path } else { format!("{path} of ") });
        let message = format!("{id} is not applied: {field}the document {key} of {namespace} has changed since");
        Fail::new(message, "apply earlier conflicts first; merge with --counter or --set, or overwrite with --force")
    })?;
    match (current, merged.as_ref().and_then(Bson::as_document)) {
        (None, Some(new)) => drop(collection.insert_one(new).await?),
        (Some(_), Some(new)) => drop(collection.replace_one(filter, new).await?),
        (_, None) => drop(collection.delete_one(filter).await?),
    }
    Ok(())
}

async fn send(transaction: &Transaction, record: &Document) -> Result {
    fn bytes<'a>(of: &'a Document, field: &str) -> Option<&'a [u8]> {
        of.get_binary_generic(field).ok().map(Vec::as_slice)
    }
    let mut event = ProducerRecord::to(record.get_str("topic").map_err(malformed)?)
        .partition(record.get_i32("partition").map_err(malformed)? as u32);
    event = bytes(record, "key").into_iter().fold(event, ProducerRecord::key);
    event = bytes(record, "value").into_iter().fold(event, ProducerRecord::value);
    for header in items(record, "headers") {
        event =
            event.header_or_null(bytes(header, "key").unwrap_or_default(), bytes(header, "value"));
    }
    Ok(transaction.send(event).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(merge: &Merge, current: Document) -> Result<Option<Bson>, String> {
        let before = doc! {"n": 10, "in": {"tags": [1, 2], "gone": 1}};
        let versions = [before, doc! {"n": 7, "in": {"tags": [2, 3]}}, current].map(Bson::from);
        merge.merge("", versions.each_ref().map(Some))
    }

    #[test]
    fn later_change_of_a_field_is_never_lost_silently() {
        let plain = Merge::default();
        let other_field =
            merged(&plain, doc! {"n": 10, "in": {"tags": [1, 2], "gone": 1}, "new": 1});
        assert_eq!(other_field, Ok(Some(doc! {"n": 7, "in": {"tags": [2, 3]}, "new": 1}.into())));
        let same_debit = doc! {"n": 7, "in": {"tags": [1, 2, 4], "gone": 1}};
        assert_eq!(merged(&plain, same_debit.clone()), Err("n".into()));
        let merge = Merge { counter: vec!["n".into()], set: vec!["in.tags".into()], force: false };
        assert_eq!(
            merged(&merge, same_debit),
            Ok(Some(doc! {"n": 4, "in": {"tags": [2, 4, 3]}}.into()))
        );
        assert_eq!(
            merged(&merge, doc! {"n": 10, "in": {"tags": [1, 2], "gone": 2}}),
            Err("in.gone".into())
        );
    }
}
