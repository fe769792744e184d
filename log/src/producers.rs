//! Idempotent and transactional producer state of a partition. No I/O.
//!
//! As in Kafka (KIP-98, `ProducerStateManager`), each producer id has its newest epoch and last
//! five batches. A repeat of one of those gets its original offset, the next sequence is appended,
//! and anything else is a gap. A new or expired producer may start at any sequence: rejecting it
//! would make an expired producer fail permanently.
//!
//! An older batch is reported as a duplicate only if it lies in the producer's contiguous range of
//! appended sequences. Sequences before that range or across a wrap count as gaps: a new producer's
//! first batch may have been rejected for lack of capacity and its second accepted.
//!
//! A transaction is open from its first batch until a [`Marker`] ends it. `read_committed`
//! consumers stop at the first open transaction and receive the aborted ones, which are kept as
//! long as their records: until a trim or compaction. Markers are numbered per producer, so a late
//! or duplicate marker has no effect.
//!
//! A [publisher](Producer::is_publisher) may repeat its batch after any time. So publishers are
//! kept longer than other producers, and [`Forgotten`] records where the batches of the others are.
//!
//! Bounds:
//! - Producers with open transactions never expire; there are at most [`OPEN_MAX`].
//! - No transaction may begin while [`ABORTED_MAX`] aborted ones are retained.
//! - Above [`PRODUCERS_MAX`], the longest-idle producers are evicted in bulk to amortize the scan.

use crate::{
    clock::{UNKNOWN_MS, millis},
    error::{FormatError, LogError},
};
use bytes::BufMut;
use millpond_batch::{Header, Marker, Producer};
use millpond_runtime::{Offset, codec::Reader};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Batches remembered per producer: as many as a client may have in flight.
pub const WINDOW: usize = 5;
/// Producers remembered per partition.
pub const PRODUCERS_MAX: usize = 10_000;
/// Maximum open transactions per partition.
pub const OPEN_MAX: usize = PRODUCERS_MAX / 2;
/// Maximum retained aborted transactions. Open transactions and followers may exceed it.
pub const ABORTED_MAX: usize = 50_000;
/// Aborted transactions for which a compacted log is compacted early.
const ABORTED_MANY: usize = ABORTED_MAX / 4;
/// Flag in the encoded producer count: aborted transactions follow.
const ABORTED_FOLLOW: u32 = 1 << 31;
/// Flag in the encoded producer count: [`Forgotten`] follows.
const FORGOTTEN_FOLLOWS: u32 = 1 << 30;
/// Up to this number of publishers, only other producers are evicted.
const PUBLISHERS_SPARED: usize = PRODUCERS_MAX / 4;
/// The shortest time for which an idle publisher is kept, in milliseconds.
const PUBLISHER_EXPIRY_MS_MIN: u64 = 7 * 24 * 3600 * 1000;
/// Flag in the encoded batch count: transaction state follows.
const TRANSACTIONS_FOLLOW: u8 = 1 << 7;
/// Written where no transaction is open.
const NOT_OPEN: u64 = u64::MAX;
/// Producers evicted at once when the limit is exceeded.
const EVICT_AT_ONCE: usize = PRODUCERS_MAX / 64;

/// One remembered batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RecentBatch {
    first_sequence: i32,
    last_sequence: i32,
    base_offset: Offset,
}

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    /// Its producer.
    pub producer_id: i64,
    /// Its first record.
    pub first: Offset,
    /// The marker that ended it.
    pub marker: Offset,
}

impl Aborted {
    /// Whether a batch has records of this transaction.
    #[must_use]
    pub fn contains(&self, batch: &Header) -> bool {
        batch.is_transactional()
            && batch.producer_id == self.producer_id
            && (self.first..self.marker).contains(&Offset(batch.base_offset))
    }
}

/// Bounds of the batches whose publishers a partition no longer remembers. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forgotten {
    /// All of them begin before this offset.
    pub end: Offset,
    /// None was appended after this time, in Unix milliseconds.
    pub last_seen_ms: i64,
}

impl Forgotten {
    /// Notes that a producer is being removed.
    fn add(&mut self, id: i64, state: &State) {
        if let Some(last) = state.window.back().filter(|_| Producer::is_publisher(id)) {
            self.end = self.end.max(last.base_offset.plus(1));
            self.last_seen_ms = self.last_seen_ms.max(state.last_seen_ms);
        }
    }
}

/// State of a producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerView {
    /// Its newest epoch.
    pub epoch: i16,
    /// The sequence of its last record in that epoch, if there is one.
    pub last_sequence: Option<i32>,
    /// Time of its last append, in Unix milliseconds.
    pub last_seen_ms: i64,
    /// First offset of its open transaction.
    pub open: Option<Offset>,
    /// The number of the last of its transactions that has ended here, 0 for none.
    pub ended: i32,
}

/// One producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    epoch: i16,
    last_seen_ms: i64,
    /// Start of the contiguous range of appended sequences: the epoch's first here, or 0 after a
    /// wrap.
    begun: i32,
    /// Consecutive batches, oldest first; empty only if the epoch has just a marker.
    window: VecDeque<RecentBatch>,
    /// As [`ProducerView::open`].
    open: Option<Offset>,
    /// As [`ProducerView::ended`].
    ended: i32,
}

/// Producer and transaction state of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    by_id: BTreeMap<i64, State>,
    /// First offset and producer id of each open transaction.
    open: BTreeSet<(Offset, i64)>,
    /// In order of their markers.
    aborted: VecDeque<Aborted>,
    forgotten: Forgotten,
}

/// The sequence `n` places after `sequence`; sequences wrap from `i32::MAX` to 0.
fn advance(sequence: i32, n: u32) -> i32 {
    let modulus = i64::from(i32::MAX) + 1;
    ((i64::from(sequence) + i64::from(n)) % modulus) as i32
}

/// Rejects an idempotent batch with an invalid epoch, sequence or record count.
pub(crate) fn check_producer(header: &Header) -> Result<(), String> {
    let is_odd = header.base_sequence < 0 && !header.is_control();
    if header.is_idempotent() && (header.producer_epoch < 0 || is_odd || header.count == 0) {
        return Err(format!(
            "producer {} with epoch {}, sequence {} and {} records",
            header.producer_id, header.producer_epoch, header.base_sequence, header.count
        ));
    }
    Ok(())
}

impl Producers {
    /// Checks a batch's sequence. Returns `None` for a new batch, or the original offset for a
    /// duplicate.
    ///
    /// A producer idle for more than `expiry_ms` counts as new. No producer expires while `now_ms`
    /// is [`UNKNOWN_MS`], since its retries would be appended again.
    pub fn check(
        &self,
        header: &Header,
        now_ms: i64,
        expiry_ms: u64,
    ) -> Result<Option<Offset>, LogError> {
        if !header.is_idempotent() {
            return Ok(None);
        }
        check_producer(header).map_err(|what| LogError::BadBatch { what })?;
        let (id, found) = (header.producer_id, header.base_sequence);
        let idle_ms_max = i64::try_from(expiry_ms).unwrap_or(i64::MAX);
        let is_kept = |s: &State| {
            s.open.is_some()
                || Producer::is_publisher(id)
                || now_ms == UNKNOWN_MS
                || now_ms.saturating_sub(s.last_seen_ms) <= idle_ms_max
        };
        let known = self.by_id.get(&id).filter(|s| is_kept(s));
        if header.is_transactional()
            && !header.is_control()
            && known.is_none_or(|state| state.open.is_none())
        {
            self.check_capacity()?;
        }
        let Some(state) = known else { return Ok(None) };
        if header.producer_epoch < state.epoch {
            return Err(LogError::ProducerFenced {
                producer_id: id,
                current: state.epoch,
                found: header.producer_epoch,
            });
        }
        if header.is_control() {
            return Ok(None);
        }
        if state.open.is_some() && !header.is_transactional() {
            return Err(LogError::BadBatch {
                what: format!("producer {id} is in a transaction, and the batch is not"),
            });
        }
        if header.producer_epoch > state.epoch {
            // A new epoch starts at sequence 0.
            return if found == 0 {
                Ok(None)
            } else {
                Err(LogError::OutOfOrderSequence { producer_id: id, expected: 0, found })
            };
        }
        let last_sequence = advance(found, header.last_offset_delta);
        if let Some(seen) = state
            .window
            .iter()
            .find(|s| s.first_sequence == found && s.last_sequence == last_sequence)
        {
            return Ok(Some(seen.base_offset));
        }
        let expected = state.window.back().map_or(0, |last| advance(last.last_sequence, 1));
        if found == expected {
            return Ok(None);
        }
        let oldest = state.window.front().map_or(0, |s| s.first_sequence);
        // Sequences are not ordered while the window spans a wrap.
        if state.begun <= found
            && found <= last_sequence
            && last_sequence < oldest
            && oldest < expected
        {
            return Err(LogError::DuplicateForgotten { producer_id: id, found });
        }
        Err(LogError::OutOfOrderSequence { producer_id: id, expected, found })
    }

    /// Forgets the producer of a batch that [`Producers::check`] would not take as new, unless it is
    /// in a transaction. Returns whether the batch now passes.
    ///
    /// Recording the batch replaces the producer's sequence anyway, so replicas and recovery arrive
    /// at the same state.
    pub(crate) fn yield_to(&mut self, header: &Header) -> bool {
        let passes = |this: &Self| matches!(this.check(header, UNKNOWN_MS, 0), Ok(None));
        if !passes(self) && self.by_id.get(&header.producer_id).is_some_and(|it| it.open.is_none())
        {
            self.by_id.remove(&header.producer_id);
        }
        passes(self)
    }

    /// Fails if no further transaction may begin.
    fn check_capacity(&self) -> Result<(), LogError> {
        let full = |what, used: usize, bound: usize| {
            Err(LogError::Full { what, used: used as u64, bound: bound as u64 })
        };
        match (self.open.len(), self.aborted.len()) {
            (open, _) if open >= OPEN_MAX => full("table of open transactions", open, OPEN_MAX),
            (_, aborted) if aborted >= ABORTED_MAX => {
                full("table of aborted transactions", aborted, ABORTED_MAX)
            }
            _ => Ok(()),
        }
    }

    /// Records a batch appended at `base_offset`; `marker` is set for a transaction marker.
    pub fn record(
        &mut self,
        header: &Header,
        marker: Option<Marker>,
        base_offset: Offset,
        now_ms: i64,
    ) {
        if !header.is_idempotent() {
            return;
        }
        if header.is_control() {
            return marker
                .into_iter()
                .for_each(|marker| self.end(header, marker, base_offset, now_ms));
        }
        let seen = RecentBatch {
            first_sequence: header.base_sequence,
            last_sequence: advance(header.base_sequence, header.last_offset_delta),
            base_offset,
        };
        let state = self.by_id.entry(header.producer_id).or_insert_with(|| State {
            epoch: header.producer_epoch,
            last_seen_ms: now_ms,
            begun: header.base_sequence,
            window: VecDeque::with_capacity(WINDOW),
            open: None,
            ended: 0,
        });
        if header.is_transactional() && state.open.is_none() {
            state.open = Some(base_offset);
            self.open.insert((base_offset, header.producer_id));
        }
        let follows = state
            .window
            .back()
            .is_some_and(|last| advance(last.last_sequence, 1) == seen.first_sequence);
        if state.epoch != header.producer_epoch || !follows {
            state.window.clear();
            state.begun = seen.first_sequence;
        }
        let before = state.window.back().map_or(seen.first_sequence, |last| last.last_sequence);
        if seen.last_sequence < before {
            state.begun = 0;
        }
        state.epoch = header.producer_epoch;
        state.last_seen_ms = now_ms;
        if state.window.len() == WINDOW {
            state.window.pop_front();
        }
        state.window.push_back(seen);
        if self.by_id.len() > PRODUCERS_MAX {
            self.evict_idle(header.producer_id);
        }
    }

    /// Applies a marker: ends the open transaction and adopts a newer epoch. Ignores stale and
    /// duplicate markers.
    fn end(&mut self, header: &Header, marker: Marker, at: Offset, now_ms: i64) {
        if let Some(offsets) = marker.revoked_offsets() {
            let (producer_id, first) = (header.producer_id, Offset(at.0.saturating_sub(offsets)));
            return self.aborted.push_back(Aborted { producer_id, first, marker: at });
        }
        let (epoch, window) = (header.producer_epoch, VecDeque::new());
        let new = State { epoch, last_seen_ms: now_ms, begun: 0, window, open: None, ended: 0 };
        let state = self.by_id.entry(header.producer_id).or_insert(new);
        if marker.number <= state.ended || epoch < state.epoch {
            return;
        }
        (state.ended, state.last_seen_ms) = (marker.number, now_ms);
        if epoch > state.epoch {
            (state.epoch, state.begun) = (epoch, 0);
            state.window.clear();
        }
        if let Some(first) = state.open.take() {
            self.open.remove(&(first, header.producer_id));
            if !marker.commit {
                self.aborted.push_back(Aborted {
                    producer_id: header.producer_id,
                    first,
                    marker: at,
                });
            }
        }
        if self.by_id.len() > PRODUCERS_MAX {
            self.evict_idle(header.producer_id);
        }
    }

    /// Returns the first offset of the oldest open transaction.
    #[must_use]
    pub fn first_open(&self) -> Option<Offset> {
        self.open.first().map(|(first, _)| *first)
    }

    /// Returns the aborted transactions that overlap `from..end`, in marker order.
    #[must_use]
    pub fn aborted(&self, from: Offset, end: Offset) -> Vec<Aborted> {
        let begin = self.aborted.partition_point(|aborted| aborted.marker < from);
        self.aborted.range(begin..).filter(|aborted| aborted.first < end).copied().collect()
    }

    /// Whether so many aborted transactions end at or after `from` that compaction should remove
    /// their records before it is due.
    pub(crate) fn has_many_aborted(&self, from: Offset) -> bool {
        let before = self.aborted.partition_point(|aborted| aborted.marker < from);
        self.aborted.len() - before >= ABORTED_MANY
    }

    /// Returns the bounds of the batches that [`Producers::check`] would accept again.
    #[must_use]
    pub fn forgotten(&self) -> Forgotten {
        self.forgotten
    }

    /// Returns the state of a producer.
    #[must_use]
    pub fn view(&self, id: i64) -> Option<ProducerView> {
        self.by_id.get(&id).map(State::view)
    }

    /// Returns the state of all producers.
    #[must_use]
    pub fn views(&self) -> Vec<(i64, ProducerView)> {
        self.by_id.iter().map(|(id, state)| (*id, state.view())).collect()
    }

    /// Drops aborted transactions that end before `start`.
    pub(crate) fn trim(&mut self, start: Offset) {
        self.aborted.drain(..self.aborted.partition_point(|aborted| aborted.marker < start));
    }

    /// Drops aborted transactions with markers at or after `end`. [`Producers::restore`] rolls back
    /// the producers.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.aborted.truncate(self.aborted.partition_point(|aborted| aborted.marker < end));
        self.forgotten.end = self.forgotten.end.min(end);
    }

    /// Evicts the longest-idle producers that have no open transaction.
    ///
    /// Never evicts `newest`: it may look old if the clock went backwards, and its batch is the
    /// most likely to be retried.
    fn evict_idle(&mut self, newest: i64) {
        let publishers = self.by_id.keys().filter(|id| Producer::is_publisher(**id)).count();
        let is_spared =
            |id| id == newest || (publishers <= PUBLISHERS_SPARED && Producer::is_publisher(id));
        let may_go =
            self.by_id.iter().filter(|(id, state)| !is_spared(**id) && state.open.is_none());
        let mut by_age: Vec<(i64, i64)> =
            may_go.map(|(id, state)| (state.last_seen_ms, *id)).collect();
        if by_age.len() <= EVICT_AT_ONCE {
            return;
        }
        by_age.select_nth_unstable(EVICT_AT_ONCE);
        for (_, id) in &by_age[..EVICT_AT_ONCE] {
            if let Some(state) = self.by_id.remove(id) {
                self.forgotten.add(*id, &state);
            }
        }
    }

    /// Removes producers idle for more than `expiry_ms`, but publishers only after a week.
    pub fn expire(&mut self, now_ms: i64, expiry_ms: u64) {
        let of_publishers = expiry_ms.max(PUBLISHER_EXPIRY_MS_MIN);
        self.remove_idle(now_ms, |id| {
            if Producer::is_publisher(id) { of_publishers } else { expiry_ms }
        });
    }

    /// Removes the producers that are idle for longer than `idle_ms_max` returns for their id.
    pub(crate) fn remove_idle(&mut self, now_ms: i64, idle_ms_max: impl Fn(i64) -> u64) {
        if self.forgotten.last_seen_ms == UNKNOWN_MS {
            self.forgotten.last_seen_ms = now_ms;
        }
        self.by_id.retain(|id, s| {
            // Clamp unknown and future times to now.
            s.last_seen_ms = now_ms.min(s.last_seen_ms);
            let oldest_ms = now_ms.saturating_sub(millis(idle_ms_max(*id)));
            let is_kept = s.open.is_some() || s.last_seen_ms >= oldest_ms;
            if !is_kept {
                self.forgotten.add(*id, s);
            }
            is_kept
        });
    }

    /// Returns the internal state of a producer.
    pub(crate) fn get(&self, id: i64) -> Option<&State> {
        self.by_id.get(&id)
    }

    /// Rolls a producer back to `before`. An evicted producer stays evicted unless it had an open
    /// transaction.
    pub(crate) fn restore(&mut self, id: i64, before: Option<State>) {
        let open_before = before.as_ref().and_then(|state| state.open);
        if let Some(first) = self.by_id.get(&id).and_then(|state| state.open) {
            self.open.remove(&(first, id));
        }
        match before {
            // Always restore an open transaction, so that it can be ended.
            Some(state) if state.open.is_some() => drop(self.by_id.insert(id, state)),
            Some(state) => {
                self.by_id.entry(id).and_modify(|now| *now = state);
            }
            None => drop(self.by_id.remove(&id)),
        }
        self.open.extend(open_before.map(|first| (first, id)));
    }

    /// Producers remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether no producer is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Appends the bytes that [`Producers::decode`] reads.
    ///
    /// ```text
    ///   | n u32 | n × ( id i64 | epoch i16 | last seen i64 | begun i32 | w u8 |
    ///     | w × ( first i32 | last i32 | base offset u64 ) | transactions ) | aborted |
    ///     | forgotten |
    ///   transactions, if w has its highest bit set    | open u64 (u64::MAX none) | ended i32 |
    ///   aborted, if n has its highest bit set         | n u32 | n × ( id i64 | first u64 |
    ///     | marker u64 ) |
    ///   forgotten, if n has its next bit set          | end u64 | last seen i64 |
    /// ```
    pub fn encode(&self, out: &mut Vec<u8>) {
        let follow = if self.aborted.is_empty() { 0 } else { ABORTED_FOLLOW };
        let forgotten = if self.forgotten == Forgotten::default() { 0 } else { FORGOTTEN_FOLLOWS };
        out.put_u32_le(self.by_id.len() as u32 | follow | forgotten);
        for (id, state) in &self.by_id {
            out.put_i64_le(*id);
            state.encode(out);
        }
        if follow != 0 {
            out.put_u32_le(self.aborted.len() as u32);
        }
        for aborted in &self.aborted {
            out.put_i64_le(aborted.producer_id);
            out.put_u64_le(aborted.first.0);
            out.put_u64_le(aborted.marker.0);
        }
        if forgotten != 0 {
            out.put_u64_le(self.forgotten.end.0);
            out.put_i64_le(self.forgotten.last_seen_ms);
        }
    }

    /// Decodes and validates the output of [`Producers::encode`].
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let invalid = |what: String| Err(FormatError::Invalid { what });
        let mut producers = Self::default();
        let head = r.u32()?;
        let count = (head & !(ABORTED_FOLLOW | FORGOTTEN_FOLLOWS)) as usize;
        let follow = head & ABORTED_FOLLOW != 0;
        if count > PRODUCERS_MAX {
            return invalid(format!("{count} producers, at most {PRODUCERS_MAX} are kept"));
        }
        for _ in 0..count {
            let id = r.i64()?;
            let state = State::decode(id, r)?;
            if producers.by_id.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return invalid(format!("producer {id} is out of order"));
            }
            producers.open.extend(state.open.map(|first| (first, id)));
            producers.by_id.insert(id, state);
        }
        let aborted = if follow { r.u32()? as usize } else { 0 };
        // Only the leader obeys `ABORTED_MAX`. A follower may trim and compact later.
        if follow && aborted == 0 {
            return invalid(format!("invalid count of aborted transactions: {aborted}"));
        }
        for _ in 0..aborted {
            let aborted = Aborted {
                producer_id: r.i64()?,
                first: Offset(r.u64()?),
                marker: Offset(r.u64()?),
            };
            if aborted.first >= aborted.marker
                || producers.aborted.back().is_some_and(|last| last.marker >= aborted.marker)
            {
                return invalid(format!(
                    "invalid aborted transaction of producer {} from {} to {}",
                    aborted.producer_id, aborted.first, aborted.marker
                ));
            }
            producers.aborted.push_back(aborted);
        }
        if head & FORGOTTEN_FOLLOWS != 0 {
            producers.forgotten = Forgotten { end: Offset(r.u64()?), last_seen_ms: r.i64()? };
        }
        Ok(producers)
    }

    /// Asserts the invariants.
    pub fn check_invariants(&self) {
        assert!(self.by_id.len() <= PRODUCERS_MAX, "{} producers are remembered", self.by_id.len());
        let open: BTreeSet<(Offset, i64)> =
            self.by_id.iter().filter_map(|(id, state)| Some((state.open?, *id))).collect();
        assert_eq!(open, self.open, "the open transaction index matches the producers");
        assert!(
            self.aborted.iter().zip(self.aborted.iter().skip(1)).all(|(a, b)| a.marker < b.marker),
            "aborted transactions are in marker order"
        );
        for (id, state) in &self.by_id {
            assert_eq!(state.check(), Ok(()), "producer {id}");
        }
    }
}

impl State {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i16_le(self.epoch);
        out.put_i64_le(self.last_seen_ms);
        out.put_i32_le(self.begun);
        let follow = if self.open.is_some() || self.ended > 0 { TRANSACTIONS_FOLLOW } else { 0 };
        out.put_u8(self.window.len() as u8 | follow);
        for seen in &self.window {
            out.put_i32_le(seen.first_sequence);
            out.put_i32_le(seen.last_sequence);
            out.put_u64_le(seen.base_offset.0);
        }
        if follow != 0 {
            out.put_u64_le(self.open.map_or(NOT_OPEN, |first| first.0));
            out.put_i32_le(self.ended);
        }
    }

    pub(crate) fn view(&self) -> ProducerView {
        ProducerView {
            epoch: self.epoch,
            last_sequence: self.window.back().map(|seen| seen.last_sequence),
            last_seen_ms: self.last_seen_ms,
            open: self.open,
            ended: self.ended,
        }
    }

    /// Decodes and validates the state of producer `id`.
    pub(crate) fn decode(id: i64, r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let invalid = |what: String| FormatError::Invalid { what };
        let (epoch, last_seen_ms, begun) = (r.u16()? as i16, r.i64()?, r.u32()? as i32);
        let n = r.u8()?;
        let (n, follow) = (usize::from(n & !TRANSACTIONS_FOLLOW), n & TRANSACTIONS_FOLLOW != 0);
        if n > WINDOW {
            return Err(invalid(format!(
                "producer {id} with {n} batches, at most {WINDOW} are kept"
            )));
        }
        let mut window = VecDeque::with_capacity(WINDOW);
        for _ in 0..n {
            let (first_sequence, last_sequence) = (r.u32()? as i32, r.u32()? as i32);
            window.push_back(RecentBatch {
                first_sequence,
                last_sequence,
                base_offset: Offset(r.u64()?),
            });
        }
        let (open, ended) = if follow {
            (Some(r.u64()?).filter(|first| *first != NOT_OPEN).map(Offset), r.u32()? as i32)
        } else {
            (None, 0)
        };
        if follow && open.is_none() && ended == 0 {
            return Err(invalid(format!(
                "producer {id} has the transaction flag but no transaction state"
            )));
        }
        let state = Self { epoch, last_seen_ms, begun, window, open, ended };
        state.check().map_err(|what| invalid(format!("producer {id} {what}")))?;
        Ok(state)
    }

    /// Checks the invariants of one producer.
    fn check(&self) -> Result<(), &'static str> {
        if self.window.len() > WINDOW
            || self.ended < 0
            || (self.window.is_empty() && (self.ended == 0 || self.open.is_some()))
        {
            return Err("has no batches, or too many");
        }
        if self.begun < 0
            || self.window.iter().any(|seen| seen.first_sequence < 0 || seen.last_sequence < 0)
        {
            return Err("has a negative sequence");
        }
        for (a, b) in self.window.iter().zip(self.window.iter().skip(1)) {
            if advance(a.last_sequence, 1) != b.first_sequence {
                return Err("has a sequence gap between batches");
            }
            if a.base_offset >= b.base_offset {
                return Err("has non-increasing offsets");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
