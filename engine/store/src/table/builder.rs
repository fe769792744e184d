//! Encodes sorted entries as a table, without I/O.

use super::{Handle, MAGIC, Table, bound, obsolete};
use crate::{
    block::Block,
    entry::Entry,
    filter::{self, KeyHash},
    frame::{self, Address, Kind},
    types::Time,
};
use millpond_runtime::limits::BLOCK_BYTES;

/// Keys at which a section ends, which gives a filter of 5 KiB.
const SECTION_KEYS: usize = 4096;
/// Entries that an index has at least, so that long keys still form a tree.
const INDEX_ENTRIES_MIN: usize = 4;
/// Size of the root at which the table must end.
const ROOT_BYTES: usize = 256 << 10;

/// Encoded bytes that are ready to be written.
pub(crate) struct Chunk {
    pub(crate) position: u64,
    pub(crate) bytes: Vec<u8>,
}

type OnBlock<'a> = Box<dyn FnMut(Address, Block) + 'a>;

pub(crate) struct TableBuilder<'a> {
    table: Table,
    block_bytes: usize,
    data: Block,
    index: Block,
    root: Block,
    /// The keys of the current section.
    hashes: Vec<KeyHash>,
    pending: Chunk,
    on_block: OnBlock<'a>,
}

impl<'a> TableBuilder<'a> {
    /// Starts a table. `on_block` receives each completed block, for the cache.
    pub(crate) fn new(number: u64, block_bytes: usize, on_block: OnBlock<'a>) -> Self {
        Self {
            table: Table { number, ..Table::default() },
            block_bytes,
            data: Block::new(Kind::Data),
            index: Block::new(Kind::Index),
            root: Block::new(Kind::Root),
            hashes: Vec::new(),
            pending: Chunk { position: 0, bytes: frame::encode_file_header(MAGIC, number) },
            on_block,
        }
    }

    pub(crate) fn raw_bytes(&self) -> u64 {
        self.table.raw_bytes
    }

    /// Whether the table must end because its root is large.
    pub(crate) fn is_full(&self) -> bool {
        self.root.bytes().len() >= ROOT_BYTES
    }

    /// Returns the key that was added last. There must be one.
    pub(crate) fn last_key(&self) -> &[u8] {
        self.data.last().key
    }

    /// Adds an entry that sorts after all others.
    pub(crate) fn add(&mut self, entry: Entry<'_>) {
        let previous = (self.table.entries > 0).then(|| self.data.last());
        obsolete::count(self.table.obsolete.get_or_insert_default(), entry, previous);
        if self.table.entries == 0 {
            self.table.first = bound(entry.key).into();
        } else if self.data.bytes().len() >= self.block_bytes {
            self.end_data_block(Some(entry.key));
            if self.is_section_full() {
                self.end_section();
            }
        }
        let hash = KeyHash::of(entry.key);
        if self.hashes.last() != Some(&hash) {
            self.hashes.push(hash);
        }
        self.data.push(entry);
        self.table.raw_bytes += entry.encoded_len() as u64;
        self.table.entries += 1;
        self.table.tombstones += u64::from(entry.value.is_none());
    }

    /// Takes the whole disk blocks that are pending, once there are `bytes_min` bytes.
    pub(crate) fn take_chunk(&mut self, bytes_min: usize) -> Option<Chunk> {
        let len = self.pending.bytes.len() / BLOCK_BYTES * BLOCK_BYTES;
        (len >= bytes_min).then(|| {
            let position = self.pending.position + len as u64;
            let rest = Chunk { position, bytes: self.pending.bytes.split_off(len) };
            std::mem::replace(&mut self.pending, rest)
        })
    }

    /// Ends a table of at least one entry, and returns it with its last bytes.
    pub(crate) fn finish(mut self) -> (Table, Chunk) {
        self.table.last = bound(self.last_key()).into();
        self.end_data_block(None);
        self.end_section();
        let root = self.root.take();
        self.table.root = self.encode(&root);
        self.complete(self.table.root, root);
        (self.table, self.pending)
    }

    fn is_section_full(&self) -> bool {
        self.hashes.len() >= SECTION_KEYS
            || self.index.bytes().len() >= self.block_bytes && self.index.len() >= INDEX_ENTRIES_MIN
    }

    fn end_data_block(&mut self, next_key: Option<&[u8]>) {
        let data = self.data.take();
        let (handle, mut value) = (self.encode(&data), Vec::new());
        handle.encode(&mut value);
        let last = data.last();
        let key = next_key.and_then(|next| separator(last.key, next)).unwrap_or(last.key);
        self.index.push(Entry { key, time: last.time, value: Some(&value) });
        self.complete(handle, data);
    }

    fn end_section(&mut self) {
        let mut bits = filter::empty(self.hashes.len());
        self.hashes.drain(..).for_each(|hash| hash.add_to(&mut bits));
        let mut filter = Block::new(Kind::Filter);
        filter.push(Entry { key: &[], time: Time::ZERO, value: Some(&bits) });
        let index = self.index.take();

        let (filter_handle, index_handle) = (self.encode(&filter), self.encode(&index));
        let mut value = Vec::new();
        index_handle.encode(&mut value);
        filter_handle.encode(&mut value);
        self.root.push(Entry { value: Some(&value), ..index.last() });
        self.complete(filter_handle, filter);
        self.complete(index_handle, index);
    }

    fn encode(&mut self, block: &Block) -> Handle {
        let out = &mut self.pending.bytes;
        let start = out.len();
        let position = self.pending.position + start as u64;
        let address = Address { file_id: self.table.number, position };
        frame::encode(address, block.kind(), block.bytes(), out);
        Handle { position, len: (out.len() - start) as u32 }
    }

    fn complete(&mut self, Handle { position, .. }: Handle, block: Block) {
        (self.on_block)(Address { file_id: self.table.number, position }, block);
    }
}

/// Returns a prefix of `next` that is strictly between `last` and `next`, if there is one.
fn separator<'a>(last: &[u8], next: &'a [u8]) -> Option<&'a [u8]> {
    let common = last.iter().zip(next).take_while(|(a, b)| a == b).count();
    (common + 1 < next.len()).then(|| &next[..=common])
}
