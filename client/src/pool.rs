//! The connections and sessions of operations on documents.
//!
//! A server executes the commands of a connection one after the other, so each operation has a
//! connection to itself. An operation that is cancelled closes it, which ends a running query.

use crate::conn::Conn;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The state that one operation uses at a time.
pub(crate) struct Session {
    /// With `txn_number`, identifies a write, so that the server recognises its retries.
    pub(crate) id: bson::Uuid,
    /// The number of the last write.
    pub(crate) txn_number: i64,
    /// A connection without a pending request.
    pub(crate) conn: Option<Conn>,
}

/// Sessions that are created on demand and reused, the most recent first.
pub(crate) struct Pool {
    idle: Mutex<Vec<Session>>,
    permits: Semaphore,
}

/// A session in use. Dropping it without [`Pool::release`] discards the session.
pub(crate) struct Lease<'a> {
    pub(crate) session: Session,
    _permit: SemaphorePermit<'a>,
}

impl Pool {
    /// Creates a pool of at most `size` sessions. Further operations wait in order.
    pub(crate) fn new(size: usize) -> Self {
        let permits = Semaphore::new(size.clamp(1, Semaphore::MAX_PERMITS));
        Self { idle: Mutex::default(), permits }
    }

    pub(crate) async fn lease(&self) -> Lease<'_> {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let new = || Session { id: bson::Uuid::new(), txn_number: 0, conn: None };
        Lease { session: self.idle().pop().unwrap_or_else(new), _permit: permit }
    }

    pub(crate) fn release(&self, lease: Lease<'_>) {
        self.idle().push(lease.session);
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Session>> {
        self.idle.lock().expect("no code panics while it holds this lock")
    }
}
