//! Decides which shards execute a statement.

use super::recall::Witness;
use crate::{address::Address, router::Router, target::Target};
use millpond_bson::{Document, DocumentBuilder, ObjectId};
use millpond_query::{Code, Context, Error, KeyRange, Result, filter::Node};
use millpond_resources::evaluator::Movable;
use millpond_runtime::Rt;
use millpond_shard::{
    Modify, ShardId, Statement, Wire, Write,
    evaluate::Plan,
    key::{GENERATED, ShardKey, hash_of_statement, id_for, placement_key},
};

/// The keys of the shard map that a statement concerns.
pub(super) struct Selection {
    /// Those that a match or an insert can have: ascending and disjoint.
    keys: Vec<KeyRange>,
    /// The one whose owner inserts for an upsert, unless that is the only one.
    home: Option<Vec<u8>>,
    statement: Statement,
}

/// A statement with the shards that execute it.
pub(super) enum Route {
    One(Address, Statement),
    /// Each of the shards changes all its matches.
    Each(Spread),
    /// One of the shards changes one match.
    Best(Spread),
}

/// A statement for several shards.
pub(super) struct Spread {
    pub(super) shards: Vec<Address>,
    pub(super) modify: Modify,
    /// For an upsert: the shard that inserts if none has a match.
    pub(super) home: Option<Address>,
}

/// Routes the statements of one write.
pub(super) struct Selector<'a> {
    pub(super) router: &'a Router,
    pub(super) write: &'a Write,
    pub(super) context: Context,
}

/// A shard key and its pattern. Without one, the keys are those of `_id`.
pub(super) type Key = Option<(ShardKey, Document)>;

pub(super) fn parse_key(pattern: Option<Document>) -> Result<Key> {
    Ok(pattern.as_ref().map(ShardKey::parse).transpose()?.zip(pattern))
}

impl Selector<'_> {
    /// Returns the sealed shards that may have executed the statement with a position and an id, the
    /// oldest first. If the first is the only one that could, also returns true.
    pub(super) async fn sealed_for(
        &self,
        target: &Target,
        witnesses: &[Witness],
        (position, id): (usize, u32),
    ) -> Result<(Vec<Address>, bool)> {
        let (mut all, mut is_only) = (Vec::new(), false);
        for Witness { shard, .. } in witnesses.iter().filter(|it| it.last >= id) {
            let pattern =
                shard.former_key.as_ref().map_or(target.collection.shard_key(), |it| Some(&it.0));
            let key = parse_key(
                pattern.filter(|it| !it.is_empty()).cloned().map(Document::from_trusted),
            )?;
            let Ok(Selection { keys, home, .. }) = self.select(target, &key, position).await else {
                continue;
            };
            if keys.iter().any(|it| shard.keys.overlaps(&it.start, &it.end))
                || home.as_ref().is_some_and(|it| shard.keys.contains(it))
            {
                let is_point =
                    home.is_none() && matches!(&keys[..], [only] if only.as_point().is_some());
                is_only |= all.is_empty() && is_point;
                all.push(ShardId { topic_id: target.topic_id, number: shard.number }.into());
            }
        }
        Ok((all, is_only))
    }

    /// Returns the keys of the statement at a position of the write.
    pub(super) async fn select(
        &self,
        target: &Target,
        key: &Key,
        position: usize,
    ) -> Result<Selection> {
        let (shard_key, pattern) = key.as_ref().map(|(key, pattern)| (key, pattern)).unzip();
        let modify = match &self.write.statements[position] {
            Statement::Insert(document) => {
                return self.select_insert(target, shard_key, document, position);
            }
            Statement::Modify(modify) => modify,
        };
        let plan = self.router.evaluator().plan(modify, self.write, &self.context).await?;
        let (filter, context) = (plan.filter(), plan.context());
        let (keys, home) = match shard_key {
            Some(key) if plan.upsert => {
                (vec![KeyRange::point(key.key_of_upsert(filter, context)?)], None)
            }
            Some(key) => (key.ranges_for(filter, context), None),
            None => {
                // A filter that is too long to be analysed here goes to all shards.
                let keys = filter.id_ranges(context).unwrap_or_else(|_| vec![KeyRange::all()]);
                let equalities = filter.root().conjuncts().iter().filter_map(Node::as_equality);
                let has_id = { equalities }.any(|(path, _)| path.is_id())
                    && matches!(&keys[..], [only] if only.as_point().is_some());
                (keys, if plan.upsert && !has_id { Some(self.home_of(plan).await?) } else { None })
            }
        };
        let shard_key = pattern.cloned();
        Ok(Selection {
            keys,
            home,
            statement: Modify { shard_key, ..Modify::clone(modify) }.into(),
        })
    }

    /// Returns the key of the document that an upsert would insert.
    async fn home_of(&self, plan: Plan) -> Result<Vec<u8>> {
        let (evaluator, mut plan) = (self.router.evaluator(), Movable::new(plan));
        match evaluator.apply(&mut plan, &GENERATED, |plan, id| plan.upserted(*id)).await {
            Ok(insert) => Ok(insert.key.into()),
            // The shard reports that, unless the statement has a match.
            Err(_) => placement_key(None, &Document::new()),
        }
    }

    /// Adds a missing `_id` if the shard depends on its hash.
    fn select_insert(
        &self,
        target: &Target,
        shard_key: Option<&ShardKey>,
        document: &Document,
        position: usize,
    ) -> Result<Selection> {
        let has_id_range =
            |key: &ShardKey| key.hashed().is_none() && key.fields().iter().any(|it| it.is_id());
        if shard_key.is_some_and(has_id_range) && !document.contains_key("_id") {
            return Err(Error::new(
                Code::SHARD_KEY_NOT_FOUND,
                "the shard key needs the document's _id",
            ));
        }
        let insert =
            |keys, document| Selection { keys, home: None, statement: Statement::Insert(document) };
        if !shard_key.is_some_and(ShardKey::hashes_id) || document.contains_key("_id") {
            let key = KeyRange::point(placement_key(shard_key, document)?);
            return Ok(insert(vec![key], document.clone()));
        }
        let (rt, id) = (&self.router.rt, self.write.id_at(position).encode());
        let retried = self.write.retry_id.map(|it| hash_of_statement(&[it.encode(), id].concat()));
        let hash = retried.unwrap_or_else(|| rt.rand());
        let keys = &target.collection.shards.owner_of(&hash.to_be_bytes()).keys;
        let as_hash = |key: &[u8]| key.try_into().ok().map(u64::from_be_bytes);
        let wanted =
            as_hash(&keys.start).unwrap_or(0)..=as_hash(&keys.end).map_or(u64::MAX, |end| end - 1);
        let seconds = (self.router.cluster().record_ms() / 1000) as u32;
        let id: Option<ObjectId> = id_for(wanted, seconds, rt.rand());
        let id = id.ok_or_else(|| Error::new(Code::INTERNAL_ERROR, "no _id was found"))?;
        let mut whole = DocumentBuilder::with_capacity(document.byte_len() + 32);
        whole.append("_id", id).append_all(document);
        Ok(insert(vec![KeyRange::point(hash.to_be_bytes())], whole.finish()))
    }
}

impl Selection {
    /// Returns the partition of the keys, if they have only one. No handover changes it.
    pub(super) fn only_partition(&self, target: &Target) -> Option<u32> {
        let map = &target.collection.shards;
        let Some((first, last)) = self.keys.first().zip(self.keys.last()) else { return Some(0) };
        let partition = map.owner_of(&first.start).partition;
        map.owners_of(&first.start, &last.end)
            .all(|it| it.partition == partition)
            .then_some(partition)
    }

    /// Returns the route of the statement, with the result of [`Selector::sealed_for`].
    pub(super) fn route(
        self,
        target: &Target,
        (mut shards, is_only): (Vec<Address>, bool),
    ) -> Route {
        let Self { keys, home, statement } = self;
        if is_only {
            return Route::One(shards[0], statement);
        }
        shards.extend(target.owners_of(&keys));
        let home = home.map(|key| target.owner_of(&key));
        shards.extend(home.filter(|home| !shards.contains(home)));
        match statement {
            Statement::Modify(modify) if shards.len() > 1 => {
                let spread = Spread { shards, modify: *modify, home };
                if spread.modify.multi { Route::Each(spread) } else { Route::Best(spread) }
            }
            statement => Route::One(shards[0], statement),
        }
    }
}
