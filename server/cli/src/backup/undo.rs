//! `millpond undo`: puts back what has changed in a collection between two times.
//!
//! It walks the states before and after in the order of `_id`, and [reverts](super::revert) each
//! difference in the present document. A write takes effect only if that is still the version that
//! was read, so the command can run under load, and can be repeated.

use super::{
    interim::Interim,
    restore::{self, failed, follow, latest},
    revert::{Reverted, is_same, revert},
    walk::{Walk, find, identity, invalid},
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
use millpond_bson::{Array, Document, DocumentBuilder, ValueRef, doc, json};
use millpond_client::{Client, Collection, Error, bson};
use serde::Serialize;
use std::{
    io::{IsTerminal, stdin},
    path::PathBuf,
    time::Duration,
};

/// The documents and the bytes at which a batch ends.
const BATCH_DOCUMENTS: usize = 500;
const BATCH_BYTES: usize = 2 << 20;
/// The largest statement. One that replaces a document has both versions.
const STATEMENT_BYTES_MAX: usize = 15 << 20;
/// The size of the refused documents that are kept for another attempt.
const REFUSED_BYTES_MAX: usize = 256 << 20;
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
  millpond undo shop.orders --from 2026-01-31T12:00:03Z --dry-run
  millpond undo shop.orders --from 10m --only deletes --query '{\"paid\": true}'")]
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
    /// The repository for times beyond the history [default: that of this cluster's backup]
    #[arg(long, value_name = "URL", requires = "key_file")]
    backup: Option<String>,
    /// The key of that repository
    #[arg(long, value_name = "FILE", requires = "backup")]
    key_file: Option<PathBuf>,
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
    /// Those that were written and deleted between the two times, and do not get their last versions.
    missed: usize,
}

/// A document before and after the mistake.
struct Difference {
    before: Option<Document>,
    after: Option<Document>,
}

/// The collection before and after the mistake, and at the [interim](Interim) time.
struct States {
    before: Collection<bson::Document>,
    after: Collection<bson::Document>,
    interim: Option<Collection<bson::Document>>,
    /// See [`Interim::missed`].
    missed: usize,
}

/// One pass through all differences.
struct Pass<'a> {
    undo: &'a Undo,
    collection: Collection<bson::Document>,
    states: &'a States,
    shard_key: &'a [String],
    summary: Summary,
    /// What a unique index has refused, with the reasons. Later writes may make room.
    blocked: Vec<(Difference, String)>,
    blocked_bytes: usize,
}

impl Undo {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = &Remote::connect_with_timeout(global, TIMEOUT).await?;
        let client = &remote.client;
        let (name, now_ms) = (self.namespace.to_string(), jiff::Timestamp::now().as_millisecond());
        let times = [self.from.0 - 1, self.to.map_or(now_ms, |to| to.0.min(now_ms))];
        if times[0] >= times[1] {
            return Err(Fail::usage("--from must be in the past, and not after --to", ""));
        }
        let advice = "if it was dropped, see `millpond collection undrop` and `millpond restore`";
        let found = Metadata::fetch(client, &self.namespace).await;
        let metadata = found.map_err(|fail| Fail { advice: advice.into(), ..fail })?;
        if metadata.is_view() {
            return Err(Fail::new(
                format!("{name} is a view"),
                "name the collection that it reads",
            ));
        } else if metadata.is_capped() {
            let message = format!("{name} is capped, so old documents would push out new ones");
            return Err(Fail::new(
                message,
                "restore it under another name: see `millpond restore --help`",
            ));
        }
        let at = |ms| client.collection(&name).at(Instant(ms).system_time());
        let found = at(times[0]).find_one(bson::doc! {}).await;
        if !matches!(found, Err(Error::Command { code: SNAPSHOT_TOO_OLD, .. })) {
            let Interim { time_ms, missed } = self.interim(remote, &name, times).await?;
            let states = States {
                before: at(times[0]),
                after: at(times[1]),
                interim: time_ms.map(at),
                missed,
            };
            return self.show_and_apply(client, (&states, &metadata), times, out).await;
        }
        // Rights on the collection's database must not extend to the copies.
        let database = format!("undo_{now_ms}");
        out.note(format!(
            "the history of {name} no longer reaches that far: restoring it into the temporary database {database}"
        ));
        let undo = async {
            let copy = async |side: &str, time_ms| {
                let copy = format!("{database}.{side}");
                let mut command = restore::command(Some(&name), Some(time_ms), Some(&copy));
                restore::add_repository(
                    &mut command,
                    self.backup.as_ref().zip(self.key_file.as_ref()),
                )?;
                let ended = follow(client, latest(client, command).await?, out).await?;
                (ended.state == "done")
                    .then(|| client.collection(&copy))
                    .ok_or_else(|| failed(&ended))
            };
            let (before, after) = (copy("before", times[0]).await?, copy("after", times[1]).await?);
            let Interim { time_ms, missed } =
                self.interim(remote, &format!("{database}.after"), times).await?;
            let mut states = States { before, after, interim: None, missed };
            if let Some(time_ms) = time_ms {
                states.interim = Some(copy("interim", time_ms).await?);
            }
            self.show_and_apply(client, (&states, &metadata), times, out).await
        };
        let result = undo.await;
        client.run_command(&database, bson::doc! {"dropDatabase": 1}).await?;
        for side in ["before", "after", "interim"] {
            // A copy may be missing, and any other expires by itself.
            let _ = client.run_command(&database, bson::doc! {"purgeCollection": side}).await;
        }
        result
    }

    async fn interim(&self, remote: &Remote, collection: &str, times: [i64; 2]) -> Result<Interim> {
        let undoes = |kind| self.only.contains(&kind);
        if !undoes(Kind::Deletes) || undoes(Kind::Updates) && undoes(Kind::Inserts) {
            return Ok(Interim::default());
        }
        Interim::find(remote, collection, times).await
    }

    async fn show_and_apply(
        &self,
        client: &Client,
        (states, metadata): (&States, &Metadata),
        times: [i64; 2],
        out: &mut Out,
    ) -> Result {
        let shard_key = &metadata.shard_key();
        if shard_key.iter().any(|field| field != "_id") {
            // The key is a part of a document's identity, and could change before it was the key.
            let shards = client
                .run_command("admin", bson::doc! {"listChunks": self.namespace.to_string()})
                .await?;
            if shards
                .get_datetime("keySince")
                .is_ok_and(|since| since.timestamp_millis() >= times[0])
            {
                let advice =
                    "restore it beside the original with `millpond restore --as`, and compare";
                return Err(Fail::new(
                    "the collection has got another shard key since then",
                    advice,
                ));
            }
        }
        let pass = |is_applied| Pass {
            undo: self,
            collection: client.collection(&self.namespace.to_string()),
            states,
            shard_key,
            summary: Summary { is_applied, missed: states.missed, ..<_>::default() },
            blocked: Vec::new(),
            blocked_bytes: 0,
        };
        let planned = pass(false).run(out).await?;
        if planned.reverted.count > 0 && metadata.is_time_series() {
            let message = "the measurements of a time series cannot be replaced";
            return Err(Fail::new(
                message,
                "give `--only deletes`, or restore it under another name",
            ));
        }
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
        if states.missed > 0 {
            out.note(format!("warning: {} documents were written and deleted between these times, and may not get their last versions: undo shorter periods, the latest first", states.missed));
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
        let done = pass(true).run(out).await?;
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
}

impl Pass<'_> {
    /// Changes nothing unless the summary [is applied](Summary::is_applied).
    async fn run(mut self, out: &Out) -> Result<Summary> {
        let mut progress = Progress::new(out, None).of("documents");
        let mut before = Walk::open(&self.states.before, self.shard_key).await?;
        let mut after = Walk::open(&self.states.after, self.shard_key).await?;
        let mut interim = match &self.states.interim {
            Some(state) => Some(Walk::open(state, self.shard_key).await?),
            None => None,
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            let mut firsts = Vec::new();
            for walk in [&mut before, &mut after].into_iter().chain(&mut interim) {
                firsts.extend(walk.peek().await?);
            }
            let Some(next) = firsts.into_iter().min() else { break };
            let mut difference =
                Difference { before: before.take(&next), after: after.take(&next) };
            // What was written before a delete stays, unless that counts as the mistake too.
            let written = if difference.before.is_some() { Kind::Updates } else { Kind::Inserts };
            let last = interim.as_mut().and_then(|it| it.take(&next));
            if last.is_some() && difference.after.is_none() && !self.undo.only.contains(&written) {
                difference.before = last;
            }
            progress.add(1, difference.bytes() as u64);
            progress.at(progress.records);
            if self.undo.only.contains(&difference.kind())
                && !is_equal(&difference.before, &difference.after)
            {
                bytes += difference.bytes();
                batch.push(difference);
            }
            if batch.len() >= BATCH_DOCUMENTS || bytes >= BATCH_BYTES {
                self.settle_matches(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.settle_matches(batch).await?;
        self.retry_blocked().await?;
        progress.finish();
        Ok(self.summary)
    }

    /// Reverts those of the differences that match the query.
    async fn settle_matches(&mut self, mut batch: Vec<Difference>) -> Result {
        if let Some(query) = self.undo.query.as_ref().filter(|_| !batch.is_empty()) {
            let query = Document::from_bytes(query.to_vec().map_err(invalid)?).map_err(invalid)?;
            let filter = doc! {"$and": [filter_of(&batch), query]};
            let (mut matches, States { before, after, interim, .. }) = (Vec::new(), self.states);
            for state in [before, after].into_iter().chain(interim) {
                matches.push(find(state, &filter, self.shard_key).await?);
            }
            // The version counts that the difference has, in whichever state it is.
            let is_match = |it: &Document| {
                let key = identity(it, self.shard_key);
                matches.iter().any(|found| {
                    found.get(&key).is_some_and(|other| other.as_bytes() == it.as_bytes())
                })
            };
            batch.retain(|it| it.document().is_some_and(is_match));
        }
        self.settle(batch).await
    }

    /// Tries the blocked documents again for as long as one of them finds room. The order turns
    /// each time, so that a chain such as that of `$inc` ends in one round.
    async fn retry_blocked(&mut self) -> Result {
        let mut count = usize::MAX;
        while self.blocked.len() < std::mem::replace(&mut count, self.blocked.len()) {
            let conflicts = std::mem::take(&mut self.summary.conflicts);
            self.blocked_bytes = 0;
            for (difference, _) in std::mem::take(&mut self.blocked).into_iter().rev() {
                self.settle(vec![difference]).await?;
            }
            self.summary.conflicts = conflicts;
        }
        self.blocked.drain(..).for_each(|(_, why)| self.summary.refused.add(|| why));
        Ok(())
    }

    /// Reverts differences. After each write it reads the documents again, until nothing is left.
    async fn settle(&mut self, mut batch: Vec<Difference>) -> Result {
        for attempt in 0..ATTEMPTS {
            if batch.is_empty() {
                return Ok(());
            }
            let mut present = find(&self.collection, &filter_of(&batch), self.shard_key).await?;
            let mut writes = Vec::new();
            for difference in std::mem::take(&mut batch) {
                let now = difference
                    .document()
                    .and_then(|it| present.remove(&identity(it, self.shard_key)));
                let Reverted { document, has_conflict } =
                    revert(difference.before.as_ref(), difference.after.as_ref(), now.as_ref());
                if attempt == 0 && has_conflict {
                    self.summary.conflicts.add(|| show(difference.id()));
                }
                if !is_equal(&document, &now) {
                    if attempt == 0 {
                        self.summary.count(&now, &document);
                    }
                    writes.push(Write { difference, now, document });
                }
            }
            if self.summary.is_applied {
                batch = self.write(writes, attempt == 0).await?;
            }
        }
        let busy =
            Fail::new("other clients keep changing the same documents", "run the command again");
        if batch.is_empty() { Ok(()) } else { Err(busy) }
    }

    /// Sends the writes. Returns the differences to look at again, because a document may have changed.
    async fn write(&mut self, mut writes: Vec<Write>, is_first: bool) -> Result<Vec<Difference>> {
        for write in Vec::from_iter(
            writes
                .extract_if(.., |it| it.bytes() > STATEMENT_BYTES_MAX && it.command() == "update"),
        ) {
            self.refuse(write, "it is too large to be replaced by this command", false);
        }
        let mut again = Vec::new();
        for (name, list) in [("delete", "deletes"), ("update", "updates"), ("insert", "documents")]
        {
            loop {
                let mut bytes = 0;
                let fits = |it: &mut Write| {
                    let fits = it.command() == name
                        && (bytes == 0 || bytes + it.bytes() <= 2 * BATCH_BYTES);
                    bytes += if fits { it.bytes() } else { 0 };
                    fits
                };
                let some = Vec::from_iter(writes.extract_if(.., fits));
                if some.is_empty() {
                    break;
                }
                let statements = Array::from_iter(some.iter().map(Write::statement));
                let keeps_timestamps = (name != "delete").then_some(true);
                let mut command = DocumentBuilder::new();
                command.append(name, &*self.undo.namespace.collection).append(list, statements);
                command
                    .append("ordered", false)
                    .append_some("bypassEmptyTsReplacement", keeps_timestamps);
                let command =
                    bson::RawDocumentBuf::from_bytes(command.finish().as_bytes().to_vec());
                let result = self.collection.run_write(command.map_err(invalid)?).await?;
                for (index, write) in some.into_iter().enumerate() {
                    let error = result.write_errors.iter().find(|error| error.index == index);
                    // If it is still taken after another look, a collation makes two ids equal.
                    let is_taken = |message: &str| is_first && message.contains("index: _id_ ");
                    match error.filter(|it| it.code != DUPLICATE_KEY || !is_taken(&it.message)) {
                        Some(error) => {
                            self.refuse(write, &error.message, error.code == DUPLICATE_KEY)
                        }
                        None => again.push(write.difference),
                    }
                }
            }
        }
        Ok(again)
    }

    fn refuse(&mut self, write: Write, why: &str, is_blocked: bool) {
        let count = &mut self.summary.tally(&write.now, &write.document).count;
        *count = count.saturating_sub(1);
        let why = format!("{}: {why}", show(write.difference.id()));
        if is_blocked && self.blocked_bytes < REFUSED_BYTES_MAX {
            self.blocked_bytes += write.difference.bytes();
            self.blocked.push((write.difference, why));
        } else {
            self.summary.refused.add(|| why);
        }
    }
}

/// Returns a filter for the ids of these documents.
fn filter_of(batch: &[Difference]) -> Document {
    doc! {"_id": {"$in": Array::from_iter(batch.iter().filter_map(Difference::id))}}
}

/// Turns the document that is there `now` into another.
struct Write {
    difference: Difference,
    now: Option<Document>,
    document: Option<Document>,
}

impl Write {
    fn command(&self) -> &'static str {
        match (&self.now, &self.document) {
            (None, _) => "insert",
            (_, None) => "delete",
            _ => "update",
        }
    }

    fn bytes(&self) -> usize {
        self.now.iter().chain(&self.document).map(Document::byte_len).sum()
    }

    fn statement(&self) -> Document {
        let Some(now) = &self.now else { return self.document.clone().unwrap_or_default() };
        let filter =
            doc! {"_id": {"$eq": now.get("_id")}, "$expr": {"$eq": ["$$ROOT", {"$literal": now}]}};
        match &self.document {
            // A plain replacement cannot have names that begin with `$`.
            Some(new) => doc! {"q": filter, "u": [{"$replaceWith": {"$literal": new}}]},
            None => doc! {"q": filter, "limit": 1},
        }
    }
}

impl Difference {
    fn kind(&self) -> Kind {
        match (&self.before, &self.after) {
            (None, _) => Kind::Inserts,
            (_, None) => Kind::Deletes,
            _ => Kind::Updates,
        }
    }

    fn document(&self) -> Option<&Document> {
        self.before.as_ref().or(self.after.as_ref())
    }

    fn id(&self) -> Option<ValueRef<'_>> {
        self.document()?.get("_id")
    }

    fn bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(Document::byte_len).sum()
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
