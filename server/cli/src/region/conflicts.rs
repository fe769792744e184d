//! `millpond region conflicts`: the writes that have lost, which are documents of [`CONFLICTS`].

use super::{
    request,
    transaction::{self, Merge, malformed, value_at},
};
use crate::{
    documents::metadata::to_json,
    fail::{Fail, Result},
    out::Out,
    remote::{Outgoing, ProducerOptions, Remote},
    units::show_time,
};
use bytes::Bytes;
use clap::{Args, Subcommand};
use millpond_client::{
    Client, Collection,
    bson::{Bson, Document, doc},
};
use millpond_metadata::catalog::CONFLICTS;
use serde_json::json;

/// Inspect and resolve the writes that have lost against those of another region
#[derive(Subcommand)]
pub(crate) enum Conflicts {
    List(List),
    /// Show a conflict with both versions
    Show {
        /// Id of the conflict
        id: String,
    },
    Apply(Apply),
    /// Keep the winner, and close the conflict
    Dismiss {
        /// Ids of the conflicts
        #[arg(required = true)]
        ids: Vec<String>,
    },
}

/// List the open conflicts, the oldest first
#[derive(Args)]
pub(crate) struct List {
    /// Only those of this topic or collection
    topic: Option<String>,
    /// Include those that were applied or dismissed
    #[arg(long)]
    all: bool,
    /// Maximum number of conflicts
    #[arg(long, default_value_t = 1000, value_name = "N")]
    limit: u32,
}

/// Repeat the transaction, the change or the record that has lost
#[derive(Args)]
#[command(after_help = "\
A transaction is applied as a whole or not at all, and only in its home. Each
field that a failover has taken back must still have its earlier value, unless
--counter, --set or --force decide. Several conflicts are applied in the order
of their writes.

Examples:
  millpond region conflicts apply transaction/19b6a1c2f0000001-5f2a9c01
  millpond region conflicts apply --all --counter balance")]
pub(crate) struct Apply {
    /// Ids of the conflicts
    #[arg(required_unless_present = "all")]
    ids: Vec<String>,
    /// Apply all open conflicts that failovers have left
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    merge: Merge,
}

impl Conflicts {
    pub(super) async fn run(self, remote: &Remote, out: &mut Out) -> Result {
        let client = &remote.client;
        match self {
            Self::List(args) => args.run(client, out).await,
            Self::Show { id } => show(&load(client, &id).await?, out),
            Self::Apply(args) => args.run(remote, out).await,
            Self::Dismiss { ids } => {
                for id in &ids {
                    if load(client, id).await?.get_str("state").is_ok_and(|it| it == "applied") {
                        let advice = "change the document to undo that";
                        return Err(Fail::new(format!("{id} is already applied"), advice));
                    }
                    close(client, id, "dismissed", out).await?;
                }
                Ok(())
            }
        }
    }
}

impl List {
    async fn run(self, client: &Client, out: &mut Out) -> Result {
        // The parts of a large conflict have no state.
        let mut filter = if self.all {
            doc! {"state": {"$exists": true}}
        } else {
            doc! {"state": {"$in": ["open", "applying"]}}
        };
        if let Some(given) = &self.topic {
            let topics = request::report(client).await?.topics;
            let collection = topics.iter().find(|it| it.collection.as_ref() == Some(given));
            let name = collection.map_or(given, |it| &it.name);
            filter.insert("$or", vec![doc! {"topic": name}, doc! {"topics": name}]);
        }
        let all = in_order(client, filter, self.limit.max(1)).await?;
        if all.len() >= self.limit as usize {
            out.note("there may be more: raise --limit");
        }
        if out.json {
            return all.iter().try_for_each(|conflict| print_json(conflict, out));
        }
        if all.is_empty() {
            out.note("there are no such conflicts");
            return Ok(());
        }
        let row = |it: &Document| {
            let time = it.get_datetime("detectedAt").map(|at| show_time(at.timestamp_millis()));
            let text = |field| it.get_str(field).unwrap_or_default().to_owned();
            let topics = it.get_array("topics").into_iter().flatten().filter_map(Bson::as_str);
            let key =
                it.get("key").map_or_else(|| Vec::from_iter(topics).join(", "), Bson::to_string);
            vec![text("_id"), text("kind"), time.unwrap_or_default(), text("state"), key]
        };
        out.table(
            &["ID", "KIND", "DETECTED", "STATE", "KEY OR TOPICS"],
            &Vec::from_iter(all.iter().map(row)),
        )
    }
}

/// Returns conflicts without their contents, in the order of the writes that have lost.
async fn in_order(client: &Client, filter: Document, limit: u32) -> Result<Vec<Document>> {
    let contents = [
        "winner.document",
        "loser.document",
        "record.value",
        "record.headers",
        "changes.before",
        "changes.after",
        "records.value",
        "records.headers",
    ];
    let pipeline = [
        doc! {"$match": filter},
        doc! {"$unset": &contents[..]},
        doc! {"$set": {"order": {"$ifNull": ["$time", "$loser.time"]}}},
        doc! {"$sort": {"order": 1, "record.offset": 1, "_id": 1}},
        doc! {"$limit": i64::from(limit)},
        doc! {"$unset": "order"},
    ];
    Ok(conflicts(client).aggregate(pipeline).await?.try_collect().await?)
}

impl Apply {
    async fn run(self, remote: &Remote, out: &mut Out) -> Result {
        let filter = match self.all {
            true => doc! {"state": "open", "kind": {"$in": ["transaction", "unreplicated"]}},
            false => doc! {"_id": {"$in": &self.ids}},
        };
        let found = in_order(&remote.client, filter, u32::MAX).await?;
        let ids = Vec::from_iter(found.iter().filter_map(|it| it.get_str("_id").ok()));
        if let Some(unknown) = self.ids.iter().find(|id| !ids.contains(&id.as_str())) {
            return Err(not_found(unknown));
        } else if ids.is_empty() {
            out.note("there are no such conflicts");
        }
        let mut failures = Vec::new();
        for id in &ids {
            match apply(remote, id, &self.merge, !self.all).await {
                Ok(()) => close(&remote.client, id, "applied", out).await?,
                Err(failed) if failed.message.contains(id) => failures.push(failed),
                Err(failed) => {
                    failures.push(Fail { message: format!("{id}: {}", failed.message), ..failed })
                }
            }
        }
        failures.iter().skip(1).for_each(|it| out.note(&it.message));
        let (count, Some(mut first)) = (failures.len(), failures.into_iter().next()) else {
            return Ok(());
        };
        if ids.len() > 1 {
            first.message = format!(
                "{count} of {} conflicts stay open; the first: {}",
                ids.len(),
                first.message
            );
        }
        Err(first)
    }
}

fn conflicts(client: &Client) -> Collection<Document> {
    client.collection(CONFLICTS)
}

fn not_found(id: &str) -> Fail {
    Fail::new(format!("there is no conflict {id}"), "see `millpond region conflicts list --all`")
}

/// Returns a conflict. One that is stored in parts is joined.
async fn load(client: &Client, id: &str) -> Result<Document> {
    let find = async |id: &str| -> Result<Document> {
        conflicts(client).find_one(doc! {"_id": id}).await?.ok_or_else(|| not_found(id))
    };
    let mut conflict = find(id).await?;
    let Ok(parts) = conflict.get_i32("parts") else { return Ok(conflict) };
    let mut bytes = Vec::new();
    for n in 0..parts {
        let part = find(&format!("{id}/{n}")).await?;
        bytes.extend(part.get_binary_generic("bytes").map_err(malformed)?);
    }
    // The parts hold a sequence of documents. Each adds to the records.
    let (mut left, mut records) = (&bytes[..], Vec::new());
    while !left.is_empty() {
        conflict.extend(Document::from_reader(&mut left).map_err(malformed)?);
        records.extend(conflict.get_array_mut("records").map(std::mem::take).unwrap_or_default());
    }
    conflict
        .get_array_mut("records")
        .into_iter()
        .for_each(|all| *all = std::mem::take(&mut records));
    Ok(conflict)
}

fn print_json(conflict: &Document, out: &mut Out) -> Result {
    out.formatted((to_json(conflict) + "\n").as_bytes())
}

fn show(conflict: &Document, out: &mut Out) -> Result {
    if out.json {
        return print_json(conflict, out);
    }
    let text_of = |value: &Bson| match value {
        Bson::String(text) => text.clone(),
        Bson::Document(document) => to_json(document),
        Bson::DateTime(at) => show_time(at.timestamp_millis()),
        other => other.to_string(),
    };
    conflict.iter().try_for_each(|(name, value)| {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let text = Vec::from_iter(items.iter().map(text_of)).join(&format!("\n{:12}", ""));
        out.line(format!("{name:<12}{text}"))
    })
}

async fn close(client: &Client, id: &str, state: &str, out: &mut Out) -> Result {
    let (filter, change) =
        (doc! {"_id": id, "state": {"$exists": true}}, doc! {"$set": {"state": state}});
    if conflicts(client).update_one(filter, change).await?.matched_count == 0 {
        return Err(not_found(id));
    }
    out.either(&json!({"id": id, "state": state}), format!("{state} {id}"))
}

/// Applies one conflict, which the operator has named or not.
async fn apply(remote: &Remote, id: &str, merge: &Merge, is_named: bool) -> Result {
    let (conflict, force) = (load(&remote.client, id).await?, merge.force);
    let state = conflict.get_str("state").map_err(malformed)?;
    if state == "applying" && !force {
        let advice = "look for the record in the topic; then dismiss the conflict, or give --force";
        return Err(Fail::new(format!("an earlier `apply` of {id} has not finished"), advice));
    }
    if state != "open" && !force {
        return Err(Fail::new(format!("{id} is already {state}"), "give --force to apply it"));
    }
    if let Some(caveat) = transaction::caveat_of(&conflict).filter(|_| !force || !is_named) {
        return Err(Fail::new(
            format!("{id} {caveat}"),
            "dismiss it, or apply it by its id with --force",
        ));
    }
    let is_change = conflict.contains_key("loser")
        && conflict.get_str("kind").is_ok_and(|it| it == "unreplicated");
    if is_change || conflict.contains_key("records") {
        let has_changes = transaction::items(&conflict, "changes").next().is_some();
        return match transaction::apply(&remote.client, &conflict, merge).await {
            // A producer's transaction can be larger than one on documents.
            Err(failed) if !has_changes && failed.message.contains("(code 257)") => {
                if !force {
                    let advice = "give --force to produce its records without a transaction";
                    return Err(Fail::new(
                        format!("{id} is too large for one transaction"),
                        advice,
                    ));
                }
                claim(&remote.client, id, state).await?;
                produce(remote, "", transaction::items(&conflict, "records")).await
            }
            result => result,
        };
    }
    let topic = conflict.get_str("topic").map_err(malformed)?;
    match conflict.get_document("record") {
        Ok(_) if !force && has_applied_twin(&remote.client, id).await? => Ok(()),
        Ok(record) => {
            claim(&remote.client, id, state).await?;
            produce(remote, topic, [record].into_iter()).await
        }
        Err(_) => write_loser(&remote.client, topic, &conflict, force).await,
    }
}

/// Notes that a record is being produced, so that a repeated or a concurrent `apply` refuses.
async fn claim(client: &Client, id: &str, state: &str) -> Result {
    let (filter, change) = (doc! {"_id": id, "state": state}, doc! {"$set": {"state": "applying"}});
    if conflicts(client).update_one(filter, change).await?.matched_count == 0 {
        return Err(Fail::new(
            format!("{id} has changed meanwhile"),
            "see `region conflicts show`",
        ));
    }
    Ok(())
}

/// Whether another attempt of the same record was applied. Its `_id` differs only after the `@`.
async fn has_applied_twin(client: &Client, id: &str) -> Result<bool> {
    let Some((record, _)) = id.rsplit_once('@') else { return Ok(false) };
    let ids = doc! {"$gt": format!("{record}@"), "$lt": format!("{record}A")};
    Ok(conflicts(client).find_one(doc! {"_id": ids, "state": "applied"}).await?.is_some())
}

/// Produces records, to `topic` unless they name their own.
async fn produce(remote: &Remote, topic: &str, records: impl Iterator<Item = &Document>) -> Result {
    let bytes = |of: &Document, field| of.get_binary_generic(field).ok().cloned().map(Bytes::from);
    let header = |it: &Document| (bytes(it, "key").unwrap_or_default(), bytes(it, "value"));
    let mut producer = remote.producer(&ProducerOptions::default()).await?;
    for record in records {
        let outgoing = Outgoing {
            topic: record.get_str("topic").unwrap_or(topic),
            partition: Some(record.get_i32("partition").map_err(malformed)? as u32),
            time_ms: record.get_i64("timestamp").ok(),
            key: bytes(record, "key"),
            value: bytes(record, "value"),
            headers: transaction::items(record, "headers").map(header).collect(),
        };
        producer.send(outgoing).await?;
    }
    producer.finish().await
}

/// Writes the losing side of a conflict. Unless forced, a later write is not overwritten.
async fn write_loser(client: &Client, topic: &str, conflict: &Document, force: bool) -> Result {
    let report = request::report(client).await?;
    let (namespace, sides) = (report.namespace_of(topic), Sides::of(conflict)?);
    let (collection, shard_key) = (
        client.collection::<Document>(namespace),
        transaction::shard_key_of(client, namespace).await?,
    );
    let mut unchanged = transaction::filter_of(conflict, sides.winner.or(sides.loser), &shard_key)?;
    let key = conflict.get("key").ok_or_else(|| malformed("it has no key"))?;
    let changed = || {
        let message = format!("the document {key} of {topic} differs from the conflict's winner");
        Fail::new(message, "give --force to overwrite it")
    };
    let current = collection.find_one(unchanged.clone()).await?;
    if !force && !sides.explain(current.as_ref()) {
        return Err(changed());
    }
    unchanged.insert("$expr", doc! {"$eq": ["$$ROOT", {"$literal": &current}]});
    let is_written = match (&current, sides.loser) {
        (None, None) => true,
        (None, Some(loser)) => collection.insert_one(loser).await.map(|_| true)?,
        (Some(_), None) => collection.delete_one(unchanged).await?.deleted_count > 0,
        (Some(_), Some(loser)) if sides.paths.is_empty() => {
            collection.replace_one(unchanged, loser).await?.matched_count > 0
        }
        (Some(_), Some(_)) => {
            collection.update_one(unchanged, sides.update_of_paths()).await?.matched_count > 0
        }
    };
    is_written.then_some(()).ok_or_else(changed)
}

/// The two versions of a document; `None` stands for a delete.
struct Sides<'a> {
    winner: Option<&'a Document>,
    loser: Option<&'a Document>,
    /// The fields that conflict, if the others were merged. Empty for the whole document.
    paths: Vec<&'a str>,
}

impl<'a> Sides<'a> {
    fn of(conflict: &'a Document) -> Result<Self> {
        let side = |name| -> Result<Option<&Document>> {
            Ok(conflict.get_document(name).map_err(malformed)?.get_document("document").ok())
        };
        let paths = conflict.get_array("fields").into_iter().flatten().filter_map(Bson::as_str);
        Ok(Self { winner: side("winner")?, loser: side("loser")?, paths: paths.collect() })
    }

    /// Whether all that conflicts in the current document comes from one of the sides.
    fn explain(&self, current: Option<&Document>) -> bool {
        let sides = [self.winner, self.loser];
        if self.paths.is_empty() {
            return sides.contains(&current);
        }
        let is_known = |path| sides.map(|it| value_at(it, path)).contains(&value_at(current, path));
        self.paths.iter().copied().all(is_known)
    }

    /// Returns the update that gives the conflicting fields the values of the loser.
    fn update_of_paths(&self) -> Document {
        let (mut set, mut unset) = (doc! {}, doc! {});
        for path in &self.paths {
            match value_at(self.loser, path) {
                Some(value) => set.insert(*path, value),
                None => unset.insert(*path, 1),
            };
        }
        doc! {"$set": set, "$unset": unset}
    }
}
