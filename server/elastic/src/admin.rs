//! The requests of operators: list, split, merge and move the shards of a collection.

use crate::{
    border,
    copy::{Shards, refuse},
    handover::check_options,
};
use millpond_bson::{Array, Document, DocumentBuilder, Value, ValueRef, compare, doc};
use millpond_metadata::catalog::{
    Collection, HandoverFailure, HandoverPlan, Namespace, NewShard, Partition, Shard, ShardChange,
    ShardStep, Topic,
};
use millpond_node::Core;
use millpond_query::Code;
use millpond_router::{Caller, DocumentError, Result, concurrent::try_join_all, shard_key_of};
use millpond_runtime::{GroupId, LocalBoxFuture, Rt};
use millpond_shard::{
    CommitTime, ReadConcern, ShardId,
    call::Stats,
    key::{ShardKey, placement_key},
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
            Selector::Owner(of) if self.shard_key.is_none() && !of.contains_key("_id") => {
                Err(DocumentError::failed(Code::SHARD_KEY_NOT_FOUND, "the document needs an _id"))
            }
            Selector::Owner(of) => Ok(map.owner_of(&placement_key(self.shard_key.as_ref(), of)?)),
            Selector::Number(number) => (map.get(*number).filter(|it| it.is_serving()))
                .ok_or_else(|| refuse(format!("no shard with the number {number} serves"))),
        }
    }

    /// Returns the bound at a key, as MongoDB shows those of chunks.
    fn bound(&self, key: &[u8]) -> Document {
        let map = &self.collection.shards;
        let stored = map.all().iter().find(|it| it.keys.start == key && !it.min.is_empty());
        let name = self.shard_key.as_ref().map_or_else(|| "_id".into(), ShardKey::hashed_name);
        let value = match (stored, key.try_into()) {
            (Some(shard), _) => return Document::from_trusted(shard.min.clone()),
            (None, Ok(hash)) => Value::from(format!("{:016x}", u64::from_be_bytes(hash))),
            (None, Err(_)) if key.is_empty() => Value::MinKey,
            (None, Err(_)) => Value::MaxKey,
        };
        doc! {name: value}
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
            let shards = Shards { core: self.core, topic_id: found.topic.topic_id };
            let upper = match &middle {
                Some(middle) => border::beginning_at(shard_key, middle)?,
                None => border::median(shards, number, shard_key).await?,
            };
            self.hand_over(&found, vec![number], vec![NewShard::default(), upper]).await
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
                let mut keys =
                    found.collection.shards.serving().flat_map(|it| [&it.keys.start, &it.keys.end]);
                let key = keys.find(|key| compare(&found.bound(key), bound).is_eq());
                key.ok_or_else(|| refuse(format!("no shard begins or ends at {bound}")))
            };
            self.merge_keys(&found, key_at(&bounds[0])?, key_at(&bounds[1])?).await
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
            Some(_) => "sealed",
            None => "serving",
        };
        let date = |time: u64| ValueRef::DateTime(CommitTime(time).ms());
        let mut entry = DocumentBuilder::new();
        entry.append_all(&doc! {
            "number": i64::from(shard.number),
            "state": state,
            "min": found.bound(&shard.keys.start),
            "max": found.bound(&shard.keys.end),
            "partition": i64::from(shard.partition),
            "leader": self.core.leaders.leader_or_preferred(place).0 as i64,
            "replicas": Array::from_iter(place.nodes().into_iter().map(|it| it as i64)),
            "core": i32::from(place.log_dir.0),
        });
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

    /// Plans a handover and waits for its end. Plans it again if it was only interrupted.
    async fn hand_over(
        self,
        found: &Found,
        sources: Vec<u32>,
        targets: Vec<NewShard>,
    ) -> Result<()> {
        check_options(&found.collection)?;
        let (mut plan, mut attempts) = (HandoverPlan { id: 0, sources, targets }, 0);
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
