//! Fetch sessions (KIP-227): the server caches a client's partitions, so that requests and
//! responses carry only changes.
//!
//! A connection has at most one session, which ends with it. Sessions are charged to the core's
//! session pool. If that is exhausted, the client gets session id 0 and sends full requests.
//! Partitions that returned records move to the end of the read order, as a sessionless client
//! would order them.

use millpond_kafka::{
    TopicKey,
    fetch::{EpochEnd, FetchPartition, FetchRequest, FetchedPartition},
};
use millpond_resources::{MemoryPermit, Pool};
use std::{collections::BTreeMap, rc::Rc};

/// Kafka error codes.
const NO_ERROR: i16 = 0;
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_FETCH_SESSION_EPOCH: i16 = 71;

/// The epoch of a request that begins a session, and of one that has none, or ends it.
const INITIAL: i32 = 0;
const FINAL: i32 = -1;
/// Maximum partitions per session.
const PARTITIONS_MAX: usize = 50_000;
/// Memory per partition, and per topic excluding its name, in bytes.
const PARTITION_BYTES: usize = 256;
const TOPIC_BYTES: usize = 256;

/// Position in a session's read order.
pub(crate) type Seq = u64;

/// One partition of a session.
#[derive(Debug)]
struct Part {
    topic: Rc<TopicKey>,
    req: FetchPartition,
    /// The last reported high watermark, last stable offset and log start offset; `None` forces the
    /// next report.
    reported: Option<(i64, i64, i64)>,
}

/// The cached partitions and epoch of one fetch session.
#[derive(Debug)]
pub(crate) struct Session {
    id: i32,
    /// Expected epoch of the next request.
    epoch: i32,
    /// Partitions in read order.
    order: BTreeMap<Seq, Part>,
    seqs: BTreeMap<Rc<TopicKey>, BTreeMap<i32, Seq>>,
    next: Seq,
    bytes: usize,
    permit: MemoryPermit,
}

/// The session handling of one request.
pub(crate) enum Plan {
    /// A full fetch without a session.
    Sessionless,
    /// A full fetch that creates a session.
    New(Session),
    /// An incremental fetch.
    Incremental(Session),
}

/// Applies a request to the connection's session. `id` is used for a new session.
///
/// A session that the request uses moves into the returned plan. On error, returns the Kafka code;
/// the session stays in `kept` unless it outgrew its limits.
pub(crate) fn plan(
    kept: &mut Option<Session>,
    pool: &Pool,
    id: i32,
    req: &FetchRequest,
) -> Result<Plan, i16> {
    if req.session_epoch == INITIAL {
        *kept = None;
        return Ok(Session::begin(id, pool, req).map_or(Plan::Sessionless, Plan::New));
    }
    let is_kept = kept.as_ref().is_some_and(|session| session.id == req.session_id);
    if req.session_epoch == FINAL {
        if is_kept {
            *kept = None;
        }
        return Ok(Plan::Sessionless);
    }
    let Some(mut session) = kept.take_if(|_| is_kept) else {
        return Err(FETCH_SESSION_ID_NOT_FOUND);
    };
    if session.epoch != req.session_epoch {
        *kept = Some(session);
        return Err(INVALID_FETCH_SESSION_EPOCH);
    }
    if !session.change(pool, req) {
        // The client will start a new session, memory permitting.
        return Err(FETCH_SESSION_ID_NOT_FOUND);
    }
    session.epoch = session.epoch.checked_add(1).unwrap_or(1);
    Ok(if session.order.is_empty() { Plan::Sessionless } else { Plan::Incremental(session) })
}

impl Session {
    fn begin(id: i32, pool: &Pool, req: &FetchRequest) -> Option<Self> {
        let permit = pool.try_take(TOPIC_BYTES)?;
        let mut this = Self {
            id,
            epoch: 1,
            order: BTreeMap::new(),
            seqs: BTreeMap::new(),
            next: 0,
            bytes: 0,
            permit,
        };
        (this.change(pool, req) && !this.order.is_empty()).then_some(this)
    }

    pub(crate) fn id(&self) -> i32 {
        self.id
    }

    /// Partitions in it.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Applies the partition changes of a request. Returns false if a limit is exceeded.
    fn change(&mut self, pool: &Pool, req: &FetchRequest) -> bool {
        for topic in req.topics.iter() {
            let known = self.seqs.get_key_value(&topic.topic).map(|(name, _)| Rc::clone(name));
            let name = known.unwrap_or_else(|| Rc::new(topic.topic.detached()));
            for req in topic.partitions.iter() {
                if !self.put(pool, &name, req) {
                    return false;
                }
            }
        }
        for topic in req.forgotten.iter() {
            for partition in topic.partitions.iter() {
                self.forget(&topic.topic, partition);
            }
        }
        pool.shrink(&mut self.permit, self.bytes);
        true
    }

    fn put(&mut self, pool: &Pool, topic: &Rc<TopicKey>, req: FetchPartition) -> bool {
        let seq = self.seqs.get(topic).and_then(|seqs| seqs.get(&req.partition).copied());
        if let Some(part) = seq.and_then(|seq| self.order.get_mut(&seq)) {
            part.req = req;
            return true;
        }
        let more = PARTITION_BYTES
            + if self.seqs.contains_key(topic) { 0 } else { TOPIC_BYTES + topic.len() };
        if self.order.len() >= PARTITIONS_MAX || !self.charge(pool, more) {
            return false;
        }
        self.seqs.entry(Rc::clone(topic)).or_default().insert(req.partition, self.next);
        self.order.insert(self.next, Part { topic: Rc::clone(topic), req, reported: None });
        self.next += 1;
        true
    }

    /// Charges `bytes` more to the pool. Returns false if they are not available.
    fn charge(&mut self, pool: &Pool, bytes: usize) -> bool {
        let wanted = self.bytes + bytes;
        let missing = wanted.saturating_sub(self.permit.num_permits() * 1024);
        if missing > 0 {
            let Some(more) = pool.try_take(missing) else { return false };
            self.permit.merge(more);
        }
        self.bytes = wanted;
        true
    }

    fn forget(&mut self, topic: &TopicKey, partition: i32) {
        let Some(seqs) = self.seqs.get_mut(topic) else { return };
        let Some(seq) = seqs.remove(&partition) else { return };
        self.bytes -= PARTITION_BYTES;
        if seqs.is_empty() {
            self.seqs.remove(topic);
            self.bytes -= TOPIC_BYTES + topic.len();
        }
        self.order.remove(&seq);
    }

    /// Returns the partitions in read order.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (Seq, &TopicKey, FetchPartition)> {
        self.order.iter().map(|(seq, part)| (*seq, &*part.topic, part.req))
    }

    /// Records a partition's result and returns whether the response must include it. A partition
    /// with records moves to the end of the read order.
    pub(crate) fn record_result(&mut self, seq: Seq, read: &FetchedPartition) -> bool {
        let Some(part) = self.order.get_mut(&seq) else { return true };
        let has_records = read.records.iter().any(|records| !records.is_empty());
        let has_error = read.error_code != NO_ERROR || read.diverging_epoch != EpochEnd::UNKNOWN;
        let redirects = read.preferred_read_replica >= 0;
        let aborted = read.aborted_transactions.as_ref().is_some_and(|aborted| !aborted.is_empty());
        let offsets = (read.high_watermark, read.last_stable_offset, read.log_start_offset);
        let is_new = part.reported != Some(offsets);
        // After an error, always report the next result.
        part.reported = Some(offsets).filter(|_| !has_error);
        if has_records && let Some(part) = self.order.remove(&seq) {
            if let Some(seqs) = self.seqs.get_mut(&part.topic) {
                seqs.insert(part.req.partition, self.next);
            }
            self.order.insert(self.next, part);
            self.next += 1;
        }
        has_records || has_error || redirects || aborted || is_new
    }
}

#[cfg(test)]
mod tests;
