//! The transactions on documents whose commands this node receives. No I/O.
//!
//! A client sends all commands of a transaction to one node, its *router*, but over any connection.
//! So all cores share this state. It is only in memory: when it is lost, the shards abort the
//! transaction if it was open, and complete it otherwise.

use millpond_metadata::catalog::Namespace;
use millpond_query::{Code, Error};
use millpond_runtime::{GroupId, NodeId};
use millpond_shard::{
    CommitTime, SessionId, TransactionId,
    transaction::{
        Event, GroupOffset, Joined, Membership, View, no_such_transaction, write_conflict,
    },
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

/// How long a transaction may stay open, as MongoDB's `transactionLifetimeLimitSeconds`.
pub(crate) const LIFETIME_MS: i64 = 60_000;
/// How long it may be idle once its connection has closed. A driver can continue on another one.
const ABANDONED_MS: i64 = 5_000;
/// Parts of the table with a lock each, and the sessions in one of them.
const STRIPES: usize = 64;
const STRIPE_SESSIONS_MAX: usize = 512;
/// Size of the events of one transaction, and of all open transactions of a node.
const EVENT_BYTES_MAX: usize = 8 << 20;
const NODE_EVENT_BYTES_MAX: usize = 32 << 20;
/// Memory of an event besides its size in a batch.
const EVENT_OVERHEAD_BYTES: usize = 96;
/// What an offset counts for besides the name of its group. Each costs a request at the commit.
const OFFSET_OVERHEAD_BYTES: usize = 4096;

/// A value that lives as long as a connection, so that transactions notice its end on any core.
#[derive(Debug, Default)]
pub struct Presence(Arc<()>);

/// How far a transaction has come.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Phase {
    Open,
    /// A task is preparing it.
    Committing,
    Committed(CommitTime),
    Aborted(Error),
    /// A participant did not respond, so only the shards know the outcome.
    InDoubt,
}

/// The events of a transaction for one partition, and their size in a batch.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) records: Vec<Event>,
    bytes: usize,
}

/// What an open transaction has done, which its commit or its abort takes over.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) view: View,
    /// The topic ids of the collections that it has used.
    collections: BTreeMap<Namespace, u64>,
    /// The number of its requests that were writes.
    writes: u32,
    /// The shards at which it holds locks, in the order in which they joined.
    pub(crate) participants: Vec<GroupId>,
    /// The shards that were sent a write, and have not responded.
    pub(crate) unconfirmed: Vec<GroupId>,
    /// Whether its commit returns only once all its changes are in the logs.
    pub(crate) awaits_changes: bool,
    /// Whether it copies the changes of another region, or reverts some of this one.
    pub(crate) is_replay: bool,
    /// The shard that takes its events if it has no participant.
    pub(crate) carrier: Option<GroupId>,
    /// Its events, by topic id and partition.
    pub(crate) events: BTreeMap<(u64, u32), Outbox>,
    /// The offsets of consumer groups that it commits.
    pub(crate) offsets: Vec<GroupOffset>,
    /// The memory of both.
    pub(crate) memory: EventMemory,
}

/// A part of the node's memory for events; released on drop.
#[derive(Debug, Default)]
pub(crate) struct EventMemory {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl EventMemory {
    fn grow(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        let of_node = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.bytes > EVENT_BYTES_MAX {
            let message = "the events of a transaction can have at most 8 MiB";
            return Err(Error::new(Code::TRANSACTION_TOO_LARGE, message));
        } else if of_node > NODE_EVENT_BYTES_MAX {
            return Err(no_such_transaction(
                "the server has no memory for its events at the moment",
            ));
        }
        Ok(())
    }
}

impl Drop for EventMemory {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct State {
    phase: Phase,
    /// Whether a command is executing.
    is_busy: bool,
    /// The connection of its last command, and the end of that command.
    last_use: Option<(Weak<()>, CommitTime)>,
    effects: Effects,
    /// The first participant or else the carrier, which outlives the effects.
    witness: Option<GroupId>,
}

impl State {
    /// Returns the effects. Fails unless the transaction is open.
    fn open(&mut self) -> Result<&mut Effects, Error> {
        match &self.phase {
            Phase::Open => Ok(&mut self.effects),
            Phase::Aborted(why) if why.code == Code::NO_SUCH_TRANSACTION => Err(why.clone()),
            Phase::Aborted(why) => Err(no_such_transaction(&why.message)),
            Phase::Committed(_) => {
                Err(Error::new(Code::TRANSACTION_COMMITTED, "the transaction has been committed"))
            }
            Phase::Committing | Phase::InDoubt => Err(Error::new(
                Code::PREPARED_TRANSACTION_IN_PROGRESS,
                "the commit of the transaction has begun",
            )),
        }
    }
}

/// A transaction at its router.
#[derive(Debug)]
pub struct Transaction {
    pub(crate) id: TransactionId,
    pub(crate) began: CommitTime,
    /// The tenure of the region's journal at its start.
    pub(crate) tenure: u32,
    /// The time of its snapshot at the start, which outlives its effects.
    first_snapshot: CommitTime,
    state: Mutex<State>,
}

impl Transaction {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn phase(&self) -> Phase {
        self.state().phase.clone()
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.state().phase = phase;
    }

    /// Returns the shards that it has written to and the ids of its events' topics, while it is open.
    pub fn recipients(&self) -> (Vec<GroupId>, Vec<u64>) {
        let Effects { participants, events, .. } = &self.state().effects;
        (participants.clone(), events.keys().map(|(topic_id, _)| *topic_id).collect())
    }

    /// Whether `is_sealed` accepts a shard at which it holds locks. Its changes there are then lost.
    pub(crate) fn has_lost_a_shard(&self, is_sealed: impl Fn(GroupId) -> bool) -> bool {
        self.state().effects.participants.iter().copied().any(is_sealed)
    }

    /// Whether it is older than a transaction may stay open.
    pub fn has_expired(&self, now: CommitTime) -> bool {
        now.ms() - self.began.ms() > LIFETIME_MS
    }

    /// Returns a shard that knows its outcome; `None` if it has written nothing.
    pub(crate) fn witness(&self) -> Option<GroupId> {
        self.state().witness
    }

    /// Returns the time of its snapshot, which may still advance.
    pub(crate) fn snapshot_time(&self) -> CommitTime {
        self.state().effects.view.time.max(self.first_snapshot)
    }

    /// Fixes its snapshot, before a read that takes no locks. Returns the time.
    pub fn pin(&self) -> CommitTime {
        let view = &mut self.state().effects.view;
        view.is_pinned = true;
        view.time
    }

    /// Notes the start of a command, unless another is executing. Returns whether it did. Fails unless
    /// the transaction is open.
    pub(crate) fn begin_command(&self) -> Result<bool, Error> {
        let mut state = self.state();
        state.open()?;
        Ok(!std::mem::replace(&mut state.is_busy, true))
    }

    /// Notes the connection of the command that ends at `now`.
    pub(crate) fn note_use(&self, connection: &Presence, now: CommitTime) {
        self.state().last_use = Some((Arc::downgrade(&connection.0), now));
    }

    /// Whether its client has probably died: it is idle, and its last connection has closed.
    pub(crate) fn is_abandoned(&self, now: CommitTime) -> bool {
        let state = self.state();
        let is_gone = |(connection, used): &(Weak<()>, CommitTime)| {
            connection.strong_count() == 0 && now.ms() - used.ms() > ABANDONED_MS
        };
        !state.is_busy && state.last_use.as_ref().is_some_and(is_gone)
    }

    pub(crate) fn end_command(&self) {
        self.state().is_busy = false;
    }

    /// Returns what a shard needs to know of it. The shard of a write is unconfirmed from now on.
    pub(crate) fn membership(
        &self,
        router: NodeId,
        shard: GroupId,
        is_write: bool,
    ) -> Result<Membership, Error> {
        let mut state = self.state();
        let effects = state.open()?;
        let has_joined = effects.participants.contains(&shard);
        if is_write && !has_joined && !effects.unconfirmed.contains(&shard) {
            effects.unconfirmed.push(shard);
        }
        effects.writes = effects.writes.saturating_add(is_write.into());
        Ok(Membership {
            id: self.id,
            began: self.began,
            router,
            view: effects.view,
            holds_locks: !effects.participants.is_empty(),
            has_joined,
            write_number: effects.writes,
        })
    }

    /// Takes in the response to a write. After an error the transaction must be aborted.
    pub(crate) fn note_write(&self, shard: GroupId, joined: Joined) -> Result<(), Error> {
        let mut state = self.state();
        let effects = state.open()?;
        effects.unconfirmed.retain(|other| *other != shard);
        if joined.holds_locks && !effects.participants.contains(&shard) {
            effects.participants.push(shard);
        }
        effects.view = effects.view.merge(joined.view)?;
        state.witness = effects.participants.first().copied().or(effects.carrier);
        Ok(())
    }

    /// Sets [`Effects::awaits_changes`].
    pub(crate) fn await_changes(&self) {
        self.state().effects.awaits_changes = true;
    }

    /// Marks it as a copy of another region's changes, which no other region waits for.
    pub fn set_replay(&self) {
        self.state().effects.is_replay = true;
    }

    /// Whether it has a carrier, or a participant that `accepts` returns true for.
    pub(crate) fn has_shard(&self, accepts: impl Fn(GroupId) -> bool) -> bool {
        let effects = &self.state().effects;
        effects.carrier.is_some() || effects.participants.iter().copied().any(accepts)
    }

    /// Notes the shard that has joined to take its events.
    pub(crate) fn note_carrier(&self, shard: GroupId) -> Result<(), Error> {
        let mut state = self.state();
        state.open()?.carrier = Some(shard);
        state.witness.get_or_insert(shard);
        Ok(())
    }

    /// Adds an event for a partition that accepts batches of `batch_bytes_max`.
    pub(crate) fn add_event(
        &self,
        partition: (u64, u32),
        event: Event,
        batch_bytes_max: usize,
    ) -> Result<(), Error> {
        let (mut state, bytes) = (self.state(), event.bytes_max());
        let effects = state.open()?;
        effects.memory.grow(bytes + EVENT_OVERHEAD_BYTES)?;
        let outbox = effects.events.entry(partition).or_default();
        outbox.bytes += bytes;
        if millpond_batch::HEADER_BYTES + outbox.bytes > batch_bytes_max {
            let message = format!(
                "the events of a transaction for one partition exceed the topic's \
                 max.message.bytes of {batch_bytes_max}"
            );
            return Err(Error::new(Code::TRANSACTION_TOO_LARGE, message));
        }
        outbox.records.push(event);
        Ok(())
    }

    /// Adds an offset. Of several for one group and partition, the highest takes effect.
    pub(crate) fn add_offset(&self, offset: GroupOffset) -> Result<(), Error> {
        let mut state = self.state();
        let effects = state.open()?;
        effects.memory.grow(offset.group.len() + OFFSET_OVERHEAD_BYTES)?;
        effects.offsets.push(offset);
        Ok(())
    }

    /// Notes the topic id to which a name has led. Fails if it has led to another one before.
    pub(crate) fn note_collection(&self, name: &Namespace, id: Option<u64>) -> Result<(), Error> {
        let collections = &mut self.state().effects.collections;
        match (collections.get(name), id) {
            (Some(known), _) if Some(*known) != id => {
                return Err(write_conflict(&format!("{name} was dropped or renamed")));
            }
            (None, Some(id)) => _ = collections.insert(name.clone(), id),
            _ => {}
        }
        Ok(())
    }

    /// Begins the commit, if `check` accepts the effects. Returns these; `None` if the transaction is
    /// not open.
    pub(crate) fn begin_commit(
        &self,
        check: impl FnOnce(&Effects) -> Result<(), Error>,
    ) -> Result<Option<Effects>, Error> {
        let mut state = self.state();
        check(&state.effects)?;
        if state.is_busy && state.phase == Phase::Open {
            return Err(no_such_transaction("its commit arrived during another of its commands"));
        }
        Ok(Self::leave_open(&mut state, Phase::Committing))
    }

    /// Aborts the transaction, and returns its effects; `None` if it is not open.
    pub(crate) fn abort(&self, why: Error) -> Option<Effects> {
        Self::leave_open(&mut self.state(), Phase::Aborted(why))
    }

    fn leave_open(state: &mut State, next: Phase) -> Option<Effects> {
        state.open().ok()?;
        state.phase = next;
        Some(std::mem::take(&mut state.effects))
    }
}

type Stripe = BTreeMap<SessionId, Arc<Transaction>>;

/// The newest transaction of each session.
#[derive(Debug)]
pub struct TransactionTable {
    stripes: [Mutex<Stripe>; STRIPES],
    event_bytes: Arc<AtomicUsize>,
}

impl Default for TransactionTable {
    fn default() -> Self {
        Self::new()
    }
}

impl TransactionTable {
    /// Creates an empty table.
    pub fn new() -> Self {
        Self { stripes: std::array::from_fn(|_| Mutex::default()), event_bytes: Arc::default() }
    }

    fn stripe(&self, session: &SessionId) -> MutexGuard<'_, Stripe> {
        let hash = session.uuid.iter().fold(0_u8, |hash, byte| hash.wrapping_mul(31) ^ byte);
        self.stripes[usize::from(hash) % STRIPES].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest transaction of a session.
    pub(crate) fn newest(&self, session: &SessionId) -> Option<Arc<Transaction>> {
        self.stripe(session).get(session).cloned()
    }

    /// Returns a transaction, if it is known. Fails if its session has a newer one.
    pub(crate) fn find(&self, id: TransactionId) -> Result<Option<Arc<Transaction>>, Error> {
        match self.newest(&id.session) {
            Some(newest) if newest.id > id => Err(too_old(id, &newest)),
            found => Ok(found.filter(|found| found.id == id)),
        }
    }

    /// Returns all transactions that are known.
    pub fn all(&self) -> Vec<Arc<Transaction>> {
        let locked =
            self.stripes.iter().map(|it| it.lock().unwrap_or_else(PoisonError::into_inner));
        locked.flat_map(|stripe| Vec::from_iter(stripe.values().cloned())).collect()
    }

    /// Adds a transaction that begins at `now`. The caller has aborted its session's earlier one.
    ///
    /// Transactions that have ended or expired make room. With their recovery tokens, the shards
    /// still report their outcomes.
    pub fn start(
        &self,
        id: TransactionId,
        now: CommitTime,
        view: View,
        tenure: u32,
    ) -> Result<Arc<Transaction>, Error> {
        let mut stripe = self.stripe(&id.session);
        let is_later = |old: &&Arc<Transaction>| old.id >= id;
        if let Some(newest) = stripe.get(&id.session).filter(is_later) {
            return Err(too_old(id, newest));
        }
        if stripe.len() >= STRIPE_SESSIONS_MAX {
            stripe.retain(|_, it| {
                !it.has_expired(now) && matches!(it.phase(), Phase::Open | Phase::Committing)
            });
        }
        if stripe.len() >= STRIPE_SESSIONS_MAX {
            let message = "the server has too many open transactions";
            return Err(Error::new(Code::TOO_MANY_LOGICAL_SESSIONS, message));
        }
        let memory = EventMemory { used: Arc::clone(&self.event_bytes), bytes: 0 };
        let effects = Effects { view, memory, ..Effects::default() };
        let state = Mutex::new(State {
            phase: Phase::Open,
            is_busy: false,
            last_use: None,
            effects,
            witness: None,
        });
        let new =
            Arc::new(Transaction { id, began: now, tenure, first_snapshot: view.time, state });
        stripe.insert(id.session, Arc::clone(&new));
        Ok(new)
    }
}

fn too_old(id: TransactionId, newest: &Transaction) -> Error {
    let (requested, newest) = (id.number, newest.id.number);
    let message = format!("txnNumber {requested} is not later than the session's {newest}");
    Error::new(Code::TRANSACTION_TOO_OLD, message)
}
