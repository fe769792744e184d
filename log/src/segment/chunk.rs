//! Encodes entries into blocks. No I/O; compression is CPU-heavy and runs on the thread pool.

use super::{
    format::{BLOCK_HEADER_BYTES, BlockHeader, BlockIndex, Codec, Damage, ENTRY_HEADER_BYTES},
    list::{end_chunk, unpadded_len},
};
use crate::{
    config::TOPIC_BLOCK_BYTES,
    entry::{Entry, EntryKind},
};
use bytes::Bytes;
use millpond_batch::{Compression, Header, scan::batch_max_timestamp};
use millpond_runtime::{
    GroupId, Index, IoBuf, Offset,
    codec::{Reader, UnexpectedEof},
    limits::BLOCK_BYTES,
};
use zstd::bulk::Compressor;

/// Position and compression of a chunk.
#[derive(Clone, Copy, Debug)]
pub struct ChunkOptions {
    /// The group.
    pub group: GroupId,
    /// File position of the chunk; a multiple of 4 KiB.
    pub position: u64,
    /// zstd level; 0 stores blocks raw.
    pub level: i32,
    /// A block is closed once it holds this many raw bytes.
    pub block_bytes: usize,
}

impl ChunkOptions {
    /// Whether an entry gets a block of its own. Small blocks are for reads of single records,
    /// which must not pay for a large neighbour.
    fn isolates(&self, entry: &Entry) -> bool {
        self.block_bytes < TOPIC_BLOCK_BYTES && entry.payload.len() >= self.block_bytes
    }
}

/// Consecutive blocks, ready to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk<B = Vec<u8>> {
    /// Encoded bytes; a multiple of 4 KiB.
    pub bytes: B,
    /// The blocks in it.
    pub index: Vec<BlockIndex>,
}

/// The block being filled at the end of the chunk.
struct OpenBlock {
    /// Position in the chunk of the block header, which is written last.
    at: usize,
    header: BlockHeader,
    /// Bytes of batches already compressed by the client.
    packed: usize,
}

/// Encodes `entries` (ordered, non-empty) as a chunk whose blocks cover all offsets from the first
/// entry to `next_offset`.
///
/// `before` holds the preceding blocks for the chunk's [list](super::list);
/// [`BEFORE_MAX`](super::list::BEFORE_MAX) + 1 are enough.
#[must_use]
pub fn encode_chunk(
    entries: &[Entry],
    next_offset: Offset,
    options: ChunkOptions,
    before: &[BlockIndex],
) -> Chunk {
    let most = chunk_bytes_max(entries, options);
    // Assume 4:1 compression.
    let likely = if options.level > 0 { (most / 4 + options.block_bytes).min(most) } else { most };
    let mut packer = Packer::new(options, Vec::with_capacity(likely));
    for entry in entries {
        packer.push(entry);
    }
    packer.finish(next_offset, before)
}

/// Returns an upper bound on the chunk size for these entries.
#[must_use]
pub fn chunk_bytes_max(entries: &[Entry], options: ChunkOptions) -> usize {
    let raw: usize = entries.iter().map(|entry| ENTRY_HEADER_BYTES + entry.payload.len()).sum();
    // A block ends because it is full, or because the term does, or with the chunk.
    let terms = entries.windows(2).filter(|pair| pair[0].term != pair[1].term).count();
    let isolated = entries.iter().filter(|entry| options.isolates(entry)).count();
    let blocks = raw / options.block_bytes + isolated + terms + 1;
    unpadded_len(raw + blocks * BLOCK_HEADER_BYTES, blocks).next_multiple_of(BLOCK_BYTES)
}

/// Builds a chunk in place, entry by entry. Only compressed blocks are copied again.
pub struct Packer<B> {
    options: ChunkOptions,
    chunk: Chunk<B>,
    open: Option<OpenBlock>,
    /// After the last entry.
    next_index: Index,
    /// Created on first use and shared by all blocks.
    zstd: Option<Compressor<'static>>,
    /// Compression output of the last block.
    zipped: Vec<u8>,
}

impl<B: IoBuf> Packer<B> {
    /// Starts an empty chunk in `bytes`, which needs a capacity of [`chunk_bytes_max`].
    #[must_use]
    pub fn new(options: ChunkOptions, bytes: B) -> Self {
        let chunk = Chunk { bytes, index: Vec::new() };
        Self { options, chunk, open: None, next_index: Index(0), zstd: None, zipped: Vec::new() }
    }

    /// Adds an entry. Returns whether that closed a block.
    pub fn push(&mut self, entry: &Entry) -> bool {
        let bytes = &mut self.chunk.bytes;
        let full = self.open.take_if(|o| {
            o.raw_len(bytes) >= self.options.block_bytes
                || self.options.isolates(entry)
                || o.header.term != entry.term
        });
        let ended = full.is_some();
        if let Some(full) = full {
            self.close(full, entry.index, entry.base_offset);
        }
        let bytes = &mut self.chunk.bytes;
        self.open.get_or_insert_with(|| OpenBlock::at(bytes, entry)).push(entry, bytes);
        self.next_index = entry.index.next();
        ended
    }

    /// Ends the chunk, as [`encode_chunk`] does.
    #[must_use]
    pub fn finish(mut self, next_offset: Offset, before: &[BlockIndex]) -> Chunk<B> {
        if let Some(last) = self.open.take() {
            self.close(last, self.next_index, next_offset);
        }
        end_chunk(
            self.options.group,
            self.options.position,
            &self.chunk.index,
            before,
            &mut self.chunk.bytes,
        );
        self.chunk
    }

    /// Closes a block, extending its range to the start of the next one.
    fn close(&mut self, open: OpenBlock, next_index: Index, next_offset: Offset) {
        let raw_len = open.raw_len(&self.chunk.bytes);
        let OpenBlock { at, mut header, packed } = open;
        header.raw_len = raw_len as u32;
        header.next_offset = next_offset;
        header.last_index = header.last_index.max(Index(next_index.0 - 1));
        // Skip data that clients have compressed, and require 5% savings to justify decompression.
        let worth = self.options.level > 0 && packed * 2 < raw_len;
        if worth
            && self.zip(at + BLOCK_HEADER_BYTES)
            && self.zipped.len() + self.zipped.len() / 20 < raw_len
        {
            header.codec = Codec::Zstd;
            self.chunk.bytes.truncate(at + BLOCK_HEADER_BYTES);
            self.chunk.bytes.put(&self.zipped);
        }
        let block = &mut self.chunk.bytes.filled()[at..];
        header.stored_len = (block.len() - BLOCK_HEADER_BYTES) as u32;
        let position = self.options.position + at as u64;
        header.put(self.options.group, position, block);
        self.chunk.index.push(BlockIndex::of(position, &header));
    }

    /// Compresses the bytes from `from` on. Returns false if zstd is out of memory.
    fn zip(&mut self, from: usize) -> bool {
        if self.zstd.is_none() {
            self.zstd = Compressor::new(self.options.level).ok();
        }
        let raw = &self.chunk.bytes.filled()[from..];
        self.zipped.clear();
        self.zipped.reserve(zstd::zstd_safe::compress_bound(raw.len()));
        self.zstd
            .as_mut()
            .is_some_and(|zstd| zstd.compress_to_buffer(raw, &mut self.zipped).is_ok())
    }
}

impl OpenBlock {
    /// Starts a block at the end of `bytes`, with `entry` as its first entry.
    fn at(bytes: &mut impl IoBuf, entry: &Entry) -> Self {
        let header = BlockHeader {
            codec: Codec::Raw,
            raw_len: 0,
            stored_len: 0,
            count: 0,
            term: entry.term,
            first_index: entry.index,
            last_index: entry.index,
            first_offset: entry.base_offset,
            next_offset: entry.base_offset,
            max_timestamp: i64::MIN,
        };
        let at = bytes.len();
        bytes.put_zeros(BLOCK_HEADER_BYTES);
        Self { at, header, packed: 0 }
    }

    fn raw_len(&self, bytes: &impl IoBuf) -> usize {
        bytes.len() - self.at - BLOCK_HEADER_BYTES
    }

    fn push(&mut self, entry: &Entry, bytes: &mut impl IoBuf) {
        let mut head = [0; ENTRY_HEADER_BYTES];
        let (len, kind) = head.split_at_mut(4);
        len.copy_from_slice(&(entry.payload.len() as u32).to_le_bytes());
        kind[0] = entry.kind as u8;
        bytes.put(&head);
        bytes.put(&entry.payload);
        self.header.count += 1;
        self.header.last_index = entry.index;
        if entry.kind == EntryKind::Batch
            && let Ok(batch) = Header::parse(&entry.payload)
        {
            let newest = batch_max_timestamp(&entry.payload, &batch).unwrap_or(i64::MIN);
            self.header.max_timestamp = self.header.max_timestamp.max(newest);
            if batch.compression() != Ok(Compression::None) {
                self.packed += entry.payload.len();
            }
        }
    }
}

/// Walks over the entries in a block's raw bytes.
pub fn entries(raw: &Bytes) -> impl Iterator<Item = Result<(EntryKind, Bytes), UnexpectedEof>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        if at >= raw.len() {
            return None;
        }
        let mut r = Reader::new(&raw[at..]);
        let step = (|| {
            let (len, kind) = (r.u32()? as usize, r.u8()?);
            r.take(len)?;
            let from = at + ENTRY_HEADER_BYTES;
            // Treat unknown kinds from later versions as entries without records.
            let kind =
                if kind == EntryKind::Batch as u8 { EntryKind::Batch } else { EntryKind::Raft };
            Ok((kind, from, from + len))
        })();
        match step {
            Ok((kind, from, to)) => {
                at = to;
                Some(Ok((kind, raw.slice(from..to))))
            }
            Err(short) => {
                at = raw.len();
                Some(Err(short))
            }
        }
    })
}

/// Checks a block's entries against its header: matching count, no trailing bytes, and complete
/// batches in order within the block's offset range.
pub fn check_entries(header: &BlockHeader, raw: &Bytes) -> Result<(), Damage> {
    let mut count = 0_u32;
    let mut at = header.first_offset.0;
    for entry in entries(raw) {
        let (kind, payload) =
            entry.map_err(|short| Damage(format!("entry {count} of a block: {short}")))?;
        count += 1;
        if kind != EntryKind::Batch {
            continue;
        }
        let batch = Header::parse(&payload)
            .map_err(|e| Damage(format!("entry {count} of a block is not a batch: {e}")))?;
        if batch.batch_len != payload.len()
            || batch.base_offset < at
            || batch.next_offset() > header.next_offset.0
        {
            return Err(Damage(format!(
                "a batch of {} bytes (its header says {}) with offsets {}..{}, where {at}..{} \
                 are left",
                payload.len(),
                batch.batch_len,
                batch.base_offset,
                batch.next_offset(),
                header.next_offset
            )));
        }
        at = batch.next_offset();
    }
    if count == header.count {
        Ok(())
    } else {
        Err(Damage(format!("{count} entries in a block, its header says {}", header.count)))
    }
}
