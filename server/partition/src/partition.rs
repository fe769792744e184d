//! A partition on its owning core: leadership, reads and waiting readers.

mod append;
mod demand;
mod lookup;
mod published;
pub mod regional;
mod transactions;
pub mod usage;

pub use append::{Pending, Produced, check_length, empty_batch};
pub use demand::Demand;
pub use lookup::{EpochEnd, FoundOffset, OffsetTarget};

use crate::error::NodeError;
use millpond_batch::Header;
use millpond_log::{
    Aborted, GroupState, Log, LogError, ReadLimits, ReadOut, UNREPLICATED_TERM, epoch_of,
};
use millpond_metadata::catalog::{Hold, Replica, TopicSettings};
use millpond_raft::Driver;
use millpond_runtime::{GroupId, Nanos, NodeId, Offset, Rt, Runtime, Term, rt::timeout};
use regional::Regional;
use std::{
    cell::{Cell, RefCell},
    cmp::Ordering,
    ops::Range,
    rc::{Rc, Weak},
    time::Duration,
};
use tokio::sync::Notify;

/// Interval between leadership checks while waiting for the high watermark.
const DURABLE_POLL: Duration = Duration::from_millis(50);
/// Maximum time readers wait for records that were acknowledged with `acks=1` and are not committed
/// yet.
pub const VISIBLE_WAIT: Duration = Duration::from_secs(5);
/// How long producers wait for capacity in a log that makes no progress.
pub const CAPACITY_WAIT: Duration = Duration::from_secs(10);
/// Maximum lag, in entries, of a replica that counts as in sync.
pub const LAG_ENTRIES_MAX: u64 = 1_000;
/// Minimum length of the waiter list at which dropped waiters are pruned.
const WAITERS_PRUNE_MIN: usize = 16;

/// A local partition, either unreplicated or one replica of a Raft group.
pub struct Partition {
    /// Its log.
    pub group: GroupId,
    /// The log that stores the partition.
    pub log: Log,
    /// Its part in the replication between regions.
    pub regional: Regional,
    /// What its readers need of the shards that serve it.
    pub demand: Demand,
    /// What it has cost its core lately.
    pub usage: usage::Usage,
    /// Raft driver, used if the partition is replicated.
    driver: Driver,
    replica: Cell<bool>,
    /// How far a restore keeps it from being used.
    pub hold: Cell<Hold>,
    /// The time of the last arrival that the backup knows, in milliseconds since 1970.
    pub arrival_ms: Cell<i64>,
    /// The latest commit time in a marker that this replica has appended, in the same unit.
    pub marker_ms: Cell<i64>,
    message_bytes_max: Cell<usize>,
    append_time: Cell<bool>,
    is_import_only: Cell<bool>,
    /// End offset of the records acknowledged with `acks=1`; may exceed the high watermark.
    acknowledged: Cell<Offset>,
    waiting: RefCell<Vec<Weak<Notify>>>,
    searches: published::Searches,
}

/// Returns the last stable offset for `read_committed` readers, otherwise the high watermark.
fn end_for(state: &GroupState, committed: bool) -> Offset {
    if committed { state.stable_offset } else { state.high_watermark }
}

impl Partition {
    /// A partition with these settings.
    #[must_use]
    pub fn new(group: GroupId, log: Log, driver: Driver, settings: &TopicSettings) -> Self {
        let partition = Self {
            group,
            log,
            regional: Regional::default(),
            demand: Demand::default(),
            usage: usage::Usage::default(),
            driver,
            replica: Cell::new(false),
            hold: Cell::default(),
            arrival_ms: Cell::new(0),
            marker_ms: Cell::new(0),
            message_bytes_max: Cell::new(0),
            append_time: Cell::new(false),
            is_import_only: Cell::new(false),
            acknowledged: Cell::new(Offset(0)),
            waiting: RefCell::default(),
            searches: published::Searches::default(),
        };
        partition.set(settings);
        partition
    }

    /// Returns the runtime of the owning core.
    pub fn rt(&self) -> &Runtime {
        self.driver.rt()
    }

    /// Applies changed topic settings.
    pub fn set(&self, settings: &TopicSettings) {
        self.message_bytes_max.set(settings.message_bytes_max);
        self.append_time.set(settings.append_time);
        self.is_import_only.set(settings.is_import_only);
    }

    /// Whether records arrive only by imports.
    #[must_use]
    pub fn is_import_only(&self) -> bool {
        self.is_import_only.get()
    }

    /// Whether the partition is managed by Raft. An unreplicated partition holds no elections.
    #[must_use]
    pub fn is_replica(&self) -> bool {
        // Safe to cache: a replica never becomes unreplicated again.
        self.replica.get() || {
            self.replica.set(self.log.is_replica(self.group));
            self.replica.get()
        }
    }

    /// Returns the term in which this node serves as leader, or 0 if the partition is unreplicated.
    /// Fails if this node is not a ready leader, or a restore has locked the partition.
    pub fn serves(&self) -> Result<Term, NodeError> {
        let term = self.leads()?;
        self.check_unlocked().map(|()| term)
    }

    fn check_unlocked(&self) -> Result<(), NodeError> {
        if self.hold.get() == Hold::Locked { Err(NodeError::Restoring) } else { Ok(()) }
    }

    /// As [`Partition::serves`], but also for a partition that is being restored.
    pub fn leads(&self) -> Result<Term, NodeError> {
        match self.driver.status(self.group) {
            Some(status) if status.serves => Ok(status.term),
            Some(status) if status.leads => Err(NodeError::LeaderNotReady),
            Some(status) => Err(NodeError::not_leader(status.leader_node)),
            None if !self.is_replica() => Ok(Term(0)),
            None => Err(match self.driver.broken(self.group) {
                Some(why) => NodeError::ReplicaOffline { why },
                None => NodeError::ReplicaStarting,
            }),
        }
    }

    /// Confirms with a quorum that this node still leads, and returns the term.
    ///
    /// A deposed leader may not know it yet. On success, everything acknowledged before the call is
    /// applied locally.
    pub async fn confirm(&self) -> Result<Term, NodeError> {
        let term = self.serves()?;
        if self.is_replica() {
            self.driver
                .read_index(self.group)
                .await
                .map_err(|_| NodeError::LeadershipUnconfirmed)?;
            if self.serves()? != term {
                return Err(NodeError::NoLeader);
            }
        }
        Ok(term)
    }

    /// Waits until this replica, which need not lead, has all that was committed before the call.
    pub async fn read_index(&self) -> Result<(), NodeError> {
        self.driver.read_index(self.group).await.map(drop).map_err(|_| NodeError::NoLeader)
    }

    /// Confirms that this node still leads in `term`, which proves that state read in that term was
    /// current.
    pub async fn confirm_in(&self, term: Term) -> Result<(), NodeError> {
        if self.confirm().await? == term { Ok(()) } else { Err(NodeError::NoLeader) }
    }

    /// Returns the latest known term; `None` if the local replica is not running.
    pub fn term(&self) -> Option<Term> {
        match self.driver.status(self.group) {
            Some(status) => Some(status.term),
            None => (!self.is_replica()).then_some(UNREPLICATED_TERM),
        }
    }

    /// Rejects a request whose leader epoch differs from the local one. A request without an epoch
    /// passes.
    pub fn check_epoch(&self, known: Option<i32>) -> Result<(), NodeError> {
        let (Some(requested), Some(term)) = (known, self.term()) else { return Ok(()) };
        let current = epoch_of(term);
        match requested.cmp(&current) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err(NodeError::StaleEpoch { requested, current }),
            Ordering::Greater => Err(NodeError::FutureEpoch { requested, current }),
        }
    }

    /// Waits until the high watermark reaches `end`.
    pub async fn wait_high_watermark(&self, end: Offset) -> Result<(), NodeError> {
        loop {
            let waiter = Rc::new(Notify::new());
            self.wait_on(&waiter);
            if self.state()?.high_watermark >= end {
                return Ok(());
            }
            self.leads()?;
            futures_lite::future::or(waiter.notified(), self.driver.rt().sleep(DURABLE_POLL)).await;
        }
    }

    /// Picks one of `replicas` to serve reads at `from`, if this replica leads. Returns `None` for
    /// an offset outside the log, which only the leader can report as out of range.
    #[must_use]
    pub fn preferred_read_replica(&self, replicas: &[Replica], from: Offset) -> Option<NodeId> {
        let status = self.driver.status(self.group).filter(|status| status.serves)?;
        let state = self.state().ok()?;
        // Only the leader orders the changes of shards when a reader waits for them.
        if from < state.start_offset || from > state.high_watermark || self.demand.is_ordered() {
            return None;
        }
        let matched = |id| self.driver.matched_by(self.group, id).map(|index| index.0);
        let last = matched(status.me)?;
        let is_in_sync = |replica: &&Replica| {
            matched(replica.id).is_some_and(|index| last.saturating_sub(index) <= LAG_ENTRIES_MAX)
        };
        let is_reachable = |replica: &&Replica| self.driver.is_peer_alive(NodeId(replica.node));
        replicas.iter().filter(is_reachable).find(is_in_sync).map(|replica| NodeId(replica.node))
    }

    /// Returns the partition's offsets and size.
    pub fn state(&self) -> Result<GroupState, NodeError> {
        self.log
            .state(self.group)
            .ok_or_else(|| self.failed(LogError::UnknownGroup { group: self.group }))
    }

    /// Converts a log error. A replica missing from the log is starting or being
    /// rebuilt, so the client is redirected.
    fn failed(&self, error: LogError) -> NodeError {
        match error {
            LogError::UnknownGroup { .. } if self.is_replica() => {
                self.serves().err().unwrap_or(NodeError::NoLeader)
            }
            error => error.into(),
        }
    }

    /// Whether a leadership transfer is in progress, during which no batches are accepted.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.driver.is_transferring(self.group)
    }

    /// Whether reads are served here: on the leader, also during a transfer, or on any replica if
    /// `any_replica` is set.
    #[must_use]
    pub fn serves_reads(&self, any_replica: bool) -> bool {
        any_replica || self.serves().is_ok() || self.is_transferring()
    }

    /// Notes that everything appended so far is acknowledged, though it may not be committed yet:
    /// readers that find nothing wait for it.
    pub fn note_acknowledged(&self) {
        if let Ok(state) = self.state() {
            self.acknowledged.set(state.end_offset);
        }
    }

    /// Returns the acknowledged end offset if it exceeds the high watermark and this node leads.
    #[must_use]
    pub fn acknowledged_ahead(&self) -> Option<Offset> {
        let state = self.state().ok()?;
        let end = self.acknowledged.get().min(state.end_offset);
        (end > state.high_watermark && self.serves().is_ok()).then_some(end)
    }

    /// Waits until the high watermark reaches `end` or the deadline passes. The caller must check
    /// leadership.
    pub async fn wait_visible(&self, end: Offset, until: Nanos) {
        let rt = self.driver.rt();
        let left = Duration::from_nanos(until.saturating_sub(rt.mono()));
        // On timeout or failure the reader gets whatever is visible.
        let _ = timeout(rt, left, self.wait_high_watermark(end)).await;
    }

    /// Whether an empty read at `from` will find acknowledged records once they are committed.
    #[must_use]
    pub fn awaits_acked(&self, from: Offset, committed: bool) -> bool {
        let Some(end) = self.acknowledged_ahead() else { return false };
        // Records after an open transaction stay invisible even when committed.
        self.state().is_ok_and(|state| {
            end_for(&state, committed) == state.high_watermark
                && (state.high_watermark..end).contains(&from)
        })
    }

    /// Whether a read from this position returns something at once: records or an error. If not,
    /// the reader waits for the partition to grow.
    #[must_use]
    pub fn is_read_ready(
        &self,
        from: Offset,
        any_replica: bool,
        committed: bool,
        leader_epoch: Option<i32>,
    ) -> bool {
        let Ok(state) = self.state() else { return true };
        let is_beyond_end = from > state.end_offset
            && self.serves().is_ok()
            && !self.regional.may_lag_behind(from, state.end_offset);
        let from = self.skip_gap(from).0;
        from < end_for(&state, committed)
            || is_beyond_end
            || !self.serves_reads(any_replica)
            || self.check_epoch(leader_epoch).is_err()
    }

    /// Reads about `bytes_max` bytes of committed batches starting at `from`, and at least one
    /// batch if there is any. With `committed`, stops at the last stable offset.
    ///
    /// The result is empty for offsets that exist but are past the last stable offset or the high
    /// watermark. Offsets outside the log are out of range at any isolation level. A follower may
    /// lag behind its reader, so it never reports an offset past its own end as out of range.
    pub async fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        any_replica: bool,
        committed: bool,
    ) -> Result<ReadOut, NodeError> {
        self.check_unlocked()?;
        let leads = self.serves();
        let mut state = self.state()?;
        let (asked, (from, limit)) = (from, self.skip_gap(from));
        let nothing = ReadOut { batches: Vec::new(), next: asked };
        let may_lag = |end| from > asked || self.regional.may_lag_behind(from, end);
        match leads {
            Err(error) if !any_replica && !self.is_transferring() => return Err(error),
            Err(_) if from > state.high_watermark => return Ok(nothing),
            Ok(_) if from > state.high_watermark && may_lag(state.end_offset) => {
                return Ok(nothing);
            }
            Ok(_) if from > state.high_watermark => {
                // The reader may know the position from a newer leader.
                self.confirm().await?;
                state = self.state()?;
            }
            _ => {}
        }
        let end = end_for(&state, committed);
        if (state.start_offset.max(end)..=state.end_offset).contains(&from) {
            return Ok(nothing);
        }
        let limits = ReadLimits { bytes_max, end: end.min(limit) };
        let read = self.log.read(self.group, from, limits).await.map_err(|e| self.failed(e))?;
        self.usage.add_transfer(read.batches.iter().map(|batch| batch.len()).sum());
        Ok(read)
    }

    /// Reads about `bytes_max` bytes from a range of offsets below the high watermark, which must
    /// begin and end between batches. It passes over a gap, and stops at the next.
    pub async fn read_until(
        &self,
        offsets: Range<Offset>,
        bytes_max: usize,
    ) -> Result<ReadOut, NodeError> {
        let (from, limit) = self.skip_gap(offsets.start);
        let end = offsets.end.min(limit).min(self.state()?.high_watermark);
        if from >= end {
            return Ok(ReadOut { batches: Vec::new(), next: offsets.start });
        }
        self.log
            .read(self.group, from, ReadLimits { bytes_max, end })
            .await
            .map_err(|e| self.failed(e))
    }

    /// Like [`Partition::read`], but passes over the batches without records that replication
    /// between regions leaves. kafka-go rewinds at such a batch, and kafkajs stops.
    ///
    /// With `committed`, it also passes over the aborted transactions that
    /// [`Partition::aborted`] leaves out.
    pub async fn read_records(
        &self,
        mut from: Offset,
        bytes_max: usize,
        any_replica: bool,
        committed: bool,
    ) -> Result<ReadOut, NodeError> {
        loop {
            let mut read = self.read(from, bytes_max, any_replica, committed).await?;
            let mut aborted = Vec::new();
            if committed && self.regional.has_gaps() {
                aborted = self.log.aborted(self.group, from, read.next);
                aborted.retain(|it| self.regional.hides(it.marker));
            }
            let is_void =
                |batch: Header| batch.count == 0 || aborted.iter().any(|it| it.contains(&batch));
            read.batches.retain(|batch| !Header::parse(batch).is_ok_and(is_void));
            if !read.batches.is_empty() || read.next <= from {
                return Ok(read);
            }
            from = read.next;
            self.rt().yield_if_needed().await;
        }
    }

    /// Returns the aborted transactions that a consumer of `from..end` must skip. It could not tell
    /// where one ends whose marker a gap hides, so these are left out.
    pub fn aborted(&self, from: Offset, end: Offset) -> Vec<Aborted> {
        let mut all = self.log.aborted(self.group, from, end);
        all.retain(|it| !self.regional.hides(it.marker));
        all
    }

    /// Returns where a read from `from` begins, and where it ends at the latest, so that it sees no
    /// record that a failover between regions has skipped. The last offset of a gap belongs to an
    /// empty batch, so a read of that returns the offset after the gap.
    fn skip_gap(&self, from: Offset) -> (Offset, Offset) {
        // A local topic hides only those records that have become conflicts.
        let is_hidden = |gap: &Range<Offset>| {
            self.regional.role().is_some() || self.state().is_ok_and(|it| it.end_offset >= gap.end)
        };
        match regional::next_gap(&self.regional.gaps(), from).filter(is_hidden) {
            Some(gap) if gap.contains(&from) => (Offset(gap.end.0 - 1), gap.end),
            Some(gap) => (from, gap.start),
            None => (from, Offset(u64::MAX)),
        }
    }

    /// Whether the committed log extends beyond all gaps. Its records in them are conflicts then.
    pub fn has_passed_gaps(&self) -> bool {
        let end = self.regional.gaps().last().map_or(0, |gap| gap.end);
        self.state().is_ok_and(|state| state.high_watermark.0 >= end)
    }

    /// Deletes records before an offset and returns the new log start offset once it is synced.
    pub async fn delete_before(&self, before: Offset) -> Result<Offset, NodeError> {
        self.confirm().await?;
        let state = self.state()?;
        if before > state.high_watermark {
            let error = LogError::OffsetOutOfRange {
                group: self.group,
                start: state.start_offset,
                end: state.high_watermark,
                asked: before,
            };
            return Err(error.into());
        }
        let lsn = self.log.trim(self.group, before).map_err(|e| self.failed(e))?;
        self.log.synced(lsn).await?;
        Ok(self.state()?.start_offset)
    }

    /// Registers `waiter` to be notified once, when the partition next grows or is removed.
    pub fn wait_on(&self, waiter: &Rc<Notify>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= WAITERS_PRUNE_MIN && waiting.len().is_power_of_two() {
            waiting.retain(|w| w.strong_count() > 0);
        }
        waiting.push(Rc::downgrade(waiter));
        self.demand.note_reader();
    }

    /// Whether a task waits for the partition to grow.
    pub fn has_waiters(&self) -> bool {
        self.waiting.borrow().iter().any(|waiter| waiter.strong_count() > 0)
    }

    /// Waits until the log has offsets for all writes that its shards have acknowledged.
    pub async fn await_order(&self) -> Result<(), NodeError> {
        if !self.demand.is_ordered() {
            return Ok(());
        }
        let served = timeout(self.rt(), VISIBLE_WAIT, self.demand.request()).await;
        served.map_err(|_| self.serves().err().unwrap_or(NodeError::LeaderNotReady))
    }

    /// Notifies all waiters.
    pub fn wake(&self) {
        if self.waiting.borrow().is_empty() {
            return;
        }
        let woken = std::mem::take(&mut *self.waiting.borrow_mut());
        woken.iter().filter_map(Weak::upgrade).for_each(|w| w.notify_one());
    }
}
