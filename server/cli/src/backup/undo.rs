//! `millpond undo`: puts back what has changed in a collection between two times.
//!
//! It walks the states before and after in the order of `_id`, and [reverts](super::revert) each
//! difference in the present document. A write takes effect only if that is still the version that
//! was read, so the command can run under load, and can be repeated.

use super::{
    restore::{self, failed, follow, latest},
    revert::{Reverted, is_same, revert},
};
use crate::{
    documents::{
        Namespace,
        metadata::{self, Metadata},
    },
    fail::{Fail, Result},
    global::Global,
    out::Out,
    progress::Progress,
    remote::Remote,
    topic::confirm,
    units::{Instant, show_time},
};
use clap::{Args, ValueEnum};
use millpond_bson::{Array, Document, ValueRef, doc, json, key};
use millpond_client::{Client, Collection, Cursor, Error, bson};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    io::{IsTerminal, stdin},
    time::Duration,
};

/// The documents and the bytes at which a batch ends.
const BATCH_DOCUMENTS: usize = 500;
const BATCH_BYTES: usize = 2 << 20;
/// How often a batch is read and written while other clients change its documents.
const ATTEMPTS: usize = 10;
/// The examples of each kind that are shown, and the characters of each.
const EXAMPLES: usize = 3;
const EXAMPLE_CHARS: usize = 100;
/// Reading a state of the past can take long before its first document.
const TIMEOUT: Duration = Duration::from_secs(600);
/// MongoDB's codes.
const DUPLICATE_KEY: i32 = 11000;
const SNAPSHOT_TOO_OLD: i32 = 239;

/// Put back what a mistaken delete or update has changed, and keep later changes
///
/// It shows first what it would do. A field or a document that was changed again after --to stays as
/// it is. Times beyond the collection's history are read from the backup.
#[derive(Args)]
#[command(after_help = "\
All changes between the two times count as the mistake, unless --query or
--only narrows them. `millpond changes` helps to find the times.

Examples:
  millpond undo shop.orders --from 2026-01-31T12:00:03Z --to 2026-01-31T12:00:05Z
  millpond undo shop.orders --from 10m --only deletes --query '{\"paid\": true}' --yes")]
pub(crate) struct Undo {
    /// Database and collection, such as shop.orders
    namespace: Namespace,
    /// The time at which the mistake began, inclusive
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Instant,
    /// The time at which it ended, inclusive [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<Instant>,
    /// The kinds of change to take back; separate several with commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "deletes,updates")]
    only: Vec<Kind>,
    /// Only the documents that matched this filter before the mistake; inserted ones, after it
    #[arg(long, value_name = "JSON", value_parser = metadata::parse)]
    query: Option<bson::Document>,
    /// Only show what it would do
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation; without a terminal, nothing changes unless this is given
    #[arg(long, short = 'y')]
    yes: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Deletes,
    Updates,
    Inserts,
}

/// Documents of one outcome.
#[derive(Default, Serialize)]
struct Tally {
    count: u64,
    examples: Vec<String>,
}

/// What an undo does, or would do.
#[derive(Default, Serialize)]
struct Summary {
    is_applied: bool,
    reinserted: Tally,
    reverted: Tally,
    removed: Tally,
    /// Those in which a later change stays.
    conflicts: Tally,
    /// Those that a unique index or a validator has refused.
    refused: Tally,
}

/// A document before and after the mistake.
struct Difference {
    before: Option<Document>,
    after: Option<Document>,
}

/// The collection before and after the mistake.
type States = [Collection<bson::Document>; 2];

impl Undo {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let client = &Remote::connect_with_timeout(global, TIMEOUT).await?.client;
        let (name, now_ms) = (self.namespace.to_string(), jiff::Timestamp::now().as_millisecond());
        let times = [self.from.0 - 1, self.to.map_or(now_ms, |to| to.0.min(now_ms))];
        if times[0] >= times[1] {
            return Err(Fail::usage("--from must be in the past, and not after --to", ""));
        }
        let advice = "if it was dropped, see `millpond collection undrop` and `millpond restore`";
        let found = Metadata::fetch(client, &self.namespace).await;
        if found.map_err(|fail| Fail { advice: advice.into(), ..fail })?.is_view() {
            return Err(Fail::new(
                format!("{name} is a view"),
                "name the collection that it reads",
            ));
        }
        let states = times.map(|ms| client.collection(&name).at(Instant(ms).system_time()));
        match states[0].find_one(bson::doc! {}).await {
            Err(Error::Command { code: SNAPSHOT_TOO_OLD, .. }) => {}
            _ => return self.show_and_apply(client, &states, times, out).await,
        }
        out.note(format!(
            "the history of {name} no longer reaches that far: restoring both times from the backup"
        ));
        let copies = ["before", "after"].map(|side| format!("{name}_undo_{now_ms}_{side}"));
        let undo = async {
            for (copy, time_ms) in copies.iter().zip(times) {
                let begun =
                    latest(client, restore::command(Some(&name), Some(time_ms), Some(copy)))
                        .await?;
                let ended = follow(client, begun, out).await?;
                (ended.state == "done").then_some(()).ok_or_else(|| failed(&ended))?;
            }
            self.show_and_apply(
                client,
                &copies.each_ref().map(|it| client.collection(it)),
                times,
                out,
            )
            .await
        };
        let result = undo.await;
        for copy in &copies {
            client.collection::<()>(copy).drop().await?;
        }
        result
    }

    async fn show_and_apply(
        &self,
        client: &Client,
        states: &States,
        times: [i64; 2],
        out: &mut Out,
    ) -> Result {
        let planned = self.pass(client, states, false, out).await?;
        let writes = planned.reinserted.count + planned.reverted.count + planned.removed.count;
        let will_apply = writes > 0 && !self.dry_run && (self.yes || stdin().is_terminal());
        if !out.json {
            let [from, to] = [times[0] + 1, times[1]].map(show_time);
            out.line(format!(
                "undoing the changes of {} from {from} to {to} would:",
                self.namespace
            ))?;
            planned.print(out)?;
        }
        if !will_apply {
            out.note(if writes > 0 {
                "nothing was changed: give --yes to do it"
            } else {
                "nothing is to be undone"
            });
            return if out.json { out.value(&planned) } else { Ok(()) };
        }
        confirm(self.yes, "do that?")
            .map_err(|fail| Fail { message: "nothing was changed".into(), ..fail })?;
        let done = self.pass(client, states, true, out).await?;
        let Summary { reinserted, reverted, removed, refused, .. } = &done;
        let text = format!(
            "put back {}, reverted {} and removed {} documents",
            reinserted.count, reverted.count, removed.count
        );
        out.either(&done, text).and_then(|()| out.flush())?;
        let Some(first) = refused.examples.first() else { return Ok(()) };
        let message =
            format!("the collection has refused {} documents, first: {first}", refused.count);
        Err(Fail::new(message, "remove what is in their way, and run the command again"))
    }

    /// Goes through all differences. Changes nothing unless `is_applied`.
    async fn pass(
        &self,
        client: &Client,
        states: &States,
        is_applied: bool,
        out: &Out,
    ) -> Result<Summary> {
        let (mut summary, mut progress) =
            (Summary { is_applied, ..<_>::default() }, Progress::new(out, None).of("documents"));
        let filter = self.query.clone().unwrap_or_default();
        let has_inserts = self.only.contains(&Kind::Inserts);
        // The filter selects from one state, and the other shows what has become of each document.
        for side in [0].into_iter().chain(has_inserts.then_some(1)) {
            let mut own = Walk::open(&states[side], filter.clone()).await?;
            let mut other = Walk::open(&states[1 - side], bson::doc! {}).await?;
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some((key, document)) = own.next().await? {
                progress.add(1, document.byte_len() as u64);
                let size = document.byte_len();
                let (kind, difference) = match (side, other.find(&key).await?) {
                    (0, None) => {
                        (Kind::Deletes, Difference { before: Some(document), after: None })
                    }
                    (0, after) => (Kind::Updates, Difference { before: Some(document), after }),
                    (_, None) => {
                        (Kind::Inserts, Difference { before: None, after: Some(document) })
                    }
                    _ => continue,
                };
                if self.only.contains(&kind) && !is_equal(&difference.before, &difference.after) {
                    bytes += size + difference.after.as_ref().map_or(0, Document::byte_len);
                    batch.push(difference);
                }
                if batch.len() >= BATCH_DOCUMENTS || bytes >= BATCH_BYTES {
                    self.settle(client, std::mem::take(&mut batch), &mut summary).await?;
                    bytes = 0;
                }
                progress.at(progress.records);
            }
            self.settle(client, batch, &mut summary).await?;
        }
        progress.finish();
        Ok(summary)
    }

    /// Reverts differences. After each write it reads the documents again, until nothing is left.
    async fn settle(
        &self,
        client: &Client,
        mut batch: Vec<Difference>,
        summary: &mut Summary,
    ) -> Result {
        let collection = client.collection(&self.namespace.to_string());
        for attempt in 0..ATTEMPTS {
            if batch.is_empty() {
                return Ok(());
            }
            let ids = Array::from_iter(batch.iter().filter_map(Difference::id));
            let mut present = BTreeMap::new();
            let mut found = Walk::open(&collection, convert(&doc! {"_id": {"$in": ids}})?).await?;
            while let Some((key, document)) = found.next().await? {
                present.insert(key, document);
            }
            let mut writes = Vec::new();
            for difference in std::mem::take(&mut batch) {
                let now = difference.id().and_then(|id| present.remove(&key::encode(id)));
                let Reverted { document, has_conflict } =
                    revert(difference.before.as_ref(), difference.after.as_ref(), now.as_ref());
                if attempt == 0 && has_conflict {
                    summary.conflicts.add(|| show(difference.id()));
                }
                if !is_equal(&document, &now) {
                    if attempt == 0 {
                        summary.count(&now, &document);
                    }
                    writes.push(Write { difference, now, document });
                }
            }
            if summary.is_applied {
                batch = self.write(&collection, writes, summary).await?;
            }
        }
        let busy =
            Fail::new("other clients keep changing the same documents", "run the command again");
        if batch.is_empty() { Ok(()) } else { Err(busy) }
    }

    /// Sends the writes. Returns the differences to look at again, because a document may have changed.
    async fn write(
        &self,
        collection: &Collection<bson::Document>,
        mut writes: Vec<Write>,
        summary: &mut Summary,
    ) -> Result<Vec<Difference>> {
        let mut again = Vec::new();
        for (command, list) in
            [("delete", "deletes"), ("update", "updates"), ("insert", "documents")]
        {
            let some = Vec::from_iter(writes.extract_if(.., |it| it.statement().0 == command));
            if some.is_empty() {
                continue;
            }
            let statements = Array::from_iter(some.iter().map(|it| it.statement().1));
            let command =
                doc! {(command): &self.namespace.collection, (list): statements, "ordered": false};
            let command =
                bson::RawDocumentBuf::from_bytes(command.as_bytes().to_vec()).map_err(invalid)?;
            let result = collection.run_write(command).await?;
            for (index, write) in some.into_iter().enumerate() {
                match result.write_errors.iter().find(|error| error.index == index) {
                    Some(error)
                        if error.code != DUPLICATE_KEY
                            || !error.message.contains("index: _id_ ") =>
                    {
                        summary.tally(&write.now, &write.document).count -= 1;
                        summary
                            .refused
                            .add(|| format!("{}: {}", show(write.difference.id()), error.message));
                    }
                    _ => again.push(write.difference),
                }
            }
        }
        Ok(again)
    }
}

/// Turns the document that is there `now` into another.
struct Write {
    difference: Difference,
    now: Option<Document>,
    document: Option<Document>,
}

impl Write {
    /// Returns the name of the command, and the statement.
    fn statement(&self) -> (&'static str, Document) {
        let Some(now) = &self.now else {
            return ("insert", self.document.clone().unwrap_or_default());
        };
        let filter =
            doc! {"_id": {"$eq": now.get("_id")}, "$expr": {"$eq": ["$$ROOT", {"$literal": now}]}};
        match &self.document {
            Some(document) => ("update", doc! {"q": filter, "u": document}),
            None => ("delete", doc! {"q": filter, "limit": 1}),
        }
    }
}

impl Difference {
    fn id(&self) -> Option<ValueRef<'_>> {
        self.before.as_ref().or(self.after.as_ref())?.get("_id")
    }
}

impl Tally {
    fn add(&mut self, example: impl FnOnce() -> String) {
        self.count += 1;
        self.examples.extend((self.examples.len() < EXAMPLES).then(example));
    }
}

impl Summary {
    fn tally(&mut self, now: &Option<Document>, document: &Option<Document>) -> &mut Tally {
        match (now, document) {
            (None, _) => &mut self.reinserted,
            (_, None) => &mut self.removed,
            _ => &mut self.reverted,
        }
    }

    fn count(&mut self, now: &Option<Document>, document: &Option<Document>) {
        let versions = now.iter().chain(document).map(|it| show(Some(it.into())));
        self.tally(now, document).add(|| Vec::from_iter(versions).join("  ->  "));
    }

    fn print(&self, out: &mut Out) -> Result {
        for (verb, tally, what) in [
            ("put back", &self.reinserted, "deleted documents"),
            ("revert", &self.reverted, "updated documents"),
            ("remove", &self.removed, "inserted documents"),
            ("keep later changes of the same fields in", &self.conflicts, "documents"),
        ] {
            out.line(format!("  {verb} {} {what}", tally.count))?;
            tally.examples.iter().try_for_each(|example| out.line(format!("      {example}")))?;
        }
        out.flush()
    }
}

/// The documents of a state, in the order of their keys.
struct Walk {
    cursor: Cursor<bson::Document>,
    /// One that was read ahead.
    ahead: Option<(Vec<u8>, Document)>,
}

impl Walk {
    async fn open(state: &Collection<bson::Document>, filter: bson::Document) -> Result<Self> {
        let find = state.find(filter).sort(bson::doc! {"_id": 1});
        Ok(Self { cursor: find.collation(bson::doc! {"locale": "simple"}).await?, ahead: None })
    }

    async fn next(&mut self) -> Result<Option<(Vec<u8>, Document)>> {
        if self.ahead.is_some() {
            return Ok(self.ahead.take());
        }
        let Some(bytes) = self.cursor.try_next_bytes().await? else { return Ok(None) };
        let document = Document::from_bytes(bytes).map_err(invalid)?;
        Ok(Some((
            key::encode(document.get("_id").ok_or_else(|| invalid("it has no _id"))?),
            document,
        )))
    }

    /// Returns the document with a key that is not below those of earlier calls.
    async fn find(&mut self, key: &[u8]) -> Result<Option<Document>> {
        loop {
            self.ahead = self.next().await?;
            if self.ahead.take_if(|(other, _)| **other < *key).is_none() {
                return Ok(self.ahead.take_if(|(other, _)| other == key).map(|(_, found)| found));
            }
        }
    }
}

fn is_equal(a: &Option<Document>, b: &Option<Document>) -> bool {
    is_same(a.as_ref().map(Into::into), b.as_ref().map(Into::into))
}

fn show(value: Option<ValueRef<'_>>) -> String {
    let text = json::to_string(value.unwrap_or(ValueRef::Null), json::Mode::Relaxed);
    match text.char_indices().nth(EXAMPLE_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn convert(document: &Document) -> Result<bson::Document> {
    bson::Document::from_reader(document.as_bytes()).map_err(invalid)
}

fn invalid(why: impl std::fmt::Display) -> Fail {
    Fail::new(format!("a document is invalid: {why}"), "")
}
