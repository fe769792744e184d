//! The size of a collection, and the stages `$collStats` and `$indexStats`.

use super::Statistics;
use crate::{
    collection::options_of,
    cursors::List,
    error::{DocumentError, Result},
};
use millpond_bson::{Document, DocumentBuilder, Number, Value, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::{Error as QueryError, pipeline::CollStats};
use millpond_shard::{
    CommitTime, ReadConcern, Totals, call::Stats, indexes::IndexStatus, rules::Rules,
};

impl Statistics<'_> {
    /// Returns the number and the size of a collection's documents; `None` if it does not exist.
    pub async fn totals(self, namespace: &Namespace) -> Result<Option<Totals>> {
        Ok(self.read_totals(namespace, ReadConcern::Committed).await?.map(|(totals, _)| totals))
    }

    pub(crate) async fn read_totals(
        self,
        namespace: &Namespace,
        concern: ReadConcern,
    ) -> Result<Option<(Totals, CommitTime)>> {
        while let Some(target) = self.metadata().resolve(namespace).await? {
            if target.is_view() {
                return Err(DocumentError::of_view(namespace));
            }
            let stats = Stats(concern);
            let Some(responses) = self.shards().at_shards(target.shards(), &stats).await? else {
                continue;
            };
            let (mut sum, mut latest) = (Totals::default(), CommitTime::default());
            for (totals, time) in responses {
                sum.documents += totals.documents;
                sum.bytes += totals.bytes;
                latest = latest.max(time);
            }
            return Ok(Some((sum, latest)));
        }
        Ok(None)
    }

    pub(crate) async fn collection_stats(
        self,
        namespace: &Namespace,
        wanted: &CollStats,
    ) -> Result<List> {
        if wanted.query_exec_stats {
            return Err(QueryError::unsupported("$collStats with queryExecStats").into());
        }
        let mut stats = DocumentBuilder::new();
        stats.append("ns", namespace.as_str()).append("host", self.host());
        stats.append("localTime", Value::DateTime(self.cluster().record_ms()));
        if wanted.latency_stats {
            let latencies = self.latency_stats(namespace.as_str(), wanted.histograms).await?;
            stats.append("latencyStats", latencies);
        }
        if wanted.storage_stats || wanted.count {
            let totals =
                self.totals(namespace).await?.ok_or_else(|| DocumentError::not_found(namespace))?;
            if wanted.storage_stats {
                let storage = self.storage_stats(namespace, totals, wanted.scale).await?;
                stats.append("storageStats", storage);
            }
            stats.append_some("count", wanted.count.then(|| number(totals.documents)));
        }
        Ok(vec![stats.finish()].into())
    }

    /// Returns MongoDB's `storageStats` of a collection, with sizes in units of `scale` bytes.
    ///
    /// Sizes are those before compression. Documents are stored by `_id`, so that index has none.
    pub async fn storage_stats(
        self,
        namespace: &Namespace,
        totals: Totals,
        scale: i32,
    ) -> Result<Document> {
        let collection = self.metadata().collection(namespace).await?;
        let cap = collection.and_then(|collection| Rules::of(&options_of(&collection)).cap);
        let indexes = self.indexes().list_indexes(namespace).await?.unwrap_or_default();
        let scaled = |bytes: u64| number(bytes / scale.max(1) as u64);
        let (mut sizes, mut builds) = (DocumentBuilder::new(), Vec::new());
        sizes.append("_id_", 0);
        for index in &indexes {
            let name = index.spec.get("name").and_then(|name| name.as_str()).unwrap_or_default();
            sizes.append(name, scaled(index.bytes));
            builds.extend((!index.is_ready).then_some(name));
        }
        let index_bytes: u64 = indexes.iter().map(|index| index.bytes).sum();
        let mut stats = DocumentBuilder::new();
        stats.append("size", scaled(totals.bytes)).append("count", number(totals.documents));
        stats.append_some("avgObjSize", totals.bytes.checked_div(totals.documents).map(number));
        stats.append("numOrphanDocs", 0).append("storageSize", scaled(totals.bytes));
        stats.append("freeStorageSize", 0).append("capped", cap.is_some());
        if let Some(Totals { documents, bytes }) = cap {
            stats.append("max", number(if documents == u64::MAX { 0 } else { documents }));
            stats.append("maxSize", scaled(bytes));
        }
        stats.append_all(&doc! {
            "nindexes": number(indexes.len() as u64 + 1),
            "indexBuilds": builds,
            "totalIndexSize": scaled(index_bytes),
            "indexSizes": sizes.finish(),
            "totalSize": scaled(totals.bytes + index_bytes),
            "scaleFactor": scale
        });
        Ok(stats.finish())
    }

    /// Describes each index. Accesses by `_id` are not counted: their period begins with the call.
    pub(crate) async fn index_stats(self, namespace: &Namespace) -> Result<List> {
        let Some(others) = self.indexes().list_indexes(namespace).await? else {
            return Ok(Vec::new().into());
        };
        let spec = doc! {"v": 2, "key": {"_id": 1}, "name": "_id_"};
        let since_ms = self.cluster().record_ms();
        let id = IndexStatus { spec, is_ready: true, since_ms, ..IndexStatus::default() };
        let describe = |index: IndexStatus| {
            let (ops, since) = (index.accesses as i64, Value::DateTime(index.since_ms));
            let mut entry = DocumentBuilder::new();
            entry.append("name", index.spec.get("name")).append("key", index.spec.get("key"));
            entry.append("host", self.host()).append("accesses", doc! {"ops": ops, "since": since});
            entry
                .append("spec", &index.spec)
                .append_some("building", (!index.is_ready).then_some(true));
            entry.finish()
        };
        Ok(Vec::from_iter([id].into_iter().chain(others).map(describe)).into())
    }

    fn host(self) -> String {
        let config = &self.router.config;
        let port = self.router.catalog.borrow().node(self.this_node().0).map(|node| node.port);
        format!("{}:{}", config.advertise, port.unwrap_or(config.port))
    }
}

fn number(count: u64) -> Number {
    Number::narrowest(i64::try_from(count).unwrap_or(i64::MAX))
}
