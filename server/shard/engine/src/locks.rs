//! The locks of a leader. A write releases them when its changes are staged, and waits for the
//! commit afterwards. It may hold them while it waits for the disk, for memory or, as a retry, for
//! the commit of the original.
//!
//! A write takes its locks in the order of [`Resource`], so it cannot deadlock.

use bytes::Bytes;
use millpond_query::index::IndexId;
use millpond_shard::SessionId;
use std::{cell::Cell, cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// What a lock protects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// The loading of the prepared transactions by a new leader.
    Restore,
    /// A session, so that a retry waits for the original write.
    Session(SessionId),
    /// A capped collection, so that only one write at a time deletes its oldest documents.
    Capped,
    /// The upserts whose filters have this checksum, so that only the first of them inserts.
    Upsert(u32),
    /// The search for the first of all matches, which concurrent writes would all find. It only
    /// saves work, so a write gives it up when it must wait for a transaction.
    Search,
    /// The document with this key.
    Document(Bytes),
    /// A key of a unique index.
    Key(IndexId, Bytes),
    /// The same while writes ask other shards for it. It is only [marked](Locks::mark).
    Claim(IndexId, Bytes),
}

impl Resource {
    /// The size of its key, if it has one.
    pub(crate) fn key_bytes(&self) -> usize {
        if let Self::Document(key) | Self::Key(_, key) = self { key.len() } else { 0 }
    }
}

/// A mutex, with the number of its guards.
type UsedLock = (Arc<Mutex<()>>, usize);

/// Exclusive locks that are granted in FIFO order. Only locks in use take memory.
#[derive(Clone, Default)]
pub(crate) struct Locks {
    used: Rc<RefCell<BTreeMap<Resource, UsedLock>>>,
}

/// A lock that is held or requested.
pub(crate) struct Guard {
    locks: Locks,
    resource: Resource,
    held: Option<OwnedMutexGuard<()>>,
}

/// The claims of one write: see [`crate::unique`].
#[derive(Default)]
pub(crate) struct Claims {
    /// Those for its further inserts that no other shard has contested.
    pub(crate) granted: RefCell<BTreeMap<Resource, Guard>>,
    /// How often it has given way.
    pub(crate) pauses: Cell<u32>,
}

impl Claims {
    pub(crate) fn release(&self) {
        self.granted.take();
    }
}

impl Locks {
    /// Waits for the lock of a resource.
    pub(crate) async fn lock(&self, resource: Resource) -> Guard {
        let (mut guard, mutex) = self.request(resource);
        guard.held = Some(mutex.lock_owned().await);
        guard
    }

    /// Makes a resource count as [used](Self::is_used), and excludes nothing.
    pub(crate) fn mark(&self, resource: Resource) -> Guard {
        self.request(resource).0
    }

    pub(crate) fn is_used(&self, resource: &Resource) -> bool {
        self.used.borrow().contains_key(resource)
    }

    fn request(&self, resource: Resource) -> (Guard, Arc<Mutex<()>>) {
        let mut used = self.used.borrow_mut();
        let (mutex, guards) = used.entry(resource.clone()).or_default();
        *guards += 1;
        (Guard { locks: self.clone(), resource, held: None }, Arc::clone(mutex))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut used = self.locks.used.borrow_mut();
        match used.get_mut(&self.resource) {
            Some((_, guards)) if *guards > 1 => *guards -= 1,
            _ => drop(used.remove(&self.resource)),
        }
    }
}
