//! The requests of operators: list, split, merge and move the shards of a collection.

use crate::{
    border,
    copy::{Shards, refuse},
    handover::check_options,
};
use bytes::Bytes;
use millpond_bson::{
    Array, Document, DocumentBuilder, ObjectId, Value, ValueRef, compare, doc, key,
};
use millpond_metadata::{
    catalog::{
        Collection, HandoverFailure, HandoverPlan, Namespace, NewShard, Partition, Shard,
        ShardChange, ShardStep, Topic,
    },
    catalog::{KeyPattern, Keys, SHARDS_MAX, ShardMap, Sharding, ZoneRange},
};
use millpond_node::Core;
use millpond_query::{Code, index::Index};
use millpond_router::{
    Caller, DocumentError, PROJECTION_OPTION, Result, concurrent::try_join_all, options_of,
    shard_key_of,
};
use millpond_runtime::{GroupId, LocalBoxFuture, Rt};
use millpond_shard::{
    CommitTime, ReadConcern, ShardId, call::Stats, key::GENERATED, key::ShardKey,
    key::check_shard_key,
};
use std::{sync::Arc, time::Duration};

/// How often a command plans its handover if that is interrupted, and the pause in between.
const ATTEMPTS_MAX: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
/// How long a listing waits for the sizes of the shards.
const SIZES_WAIT_NS: u64 = 3_000_000_000;

/// Names a shard that serves.
#[derive(Clone, Debug)]
pub enum Selector {
    /// By its number.
    Number(u32),
    /// By a document with the `_id`, or with the shard key, that it owns.
    Owner(Document),
}

/// The shards of one collection. The caller checks permissions.
///
/// Each change returns once it is complete. If its future is dropped, the change still goes on.
#[derive(Clone, Copy)]
pub struct Elastic<'a> {
    /// Any core.
    pub core: &'a Core,
    /// The client.
    pub caller: &'a Caller,
    /// The collection.
    pub namespace: &'a Namespace,
}

/// A collection as the catalog had it.
struct Found {
    topic: Topic,
    collection: Arc<Collection>,
    shard_key: Option<ShardKey>,
}

impl Found {
    fn shard(&self, selector: &Selector) -> Result<&Shard> {
        let map = &self.collection.shards;
        match selector {
            Selector::Owner(of) => Ok(map.owner_of(&border::key_of(self.shard_key.as_ref(), of)?)),
            Selector::Number(number) => (map.get(*number).filter(|it| it.is_serving()))
                .ok_or_else(|| refuse(format!("no shard with the number {number} serves"))),
        }
    }

    /// Returns the lower and the upper bound of a shard, as MongoDB shows those of chunks.
    fn bounds(&self, of: &Shard) -> [Document; 2] {
        let former = of
            .former_key
            .as_ref()
            .map(|it| ShardKey::parse(&Document::from_trusted(it.0.clone())).ok());
        let names = border::names_of(former.as_ref().unwrap_or(&self.shard_key).as_ref());
        let peers = self.collection.shards.all().iter().filter(|it| it.former_key == of.former_key);
        [&of.keys.start, &of.keys.end].map(|key| {
            let stored = peers.clone().find(|it| it.keys.start == key && !it.min.is_empty());
            let value = match (stored, key[..].try_into()) {
                (Some(shard), _) => return Document::from_trusted(shard.min.clone()),
                (None, Ok(hash)) => Value::from(format!("{:016x}", u64::from_be_bytes(hash))),
                (None, Err(_)) if key.is_empty() => Value::MinKey,
                (None, Err(_)) => Value::MaxKey,
            };
            names.iter().map(|name| (name.as_str(), value.clone())).collect()
        })
    }

    fn shards<'a>(&self, core: &'a Core) -> Shards<'a> {
        Shards { core, topic_id: self.topic.topic_id }
    }
}

impl<'a> Elastic<'a> {
    /// Splits a shard in two: at the key of `middle`, or else at the median of its documents.
    pub fn split(
        self,
        shard: Selector,
        middle: Option<Document>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.find().await?;
            check_options(&found.collection)?;
            let (number, shard_key) = (found.shard(&shard)?.number, found.shard_key.as_ref());
            let upper = match &middle {
                Some(middle) => border::at_bound(shard_key, middle)?,
                None => border::after_part(found.shards(self.core), number, shard_key, 0.5).await?,
            };
            self.hand_over(&found, vec![number], vec![NewShard::default(), upper]).await
        })
    }

    /// Splits a shard where another one is to begin.
    pub(crate) async fn split_at(self, number: u32, upper: NewShard) -> Result<()> {
        self.hand_over(&self.find().await?, vec![number], vec![NewShard::default(), upper]).await
    }

    /// Gives a part of a shard's load to a new one on some core. `keys` is an ascending sample of that
    /// load; without one, each document counts the same.
    pub(crate) async fn split_off(
        self,
        number: u32,
        part: f64,
        keys: &[Bytes],
        (node, log_dir): (u64, u16),
    ) -> Result<()> {
        let found = self.find().await?;
        let (shards, kept) = (found.shards(self.core), 1.0 - part);
        let mut beyond = keys.iter().skip((kept * keys.len() as f64) as usize);
        let upper = match beyond.find(|key| Some(*key) > keys.first()) {
            Some(key) => border::from_id(shards, number, key).await?,
            None => border::after_part(shards, number, found.shard_key.as_ref(), kept).await?,
        };
        self.split_at(number, NewShard { node: Some(node), log_dir: Some(log_dir), ..upper }).await
    }

    pub(crate) async fn merge_with_next(self, number: u32) -> Result<()> {
        let found = self.find().await?;
        let keys = &found.shard(&Selector::Number(number))?.keys;
        self.merge_keys(&found, &keys.start, &found.collection.shards.owner_of(&keys.end).keys.end)
            .await
    }

    /// Gives the collection a shard key with an index, and so many shards of about the same size.
    pub fn set_key(
        self,
        pattern: &'a Document,
        shards: Option<u64>,
        is_unique: bool,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (found, namespaces) =
                (self.find().await?, self.core.documents(self.caller).namespaces());
            let (parsed, is_by_id) =
                (ShardKey::parse(pattern)?, pattern.as_bytes() == Sharding::BY_ID);
            check_options(&found.collection)?;
            if options_of(&found.collection).contains_key(PROJECTION_OPTION) {
                return Err(refuse("a projection must be able to change every field"));
            } else if is_by_id && found.shard_key.is_none() {
                return self.change(&found, ShardStep::KeyById).await;
            }
            let index = namespaces.index_shard_key(self.namespace, pattern, is_unique);
            if found.collection.shard_key().is_some_and(|key| key == pattern.as_bytes()) {
                return index.await;
            }
            for spec in
                self.core.documents(self.caller).indexes().index_specs(self.namespace).await?
            {
                check_shard_key(Some(pattern).filter(|_| !is_by_id), &Index::parse_listed(&spec)?)?;
            }
            let count =
                shards.unwrap_or_else(|| namespaces.default_shards()).min(SHARDS_MAX.into());
            let sources = Vec::from_iter(found.collection.shards.serving().map(|it| it.number));
            let mut targets = vec![NewShard::default()];
            if parsed.hashed().is_some() {
                let starts = ShardMap::even(count as u32);
                let starts = starts.serving().skip(1).map(|it| it.keys.start.clone());
                targets.extend(starts.map(|start| NewShard { start, ..NewShard::default() }));
            } else {
                let mut sample = Vec::new();
                for number in &sources {
                    sample.extend(
                        border::sample(found.shards(self.core), *number, Some(&parsed)).await?,
                    );
                }
                targets.extend(border::after_parts(
                    sample,
                    (1..count).map(|it| it as f64 / count as f64),
                ));
            }
            let key = Some(KeyPattern(pattern.clone().into_bytes()));
            let plan = HandoverPlan { id: 0, sources, targets, key };
            // A command that is refused leaves no index behind.
            let change =
                ShardChange { topic_id: found.topic.topic_id, step: ShardStep::Plan(plan.clone()) };
            let tried =
                self.core.catalog.borrow().plan_shards(&change, self.core.identity.log_dirs);
            tried
                .map(drop)
                .map_err(|why| DocumentError::failed(Code::ILLEGAL_OPERATION, why.to_string()))?;
            index.await?;
            self.run(&found, plan).await
        })
    }

    /// Binds the keys between two bounds to a zone, or frees them. The balancer then moves them.
    pub fn set_zone(
        self,
        bounds: [Document; 2],
        zone: Option<&'a str>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.find().await?;
            let [lower, upper] =
                bounds.each_ref().map(|it| border::at_bound(found.shard_key.as_ref(), it));
            let (lower, upper) = (lower?, upper?);
            let keys = Keys { start: lower.start, end: upper.start };
            if lower.min.is_empty() && keys != Keys::ALL {
                return Err(refuse("with a hashed key, a zone has all keys from MinKey to MaxKey"));
            }
            let zone = zone.unwrap_or_default().into();
            self.change(
                &found,
                ShardStep::Zone(ZoneRange { zone, keys, min: lower.min, max: upper.min }),
            )
            .await
        })
    }

    /// Merges the shards from `first` to `last`, in the order of their keys.
    pub fn merge(self, first: Selector, last: Selector) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.find().await?;
            let (start, end) = (&found.shard(&first)?.keys.start, &found.shard(&last)?.keys.end);
            self.merge_keys(&found, start, end).await
        })
    }

    /// Merges the shards between two bounds, as [`Self::list`] shows them.
    pub fn merge_between(self, bounds: [Document; 2]) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.find().await?;
            let key_at = |bound: &Document| {
                let of = |it: &Shard| {
                    [it.keys.start.clone(), it.keys.end.clone()].into_iter().zip(found.bounds(it))
                };
                let mut keys = found.collection.shards.serving().flat_map(of);
                let key = keys.find(|(_, own)| compare(own, bound).is_eq()).map(|(key, _)| key);
                key.ok_or_else(|| refuse(format!("no shard begins or ends at {bound}")))
            };
            self.merge_keys(&found, &key_at(&bounds[0])?, &key_at(&bounds[1])?).await
        })
    }

    async fn merge_keys(self, found: &Found, start: &[u8], end: &[u8]) -> Result<()> {
        let sources =
            Vec::from_iter(found.collection.shards.owners_of(start, end).map(|it| it.number));
        if sources.len() < 2 {
            return Err(refuse("a merge needs at least two shards, in the order of their keys"));
        }
        self.hand_over(found, sources, vec![NewShard::default()]).await
    }

    /// Has another node lead a shard, or gives its keys to a shard on another core.
    ///
    /// A move between nodes changes only the members of the shard's group, in the background.
    pub fn relocate(
        self,
        shard: Selector,
        node: Option<u64>,
        core: Option<u16>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.find().await?;
            let number = found.shard(&shard)?.number;
            let place = found.topic.shard(number).ok_or_else(|| self.not_found())?;
            if core.is_some_and(|core| core != place.log_dir.0) {
                let target = NewShard { node, log_dir: core, ..NewShard::default() };
                return self.hand_over(&found, vec![number], vec![target]).await;
            }
            let Some(node) = node.filter(|node| *node != place.preferred()) else { return Ok(()) };
            let mut nodes = place.target_nodes();
            let known = nodes.iter().position(|it| *it == node).unwrap_or(0);
            nodes.swap(0, known);
            nodes[0] = node;
            self.change(&found, ShardStep::Reassign(number, nodes)).await
        })
    }

    /// Describes the shards that serve, in the order of their keys, and then the others.
    pub fn list(self) -> LocalBoxFuture<'a, Result<Document>> {
        Box::pin(async move {
            let found = self.find().await?;
            let map = &found.collection.shards;
            let others = map.all().iter().filter(|it| !it.is_serving() && !map.is_retired(it));
            let all = map
                .serving()
                .chain(others)
                .filter_map(|it| Some((it, found.topic.shard(it.number)?)));
            let described = all.map(|(shard, place)| self.describe(&found, shard, place));
            let shards = try_join_all(&self.core.rt, described).await?;
            let numbers = |all: &[u32]| Array::from_iter(all.iter().map(|it| i64::from(*it)));
            let outcomes = map.outcomes().iter().map(|it| {
                let failure = it.failure.as_ref().map(|it| it.why.as_str());
                doc! {"sources": numbers(&it.sources), "targets": numbers(&it.targets), "failure": failure}
            });
            let mut reply = DocumentBuilder::new();
            reply.append("ns", self.namespace.as_str());
            reply.append("key", shard_key_of(&found.collection).unwrap_or_else(|| doc! {"_id": 1}));
            reply.append("chunks", shards).append("handovers", Array::from_iter(outcomes));
            let key_since = Some(map.key_changed_at()).filter(|time| *time > 0);
            reply.append_some(
                "keySince",
                key_since.map(|it| ValueRef::DateTime(CommitTime(it).ms())),
            );
            reply.append_some("handingOver", map.handover().map(|it| numbers(&it.sources)));
            Ok(reply.finish())
        })
    }

    async fn describe(self, found: &Found, shard: &Shard, place: &Partition) -> Result<Document> {
        let deadline = Some(self.core.rt.mono() + SIZES_WAIT_NS);
        let (caller, topic_id) = (Caller { deadline, ..Caller::default() }, found.topic.topic_id);
        let shards = self.core.documents(&caller).shards();
        // A shard that does not respond is listed without its size.
        let stats = shards
            .at_shard(ShardId { topic_id, number: shard.number }, &Stats(ReadConcern::Committed))
            .await;
        let totals = stats.ok().flatten().map(|(totals, _)| totals);
        let state = match shard.seal {
            _ if shard.is_filling => "filling",
            Some(_) if shard.faded_ms.is_some() => "faded",
            Some(_) => "sealed",
            None => "serving",
        };
        let date = |time: u64| ValueRef::DateTime(CommitTime(time).ms());
        let (mut entry, [min, max]) = (DocumentBuilder::new(), found.bounds(shard));
        entry.append_all(&doc! {
            "number": i64::from(shard.number),
            "state": state,
            "min": min,
            "max": max,
            "group": place.group.0 as i64,
            "partition": i64::from(shard.partition),
            "leader": self.core.leaders.leader_or_preferred(place).0 as i64,
            "replicas": Array::from_iter(place.nodes().into_iter().map(|it| it as i64)),
            "core": i32::from(place.log_dir.0),
        });
        let zone = found.collection.shards.zone_of(&shard.keys).filter(|_| shard.is_serving());
        entry.append_some("zone", zone.map(|it| it.zone.as_str()));
        entry.append_some("count", totals.map(|it| it.documents as i64));
        entry.append_some("size", totals.map(|it| it.bytes as i64));
        entry.append_some("since", Some(shard.birth.time).filter(|it| *it > 0).map(date));
        entry.append_some("until", shard.seal.map(|it| date(it.time)));
        Ok(entry.finish())
    }

    async fn find(self) -> Result<Found> {
        let metadata = self.core.documents(self.caller).metadata();
        let topic = metadata.read_catalog(|it| it.collection(self.namespace).cloned()).await?;
        let topic = topic.ok_or_else(|| self.not_found())?;
        let collection = topic.collection.clone().ok_or_else(|| self.not_found())?;
        let shard_key = shard_key_of(&collection).as_ref().map(ShardKey::parse).transpose()?;
        Ok(Found { topic, collection, shard_key })
    }

    fn not_found(self) -> DocumentError {
        DocumentError::not_found(self.namespace)
    }

    async fn change(self, found: &Found, step: ShardStep) -> Result<()> {
        let change = ShardChange { topic_id: found.topic.topic_id, step };
        self.core.documents(self.caller).metadata().change_shards(change).await
    }

    async fn hand_over(
        self,
        found: &Found,
        sources: Vec<u32>,
        targets: Vec<NewShard>,
    ) -> Result<()> {
        self.run(found, HandoverPlan { id: 0, sources, targets, key: None }).await
    }

    /// Plans a handover and waits for its end. Plans it again if it was only interrupted.
    async fn run(self, found: &Found, mut plan: HandoverPlan) -> Result<()> {
        check_options(&found.collection)?;
        let last_second = key::encode(ObjectId::new(u32::MAX, 0))..=key::encode(GENERATED);
        if found.shard_key.is_none()
            && plan.targets.iter().any(|it| last_second.contains(&it.start.to_vec()))
        {
            return Err(refuse("no _id could be generated above that ObjectId"));
        }
        let mut attempts = 0;
        loop {
            (plan.id, attempts) = (self.core.rt.rand(), attempts + 1);
            self.change(found, ShardStep::Plan(plan.clone())).await?;
            let outcome = self.outcome(found.topic.partitions[0].group, plan.id);
            match self.core.documents(self.caller).until_deadline(outcome).await? {
                None => return Ok(()),
                Some(failure) if failure.is_transient && attempts < ATTEMPTS_MAX => {
                    self.core.rt.sleep(ATTEMPT_PAUSE * attempts).await;
                }
                Some(failure) => {
                    let code = if failure.is_transient {
                        Code::CONFLICTING_OPERATION_IN_PROGRESS
                    } else {
                        Code::ILLEGAL_OPERATION
                    };
                    return Err(DocumentError::failed(code, failure.why));
                }
            }
        }
    }

    /// Waits until a handover of the collection with this group has ended. Returns why it was undone.
    async fn outcome(self, group: GroupId, id: u64) -> Result<Option<HandoverFailure>> {
        let changes = self.core.catalog.changes();
        loop {
            let changed = changes.notified();
            {
                let catalog = self.core.catalog.borrow();
                let map = catalog.partition_of(group).and_then(|(topic, _)| topic.shards());
                let map = map.ok_or_else(|| self.not_found())?;
                if map.handover().is_none_or(|it| it.id != id) {
                    let why =
                        "the outcome of the change is no longer known: list the shards".into();
                    let found = map.outcomes().iter().find(|it| it.id == id);
                    let unknown = DocumentError::Unavailable { why, maybe_applied: true };
                    return found.map(|it| it.failure.clone()).ok_or(unknown);
                }
            }
            changed.await;
        }
    }
}
