//! The connections and sessions of operations on documents.
//!
//! A server executes the commands of a connection one after the other, so each operation has a
//! connection to itself. An operation that is cancelled closes it, which ends a running query.

use crate::{conn::Conn, routes::Routes};
use bson::{RawDocumentBuf, Timestamp, raw::cstr, rawdoc};
use std::sync::{
    Mutex, MutexGuard,
    atomic::{AtomicU64, Ordering},
};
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

impl Default for Session {
    fn default() -> Self {
        Self { id: bson::Uuid::new(), txn_number: 0, conn: None }
    }
}

impl Session {
    /// Adds the session and its current number to a command.
    pub(crate) fn identify(&self, command: &mut RawDocumentBuf) {
        command.append(cstr!("lsid"), rawdoc! {"id": bson::Binary::from(self.id)});
        command.append(cstr!("txnNumber"), self.txn_number);
    }
}

/// Sessions that are created on demand and reused, the most recent first.
pub(crate) struct Pool {
    /// Where the commands of each collection go.
    pub(crate) routes: Routes,
    idle: Mutex<Vec<Session>>,
    permits: Semaphore,
    /// The latest `operationTime` of any session, with its seconds in the upper half.
    time: AtomicU64,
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
        Self { routes: Routes::default(), idle: Mutex::default(), permits, time: AtomicU64::new(0) }
    }

    /// Waits for a session. It is connected to `endpoint` if an idle one is.
    pub(crate) async fn lease(&self, endpoint: &str) -> Lease<'_> {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let mut idle = self.idle();
        let suits =
            |it: &Session| it.conn.as_ref().is_none_or(|conn| &**conn.endpoint() == endpoint);
        // The connections to other cores stay while there is room.
        let is_full = idle.len() > self.permits.available_permits();
        let found = idle.iter().rposition(suits).or(is_full.then_some(0));
        Lease { session: found.map(|at| idle.remove(at)).unwrap_or_default(), _permit: permit }
    }

    pub(crate) fn release(&self, lease: Lease<'_>) {
        self.put(lease.session);
    }

    /// Returns a session beyond the limit, for a transaction. Its body may need further ones.
    pub(crate) fn take(&self) -> Session {
        self.idle().pop().unwrap_or_default()
    }

    pub(crate) fn put(&self, session: Session) {
        self.idle().push(session);
    }

    pub(crate) fn observe(&self, Timestamp { time, increment }: Timestamp) {
        self.time.fetch_max(u64::from(time) << 32 | u64::from(increment), Ordering::Relaxed);
    }

    /// Returns a time at or after all that the client has written or read.
    pub(crate) fn time(&self) -> Option<Timestamp> {
        let bits = Some(self.time.load(Ordering::Relaxed)).filter(|bits| *bits > 0)?;
        Some(Timestamp { time: (bits >> 32) as u32, increment: bits as u32 })
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Session>> {
        self.idle.lock().expect("no code panics while it holds this lock")
    }
}
