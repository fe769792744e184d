//! The agent's part in keeping the topics of this region and the map alike: it creates and deletes
//! copies, adds the topics that a pattern or a projection calls for, and publishes their progress.

use crate::{
    Regions,
    logs::CALL_TIMEOUT,
    messages::{Progress, Result, caller, refused, unavailable, within},
};
use millpond_bson::ValueRef;
use millpond_metadata::catalog::{
    Catalog, Namespace, Topic,
    regions::{
        Definition, Edit, Lack, Mode, Opening, RegionId, Stream, is_internal, journal_name, matches,
    },
};
use millpond_node::meta::Change;
use millpond_partition::regional::{QUARANTINE_SUFFIX, follows_patterns};
use millpond_router::{PROJECTION_OPTION, options_of};
use millpond_runtime::Rt;
use millpond_wire::messages::{Code, DeleteTopic, Failure};
use std::time::Duration;

/// The topics that one version of the map adds.
const ADOPTED_MAX: usize = 32;
/// The gaps that the map keeps besides the last of each partition. A region that is added later
/// knows only those, and counts the others as records.
const OLD_GAPS_MAX: usize = 512;
/// How long a change waits until the map has it, and how often it looks.
const PUBLISH_WITHIN: Duration = Duration::from_secs(10);
const PUBLISH_POLL: Duration = Duration::from_millis(10);
/// How long a deletion waits for the other regions.
const DELETE_WAIT: Duration = Duration::from_secs(2);

/// Returns the source of the projection whose version, view or quarantine a topic is.
pub(crate) fn source_of<'a>(catalog: &'a Catalog, topic: &Topic) -> Option<&'a Topic> {
    let version = match &topic.collection {
        None => catalog.topic(topic.name.strip_suffix(QUARANTINE_SUFFIX)?)?,
        Some(collection) => match options_of(collection).get("viewOn").and_then(ValueRef::as_str) {
            Some(on) => {
                catalog.collection(&Namespace::new(collection.namespace.database(), on).ok()?)?
            }
            None => topic,
        },
    };
    let options = options_of(version.collection.as_ref()?);
    let id = options.get(PROJECTION_OPTION)?.as_document()?.get("sourceId")?.as_i64()? as u64;
    // The id in the options of a copy is that of another region, but the version has the same home.
    if catalog.stream_of(version).is_some() {
        catalog.topic(&version.name)
    } else {
        catalog.topic_by_id(id)
    }
}

/// Whether a topic could be replicated, and is not.
fn is_local(catalog: &Catalog, topic: &Topic) -> bool {
    let is_unfinished = topic.provisional || topic.restored_by != 0;
    let is_doomed = catalog.regions().doomed.contains(&topic.topic_id);
    !(topic.internal || topic.is_hidden() || is_unfinished || is_doomed)
        && catalog.stream_of(topic).is_none()
}

/// Whether a collection has had a handover. Other regions cannot read its later shards.
pub(crate) fn was_split(topic: &Topic) -> bool {
    topic.shards().is_some_and(|map| map.changed_at() > 0)
}

/// Returns the stream that a local topic must become, because of a pattern or of its source.
fn stream_for(catalog: &Catalog, topic: &Topic, me: RegionId, id: u64) -> Option<Stream> {
    let map = &catalog.regions().map;
    let (key, home, mode, policy, is_new) = match source_of(catalog, topic) {
        Some(source) => {
            let it = catalog.stream_of(source).filter(|it| it.author().is_some())?;
            (it.group(&source.name), it.home, it.mode, Vec::new(), map.is_seeded(it))
        }
        None => {
            let (pattern, it) =
                map.rule_for(&topic.name).filter(|_| follows_patterns(catalog, topic))?;
            let policy = if topic.collection.is_some() { it.policy.clone() } else { Vec::new() };
            (pattern.as_str(), it.home, it.mode, policy, catalog.awaited_rule(topic).is_some())
        }
    };
    // Only the home can send a history, unless all regions write.
    if was_split(topic) || !is_new && home != me && mode != Mode::Active {
        return None;
    }
    let stream = Stream::new(id, me, topic, mode, policy);
    let starts =
        if is_new && mode != Mode::Active { vec![0; topic.partitions.len()] } else { Vec::new() };
    let gaps = catalog.recent_gaps_of(topic).cloned().unwrap_or_default();
    Some(Stream {
        home,
        follows: Some(key.to_owned()),
        gaps,
        opening: Opening { starts, ..stream.opening },
        ..stream
    })
}

/// Returns the edit that adds a topic to the map, as the stream with this id, if that is due.
fn adoption(catalog: &Catalog, topic: &Topic, me: RegionId, id: u64) -> Option<Edit> {
    let is_free =
        is_local(catalog, topic) && !catalog.regions().map.streams.contains_key(&topic.name);
    let stream = is_free.then(|| stream_for(catalog, topic, me, id))??;
    Some(Edit::Replicate(topic.name.clone(), Box::new(stream)))
}

/// Returns the edit that publishes the definition of a topic, if its home has changed that.
fn redefinition(topic: &Topic, stream: &Stream, me: RegionId) -> Option<Edit> {
    let is_owner = stream.home == me && stream.moving_from.is_none();
    let local = is_owner.then(|| Definition::of(topic, stream.definition.partitions))?;
    (local != stream.definition).then_some(Edit::Redefine(stream.id, me, local))
}

impl Regions {
    /// Returns the topics that match a pattern, and could be replicated but are not.
    pub(crate) fn local_topics(&self, pattern: &str) -> Vec<Topic> {
        let catalog = self.core.catalog.borrow();
        let is_meant = |topic: &&Topic| {
            let is_covered = !is_internal(&topic.name)
                && follows_patterns(&catalog, topic)
                && source_of(&catalog, topic).is_none();
            topic.name == pattern || matches(pattern, &topic.name) && is_covered
        };
        catalog.topics().filter(is_meant).filter(|it| is_local(&catalog, it)).cloned().collect()
    }

    /// Returns the edits that add the next topics which the map lacks.
    pub(crate) fn adoptions(&self) -> Vec<Edit> {
        let (catalog, Some(me)) = (self.core.catalog.borrow(), self.core.this_region()) else {
            return Vec::new();
        };
        let edits =
            catalog.topics().filter_map(|topic| adoption(&catalog, topic, me, self.core.rt.rand()));
        edits.take(ADOPTED_MAX).collect()
    }

    /// Adds those topics, unless there were none in this state of the catalog.
    pub(crate) async fn adopt_topics(&self, done_for: &mut Option<u64>) -> Result<()> {
        let version = self.core.catalog.version();
        let edits = if *done_for == Some(version) { Vec::new() } else { self.adoptions() };
        if !edits.is_empty() {
            let agreed = self.agree(&edits, &[]).await;
            if agreed.as_ref().is_err_and(|it| it.retry_after_ms > 0) {
                return agreed;
            }
            agreed.unwrap_or_else(|it| {
                tracing::warn!(failure = it.message, "failed to replicate new topics")
            });
        }
        *done_for = Some(version);
        Ok(())
    }

    /// Creates, updates and deletes this region's copies, unless that was done for this state of
    /// the catalog.
    pub(crate) async fn update_copies(&self, done_for: &mut Option<u64>) -> Result<()> {
        let (version, mut result) = (self.core.catalog.version(), Ok(()));
        if *done_for == Some(version) {
            return Ok(());
        }
        let (names, doomed) = {
            let catalog = self.core.catalog.borrow();
            let (regions, topic_of) = (catalog.regions(), |id: &u64| catalog.topic_by_id(*id));
            // A projection that another region has created first replaces the one of this region.
            let is_replaced = |it: &&Topic| {
                is_local(&catalog, it)
                    && source_of(&catalog, it).is_some_and(|it| catalog.home_mode_of(it).is_some())
            };
            let replaced = regions
                .map
                .streams
                .keys()
                .filter_map(|name| catalog.topic(name))
                .filter(is_replaced);
            let doomed = regions.doomed.iter().filter_map(topic_of).chain(replaced);
            (
                Vec::from_iter(regions.map.streams.keys().cloned()),
                Vec::from_iter(doomed.filter(|it| !it.is_dropped()).cloned()),
            )
        };
        for topic in doomed {
            result = result.and(Box::pin(self.delete_here(topic)).await);
        }
        for name in names {
            // The status reports a plan that fails.
            if self.core.catalog.borrow().plan_copy(&name, 0, 1).is_ok_and(|plan| plan.changes()) {
                result = result.and(self.core.change(Change::Copy(name)).await.map(drop));
            }
            self.core.rt.yield_if_needed().await;
        }
        result.inspect(|()| *done_for = Some(version))
    }

    async fn delete_here(&self, topic: Topic) -> Result<()> {
        let (caller, Topic { name, topic_id, .. }) = (self.patient_caller(), topic.clone());
        match &topic.collection {
            Some(it) => self
                .core
                .documents(&caller)
                .namespaces()
                .drop_exactly(it)
                .await
                .map_err(unavailable),
            None => {
                let request = DeleteTopic { name, if_exists: true, topic_id: Some(topic_id) };
                self.core.change(Change::Delete(request)).await.map(drop)
            }
        }
    }

    /// Deletes a stream in all regions, if it was not replicated by its own name.
    pub(crate) async fn delete_copies(&self, topic_id: u64) -> Result<bool> {
        if self.core.this_region().is_none() {
            return Ok(false);
        }
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        let found = {
            let catalog = self.core.catalog.borrow();
            let stream = catalog.topic_by_id(topic_id).and_then(|topic| catalog.stream_of(topic));
            stream.filter(|it| it.follows.is_some()).cloned()
        };
        match found {
            None => Ok(false),
            Some(Stream { moving_from: Some(_), .. }) => {
                Err(refused("it cannot be deleted while its home moves"))
            }
            Some(it) if it.author().is_some_and(|home| Some(home) != self.core.this_region()) => {
                Err(refused(format_args!(
                    "it is deleted in its home region, {}",
                    self.name_of(it.home)
                )))
            }
            Some(it) => {
                // Change streams elsewhere get the last changes first, unless their region lags.
                let _ = within(&self.core.rt, DELETE_WAIT, self.await_followers()).await;
                self.agree(&[Edit::Delete(it.id)], &[]).await.map(|()| true)
            }
        }
    }

    /// Waits until the agent has added a topic to the map, or published its definition. Fails if
    /// another region's has replaced what a change here has made of it.
    pub(crate) async fn await_published(&self, topic: &Topic, has_changed: bool) -> Result<()> {
        let (began, name) = (self.core.rt.mono(), &topic.name);
        let unknown =
            |why: String| Err(Failure { code: Code::MaybeDone as i32, ..unavailable(why) });
        while let Some(edit) = self.unpublished(name) {
            self.core.catalog.borrow().regions().map.edited(&[edit]).map_err(refused)?;
            if Duration::from_nanos(self.core.rt.mono() - began) > PUBLISH_WITHIN {
                return unknown(format!("the regions have not agreed on {name} yet"));
            }
            self.core.rt.sleep(PUBLISH_POLL).await;
        }
        let (catalog, me) = (self.core.catalog.borrow(), self.core.this_region());
        let is_replaced = match catalog.stream_of(topic) {
            Some(it) => {
                let is_owner = Some(it.home) == me && it.moving_from.is_none();
                !is_owner && Definition::of(topic, it.definition.partitions) != it.definition
            }
            None => {
                catalog.awaited_rule(topic).is_some()
                    && catalog.regions().map.streams.contains_key(name)
            }
        };
        if is_replaced && has_changed {
            return unknown(format!("another region has defined {name} meanwhile"));
        }
        Ok(())
    }

    /// Returns the edit that a topic of this region calls for.
    fn unpublished(&self, name: &str) -> Option<Edit> {
        let (catalog, me) = (self.core.catalog.borrow(), self.core.this_region()?);
        let topic = catalog.topic(name)?;
        match catalog.stream_of(topic) {
            Some(stream) => redefinition(topic, stream, me),
            None => adoption(&catalog, topic, me, self.core.rt.rand()),
        }
    }

    /// Moves old gaps out of the map once it has many, so that failovers never fill it.
    pub(crate) async fn archive_gaps(&self) -> Result<()> {
        let Some(me) = self.core.this_region() else { return Ok(()) };
        let old_of =
            |it: &Stream| it.gaps.values().map(|all| all.len().saturating_sub(1)).sum::<usize>();
        let streams = self.streams_where(|it| it.home == me && old_of(it) > 0);
        if streams.iter().map(|(_, it)| old_of(it)).sum::<usize>() <= OLD_GAPS_MAX {
            return Ok(());
        }
        for (name, stream) in &streams {
            for region in self.other_regions().into_iter().chain([me]) {
                let all =
                    within(&self.core.rt, CALL_TIMEOUT, self.progress_in(region, name, stream))
                        .await?;
                if !all.iter().all(|it| it.revision == stream.revision() && it.has_passed_gaps) {
                    return Err(unavailable("a region has not passed the gaps"));
                }
            }
        }
        let edits = streams.iter().map(|(_, it)| Edit::ArchiveGaps(it.id, it.epoch));
        self.agree(&Vec::from_iter(edits), &[]).await
    }

    /// Publishes what has changed here: the definitions of this home, and the progress of copies.
    pub(crate) async fn publish(&self) -> Result<()> {
        let me = self.core.this_region().ok_or_else(|| unavailable("this region was removed"))?;
        let mut edits = self.local_changes(me);
        for (name, stream) in self.streams_where(|it| it.lacking.contains_key(&me)) {
            let stage = stream.lacking[&me];
            let all =
                within(&self.core.rt, CALL_TIMEOUT / 5, self.progress_in(me, &name, &stream)).await;
            let is_done =
                |it: &Progress| if stage == Lack::Copying { it.has_copied } else { it.has_joined };
            if all.is_ok_and(|all| all.iter().all(is_done)) {
                edits.push(Edit::Copied(stream.id, me, stage));
            }
        }
        let lacks_journal =
            !self.core.catalog.borrow().regions().map.streams.contains_key(&journal_name(me));
        if edits.is_empty() && !lacks_journal { Ok(()) } else { self.agree(&edits, &[]).await }
    }

    fn local_changes(&self, me: RegionId) -> Vec<Edit> {
        let (catalog, mut edits) = (self.core.catalog.borrow(), Vec::new());
        let map = &catalog.regions().map;
        edits.extend(
            map.journals.values().any(|it| it.dropped.contains(&me)).then_some(Edit::Rejoin(me)),
        );
        let deleted = map.deleted.iter().filter(|(_, pending)| pending.contains(&me));
        edits.extend(deleted.map(|(id, _)| Edit::Deleted(*id, me)));
        for (name, stream) in map.topics() {
            let is_follower =
                stream.author().is_some_and(|it| it != me) && !stream.lacking.contains_key(&me);
            match catalog.topic(name).filter(|topic| catalog.stream_of(topic).is_some()) {
                Some(topic) if was_split(topic) => edits.push(Edit::Unreplicate(stream.id)),
                Some(topic) => edits.extend(redefinition(topic, stream, me)),
                None if is_follower && catalog.plan_copy(name, 0, 1).is_err() => {
                    edits.push(Edit::Lacks(stream.id, me))
                }
                _ => {}
            }
        }
        edits
    }
}
