//! A connection's receive buffer: small when idle, large under load, and bounded by the core's
//! budget.
//!
//! The first [`FREE_BYTES`] are covered by
//! [`CONNECTION_BYTES`](millpond_node::config::CONNECTION_BYTES). All further capacity is charged
//! to the core's receive budget. A frame's declared length allocates nothing: the buffer grows to
//! at most twice what has arrived, and no more than the frame needs.
//!
//! The budget has two halves. One is a FIFO pool. The other is an overflow reserve that serves
//! waiting frames newest first. It grants memory for a whole frame at once and fits any allowed
//! length ([`MemoryPlan::frame_bytes_max`](millpond_resources::MemoryPlan::frame_bytes_max)), so
//! partial frames that hold the pool cannot deadlock. Under memory pressure, connections that stall
//! mid-frame are closed sooner ([`super::timeouts`]).

use crate::{Frontend, conn::Protocol, overflow::OverflowPermit};
use bytes::BytesMut;
use millpond_resources::MemoryPermit;
use millpond_runtime::Nanos;
use millpond_wire::frame::HEAD_BYTES;

/// Buffer size of an idle connection, in bytes.
const IDLE_BYTES: usize = 512;
/// Minimum read size of an active connection, in bytes.
const READ_BYTES_MIN: usize = 2 * 1024;
/// Maximum read size, in bytes, unless a frame is larger.
const READ_BYTES_MAX: usize = 256 * 1024;
/// Buffer capacity that is not charged to the pool, in bytes.
const FREE_BYTES: usize = 2 * 1024;

/// An adaptively sized receive buffer and the memory charged for it.
pub(crate) struct ReceiveBuffer {
    pub(crate) buf: BytesMut,
    /// When the partial frame in the buffer began.
    pub(crate) began: Nanos,
    /// How long the frame before it kept its memory after it had arrived.
    pub(crate) held_up: Nanos,
    /// Size of the allocation behind `buf`, in bytes.
    size: usize,
    /// The connection's protocol; `None` until the first bytes arrive.
    pub(crate) protocol: Option<Protocol>,
    /// How much to read at a time.
    target: usize,
    charge: Option<MemoryPermit>,
    /// Permit from the overflow reserve, if the current frame uses it.
    overflow: Option<OverflowPermit>,
}

/// Length of the frame at the front of `buf`, `len` included, if its first bytes are there.
fn frame_len(buf: &BytesMut, protocol: Option<Protocol>) -> Option<usize> {
    let len: [u8; 4] = buf.get(..4)?.try_into().ok()?;
    Some(match protocol? {
        Protocol::Native => 4 + u32::from_le_bytes(len) as usize,
        Protocol::Mongo => u32::from_le_bytes(len) as usize,
        // A negative length is rejected when the frame is parsed.
        Protocol::Kafka => 4 + usize::try_from(i32::from_be_bytes(len)).unwrap_or(0),
    })
}

impl ReceiveBuffer {
    pub(crate) fn new() -> Self {
        Self {
            buf: BytesMut::new(),
            began: 0,
            held_up: 0,
            size: 0,
            protocol: None,
            target: IDLE_BYTES,
            charge: None,
            overflow: None,
        }
    }

    /// Length of the frame whose part is in the buffer; 0 if there is none.
    pub(crate) fn partial(&self) -> usize {
        if self.buf.is_empty() {
            0
        } else {
            frame_len(&self.buf, self.protocol).unwrap_or(HEAD_BYTES)
        }
    }

    /// Size of the underlying allocation, which any slice of the buffer pins.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Whether the buffer is larger than an idle connection should keep.
    pub(crate) fn is_large(&self) -> bool {
        self.target > IDLE_BYTES
    }

    /// Whether the buffer holds pooled memory.
    pub(crate) fn is_charged(&self) -> bool {
        self.charge.is_some() || self.overflow.is_some()
    }

    /// Releases the buffer if it is empty.
    pub(crate) fn shrink(&mut self) {
        if self.buf.is_empty() {
            *self = Self { protocol: self.protocol, ..Self::new() };
        }
    }

    /// Reserves capacity for the next read, waiting for memory if a partial frame needs it. Cancel
    /// safe.
    pub(crate) async fn reserve(&mut self, frontend: &Frontend) {
        let spare = self.buf.capacity() - self.buf.len();
        if self.buf.is_empty() {
            return self.reserve_empty(frontend, spare);
        }
        let missing = self.partial().saturating_sub(self.buf.len()).max(1);
        if spare >= missing.min(READ_BYTES_MIN) {
            return;
        }
        let least = self.buf.len() + missing.min(self.buf.len().max(READ_BYTES_MIN));
        let liked = least.max(self.target);
        let size = if self.overflow.is_none() && self.try_charge(frontend, liked) {
            liked
        } else {
            if self.overflow.is_none() && !self.try_charge(frontend, least) {
                Box::pin(self.wait_charge(frontend, least)).await;
            }
            least
        };
        self.reallocate(size);
    }

    /// Reserves capacity when the buffer is empty. Never waits, because small reads are not
    /// charged.
    fn reserve_empty(&mut self, frontend: &Frontend, spare: usize) {
        // Keep using the spare capacity only if it is large enough for a useful read.
        if self.overflow.is_none() && spare > 0 && spare >= self.target / 2 {
            return;
        }
        let paid = self.overflow.take().is_none() && self.missing(self.size).is_none();
        if paid
            && (self.target..=4 * self.target).contains(&self.size)
            && self.buf.try_reclaim(self.target)
        {
            // No slice refers to the allocation any more, so it is reused.
            return;
        }
        self.buf = BytesMut::new();
        self.charge = None;
        if let Some(bytes) = charged(self.target) {
            self.charge = frontend.receiving.try_take(bytes);
            if self.charge.is_none() {
                self.target = FREE_BYTES;
            }
        }
        self.reallocate(self.target);
    }

    /// Moves the buffered bytes to a new allocation of exactly `size` bytes.
    fn reallocate(&mut self, size: usize) {
        let mut buf = BytesMut::with_capacity(size);
        buf.extend_from_slice(&self.buf);
        self.buf = buf;
        self.size = size;
    }

    /// Adapts the read size after reading `n` bytes into `spare` bytes of capacity.
    pub(crate) fn adapt(&mut self, n: usize, spare: usize) {
        self.target = if n >= spare {
            (self.target * 4).clamp(READ_BYTES_MIN, READ_BYTES_MAX)
        } else {
            let some = (n + n / 8).next_multiple_of(READ_BYTES_MIN);
            // Shrink gradually, since streams pause.
            some.max(self.target / 2).clamp(READ_BYTES_MIN, READ_BYTES_MAX)
        };
    }

    /// Charges a buffer of `size` bytes in all, if that needs no waiting.
    fn try_charge(&mut self, frontend: &Frontend, size: usize) -> bool {
        let Some(missing) = self.missing(size) else { return true };
        match frontend.receiving.try_take(missing) {
            Some(more) => {
                self.add_permit(more);
                true
            }
            None => false,
        }
    }

    /// Returns the additional bytes to charge for a buffer of `size` bytes.
    fn missing(&self, size: usize) -> Option<usize> {
        let held = self.charge.as_ref().map_or(0, |charge| charge.num_permits() * 1024);
        charged(size)?.checked_sub(held).filter(|missing| *missing > 0)
    }

    fn add_permit(&mut self, more: MemoryPermit) {
        match &mut self.charge {
            Some(charge) => charge.merge(more),
            none => *none = Some(more),
        }
    }

    async fn wait_charge(&mut self, frontend: &Frontend, size: usize) {
        let Some(missing) = self.missing(size) else { return };
        let memory = async { (Some(frontend.receiving.take(missing).await), None) };
        // Connections that queue up slow requests always have a new frame. They would be the newest
        // for ever, although these frames have been waiting in their sockets.
        let began = self.began.saturating_sub(self.held_up);
        let overflow = async { (None, Some(frontend.overflow.take(began, self.partial()).await)) };
        let (memory, overflow) = futures_lite::future::or(memory, overflow).await;
        if let Some(memory) = memory {
            self.add_permit(memory);
        }
        if overflow.is_some() {
            // The overflow permit covers the whole frame.
            self.charge = None;
        }
        self.overflow = overflow;
    }
}

/// Returns the bytes charged for a buffer of `size` bytes; `None` if it is free.
fn charged(size: usize) -> Option<usize> {
    size.checked_sub(FREE_BYTES).filter(|bytes| *bytes > 0)
}
