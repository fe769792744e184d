//! A partition on its owning core: appends, reads, offset lookups and waiting readers.

use crate::error::{failure_of, not_owner};
use bytes::BytesMut;
use millpond_batch::{Header, Marker, stamp_append_time};
use millpond_log::{
    Appended, GroupState, Log, LogError, Lsn, ProducerView, ReadLimits, ReadOut, UNREPLICATED_TERM,
    epoch_of,
};
use millpond_metadata::catalog::{Replica, TopicSettings};
use millpond_raft::{Driver, ProposeError, Proposed};
use millpond_runtime::{GroupId, Nanos, NodeId, Offset, Rt, Term, rt::timeout};
use millpond_wire::messages::{Code, EpochEnd, Failure, ProduceResult};
use std::{
    cell::{Cell, RefCell},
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
pub(crate) const LAG_ENTRIES_MAX: u64 = 1_000;
/// Minimum length of the waiter list at which dropped waiters are pruned.
const WAITERS_PRUNE_MIN: usize = 16;

/// A local partition, either unreplicated or one replica of a Raft group.
pub struct Partition<R: Rt> {
    /// Its log.
    pub group: GroupId,
    /// The log that stores the partition.
    pub log: Log<R>,
    /// Raft driver, used if the partition is replicated.
    driver: Driver<R>,
    replica: Cell<bool>,
    message_bytes_max: Cell<usize>,
    append_time: Cell<bool>,
    /// End offset of the records acknowledged with `acks=1`; may exceed the high watermark.
    acknowledged: Cell<Offset>,
    waiting: RefCell<Vec<Weak<Notify>>>,
}

/// The condition that makes an append durable.
#[derive(Debug)]
pub enum Durability {
    /// Unreplicated: the journal is synced up to this position.
    Synced(Lsn),
    /// Replicated: a quorum has committed the proposal.
    Committed(Proposed),
}

/// An append that is not acknowledged yet.
#[derive(Debug)]
pub struct Pending {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Condition to await before acknowledging.
    pub durability: Durability,
    /// Whether the batch duplicates an earlier append.
    pub duplicate: bool,
    /// The server's time where the topic stamps on append, else -1.
    pub append_time_ms: i64,
    /// The first offset that the partition retained at that time.
    pub start_offset: Offset,
}

impl Pending {
    /// Whether [`Pending::wait_durable`] would return immediately.
    #[must_use]
    pub fn is_ready<R: Rt>(&self, log: &Log<R>) -> bool {
        match &self.durability {
            Durability::Synced(lsn) => log.synced_lsn() >= *lsn,
            Durability::Committed(proposed) => proposed.is_decided(),
        }
    }

    /// Waits until the append is synced or, if replicated, committed.
    pub async fn wait_durable<R: Rt>(&mut self, log: &Log<R>) -> Result<(), Failure> {
        match &mut self.durability {
            Durability::Synced(lsn) => log.synced(*lsn).await.map_err(|e| failure_of(&e)),
            Durability::Committed(proposed) => proposed.decided().await.map_err(|lost| {
                let advice = "retry: an idempotent producer's batch takes effect once";
                Failure::new(Code::MaybeDone, lost.to_string(), advice).retry_after(50)
            }),
        }
    }

    /// Returns the outcome of an append that is ready.
    pub fn outcome(mut self) -> Result<ProduceResult, Failure> {
        if let Durability::Committed(proposed) = &mut self.durability {
            proposed.outcome().map_err(|lost| {
                let advice = "retry: an idempotent producer's batch takes effect once";
                Failure::new(Code::MaybeDone, lost.to_string(), advice).retry_after(50)
            })?;
        }
        Ok(self.result())
    }

    /// Builds the produce result for a successful append.
    #[must_use]
    pub fn result(&self) -> ProduceResult {
        ProduceResult {
            base_offset: self.base_offset.0,
            duplicate: self.duplicate,
            append_time_ms: self.append_time_ms,
            failure: None,
            start_offset: self.start_offset.0,
        }
    }
}

fn bad(message: impl Into<String>) -> Failure {
    Failure::new(Code::BadBatch, message, "correct the producer: this batch will be refused again")
}

/// Returns the last stable offset for `read_committed` readers, otherwise the high watermark.
fn end_for(state: &GroupState, committed: bool) -> Offset {
    if committed { state.stable_offset } else { state.high_watermark }
}

impl<R: Rt> Partition<R> {
    /// A partition with these settings.
    #[must_use]
    pub fn new(group: GroupId, log: Log<R>, driver: Driver<R>, settings: &TopicSettings) -> Self {
        let partition = Self {
            group,
            log,
            driver,
            replica: Cell::new(false),
            message_bytes_max: Cell::new(0),
            append_time: Cell::new(false),
            acknowledged: Cell::new(Offset(0)),
            waiting: RefCell::default(),
        };
        partition.set(settings);
        partition
    }

    pub(crate) fn rt(&self) -> &R {
        self.driver.rt()
    }

    /// Applies changed topic settings.
    pub fn set(&self, settings: &TopicSettings) {
        self.message_bytes_max.set(settings.message_bytes_max);
        self.append_time.set(settings.append_time);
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
    /// Fails if this node is not a ready leader.
    pub fn serves(&self) -> Result<Term, Failure> {
        match self.driver.status(self.group) {
            Some(status) if status.serves => Ok(status.term),
            Some(status) if status.leads => {
                let message = "this replica was just elected leader and is still catching up on \
                         acknowledged writes";
                Err(Failure::new(Code::Unavailable, message, "retry").retry_after(20))
            }
            Some(status) => Err(not_owner(status.leader_node)),
            None if !self.is_replica() => Ok(Term(0)),
            None => {
                let message = match self.driver.broken(self.group) {
                    Some(why) => {
                        format!("the local replica is offline until it is repaired: {why}")
                    }
                    None => "the local replica is starting".to_owned(),
                };
                Err(Failure { message, ..not_owner(None) })
            }
        }
    }

    /// Confirms with a quorum that this node still leads, and returns the term.
    ///
    /// A deposed leader may not know it yet. On success, everything acknowledged before the call is
    /// applied locally.
    pub async fn confirm(&self) -> Result<Term, Failure> {
        let term = self.serves()?;
        if self.is_replica() {
            let again = |_| {
                Failure::new(
                    Code::Unavailable,
                    "could not confirm that this node is still the leader",
                    "retry",
                )
                .retry_after(20)
            };
            self.driver.read_index(self.group).await.map_err(again)?;
            if self.serves()? != term {
                return Err(not_owner(None));
            }
        }
        Ok(term)
    }

    /// Returns the current term if an error from [`Partition::append`] depends on producer state
    /// that may be stale.
    ///
    /// Such an error is final for the producer, so leadership must be
    /// [confirmed](Partition::confirm_in) before it is returned.
    #[must_use]
    pub fn term_to_confirm(&self, refusal: &Failure) -> Option<Term> {
        let of_producer = matches!(
            refusal.code(),
            Code::OutOfOrderSequence | Code::ProducerFenced | Code::BadBatch
        );
        self.driver.status(self.group).filter(|_| of_producer).map(|status| status.term)
    }

    /// Confirms that this node still leads in `term`, which proves that state read in that term was
    /// current.
    pub async fn confirm_in(&self, term: Term) -> Result<(), Failure> {
        if self.confirm().await? == term { Ok(()) } else { Err(not_owner(None)) }
    }

    /// Returns the latest known term; `None` if the local replica is not running.
    fn term(&self) -> Option<Term> {
        match self.driver.status(self.group) {
            Some(status) => Some(status.term),
            None => (!self.is_replica()).then_some(UNREPLICATED_TERM),
        }
    }

    /// Rejects a request whose leader epoch differs from the local one. A request without an epoch
    /// passes.
    pub fn check_epoch(&self, known: Option<i32>) -> Result<(), Failure> {
        let (Some(known), Some(term)) = (known, self.term()) else { return Ok(()) };
        let epoch = epoch_of(term);
        let (code, advice) = match known.cmp(&epoch) {
            std::cmp::Ordering::Equal => return Ok(()),
            std::cmp::Ordering::Less => {
                (Code::LeaderFenced, "refresh the metadata and retry with the newer epoch")
            }
            std::cmp::Ordering::Greater => {
                (Code::LeaderUnknown, "retry: this node has not seen that epoch yet")
            }
        };
        Err(Failure::new(
            code,
            format!("the request has leader epoch {known}, but the current epoch is {epoch}"),
            advice,
        ))
    }

    /// Returns the end offset of the largest epoch in the log that is at most `epoch`. See
    /// [`Log::term_end`].
    pub async fn epoch_end(
        &self,
        epoch: i32,
        leader_epoch: Option<i32>,
    ) -> Result<Option<EpochEnd>, Failure> {
        self.confirm().await?;
        self.check_epoch(leader_epoch)?;
        self.known_end(epoch).await
    }

    async fn known_end(&self, epoch: i32) -> Result<Option<EpochEnd>, Failure> {
        let Ok(requested) = u64::try_from(epoch) else { return Ok(None) };
        // Terms beyond the largest epoch all map to that epoch.
        let term = self.term().filter(|term| epoch_of(*term) == epoch).unwrap_or(Term(requested));
        let found = self.log.term_end(self.group, term).await.map_err(|e| self.failed(&e))?;
        Ok(found.map(|(term, Offset(end_offset))| EpochEnd { epoch: epoch_of(term), end_offset }))
    }

    /// Returns where a reader at `from` with `last_epoch` has diverged from this log; `None` if it
    /// has not or sent no epoch.
    ///
    /// If the reader is ahead of this replica, a follower reports nothing and a leader first
    /// confirms leadership.
    pub async fn diverging(
        &self,
        from: Offset,
        last_epoch: Option<i32>,
    ) -> Result<Option<EpochEnd>, Failure> {
        let Some(last) = last_epoch else { return Ok(None) };
        let mut state = self.state()?;
        if from > state.high_watermark {
            if self.serves().is_err() {
                return Ok(None);
            }
            self.confirm().await?;
            state = self.state()?;
            if from > state.high_watermark && from <= state.end_offset {
                // The records up to `from` exist but are not committed yet.
                return Ok(None);
            }
        }
        let unknown = LogError::OffsetOutOfRange {
            group: self.group,
            start: state.start_offset,
            end: state.high_watermark,
            asked: from,
        };
        let end = self.known_end(last).await?.ok_or_else(|| failure_of(&unknown))?;
        Ok(Some(end).filter(|end| end.epoch < last || end.end_offset < from.0))
    }

    /// Appends a [validated](crate::core::validator) batch. Fails without waiting if the log has no
    /// capacity.
    pub fn append(
        &self,
        mut batch: BytesMut,
        mut header: Header,
        now_ms: i64,
    ) -> Result<Pending, Failure> {
        // Markers are exempt from the size limit; otherwise a transaction could stay open forever.
        if !header.is_control() {
            check_length(batch.len(), self.message_bytes_max.get())?;
        }
        if self.append_time.get() {
            stamp_append_time(&mut batch, now_ms);
            header = Header::parse(&batch).map_err(|e| bad(e.to_string()))?;
        }
        let append_time_ms = if self.append_time.get() { now_ms } else { -1 };
        if self.is_replica() {
            return self.propose(batch, &header, append_time_ms);
        }
        let appended =
            self.log.append(self.group, batch, &header, now_ms).map_err(|e| failure_of(&e))?;
        let (base_offset, lsn, duplicate) = match appended {
            Appended::New { base_offset, lsn } => (base_offset, lsn, false),
            Appended::Duplicate { base_offset, lsn } => (base_offset, lsn, true),
        };
        Ok(Pending {
            base_offset,
            durability: Durability::Synced(lsn),
            duplicate,
            append_time_ms,
            start_offset: self.start_offset(),
        })
    }

    /// Returns a producer's state. Fails unless this node is the leader.
    pub fn producer(&self, id: u64) -> Result<Option<ProducerView>, Failure> {
        self.serves()?;
        Ok(i64::try_from(id).ok().and_then(|id| self.log.producer(self.group, id)))
    }

    /// Checks that a transactional batch may be appended: its transaction is open here, or none has
    /// ended since the coordinator verified it.
    ///
    /// `ended` is the producer's last ended transaction at the time of verification. Leadership is
    /// checked first, because a follower's stale state would make the client retry indefinitely.
    pub fn check_transaction(&self, header: &Header, ended: Option<i32>) -> Result<(), Failure> {
        self.serves()?;
        let view = self.log.producer(self.group, header.producer_id);
        match (view, ended) {
            (Some(ProducerView { open: Some(_), epoch, .. }), _)
                if epoch == header.producer_epoch =>
            {
                Ok(())
            }
            (view, Some(ended)) if view.map_or(0, |view| view.ended) == ended => Ok(()),
            (_, Some(_)) => Err(Failure::new(
                Code::Outdated,
                "another transaction of the producer has ended meanwhile",
                "retry",
            )
            .retry_after(20)),
            (_, None) => Err(bad("transactional batch without a verified transaction")),
        }
    }

    /// Writes a transaction marker, unless the transaction has already ended, and waits until it is
    /// durable.
    pub async fn end_transaction(
        &self,
        producer_id: u64,
        epoch: i16,
        marker: Marker,
    ) -> Result<(), Failure> {
        let ended = |view: ProducerView| view.ended >= marker.number || view.epoch > epoch;
        if self.producer(producer_id)?.is_some_and(ended) {
            return self.wait_high_watermark(self.state()?.end_offset).await;
        }
        let now_ms = self.driver.rt().wall_ms();
        let batch =
            marker.batch(producer_id as i64, epoch, now_ms).map_err(|e| bad(e.to_string()))?;
        let header = Header::parse(&batch).map_err(|e| bad(e.to_string()))?;
        self.append(batch, header, now_ms)?.wait_durable(&self.log).await
    }

    /// Aborts a hanging transaction with a marker numbered `number` and waits until it is durable.
    ///
    /// Returns false if the producer's state differs from `seen`: a different transaction may be
    /// open now.
    pub async fn abort_hanging(
        &self,
        producer_id: u64,
        seen: ProducerView,
        number: i32,
    ) -> Result<bool, Failure> {
        if self.producer(producer_id)? != Some(seen) {
            return Ok(false);
        }
        // The marker is appended before the first await point.
        self.end_transaction(producer_id, seen.epoch, Marker { commit: false, number })
            .await
            .map(|()| true)
    }

    /// Waits until the high watermark reaches `end`.
    async fn wait_high_watermark(&self, end: Offset) -> Result<(), Failure> {
        loop {
            let waiter = Rc::new(Notify::new());
            self.wait_on(&waiter);
            if self.state()?.high_watermark >= end {
                return Ok(());
            }
            self.serves()?;
            futures_lite::future::or(waiter.notified(), self.driver.rt().sleep(DURABLE_POLL)).await;
        }
    }

    fn propose(
        &self,
        batch: BytesMut,
        header: &Header,
        append_time_ms: i64,
    ) -> Result<Pending, Failure> {
        let proposed =
            self.driver.propose(self.group, batch, header).map_err(|error| match &error {
                ProposeError::Log(error) => failure_of(error),
                ProposeError::NotLeader { leader } => not_owner(*leader),
                ProposeError::Unknown(_) => self.serves().err().unwrap_or_else(|| not_owner(None)),
                ProposeError::Busy => {
                    Failure::new(Code::Overloaded, error.to_string(), "retry").retry_after(20)
                }
            })?;
        let (base_offset, duplicate) = (proposed.offset, proposed.duplicate);
        Ok(Pending {
            base_offset,
            durability: Durability::Committed(proposed),
            duplicate,
            append_time_ms,
            start_offset: self.start_offset(),
        })
    }

    fn start_offset(&self) -> Offset {
        self.log.start_offset(self.group).unwrap_or_default()
    }

    /// Picks one of `replicas` to serve reads at `from`, if this replica leads. Returns `None` for
    /// an offset outside the log, which only the leader can report as out of range.
    #[must_use]
    pub fn preferred_read_replica(&self, replicas: &[Replica], from: Offset) -> Option<NodeId> {
        let status = self.driver.status(self.group).filter(|status| status.serves)?;
        let state = self.state().ok()?;
        if from < state.start_offset || from > state.high_watermark {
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
    pub fn state(&self) -> Result<GroupState, Failure> {
        self.log
            .state(self.group)
            .ok_or_else(|| self.failed(&LogError::UnknownGroup { group: self.group }))
    }

    /// Maps a log error to a client failure. A replica missing from the log is starting or being
    /// rebuilt, so the client is redirected.
    fn failed(&self, error: &LogError) -> Failure {
        match error {
            LogError::UnknownGroup { .. } if self.is_replica() => {
                self.serves().err().unwrap_or_else(|| not_owner(None))
            }
            error => failure_of(error),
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
        let is_beyond_end = from > state.end_offset && self.serves().is_ok();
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
    ) -> Result<ReadOut, Failure> {
        let leads = self.serves();
        let mut state = self.state()?;
        match leads {
            Err(failure) if !any_replica && !self.is_transferring() => return Err(failure),
            Err(_) if from > state.high_watermark => {
                return Ok(ReadOut { batches: Vec::new(), next: from });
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
            return Ok(ReadOut { batches: Vec::new(), next: from });
        }
        let limits = ReadLimits { bytes_max, end };
        self.log.read(self.group, from, limits).await.map_err(|e| self.failed(&e))
    }

    /// Looks up the offset for a timestamp, including the special values of ListOffsets.
    ///
    /// Returns the offset, the record's timestamp (-1 for none) and its leader epoch (the current
    /// one at the end of the log).
    pub async fn offset_for(
        &self,
        time_ms: i64,
        committed: bool,
        leader_epoch: Option<i32>,
    ) -> Result<(Offset, i64, Option<i32>), Failure> {
        const END: i64 = -1;
        const START: i64 = -2;
        const NEWEST: i64 = -3;
        self.confirm().await?;
        self.check_epoch(leader_epoch)?;
        let state = self.state()?;
        let end = end_for(&state, committed);
        let leads = self.term();
        let wanted = match time_ms {
            END => return Ok((end, -1, leads.map(epoch_of))),
            START => {
                let term = self
                    .log
                    .term_at(self.group, state.start_offset)
                    .await
                    .map_err(|e| self.failed(&e))?;
                return Ok((state.start_offset, -1, term.or(leads).map(epoch_of)));
            }
            NEWEST => match state.max_timestamp {
                Some(newest) => newest,
                None => return Ok((end, -1, leads.map(epoch_of))),
            },
            ms if ms >= 0 => ms,
            ms => {
                let message = format!(
                    "invalid timestamp {ms}: -1 is the end, -2 the start, -3 the newest record"
                );
                return Err(Failure::new(
                    Code::InvalidArgument,
                    message,
                    "use milliseconds since 1970",
                ));
            }
        };
        let found =
            self.log.offset_for_time(self.group, wanted).await.map_err(|e| self.failed(&e))?;
        let Some((offset, ms)) = found.filter(|(offset, _)| *offset < end) else {
            return Ok((end, -1, leads.map(epoch_of)));
        };
        let term = self.log.term_at(self.group, offset).await.map_err(|e| self.failed(&e))?;
        Ok((offset, ms, term.map(epoch_of)))
    }

    /// Deletes records before an offset and returns the new log start offset once it is synced.
    pub async fn delete_before(&self, before: Offset) -> Result<Offset, Failure> {
        self.confirm().await?;
        let state = self.state()?;
        if before > state.high_watermark {
            let error = LogError::OffsetOutOfRange {
                group: self.group,
                start: state.start_offset,
                end: state.high_watermark,
                asked: before,
            };
            return Err(failure_of(&error));
        }
        let lsn = self.log.trim(self.group, before).map_err(|e| self.failed(&e))?;
        self.log.synced(lsn).await.map_err(|e| failure_of(&e))?;
        Ok(self.state()?.start_offset)
    }

    /// Registers `waiter` to be notified once, when the partition next grows or is removed.
    pub fn wait_on(&self, waiter: &Rc<Notify>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= WAITERS_PRUNE_MIN && waiting.len().is_power_of_two() {
            waiting.retain(|w| w.strong_count() > 0);
        }
        waiting.push(Rc::downgrade(waiter));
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

/// Refuses a batch that is longer than its topic allows.
pub(crate) fn check_length(len: usize, max: usize) -> Result<(), Failure> {
    if len <= max {
        return Ok(());
    }
    let message = format!("a batch of {len} bytes, max.message.bytes of the topic is {max}");
    Err(Failure::new(Code::TooLarge, message, "send smaller batches, or raise max.message.bytes"))
}
