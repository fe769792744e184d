//! Readahead, which overlaps disk reads, decompression and the consumer during sequential reads.
//!
//! A read is sequential if it starts a segment or continues where another read ended. Background
//! tasks then read and decompress the next [`RUNS`] runs of blocks, each the size of that read. The
//! reader takes a run when it reaches it, waits if it is in flight, and puts back the blocks it
//! does not need.
//!
//! Runs count against a limit of uncompressed bytes from the time they start. At the limit, a new
//! run can only replace runs that have been unused for [`STALE`].

use super::{
    format::BlockIndex,
    lru::Lru,
    opened::{BlockKey, Key, Opened},
};
use bytes::Bytes;
use millpond_runtime::{Nanos, Rt, Runtime, SchedulingClass};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};
use tokio::sync::Notify;

/// Approximate maximum of uncompressed bytes per run.
pub(super) const RUN_RAW_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Runs that are read ahead: one is fetched from the disk while the other is unpacked.
const RUNS: usize = 2;
/// Number of read end positions kept to detect sequential reads.
const ENDS_MAX: usize = 256;
/// Age in nanoseconds after which an unused run may be evicted.
const STALE: Nanos = 1_000_000_000;

/// Consecutive blocks with their uncompressed bytes.
pub(super) type Run = Vec<(BlockIndex, Bytes)>;

/// Prefetched runs and sequential read detection.
pub(super) struct Readahead {
    bytes_max: usize,
    bytes: Rc<Cell<usize>>,
    /// By the position of a run's first block.
    slots: RefCell<Lru<BlockKey, Rc<Slot>>>,
    ends: RefCell<Lru<BlockKey, ()>>,
}

/// An in-flight or completed run.
struct Slot {
    /// Index of the first block after the run.
    next: usize,
    started_at: Nanos,
    /// `None` while in flight. Empty on failure; the reader then hits the error itself.
    run: RefCell<Option<Run>>,
    done: Notify,
    /// Covers the whole run until its last block is taken, because blocks may share an allocation.
    charge: RefCell<Option<Charge>>,
}

/// Raw bytes that count against the bound as long as this lives.
struct Charge {
    held: usize,
    bytes: Rc<Cell<usize>>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.bytes.set(self.bytes.get() - self.held);
    }
}

/// Returns the number of blocks from `first` that cover `bytes` uncompressed bytes; at least one if
/// any remain.
pub(super) fn run_len(index: &[BlockIndex], first: usize, bytes: usize) -> usize {
    let mut raw = 0;
    let more = index[first..].iter().take_while(|block| {
        let wanted = raw == 0 || raw < bytes.min(RUN_RAW_BYTES_MAX);
        raw += block.raw_len as usize;
        wanted
    });
    more.count()
}

impl Readahead {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: Rc::default(),
            slots: RefCell::default(),
            ends: RefCell::default(),
        }
    }

    /// Raw bytes of runs.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    fn charge(&self, held: usize) -> Charge {
        self.bytes.set(self.bytes.get() + held);
        Charge { held, bytes: Rc::clone(&self.bytes) }
    }

    /// See [`super::SegmentCache::read_ahead`].
    pub(super) async fn take(&self, opened: &Opened, first: usize, bytes: usize) -> Option<Run> {
        let slot =
            self.slots.borrow_mut().remove(&(opened.key, opened.index.get(first)?.position))?;
        let mut run = loop {
            let run = slot.run.borrow_mut().take();
            match run {
                Some(run) => break run,
                None => slot.done.notified().await,
            }
        };
        let wanted = run_len(&opened.index, first, bytes).min(run.len());
        let rest = run.split_off(wanted);
        if let Some(position) = rest.first().map(|(block, _)| block.position) {
            let charge = RefCell::new(slot.charge.take());
            let back = Slot {
                next: slot.next,
                started_at: slot.started_at,
                run: RefCell::new(Some(rest)),
                done: Notify::new(),
                charge,
            };
            self.slots.borrow_mut().insert((opened.key, position), Rc::new(back));
        }
        (!run.is_empty()).then_some(run)
    }

    /// Records a read of blocks `first..next` and starts readahead if it was sequential.
    pub(super) fn record_read(
        &self,
        rt: &Runtime,
        opened: &Opened,
        first: usize,
        next: usize,
        bytes: usize,
    ) {
        let position = |n: usize| opened.index.get(n).map(|block| (opened.key, block.position));
        let is_sequential = first == 0
            || position(first).is_some_and(|at| self.ends.borrow_mut().remove(&at).is_some());
        if let Some(at) = position(next) {
            let mut ends = self.ends.borrow_mut();
            ends.insert(at, ());
            if ends.len() > ENDS_MAX {
                ends.pop_oldest();
            }
        }
        if !is_sequential {
            return;
        }
        let mut from = next;
        for _ in 0..RUNS {
            let Some(at) = position(from) else { return };
            let begun = self.slots.borrow().peek(&at).map(|slot| slot.next);
            from = match begun {
                Some(next) => next,
                None => match self.begin(rt, opened, from, bytes) {
                    Some(next) => next,
                    None => return,
                },
            };
        }
    }

    /// Starts a run and returns the index of the block after it; `None` at the memory limit.
    fn begin(&self, rt: &Runtime, opened: &Opened, first: usize, bytes: usize) -> Option<usize> {
        let next = first + run_len(&opened.index, first, bytes);
        let blocks = opened.index[first..next].to_vec();
        let raw: usize = blocks.iter().map(|block| block.raw_len as usize).sum();
        let now = rt.mono();
        self.evict_stale(raw, now)?;
        let charge = RefCell::new(Some(self.charge(raw)));
        let slot = Rc::new(Slot {
            next,
            started_at: now,
            run: RefCell::new(None),
            done: Notify::new(),
            charge,
        });
        self.slots.borrow_mut().insert((opened.key, blocks[0].position), Rc::clone(&slot));
        let (task_rt, file) = (rt.clone(), Rc::clone(&opened.file));
        rt.spawn("read ahead", SchedulingClass::Background, async move {
            let unpacked = file.read_blocks(&task_rt, &blocks).await.unwrap_or_default();
            *slot.run.borrow_mut() = Some(blocks.into_iter().zip(unpacked).collect());
            slot.done.notify_one();
        });
        Some(next)
    }

    /// Evicts stale runs until `raw` more bytes fit.
    fn evict_stale(&self, raw: usize, now: Nanos) -> Option<()> {
        while self.bytes.get() + raw > self.bytes_max {
            let mut slots = self.slots.borrow_mut();
            let stale = slots.oldest().is_some_and(|(_, slot)| {
                now.saturating_sub(slot.started_at) > STALE && slot.run.borrow().is_some()
            });
            if !stale {
                return None;
            }
            slots.pop_oldest();
        }
        Some(())
    }

    /// Drops the state of a removed segment.
    pub(super) fn forget(&self, key: Key) {
        self.slots.borrow_mut().remove_where(|(k, _)| *k == key);
        self.ends.borrow_mut().remove_where(|(k, _)| *k == key);
    }
}
