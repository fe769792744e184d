//! Applies the journal of another region to the copies of this one.
//!
//! It applies only what a majority has, so it never has to undo anything. Each step may be
//! repeated: a record has its offset, and a change its stamp. The changes of a part are one
//! transaction here, so a snapshot has each transaction of the home whole or not at all.

use crate::{
    Regions,
    journal::{PART_BYTES, Part, Reader},
    logs::CALL_TIMEOUT,
    messages::{Address, Call, GroupPosition, PartitionCall, Piece, Result, unavailable, within},
    stored::upsert,
    worker::Worker,
};
use bytes::Bytes;
use futures_lite::future::or;
use millpond_bson::doc;
use millpond_metadata::catalog::{PROJECTIONS, regions::RegionId};
use millpond_query::Code;
use millpond_router::{Caller, DocumentError, concurrent::try_join_all};
use millpond_runtime::{Offset, Rt, rt::timeout};
use millpond_shard::{
    ReadConcern, SessionId, ShardId, TransactionId,
    shipping::{Replay, Shipped},
};
use std::{cell::RefCell, collections::BTreeMap, time::Duration};

/// Interval at which the position is saved, and offsets that had to wait are tried again.
const UPKEEP: Duration = Duration::from_secs(1);
/// Interval at which a part looks whether the map has reached its version.
const MAP_POLL: Duration = Duration::from_millis(10);
/// The offsets of one commit. With the largest metadata they still fit into a batch.
const IMPORTED_MAX: usize = 100;

/// Offsets by group, and by topic and partition.
type Offsets = BTreeMap<String, BTreeMap<(String, u32), GroupPosition>>;

/// The parts that are applied at once: several small ones, if the applier is behind.
#[derive(Default)]
struct Step {
    changes: BTreeMap<Address, Vec<Shipped>>,
    has_transactions: bool,
    is_continued: bool,
    indexes: BTreeMap<Address, Vec<millpond_bson::Document>>,
    pieces: BTreeMap<Address, Vec<Piece>>,
    progress: Vec<millpond_bson::Document>,
    offsets: Offsets,
    bytes: usize,
}

impl Step {
    fn add(&mut self, part: Part) {
        self.has_transactions |= part.has_transactions;
        self.is_continued = part.is_continued;
        for (address, changes) in part.changes {
            self.bytes += changes.iter().map(Shipped::bytes).sum::<usize>();
            self.changes.entry(address).or_default().extend(changes);
        }
        for (address, piece) in part.pieces {
            self.bytes += piece.batches.iter().map(Bytes::len).sum::<usize>();
            let all = self.pieces.entry(address).or_default();
            match all.last_mut().filter(|last| last.next == piece.from) {
                Some(last) => {
                    last.batches.extend(piece.batches);
                    (last.next, last.start) = (piece.next, piece.start);
                }
                None => all.push(piece),
            }
        }
        self.bytes += 256 * (1 + part.progress.len() + part.offsets.len());
        self.indexes.extend(part.indexes);
        self.progress.extend(part.progress);
        part.offsets.into_iter().for_each(|offset| add_offset(&mut self.offsets, offset));
    }
}

fn add_offset(all: &mut Offsets, offset: GroupPosition) {
    let of_group = all.entry(offset.group.clone()).or_default();
    of_group.insert((offset.topic.clone(), offset.partition), offset);
}

/// The task that applies one journal.
struct Applier<'a> {
    worker: &'a Worker,
    session: Session,
    /// The offsets of groups that have members here.
    deferred: RefCell<Offsets>,
}

/// The transactions in which changes are replayed.
pub(crate) struct Session(std::cell::Cell<TransactionId>);

impl Session {
    pub(crate) fn new(regions: &Regions) -> Self {
        let uuid = regions.core.documents(&Caller::default()).new_uuid();
        Self(
            TransactionId { session: SessionId { uuid, ..SessionId::default() }, number: 0 }.into(),
        )
    }

    fn next(&self) -> TransactionId {
        self.0.update(|id| TransactionId { number: id.number + 1, ..id });
        self.0.get()
    }
}

impl Worker {
    /// Applies the journal of `owner`. Never returns.
    pub(crate) async fn run_applier(&self, owner: RegionId) {
        let (copy, from) = (&self.state.copy, self.load_cursor(owner).await.next);
        [&copy.examined, &copy.applied, &copy.saved].iter().for_each(|it| it.set(from));
        let applier = Applier {
            worker: self,
            session: Session::new(&self.regions),
            deferred: RefCell::default(),
        };
        let apply = async {
            let mut retried_at = 0;
            loop {
                let limit = self.committed();
                self.persist(async || Box::pin(applier.apply_until(limit)).await).await;
                if Duration::from_nanos(self.core.rt.mono() - retried_at) >= UPKEEP {
                    let deferred = applier.deferred.take();
                    self.persist(async || applier.import(&deferred).await).await;
                    retried_at = self.core.rt.mono();
                }
                if self.committed() <= limit {
                    // The loop looks again in any case.
                    let woken = or(self.grown(), async {
                        _ = self.state.until(|| self.committed() > limit).await
                    });
                    let _ = timeout(&self.core.rt, UPKEEP, woken).await;
                }
            }
        };
        let save = async {
            loop {
                self.core.rt.sleep(UPKEEP).await;
                self.persist(async || self.save_applied(owner).await).await;
            }
        };
        or(apply, save).await
    }

    async fn save_applied(&self, owner: RegionId) -> Result<()> {
        let (copy, applied) = (&self.state.copy, self.state.copy.applied.get());
        if applied > copy.saved.get() {
            self.save_position(owner, applied).await?;
            copy.saved.update(|saved| saved.max(applied));
        }
        Ok(())
    }

    /// Executes a [`PartitionCall::AwaitApplied`].
    pub(crate) async fn serve_await_applied(
        &self,
        owner: RegionId,
        end: Offset,
        saved: bool,
    ) -> Result<()> {
        self.state.until(|| self.state.copy.examined.get() >= end).await?;
        if saved { self.save_applied(owner).await } else { Ok(()) }
    }
}

impl Applier<'_> {
    async fn apply_until(&self, limit: Offset) -> Result<()> {
        let (worker, copy) = (self.worker, &self.worker.state.copy);
        let (mut cuts, mut parts) =
            (Reader::new(worker, copy.applied.get()), Reader::new(worker, copy.applied.get()));
        let (mut step, mut passed) = (Step::default(), copy.applied.get());
        let note = |applied: Offset, examined: Offset| {
            copy.applied.update(|known| known.max(applied));
            copy.examined.update(|known| known.max(examined));
            worker.state.notify();
        };
        while let Some(cut) = cuts.next_cut(limit).await? {
            while let Some(mut part) = parts.next_part(&cut, limit).await? {
                let is_large = part.is_continued && !step.is_continued;
                let is_full = step.bytes >= PART_BYTES && !step.is_continued;
                // Another journal may wait for the cuts before one that waits for it.
                if is_large || is_full || !part.after.is_empty() {
                    self.apply(std::mem::take(&mut step)).await?;
                    note(passed, passed);
                }
                self.await_turn(part.version, std::mem::take(&mut part.after)).await?;
                step.add(part);
            }
            passed = cut.end;
        }
        self.apply(step).await?;
        note(cuts.boundary(), cuts.examined());
        Ok(())
    }

    /// Waits until this region has what the writes of a part rest on, and none that are void.
    async fn await_turn(&self, version: u64, after: Vec<(RegionId, Offset)>) -> Result<()> {
        let Worker { core, regions, role, .. } = self.worker;
        let has_map = async {
            while {
                let catalog = core.catalog.borrow();
                catalog.regions().map.version < version
                    || catalog.regions().map.must_revert(role.me)
            } {
                core.rt.sleep(MAP_POLL).await;
            }
        };
        let late = |_| unavailable("the region has an older map, or is reverting a failover");
        timeout(&core.rt, CALL_TIMEOUT, has_map).await.map_err(late)?;
        let owner = millpond_metadata::catalog::regions::journal_owner(&role.topic);
        for (region, end) in after.into_iter().filter(|(region, _)| Some(*region) != owner) {
            regions.await_applied(region, end, true).await?;
        }
        Ok(())
    }

    async fn apply(&self, step: Step) -> Result<()> {
        let Worker { core, regions, .. } = self.worker;
        let mut changes = Vec::new();
        for (address, mut all) in step.changes {
            // That is the order of the home's log.
            all.sort_by_key(|change| change.source.time);
            changes.extend(self.is_wanted(&address)?.then_some((address, all)));
        }
        regions.replay(&changes, step.has_transactions.then_some(&self.session)).await?;
        for (first, specs) in step.indexes {
            if self.is_wanted(&first)? {
                Box::pin(regions.adopt_indexes(&first.topic, specs)).await?;
            }
        }
        let copy = async |(address, pieces): (Address, Vec<Piece>)| {
            for piece in if self.is_wanted(&address)? { pieces } else { Vec::new() } {
                let call = regions.call_here(address.clone().call(PartitionCall::Copy(piece)));
                within(&core.rt, CALL_TIMEOUT, call).await?;
            }
            Result::<()>::Ok(())
        };
        try_join_all(&core.rt, step.pieces.into_iter().map(copy)).await?;
        let latest = step
            .progress
            .into_iter()
            .filter_map(|it| Some((it.get("_id")?.as_str()?.to_owned(), it.clone())));
        let replace = |(id, progress)| upsert(doc! {"_id": id}, progress);
        let statements = Vec::from_iter(BTreeMap::from_iter(latest).into_iter().map(replace));
        if !statements.is_empty() {
            regions.write_local(PROJECTIONS, statements).await?;
        }
        self.import(&step.offsets).await
    }

    /// Whether the region applies the changes of a partition. Fails if its copy is about to exist.
    fn is_wanted(&self, address: &Address) -> Result<bool> {
        let (catalog, me) = (self.worker.core.catalog.borrow(), self.worker.role.me);
        let stream = catalog.regions().map.streams.get(&address.topic);
        let Some(stream) = stream
            .filter(|it| it.id == address.stream && it.author().is_some() && !it.is_open_in(me))
        else {
            return Ok(false);
        };
        match catalog.topic(&address.topic).and_then(|topic| catalog.stream_of(topic)) {
            None if !stream.lacking.contains_key(&me) => {
                Err(unavailable(format_args!("the region has no copy of {} yet", address.topic)))
            }
            copy => Ok(copy.is_some()),
        }
    }

    /// Takes over offsets. Those of a transaction must succeed; the others may wait.
    async fn import(&self, offsets: &Offsets) -> Result<()> {
        let Worker { core, regions, .. } = self.worker;
        let import = async |(group, all): (&String, &BTreeMap<_, GroupPosition>)| {
            let has_copy = |it: &&GroupPosition| {
                core.route(&it.topic).and_then(|route| Some(route.stream.as_ref()?.id))
                    == Some(it.stream)
            };
            let all = Vec::from_iter(all.values().filter(has_copy).cloned());
            for some in all.chunks(IMPORTED_MAX) {
                let call = regions.call_here(Call::ImportOffsets(group.clone(), some.to_vec()));
                if !within(&core.rt, CALL_TIMEOUT, call).await?.decode::<bool>()? {
                    if some.iter().all(|it| it.producer_id.is_some()) {
                        return Err(unavailable("a group's coordinator does not know a topic yet"));
                    }
                    let later =
                        some.iter().map(|it| GroupPosition { producer_id: None, ..it.clone() });
                    later.for_each(|it| add_offset(&mut self.deferred.borrow_mut(), it));
                }
            }
            Ok(())
        };
        try_join_all(&core.rt, offsets.iter().map(import)).await.map(drop)
    }
}

impl Regions {
    /// Waits until this region has applied the journal of another up to an offset.
    pub(crate) async fn await_applied(
        &self,
        owner: RegionId,
        end: Offset,
        saved: bool,
    ) -> Result<()> {
        if self.core.this_region() == Some(owner) {
            return Ok(());
        }
        let call = self.journal_of(owner)?.call(PartitionCall::AwaitApplied { end, saved });
        let applied = within(&self.core.rt, CALL_TIMEOUT, self.call_here(call)).await;
        let name = self.name_of(owner);
        applied.map(drop).map_err(|it| {
            unavailable(format_args!("waiting for the journal of {name}: {}", it.message))
        })
    }

    /// Gives the shards of this region changes. With a session, they commit together.
    pub(crate) async fn replay(
        &self,
        changes: &[(Address, Vec<Shipped>)],
        session: Option<&Session>,
    ) -> Result<()> {
        let (outside, Some(session)) =
            (self.patient_caller(), session.filter(|_| !changes.is_empty()))
        else {
            return Box::pin(self.replay_as(&self.patient_caller(), changes))
                .await
                .map_err(unavailable);
        };
        let (transactions, id) = (self.core.documents(&outside).transactions(), session.next());
        let together = async {
            let step = transactions.start_transaction(id, ReadConcern::Committed)?;
            let caller = step.caller(&outside);
            caller.transaction.iter().for_each(|it| it.set_replay());
            self.replay_as(&caller, changes).await?;
            transactions.commit_transaction(id, step.succeed()).await.map(drop)
        };
        match Box::pin(together).await {
            Err(DocumentError::Failed(error)) if error.code == Code::TRANSACTION_TOO_LARGE => {
                tracing::warn!(%error, "applying a large transaction of another region in pieces");
                Box::pin(self.replay_as(&self.patient_caller(), changes)).await
            }
            result => result,
        }
        .map_err(unavailable)
    }

    async fn replay_as(
        &self,
        caller: &Caller,
        changes: &[(Address, Vec<Shipped>)],
    ) -> Result<(), DocumentError> {
        let send = async |(address, changes): &(Address, Vec<Shipped>)| {
            let topic_id = {
                let catalog = self.core.catalog.borrow();
                let is_copy =
                    |topic: &&_| catalog.stream_of(topic).is_some_and(|it| it.id == address.stream);
                catalog.topic(&address.topic).filter(is_copy).map(|topic| topic.topic_id)
            };
            // Its replication has ended.
            let Some(topic_id) = topic_id else { return Ok(()) };
            let mut rest = &changes[..];
            while !rest.is_empty() {
                let mut bytes = 0;
                let fits = |it: &&Shipped| {
                    bytes += it.bytes();
                    bytes < PART_BYTES
                };
                let count = rest.iter().take_while(fits).count().max(1);
                let replay = Replay { stream: address.stream, changes: rest[..count].to_vec() };
                self.core
                    .documents(caller)
                    .shards()
                    .at_shard(ShardId { topic_id, number: address.number }, &replay)
                    .await?;
                rest = &rest[count..];
            }
            Ok(())
        };
        try_join_all(&self.core.rt, changes.iter().map(send)).await.map(drop)
    }
}
