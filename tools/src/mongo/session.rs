//! The work between two failures: follows collections, pages and changes from a checkpoint.

use super::{
    changes::{Batch, Changes, Position},
    checkpoint::{Checkpoint, Collection, Step},
    documents::Documents,
    server::{Direction, Sides, code},
    shape::{Shape, Transfer, holds_documents, is_selected},
};
use crate::{
    error::{Error, Result},
    runner::{finding, now_ms},
};
use bson::Timestamp;
use futures_util::future::{try_join, try_join_all};
use millpond_migration::{Phase, Selection};
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// The collections that are copied or verified at once, and how long before changes get a turn.
const COLLECTIONS_AT_ONCE: usize = 4;
const PAGES_TURN: Duration = Duration::from_millis(700);
/// The shortest interval between two comparisons of options and indexes.
const RECONCILE_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// A checkpoint in which only the position has moved is written at about this rate.
const CHECKPOINT_BYTES_PER_S: usize = 2048;
const MARK_INTERVAL_MS: i64 = 1_000;
const MARKS_MAX: usize = 3_600;

pub(super) struct Session<'a> {
    pub(super) sides: Sides<'a>,
    pub(super) checkpoint: Checkpoint,
    /// The collections of the source, when they were last listed.
    pub(super) shapes: BTreeMap<String, Shape>,
    /// Some collections with an event since the caller has cleared this.
    pub(super) touched: Vec<String>,
    /// Those of these shapes that the target is known to have.
    imposed: BTreeMap<String, Shape>,
    /// The number of documents of each collection, when it was first seen.
    totals: BTreeMap<String, i64>,
    changes: Option<Changes<'a>>,
    /// The time of the position, and whether all events of that time are applied.
    reached: (Timestamp, bool),
    /// Times of the source that are not reached, each with the local time at which it was requested.
    marks: VecDeque<(Timestamp, i64)>,
    next_mark_ms: i64,
    next_reconcile: Instant,
    next_save: Instant,
}

impl<'a> Session<'a> {
    pub(super) async fn open(sides: Sides<'a>, mut checkpoint: Checkpoint) -> Result<Self> {
        let position = match checkpoint.position.take() {
            Some(position) => position,
            None => Position::At(sides.source.time().await?),
        };
        let reached = (position.time()?, false);
        checkpoint.position = Some(position);
        let (shapes, touched, imposed, totals, changes, marks) = Default::default();
        let (next_reconcile, next_save) = (Instant::now(), Instant::now());
        Ok(Self {
            sides,
            checkpoint,
            shapes,
            touched,
            imposed,
            totals,
            changes,
            reached,
            marks,
            next_mark_ms: 0,
            next_reconcile,
            next_save,
        })
    }

    pub(super) fn selection(&self) -> &Selection {
        self.checkpoint.selection.as_ref().unwrap_or(&self.sides.runner.selection)
    }

    pub(super) async fn save(&mut self) -> Result {
        let bytes = self.sides.runner.save(&self.checkpoint).await?;
        let seconds = (bytes / CHECKPOINT_BYTES_PER_S).clamp(1, 30);
        self.next_save = Instant::now() + Duration::from_secs(seconds as u64);
        Ok(())
    }

    /// Whether the target has all that the source had at this time.
    pub(super) fn has_reached(&self, time: Timestamp) -> bool {
        let is_current = |it: &Collection| it.step == Step::Follow && it.stale.is_empty();
        self.has_applied(time) && self.checkpoint.collections.values().all(is_current)
    }

    pub(super) fn has_applied(&self, time: Timestamp) -> bool {
        self.reached >= (time, true)
    }

    /// Makes the next turn open the stream again.
    pub(super) fn close_stream(&mut self) {
        self.changes = None;
    }

    pub(super) fn documents<'n>(&self, name: &'n str) -> Documents<'n>
    where
        'a: 'n,
    {
        let is_open = self.sides.direction == Direction::Reverse;
        let expires = is_open && self.shapes.get(name).is_some_and(Shape::expires);
        Documents { sides: self.sides, name, since: self.reached.0, expires }
    }

    /// Does some of each kind of work.
    pub(super) async fn turn(&mut self) -> Result {
        if Instant::now() >= self.next_reconcile {
            self.reconcile().await?;
        }
        let Err(error) = self.move_documents().await else { return Ok(()) };
        // An index that the source has just dropped may have refused a document.
        let is_outdated = async || {
            Shape::all(self.sides.source, self.selection()).await.map(|all| {
                all.iter().any(|it| self.shapes.get(&it.name).is_some_and(|known| known != it))
            })
        };
        Err(Error { is_transient: error.is_transient || is_outdated().await?, ..error })
    }

    async fn move_documents(&mut self) -> Result {
        let has_pages = self.move_pages().await?;
        // Changes get as much time as the pages, so that the source's history does not run out.
        let began = Instant::now();
        while !self.apply_changes().await? && has_pages && began.elapsed() < PAGES_TURN {}
        if has_pages || Instant::now() >= self.next_save {
            self.save().await?;
        }
        Ok(())
    }

    /// Reports the phase and how far it has come.
    pub(super) fn report(&self) {
        let all = &self.checkpoint.collections;
        let (phase, step) = match all.values().map(|it| it.step).min() {
            Some(Step::Create | Step::Copy) => (Phase::Copying, Step::Copy),
            Some(Step::Verify) => (Phase::Verifying, Step::Verify),
            Some(Step::Follow) | None => (Phase::Following, Step::Create),
        };
        let (mut done, mut total) = (0, 0);
        for (name, collection) in all {
            let count = self.totals.get(name).copied().unwrap_or(0);
            done += if collection.step > step { count } else { collection.done };
            total += count;
        }
        self.sides.runner.progress(phase, done, total);
    }

    /// Lists the collections of the source again.
    pub(super) async fn list(&mut self) -> Result {
        let all = Shape::all(self.sides.source, self.selection()).await?;
        self.shapes = all.into_iter().map(|it| (it.name.clone(), it)).collect();
        Ok(())
    }

    /// Returns the shape that a collection has at the target until the cut-over. On the way back,
    /// MongoDB stays usable without a cut-over, since Millpond may be lost.
    pub(super) fn interim(&self, shape: &Shape) -> Shape {
        if self.sides.direction == Direction::Forward { shape.closed() } else { shape.clone() }
    }

    /// Creates, drops and alters the collections of the target. Returns why an index is not
    /// built yet, if one is not.
    pub(super) async fn reconcile(&mut self) -> Result<Option<Error>> {
        let began = Instant::now();
        self.list().await?;
        self.check_history().await?;
        self.next_reconcile = Instant::now() + RECONCILE_INTERVAL_MIN.max(20 * began.elapsed());
        let gone = self.checkpoint.collections.keys().filter(|it| !self.shapes.contains_key(*it));
        let gone = Vec::from_iter(gone.cloned());
        for name in &gone {
            self.checkpoint.collections.insert(name.clone(), Collection::default());
        }
        if self.adopt().await? || !gone.is_empty() {
            self.save().await?;
        }
        for name in &gone {
            if is_selected(self.selection(), name) {
                self.sides.drop(name).await?;
            } else {
                self.sides.runner.warn(finding(name, "is no longer selected: drop its copy"));
            }
            self.checkpoint.collections.remove(name);
        }
        let (mut has_changed, mut unbuilt) = (!gone.is_empty(), None);
        for shape in Vec::from_iter(self.shapes.values().cloned()) {
            has_changed |= self.create_if_due(&shape).await?;
            if self.imposed.get(&shape.name) == Some(&shape) {
                continue;
            }
            match self.interim(&shape).impose(self.sides).await {
                Ok(()) => drop(self.imposed.insert(shape.name.clone(), shape)),
                // The copy has duplicates for as long as it lags.
                Err(error) if error.is(code::DUPLICATE_KEY) => unbuilt = Some(error),
                Err(error) if error.is(code::NAMESPACE_NOT_FOUND) => {
                    self.replace(&shape.name);
                    return self.save().await.and(Err(Error { is_transient: true, ..error }));
                }
                Err(error) if error.is_transient || error.is(code::UNAUTHORIZED) => {
                    return Err(error);
                }
                // So it may have other documents that an index refuses.
                Err(error) => {
                    self.sides.runner.warn(finding("postponed", &error.message));
                    unbuilt = Some(error);
                }
            }
        }
        if has_changed {
            self.save().await?;
        }
        if unbuilt.is_none() {
            self.sides.runner.update(|it| it.warnings.retain(|it| it.subject != "postponed"));
        }
        Ok(unbuilt)
    }

    /// Fails if the source was restored or replaced. Its change stream would just go on.
    async fn check_history(&mut self) -> Result {
        let source = self.sides.source;
        let next = source.anchor().await?;
        if let Some(anchor) = self.checkpoint.anchor.filter(|_| next.is_some())
            && source.has_lost(anchor).await?
        {
            let message = "MongoDB's oplog lacks an entry that it had: it was restored or replaced, or has moved on";
            return Err(Error::fatal(
                message,
                "to replace the copy by what it has now, add --restart",
            ));
        }
        self.checkpoint.anchor = next;
        Ok(())
    }

    /// Notes new collections, and those that another has replaced. Returns whether there are any.
    async fn adopt(&mut self) -> Result<bool> {
        let mut has_changed = false;
        for (name, shape) in &self.shapes {
            match self.checkpoint.collections.get_mut(name) {
                Some(known)
                    if known.transfer == shape.transfer()
                        && (known.uuid.is_none() || known.uuid == shape.uuid) =>
                {
                    known.uuid.clone_from(&shape.uuid);
                    continue;
                }
                None if holds_documents(self.sides.target, name).await? => {
                    let message =
                        format!("{name} has documents at {} already", self.sides.target.name);
                    return Err(Error::fatal(
                        message,
                        "drop it there, or leave it out with --exclude",
                    ));
                }
                _ => has_changed = true,
            }
            let new = Collection {
                uuid: shape.uuid.clone(),
                transfer: shape.transfer(),
                ..Collection::default()
            };
            self.checkpoint.collections.insert(name.clone(), new);
        }
        Ok(has_changed)
    }

    async fn create_if_due(&mut self, shape: &Shape) -> Result<bool> {
        let (name, interim) = (&shape.name, self.interim(shape));
        let is_live = shape.transfer() == Transfer::Live;
        let known = self.checkpoint.collections.entry(name.clone()).or_default();
        let is_due = known.step == Step::Create;
        if is_live && (is_due || !self.totals.contains_key(name)) {
            self.totals.insert(name.clone(), self.sides.source.count(name).await?);
        }
        if is_due {
            self.imposed.remove(name);
            interim.recreate(self.sides).await?;
            known.begin(if is_live { Step::Copy } else { Step::Follow });
        }
        Ok(is_due)
    }

    /// Makes a collection move again from its beginning.
    fn replace(&mut self, name: &str) {
        if let Some(known) = self.checkpoint.collections.get_mut(name) {
            *known = Collection::default();
        }
        self.next_reconcile = Instant::now();
    }

    /// Copies or verifies pages of some collections. Returns whether there were any.
    async fn move_pages(&mut self) -> Result<bool> {
        let all = &self.checkpoint.collections;
        let step = all.values().map(|it| it.step).filter(|it| *it != Step::Create).min();
        let due = all.iter().filter(|(_, it)| Some(it.step) == step && it.step != Step::Follow);
        let names = Vec::from_iter(due.take(COLLECTIONS_AT_ONCE).map(|(name, _)| name.clone()));
        let documents = Vec::from_iter(names.iter().map(|name| self.documents(name)));
        let chosen =
            self.checkpoint.collections.iter_mut().filter(|(name, _)| names.contains(name));
        try_join_all(chosen.zip(documents).map(|((_, it), documents)| move_pages(documents, it)))
            .await?;
        Ok(!names.is_empty())
    }

    /// Applies a batch of events. Returns whether the stream has no more at the moment.
    async fn apply_changes(&mut self) -> Result<bool> {
        self.mark().await?;
        let changes = match (&mut self.changes, &self.checkpoint.position) {
            (Some(changes), _) => changes,
            (None, Some(position)) => {
                self.changes.insert(Changes::open(self.sides.source, position).await?)
            }
            (None, None) => unreachable!("a session is opened with a position"),
        };
        let (batch, position) = changes.next().await?;
        let is_complete = batch.is_complete;
        if let Some(position) = position {
            self.reached = (position.time()?, is_complete).max(self.reached);
            self.checkpoint.position = Some(position);
        }
        // A failure ends the session, so its position is never saved without these effects.
        self.note(batch);
        let is_due = |it: &Collection| it.step != Step::Create && !it.stale.is_empty();
        let due = self.checkpoint.collections.iter().filter(|(_, it)| is_due(it));
        let due = Vec::from_iter(due.map(|(name, it)| (name.clone(), it.stale.clone())));
        for some in due.chunks(COLLECTIONS_AT_ONCE) {
            let refreshed =
                some.iter().map(|(name, keys)| self.documents(name).refresh(keys.clone()));
            for ((name, _), deferred) in some.iter().zip(try_join_all(refreshed).await?) {
                self.checkpoint.collections.entry(name.clone()).or_default().stale = deferred;
            }
        }
        while let Some((_, ms)) = self.marks.pop_front_if(|(time, _)| self.reached >= (*time, true))
        {
            self.sides.runner.update(|it| it.current_ms = Some(ms));
        }
        Ok(is_complete)
    }

    fn note(&mut self, Batch { keys, written, replaced, .. }: Batch) {
        for name in replaced {
            if is_selected(self.selection(), &name) {
                self.replace(&name);
                self.touch(name);
            }
        }
        for (name, keys) in keys {
            let shape = self.shapes.get(&name);
            // A TTL index deletes documents even after the clients have stopped.
            if is_selected(self.selection(), &name)
                && (written.contains(&name) || !shape.is_some_and(Shape::expires))
            {
                self.touch(name.clone());
            }
            let is_live = self.shapes.get(&name).is_some_and(|it| it.transfer() == Transfer::Live);
            match self.checkpoint.collections.get_mut(&name) {
                Some(known) if is_live && known.step != Step::Create => known.stale.extend(keys),
                // Its copy is still to come, and reads what these events have written.
                _ => {}
            }
        }
    }

    fn touch(&mut self, name: String) {
        if self.touched.len() < 3 && !self.touched.contains(&name) {
            self.touched.push(name);
        }
    }

    /// Notes the time of the source now and then. The lag is the age of the last one that is reached.
    async fn mark(&mut self) -> Result {
        let now_ms = now_ms();
        if now_ms >= self.next_mark_ms && self.marks.len() < MARKS_MAX {
            self.next_mark_ms = now_ms + MARK_INTERVAL_MS;
            let reply = self.sides.source.run("admin", bson::doc! {"ping": 1}).await?;
            self.marks.push_back((reply.get_timestamp("operationTime")?, now_ms));
        }
        Ok(())
    }
}

/// Copies or verifies pages for one turn. Each is read while the one before is written or compared.
async fn move_pages(documents: Documents<'_>, collection: &mut Collection) -> Result {
    let (began, step) = (Instant::now(), collection.step);
    let mut page = Some(documents.page(collection.next.clone(), None).await?);
    while let Some(this) = page {
        let following = async {
            let from = this.next.clone().filter(|_| began.elapsed() < PAGES_TURN);
            if from.is_some() {
                documents.page(from, Some(&this)).await.map(Some)
            } else {
                Ok(None)
            }
        };
        let differing = async {
            if step == Step::Copy {
                documents.copy(&this).await
            } else {
                documents.compare(&this).await
            }
        };
        let keys;
        (page, keys) = try_join(following, differing).await?;
        collection.stale.extend(keys);
        collection.done += this.documents.len() as i64;
        collection.next = this.next;
    }
    if collection.next.is_none() {
        collection.begin(if step == Step::Copy { Step::Verify } else { Step::Follow });
    }
    Ok(())
}
