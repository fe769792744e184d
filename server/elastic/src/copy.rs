//! Fills the targets of a handover.
//!
//! A source is scanned page by page, each at its own time. Then its log is replayed from before the
//! scan. Each change carries its whole document, so the targets end with the state of the sources.

use futures_lite::future::zip;
use millpond_batch::{DecompressLimits, records};
use millpond_bson::{Document, doc, key::Direction};
use millpond_metadata::{
    catalog::Sharding,
    catalog::{Keys, Topic},
};
use millpond_node::Core;
use millpond_query::{Code, KeyRange, index::Index};
use millpond_router::{Caller, DocumentError, Result, concurrent::try_join_all};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{
    CommitTime, Malformed, Order, ReadChanges, ReadConcern, Scan, ShardCall, ShardId,
    call::Stats,
    handover::{Adopt, Freeze, LogEnd, ReadLog, Transfer},
    indexes::IndexCommand,
    key::check_shard_key,
    key::{ShardKey, placement_key},
    order::OFFSETS_MAX,
    record::{Change, ChangeKind},
};
use std::time::Duration;

/// Limits of the documents that are read and written at once.
const PAGE_BYTES: u32 = 512 << 10;
const PAGE_DOCUMENTS: u32 = 2048;

struct Source {
    number: u32,
    /// The offset from which its log is still to be replayed.
    next: Offset,
    /// Its freeze.
    end: Option<LogEnd>,
}

struct Target {
    number: u32,
    keys: Keys,
    end: LogEnd,
}

/// The shards of one collection, as a copy reaches them.
#[derive(Clone, Copy)]
pub(crate) struct Shards<'a> {
    pub(crate) core: &'a Core,
    pub(crate) topic_id: u64,
}

impl Shards<'_> {
    pub(crate) async fn call<C: ShardCall>(self, number: u32, call: &C) -> Result<C::Reply> {
        let (caller, id) = (Caller::default(), ShardId { topic_id: self.topic_id, number });
        let reply = self.core.documents(&caller).shards().at_shard(id, call).await?;
        let why = "the collection was dropped or renamed, or its shards have changed";
        reply.ok_or_else(|| DocumentError::failed(Code::QUERY_PLAN_KILLED, why))
    }
}

/// Returns the request for the first page of the present documents in some ranges of `_id`.
pub(crate) fn scan_of(ranges: Vec<KeyRange>) -> Scan {
    Scan {
        index: None,
        is_covered: false,
        ranges,
        direction: Direction::Ascending,
        resume_after: None,
        stages: None,
        documents_max: PAGE_DOCUMENTS,
        bytes_max: PAGE_BYTES,
        concern: ReadConcern::Linearizable,
        order: Order::Keys,
        seeks: <_>::default(),
        merge: None,
        dropped: 0,
    }
}

/// Returns the error of a handover that another attempt would meet again.
pub(crate) fn refuse(why: impl std::fmt::Display) -> DocumentError {
    DocumentError::failed(Code::ILLEGAL_OPERATION, format!("the shards cannot change: {why}"))
}

/// The copy of one handover.
pub(crate) struct Copier<'a> {
    shards: Shards<'a>,
    /// The shard key of the targets, and its pattern.
    shard_key: Option<ShardKey>,
    pattern: Option<Document>,
    /// Whether the sources have another one, so that an update can move a document.
    is_new_key: bool,
    sources: Vec<Source>,
    /// In the order of their keys.
    targets: Vec<Target>,
}

impl<'a> Copier<'a> {
    /// Prepares the handover that a collection has under way.
    pub(crate) fn new(core: &'a Core, topic: &Topic) -> Result<Self> {
        let collection =
            topic.collection.as_ref().ok_or(Malformed("topic without a collection"))?;
        let map = &collection.shards;
        let new = map.handover().and_then(|it| it.key.as_ref()).map(|it| &it.0);
        let pattern = new.or(collection.shard_key()).filter(|it| **it != Sharding::BY_ID);
        let pattern = pattern.cloned().map(Document::from_trusted);
        let sources = map.handover().into_iter().flat_map(|it| &it.sources);
        let sources = sources.map(|&number| Source { number, next: Offset(0), end: None });
        let targets = map.all().iter().filter(|shard| shard.is_filling);
        let targets = targets.map(|it| Target {
            number: it.number,
            keys: it.keys.clone(),
            end: LogEnd::default(),
        });
        Ok(Self {
            shards: Shards { core, topic_id: topic.topic_id },
            shard_key: pattern.as_ref().map(ShardKey::parse).transpose()?,
            sources: sources.collect(),
            targets: targets.collect(),
            is_new_key: new.is_some(),
            pattern,
        })
    }

    pub(crate) fn has_one_source(&self) -> bool {
        self.sources.len() == 1
    }

    /// Notes where the logs end, and gives the targets the indexes. Fails if the documents do not fit.
    pub(crate) async fn begin(&mut self) -> Result<()> {
        let (mut bytes, mut indexes) = (0, None);
        for index in 0..self.sources.len() {
            let number = self.sources[index].number;
            bytes += self.shards.call(number, &Stats(ReadConcern::Linearizable)).await?.0.bytes;
            let end = ReadChanges { after: CommitTime::END, ..ReadChanges::default() };
            self.sources[index].next = self.shards.call(number, &end).await?.next;
            let own = self.indexes_of(number).await?;
            let first = indexes.get_or_insert_with(|| own.clone());
            if first.len() != own.len() || !own.iter().all(|spec| first.contains(spec)) {
                return Err(indexes_changed());
            }
        }
        let indexes = indexes.filter(|all| !all.is_empty()).map(Transfer::Indexes);
        let copies = vec![Vec::from_iter(indexes); self.targets.len()];
        // Targets often share a disk, and their parts are not known yet.
        self.send(copies, CommitTime::default(), bytes.max(1)).await
    }

    async fn indexes_of(&self, source: u32) -> Result<Vec<Document>> {
        let all = self.shards.call(source, &IndexCommand::List).await?.indexes;
        for status in &all {
            if !status.is_ready {
                return Err(indexes_changed());
            }
            check_shard_key(self.pattern.as_ref(), &Index::parse_listed(&status.spec)?)?;
        }
        Ok(all.into_iter().map(|status| status.spec).collect())
    }

    /// Copies the documents of all sources. Each page is read while the one before is written.
    pub(crate) async fn copy_documents(&mut self) -> Result<()> {
        let shards = self.shards;
        for number in Vec::from_iter(self.sources.iter().map(|source| source.number)) {
            let mut scan = scan_of(vec![KeyRange::all()]);
            let mut next = Some(shards.call(number, &scan).await?);
            while let Some(page) = next {
                scan.resume_after = page.resume_after;
                let read = async {
                    match scan.resume_after {
                        Some(_) => shards.call(number, &scan).await.map(Some),
                        None => Ok(None),
                    }
                };
                let bytes: usize = page.documents.iter().map(Document::byte_len).sum();
                let rate = shards.core.catalog.borrow().balancing().copy_bytes_per_s;
                let due = (bytes as u64 * 1_000_000).checked_div(rate).map(Duration::from_micros);
                let pace = shards.core.rt.sleep(due.unwrap_or_default());
                let copies = self
                    .divide(page.documents.into_iter().map(|it| (Transfer::Document(it), false)))?;
                let ((read, ()), written) =
                    zip(zip(read, pace), self.send(copies, page.time, 0)).await;
                next = written.and(read)?;
            }
        }
        Ok(())
    }

    /// Replays the next part of each source's log. Returns whether that has reached all their ends.
    pub(crate) async fn follow_logs(&mut self) -> Result<bool> {
        let shards = self.shards;
        let new_key = self.shard_key.as_ref().filter(|_| self.is_new_key);
        // A delete may go to every target.
        let bytes_max = 2 * PAGE_BYTES / (self.sources.len() * self.targets.len()).max(2) as u32;
        let read = async |source: &Source| {
            let end = source.end.map_or(Offset(u64::MAX), |end| end.offset);
            shards
                .call(
                    source.number,
                    &ReadLog { from: source.next, end, bytes_max, copies_end: Offset(0) },
                )
                .await
        };
        let pages = try_join_all(&shards.core.rt, self.sources.iter().map(read)).await?;
        let (mut changes, mut time, mut is_complete) = (Vec::new(), CommitTime::default(), true);
        for (source, page) in self.sources.iter_mut().zip(pages) {
            for batch in &page.batches {
                for record in
                    records(batch, DecompressLimits::default()).map_err(|_| Malformed("batch"))?
                {
                    let record = record.map_err(|_| Malformed("record"))?;
                    if record.offset == source.next.0 {
                        let change = Change::decode(&record)?;
                        (source.next, time) = (source.next.plus(1), time.max(change.time));
                        let may_move = new_key.is_some_and(|key| may_change(key, &change));
                        changes.extend(transfer_of(change)?.map(|copy| (copy, may_move)));
                    }
                }
                shards.core.rt.yield_if_needed().await;
            }
            if source.next < page.next {
                return Err(refuse("the copy has taken longer than the history of the collection"));
            }
            is_complete &= source.end.map_or(!page.has_more, |end| source.next >= end.offset);
        }
        self.send(self.divide(changes.into_iter())?, time, 0).await.map(|()| is_complete)
    }

    /// Ends the writes of a generation at all sources.
    pub(crate) async fn freeze(&mut self, generation: u64) -> Result<()> {
        let (shards, freeze) = (self.shards, Freeze(generation));
        let calls = self.sources.iter().map(|source| shards.call(source.number, &freeze));
        let ends = try_join_all(&shards.core.rt, calls).await?;
        self.sources.iter_mut().zip(ends).for_each(|(source, end)| source.end = Some(end));
        Ok(())
    }

    /// Returns a time that no record exceeds, and the number and the end of each shard's log.
    pub(crate) fn ends(&self) -> Result<(CommitTime, Vec<(u32, u64)>)> {
        if self.targets.iter().map(|target| target.end.offset.0).sum::<u64>() > OFFSETS_MAX / 2 {
            return Err(refuse("they have more than a billion documents"));
        }
        let had: u64 = self.sources.iter().filter_map(|it| Some(it.end?.documents)).sum();
        if had != self.targets.iter().map(|it| it.end.documents).sum::<u64>() {
            return Err(refuse("two of them have, or have just had, a document with the same _id"));
        }
        let sources = self.sources.iter().filter_map(|it| Some((it.number, it.end?)));
        let all = Vec::from_iter(sources.chain(self.targets.iter().map(|it| (it.number, it.end))));
        let time = all.iter().map(|(_, end)| end.time).max().unwrap_or_default();
        Ok((time, all.into_iter().map(|(number, end)| (number, end.offset.0)).collect()))
    }

    /// Returns the copies for each target. If a document may have moved, the others delete it.
    fn divide(&self, all: impl Iterator<Item = (Transfer, bool)>) -> Result<Vec<Vec<Transfer>>> {
        let (mut parts, key) = (vec![Vec::new(); self.targets.len()], self.shard_key.as_ref());
        for (copy, may_move) in all {
            let placed = match &copy {
                Transfer::Document(document) => Some(placement_key(key, document)?),
                // A delete has no other field than `_id`.
                Transfer::Deletion(id) if key.is_none() => Some(placement_key(None, id)?),
                _ => None,
            };
            let has = |target: &Target| placed.as_ref().is_none_or(|it| target.keys.contains(it));
            if !self.targets.iter().any(has) {
                return Err(refuse("a source has a document that does not belong to it"));
            }
            let elsewhere = match &copy {
                Transfer::Document(it) if may_move => {
                    Some(Transfer::Deletion(doc! {"_id": it.get("_id")}))
                }
                _ => None,
            };
            for (part, target) in parts.iter_mut().zip(&self.targets) {
                part.extend(if has(target) { Some(&copy) } else { elsewhere.as_ref() }.cloned());
            }
        }
        Ok(parts)
    }

    async fn send(
        &mut self,
        copies: Vec<Vec<Transfer>>,
        after: CommitTime,
        expected_bytes: u64,
    ) -> Result<()> {
        let shards = self.shards;
        let send = async |(target, copies): (&mut Target, Vec<Transfer>)| -> Result<()> {
            if !copies.is_empty() || expected_bytes > 0 {
                let request = Adopt { from: target.end.offset, copies, after, expected_bytes };
                target.end = shards.call(target.number, &request).await?;
            }
            Ok(())
        };
        try_join_all(&shards.core.rt, self.targets.iter_mut().zip(copies).map(send)).await.map(drop)
    }
}

/// Whether a change may have given a document other values in the fields of a key.
fn may_change(key: &ShardKey, change: &Change) -> bool {
    let names = key.fields().iter().map(|path| path.parts()[0].as_bytes());
    let mentions = |updated: &Document| {
        names.clone().any(|name| updated.as_bytes().windows(name.len().max(1)).any(|it| it == name))
    };
    change.kind != ChangeKind::Insert && change.description.as_ref().is_none_or(mentions)
}

fn transfer_of(change: Change) -> Result<Option<Transfer>> {
    match change.kind {
        ChangeKind::Indexes => Err(indexes_changed()),
        ChangeKind::Delete => Ok(change.deleted_id.map(Transfer::Deletion)),
        kind => Ok(change.document.filter(|_| kind.changes_document()).map(Transfer::Document)),
    }
}

fn indexes_changed() -> DocumentError {
    let why = "an index of the collection is being built, changed or dropped, or only some shards have it".into();
    DocumentError::Unavailable { why, maybe_applied: false }
}
