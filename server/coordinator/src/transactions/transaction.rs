//! State machine of one transactional id: its producer, the participants of the open transaction,
//! and the outcome.
//!
//! ```text
//!   Empty ──add──► Ongoing ──end──► PrepareCommit ──all ended──► CompleteCommit ──add──► ...
//!                     └───end, time, a newer producer──► PrepareAbort ──all ended──► CompleteAbort
//! ```
//!
//! The rules follow Kafka (KIP-98, KIP-360, KIP-890). In protocol version 2 every EndTxn bumps the
//! producer epoch, which fences requests of the ended transaction that are still in flight. An
//! EndTxn retried with the previous epoch gets the original response.

use super::Step;
use crate::Part;
use millpond_wire::messages::TransactionRefusal as Refusal;
use std::collections::{BTreeMap, BTreeSet};

/// Epoch at which a producer gets a new id. The last epoch is reserved for fencing.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// Limit on transaction numbers, which markers store as `i32`.
const NUMBER_MAX: u32 = i32::MAX as u32;

/// Transaction state, with Kafka's names and codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum State {
    /// No transaction has started yet.
    Empty = 0,
    /// A transaction is open.
    Ongoing = 1,
    /// The commit is decided and its markers are being written.
    PrepareCommit = 2,
    /// The abort is decided and its markers are being written.
    PrepareAbort = 3,
    /// The transaction has committed.
    CompleteCommit = 4,
    /// The transaction has aborted.
    CompleteAbort = 5,
}

impl State {
    /// Returns the name that Kafka's tools use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    pub(super) fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// A producer id and epoch.
pub type ProducerIdAndEpoch = (u64, i16);

/// State of one transactional id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(super) producer: ProducerIdAndEpoch,
    /// Producer id and epoch that requested the last epoch bump, kept to recognize a retry.
    pub(super) previous: Option<ProducerIdAndEpoch>,
    pub(super) timeout_ms: u32,
    pub(super) state: State,
    /// Counts the transactions of a producer id, from 1 on; 0 before the first.
    pub(super) number: u32,
    /// Producer id and epoch for the markers of the transaction being completed.
    pub(super) marker_producer: ProducerIdAndEpoch,
    /// The partitions in the transaction, with their topic ids.
    pub(super) partitions: BTreeMap<Part, u64>,
    pub(super) groups: BTreeSet<String>,
    /// Start time in milliseconds since 1970. `changed_ms` is the time of the last change.
    pub(super) began_ms: i64,
    pub(super) changed_ms: i64,
    /// The commit time of a transaction that is being committed, in milliseconds since 1970; else 0.
    pub(super) commit_ms: i64,
    /// Monotonic time at which the transaction is aborted. `None` for a restored transaction until
    /// the next expiry check.
    pub(super) deadline_ms: Option<u64>,
    /// Estimated memory use, in bytes.
    pub(super) bytes: usize,
}

impl Transaction {
    pub(super) fn new(producer: ProducerIdAndEpoch, timeout_ms: u32) -> Self {
        Self { producer, timeout_ms, ..Self::default() }
    }

    /// Handles InitProducerId. `known` is the producer id and epoch that the client sent, and
    /// `fresh` an unused producer id, if available.
    pub(super) fn init(
        &mut self,
        timeout_ms: u32,
        known: Option<ProducerIdAndEpoch>,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        if let Some(known) = known.filter(|known| *known != self.producer) {
            return match self.state {
                _ if self.previous != Some(known) => Err(Refusal::Fenced),
                State::PrepareCommit | State::PrepareAbort => Ok(Step::Wait),
                _ => {
                    self.timeout_ms = timeout_ms;
                    Ok(Step::Done(self.producer))
                }
            };
        }
        match self.state {
            State::PrepareCommit | State::PrepareAbort => return Ok(Step::Wait),
            State::Ongoing => {
                // With `known`, the retry returns `self.producer` as it is, so it must be usable.
                let needs_id = known.is_some() && self.producer.1 >= EPOCH_MAX;
                if needs_id && fresh.is_none() {
                    return Ok(Step::NeedsId);
                }
                // Abort the open transaction and fence its producer.
                self.end(false, (self.producer.0, self.producer.1.saturating_add(1)), known);
                if let Some(fresh) = fresh.filter(|_| needs_id) {
                    (self.producer, self.previous) = ((fresh, 0), known);
                }
                return Ok(Step::Wait);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {}
        }
        if !self.next_epoch(known, fresh) {
            return Ok(Step::NeedsId);
        }
        (self.timeout_ms, self.state) = (timeout_ms, State::Empty);
        Ok(Step::Done(self.producer))
    }

    /// Bumps the epoch, or switches to the id `fresh` if the epochs are exhausted. Returns `false`
    /// if `fresh` is needed but missing.
    fn next_epoch(&mut self, before: Option<ProducerIdAndEpoch>, fresh: Option<u64>) -> bool {
        let next = match (self.producer.1 < EPOCH_MAX, fresh) {
            (true, _) => (self.producer.0, self.producer.1 + 1),
            (false, Some(fresh)) => (fresh, 0),
            (false, None) => return false,
        };
        if next.0 != self.producer.0 {
            self.number = 0;
        }
        (self.producer, self.previous) = (next, before);
        true
    }

    fn end(
        &mut self,
        commit: bool,
        marker_producer: ProducerIdAndEpoch,
        before: Option<ProducerIdAndEpoch>,
    ) {
        self.state = if commit { State::PrepareCommit } else { State::PrepareAbort };
        self.marker_producer = marker_producer;
        if marker_producer.1 != self.producer.1 {
            (self.producer, self.previous) = (marker_producer, before);
        }
        self.deadline_ms = None;
    }

    fn check(&self, producer: ProducerIdAndEpoch) -> Result<(), Refusal> {
        if producer.0 != self.producer.0 {
            Err(Refusal::Producer)
        } else if producer.1 != self.producer.1 {
            Err(Refusal::Fenced)
        } else {
            Ok(())
        }
    }

    /// Adds partitions and groups, starting a transaction if none is open. Returns whether anything
    /// changed.
    pub(super) fn add(
        &mut self,
        producer: ProducerIdAndEpoch,
        partitions: &BTreeMap<Part, u64>,
        groups: &[String],
        now_ms: i64,
    ) -> Result<bool, Refusal> {
        self.check(producer)?;
        if self.state.is_ending() {
            return Err(Refusal::Concurrent);
        }
        if self.state != State::Ongoing {
            self.number += 1;
            (self.state, self.began_ms, self.deadline_ms) = (State::Ongoing, now_ms, None);
            self.partitions.clear();
            self.groups.clear();
            // From here on, an EndTxn cannot be a retry for the previous transaction.
            self.previous = None;
        } else if self.has(partitions, groups) {
            return Ok(false);
        }
        self.partitions.extend(partitions.iter().map(|(part, id)| (part.clone(), *id)));
        self.groups.extend(groups.iter().cloned());
        Ok(true)
    }

    fn has(&self, partitions: &BTreeMap<Part, u64>, groups: &[String]) -> bool {
        partitions.keys().all(|part| self.partitions.contains_key(part))
            && groups.iter().all(|group| self.groups.contains(group))
    }

    /// Verifies that the open transaction contains all these partitions and groups.
    pub(super) fn verify(
        &self,
        producer: ProducerIdAndEpoch,
        partitions: &BTreeMap<Part, u64>,
        groups: &[String],
    ) -> Result<(), Refusal> {
        self.check(producer)?;
        match self.state {
            State::Ongoing if self.has(partitions, groups) => Ok(()),
            State::PrepareCommit | State::PrepareAbort => Err(Refusal::Concurrent),
            _ => Err(Refusal::State),
        }
    }

    /// Handles EndTxn. `bumps_epoch` is set for protocol version 2.
    pub(super) fn request_end(
        &mut self,
        producer: ProducerIdAndEpoch,
        commit: bool,
        bumps_epoch: bool,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        if bumps_epoch
            && self.previous == Some(producer)
            && self.state != State::Empty
            && self.state != State::Ongoing
        {
            return self.retry_end(commit);
        }
        self.check(producer)?;
        match self.state {
            State::Ongoing if !bumps_epoch => self.end(commit, producer, None),
            State::Ongoing => {
                let marker_producer = (producer.0, producer.1.saturating_add(1));
                if marker_producer.1 > EPOCH_MAX && fresh.is_none() {
                    return Ok(Step::NeedsId);
                }
                self.end(commit, marker_producer, Some(producer));
                if let Some(fresh) = fresh.filter(|_| marker_producer.1 > EPOCH_MAX) {
                    self.producer = (fresh, 0);
                }
            }
            State::PrepareCommit | State::PrepareAbort if bumps_epoch => {
                return Err(Refusal::Concurrent);
            }
            State::Empty if !bumps_epoch => return Err(Refusal::State),
            _ if !bumps_epoch => return self.retry_end(commit),
            // Aborting an empty transaction only bumps the epoch.
            _ if !commit => {
                if !self.next_epoch(Some(producer), fresh) {
                    return Ok(Step::NeedsId);
                }
                self.state = State::CompleteAbort;
                self.partitions.clear();
                self.groups.clear();
                return Ok(Step::Done(self.producer));
            }
            _ => return Err(Refusal::State),
        }
        Ok(Step::Wait)
    }

    /// Handles a retried EndTxn, which must request the outcome already decided.
    fn retry_end(&self, commit: bool) -> Result<Step, Refusal> {
        if matches!(self.state, State::PrepareCommit | State::CompleteCommit) != commit {
            return Err(Refusal::State);
        }
        Ok(if self.state.is_ending() { Step::Wait } else { Step::Done(self.producer) })
    }

    /// Reserves a marker number for aborting a hanging transaction, whose records never become part
    /// of the current one. `ended` is the number of the producer's last completed transaction in
    /// the partition.
    pub(super) fn reserve_abort_marker(
        &mut self,
        topic: &str,
        partition: u32,
        ended: u32,
    ) -> Result<u32, Refusal> {
        let is_open = self.state == State::Ongoing;
        if self.state.is_ending() {
            return Err(Refusal::Concurrent);
        }
        if is_open
            && self
                .partitions
                .keys()
                .any(|part| &*part.topic == topic && part.partition == partition)
        {
            return Err(Refusal::State);
        }
        let number = self.number.max(ended).saturating_add(1);
        if number >= NUMBER_MAX {
            return Err(Refusal::Full);
        }
        // An ongoing transaction takes the next number, so that its marker follows this one if it
        // adds the partition later.
        self.number = number + u32::from(is_open);
        Ok(number)
    }

    /// Aborts an ongoing transaction and fences its producer.
    pub(super) fn abort(&mut self) {
        if self.state == State::Ongoing {
            self.end(false, (self.producer.0, self.producer.1.saturating_add(1)), None);
        }
    }

    /// Makes each further request of the producer fail, also the retry of its last commit.
    pub(super) fn fence(&mut self) {
        if self.state == State::CompleteCommit {
            self.producer.1 = self.producer.1.saturating_add(1);
            (self.state, self.previous) = (State::CompleteAbort, None);
        }
        self.abort();
    }

    /// Completes the transaction after all its markers have been written.
    pub(super) fn complete(&mut self) {
        self.state = match self.state {
            State::PrepareCommit => State::CompleteCommit,
            State::PrepareAbort => State::CompleteAbort,
            other => other,
        };
        if self.marker_producer.0 != self.producer.0 {
            // Numbering restarts with the new producer id.
            self.number = 0;
        }
        self.partitions.clear();
        self.groups.clear();
        self.commit_ms = 0;
    }

    /// Returns the estimated record size of the partitions and groups, in bytes.
    pub(super) fn record_bytes(&self) -> usize {
        record_bytes(self.partitions.keys(), &self.groups)
    }

    /// Returns the estimated memory use, in bytes.
    pub(super) fn estimate_memory(&self) -> usize {
        const TRANSACTION_BYTES: usize = 512;
        const PART_BYTES: usize = 96;
        TRANSACTION_BYTES
            + self.partitions.len() * PART_BYTES
            + self.groups.iter().map(|group| group.len() + PART_BYTES).sum::<usize>()
    }
}

/// Returns the estimated record size of the given partitions and groups, in bytes.
pub(super) fn record_bytes<'a>(
    parts: impl IntoIterator<Item = &'a Part>,
    groups: impl IntoIterator<Item = &'a String>,
) -> usize {
    const NUMBERS_BYTES: usize = 32;
    let parts: usize = parts.into_iter().map(|part| part.topic.len() + NUMBERS_BYTES).sum();
    parts + groups.into_iter().map(|group| group.len() + NUMBERS_BYTES).sum::<usize>()
}
