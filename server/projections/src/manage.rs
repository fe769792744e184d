//! Creates, lists, changes and drops projections.

use crate::{
    Projections,
    definition::{Definition, Source},
    version::{
        Controls, Feed, PROGRESS, Progress, Version, option_of, progress_namespace, quarantine_of,
        split_name,
    },
};
use millpond_bson::{Document, ValueRef, doc};
use millpond_metadata::catalog::{Collection, Namespace, OPTIONS_BYTES_MAX, names::NAME_BYTES_MAX};
use millpond_node::meta::Change;
use millpond_query::{Code, Pipeline};
use millpond_router::{
    DocumentError, PROJECTION_OPTION as OPTION, ReadOptions, Result, Target,
    concurrent::try_join_all, options_of,
};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{Action, Modify, ShardId, Write, call::StableOffset};
use millpond_wire::messages::{DeleteTopic, Done, Kind};
use std::time::Duration;

/// Interval at which a swap checks whether its version has caught up.
const SWAP_POLL: Duration = Duration::from_millis(100);
/// How long the rate of the last batch counts as that of its partition.
const RATE_MS: i64 = 2_000;
const SOURCE_GONE: &str = "its source was deleted, renamed or sharded";

/// A change of one version of a projection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectionChange {
    /// Stops its workers. A batch that is under way may still commit.
    Pause,
    /// Starts them again.
    Resume,
    /// Processes the records that are in its quarantine topic again.
    Retry,
    /// Changes nothing, but waits until it has processed all records so far.
    Wait,
    /// Waits likewise, and then makes it the active version.
    Swap,
    /// Makes it the active version at once.
    ForceSwap,
}

impl Projections<'_> {
    /// Adds a version to a projection, unless the newest has this definition and no `from`. The
    /// first version becomes the active one. Returns the number.
    ///
    /// `authorize` receives the full names of the collections that the pipeline joins.
    pub async fn create_projection(
        self,
        name: &Namespace,
        definition: &Definition,
        authorize: impl FnOnce(&[String]) -> Result<()>,
    ) -> Result<u32> {
        let source_id = self.check_definition(name, definition, authorize).await?;
        let newest = self.versions(name).await?.pop();
        let is_same = |it: &&Version| {
            it.definition.spec == definition.spec
                && it.source(&self.core.catalog.borrow()).is_some_and(|it| it.topic_id == source_id)
        };
        let same =
            newest.as_ref().filter(is_same).filter(|_| !definition.spec.contains_key("from"));
        let check_view = |view: &Collection| match active_of(name, &options_of(view)) {
            Some(_) => Ok(()),
            None => {
                let message = format!("{name} exists, and is not a projection");
                Err(DocumentError::failed(Code::NAMESPACE_EXISTS, message))
            }
        };
        self.documents
            .metadata()
            .lookup(name)
            .map_or(Ok(()), |view| check_view(&view.collection))?;
        let (namespace, number) = match same {
            Some(same) => (same.namespace().clone(), same.number),
            None => {
                let after = newest.as_ref().map_or(0, |it| it.number);
                self.create_version(name, after, definition, source_id).await?
            }
        };
        let options = view_of(&namespace, definition);
        check_view(&self.documents.namespaces().create(name, &options).await?.collection)?;
        if let Some((view, active)) = self.active(name)
            && self.versions(name).await?.iter().all(|version| version.number != active)
        {
            // The collection of the active version was dropped.
            self.replace_options(&view, &options).await?;
        }
        Ok(number)
    }

    /// Creates the first version after the number `after` whose names are free. Others may own a
    /// collection or a topic of such a name, which the projection must not touch.
    async fn create_version(
        self,
        name: &Namespace,
        after: u32,
        definition: &Definition,
        source_id: u64,
    ) -> Result<(Namespace, u32)> {
        for number in (after..u32::MAX).map(|before| before + 1) {
            let namespace =
                Namespace::new(name.database(), &format!("{}.v{number}", name.collection()))?;
            if quarantine_of(&namespace).len() > NAME_BYTES_MAX {
                let message = "the name leaves no room for that of a quarantine topic";
                return Err(DocumentError::failed(Code::INVALID_NAMESPACE, message));
            }
            let is_taken = |topic: &str| self.core.catalog.borrow().topic(topic).is_some();
            if is_taken(&namespace.topic()) || is_taken(&quarantine_of(&namespace)) {
                continue;
            }
            let uuid = self.documents.new_uuid();
            let option =
                option_of((&namespace, uuid), &definition.spec, source_id, Controls::default());
            let created = self
                .documents
                .namespaces()
                .create_with(&namespace, uuid, &doc! {(OPTION): option})
                .await?;
            if created.collection.uuid == uuid {
                return Ok((namespace, number));
            }
            break;
        }
        let message = format!("another command is creating a version of {name}: try again");
        Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message))
    }

    /// Checks the stages and the topics of a definition. Returns the id of its source's topic.
    async fn check_definition(
        self,
        name: &Namespace,
        definition: &Definition,
        authorize: impl FnOnce(&[String]) -> Result<()>,
    ) -> Result<u64> {
        let invalid = |message: &str| DocumentError::failed(Code::INVALID_OPTIONS, message);
        if definition.spec.byte_len() > OPTIONS_BYTES_MAX / 2 {
            return Err(invalid("the definition of a projection can have at most 32 KiB"));
        }
        let stages = definition.pipeline.clone();
        let parse = move |context| {
            let pipeline = Pipeline::parse(stages.view(), context)?;
            Ok((pipeline.foreign_collections(), pipeline.sink().is_some()))
        };
        let (joined, has_sink) =
            self.documents.parser().parse(None, &ReadOptions::default(), parse).await?;
        if has_sink {
            return Err(invalid("a projection cannot have $out or $merge"));
        }
        authorize(&Vec::from_iter(joined.iter().map(|it| format!("{}.{it}", name.database()))))?;
        let source = definition.source_topic();
        if let Some(emitted) = definition.emit.as_deref() {
            self.documents.transactions().find_destination(emitted).await?;
            if emitted == source {
                return Err(invalid("a projection cannot emit to its source"));
            }
        }
        self.documents.metadata().catch_up().await?;
        let catalog = self.core.catalog.borrow();
        let missing = format!("the source {source} does not exist: create it first");
        let topic = catalog
            .topic(&source)
            .ok_or_else(|| DocumentError::failed(Code::NAMESPACE_NOT_FOUND, missing))?;
        match (&definition.source, &topic.collection) {
            _ if topic.internal || source == PROGRESS => {
                Err(invalid("an internal topic cannot be a source"))
            }
            (Source::Topic(_), None) => Ok(topic.topic_id),
            (Source::Collection(_), Some(it)) if !options_of(it).contains_key("viewOn") => {
                Ok(topic.topic_id)
            }
            _ => Err(invalid(
                "the source must be a plain topic, or a collection that is not a view; for a \
 projection, name one of its versions",
            )),
        }
    }

    /// Returns the versions of a projection, the oldest first.
    async fn versions(self, name: &Namespace) -> Result<Vec<Version>> {
        let mut all = self.all_versions(name.database()).await?;
        all.retain(|version| version.name == *name);
        Ok(all)
    }

    async fn all_versions(self, database: &str) -> Result<Vec<Version>> {
        let targets = self.documents.metadata().resolve_all(database).await?;
        let mut all = Vec::from_iter(targets.into_iter().filter_map(Version::of));
        all.sort_by(|a, b| (&a.name, a.number).cmp(&(&b.name, b.number)));
        Ok(all)
    }

    /// Returns one version or, without a number, all. Fails if there is none.
    async fn selected(self, name: &Namespace, number: Option<u32>) -> Result<Vec<Version>> {
        let mut all = self.versions(name).await?;
        all.retain(|version| number.is_none_or(|number| version.number == number));
        if all.is_empty() {
            let which = number.map(|number| format!("version {number} of ")).unwrap_or_default();
            let message = format!("{which}the projection {name} does not exist");
            return Err(DocumentError::failed(Code::NAMESPACE_NOT_FOUND, message));
        }
        Ok(all)
    }

    /// Returns the view of a projection, and the number of the version that it shows.
    fn active(self, name: &Namespace) -> Option<(Target, u32)> {
        let view = self.documents.metadata().lookup(name)?;
        let number = active_of(name, &options_of(&view.collection))?;
        Some((view, number))
    }

    /// Describes the versions of the projections of a database that `is_listed` accepts.
    pub async fn list_projections(
        self,
        database: &str,
        is_listed: impl Fn(&Namespace) -> bool,
    ) -> Result<Vec<Document>> {
        let mut described = Vec::new();
        for version in self.all_versions(database).await?.iter().filter(|it| is_listed(&it.name)) {
            described.push(self.describe_version(version).await?);
        }
        Ok(described)
    }

    async fn describe_version(self, version: &Version) -> Result<Document> {
        let (feeds, now_ms) = (self.ends_of(version).await?, self.core.record_ms());
        let all = self.progress_of(version, &feeds).await?;
        let sum = |count: fn(&Progress) -> u64| all.iter().map(count).sum::<u64>() as i64;
        let lags = feeds.iter().zip(&all).map(|((feed, end), it)| {
            let catalog = self.core.catalog.borrow();
            let source = catalog.topic_by_id(feed.topic_id);
            let gaps = source.map(|topic| catalog.listed_gaps(&topic.name, feed.partition));
            millpond_wire::messages::Gap::count(&gaps.unwrap_or_default(), it.next.0..end.0)
        });
        let recent = all.iter().filter(|it| now_ms - it.updated_ms < RATE_MS);
        let is_gone = version.source(&self.core.catalog.borrow()).is_none();
        let error = all.iter().find_map(|it| it.error.as_deref());
        Ok(doc! {
            "name": version.name.collection(),
            "version": version.number as i32,
            "active": self.active(&version.name).is_some_and(|it| it.1 == version.number),
            "paused": version.controls.is_paused,
            "lag": lags.sum::<u64>() as i64,
            "recordsPerSecond": recent.map(|it| it.rate).sum::<u64>() as i64,
            "records": sum(|it| it.records),
            "quarantined": sum(|it| it.quarantined),
            "late": sum(|it| it.late),
            "missed": sum(|it| it.missed),
            "error": is_gone.then_some(SOURCE_GONE).or(error),
            "quarantine": version.quarantine(),
            "definition": &version.definition.spec,
        })
    }

    /// Returns the feeds of a version, each with the offset up to which it has records to process.
    async fn ends_of(self, version: &Version) -> Result<Vec<(Feed, Offset)>> {
        let end_of = async |feed: Feed| match feed.is_retry {
            true => Ok((feed, Offset(version.controls.retry_end))),
            false => self.end_of(feed.topic_id, feed.partition).await.map(|end| (feed, end)),
        };
        let feeds = version.feeds(&self.core.catalog.borrow());
        try_join_all(&self.core.rt, feeds.into_iter().map(end_of)).await
    }

    async fn end_of(self, topic_id: u64, number: u32) -> Result<Offset> {
        let end =
            self.documents.shards().at_shard(ShardId { topic_id, number }, &StableOffset).await?;
        Ok(end.unwrap_or(Offset(0)))
    }

    /// Returns the progress of each of these feeds.
    async fn progress_of(
        self,
        version: &Version,
        feeds: &[(Feed, Offset)],
    ) -> Result<Vec<Progress>> {
        // They are in the order of their `_id`.
        let stored = self.read_progress(version.progress_filter()).await?;
        let of_feed = |(feed, _): &(Feed, Offset)| {
            let id = version.progress_id(*feed);
            let found = stored.binary_search_by_key(&Some(&id[..]), |it| it.get("_id")?.as_str());
            found.map(|at| Progress::of(&stored[at])).unwrap_or_default()
        };
        Ok(feeds.iter().map(of_feed).collect())
    }

    /// Changes one version of a projection. Without a number, a swap applies to the newest version,
    /// and any other change to all. Returns the number of the last one.
    pub async fn change_projection(
        self,
        name: &Namespace,
        number: Option<u32>,
        change: ProjectionChange,
    ) -> Result<u32> {
        let all = self.selected(name, number).await?;
        let newest = all.last().ok_or_else(|| DocumentError::not_found(name))?;
        if change == ProjectionChange::Wait {
            for version in &all {
                self.documents.until_deadline(self.await_caught_up(version)).await?;
            }
            return Ok(newest.number);
        }
        if change == ProjectionChange::Swap {
            self.documents.until_deadline(self.await_caught_up(newest)).await?;
        }
        if matches!(change, ProjectionChange::Swap | ProjectionChange::ForceSwap) {
            let (view, _) = self.active(name).ok_or_else(|| DocumentError::not_found(name))?;
            self.replace_options(&view, &view_of(newest.namespace(), &newest.definition)).await?;
            return Ok(newest.number);
        }
        for version in &all {
            let mut controls = version.controls;
            match change {
                ProjectionChange::Retry => {
                    (controls.retry_topic_id, controls.retry_end) =
                        self.quarantined(version).await?
                }
                _ => controls.is_paused = change == ProjectionChange::Pause,
            }
            let options = version.options_with(version.source_id, controls);
            self.replace_options(&version.target, &options).await?;
        }
        Ok(newest.number)
    }

    /// Returns the id and the end of a version's quarantine topic.
    async fn quarantined(self, version: &Version) -> Result<(u64, u64)> {
        if matches!(version.definition.source, Source::Collection(_)) {
            let message = "a document is processed again when it changes, and cannot be retried";
            return Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message));
        }
        let topic_id =
            self.core.catalog.borrow().topic(&version.quarantine()).map(|it| it.topic_id);
        let Some(topic_id) = topic_id else { return Ok((0, 0)) };
        self.end_of(topic_id, 0).await.map(|end| (topic_id, end.0))
    }

    async fn replace_options(self, target: &Target, options: &Document) -> Result<()> {
        if self.documents.namespaces().set_options(&target.collection, options).await? {
            return Ok(());
        }
        let message =
            format!("another command has changed {}: try again", target.collection.namespace);
        Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message))
    }

    /// Waits until a version has processed the records that its source has now.
    async fn await_caught_up(self, version: &Version) -> Result<()> {
        let ends = self.ends_of(version).await?;
        loop {
            let all = self.progress_of(version, &ends).await?;
            let is_gone = version.source(&self.core.catalog.borrow()).is_none();
            if !is_gone && ends.iter().zip(&all).all(|((_, end), progress)| progress.next >= *end) {
                return Ok(());
            }
            let is_stopped =
                version.controls.is_paused || !version.is_current(&self.core.catalog.borrow());
            let error = all.iter().find_map(|progress| progress.error.as_deref());
            let error = is_gone.then_some(SOURCE_GONE).or(error);
            if let Some(why) = is_stopped.then_some("it is paused, or was changed").or(error) {
                let message = format!("{} cannot catch up: {why}", version.namespace());
                return Err(DocumentError::failed(Code::OPERATION_FAILED, message));
            }
            self.core.rt.sleep(SWAP_POLL).await;
        }
    }

    /// Drops one version that is not active or, without a number, the whole projection. Results and
    /// quarantined records are deleted.
    pub async fn drop_projection(self, name: &Namespace, number: Option<u32>) -> Result<()> {
        let (all, active) = (self.selected(name, number).await?, self.active(name));
        if number.is_some() && number == active.as_ref().map(|(_, active)| *active) {
            let message =
                "the active version cannot be dropped: swap first, or drop the projection";
            return Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message));
        }
        let mut targets = Vec::from_iter(all.iter().map(|version| version.target.clone()));
        targets.extend(active.filter(|_| number.is_none()).map(|(view, _)| view));
        self.documents.namespaces().drop_all(&targets).await?;
        for version in &all {
            let delete =
                Modify { multi: true, ..Modify::new(version.progress_filter(), Action::Delete) };
            let write = Write { statements: vec![delete.into()], ..Write::default() };
            self.documents.writes().write(&progress_namespace(), write, false).await?;
            let request =
                DeleteTopic { name: version.quarantine(), if_exists: true, ..<_>::default() };
            let here = self.core.change(Change::Delete(request.clone())).await.map(|_| Done {});
            self.core.peers.or_forward(Kind::DeleteTopic, &request, here).await?;
        }
        Ok(())
    }
}

/// Returns the options of the view that shows the version in `collection`.
fn view_of(collection: &Namespace, definition: &Definition) -> Document {
    doc! {"viewOn": collection.collection(), "pipeline": &definition.view}
}

/// Returns the number of the version that a view shows, if it is that of the projection `name`.
fn active_of(name: &Namespace, options: &Document) -> Option<u32> {
    let (of, number) = split_name(options.get("viewOn").and_then(ValueRef::as_str)?)?;
    (of == name.collection()).then_some(number)
}
