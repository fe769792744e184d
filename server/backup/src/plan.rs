//! Plans a restore: the catalog and the offsets at its time, and the topics that it creates.

use crate::replay::{Blocks, is_late, records_of};
use bytes::Bytes;
use millpond_coordinator::CommittedOffset;
use millpond_metadata::catalog::{
    Catalog, Collection, Hold, META_GROUP, Namespace, OFFSETS, Restore, RestoreRequest,
    RestoreState, Topic, is_hidden, names,
};
use millpond_node::Core;
use millpond_repository::{Error, Generation, Manifest, Moment, Repository, Result, show_time};
use millpond_router::{Caller, EVENT_CARRIER, OFFSET_LOCKS};
use millpond_runtime::{GroupId, Rt};
use millpond_wire::messages::Position;
use std::{collections::BTreeMap, sync::Arc};

/// Collections that have vanished within this time count as dropped with their database.
const ONE_DROP_MS: i64 = 10_000;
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
    pub(crate) warnings: Vec<String>,
}

/// Reads a repository for one request.
pub(crate) struct Planner<'a> {
    pub(crate) core: &'a Core,
    pub(crate) repository: &'a Repository,
    pub(crate) manifest: &'a Manifest,
    pub(crate) request: &'a RestoreRequest,
}

/// A catalog, and the topics of the request that were last to lose their names, with the times.
type Replayed = (Catalog, Vec<(i64, Topic)>);

/// Checks a request, and returns the restore that fulfils it.
pub(crate) async fn prepare(
    core: &Core,
    repository: &Repository,
    request: RestoreRequest,
) -> Result<Restore> {
    let (manifest, damage) = repository.load_readable().await?;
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

impl Planner<'_> {
    pub(crate) async fn plan(&self, moment: &Moment) -> Result<Plan> {
        let mut lacking = Vec::new();
        let meta = self.generation(META_GROUP, "the catalog", moment, &mut lacking)?;
        let meta =
            meta.ok_or_else(|| Error::Refused("the repository has no catalog yet".into()))?;
        let (catalog, vanished) = self.catalog(meta, moment).await?;
        let mut sources = self.select(&catalog);
        if sources.is_empty() && self.request.time_ms.is_none() {
            sources = vanished.into_iter().map(|(_, topic)| topic).collect();
        }
        if let Some(name) = self.request.name.as_ref().filter(|_| sources.is_empty()) {
            let time = show_time(moment.time_ms);
            return Err(Error::Refused(format!(
                "the backup has no database, collection or topic {name} at {time}"
            )));
        }
        sources.sort_by_key(|topic| topic.topic_id);
        let (mut topics, mut warnings) = (Vec::new(), Vec::new());
        for source in sources {
            let mut logs = Vec::new();
            for (number, partition) in source.partitions.iter().enumerate() {
                let name = format!("{}-{number}", source.name);
                let found = self.generation(partition.group, &name, moment, &mut lacking)?;
                logs.push(found.map(|it| (it.group, it.number)));
            }
            topics.push(Planned { target: self.target(&source)?, source, logs });
        }
        let offsets = self.offsets(&catalog, &topics, moment, &mut lacking).await?;
        if self.manifest.last_point().is_none_or(|last| last.cut < moment.cut) {
            warnings.push("the time is beyond the last complete cut: transactions may be partial, and records missing".into());
        }
        if !lacking.is_empty() {
            warnings.push(format!("records may be missing from {}", some_of(&lacking)));
        }
        let is_projection =
            |it: &Planned| millpond_projections::restored_options(&it.source, |_| None).is_some();
        if self.request.name.is_some() && topics.iter().any(is_projection) {
            warnings.push(
                "projections have their results, but run only after a restore of the whole cluster"
                    .into(),
            );
        }
        Ok(Plan { catalog, topics, offsets, warnings })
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
            let is_scratch = [EVENT_CARRIER, OFFSET_LOCKS].contains(&&*topic.name);
            !(topic.internal || topic.provisional || topic.is_hidden() || is_scratch)
                && catalog.hold_of(topic) != Hold::Locked
        };
        let Some(name) = &self.request.name else {
            return catalog.topics().filter(is_restorable).cloned().collect();
        };
        let collection = Namespace::parse(name).ok().and_then(|it| catalog.collection(&it));
        if let Some(one) = collection.or(catalog.topic(name)).filter(is_restorable) {
            return vec![one.clone()];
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
        let namespace = match new_name {
            Some(new) if is_database => {
                Namespace::new(new.strip_suffix(".*").unwrap_or(new), old.namespace.collection())
            }
            Some(new) => Namespace::parse(new),
            None => Ok(old.namespace.clone()),
        };
        let namespace = namespace.map_err(|why| refuse(&why))?;
        if is_hidden(namespace.database()) {
            return Err(refuse(&format_args!("the database {} is reserved", namespace.database())));
        }
        // The original may still exist, also as a dropped collection.
        let uuid = self.core.documents(&Caller::default()).new_uuid();
        let (name, new) = (
            namespace.topic().into_owned(),
            Collection { namespace, uuid, ..Collection::clone(old) },
        );
        Ok(Topic { name, collection: Some(Arc::new(new)), ..source.clone() })
    }

    /// Returns the last time of what the request names, if that no longer exists at a moment.
    async fn time_of_drop(&self, moment: &Moment) -> Result<Option<i64>> {
        for meta in
            self.manifest.generations_of(META_GROUP.0).rev().filter(|_| self.request.name.is_some())
        {
            let (catalog, vanished) = self.catalog(meta, moment).await?;
            if !self.select(&catalog).is_empty() {
                break;
            } else if let Some((dropped_ms, _)) = vanished.last() {
                // A deleted topic has the records up to the cut that its deletion waited for.
                let groups = vanished.iter().flat_map(|(_, topic)| &topic.partitions);
                let ends = groups.filter_map(|it| {
                    self.manifest.generations_of(it.group.0).next_back()?.until_ms
                });
                return Ok(Some(ends.fold(*dropped_ms, i64::min)));
            }
        }
        Ok(None)
    }

    async fn catalog(&self, meta: &Generation, moment: &Moment) -> Result<Replayed> {
        let (mut catalog, mut vanished) = (Catalog::new(), Vec::<(i64, Topic)>::new());
        let mut blocks = Blocks::new(&self.core.rt, self.repository, meta, 0, moment.cut);
        while let Some(block) = blocks.next().await? {
            for batch in &block.batches {
                let records = records_of(batch)?;
                let Some(time_ms) = records.last().map(|last| last.timestamp) else { continue };
                if is_late(moment, &block, time_ms) {
                    return Ok((catalog, vanished));
                }
                let deletes =
                    self.request.name.is_some() && records.iter().any(|it| it.value.is_none());
                let before = if deletes { self.select(&catalog) } else { Vec::new() };
                for record in records {
                    let applied =
                        catalog.apply(&record.key.unwrap_or_default(), record.value.as_deref());
                    applied.map_err(|why| {
                        Error::Refused(format!("the catalog of the backup: {why}"))
                    })?;
                }
                for gone in
                    before.into_iter().filter(|it| catalog.topic_by_id(it.topic_id).is_none())
                {
                    vanished
                        .retain(|(ms, it)| *ms >= time_ms - ONE_DROP_MS && it.name != gone.name);
                    vanished.push((time_ms, gone));
                }
                self.core.rt.yield_if_needed().await;
            }
        }
        Ok((catalog, vanished))
    }

    /// Returns the offsets of each group in the topics that keep their names.
    async fn offsets(
        &self,
        catalog: &Catalog,
        topics: &[Planned],
        moment: &Moment,
        lacking: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Vec<Position>>> {
        let kept = topics.iter().filter(|it| it.source.name == it.target.name);
        let kept = BTreeMap::from_iter(kept.map(|it| (it.source.topic_id, it.logs.len() as u32)));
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
