//! Sorted entries in one buffer: the unit of reading and caching.
//!
//! Keys are stored whole, so a block is searched and walked in both directions without copying.
//! On disk, compression removes their common prefixes.

use crate::{
    entry::{Entry, PREFIX_BYTES, SortKey},
    error::{FormatError, ensure},
    frame::{Frame, Kind},
};

const CACHE_LINE_BYTES: usize = 64;

/// Entries in strictly ascending order. Only a block under construction is empty.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    kind: Kind,
    bytes: Vec<u8>,
    /// Where each entry starts in `bytes`.
    starts: Vec<u32>,
}

impl Block {
    pub(crate) fn new(kind: Kind) -> Self {
        Self { kind, bytes: Vec::new(), starts: Vec::new() }
    }

    /// Copies ascending entries into a data block, which is allocated once.
    pub(crate) fn of_entries<'a>(
        entries: impl ExactSizeIterator<Item = Entry<'a>> + Clone,
    ) -> Self {
        let bytes = Vec::with_capacity(entries.clone().map(|entry| entry.encoded_len()).sum());
        let mut block = Self { kind: Kind::Data, bytes, starts: Vec::with_capacity(entries.len()) };
        entries.for_each(|entry| block.push(entry));
        block
    }

    /// Checks the entries of a frame.
    pub(crate) fn decode(Frame { kind, raw: bytes, .. }: Frame) -> Result<Self, FormatError> {
        ensure(!bytes.is_empty(), "empty block")?;
        let (mut starts, mut start, mut previous) = (Vec::new(), 0, None);
        while start < bytes.len() {
            let entry = Entry::decode(&bytes[start..])?;
            ensure(kind != Kind::Data || entry.key.len() >= PREFIX_BYTES, "key is too short")?;
            ensure(previous < Some(entry.sort_key()), "entries are out of order")?;
            previous = Some(entry.sort_key());
            starts.push(start as u32);
            start += entry.encoded_len();
        }
        Ok(Self { kind, bytes, starts })
    }

    /// Appends an entry that sorts after all others.
    pub(crate) fn push(&mut self, entry: Entry<'_>) {
        self.starts.push(self.bytes.len() as u32);
        entry.encode(&[], &mut self.bytes);
    }

    /// Moves the entries to a block without spare capacity, and keeps the buffers for reuse.
    pub(crate) fn take(&mut self) -> Self {
        let taken = self.clone();
        self.bytes.clear();
        self.starts.clear();
        taken
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    /// Loads the entries into the processor's cache. That takes far less time than missing it for one
    /// entry after the other.
    pub(crate) fn prefetch(&self) {
        let lines = self.bytes.as_chunks::<CACHE_LINE_BYTES>().0.iter();
        std::hint::black_box(lines.fold(0, |all, line| all | line[0]));
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity() + self.starts.capacity() * size_of::<u32>()
    }

    #[inline]
    pub(crate) fn entry(&self, index: usize) -> Entry<'_> {
        self.entry_at(self.starts[index])
    }

    pub(crate) fn last(&self) -> Entry<'_> {
        self.entry(self.len() - 1)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.starts.iter().map(|start| self.entry_at(*start))
    }

    /// Returns the number of entries before `target`.
    pub(crate) fn rank(&self, target: SortKey<'_>) -> usize {
        self.starts.partition_point(|start| self.entry_at(*start).sort_key() < target)
    }

    /// Returns the first entry at or after `target`.
    pub(crate) fn seek(&self, target: SortKey<'_>) -> Option<Entry<'_>> {
        self.starts.get(self.rank(target)).map(|start| self.entry_at(*start))
    }

    #[inline]
    fn entry_at(&self, start: u32) -> Entry<'_> {
        Entry::trusted(&self.bytes[start as usize..])
    }
}
