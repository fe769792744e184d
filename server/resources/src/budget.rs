//! Memory that queries keep: parsed pipelines, sorts, groups and documents that are not read yet.
//!
//! A query that sorts or groups, or that is large itself, is *admitted* before each batch: it waits
//! until it has the memory with which it can spill. It waits only for other admitted queries, never
//! for idle cursors, which may stay for minutes. These move their results to disk once half of the
//! memory is in use. Any other charge that does not fit fails.
//!
//! An admitted query with a large input is *enlarged* in the same way, so that it has room for large
//! documents and groups. It waits only for other enlarged queries, which never wait.
//!
//! A stage needs buffers for some of its documents before spilling frees any memory. So an admitted
//! query may *overdraw* its charge for the moment, which does not raise what its stages may keep.
//!
//! A user may hold a fraction of what the other users leave, so some always remains for the next
//! user. The fraction is larger for small charges, so that a user's huge sort or forgotten cursors
//! do not stop the same user's ordinary queries.

use millpond_bson::Document;
use millpond_query::{Code, Error};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};
use tokio::sync::Notify;

/// Largest charge that counts as small.
const SMALL_BYTES: usize = 1 << 20;
/// An enlarged query has the memory divided by this.
const ENLARGED_PART: usize = 10;
// What a user may hold after a charge, in sixteenths of what the other users leave.
const LARGE_SHARE: usize = 12;
const SMALL_IDLE_SHARE: usize = 13;
const SMALL_RUNNING_SHARE: usize = 14;
const OVERDRAFT_SHARE: usize = 15;

/// Memory of a document besides its bytes.
const DOCUMENT_OVERHEAD_BYTES: usize = 64;

/// Returns the memory that a document takes.
pub fn bytes_of(document: &Document) -> usize {
    document.byte_len() + DOCUMENT_OVERHEAD_BYTES
}

/// Whether a query is executing a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The query computes a batch.
    Running,
    /// Its cursor waits for the client.
    Idle,
}

/// The query memory of a core.
#[derive(Debug)]
pub struct Budget {
    capacity: usize,
    used: Cell<usize>,
    /// Bytes of each user that has any.
    users: RefCell<BTreeMap<Rc<str>, usize>>,
    /// The number of charges that are admitted.
    admitted: Cell<usize>,
    /// The number of those that are enlarged.
    enlarged: Cell<usize>,
    /// Wakes the queries that wait to be admitted.
    released: Notify,
}

impl Budget {
    /// Creates a budget of `capacity` bytes.
    pub fn new(capacity: usize) -> Rc<Self> {
        let (used, users, admitted, enlarged, released) = Default::default();
        Rc::new(Self { capacity, used, users, admitted, enlarged, released })
    }

    /// Returns an empty charge of `user`.
    pub fn charge(self: &Rc<Self>, user: &Rc<str>) -> Charge {
        Charge {
            budget: Rc::clone(self),
            user: Rc::clone(user),
            bytes: 0,
            floor: None,
            is_enlarged: false,
            overdraft: 0,
        }
    }

    /// Returns the bytes that all users hold.
    pub fn used(&self) -> usize {
        self.used.get()
    }

    /// Whether `bytes` are so large a part of the memory that they may never be free.
    pub fn is_large_part(&self, bytes: usize) -> bool {
        bytes > self.capacity / 2
    }
}

/// The memory of one query; released on drop.
#[derive(Debug)]
pub struct Charge {
    budget: Rc<Budget>,
    user: Rc<str>,
    bytes: usize,
    /// For an admitted query: the size below which the charge does not shrink.
    floor: Option<usize>,
    is_enlarged: bool,
    /// The part of `bytes` that exceeded the allowance.
    overdraft: usize,
}

impl Charge {
    /// The size that this charge could have at the moment.
    pub fn limit(&self, activity: Activity) -> usize {
        let small = if activity == Activity::Idle { SMALL_IDLE_SHARE } else { SMALL_RUNNING_SHARE };
        // Admitted queries spill, so they leave the reserve to the others.
        let reserve = if self.is_admitted() { 0 } else { self.within(small).min(SMALL_BYTES) };
        let limit = self.within(LARGE_SHARE).max(reserve);
        // What was granted stays granted, except the reserve for running queries.
        let is_kept = activity == Activity::Running || self.bytes > SMALL_BYTES;
        if is_kept { limit.max(self.bytes) } else { limit }
    }

    /// The size that a running query may keep: its limit, without an overdraft.
    pub fn allowance(&self) -> usize {
        match self.overdraft {
            0 => self.limit(Activity::Running),
            overdraft => self.within(LARGE_SHARE).max(self.bytes - overdraft),
        }
    }

    /// Changes the size of a running query. One that is admitted may exceed its allowance a little.
    pub fn overdraw(&mut self, bytes: usize) -> Result<(), Error> {
        let overdraft = bytes.saturating_sub(self.allowance());
        let fits = bytes <= self.within(OVERDRAFT_SHARE).max(self.bytes);
        if overdraft == 0 || !self.is_admitted() || !fits {
            return self.resize(bytes, Activity::Running);
        }
        self.set(bytes);
        self.overdraft = overdraft;
        Ok(())
    }

    /// The size at which the user holds `share` sixteenths of what the others leave.
    fn within(&self, share: usize) -> usize {
        let own = self.budget.users.borrow().get(&self.user).copied().unwrap_or(0);
        let left = self.budget.capacity - (self.budget.used() - own);
        (left / 16 * share).saturating_sub(own - self.bytes)
    }

    /// Whether an idle cursor should give up the memory that it can.
    pub fn is_scarce(&self) -> bool {
        self.budget.used() > self.budget.capacity / 2
    }

    /// Whether the query has the memory with which it can spill.
    pub fn is_admitted(&self) -> bool {
        self.floor.is_some()
    }

    /// Admits a query that needs `bytes`, unless it would have to wait. If no wait can help, the
    /// query gets what there is. The charge keeps that size until it is idle.
    pub fn try_admit(&mut self, bytes: usize) -> bool {
        if self.is_admitted() {
            return true;
        }
        if bytes > self.within(LARGE_SHARE).max(self.bytes) && self.budget.admitted.get() > 0 {
            return false;
        }
        let floor = bytes.min(self.limit(Activity::Running));
        self.floor = Some(floor);
        self.budget.admitted.update(|count| count + 1);
        self.set(self.bytes.max(floor));
        true
    }

    /// Waits until the query is admitted. The caller must hold no memory of a pool.
    pub async fn admit(&mut self, bytes: usize) {
        while !self.try_admit(bytes) {
            self.budget.released.notified().await;
        }
    }

    /// Enlarges a query that is admitted, unless it would have to wait.
    pub fn try_enlarge(&mut self) -> bool {
        let Some(floor) = self.floor.filter(|_| !self.is_enlarged) else { return true };
        let (wanted, limit) = (self.budget.capacity / ENLARGED_PART, self.limit(Activity::Running));
        if wanted > limit && self.budget.enlarged.get() > 0 {
            return false;
        }
        (self.floor, self.is_enlarged) = (Some(floor.max(wanted.min(limit))), true);
        self.budget.enlarged.update(|count| count + 1);
        self.set(self.bytes.max(wanted.min(limit)));
        true
    }

    /// Waits until the query is enlarged. The caller must hold no memory of a pool.
    pub async fn enlarge(&mut self) {
        while !self.try_enlarge() {
            self.budget.released.notified().await;
        }
    }

    fn leave(&mut self) {
        if std::mem::take(&mut self.is_enlarged) {
            self.budget.enlarged.update(|count| count - 1);
        }
        if self.floor.take().is_some() {
            self.budget.admitted.update(|count| count - 1);
            self.budget.released.notify_waiters();
        }
    }

    /// The memory that this is a part of.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Changes the size. Fails without effect above [`Charge::limit`].
    pub fn resize(&mut self, bytes: usize, activity: Activity) -> Result<(), Error> {
        if activity == Activity::Idle {
            self.leave();
        }
        let bytes = bytes.max(self.floor.unwrap_or(0));
        if bytes > 0 && bytes > self.limit(activity) {
            let message = format!(
                "the query needs {bytes} bytes of memory, and {} are available to this user: close \
                 unused cursors, sort or group fewer documents, or give the server more --memory",
                self.limit(activity)
            );
            return Err(Error::new(Code::EXCEEDED_MEMORY_LIMIT, message));
        }
        self.set(bytes);
        Ok(())
    }

    fn set(&mut self, bytes: usize) {
        self.overdraft = 0;
        if bytes == self.bytes {
            return;
        }
        let mut users = self.budget.users.borrow_mut();
        match users.get(&self.user).unwrap_or(&0) - self.bytes + bytes {
            0 => users.remove(&self.user),
            total => users.insert(Rc::clone(&self.user), total),
        };
        self.budget.used.set(self.budget.used() - self.bytes + bytes);
        if bytes < self.bytes {
            self.budget.released.notify_waiters();
        }
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.leave();
        self.set(0);
    }
}
