//! The part that a partition plays in the replication between regions.
//!
//! Its [`Role`] follows from the region map. All other state here belongs to one role, and is reset
//! when that changes.

use crate::error::NodeError;
use millpond_batch::Header;
use millpond_bson::Document;
use millpond_metadata::catalog::{
    Catalog, Topic,
    regions::{GAP_OFFSETS_MIN, Mode, RegionId},
};
use millpond_runtime::{Nanos, Offset, Runtime, Term, rt::timeout};
use millpond_shard::version::Policy;
use millpond_wire::messages::{Code, Failure};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// How long a write in quorum mode waits for the other regions.
const MAJORITY_WAIT: Duration = Duration::from_secs(10);
/// How long the problem that another region has reported is shown. Each of its pulls repeats it.
const FOREIGN_PROBLEM_NS: Nanos = 5_000_000_000;

/// What the region map says about one partition in this region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    /// The name of the topic, which is the same in all regions.
    pub topic: String,
    /// The index of the partition in the topic.
    pub number: u32,
    /// The id of the stream.
    pub stream: u64,
    /// Which regions accept writes, and when those are acknowledged.
    pub mode: Mode,
    /// Whether the partition is a shard.
    pub is_collection: bool,
    /// This region.
    pub me: RegionId,
    /// The other regions.
    pub peers: Vec<RegionId>,
    /// The only region whose clients write to the partition, if there is one.
    pub writer: Option<RegionId>,
    /// The region whose indexes the others follow.
    pub home: RegionId,
    /// Increases with each change of the home.
    pub epoch: u32,
    /// For a collection: the epoch that its last failover has begun, or 0.
    pub failover_epoch: u32,
    /// The step of a move. Only regions at the same one exchange records.
    pub revision: u64,
    /// Set while the home moves.
    pub former_home: Option<FormerHome>,
    /// The offsets that failovers have skipped. Records that the log has there are hidden.
    pub gaps: Vec<Range<u64>>,
}

/// The last region that accepted writes before a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerHome {
    /// The id of that region.
    pub region: RegionId,
    /// Whether the new home waits for all of its writes.
    pub is_awaited: bool,
}

impl Role {
    /// Returns the role of a partition; `None` if its topic is local.
    pub fn of(catalog: &Catalog, topic: &Topic, number: u32) -> Option<Self> {
        let (stream, me) = (catalog.stream_of(topic)?, catalog.regions().me()?);
        let map = &catalog.regions().map;
        // Until a majority has the history, a lost home may have the only copy of it.
        let has_only_copy = |region| !stream.is_seeded && map.regions.contains_key(&region);
        let former_home = |region| FormerHome {
            region,
            is_awaited: map.is_live(region) || has_only_copy(region),
        };
        Some(Self {
            topic: topic.name.clone(),
            number,
            stream: stream.id,
            mode: stream.mode,
            is_collection: topic.collection.is_some(),
            me,
            peers: map.regions.keys().copied().filter(|id| *id != me).collect(),
            writer: stream.writer_of(number),
            home: stream.home,
            epoch: stream.epoch,
            failover_epoch: stream.failover_epoch,
            revision: stream.revision(),
            former_home: stream.moving_from.map(former_home),
            gaps: stream.gaps.get(&number).cloned().unwrap_or_default(),
        })
    }

    /// Whether the clients of this region write to the partition without forwarding.
    pub fn writes(&self) -> bool {
        self.writer.is_none_or(|writer| writer == self.me) && self.former_home.is_none()
    }

    /// Whether the partition accepts the batches of Kafka's transactions.
    ///
    /// Only ended transactions leave a region, so a batch could not wait for a majority. In active
    /// mode, the coordinator would send its markers to the addressed lane.
    pub fn takes_transactions(&self) -> bool {
        self.mode == Mode::Home && self.writes()
    }

    /// The number of other regions that form a majority with this one.
    pub fn peers_of_majority(&self) -> usize {
        self.peers.len().div_ceil(2)
    }

    /// Returns the first gap that ends after `offset`.
    pub fn next_gap(&self, offset: Offset) -> Option<Range<Offset>> {
        next_gap(&self.gaps, offset)
    }

    /// Returns the id that the producer of a batch in the log has itself: without the salt of the
    /// home that appended it.
    pub fn producer_of(&self, batch: &Header) -> i64 {
        let (offset, round) = (batch.base_offset, batch.base_offset / GAP_OFFSETS_MIN);
        let salt = self.gaps.iter().rev().find_map(|gap| match offset >= gap.end {
            true => Some(gap.end / GAP_OFFSETS_MIN),
            // The gap has swallowed an earlier one, and what the home after that had appended.
            false => (round > gap.start.div_ceil(GAP_OFFSETS_MIN)).then_some(round),
        });
        salted(*batch, salt.unwrap_or(0)).producer_id
    }
}

/// Returns the first of the gaps that ends after `offset`.
pub(super) fn next_gap(gaps: &[Range<u64>], offset: Offset) -> Option<Range<Offset>> {
    let gap = gaps.iter().find(|gap| offset.0 < gap.end)?;
    Some(Offset(gap.start)..Offset(gap.end))
}

/// Derives a producer id with a sequence of its own, or reverts that. The low bits of an id are
/// random.
pub fn salted(header: Header, salt: u64) -> Header {
    Header { producer_id: header.producer_id ^ (salt % (1 << 24)) as i64, ..header }
}

/// How much of the log another region has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Receipt {
    /// It has made all before this offset durable.
    pub end: Offset,
    /// It has all that was committed at this time.
    pub as_of: Nanos,
    /// Whether it has ever reached a high watermark.
    pub was_current: bool,
    /// The high watermark that it reaches next, and the time of that.
    goal: (Offset, Nanos),
}

/// The result of a new home's catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The end of its log.
    pub end: Offset,
    /// Whether it has every write of the former home.
    pub is_complete: bool,
}

millpond_shard::proto_structs! {
    Takeover { 1: end, 2: is_complete }
}

/// A partition's role, and its progress in it.
#[derive(Default)]
pub struct Regional {
    role: RefCell<Option<Rc<Role>>>,
    /// The gaps of the role. They outlast the replication.
    gaps: RefCell<Rc<[Range<u64>]>>,
    policy: RefCell<Arc<Policy>>,
    /// The term in which the leader has found its role to be current, and its log ready.
    ready_in: Cell<Option<Term>>,
    receipts: RefCell<BTreeMap<RegionId, Receipt>>,
    /// For a shard: the offset in each other region's log up to which it has merged.
    merged: RefCell<BTreeMap<RegionId, Offset>>,
    /// For the home of a shard: the end of its log once it had rejected what another region has of
    /// earlier homes.
    judged: RefCell<BTreeMap<RegionId, Offset>>,
    /// For any replica of a shard: the offset before which all other regions have its log.
    received: Cell<Offset>,
    takeover: Cell<Option<Takeover>>,
    problems: RefCell<Vec<Weak<String>>>,
    /// The last problem of another region's copy, and when it was reported.
    foreign_problem: RefCell<Option<(String, Nanos)>>,
    changed: Notify,
}

impl Regional {
    /// Follows the catalog.
    pub fn refresh(&self, catalog: &Catalog, topic: &Topic, number: u32) {
        let role = Role::of(catalog, topic, number);
        self.gaps.replace(catalog.gaps_of(topic, number).into());
        if self.role.borrow().as_deref() == role.as_ref() {
            return;
        }
        let spec = catalog.stream_of(topic).map(|it| it.policy.clone()).unwrap_or_default();
        let policy = Document::from_bytes(bytes::Bytes::from(spec))
            .ok()
            .and_then(|it| Policy::parse(&it).ok());
        self.policy.replace(Arc::new(policy.unwrap_or_default()));
        self.role.replace(role.map(Rc::new));
        self.ready_in.set(None);
        self.receipts.take();
        self.merged.take();
        self.judged.take();
        self.received.take();
        self.takeover.set(None);
        self.changed.notify_waiters();
    }

    /// Returns the role; `None` if the partition is not replicated between regions.
    pub fn role(&self) -> Option<Rc<Role>> {
        self.role.borrow().clone()
    }

    /// Whether `role` is still the current one.
    pub fn has_role(&self, role: &Rc<Role>) -> bool {
        self.role.borrow().as_ref().is_some_and(|current| Rc::ptr_eq(current, role))
    }

    /// Whether a failover has skipped offsets of the partition.
    pub fn has_gaps(&self) -> bool {
        !self.gaps.borrow().is_empty()
    }

    /// The offsets that failovers have skipped, ascending.
    pub fn gaps(&self) -> Rc<[Range<u64>]> {
        Rc::clone(&self.gaps.borrow())
    }

    /// Whether a failover has skipped this offset.
    pub fn hides(&self, offset: Offset) -> bool {
        self.gaps.borrow().iter().any(|gap| gap.contains(&offset.0))
    }

    /// Returns how concurrent changes of a document are merged.
    pub fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.policy.borrow())
    }

    /// Whether a reader may know an offset beyond the log's `end` from another region: the log is a
    /// copy, or the offset lies behind the gap of a failover that this home has not learned of.
    pub(crate) fn may_lag_behind(&self, offset: Offset, end: Offset) -> bool {
        let is_behind_gap = offset.0 / GAP_OFFSETS_MIN > end.0 / GAP_OFFSETS_MIN;
        self.role.borrow().as_ref().is_some_and(|role| {
            !role.is_collection && (!role.writes() || role.mode != Mode::Active && is_behind_gap)
        })
    }

    /// Notes that the leader of `term` has confirmed its role, and prepared its log.
    pub fn set_ready(&self, term: Term) {
        self.ready_in.set(Some(term));
    }

    /// Whether [`Self::set_ready`] was called for `term` in the current role.
    pub fn is_ready(&self, term: Term) -> bool {
        self.ready_in.get() == Some(term)
    }

    /// Returns why the leader of `term` must not accept a client's write at the moment.
    pub fn obstacle(&self, term: Term, has_lease: impl Fn() -> bool) -> Option<&'static str> {
        let role = self.role.borrow();
        match role.as_ref()? {
            role if !role.writes() => Some("its home is moving, or is another region"),
            role if role.mode == Mode::Active => None,
            _ if !self.is_ready(term) => Some("its leader is confirming the home"),
            _ if !has_lease() => Some("this region has no contact with a majority of the regions"),
            _ => None,
        }
    }

    /// Notes that a region has the log up to `end`, while it ends at `high_watermark`.
    pub fn note_receipt(&self, of: RegionId, end: Offset, high_watermark: Offset, now: Nanos) {
        let mut receipts = self.receipts.borrow_mut();
        let first = Receipt { end, as_of: now, was_current: false, goal: (high_watermark, now) };
        let receipt = receipts.entry(of).or_insert(first);
        receipt.end = receipt.end.max(end);
        if end >= receipt.goal.0 {
            receipt.was_current = true;
            (receipt.as_of, receipt.goal) = (receipt.goal.1, (high_watermark, now));
        }
        if end >= high_watermark {
            receipt.as_of = now;
        }
        self.changed.notify_waiters();
    }

    /// Notes that the log has grown only now, while a region was waiting at its end.
    pub fn note_growth(&self, of: RegionId, high_watermark: Offset, now: Nanos) {
        if let Some(receipt) = self.receipts.borrow_mut().get_mut(&of) {
            (receipt.as_of, receipt.goal) = (now, (high_watermark, now));
        }
    }

    /// Reports a problem for as long as the caller keeps the result.
    pub fn report_problem(&self, problem: String) -> Rc<String> {
        let (problem, mut all) = (Rc::new(problem), self.problems.borrow_mut());
        all.retain(|it| it.strong_count() > 0);
        all.push(Rc::downgrade(&problem));
        problem
    }

    /// Returns the oldest problem that is still reported.
    pub fn problem(&self) -> Option<String> {
        self.problems.borrow().iter().find_map(Weak::upgrade).map(|it| it.to_string())
    }

    /// Notes why the copy of another region does not follow.
    pub fn note_foreign_problem(&self, problem: String, now: Nanos) {
        self.foreign_problem.replace(Some((problem, now)));
    }

    /// Returns why the copy of another region does not follow.
    pub fn foreign_problem(&self, now: Nanos) -> Option<String> {
        let (problem, at) = self.foreign_problem.borrow().clone()?;
        (now < at + FOREIGN_PROBLEM_NS).then_some(problem)
    }

    /// Notes the end of the log after the home has rejected what `source` has of earlier homes.
    pub fn note_judged(&self, source: RegionId, end: Offset) {
        self.judged.borrow_mut().insert(source, end);
    }

    /// Whether a region has all that this home has kept or rejected of the writes of earlier homes.
    pub fn is_settled(&self, region: RegionId) -> bool {
        let ends = self.judged.borrow().get(&region).copied().zip(self.receipt(region));
        ends.is_some_and(|(judged, receipt)| receipt.end >= judged)
    }

    /// Notes that all other regions have the log before `end`.
    pub fn set_received(&self, end: Offset) {
        self.received.set(end);
    }

    /// Returns the offset from which another region may lack a shard's deletes.
    pub fn unreceived(&self) -> Option<Offset> {
        self.role.borrow().as_ref().filter(|role| role.is_collection).map(|_| self.received.get())
    }

    /// Returns how much of the log a region has, if it has pulled in the current role.
    pub fn receipt(&self, of: RegionId) -> Option<Receipt> {
        self.receipts.borrow().get(&of).copied()
    }

    /// Notes that the shard has merged the log of `source` up to `end`.
    pub fn note_merged(&self, source: RegionId, end: Offset) {
        self.merged.borrow_mut().insert(source, end);
        self.changed.notify_waiters();
    }

    /// Returns the result of a new home's catch-up, once that has ended.
    pub fn takeover(&self) -> Option<Takeover> {
        self.takeover.get()
    }

    /// Records the result of a new home's catch-up.
    pub fn set_takeover(&self, takeover: Takeover) {
        self.takeover.set(Some(takeover));
    }

    /// Waits until `holds` is true. Returns false if the role ends before.
    async fn wait_until(&self, role: &Rc<Role>, holds: impl Fn() -> bool) -> bool {
        loop {
            let changed = self.changed.notified();
            if !self.has_role(role) || holds() {
                return self.has_role(role);
            }
            changed.await;
        }
    }

    /// Waits until the partition has another role.
    pub async fn await_end(&self, role: &Rc<Role>) {
        self.wait_until(role, || false).await;
    }

    /// Waits until a shard has merged another region's log up to `end`, or its role ends.
    pub async fn await_merged(&self, role: &Rc<Role>, source: RegionId, end: Offset) {
        self.wait_until(role, || self.merged.borrow().get(&source).is_some_and(|at| *at >= end))
            .await;
    }

    /// In quorum mode, waits until a majority of the regions has the log up to `end`. `role` is the
    /// one in which the caller has written.
    pub async fn await_majority(
        &self,
        rt: &Runtime,
        role: &Rc<Role>,
        end: Offset,
    ) -> Result<(), NodeError> {
        let outcome = async {
            loop {
                let changed = self.changed.notified();
                match self.is_on_majority(role, end) {
                    Some(outcome) => return outcome,
                    None => changed.await,
                }
            }
        };
        if role.mode != Mode::Quorum || timeout(rt, MAJORITY_WAIT, outcome).await.unwrap_or(false) {
            return Ok(());
        }
        let message = "a majority of the regions has not confirmed the write";
        let failure = Failure::new(Code::MaybeDone, message, "see `millpond region status`");
        Err(NodeError::Forwarded(Box::new(failure.retry_after(100))))
    }

    /// Whether a write up to `end` is known to be on a majority; `None` while that may yet show.
    fn is_on_majority(&self, written_in: &Role, end: Offset) -> Option<bool> {
        let Some(role) = self.role().filter(|it| it.stream == written_in.stream) else {
            return Some(false);
        };
        if role.revision == written_in.revision {
            let copies = self.receipts.borrow().values().filter(|it| it.end >= end).count();
            return (copies >= role.peers_of_majority()).then_some(true);
        } else if role.is_collection {
            // Its retry is recognised at the next home.
            return Some(false);
        }
        // The next home opens with all records outside the gaps. With it, two regions have them.
        let is_skipped = role.gaps.iter().any(|gap| gap.start < end.0 && end.0 <= gap.end);
        let has_two = !is_skipped && !role.writes();
        role.former_home.is_none().then_some(has_two && role.peers_of_majority() <= 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the role of region 0 of three, whose home was there until the revision 3.
    fn role(revision: u64, gaps: Option<Range<u64>>) -> Role {
        let is_moving = revision.is_multiple_of(2);
        Role {
            topic: "t".into(),
            number: 0,
            stream: 7,
            mode: Mode::Quorum,
            is_collection: false,
            me: 0,
            peers: vec![1, 2],
            writer: Some(u8::from(revision > 3)),
            home: u8::from(revision > 3),
            epoch: revision as u32 / 2,
            failover_epoch: 0,
            revision,
            former_home: is_moving.then_some(FormerHome { region: 0, is_awaited: true }),
            gaps: gaps.into_iter().collect(),
        }
    }

    #[test]
    fn write_that_waits_during_a_move_succeeds_unless_it_is_skipped() {
        let outcome = |now: Role, confirmed: u64| {
            let regional = Regional::default();
            regional.role.replace(Some(Rc::new(now)));
            regional.note_receipt(2, Offset(confirmed), Offset(10), 0);
            regional.is_on_majority(&role(3, None), Offset(10))
        };
        assert_eq!(outcome(role(3, None), 9), None);
        assert_eq!(outcome(role(3, None), 10), Some(true));
        assert_eq!(outcome(role(4, None), 10), None, "the new home may have asked region 2 before");
        assert_eq!(outcome(role(5, None), 0), Some(true));
        assert_eq!(outcome(role(5, Some(10..99)), 0), Some(true));
        assert_eq!(outcome(role(5, Some(9..99)), 10), Some(false));
    }
}
