//! The part that a partition plays in the replication between regions.
//!
//! Its [`Role`] follows from the region map. All other state here belongs to one role, and is reset
//! when that changes.

use millpond_batch::Header;
use millpond_bson::Document;
use millpond_log::Restraint;
use millpond_metadata::catalog::{
    COMPANION_LOGS, Catalog, Topic,
    regions::{GAP_OFFSETS_MIN, Lack, Mode, RegionId, journal_owner},
};
use millpond_runtime::{Nanos, Offset, Term};
use millpond_shard::version::Policy;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::{Rc, Weak},
    sync::Arc,
};
use tokio::sync::Notify;

/// The end of the name of a projection's quarantine topic, after that of its version.
pub const QUARANTINE_SUFFIX: &str = ".quarantine";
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
    /// The tenure of this region's journal, in which the writes to the partition travel.
    pub tenure: u32,
    /// The step of a move. Only regions at the same one exchange records.
    pub revision: u64,
    /// While the home moves: the last region that accepted writes.
    pub former_home: Option<RegionId>,
    /// Whether a failover has taken the partition from this region, which has yet to revert it.
    pub is_voided: bool,
    /// Whether no region writes, because the mode is changing.
    pub is_converting: bool,
    /// Set while this region copies the history.
    pub lack: Option<Lack>,
    /// The offsets that failovers have skipped. Records that the log has there are hidden.
    pub gaps: Vec<Range<u64>>,
}

impl Role {
    /// Returns the role of a partition; `None` if its topic is local.
    pub fn of(catalog: &Catalog, topic: &Topic, number: u32) -> Option<Self> {
        let (stream, me) = (catalog.stream_of(topic)?, catalog.regions().me()?);
        let (map, is_own_journal) =
            (&catalog.regions().map, journal_owner(&topic.name) == Some(me));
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
            tenure: if stream.author() == Some(me) { map.tenure(me) } else { 0 },
            revision: stream.revision(),
            former_home: stream.moving_from,
            is_voided: map.is_voided(me, stream) || is_own_journal && map.must_revert(me),
            is_converting: stream.next_mode.is_some(),
            lack: stream.lacking.get(&me).copied(),
            gaps: catalog.gaps_of(topic, number),
        })
    }

    /// Whether the clients of this region write to the partition without forwarding.
    pub fn writes(&self) -> bool {
        self.writer.is_none_or(|writer| writer == self.me)
            && self.former_home.is_none()
            && !self.is_converting
    }

    /// Whether the transactions that this region has begun may still end in the partition.
    pub fn ends_transactions(&self) -> bool {
        let was_writer = self.former_home.or(self.writer).is_none_or(|it| it == self.me);
        was_writer || self.is_voided
    }

    /// Whether the partition accepts the batches of Kafka's transactions. In active mode, the
    /// coordinator would send its markers to the addressed lane.
    pub fn takes_transactions(&self) -> bool {
        self.mode != Mode::Active && self.writes()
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

/// Whether a pattern applies to a topic. A capped collection stays local, and the parts of a
/// projection go with its source.
pub fn follows_patterns(catalog: &Catalog, topic: &Topic) -> bool {
    let version = topic.name.strip_suffix(QUARANTINE_SUFFIX).and_then(|name| catalog.topic(name));
    let has = |topic: &Topic, option| {
        let options = topic.collection.as_ref().map(|it| Document::from_bytes(it.options.clone()));
        options.is_some_and(|it| it.is_ok_and(|it| it.get(option).is_some_and(|it| it.is_truthy())))
    };
    !has(topic, "capped") && !has(version.unwrap_or(topic), "projection")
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
    /// The high watermark that it reaches next, and the time of that.
    goal: (Offset, Nanos),
}

/// A partition's role, and its progress in it.
#[derive(Default)]
pub struct Regional {
    role: RefCell<Option<Rc<Role>>>,
    /// The gaps of the role. They outlast the replication.
    gaps: RefCell<Rc<[Range<u64>]>>,
    policy: RefCell<Arc<Policy>>,
    /// Whether the topic takes no writes until the map has it, or it is deleted.
    is_held: Cell<bool>,
    /// Whether a failover can void records of the log. `confirmed` is the end of the others.
    is_voidable: Cell<bool>,
    confirmed: Cell<Offset>,
    /// The number of commits that have begun at this replica.
    commits: Cell<u64>,
    /// The term in which the leader has found its role to be current, and its log ready.
    ready_in: Cell<Option<Term>>,
    receipts: RefCell<BTreeMap<RegionId, Receipt>>,
    /// For any replica: the offset before which all other regions have its log.
    received: Cell<Offset>,
    problems: RefCell<Vec<Weak<String>>>,
    /// The last problem of another region's copy, and when it was reported.
    foreign_problem: RefCell<Option<(String, Nanos)>>,
    changed: Notify,
}

impl Regional {
    /// Follows the catalog.
    pub fn refresh(&self, catalog: &Catalog, topic: &Topic, number: u32) {
        let (role, regions) = (Role::of(catalog, topic, number), catalog.regions());
        self.gaps.replace(catalog.gaps_of(topic, number).into());
        let is_awaited = catalog.awaited_rule(topic).is_some() && follows_patterns(catalog, topic);
        self.is_held.set(is_awaited || regions.doomed.contains(&topic.topic_id));
        self.is_voidable.set(match &role {
            Some(role) => role.mode != Mode::Active && role.ends_transactions(),
            None => is_awaited || regions.me().is_some() && COMPANION_LOGS.contains(&&*topic.name),
        });
        let spec = catalog.stream_of(topic).map(|it| it.policy.clone()).unwrap_or_default();
        let policy = Document::from_bytes(spec).ok().and_then(|it| Policy::parse(&it).ok());
        if role.is_some() {
            self.policy.replace(Arc::new(policy.unwrap_or_default()));
        }
        if self.role.borrow().as_deref() == role.as_ref() {
            return;
        }
        self.role.replace(role.map(Rc::new));
        self.ready_in.set(None);
        self.receipts.take();
        self.received.take();
        self.changed.notify_waiters();
    }

    /// Whether the topic takes no writes at the moment, although it is not replicated.
    pub fn is_held(&self) -> bool {
        self.is_held.get()
    }

    /// Notes that the commit of a transaction begins, which this partition decides or prepares.
    pub fn note_commit(&self) {
        self.commits.update(|count| count + 1);
    }

    /// Returns a number that changes with each [`Self::note_commit`].
    pub fn commits(&self) -> u64 {
        self.commits.get()
    }

    /// Returns the offset from which a failover may void the log; `None` if it voids nothing.
    pub fn unconfirmed(&self) -> Option<Offset> {
        self.is_voidable.get().then(|| self.confirmed.get())
    }

    /// Notes that no failover voids the log before `end`.
    pub fn set_confirmed(&self, end: Offset) {
        self.confirmed.set(end);
    }

    /// Returns what compaction must observe.
    pub fn restraint(&self) -> Restraint {
        let is_lane = |role: &Role| role.mode == Mode::Active && !role.is_collection;
        let keeps_deletes = self.role.borrow().as_ref().is_some_and(|role| !is_lane(role));
        Restraint {
            unconfirmed: self.unconfirmed(),
            unreceived: keeps_deletes.then(|| self.received.get()),
            hidden: self.gaps.borrow().to_vec(),
        }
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

    /// Whether the leader of `term` may append the events of a transaction that has committed.
    ///
    /// A role that only ends transactions must be confirmed too. If the region has become the home
    /// again meanwhile, the events of the new tenure would land in the gap of the old one.
    pub fn accepts_events(&self, term: Term) -> bool {
        self.role.borrow().as_ref().is_none_or(|role| {
            role.ends_transactions() && (role.mode == Mode::Active || self.is_ready(term))
        })
    }

    /// Returns why the leader of `term` must not accept a client's write at the moment.
    pub fn obstacle(&self, term: Term, has_lease: impl Fn() -> bool) -> Option<&'static str> {
        if self.is_held.get() {
            return Some("the regions are agreeing on its creation or its deletion");
        }
        let role = self.role.borrow();
        match role.as_ref()? {
            role if role.is_converting => Some("its mode is changing"),
            role if !role.writes() => Some("its home is moving, or is another region"),
            role if role.mode == Mode::Active && !role.is_collection => None,
            _ if !self.is_ready(term) => Some("its leader is confirming its role"),
            role if role.mode == Mode::Active => None,
            _ if !has_lease() => Some("this region has no contact with a majority of the regions"),
            _ => None,
        }
    }

    /// Notes that a region has the log up to `end`, while it ends at `high_watermark`.
    pub fn note_receipt(&self, of: RegionId, end: Offset, high_watermark: Offset, now: Nanos) {
        let mut receipts = self.receipts.borrow_mut();
        let first = Receipt { end, as_of: now, goal: (high_watermark, now) };
        let receipt = receipts.entry(of).or_insert(first);
        receipt.end = receipt.end.max(end);
        if end >= receipt.goal.0 {
            (receipt.as_of, receipt.goal) = (receipt.goal.1, (high_watermark, now));
        }
        if end >= high_watermark {
            receipt.as_of = now;
        }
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

    /// Notes that all other regions have the log before `end`.
    pub fn set_received(&self, end: Offset) {
        self.received.set(end);
    }

    /// Returns how much of the log a region has, if it has pulled in the current role.
    pub fn receipt(&self, of: RegionId) -> Option<Receipt> {
        self.receipts.borrow().get(&of).copied()
    }

    /// Waits until the partition has another role.
    pub async fn await_end(&self, role: &Rc<Role>) {
        loop {
            let changed = self.changed.notified();
            if !self.has_role(role) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that has restarted can lead with a role from before its region became the home again.
    #[test]
    fn events_wait_until_a_role_that_only_ends_transactions_is_confirmed() {
        let copy = Role {
            topic: "ledger".into(),
            number: 0,
            stream: 1,
            mode: Mode::Home,
            is_collection: false,
            me: 0,
            peers: vec![1, 2],
            writer: Some(1),
            home: 1,
            epoch: 1,
            tenure: 0,
            revision: 1,
            former_home: None,
            is_voided: false,
            is_converting: false,
            lack: None,
            gaps: Vec::new(),
        };
        let accepts = |role: Role| {
            let regional = Regional::default();
            regional.role.replace(Some(Rc::new(role)));
            regional.set_ready(Term(1));
            [Term(1), Term(2)].map(|term| regional.accepts_events(term))
        };
        assert_eq!(accepts(Role { is_voided: true, ..copy.clone() }), [true, false]);
        assert_eq!(accepts(Role { former_home: Some(0), ..copy.clone() }), [true, false]);
        assert_eq!(accepts(Role { writer: Some(0), ..copy.clone() }), [true, false]);
        assert_eq!(accepts(copy), [false, false]);
    }
}
