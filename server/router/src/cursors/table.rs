//! The open cursors of a core. Their memory charges bound their number.

use super::cursor::Cursor;
use millpond_query::{Code, Error};
use millpond_runtime::{CoreId, Nanos, NodeId};
use std::{cell::RefCell, collections::BTreeMap};

const NODE_BITS: u32 = 12;
const CORE_BITS: u32 = 10;
const RANDOM_BITS: u32 = 63 - NODE_BITS - CORE_BITS;

// MongoDB's codes for a getMore in the wrong session.
const UNEXPECTED_SESSION: Code = Code(50736);
const MISSING_SESSION: Code = Code(50737);
const OTHER_SESSION: Code = Code(50738);

/// A positive number: the low 12 bits of a node's id, 10 bits for the core, and 41 random bits.
/// It is no secret: only its owner can use a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CursorId(pub(crate) i64);

impl CursorId {
    pub(crate) fn new(node: NodeId, core: CoreId, random: u64) -> Self {
        let place = low_bits(node.0, NODE_BITS) << CORE_BITS | low_bits(core.0.into(), CORE_BITS);
        Self((place << RANDOM_BITS | low_bits(random, RANDOM_BITS).max(1)) as i64)
    }

    pub(crate) fn is_of(self, node: NodeId) -> bool {
        self.0 as u64 >> (CORE_BITS + RANDOM_BITS) == low_bits(node.0, NODE_BITS)
    }

    pub(crate) fn core(self) -> CoreId {
        CoreId(low_bits(self.0 as u64 >> RANDOM_BITS, CORE_BITS) as u16)
    }
}

fn low_bits(number: u64, bits: u32) -> u64 {
    number & ((1 << bits) - 1)
}

/// What a request must present to continue a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) user: String,
    pub(crate) session: Option<[u8; 16]>,
    pub(crate) namespace: String,
}

impl Owner {
    fn check_user(&self, user: &str) -> Result<(), Error> {
        if self.user == user {
            return Ok(());
        }
        Err(Error::new(Code::UNAUTHORIZED, "the cursor belongs to another user"))
    }

    fn check(&self, presented: &Self) -> Result<(), Error> {
        self.check_user(&presented.user)?;
        if self.namespace != presented.namespace {
            let message = format!("the cursor belongs to the namespace {}", self.namespace);
            return Err(Error::new(Code::UNAUTHORIZED, message));
        }
        let (code, opened) = match (self.session, presented.session) {
            (own, other) if own == other => return Ok(()),
            (None, _) => (UNEXPECTED_SESSION, "without a session"),
            (_, None) => (MISSING_SESSION, "in a session"),
            _ => (OTHER_SESSION, "in another session"),
        };
        Err(Error::new(code, format!("the cursor was opened {opened}")))
    }
}

struct Entry {
    owner: Owner,
    /// `None` while the cursor computes a batch.
    cursor: Option<Box<Cursor>>,
    last_used: Nanos,
    idle_ns_max: Nanos,
}

/// The open cursors of a core.
#[derive(Default)]
pub(crate) struct CursorTable {
    entries: RefCell<BTreeMap<CursorId, Entry>>,
}

impl CursorTable {
    pub(crate) fn count(&self) -> usize {
        self.entries.borrow().len()
    }

    pub(crate) fn contains(&self, id: CursorId) -> bool {
        self.entries.borrow().contains_key(&id)
    }

    /// Returns the cursors that are not computing a batch, with the time of their last use.
    pub(crate) fn idle(&self, count_max: usize) -> Vec<(CursorId, Owner, Nanos)> {
        let entries = self.entries.borrow();
        let idle = entries.iter().filter(|(_, entry)| entry.cursor.is_some()).take(count_max);
        idle.map(|(id, entry)| (*id, entry.owner.clone(), entry.last_used)).collect()
    }

    /// Adds a cursor under an unused id.
    pub(crate) fn insert(
        &self,
        id: CursorId,
        owner: Owner,
        cursor: Box<Cursor>,
        now: Nanos,
        idle_ns_max: Nanos,
    ) {
        let entry = Entry { owner, cursor: Some(cursor), last_used: now, idle_ns_max };
        self.entries.borrow_mut().insert(id, entry);
    }

    /// Takes a cursor out for one batch. A refusal leaves the cursor as it is.
    pub(crate) fn check_out(
        &self,
        id: CursorId,
        presented: &Owner,
    ) -> Result<(Box<Cursor>, InUse<'_>), Error> {
        let mut entries = self.entries.borrow_mut();
        let entry = entries.get_mut(&id).ok_or_else(|| not_found(id))?;
        entry.owner.check(presented)?;
        let in_use = || Error::new(Code::CURSOR_IN_USE, format!("cursor id {} is in use", id.0));
        Ok((entry.cursor.take().ok_or_else(in_use)?, InUse { table: self, id }))
    }

    /// Closes a cursor of `user`. Returns whether it existed.
    pub(crate) fn kill(&self, id: CursorId, user: &str) -> Result<bool, Error> {
        let mut entries = self.entries.borrow_mut();
        entries.get(&id).map_or(Ok(()), |entry| entry.owner.check_user(user))?;
        Ok(entries.remove(&id).is_some())
    }

    pub(crate) fn kill_where(&self, is_killed: impl Fn(&Owner) -> bool) {
        self.entries.borrow_mut().retain(|_, entry| !is_killed(&entry.owner));
    }

    /// Closes the cursors that have been idle for too long.
    pub(crate) fn expire(&self, now: Nanos) {
        self.entries
            .borrow_mut()
            .retain(|_, entry| entry.cursor.is_none() || now < entry.last_used + entry.idle_ns_max);
    }
}

/// The entry of a cursor that is checked out. Dropping it closes the cursor.
pub(crate) struct InUse<'a> {
    table: &'a CursorTable,
    id: CursorId,
}

impl InUse<'_> {
    /// Keeps the cursor for another batch, unless it was killed meanwhile.
    pub(crate) fn check_in(self, cursor: Box<Cursor>, now: Nanos) {
        if let Some(entry) = self.table.entries.borrow_mut().get_mut(&self.id) {
            (entry.cursor, entry.last_used) = (Some(cursor), now);
        }
    }
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        let mut entries = self.table.entries.borrow_mut();
        if entries.get(&self.id).is_some_and(|entry| entry.cursor.is_none()) {
            entries.remove(&self.id);
        }
    }
}

pub(crate) fn not_found(id: CursorId) -> Error {
    Error::new(Code::CURSOR_NOT_FOUND, format!("cursor id {} not found", id.0))
}
