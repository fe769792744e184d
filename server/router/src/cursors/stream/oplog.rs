//! Events as entries of MongoDB's oplog.
//!
//! An update has the whole new document, as a replacement has. The changes of a transaction are
//! entries of their own, with one `ts`.

use super::event::Event;
use millpond_bson::{Document, DocumentBuilder, Timestamp, Value, ValueRef, doc};
use millpond_query::ResumeToken;
use millpond_shard::{CommitTime, record::ChangeKind};

fn begin(operation: &str, namespace: &str, time: CommitTime) -> DocumentBuilder {
    let mut entry = DocumentBuilder::new();
    entry.append("op", operation).append("ns", namespace).append("ts", Timestamp::from(time));
    entry.append("t", 1_i64).append("v", 2_i64).append("wall", ValueRef::DateTime(time.ms()));
    entry
}

/// Returns an entry that has no effect, and only marks a time.
pub(super) fn nothing(time: CommitTime) -> Document {
    let mut entry = begin("n", "", time);
    entry.append("o", doc! {"msg": "periodic noop"});
    entry.finish()
}

pub(super) fn entry(event: &Event, token: &ResumeToken) -> Document {
    let (time, uuid) = (CommitTime(token.time), Value::uuid(token.collection));
    let command = |database: &str, uuid: Option<&Value>, command: Document| {
        let mut entry = begin("c", &format!("{database}.$cmd"), time);
        entry.append_some("ui", uuid).append("o", command);
        entry.finish()
    };
    match event {
        Event::Document(of, changed) => {
            let key = doc! {"_id": changed.document.get("_id")};
            let (operation, object) = match changed.kind {
                ChangeKind::Insert => ("i", &changed.document),
                ChangeKind::Delete => ("d", &key),
                _ => ("u", &changed.document),
            };
            let mut entry = begin(operation, of.namespace.as_str(), time);
            entry.append("ui", uuid).append("o", object);
            entry.append_some("o2", (operation != "d").then_some(&key));
            entry.finish()
        }
        Event::Collection { operation, namespace, to, description } => {
            let (name, description) =
                (namespace.collection(), description.clone().unwrap_or_default());
            let indexes =
                description.get("indexes").and_then(ValueRef::as_array).unwrap_or_default();
            let body = match *operation {
                "drop" => doc! {"drop": name},
                "create" => {
                    let mut create = DocumentBuilder::new();
                    create.append("create", name).append_all(&description);
                    // MongoDB would give this index no collation.
                    let index =
                        |it| doc! {"v": 2, "key": {"_id": 1}, "name": "_id_", "collation": it};
                    let is_plain = ["clusteredIndex", "timeseries"]
                        .iter()
                        .all(|it| !description.contains_key(it));
                    create.append_some(
                        "idIndex",
                        description.get("collation").filter(|_| is_plain).map(index),
                    );
                    create.finish()
                }
                "rename" => {
                    let to = to.as_ref().map(|it| it.as_str());
                    doc! {"renameCollection": namespace.as_str(), "to": to, "dropTarget": true}
                }
                "createIndexes" => doc! {"commitIndexBuild": name, "indexes": indexes},
                "dropIndexes" => {
                    let names = indexes.iter().filter_map(|it| it.as_document()?.get("name"));
                    match &Vec::from_iter(names)[..] {
                        [index] => doc! {"dropIndexes": name, "index": *index},
                        all => {
                            let drop = |index: &ValueRef<'_>| {
                                let body = doc! {"dropIndexes": name, "index": *index};
                                command(namespace.database(), Some(&uuid), body)
                            };
                            return command(
                                "admin",
                                None,
                                doc! {"applyOps": Vec::from_iter(all.iter().map(drop))},
                            );
                        }
                    }
                }
                _ => return nothing(time),
            };
            command(namespace.database(), Some(&uuid), body)
        }
        Event::DropDatabase(name) => command(name, None, doc! {"dropDatabase": 1}),
        Event::Invalidate => nothing(time),
    }
}
