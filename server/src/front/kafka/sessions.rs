//! Fetch sessions (KIP-227): the server caches a client's partitions, so that requests and responses carry only changes.
//!
//! A connection has at most one session, which ends with it. Sessions are charged to the core's session pool. If that is exhausted, the client gets session id 0 and sends full requests. Partitions that returned records move to the end of the read order, as a sessionless client would order them.

use super::codes;
use crate::{
    kafka::wire::{
        TopicKey,
        fetch::{EpochEnd, FetchPartition, FetchRequest, FetchedPartition},
    },
    node::budget::{Held, Pool},
};
use std::{collections::BTreeMap, rc::Rc};

/// The epoch of a request that begins a session, and of one that has none, or ends it.
const INITIAL: i32 = 0;
const FINAL: i32 = -1;
/// Maximum partitions per session.
const PARTITIONS_MAX: usize = 50_000;
/// Memory per partition, and per topic excluding its name, in bytes.
const PARTITION_BYTES: usize = 256;
const TOPIC_BYTES: usize = 256;

/// Position in a session's read order.
pub(super) type Turn = u64;

/// One partition of a session.
#[derive(Debug)]
struct Part {
    topic: Rc<TopicKey>,
    asked: FetchPartition,
    /// The last reported high watermark, last stable offset and log start offset; `None` forces the next report.
    told: Option<(i64, i64, i64)>,
}

/// The cached partitions and epoch of one fetch session.
#[derive(Debug)]
pub(in super::super) struct Session {
    id: i32,
    /// Expected epoch of the next request.
    epoch: i32,
    /// Partitions in read order.
    row: BTreeMap<Turn, Part>,
    turns: BTreeMap<Rc<TopicKey>, BTreeMap<i32, Turn>>,
    next: Turn,
    bytes: usize,
    held: Held,
}

/// The session handling of one request.
pub(super) enum Plan {
    /// A full fetch without a session.
    Without,
    /// A full fetch that creates a session.
    Begins(Session),
    /// An incremental fetch.
    GoesOn(Session),
}

/// Applies a request to the connection's session. `id` is used for a new session.
///
/// A session that the request uses moves into the returned plan. On error, returns the Kafka code; the session stays in `kept` unless it outgrew its limits.
pub(super) fn plan(kept: &mut Option<Session>, pool: &Pool, id: i32, asked: &FetchRequest) -> Result<Plan, i16> {
    if asked.session_epoch == INITIAL {
        *kept = None;
        return Ok(Session::begin(id, pool, asked).map_or(Plan::Without, Plan::Begins));
    }
    let is_kept = kept.as_ref().is_some_and(|session| session.id == asked.session_id);
    if asked.session_epoch == FINAL {
        if is_kept {
            *kept = None;
        }
        return Ok(Plan::Without);
    }
    let Some(mut session) = kept.take_if(|_| is_kept) else { return Err(codes::FETCH_SESSION_ID_NOT_FOUND) };
    if session.epoch != asked.session_epoch {
        *kept = Some(session);
        return Err(codes::INVALID_FETCH_SESSION_EPOCH);
    }
    if !session.change(pool, asked) {
        // The client will start a new session, memory permitting.
        return Err(codes::FETCH_SESSION_ID_NOT_FOUND);
    }
    session.epoch = session.epoch.checked_add(1).unwrap_or(1);
    Ok(if session.row.is_empty() { Plan::Without } else { Plan::GoesOn(session) })
}

impl Session {
    fn begin(id: i32, pool: &Pool, asked: &FetchRequest) -> Option<Self> {
        let held = pool.try_take(TOPIC_BYTES)?;
        let mut this = Self { id, epoch: 1, row: BTreeMap::new(), turns: BTreeMap::new(), next: 0, bytes: 0, held };
        (this.change(pool, asked) && !this.row.is_empty()).then_some(this)
    }

    pub(super) fn id(&self) -> i32 {
        self.id
    }

    /// Partitions in it.
    pub(in super::super) fn len(&self) -> usize {
        self.row.len()
    }

    /// Applies the partition changes of a request. Returns false if a limit is exceeded.
    fn change(&mut self, pool: &Pool, asked: &FetchRequest) -> bool {
        for topic in asked.topics.iter() {
            let known = self.turns.get_key_value(&topic.topic).map(|(name, _)| Rc::clone(name));
            let name = known.unwrap_or_else(|| Rc::new(topic.topic.kept()));
            for asked in topic.partitions.iter() {
                if !self.put(pool, &name, asked) {
                    return false;
                }
            }
        }
        for topic in asked.forgotten.iter() {
            for partition in topic.partitions.iter() {
                self.forget(&topic.topic, partition);
            }
        }
        pool.shrink(&mut self.held, self.bytes);
        true
    }

    fn put(&mut self, pool: &Pool, topic: &Rc<TopicKey>, asked: FetchPartition) -> bool {
        let turn = self.turns.get(topic).and_then(|turns| turns.get(&asked.partition).copied());
        if let Some(part) = turn.and_then(|turn| self.row.get_mut(&turn)) {
            part.asked = asked;
            return true;
        }
        let more = PARTITION_BYTES + if self.turns.contains_key(topic) { 0 } else { TOPIC_BYTES + topic.len() };
        if self.row.len() >= PARTITIONS_MAX || !self.pay(pool, more) {
            return false;
        }
        self.turns.entry(Rc::clone(topic)).or_default().insert(asked.partition, self.next);
        self.row.insert(self.next, Part { topic: Rc::clone(topic), asked, told: None });
        self.next += 1;
        true
    }

    /// Charges `bytes` more to the pool. Returns false if they are not available.
    fn pay(&mut self, pool: &Pool, bytes: usize) -> bool {
        let wanted = self.bytes + bytes;
        let missing = wanted.saturating_sub(self.held.num_permits() * 1024);
        if missing > 0 {
            let Some(more) = pool.try_take(missing) else { return false };
            self.held.merge(more);
        }
        self.bytes = wanted;
        true
    }

    fn forget(&mut self, topic: &TopicKey, partition: i32) {
        let Some(turns) = self.turns.get_mut(topic) else { return };
        let Some(turn) = turns.remove(&partition) else { return };
        self.bytes -= PARTITION_BYTES;
        if turns.is_empty() {
            self.turns.remove(topic);
            self.bytes -= TOPIC_BYTES + topic.len();
        }
        self.row.remove(&turn);
    }

    /// Returns the partitions in read order.
    pub(super) fn row(&self) -> impl Iterator<Item = (Turn, &TopicKey, FetchPartition)> {
        self.row.iter().map(|(turn, part)| (*turn, &*part.topic, part.asked))
    }

    /// Records a partition's result and returns whether the response must include it. A partition with records moves to the end of the read order.
    pub(super) fn note(&mut self, turn: Turn, read: &FetchedPartition) -> bool {
        let Some(part) = self.row.get_mut(&turn) else { return true };
        let has_records = read.records.iter().any(|records| !records.is_empty());
        let is_odd = read.error_code != codes::NONE || read.diverging_epoch != EpochEnd::UNKNOWN;
        let sends_away = read.preferred_read_replica >= 0;
        let aborted = read.aborted_transactions.as_ref().is_some_and(|aborted| !aborted.is_empty());
        let stands = (read.high_watermark, read.last_stable_offset, read.log_start_offset);
        let is_new = part.told != Some(stands);
        // After an error, always report the next result.
        part.told = Some(stands).filter(|_| !is_odd);
        if has_records && let Some(part) = self.row.remove(&turn) {
            if let Some(turns) = self.turns.get_mut(&part.topic) {
                turns.insert(part.asked.partition, self.next);
            }
            self.row.insert(self.next, part);
            self.next += 1;
        }
        has_records || is_odd || sends_away || aborted || is_new
    }
}

#[cfg(test)]
mod tests;
