//! What the router needs of text indexes and vector indexes, and `$listSearchIndexes`.

use super::Indexes;
use crate::{cursors::List, error::Result, target::Target};
use millpond_bson::{Document, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{index::Index, text::TextIndex, vector::VectorIndex};
use millpond_shard::indexes::{IndexCommand, IndexStatus};

impl Indexes<'_> {
    /// Returns the specifications of the text, vector and geospatial indexes that a query can use.
    pub(crate) async fn search_indexes(self, target: Option<&Target>) -> Result<Vec<Document>> {
        let first = target.filter(|target| !target.is_view()).map(|target| target.first_shard());
        let lists = self.command_shards(first, IndexCommand::List).await?;
        let is_usable = |index: &IndexStatus| {
            let is_described = [TextIndex::is_described_by, Index::describes_geospatial]
                .iter()
                .any(|is| is(&index.spec));
            index.is_ready && (index.is_for_vectors() || is_described)
        };
        let all = lists.into_iter().flatten().flatten();
        Ok(all.filter(is_usable).map(|index| index.spec.detach()).collect())
    }

    /// Returns the vector indexes of a collection; `None` if it does not exist.
    pub async fn vector_indexes(self, namespace: &Namespace) -> Result<Option<Vec<IndexStatus>>> {
        let all = self.all_indexes(namespace).await?;
        Ok(all.map(|all| all.into_iter().filter(IndexStatus::is_for_vectors).collect()))
    }

    /// Describes the vector indexes, or the one with `name`.
    pub(crate) async fn list_search_indexes(
        self,
        of: &Namespace,
        name: Option<&str>,
    ) -> Result<List> {
        let mut indexes = self.vector_indexes(of).await?.unwrap_or_default();
        indexes
            .retain(|it| name.is_none() || it.spec.get("name").and_then(ValueRef::as_str) == name);
        let describe = |IndexStatus { spec, is_ready, .. }: &IndexStatus| {
            let status = if *is_ready { "READY" } else { "BUILDING" };
            doc! {
                "id": spec.get("name"),
                "name": spec.get("name"),
                "type": "vectorSearch",
                "status": status,
                "queryable": *is_ready,
                "latestDefinition": VectorIndex::definition_in(spec),
            }
        };
        Ok(Vec::from_iter(indexes.iter().map(describe)).into())
    }
}
