//! Applies a transaction or a change that a failover has left behind, as one transaction.
//!
//! The new home may have changed its documents since. So each is merged field by field, from its
//! versions before and after the transaction and the current one (a three-way merge).

use super::request::{self, Report, TopicReport};
use crate::fail::{Fail, Result};
use clap::Args;
use millpond_client::{
    Client, ProducerRecord, Transaction,
    bson::{Bson, Document, doc},
};
use millpond_metadata::catalog::CONFLICTS;
use std::{collections::BTreeMap, fmt::Display};

/// What becomes of a field that has changed since the conflict.
#[derive(Args, Default)]
pub(super) struct Merge {
    /// A number to which the write's difference is added; may be repeated
    #[arg(long, value_name = "FIELD")]
    counter: Vec<String>,
    /// An array that gets the write's additions and removals; may be repeated
    #[arg(long, value_name = "FIELD")]
    set: Vec<String>,
    /// Also if the conflict is not open; overwrite what has changed since
    #[arg(long)]
    pub(super) force: bool,
}

/// A value before and after the transaction, and now.
type Versions<'a> = [Option<&'a Bson>; 3];

impl Merge {
    /// Returns the new value of a field, or the path of one that both sides have changed.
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

pub(super) fn items<'a>(conflict: &'a Document, name: &str) -> impl Iterator<Item = &'a Document> {
    conflict.get_array(name).into_iter().flatten().filter_map(Bson::as_document)
}

/// The change of one document in a conflict. `None` stands for its absence.
struct Change<'a> {
    namespace: &'a str,
    /// Selects the document.
    filter: Document,
    before: Option<&'a Bson>,
    after: Option<&'a Bson>,
}

/// Returns the changes of a transaction, or the one of a single write. Deletes come first.
async fn changes_of<'a>(
    client: &Client,
    conflict: &'a Document,
    report: &'a Report,
) -> Result<Vec<Change<'a>>> {
    let side = |name| conflict.get_document(name).ok()?.get("document");
    let single = conflict.contains_key("loser").then(|| (conflict, ["winner", "loser"].map(side)));
    let listed =
        items(conflict, "changes").map(|it| (it, ["before", "after"].map(|side| it.get(side))));
    let (mut all, mut shard_keys) = (Vec::new(), BTreeMap::new());
    for (change, sides) in listed.chain(single) {
        let namespace = report.namespace_of(change.get_str("topic").map_err(malformed)?);
        if !shard_keys.contains_key(namespace) {
            shard_keys.insert(namespace, shard_key_of(client, namespace).await?);
        }
        let [before, after] = sides.map(|it| it.filter(|it| **it != Bson::Null));
        let filter = filter_of(
            change,
            before.or(after).and_then(Bson::as_document),
            &shard_keys[namespace],
        )?;
        all.push(Change { namespace, filter, before, after });
    }
    all.sort_by_key(|it| it.after.is_some());
    Ok(all)
}

/// Returns the fields of a collection's shard key.
pub(super) async fn shard_key_of(client: &Client, namespace: &str) -> Result<Vec<String>> {
    let found = client
        .collection::<Document>("config.collections")
        .find_one(doc! {"_id": namespace})
        .await?;
    Ok(found
        .iter()
        .flat_map(|it| it.get_document("key"))
        .flat_map(Document::keys)
        .cloned()
        .collect())
}

/// Returns the filter for the document of a change. Several shards can have its `_id`.
pub(super) fn filter_of(
    change: &Document,
    version: Option<&Document>,
    shard_key: &[String],
) -> Result<Document> {
    let key = change.get("key").ok_or_else(|| malformed("it has no key"))?;
    let equal = |path: &String| (path.clone(), Bson::from(doc! {"$eq": value_at(version, path)}));
    let mut filter = Document::from_iter(shard_key.iter().filter(|_| version.is_some()).map(equal));
    filter.insert("_id", doc! {"$eq": key});
    Ok(filter)
}

pub(super) fn value_at<'a>(document: Option<&'a Document>, path: &str) -> Option<&'a Bson> {
    let mut names = path.split('.');
    let first = document?.get(names.next()?)?;
    names.try_fold(first, |parent, name| parent.as_document()?.get(name))
}

/// Commits the changes and the records of a conflict, together with its new state.
pub(super) async fn apply(client: &Client, conflict: &Document, merge: &Merge) -> Result {
    let (id, report) =
        (conflict.get_str("_id").map_err(malformed)?, &request::report(client).await?);
    check_home(conflict, report)?;
    let changes = &changes_of(client, conflict, report).await?;
    let write = |transaction: Transaction, reinserts: bool| async move {
        let (filter, close) =
            (doc! {"_id": id, "state": conflict.get("state")}, doc! {"$set": {"state": "applied"}});
        let closed =
            transaction.collection::<Document>(CONFLICTS).update_one(filter, close).await?;
        if closed.matched_count == 0 {
            return Err(Fail::new(
                format!("{id} has changed meanwhile"),
                "see `region conflicts show`",
            ));
        }
        write_changes(&transaction, id, changes, merge, reinserts).await?;
        for record in items(conflict, "records") {
            send(&transaction, record).await?;
        }
        Ok(())
    };
    match client.transaction(|it| write(it, false)).await {
        // Its documents may have exchanged the keys of a unique index.
        Err(failed) if failed.message.contains("E11000") => {
            client.transaction(|it| write(it, true)).await
        }
        result => result,
    }
}

/// Merges each change into its document. With `reinserts`, all are deleted before any is written.
async fn write_changes(
    transaction: &Transaction,
    id: &str,
    changes: &[Change<'_>],
    merge: &Merge,
    reinserts: bool,
) -> Result {
    let mut inserts = Vec::new();
    for Change { namespace, filter, before, after } in changes {
        let collection = transaction.collection::<Document>(namespace);
        let current = collection.find_one(filter.clone()).await?.map(Bson::from);
        let merged = merge.merge("", [*before, *after, current.as_ref()]).map_err(|path| {
            let field = if path.is_empty() { path } else { format!("{path} of ") };
            let key = value_at(Some(filter), "_id.$eq").unwrap_or(&Bson::Null);
            let message = format!(
                "{id} is not applied: {field}the document {key} of {namespace} has changed since"
            );
            Fail::new(message, "merge it with --counter or --set, or overwrite it with --force")
        })?;
        match (current, merged) {
            (Some(_), Some(Bson::Document(new))) if !reinserts => {
                collection.replace_one(filter.clone(), &new).await?;
            }
            (current, new) => {
                if current.is_some() {
                    collection.delete_one(filter.clone()).await?;
                }
                inserts.extend(
                    new.and_then(|it| it.as_document().cloned()).map(|it| (collection, it)),
                );
            }
        }
    }
    for (collection, document) in &inserts {
        collection.insert_one(document).await?;
    }
    Ok(())
}

fn names<'a>(conflict: &'a Document, field: &str) -> impl Iterator<Item = &'a str> {
    conflict.get_array(field).into_iter().flatten().filter_map(Bson::as_str)
}

/// Fails in another region than the home.
fn check_home(conflict: &Document, report: &Report) -> Result {
    let named = Vec::from_iter(names(conflict, "topics").chain(conflict.get_str("topic")));
    let mut topics = report.topics.iter().filter(|it| named.contains(&it.name.as_str()));
    let foreign = topics.find(|it| it.mode != "active" && Some(&it.home) != report.region.as_ref());
    let Some(TopicReport { name, home, .. }) = foreign else { return Ok(()) };
    let servers =
        report.regions.iter().filter(|it| it.name == *home).map(|it| it.addresses.join(","));
    let advice = format!("repeat the command with --server {}", String::from_iter(servers));
    Err(Fail::new(format!("a conflict of {name} is applied only in its home, {home}"), advice))
}

/// Returns why an operator must decide on this very conflict, if that is so.
pub(super) fn caveat_of(conflict: &Document) -> Option<String> {
    if conflict.get_bool("partial").unwrap_or(false) {
        return Some(
            "has only a part of its transaction; the rest is local, active or deleted".into(),
        );
    }
    let group = names(conflict, "groups").next()?;
    Some(format!("has committed offsets of {group}, which processes its input again"))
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
