//! Plans for regions: records a vote, makes the local copies of replicated topics match their
//! definitions, and protects them.

use super::{
    Catalog, CatalogError, Collection, Namespace, Plan, SHARDS_MAX, Sharding, Topic, TopicSettings,
    cluster::NewReplicas,
    collections::check_limit,
    names, records,
    regions::{
        CollectionDefinition, Definition, Gaps, LOCAL_SETTING, Mode, Regions, Stream, Vote,
        journal_owner,
    },
};
use crate::keyed::Record;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

/// What a new topic has from the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// Nothing.
    Empty,
    /// It is a collection that its creator gives an index next.
    WithIndexes,
    /// Records or documents, which would reach other regions only after its first writes.
    WithData,
}

impl Catalog {
    /// Plans the response of the cluster with this id to a vote.
    pub fn plan_vote(&self, cluster: u64, vote: &Vote) -> Plan {
        let mut next = self.regions.after(cluster, vote);
        next.former_gaps = self.former_gaps(&next);
        next.doomed = self.doomed(&next);
        let first_id = |pattern: &String| {
            let known = self.regions.first_ids.get(pattern);
            (pattern.clone(), known.copied().unwrap_or(self.ids.topic))
        };
        next.first_ids =
            next.map.rules.keys().filter(|_| next.me().is_some()).map(first_id).collect();
        let record = (next != *self.regions).then(|| records::regions(&next));
        let mut records = Vec::from_iter(self.archived_gaps(&next).chain(record));
        if self.regions.me().is_some() && next.me().is_none() {
            let journals =
                self.topics().filter(|it| it.internal && journal_owner(&it.name).is_some());
            records.extend(journals.map(|it| records::topic_tombstone(&it.name)));
            records.push(records::ids(self.ids.after_deletion()));
        }
        Plan { records, topic: None }
    }

    /// Returns the records of the gaps that the `next` map drops, and tombstones for deleted
    /// topics.
    fn archived_gaps(&self, next: &Regions) -> impl Iterator<Item = Record> {
        let dropped = self.regions.map.streams.iter().filter_map(|(name, old)| {
            let new = next.map.streams.get(name).filter(|it| it.id == old.id)?;
            let before_new = |(partition, gaps): (&u32, &Vec<Range<u64>>)| {
                let first = new.gaps.get(partition)?.first()?.start;
                let earlier = &gaps[..gaps.partition_point(|gap| gap.end < first)];
                (!earlier.is_empty()).then(|| (*partition, earlier.to_vec()))
            };
            let gaps = Some(Gaps::from_iter(old.gaps.iter().filter_map(before_new)))
                .filter(|it| !it.is_empty())?;
            let topic = self.topic(name).filter(|it| self.stream_of(it).is_some())?;
            Some(records::gaps((topic.topic_id, next.map.version), Some(&gaps)))
        });
        let stale = self.old_gaps.keys().filter(|(id, _)| self.topic_by_id(*id).is_none());
        dropped.chain(stale.map(|key| records::gaps(*key, None)))
    }

    /// Returns the gaps of the topics that are local under the `next` map.
    fn former_gaps(&self, next: &Regions) -> BTreeMap<u64, Gaps> {
        let has_ended = |(name, stream): &(&String, &Stream)| {
            next.me().is_none() || next.map.streams.get(*name).is_none_or(|it| it.id != stream.id)
        };
        let ended = self.regions.map.streams.iter().filter(has_ended);
        let ended = ended.filter_map(|(name, _)| self.topic(name));
        let earlier = self.regions.former_gaps.keys().filter_map(|id| self.topic_by_id(*id));
        let gaps = |topic: &Topic| Some((topic.topic_id, self.recent_gaps_of(topic)?.clone()));
        ended.chain(earlier).filter_map(gaps).filter(|(_, gaps)| !gaps.is_empty()).collect()
    }

    /// Returns the ids of the topics that must be deleted under the `next` map.
    fn doomed(&self, next: &Regions) -> BTreeSet<u64> {
        let is_doomed = |topic: &&Topic| match self.stream_of(topic) {
            Some(stream) => next.map.deleted.contains_key(&stream.id),
            None => {
                let is_foreign = |it: &Stream| {
                    (Some(it.origin), it.origin_topic_id) != (next.me(), topic.topic_id)
                };
                let is_taken = next.map.streams.get(&topic.name).is_some_and(is_foreign);
                is_taken && self.awaited_rule(topic).is_some()
            }
        };
        let named = self.regions.map.streams.keys().chain(next.map.streams.keys());
        let earlier = self.regions.doomed.iter().filter_map(|id| self.topic_by_id(*id));
        let all = named.filter_map(|name| self.topic(name)).filter(is_doomed).chain(earlier);
        all.filter(|topic| !topic.is_dropped()).map(|topic| topic.topic_id).collect()
    }

    /// Whether a topic is replicated, and this region has yet to create its copy.
    #[must_use]
    pub fn lacks_copy(&self, name: &str) -> bool {
        self.regions.me().is_some()
            && self.regions.map.streams.contains_key(name)
            && self.topic(name).is_none_or(|topic| topic.provisional)
    }

    /// Plans the creation or the update of this region's copy of a replicated topic. A new one has
    /// `replication` replicas (0 for the default), in `log_dirs` log directories.
    ///
    /// # Errors
    /// If a local topic has the name.
    pub fn plan_copy(
        &self,
        name: &str,
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        let unchanged = Plan { records: Vec::new(), topic: None };
        let Some((stream, me)) = self.regions.map.streams.get(name).zip(self.regions.me()) else {
            return Ok(unchanged);
        };
        let Some(old) = self.topic(name).filter(|topic| !topic.provisional) else {
            names::check(name)?;
            let partitions = stream.partitions().max(1);
            self.check_count(name, partitions, partitions as usize)?;
            let has_chosen_replication = replication != 0;
            let replication = self.check_replication(name, replication)?;
            let empty = Topic::new(name, journal_owner(name).is_some(), TopicSettings::default());
            let attempt = stream.copy_token(me);
            let topic = Topic { attempt, has_chosen_replication, ..defined(empty, stream)? };
            let replicas = NewReplicas::Chosen { partitions, replication };
            return Ok(self.planned_topic(topic, &replicas, log_dirs));
        };
        if self.stream_of(old).is_none() {
            return Err(CatalogError::TopicExists { name: name.to_owned() });
        }
        let mut topic = if stream.home == me { old.clone() } else { defined(old.clone(), stream)? };
        let (mut ids, have) = (self.ids, old.partitions.len() as u32);
        if let partitions @ 1.. = stream.partitions().saturating_sub(have) {
            self.check_count(name, stream.partitions(), partitions as usize)?;
            let replication = old.partitions[0].replication();
            let more = NewReplicas::Chosen { partitions, replication };
            topic.partitions.extend(self.new_partitions(
                &mut ids,
                &more,
                &old.partitions,
                log_dirs,
            ));
        }
        if topic == *old {
            return Ok(unchanged);
        }
        ids.epoch += 1;
        Ok(Plan {
            records: vec![records::topic(&topic, self.version), records::ids(ids)],
            topic: Some(topic),
        })
    }

    /// Fails if a plan takes the name of a journal, or adds a topic that a pattern could not
    /// replicate.
    pub fn check_new_names(&self, plan: &Plan, arrival: Arrival) -> Result<(), CatalogError> {
        let (map, me) = (&self.regions.map, self.regions.me());
        let put = plan.records.iter().filter(|record| record.value.is_some());
        let names = put.filter_map(|record| records::topic_name(&record.key));
        for name in names.filter(|name| self.topic(name).is_none_or(|it| it.provisional)) {
            if journal_owner(name).is_some() {
                let why = "it is reserved for the journal of a region".into();
                return Err(CatalogError::BadName { name: name.to_owned(), why });
            }
            let Some((pattern, rule)) = map.rule_for(name).filter(|_| me.is_some()) else {
                continue;
            };
            let why = match arrival {
                _ if map.is_nearly_full() => {
                    "the regions have no room for further topics".to_owned()
                }
                _ if rule.mode == Mode::Active => continue,
                Arrival::WithData => format!(
                    "what matches {pattern} must begin empty; use another name, and copy from \
                     there with $merge or a producer"
                ),
                Arrival::WithIndexes if me != Some(rule.home) => {
                    format!("create it in its home, {}", map.name_of(rule.home))
                }
                _ => continue,
            };
            return Err(CatalogError::Replicated { name: name.to_owned(), why });
        }
        Ok(())
    }

    /// Fails if a plan for a client would make a replicated topic differ between regions.
    pub fn check_replicated(&self, plan: &Plan) -> Result<(), CatalogError> {
        let names = plan.records.iter().filter_map(|record| records::topic_name(&record.key));
        for name in names {
            let Some(old) = self.topic(name) else { continue };
            let Some(stream) = self.stream_of(old) else { continue };
            let definition = |topic| Definition::of(topic, stream.definition.partitions);
            let why = match plan.topic.as_ref().filter(|new| new.topic_id == old.topic_id) {
                None => "it cannot be deleted, renamed or replaced".to_owned(),
                Some(new) if new.partitions.len() != old.partitions.len() => {
                    "the number of its partitions is fixed".to_owned()
                }
                Some(new)
                    if self.regions.me() != Some(stream.home)
                        && definition(new) != definition(old) =>
                {
                    let home = self.regions.map.name_of(stream.home);
                    format!("only its home, {home}, changes its settings")
                }
                Some(_) => continue,
            };
            return Err(CatalogError::Replicated { name: name.to_owned(), why });
        }
        Ok(())
    }
}

/// Returns a topic with the settings and the collection that its stream defines.
fn defined(topic: Topic, stream: &Stream) -> Result<Topic, CatalogError> {
    let Definition { partitions, settings, collection } = &stream.definition;
    let collection = collection.as_ref().map(|it| collection_of(it, *partitions)).transpose()?;
    if collection.as_ref().is_some_and(|it| it.namespace.topic() != topic.name) {
        return Err(CatalogError::NotACollection { name: topic.name });
    }
    let defaults =
        if collection.is_some() { TopicSettings::of_collection() } else { <_>::default() };
    let shared = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let local = topic.settings.overrides().filter(|(name, _)| *name == LOCAL_SETTING);
    let local = local.map(|(name, value)| (name as &str, value));
    let settings = defaults.with(shared.chain(local))?;
    Ok(Topic { settings, collection: collection.map(Arc::new), ..topic })
}

fn collection_of(defined: &CollectionDefinition, shards: u32) -> Result<Collection, CatalogError> {
    let key = Some(&defined.shard_key).filter(|key| !key.is_empty());
    check_limit("shards", shards as usize, SHARDS_MAX as usize)?;
    let sharding = key.map(|key| Sharding { key: key.clone().into(), partitions: shards.max(1) });
    let namespace = Namespace::parse(&defined.namespace)?;
    Ok(Collection::new(namespace, defined.uuid, defined.options.clone().into(), sharding))
}
