//! Plans a restore: the catalog and the offsets at its time, and the topics that it creates.

use crate::replay::{Blocks, is_late, records_of};
use bytes::Bytes;
use millpond_bson::DocumentBuilder;
use millpond_coordinator::CommittedOffset;
use millpond_metadata::catalog::{
    Catalog, Collection, Fate, Hold, META_GROUP, Namespace, OFFSETS, OUTBOX, Restore,
    RestoreRequest, RestoreState, Shard, Topic, is_hidden, names,
};
use millpond_node::Core;
use millpond_repository::{Error, Generation, Manifest, Moment, Repository, Result, show_time};
use millpond_router::{Caller, OFFSET_LOCKS, options_of};
use millpond_runtime::{GroupId, Rt};
use millpond_shard::CommitTime;
use millpond_wire::messages::Position;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Collections that are dropped one after the other, at most so far apart, count as one drop.
const ONE_DROP_MS: i64 = 10_000;
/// A deletion follows the cut that it has waited for within this time.
const DELETION_MS: i64 = 5_000;
/// The databases that nothing is restored into under another name.
const RESERVED: [&str; 4] = ["admin", "config", "local", "_topics"];
/// The names that a message lists.
const NAMED_MAX: usize = 5;

/// A topic to restore.
pub(crate) struct Planned {
    /// As it was.
    pub(crate) source: Topic,
    /// As it is to be.
    pub(crate) target: Topic,
    /// For each partition, the group and the number of its generation; `None` if it was empty.
    pub(crate) logs: Vec<Option<(u64, u64)>>,
}

/// What a restore does.
pub(crate) struct Plan {
    /// The catalog at its time.
    pub(crate) catalog: Catalog,
    /// In the order in which they were created.
    pub(crate) topics: Vec<Planned>,
    /// The committed offsets of each group in these topics.
    pub(crate) offsets: BTreeMap<String, Vec<Position>>,
    /// By the old name and the partition: the offset up to which groups had consumed it.
    pub(crate) consumed: BTreeMap<(String, u32), u64>,
    pub(crate) warnings: Vec<String>,
}

/// Reads a repository for one request.
pub(crate) struct Planner<'a> {
    pub(crate) core: &'a Core,
    pub(crate) repository: &'a Repository,
    pub(crate) manifest: &'a Manifest,
    pub(crate) request: &'a RestoreRequest,
}

/// A topic of the request that has lost its name.
struct Vanished {
    time_ms: i64,
    topic: Topic,
    /// Whether it went with others in one change.
    is_one_of_many: bool,
}

/// The last topics of the request to lose their names.
#[derive(Default)]
struct Drops {
    last: Vec<Vanished>,
    /// Those that had gone before that.
    earlier: Vec<Vanished>,
}

impl Drops {
    /// Notes the topics of one change. `ends_database` if that was `dropDatabase`.
    fn add(&mut self, time_ms: i64, topics: Vec<Topic>, ends_database: bool) {
        let has_paused = self.last.last().is_some_and(|it| it.time_ms < time_ms - ONE_DROP_MS);
        let is_apart = |it: &mut Vanished| has_paused || ends_database && !it.is_one_of_many;
        let apart = Vec::from_iter(self.last.extract_if(.., is_apart));
        if !apart.is_empty() {
            self.earlier = apart;
        }
        let is_one_of_many = topics.len() > 1;
        for topic in topics {
            let group = |of: &Topic| of.partitions.first().map(|it| it.group);
            let is_other =
                |it: &Vanished| it.topic.name != topic.name && group(&it.topic) != group(&topic);
            self.last.retain(is_other);
            self.earlier.retain(is_other);
            self.last.push(Vanished { time_ms, topic, is_one_of_many });
        }
    }
}

/// Checks a request, and returns the restore that fulfils it.
pub(crate) async fn prepare(
    core: &Core,
    repository: &Repository,
    request: RestoreRequest,
) -> Result<Restore> {
    let (manifest, damage) = repository.inspect().await?;
    let planner = Planner { core, repository, manifest: &manifest, request: &request };
    let mut moment = match (manifest.moment(request.time_ms, request.allows_incomplete), damage) {
        // The cuts after the damage might have had a later time.
        (found, Some(damage))
            if found.is_err() || request.time_ms.is_none() && !request.allows_incomplete =>
        {
            return Err(damage);
        }
        (found, _) => found?,
    };
    if request.time_ms.is_none()
        && let Some(time_ms) = planner.time_of_drop(&moment).await?
    {
        let settled_cut = manifest.moment(Some(time_ms), request.allows_incomplete)?.settled_cut;
        moment = Moment { time_ms, settled_cut, ..moment };
    }
    let plan = planner.plan(&moment).await?;
    let own = core.catalog.borrow();
    let is_taken = |name: &&String| own.topic(name).is_some_and(|it| !it.provisional);
    let taken =
        Vec::from_iter(plan.topics.iter().map(|it| &it.target.name).filter(is_taken).cloned());
    if !taken.is_empty() {
        return Err(Error::Refused(format!(
            "a restore overwrites nothing, and this cluster has {}: restore under another name, or into an empty cluster",
            some_of(&taken)
        )));
    }
    Ok(Restore {
        id: core.rt.rand().max(1),
        time_ms: moment.time_ms,
        cut: moment.cut,
        groups_end: moment.groups_end,
        started_ms: core.cluster_time().ms(),
        state: if request.skips_verification {
            RestoreState::Copying
        } else {
            RestoreState::Verifying
        },
        warnings: plan.warnings,
        request,
    })
}

fn some_of(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    names[..names.len() - more].join(", ") + &rest
}

fn is_projection(topic: &Topic) -> bool {
    millpond_projections::restored_options(topic, |_| None).is_some()
}

/// Returns the end of the name, such as `.v1`, if `results` is a version of this projection.
fn version_of(projection: &Namespace, results: &Namespace) -> Option<String> {
    let number: u32 =
        results.as_str().strip_prefix(projection.as_str())?.strip_prefix(".v")?.parse().ok()?;
    Some(format!(".v{number}"))
}

/// Returns the collection that a view reads.
fn view_on(topic: &Topic) -> Option<Namespace> {
    let view = topic.collection.as_ref()?;
    Namespace::new(view.namespace.database(), options_of(view).get("viewOn")?.as_str()?).ok()
}

impl Planner<'_> {
    pub(crate) async fn plan(&self, moment: &Moment) -> Result<Plan> {
        let mut lacking = Vec::new();
        let meta = self.generation(META_GROUP, "the catalog", moment, &mut lacking)?;
        let meta =
            meta.ok_or_else(|| Error::Refused("the repository has no catalog yet".into()))?;
        let (catalog, drops) = self.catalog(meta, moment).await?;
        let (mut sources, mut warnings) = (self.select(&catalog), Vec::new());
        if sources.is_empty() && self.request.time_ms.is_none() {
            sources = drops.last.iter().map(|it| it.topic.clone()).collect();
            if let Some(first) = drops.earlier.first() {
                let names = Vec::from_iter(drops.earlier.iter().map(|it| it.topic.name.clone()));
                let (names, time) = (some_of(&names), show_time(first.time_ms - 1));
                warnings.push(format!("this leaves out what was dropped earlier, {names}: restore that by its name, or the time {time}"));
            }
        }
        if let Some(name) = self.request.name.as_ref().filter(|_| sources.is_empty()) {
            let time = show_time(moment.time_ms);
            return Err(Error::Refused(format!(
                "the backup has no database, collection or topic {name} at {time}"
            )));
        }
        sources.sort_by_key(|topic| topic.topic_id);
        let mut topics = Vec::new();
        for source in sources.iter().map(|it| it.without_handover("the collection was restored")) {
            let (mut logs, gone) =
                (Vec::new(), drops.last.iter().find(|it| it.topic.topic_id == source.topic_id));
            for (number, partition) in source.partitions.iter().enumerate() {
                let name = format!("{}-{number}", source.name);
                let moment =
                    gone.map_or(*moment, |it| self.last_moment(partition.group, it, moment));
                let shard = source.shards().and_then(|map| map.all().get(number));
                let moment =
                    shard.map_or(moment, |it| self.sealed_moment(partition.group, it, moment));
                let found = self.generation(partition.group, &name, &moment, &mut lacking)?;
                logs.push(found.map(|it| (it.group, it.number)));
            }
            topics.push(Planned { target: self.target(&source)?, source, logs });
        }
        let mut offsets = self.offsets(&catalog, &topics, moment, &mut lacking).await?;
        let consumed = self.consumed(&topics, &offsets, moment);
        let kept = topics.iter().filter(|it| it.source.name == it.target.name);
        let kept = BTreeSet::from_iter(kept.map(|it| &it.source.name));
        offsets.values_mut().for_each(|all| all.retain(|it| kept.contains(&it.topic)));
        if self.manifest.pause_at(moment.time_ms).is_some() {
            warnings.push("the backup was off at that time: topics may have later records".into());
        }
        if let [Planned { source, .. }] = &topics[..]
            && let Some(read) = view_on(source)
        {
            warnings.push(format!(
                "{} is a view, and shows what {read} has now: restore that too",
                source.name
            ));
        }
        if self.manifest.last_point().is_none_or(|last| last.cut < moment.cut) {
            warnings.push("the time is beyond the last complete cut: transactions may be partial, and records missing".into());
        }
        if !lacking.is_empty() {
            warnings.push(format!("records may be missing from {}", some_of(&lacking)));
        }
        if self.request.name.is_some() && topics.iter().any(|it| is_projection(&it.source)) {
            warnings.push(
                "projections have their results, but run only after a restore of the whole cluster"
                    .into(),
            );
        }
        Ok(Plan { catalog, topics, offsets, consumed, warnings })
    }

    /// Returns the moment whose generation has all of a log that has lost its name.
    fn last_moment(&self, GroupId(group): GroupId, gone: &Vanished, of: &Moment) -> Moment {
        // A collection is purged after its drop, so the cut for that follows the drop.
        let needed_ms =
            gone.time_ms - if gone.topic.collection.is_some() { 0 } else { DELETION_MS };
        let until_ms = self.manifest.generations_of(group).next_back().and_then(|it| it.until_ms);
        let awaited_ms = until_ms.filter(|ms| *ms >= needed_ms);
        Moment { time_ms: awaited_ms.unwrap_or(i64::MAX).min(of.time_ms), ..*of }
    }

    /// Returns the moment whose generation has all of a shard that was about to be retired.
    fn sealed_moment(&self, GroupId(group): GroupId, shard: &Shard, of: Moment) -> Moment {
        let sealed_ms =
            shard.seal.filter(|_| !shard.is_partition()).map(|it| CommitTime(it.time).ms());
        let until_ms = self.manifest.generations_of(group).next_back().and_then(|it| it.until_ms);
        let until_ms = until_ms.filter(|until| sealed_ms.is_some_and(|sealed| sealed < *until));
        Moment { time_ms: until_ms.unwrap_or(i64::MAX).min(of.time_ms), ..of }
    }

    /// Returns the furthest offset of any group in each partition. One beyond the end of its log
    /// does not show that anything was consumed.
    fn consumed(
        &self,
        topics: &[Planned],
        offsets: &BTreeMap<String, Vec<Position>>,
        moment: &Moment,
    ) -> BTreeMap<(String, u32), u64> {
        let logs = BTreeMap::from_iter(topics.iter().map(|it| (&it.source.name, &it.logs)));
        let end_of = |Position { topic, partition, .. }: &Position| {
            let (group, number) = (*logs.get(topic)?.get(*partition as usize)?)?;
            let generation = self.manifest.generation(group, number)?;
            let last = generation.extents.iter().find(|it| it.cut >= moment.cut);
            Some(last.map_or(generation.end, |it| it.end))
        };
        let mut all = BTreeMap::<_, u64>::new();
        for position in offsets.values().flatten().filter(|it| Some(it.offset) <= end_of(it)) {
            let furthest = all.entry((position.topic.clone(), position.partition)).or_default();
            *furthest = position.offset.max(*furthest);
        }
        all
    }

    /// Returns the generation of a log at a moment; `None` if it had no records. If the request
    /// accepts one that is not whole, its name is added to `lacking`.
    fn generation(
        &self,
        GroupId(group): GroupId,
        name: &str,
        moment: &Moment,
        lacking: &mut Vec<String>,
    ) -> Result<Option<&Generation>> {
        let whole = self.manifest.generation_at(group, moment);
        if whole.is_some() || group >= moment.groups_end {
            return Ok(whole);
        }
        let all = || self.manifest.generations_of(group);
        let before =
            all().rfind(|it| it.since_ms <= moment.time_ms && it.first_point > 0).or(all().next());
        if self.request.allows_incomplete {
            lacking.push(name.into());
            return Ok(before);
        }
        let until_ms = before.and_then(|it| it.until_ms).filter(|ms| *ms < moment.time_ms);
        let since_ms = all().map(|it| it.since_ms).find(|ms| *ms > moment.time_ms);
        let near = Vec::from_iter(until_ms.into_iter().chain(since_ms).map(show_time));
        let advice = if near.is_empty() { "another time".into() } else { near.join(" or ") };
        let time = show_time(moment.time_ms);
        Err(Error::Refused(format!(
            "the backup lacks records of {name} at {time}: choose {advice}, or accept an incomplete restore"
        )))
    }

    /// Returns the topics that the request names.
    fn select(&self, catalog: &Catalog) -> Vec<Topic> {
        let is_restorable = |topic: &&Topic| {
            let is_scratch = [OUTBOX, OFFSET_LOCKS].contains(&&*topic.name);
            !(topic.internal || topic.provisional || topic.is_hidden() || is_scratch)
                && catalog.hold_of(topic) != Hold::Locked
        };
        let Some(name) = &self.request.name else {
            // Each cluster has its own history of load.
            let is_data = |it: &&Topic| !it.is_system();
            return catalog.topics().filter(is_restorable).filter(is_data).cloned().collect();
        };
        let collection = Namespace::parse(name).ok().and_then(|it| catalog.collection(&it));
        if let Some(one) = collection.or(catalog.topic(name)).filter(is_restorable) {
            // The results of a projection are in a collection behind its view.
            let is_version = |it: &Namespace| {
                one.collection
                    .as_ref()
                    .is_some_and(|view| version_of(&view.namespace, it).is_some())
            };
            let results = view_on(one).filter(is_version).and_then(|it| catalog.collection(&it));
            return [one].into_iter().chain(results).cloned().collect();
        }
        let database = name.strip_suffix(".*").unwrap_or(name);
        catalog
            .collections_of(database, None)
            .map(|(topic, _)| topic)
            .filter(is_restorable)
            .cloned()
            .collect()
    }

    /// Returns a topic as it is to be restored.
    fn target(&self, source: &Topic) -> Result<Topic> {
        let refuse = |why: &dyn std::fmt::Display| Error::Refused(why.to_string());
        let (Some(name), new_name) = (&self.request.name, self.request.new_name.as_ref()) else {
            return match self.request.new_name {
                Some(_) => {
                    Err(refuse(&"only a database, a collection or a topic can get another name"))
                }
                None => Ok(source.clone()),
            };
        };
        let Some(old) = &source.collection else {
            let name = new_name.unwrap_or(&source.name).clone();
            names::check(&name).map_err(|why| refuse(&why))?;
            return Ok(Topic { name, ..source.clone() });
        };
        let is_database = old.namespace.database() == name.strip_suffix(".*").unwrap_or(name);
        let named = Namespace::parse(name).ok();
        let suffix = named.and_then(|it| version_of(&it, &old.namespace)).unwrap_or_default();
        let namespace = match new_name {
            Some(new) if is_database => {
                Namespace::new(new.strip_suffix(".*").unwrap_or(new), old.namespace.collection())
            }
            Some(new) => Namespace::parse(&format!("{new}{suffix}")),
            None => Ok(old.namespace.clone()),
        };
        let namespace = namespace.map_err(|why| refuse(&why))?;
        let (database, mut options) = (namespace.database(), old.options.clone());
        let is_system = |it: &Namespace| it.collection().starts_with("system.");
        if is_hidden(database)
            || new_name.is_some() && RESERVED.contains(&database)
            || is_system(&namespace) && !is_system(&old.namespace)
        {
            return Err(refuse(&format_args!("the name {namespace} is reserved")));
        }
        if let Some(version) = view_on(source).and_then(|it| version_of(&old.namespace, &it))
            && !is_database
        {
            let (mut changed, all) = (DocumentBuilder::new(), options_of(old));
            changed.append("viewOn", &*format!("{}{version}", namespace.collection()));
            changed.extend(all.iter().filter(|(name, _)| *name != "viewOn"));
            options = changed.finish().into_bytes();
        }
        // The original may still exist, also as a dropped collection.
        let uuid = self.core.documents(&Caller::default()).new_uuid();
        let (name, new) = (
            namespace.topic().into_owned(),
            Collection { namespace, uuid, options, ..Collection::clone(old) },
        );
        Ok(Topic { name, collection: Some(Arc::new(new)), ..source.clone() })
    }

    /// Returns the last time of what the request names, if that no longer exists at a moment.
    async fn time_of_drop(&self, moment: &Moment) -> Result<Option<i64>> {
        for meta in
            self.manifest.generations_of(META_GROUP.0).rev().filter(|_| self.request.name.is_some())
        {
            let (catalog, drops) = self.catalog(meta, moment).await?;
            if !self.select(&catalog).is_empty() {
                break;
            } else if let Some(last) = drops.last.last() {
                return Ok(Some(last.time_ms));
            }
        }
        Ok(None)
    }

    async fn catalog(&self, meta: &Generation, moment: &Moment) -> Result<(Catalog, Drops)> {
        let (mut catalog, mut drops) = (Catalog::new(), Drops::default());
        let mut blocks = Blocks::new(&self.core.rt, self.repository, meta, 0, moment.cut);
        while let Some(block) = blocks.next().await? {
            for batch in &block.batches {
                let records = records_of(batch)?;
                let Some(time_ms) = records.last().map(|last| last.timestamp) else { continue };
                if is_late(moment, &block, time_ms) {
                    return Ok((catalog, drops));
                }
                let deletes =
                    self.request.name.is_some() && records.iter().any(|it| it.value.is_none());
                let last_departure = if deletes {
                    catalog.departures_after(0).last().map_or(0, |it| it.0)
                } else {
                    0
                };
                let mut gone = if deletes { self.select(&catalog) } else { Vec::new() };
                for record in records {
                    let applied =
                        catalog.apply(&record.key.unwrap_or_default(), record.value.as_deref());
                    applied.map_err(|why| {
                        Error::Refused(format!("the catalog of the backup: {why}"))
                    })?;
                }
                gone.retain(|it| catalog.topic_by_id(it.topic_id).is_none());
                if !gone.is_empty() {
                    let mut fates =
                        catalog.departures_after(last_departure).map(|(_, it)| &it.fate);
                    drops.add(time_ms, gone, fates.any(|it| *it == Fate::DroppedWithDatabase));
                }
                self.core.rt.yield_if_needed().await;
            }
        }
        Ok((catalog, drops))
    }

    /// Returns the offsets of each group in these topics.
    async fn offsets(
        &self,
        catalog: &Catalog,
        topics: &[Planned],
        moment: &Moment,
        lacking: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Vec<Position>>> {
        let kept =
            BTreeMap::from_iter(topics.iter().map(|it| (it.source.topic_id, it.logs.len() as u32)));
        let mut latest = BTreeMap::<Bytes, CommittedOffset>::new();
        let logs = catalog.topic(OFFSETS).filter(|_| !kept.is_empty());
        for log in logs.iter().flat_map(|topic| &topic.partitions) {
            let Some(generation) =
                self.generation(log.group, "the groups' offsets", moment, lacking)?
            else {
                continue;
            };
            let mut blocks = Blocks::new(&self.core.rt, self.repository, generation, 0, moment.cut);
            while let Some(block) = blocks.next().await? {
                for batch in &block.batches {
                    for record in records_of(batch)? {
                        let key = record.key.unwrap_or_default();
                        let read = CommittedOffset::read(&key, record.value.as_deref());
                        let committed_ms =
                            read.as_ref().map(|(it, _)| it.committed_ms).filter(|ms| *ms > 0);
                        if is_late(moment, &block, committed_ms.unwrap_or(record.timestamp)) {
                            continue;
                        }
                        let is_kept = |(it, topic_id): &(CommittedOffset, u64)| {
                            let Position { partition, offset, .. } = it.position;
                            kept.get(topic_id).is_some_and(|count| partition < *count)
                                && i64::try_from(offset).is_ok()
                        };
                        match read.filter(is_kept) {
                            Some((offset, _)) => {
                                latest.insert(Bytes::copy_from_slice(&key), offset)
                            }
                            None => latest.remove(&key),
                        };
                    }
                    self.core.rt.yield_if_needed().await;
                }
            }
        }
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        latest.into_values().for_each(|it| by_group.entry(it.group).or_default().push(it.position));
        Ok(by_group)
    }
}
