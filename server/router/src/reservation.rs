//! Memory for documents on their way from a shard to a client or a peer.
//!
//! Their size is known only once they are read. If the pool lacks the memory then, a page is
//! discarded and read again after the wait. What cannot be produced again is charged to the query
//! budget during the wait.

use millpond_calls::CALL_BYTES;
use millpond_query::Error;
use millpond_resources::{Activity, Charge, MemoryPermit, Pool};

/// A permit that grows and shrinks. Up to [`CALL_BYTES`] count as part of the request.
pub(crate) struct Reservation<'a> {
    pool: &'a Pool,
    permit: Option<MemoryPermit>,
}

impl<'a> Reservation<'a> {
    pub(crate) fn new(pool: &'a Pool) -> Self {
        Self { pool, permit: None }
    }

    /// Grows to at least `bytes` if that needs no wait.
    pub(crate) fn try_cover(&mut self, bytes: usize) -> bool {
        match &mut self.permit {
            _ if bytes <= CALL_BYTES => true,
            Some(permit) => self.pool.try_grow(permit, bytes),
            None => {
                self.permit = self.pool.try_take(bytes);
                self.permit.is_some()
            }
        }
    }

    /// Releases all memory, which prevents a deadlock, and waits for `bytes`.
    pub(crate) async fn wait_for(&mut self, bytes: usize) {
        self.permit = None;
        self.permit = Some(self.pool.take(bytes).await);
    }

    /// Grows to `bytes` that are already in use. Fails if it must wait and `meanwhile` has no room.
    pub(crate) async fn cover(&mut self, bytes: usize, mut meanwhile: Charge) -> Result<(), Error> {
        if !self.try_cover(bytes) {
            meanwhile.resize(bytes, Activity::Running)?;
            self.wait_for(bytes).await;
        }
        Ok(())
    }

    pub(crate) fn shrink(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.permit {
            self.pool.shrink(permit, bytes);
        }
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.pool.has_waiters()
    }

    pub(crate) fn into_permit(self) -> Option<MemoryPermit> {
        self.permit
    }
}
