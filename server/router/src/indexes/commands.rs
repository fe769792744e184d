//! Lists, creates, changes and drops the indexes of a collection. Each shard has its own.
//!
//! The first shard changes last, so repeating an interrupted command completes it. Until then, an
//! index that only some shards have is listed as not ready.

use super::Indexes;
use crate::{
    address::Address,
    collection::shard_key_of,
    error::{DocumentError, Result},
    target::Target,
};
use millpond_bson::{Document, doc, key::Direction};
use millpond_metadata::{
    catalog::ClusterVersion,
    catalog::{Namespace, regions::Mode},
};
use millpond_query::{Code, Error, index::Index, plan::Hint, plan::IndexFilter};
use millpond_shard::{
    indexes::{IndexCommand, IndexStatus},
    key::check_shard_key,
};

impl Indexes<'_> {
    /// Returns the indexes of a collection, without that on `_id`; `None` if it does not exist.
    /// Sizes and accesses are the sums of all shards.
    pub async fn list_indexes(self, namespace: &Namespace) -> Result<Option<Vec<IndexStatus>>> {
        let all = self.all_indexes(namespace).await?;
        Ok(all.map(|all| all.into_iter().filter(|index| !index.is_for_vectors()).collect()))
    }

    /// Like [`Self::list_indexes`], with the vector indexes.
    pub(crate) async fn all_indexes(
        self,
        namespace: &Namespace,
    ) -> Result<Option<Vec<IndexStatus>>> {
        while let Some(target) = self.metadata().resolve(namespace).await? {
            if let Some(lists) = self.command_shards(target.shards(), IndexCommand::List).await? {
                return Ok(lists.into_iter().reduce(add_up));
            }
        }
        Ok(None)
    }

    /// Returns the sort that keeps the order of a hinted scan across shards, if the collection was split
    /// without a shard key.
    pub(crate) async fn order_of(self, target: &Target, hint: &Hint) -> Result<Option<Document>> {
        let pattern = match hint {
            _ if !target.is_sharded() || target.collection.sharding.is_some() => None,
            Hint::Natural(direction) => {
                (*direction == Direction::Descending).then(|| doc! {"_id": -1})
            }
            Hint::Pattern(pattern) => Some(pattern.clone()),
            Hint::Name(name) => {
                let all = self.command_first(target, IndexCommand::List).await?;
                let named = all.iter().find(|index| name_of(index) == name);
                named.and_then(|it| Some(it.spec.get("key")?.as_document()?.to_document()))
            }
        };
        let is_sortable = |pattern: &Document| {
            pattern.iter().all(|(path, kind)| {
                matches!(kind.as_i32(), Some(1 | -1)) && !path.to_string().contains('$')
            })
        };
        Ok(pattern.filter(is_sortable))
    }

    /// Creates those of the indexes that a collection lacks, all or none, and waits until queries
    /// can use them. Writes go on meanwhile. Returns the numbers of indexes before and after.
    pub async fn create_indexes(
        self,
        namespace: &Namespace,
        indexes: &[Index],
    ) -> Result<(usize, usize)> {
        let is_finalized = self.router.catalog.borrow().version() >= ClusterVersion::GEOSPATIAL;
        if !is_finalized && indexes.iter().any(Index::is_geospatial) {
            let message = "a geospatial index needs a cluster whose upgrade is finalized";
            return Err(DocumentError::failed(Code::CANNOT_CREATE_INDEX, message));
        }
        let has_unique_text = self.router.catalog.borrow().version() >= ClusterVersion::MIGRATIONS;
        if !has_unique_text && indexes.iter().any(|it| it.is_for_text() && it.is_unique()) {
            let message = "a unique text index needs a cluster whose upgrade is finalized";
            return Err(DocumentError::failed(Code::CANNOT_CREATE_INDEX, message));
        }
        let target = self.existing(namespace).await?;
        indexes.iter().try_for_each(|index| {
            check_shard_key(shard_key_of(&target.collection).as_ref(), index)
        })?;
        let tenure = self.router.catalog.borrow().tenure();
        let before = self.command_first(&target, IndexCommand::List).await?;
        let exists = |new: &Index| before.iter().any(|it| it.is_ready && it.spec == *new.spec());
        if !indexes.iter().all(exists) {
            self.check_region(&target, indexes)?;
        }
        let specs = indexes.iter().map(|index| index.spec().clone()).collect();
        let created = self.command_all(&target, IndexCommand::Create(specs)).await;
        if self.router.with_current_shards(&target).is_sharded()
            && matches!(&created, Err(DocumentError::Failed(error)) if !is_conflict(error))
        {
            let is_new = |index: &&Index| !before.iter().any(|old| name_of(old) == index.name());
            let new = indexes.iter().filter(is_new).map(|index| index.name().to_owned());
            self.command_all(&target, IndexCommand::Drop(new.collect())).await?;
        }
        let count = |all: &[IndexStatus]| {
            all.iter().filter(|it| it.is_ready && !it.is_for_vectors()).count()
        };
        let counts = (count(&before), count(&created?));
        self.await_regions(&target, tenure).await.map(|()| counts)
    }

    /// Drops those of the indexes with these names that exist.
    pub async fn drop_indexes(self, namespace: &Namespace, names: Vec<String>) -> Result<()> {
        let target = self.existing(namespace).await?;
        self.check_region(&target, &[])?;
        let tenure = self.router.catalog.borrow().tenure();
        self.command_all(&target, IndexCommand::Drop(names)).await?;
        self.await_regions(&target, tenure).await
    }

    /// Replaces options of an index that leave its keys as they are.
    pub async fn alter_index(
        self,
        namespace: &Namespace,
        index: &Index,
        options: Document,
    ) -> Result<()> {
        let target = self.existing(namespace).await?;
        let altered = index.with_options(&options)?;
        check_shard_key(shard_key_of(&target.collection).as_ref(), &altered)?;
        let becomes_unique = altered.is_unique() && !index.is_unique();
        self.check_region(&target, &[altered])?;
        if becomes_unique && target.is_sharded() {
            // No shard may change if another has a duplicate.
            self.command_all(&target, IndexCommand::Try(index.name().to_owned(), options.clone()))
                .await?;
        }
        let alter = IndexCommand::Alter(index.name().to_owned(), options);
        let tenure = self.router.catalog.borrow().tenure();
        self.command_all(&target, alter).await?;
        self.await_regions(&target, tenure).await
    }

    /// Waits until no failover takes back a change of indexes, which could not become a conflict.
    async fn await_regions(self, target: &Target, tenure: u32) -> Result<()> {
        let needs_majority = {
            let catalog = self.router.catalog.borrow();
            catalog.topic_by_id(target.topic_id).is_some_and(|it| catalog.may_fail_over(it))
        };
        if !needs_majority {
            return Ok(());
        }
        let confirmed = self.cluster().await_majority(tenure).await;
        confirmed.map_err(|it| DocumentError::Unavailable { why: it.message, maybe_applied: true })
    }

    /// Executes a command about cached plans or index filters at the leaders of all shards, and
    /// returns the index filters of the first.
    pub async fn command_planners(
        self,
        namespace: &Namespace,
        command: IndexCommand,
    ) -> Result<Vec<IndexFilter>> {
        let Some(target) = self.metadata().resolve(namespace).await? else { return Ok(Vec::new()) };
        let lists = self.shards().at_shards(target.shards(), &command).await?;
        Ok(lists.into_iter().flatten().next().map(|list| list.filters).unwrap_or_default())
    }

    /// Returns the specifications of the indexes that are ready, with the vector indexes.
    pub async fn index_specs(self, namespace: &Namespace) -> Result<Vec<Document>> {
        let all = self.all_indexes(namespace).await?;
        let all = all.ok_or_else(|| DocumentError::not_found(namespace))?;
        Ok(all.into_iter().filter(|it| it.is_ready).map(|it| it.spec).collect())
    }

    /// Makes a collection have exactly the indexes that it has in its home region.
    pub async fn adopt_indexes(self, name: &Namespace, specs: Vec<Document>) -> Result<()> {
        let target = self.existing(name).await?;
        let have = self.all_indexes(name).await?.unwrap_or_default();
        let others = have.iter().filter(|it| !specs.contains(&it.spec));
        let others = Vec::from_iter(others.map(|it| name_of(it).to_owned()));
        if !others.is_empty() {
            self.command_all(&target, IndexCommand::Drop(others)).await?;
        }
        for spec in specs {
            if !have.iter().any(|it| it.is_ready && it.spec == spec) {
                self.command_all(&target, IndexCommand::Create(vec![spec])).await?;
            }
        }
        Ok(())
    }

    /// Fails if a replicated collection does not allow this region to change its indexes, or to
    /// have the `new` ones.
    fn check_region(self, target: &Target, new: &[Index]) -> Result<()> {
        let (catalog, name) = (self.router.catalog.borrow(), &target.collection.namespace);
        let stream = catalog.topic_by_id(target.topic_id).and_then(|it| catalog.stream_of(it));
        let awaited = catalog.topic_by_id(target.topic_id).and_then(|it| catalog.awaited_rule(it));
        let awaited =
            awaited.filter(|_| !crate::options_of(&target.collection).contains_key("capped"));
        let rule =
            stream.map(|it| (it.mode, it.home)).or(awaited.map(|(_, it)| (it.mode, it.home)));
        let message = match rule {
            Some((Mode::Active, _)) if new.iter().any(Index::refuses_duplicates) => {
                format!("{name} cannot have a unique index: every region writes to it")
            }
            Some((_, home)) if catalog.regions().me() != Some(home) => {
                let home = catalog.regions().map.name_of(home);
                format!("the indexes of {name} are changed in its home region, {home}")
            }
            _ => return Ok(()),
        };
        Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message))
    }

    /// Gives `to` the indexes of the collection `from`, if that exists.
    pub(crate) async fn copy_indexes(self, from: &Namespace, to: &Target) -> Result<()> {
        let indexes = self.all_indexes(from).await?.unwrap_or_default();
        let specs: Vec<_> =
            indexes.into_iter().filter(|it| it.is_ready).map(|it| it.spec).collect();
        for spec in &specs {
            check_shard_key(shard_key_of(&to.collection).as_ref(), &Index::parse(spec, None)?)?;
        }
        if !specs.is_empty() {
            self.command_all(to, IndexCommand::Create(specs)).await?;
        }
        Ok(())
    }

    async fn existing(self, namespace: &Namespace) -> Result<Target> {
        match self.metadata().resolve(namespace).await? {
            Some(target) if target.is_view() => Err(DocumentError::of_view(namespace)),
            found => found.ok_or_else(|| DocumentError::not_found(namespace)),
        }
    }

    /// Executes a command at all shards, and returns the indexes of the first.
    async fn command_all(self, target: &Target, command: IndexCommand) -> Result<Vec<IndexStatus>> {
        let others = self.command_shards(target.shards().skip(1), command.clone()).await;
        others.map_err(|error| error.or_applied(true))?;
        self.command_first(target, command).await.map_err(|error| error.or_applied(true))
    }

    async fn command_first(
        self,
        target: &Target,
        command: IndexCommand,
    ) -> Result<Vec<IndexStatus>> {
        let lists = self.command_shards([target.first_shard()], command).await?;
        lists.and_then(|mut lists| lists.pop()).ok_or_else(DocumentError::collection_gone)
    }

    pub(super) async fn command_shards(
        self,
        shards: impl IntoIterator<Item = Address>,
        command: IndexCommand,
    ) -> Result<Option<Vec<Vec<IndexStatus>>>> {
        let lists = self.shards().at_shards(shards, &command).await?;
        Ok(lists.map(|all| all.into_iter().map(|list| list.indexes).collect()))
    }
}

fn name_of(index: &IndexStatus) -> &str {
    index.spec.get("name").and_then(|name| name.as_str()).unwrap_or_default()
}

/// Whether a creation failed because another index has the name or the key.
fn is_conflict(error: &Error) -> bool {
    [Code::INDEX_OPTIONS_CONFLICT, Code::INDEX_KEY_SPECS_CONFLICT].contains(&error.code)
}

/// Joins the lists of two shards. An index is ready only if it is so in both.
fn add_up(mut sum: Vec<IndexStatus>, more: Vec<IndexStatus>) -> Vec<IndexStatus> {
    for index in &mut sum {
        index.is_ready &= more.iter().any(|part| part.is_ready && name_of(part) == name_of(index));
    }
    for part in more {
        if let Some(index) = sum.iter_mut().find(|index| name_of(index) == name_of(&part)) {
            index.bytes += part.bytes;
            index.accesses += part.accesses;
            index.since_ms = index.since_ms.min(part.since_ms);
        } else {
            sum.push(IndexStatus { is_ready: false, ..part });
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_that_a_shard_lacks_is_listed_as_not_ready() {
        let ready = |name: &str| IndexStatus {
            spec: doc! {"name": name},
            is_ready: true,
            ..IndexStatus::default()
        };
        let all = add_up(vec![ready("a"), ready("b")], vec![ready("b"), ready("c")]);
        let listed = Vec::from_iter(all.iter().map(|index| (name_of(index), index.is_ready)));
        assert_eq!(listed, [("a", false), ("b", true), ("c", false)]);
    }
}
