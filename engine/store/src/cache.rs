//! The cache of decompressed blocks, with CLOCK eviction.
//!
//! Indexes and filters are cached like data, so their memory does not grow with the store. They
//! survive more rounds of the clock, so that data is evicted first. A long scan evicts no data, and
//! the data that it has added is evicted before the clock moves.

use crate::{
    block::Block,
    frame::{Address, Kind},
};
use millpond_runtime::FxHashMap;
use std::{collections::BTreeSet, ops::Bound, rc::Rc};

/// Estimated memory of a slot, its address in the clock, and its allocations.
const SLOT_BYTES: usize = 136;
/// Maximum slots that one eviction examines.
const SWEEP_MAX: usize = 64;

struct Slot {
    block: Rc<Block>,
    /// Rounds of the clock that the block survives without a hit.
    rounds: u8,
    is_spare: bool,
}

#[derive(Default)]
pub(crate) struct Cache {
    /// A hash map, because a get looks up two to four blocks in each run.
    slots: FxHashMap<Address, Slot>,
    /// The addresses of `slots` that are not spare, in the order in which the clock examines them.
    clock: BTreeSet<Address>,
    /// The data blocks that only long scans have read.
    spare: BTreeSet<Address>,
    /// The slot that the clock examined last.
    hand: Address,
    bytes: usize,
    bytes_max: usize,
}

fn cost(block: &Block) -> usize {
    SLOT_BYTES + block.memory_bytes()
}

fn initial_rounds(block: &Block) -> u8 {
    if block.kind() == Kind::Data { 0 } else { 4 }
}

impl Cache {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.shrink_to(bytes_max);
    }

    /// Returns a block and records the hit.
    pub(crate) fn get(&mut self, address: Address) -> Option<Rc<Block>> {
        let slot = self.slots.get_mut(&address)?;
        slot.rounds = initial_rounds(&slot.block) + 2;
        if std::mem::take(&mut slot.is_spare) {
            self.spare.remove(&address);
            self.clock.insert(address);
        }
        Some(Rc::clone(&slot.block))
    }

    /// Returns a block without protecting it from eviction.
    pub(crate) fn peek(&self, address: Address) -> Option<Rc<Block>> {
        self.slots.get(&address).map(|slot| Rc::clone(&slot.block))
    }

    /// Adds a block and evicts others, unless the block is larger than the cache.
    pub(crate) fn insert(&mut self, address: Address, block: Rc<Block>) {
        self.add(address, Slot { rounds: initial_rounds(&block), block, is_spare: false });
    }

    fn add(&mut self, address: Address, slot: Slot) {
        let Some(others_max) = self.bytes_max.checked_sub(cost(&slot.block)) else { return };
        self.remove(address);
        self.shrink_to(others_max);
        self.bytes += cost(&slot.block);
        self.order_of(&slot).insert(address);
        self.slots.insert(address, slot);
    }

    fn order_of(&mut self, slot: &Slot) -> &mut BTreeSet<Address> {
        if slot.is_spare { &mut self.spare } else { &mut self.clock }
    }

    /// Adds a block that may not be read again. Data is added only if nothing must be evicted.
    pub(crate) fn warm(&mut self, address: Address, block: Rc<Block>) {
        if block.kind() != Kind::Data {
            self.insert(address, block);
        } else if self.bytes + cost(&block) <= self.bytes_max {
            self.add(address, Slot { rounds: 0, block, is_spare: true });
        }
    }

    /// Removes all blocks of a file.
    pub(crate) fn remove_file(&mut self, file_id: u64) {
        let file = Address { file_id, position: 0 }..Address { file_id, position: u64::MAX };
        while let Some(&address) =
            self.clock.range(file.clone()).chain(self.spare.range(file.clone())).next()
        {
            self.remove(address);
        }
    }

    fn remove(&mut self, address: Address) {
        if let Some(slot) = self.slots.remove(&address) {
            self.order_of(&slot).remove(&address);
            self.bytes -= cost(&slot.block);
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            match self.spare.last().copied().or_else(|| self.sweep()) {
                Some(victim) => self.remove(victim),
                // No block is at position 0, so the next sweep starts with the first slot.
                None => self.hand = Address::default(),
            }
        }
    }

    /// Advances the clock and returns the block to evict, or `None` after the last slot.
    fn sweep(&mut self) -> Option<Address> {
        let mut ahead = self.clock.range((Bound::Excluded(self.hand), Bound::Unbounded));
        let mut coldest = (u8::MAX, self.hand);
        for _ in 0..SWEEP_MAX {
            let address = ahead.next()?;
            let slot = self.slots.get_mut(address).expect("each address of the clock has a slot");
            self.hand = *address;
            coldest = coldest.min((slot.rounds, *address));
            let Some(rounds) = slot.rounds.checked_sub(1) else { break };
            slot.rounds = rounds;
        }
        Some(coldest.1)
    }
}
