//! `local.oplog.rs`: a change stream of the whole cluster, whose events have the form of its entries.
//!
//! No oplog is stored, so it has no fixed first or last entry. A read begins with an entry without
//! effect at the first time that it covers and, unless it is tailable, ends with one at the present.

use super::call::{Call, Result};
use millpond_bson::{Array, Document, DocumentRef, Timestamp, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_mongo::{
    command::{cursor::Cursor, read},
    ensure,
};
use millpond_query::{Code, pipeline::Find};
use millpond_resources::Activity;
use millpond_router::{DocumentError, Query, ReadOptions};
use millpond_shard::CommitTime;
use std::collections::{BTreeSet, VecDeque};

pub(super) const OPLOG: &str = "local.oplog.rs";
/// How far back a read without a lower bound tries to begin, in seconds. The first is the default
/// history of a collection.
const AGES_S: [i64; 8] = [7 * 86_400, 86_400, 3 * 3600, 3600, 600, 60, 5, 0];
/// The most entries that a read in reverse returns.
const NEWEST_MAX: u64 = 1_000;

pub(super) async fn find(call: &Call<'_>, oplog: &Namespace, find: read::Find) -> Result {
    let read::Find { query: mut find, cursor, .. } = find;
    let order = std::mem::take(&mut find.sort);
    let is_by_time = order.len() <= 1 && order.iter().all(|it| it.0 == "$natural" || it.0 == "ts");
    ensure!(is_by_time, Code::BAD_VALUE, "the oplog can be sorted only by $natural or ts");
    let reader = Reader { call, oplog, bound: lower_bound(find.filter.view()) };
    if !cursor.is_tailable && find.filter.iter().all(|it| it.0 == "ts") {
        reader.check_no_restore()?;
    }
    if order.first().and_then(|it| it.1.as_f64()).is_some_and(|it| it < 0.0) {
        return reader.newest(find, cursor).await;
    }
    let mut starts = reader.starts().into_iter().peekable();
    loop {
        let start = starts.next().unwrap_or_default();
        let opened =
            async { call.open(reader.plan(start, &find, cursor.is_tailable).await?, cursor).await };
        match opened.await {
            Err(error) if is_lost(&error) && starts.peek().is_some() => {}
            opened => return opened,
        }
    }
}

fn is_lost(error: &DocumentError) -> bool {
    matches!(error, DocumentError::Failed(error) if error.code == Code::CHANGE_STREAM_HISTORY_LOST)
}

/// Returns the time before which no entry matches a filter.
fn lower_bound(filter: DocumentRef<'_>) -> Option<Timestamp> {
    let of_condition = |(name, value): (millpond_bson::StrRef<'_>, ValueRef<'_>)| match value {
        ValueRef::Array(all) if name == "$and" => {
            all.iter().filter_map(|it| lower_bound(it.as_document()?)).max()
        }
        ValueRef::Document(operators) if name == "ts" => {
            ["$gt", "$gte", "$eq"].iter().filter_map(|it| operators.get(it)?.as_timestamp()).max()
        }
        _ => value.as_timestamp().filter(|_| name == "ts"),
    };
    // Tools pass zero for "from the start".
    filter.iter().filter_map(of_condition).max().filter(|it| it.to_bits() >> 32 != 0)
}

struct Reader<'a> {
    call: &'a Call<'a>,
    oplog: &'a Namespace,
    bound: Option<Timestamp>,
}

impl Reader<'_> {
    /// Fails for the reads of a dump that overlaps a restore, whose documents have no entries.
    fn check_no_restore(&self) -> Result<()> {
        let since_ms = self.bound.map_or(i64::MAX, |it| CommitTime::from(it).ms());
        let catalog = self.call.frontend.core.catalog.borrow();
        ensure!(
            catalog.restore().is_none_or(|it| !it.is_running() && it.started_ms < since_ms),
            Code::CHANGE_STREAM_HISTORY_LOST,
            "the oplog lacks the documents of a restore: begin after its end"
        );
        Ok(())
    }

    /// Returns the times at which a read may begin, the earliest first.
    fn starts(&self) -> Vec<Timestamp> {
        let now_ms = self.call.frontend.core.cluster_time().ms();
        let by_age = || {
            // The history may begin where the last purged collection has ended.
            let catalog = self.call.frontend.core.catalog.borrow();
            let purged =
                catalog.departures_after(0).filter(|it| catalog.partition_of(it.1.group).is_none());
            let ends = purged.map(|it| CommitTime(it.1.time).next());
            let times = AGES_S.map(|age| CommitTime::from_ms(now_ms - 1000 * age)).into_iter();
            BTreeSet::from_iter(times.chain(ends.max())).into_iter().map(Into::into).collect()
        };
        self.bound.map_or_else(by_age, |bound| vec![bound])
    }

    async fn plan(&self, start: Timestamp, find: &Find, is_tailable: bool) -> Result<Query> {
        let stream = doc! {
            "allChangesForCluster": true,
            "showExpandedEvents": true,
            "startAtOperationTime": start,
            "asOplog": if is_tailable { "tail" } else { "untilNow" },
        };
        let stages: Array =
            [doc! {"$changeStream": stream}].into_iter().chain(find.stages()).collect();
        let (queries, options) = (self.call.documents().queries(), ReadOptions::default());
        let query = queries.aggregate("admin", None, stages.view(), &options).await?;
        self.call.authorize_reads(&query.foreign_namespaces())?;
        Ok(query.with_namespace(self.oplog))
    }

    /// Reads ever longer periods before the present, until one has enough entries.
    async fn newest(&self, find: Find, cursor: Cursor) -> Result {
        let wanted = find.limit.map_or(u64::MAX, |limit| limit.saturating_add(find.skip));
        let why = "a read of the oplog in reverse needs a limit of at most";
        ensure!(wanted <= NEWEST_MAX, Code::BAD_VALUE, "{why} {NEWEST_MAX}");
        let (documents, mut newest) = (self.call.documents(), VecDeque::<Document>::new());
        let (matching, mut charge) =
            (Find { filter: find.filter, ..Find::default() }, documents.charge());
        for start in self.starts().into_iter().rev() {
            let mut found = VecDeque::new();
            let keep = async |entry: &Document| {
                let name = entry.get("ns").and_then(ValueRef::as_str).unwrap_or_default();
                self.call.authorize_reads(&[name.to_owned()])?;
                found.push_front(entry.detach());
                found.truncate(wanted as usize);
                let bytes = found.iter().chain(&newest).map(Document::byte_len).sum();
                Ok(charge.resize(bytes, Activity::Running)?)
            };
            let read = async {
                documents.queries().for_each(self.plan(start, &matching, false).await?, keep).await
            };
            match read.await {
                Err(error) if is_lost(&error) && self.bound.is_none() => break,
                read => drop(read?),
            }
            newest = found;
            if newest.len() as u64 == wanted {
                break;
            }
        }
        let rest = Find { skip: find.skip, projection: find.projection, ..Find::default() };
        let (stages, list) = (Array::from_iter(rest.stages()), Vec::from(newest).into());
        let query = documents.queries().aggregate_list("local", stages.view(), list).await?;
        self.call.open(query.with_namespace(self.oplog), cursor).await
    }
}
