//! Memory that queries keep: parsed pipelines, sorts, groups and documents that are not read yet.
//!
//! A query never waits for this memory, because an idle cursor may hold it for minutes. It fails.
//! A user may hold a fraction of what the other users leave, so some always remains for the next
//! user. The fraction is larger for small charges, so that a user's huge sort or forgotten cursors
//! do not stop the same user's ordinary queries.

use millpond_query::{Code, Error};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

/// Largest charge that counts as small.
const SMALL_BYTES: usize = 1 << 20;
// What a user may hold after a charge, in sixteenths of what the other users leave.
const LARGE_SHARE: usize = 12;
const SMALL_IDLE_SHARE: usize = 13;
const SMALL_RUNNING_SHARE: usize = 14;

/// Whether a query is executing a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Running,
    Idle,
}

/// The query memory of a core.
#[derive(Debug)]
pub(crate) struct Budget {
    capacity: usize,
    used: Cell<usize>,
    /// Bytes of each user that has any.
    users: RefCell<BTreeMap<Rc<str>, usize>>,
}

impl Budget {
    pub(crate) fn new(capacity: usize) -> Rc<Self> {
        Rc::new(Self { capacity, used: Cell::new(0), users: RefCell::default() })
    }

    /// Returns an empty charge of `user`.
    pub(crate) fn charge(self: &Rc<Self>, user: &Rc<str>) -> Charge {
        Charge { budget: Rc::clone(self), user: Rc::clone(user), bytes: 0 }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.get()
    }
}

/// The memory of one query; released on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Rc<Budget>,
    user: Rc<str>,
    bytes: usize,
}

impl Charge {
    /// The size that this charge could have at the moment.
    pub(crate) fn limit(&self, activity: Activity) -> usize {
        let own = self.budget.users.borrow().get(&self.user).copied().unwrap_or(0);
        let left = self.budget.capacity - (self.budget.used() - own);
        let within = |share: usize| (left / 16 * share).saturating_sub(own - self.bytes);
        let small = if activity == Activity::Idle { SMALL_IDLE_SHARE } else { SMALL_RUNNING_SHARE };
        let limit = within(LARGE_SHARE).max(within(small).min(SMALL_BYTES));
        // What was granted stays granted, except the reserve for running queries.
        let is_kept = activity == Activity::Running || self.bytes > SMALL_BYTES;
        if is_kept { limit.max(self.bytes) } else { limit }
    }

    /// Changes the size. Fails without effect above [`Charge::limit`].
    pub(crate) fn resize(&mut self, bytes: usize, activity: Activity) -> Result<(), Error> {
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
        if bytes == self.bytes {
            return;
        }
        let mut users = self.budget.users.borrow_mut();
        match users.get(&self.user).unwrap_or(&0) - self.bytes + bytes {
            0 => users.remove(&self.user),
            total => users.insert(Rc::clone(&self.user), total),
        };
        self.budget.used.set(self.budget.used() - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
