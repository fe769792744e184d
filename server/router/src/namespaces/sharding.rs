//! Shards a new or an empty collection. Decision 0028 gives the reasons.
//!
//! ```text
//!   create the new shards in staging -> close the old shard -> copy the indexes -> replace it
//! ```
//!
//! A write that arrives before the shard is [closed](super::close) makes the command fail. A later
//! one waits for the new shards.

use super::{Namespaces, close::Demand};
use crate::{
    collection::declared_key_of,
    collection::{options_of, shard_key_of},
    cursors::List,
    error::{DocumentError, Result},
    target::Target,
};
use bytes::Bytes;
use millpond_bson::{Document, DocumentBuilder, Value, compare, doc};
use millpond_metadata::catalog::{
    Closed, Collection, CollectionChange, Namespace, SHARDS_MAX, Sharding,
};
use millpond_query::{Code, Error as QueryError, index::Index};
use millpond_runtime::Rt;
use millpond_shard::{CommitTime, ReadConcern, call::Stats, key::ShardKey, key::check_shard_key};
use std::sync::Arc;

/// Limits of the default number of shards, which is that of the cluster's cores.
const SHARDS_DEFAULT_MIN: usize = 4;
const SHARDS_DEFAULT_MAX: usize = 256;

impl Namespaces<'_> {
    /// Shards a collection that is missing or empty by the key `pattern`. Succeeds without a change
    /// if it is already sharded in this way. Only a hashed key begins with several shards.
    ///
    /// # Errors
    /// [`DocumentError::is_not_empty`] if it has documents. A handover can then give it the key.
    pub async fn shard_collection(
        self,
        namespace: &Namespace,
        pattern: &Document,
        shards: Option<u64>,
    ) -> Result<()> {
        let is_hashed = ShardKey::parse(pattern)?.hashed().is_some();
        let shards = shards.filter(|_| is_hashed);
        let count = if is_hashed { shards.unwrap_or(self.default_shards()) } else { 1 };
        let even = |count| Sharding::even(pattern.clone().into_bytes(), count);
        let Some(sharding) = u32::try_from(count).ok().and_then(even) else {
            let message = format!("numInitialChunks must be between 1 and {SHARDS_MAX}");
            return Err(DocumentError::failed(Code::INVALID_OPTIONS, message));
        };
        let new = Collection::new(
            namespace.clone(),
            self.new_uuid(),
            Bytes::new(),
            Some(sharding.clone()),
        );
        let mut target = self.create_exactly(new).await?;
        if target.collection.sharding.is_none() {
            if target.collection.shards.has_handovers() {
                return Err(DocumentError::not_empty());
            }
            self.shard_empty(&target, sharding.clone()).await?;
            target =
                self.metadata().lookup(namespace).ok_or_else(DocumentError::collection_gone)?;
        }
        let Some(found) = &target.collection.sharding else {
            let message = format!("{namespace} has changed while it was being sharded: try again");
            return Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message));
        };
        let key = Document::from_trusted(found.key.clone());
        if compare(&key, pattern).is_ne()
            || (shards.is_some()
                && found.partitions != sharding.partitions
                && !target.collection.shards.has_handovers())
        {
            let message = format!("{namespace} already has {} shards by {key}", found.partitions);
            return Err(DocumentError::failed(Code::ALREADY_INITIALIZED, message));
        }
        self.index_shard_key(namespace, pattern, false).await
    }

    /// The number of shards that a collection gets with a new key, unless the command has one.
    #[must_use]
    pub fn default_shards(self) -> u64 {
        let cores = (self.cluster().other_nodes().len() + 1) * self.router.config.cores;
        cores.clamp(SHARDS_DEFAULT_MIN, SHARDS_DEFAULT_MAX) as u64
    }

    async fn shard_empty(self, old: &Target, sharding: Sharding) -> Result<()> {
        // Most failures show here, before the collection is closed to writes.
        check_options(&options_of(&old.collection))?;
        let totals = self
            .statistics()
            .read_totals(&old.collection.namespace, ReadConcern::Linearizable)
            .await?;
        if totals.is_some_and(|(totals, _)| totals.documents > 0) {
            return Err(DocumentError::not_empty());
        }
        let new = Collection { sharding: Some(sharding), ..Collection::clone(&old.collection) };
        for index in self.indexes().list_indexes(&new.namespace).await?.unwrap_or_default() {
            check_shard_key(shard_key_of(&new).as_ref(), &Index::parse(&index.spec, None)?)?;
        }
        self.replace_empty(old, new).await
    }

    /// Creates an index on the shard key, so that a query with the key does not scan its shard.
    pub async fn index_shard_key(
        self,
        namespace: &Namespace,
        pattern: &Document,
        is_unique: bool,
    ) -> Result<()> {
        let has_key = |spec: &Document| {
            spec.get("key").is_some_and(|key| compare(key, pattern).is_eq())
                && (!is_unique || spec.get("unique").is_some_and(|it| it.is_truthy()))
        };
        let existing = self.indexes().list_indexes(namespace).await?.unwrap_or_default();
        if pattern.len() == 1 && pattern.contains_key("_id")
            || existing.iter().any(|index| index.is_ready && has_key(&index.spec))
        {
            return Ok(());
        }
        let parts =
            pattern.iter().map(|(path, kind)| format!("{path}_{}", kind.as_str().unwrap_or("1")));
        let mut spec = DocumentBuilder::new();
        spec.append("key", pattern).append("name", Vec::from_iter(parts).join("_").as_str());
        spec.append_some("unique", is_unique.then_some(true));
        self.indexes()
            .create_indexes(namespace, &[Index::parse(&spec.finish(), None)?])
            .await
            .map(drop)
    }

    /// Returns the documents of `config.collections`.
    pub(crate) async fn sharded_collections(self) -> Result<List> {
        let mut all = Vec::new();
        for database in self.metadata().databases().await? {
            let collections = self.metadata().collections(&database).await?;
            all.extend(collections.into_iter().filter(|found| found.sharding.is_some()));
            self.router.rt.yield_if_needed().await;
        }
        let bytes = all.capacity() * size_of::<Arc<Collection>>();
        let describe = |collection: Arc<Collection>| {
            doc! {
                "_id": collection.namespace.as_str(),
                "uuid": Value::uuid(collection.uuid),
                "key": declared_key_of(&collection),
                "unique": false,
            }
        };
        Ok(List::lazy(all.into_iter().map(describe), bytes))
    }

    /// Gives an empty collection the shards of `new`, unless another command changes it first.
    async fn replace_empty(self, old: &Target, new: Collection) -> Result<()> {
        let staging = self.create_staging(new).await?;
        // The new shards elect their leaders before any write has to wait for them.
        let stats = Stats(ReadConcern::Committed);
        self.shards().at_shards(staging.target.shards(), &stats).await?;
        let by = staging.target.topic_id;
        let plan = |closed: &[Closed], time: CommitTime| CollectionChange::Replace {
            old: closed[0],
            by,
            time: time.0,
        };
        let closing = self.close(&[(old, Demand::Empty)], plan).await?;
        self.indexes().copy_indexes(&old.collection.namespace, &staging.target).await?;
        self.metadata().change(plan(&closing.all, closing.time)).await?;
        self.metadata().await_all_nodes().await
    }
}

fn check_options(options: &Document) -> Result<()> {
    let has = |name| options.get(name).is_some_and(|value| value.is_truthy());
    Err(if has("viewOn") {
        QueryError::new(Code::COMMAND_NOT_SUPPORTED_ON_VIEW, "a view cannot be sharded")
    } else if has("capped") {
        QueryError::new(Code::INVALID_OPTIONS, "a capped collection cannot be sharded")
    } else if has("timeseries") {
        QueryError::unsupported("a sharded time series collection")
    } else {
        return Ok(());
    }
    .into())
}
