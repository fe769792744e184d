//! One segment's file: opening, writing, reading blocks.

use super::{
    chunk::{Chunk, check_entries},
    format::{
        BlockIndex, Codec, Damage, HEADER_BYTES, SegmentHeader, TAIL_BYTES, Tail, check_block,
        decode_footer, decode_tail, encode_footer, unpack,
    },
    list::{LIST_TAIL_BYTES, decode_list, decode_list_tail},
    read_limiter::ReadLimiter,
};
use crate::{
    error::{LogError, Result},
    join_all::join_all,
    trash::FileGuard,
};
use bytes::Bytes;
use millpond_runtime::{
    AnyBuf, AnyBytes, AnyFile, File, GroupId, Index, IoBuf, Offset, Open, Rt, Runtime,
    limits::BLOCK_BYTES,
};
use std::{
    cell::Cell,
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
};

/// Maximum bytes per write, since journal commits queue behind it.
const IO_BYTES_MAX: usize = 256 * 1024;
/// Bytes that one read asks for at most.
pub(super) const READ_BYTES_MAX: usize = 512 * 1024;
/// Size from which decompression runs on the thread pool; below it the handoff costs more.
const OFFLOAD_BYTES: usize = 32 * 1024;

/// Extent of the valid data in a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The whole file, which must end with a footer.
    Sealed,
    /// Up to this byte, as recorded in the journal.
    Position(u64),
}

/// An open segment.
pub struct SegmentFile {
    file: AnyFile,
    /// Limits concurrent reads.
    read_limiter: Rc<ReadLimiter>,
    /// Keeps the trash from truncating the file after it is deleted.
    _guard: Option<Rc<FileGuard>>,
    /// See [`SegmentFile::cached_tail`].
    tail: Cell<Option<Tail>>,
    /// Its path.
    pub path: PathBuf,
    /// Its header.
    pub header: SegmentHeader,
}

/// A damaged range of a file, as an error.
pub(crate) fn corrupt(path: &Path, position: u64, len: u64, damage: Damage) -> LogError {
    LogError::Corrupt { file: path.to_path_buf(), position, len, what: damage.0 }
}

fn aligned(position: u64, len: usize) -> (u64, usize) {
    let block = BLOCK_BYTES as u64;
    let from = position / block * block;
    let to = (position + len as u64).next_multiple_of(block);
    (from, (to - from) as usize)
}

impl SegmentFile {
    /// Creates a segment with only its header. Does not sync.
    pub async fn create(rt: &Runtime, path: PathBuf, header: SegmentHeader) -> Result<Self> {
        let file = rt.open(&path, Open::Create).await?;
        let this = Self {
            file,
            read_limiter: Rc::new(ReadLimiter::new(rt.clone())),
            _guard: None,
            tail: Cell::new(None),
            path,
            header,
        };
        this.write(0, &header.encode()).await?;
        Ok(this)
    }

    /// Opens a segment and checks its header.
    pub async fn open(rt: &Runtime, path: PathBuf, how: Open, group: GroupId) -> Result<Self> {
        let file = rt.open(&path, how).await?;
        let head = file.read_at(0, BLOCK_BYTES).await?;
        let header =
            SegmentHeader::decode(&head).map_err(|d| corrupt(&path, 0, HEADER_BYTES, d))?;
        if header.group != group {
            return Err(corrupt(
                &path,
                0,
                HEADER_BYTES,
                Damage(format!("a segment of group {}, expected {group}", header.group)),
            ));
        }
        Ok(Self {
            file,
            read_limiter: Rc::new(ReadLimiter::new(rt.clone())),
            _guard: None,
            tail: Cell::new(None),
            path,
            header,
        })
    }

    /// Makes the file share a read limiter with other files.
    pub(super) fn with_limiter(mut self, read_limiter: &Rc<ReadLimiter>) -> Self {
        self.read_limiter = Rc::clone(read_limiter);
        self
    }

    /// Attaches a trash guard, which must have been taken before the file was opened.
    pub(super) fn with_guard(mut self, guard: Rc<FileGuard>) -> Self {
        self._guard = Some(guard);
        self
    }

    async fn write(&self, position: u64, bytes: &[u8]) -> Result<()> {
        for (n, part) in bytes.chunks(IO_BYTES_MAX).enumerate() {
            let mut buf = self.file.buf(part.len());
            buf.put(part);
            self.file.write_at(position + (n * IO_BYTES_MAX) as u64, buf).await?;
        }
        Ok(())
    }

    /// Writes a chunk that was made for `position`. Not synced.
    pub async fn write_chunk(&self, position: u64, chunk: &Chunk) -> Result<()> {
        self.write(position, &chunk.bytes).await
    }

    /// Appends and syncs a chunk that was made in memory from [`SegmentFile::buf`].
    pub async fn append_synced(&self, position: u64, bytes: AnyBuf) -> Result<()> {
        self.file.write_at(position, bytes).await?;
        // The file grows: see `File::write_synced_at`.
        Ok(self.file.sync().await?)
    }

    /// Allocates an I/O buffer of `capacity` bytes.
    #[must_use]
    pub fn buf(&self, capacity: usize) -> AnyBuf {
        self.file.buf(capacity)
    }

    /// Makes all writes durable.
    pub async fn sync(&self) -> Result<()> {
        Ok(self.file.sync().await?)
    }

    /// Writes the footer at `position`, truncates the file after it and syncs. Returns the file
    /// length.
    pub async fn seal(
        &self,
        position: u64,
        index: &[BlockIndex],
        next_offset: Offset,
        last_index: Index,
    ) -> Result<u64> {
        let footer = encode_footer(index, position, next_offset, last_index);
        let end = position + footer.len() as u64;
        self.write(position, &footer).await?;
        if self.file.len().await? > end {
            self.file.truncate(end).await?;
        }
        self.sync().await?;
        Ok(end)
    }

    /// The tail of a sealed segment's footer, and the file's length in bytes.
    pub async fn tail(&self) -> Result<(Tail, u64)> {
        let len = self.file.len().await?;
        let from = len.saturating_sub(BLOCK_BYTES as u64);
        if len < HEADER_BYTES + BLOCK_BYTES as u64 || !len.is_multiple_of(BLOCK_BYTES as u64) {
            return Err(corrupt(
                &self.path,
                from,
                len - from,
                Damage(format!("invalid length for a sealed segment: {len} bytes")),
            ));
        }
        let last = self.file.read_at(from, BLOCK_BYTES).await?;
        let tail = decode_tail(&last, len)
            .map_err(|d| corrupt(&self.path, len - TAIL_BYTES as u64, TAIL_BYTES as u64, d))?;
        Ok((tail, len))
    }

    /// The tail of a sealed segment's footer, read only once.
    pub(super) async fn cached_tail(&self) -> Result<Tail> {
        if let Some(tail) = self.tail.get() {
            return Ok(tail);
        }
        let (tail, _) = self.tail().await?;
        self.tail.set(Some(tail));
        Ok(tail)
    }

    /// The index: from the footer, or from the chunks' lists up to the bound.
    pub async fn index(&self, rt: &Runtime, bound: Bound) -> Result<Vec<BlockIndex>> {
        match bound {
            Bound::Sealed => {
                let (tail, len) = self.tail().await?;
                let footer = self.read(tail.footer, (len - tail.footer) as usize).await?;
                decode_footer(&tail, &footer)
                    .map_err(|d| corrupt(&self.path, tail.footer, len - tail.footer, d))
            }
            Bound::Position(end) => self.index_from_lists(rt, end).await,
        }
    }

    /// Builds the index by following the block lists backwards from the chunk that ends at `end`.
    async fn index_from_lists(&self, rt: &Runtime, end: u64) -> Result<Vec<BlockIndex>> {
        let group = self.header.group;
        let mut lists: Vec<Vec<BlockIndex>> = Vec::new();
        let mut at = end;
        while at > HEADER_BYTES {
            let from = at.saturating_sub(BLOCK_BYTES as u64).max(HEADER_BYTES);
            let last = self.read(from, (at - from) as usize).await?;
            let tail_at = at - LIST_TAIL_BYTES as u64;
            let tail = decode_list_tail(group, at, &last)
                .map_err(|d| corrupt(&self.path, tail_at, LIST_TAIL_BYTES as u64, d))?;
            let longer = if tail.position < from {
                self.read(tail.position, (at - tail.position) as usize).await?
            } else {
                Vec::new()
            };
            let list =
                if longer.is_empty() { &last[(tail.position - from) as usize..] } else { &longer };
            let damaged = |d| corrupt(&self.path, tail.position, at - tail.position, d);
            let mut blocks = decode_list(group, at, &tail, list).map_err(damaged)?;
            if let (Some(last), Some(next)) =
                (blocks.last(), lists.last().and_then(|later| later.first()))
                && last.next_offset != next.first_offset
            {
                let what = format!(
                    "a block from offset {} follows one up to {}",
                    next.first_offset, last.next_offset
                );
                return Err(damaged(Damage(what)));
            }
            // The first listed block starts a chunk, so the previous list ends there.
            at = blocks.first().map_or(HEADER_BYTES, |first| first.position);
            blocks.shrink_to_fit();
            lists.push(blocks);
            rt.yield_if_needed().await;
        }
        Ok(lists.into_iter().rev().flatten().collect())
    }

    /// Reads `len` bytes at an unaligned position with concurrent reads. Returns each buffer with
    /// its wanted range. Fails if the file is too short.
    async fn pieces(&self, position: u64, len: usize) -> Result<Vec<Piece>> {
        let (from, span) = aligned(position, len);
        let one = async |at: usize| {
            let _permit = self.read_limiter.acquire().await;
            self.file.read_at(from + at as u64, READ_BYTES_MAX.min(span - at)).await
        };
        let parts = join_all((0..span).step_by(READ_BYTES_MAX).map(one).collect()).await;
        let (mut skip, mut left) = ((position - from) as usize, len);
        let mut pieces = Vec::with_capacity(parts.len());
        for part in parts {
            let part = part?;
            let take = part.len().saturating_sub(skip).min(left);
            left -= take;
            let whole = part.len() == READ_BYTES_MAX || left == 0;
            pieces.push((part, skip..skip + take));
            if !whole {
                let at = position + (len - left) as u64;
                return Err(corrupt(
                    &self.path,
                    at,
                    left as u64,
                    Damage("unexpected end of file".into()),
                ));
            }
            skip = 0;
        }
        Ok(pieces)
    }

    /// Reads `len` bytes at an unaligned position into one buffer.
    pub(crate) async fn read(&self, position: u64, len: usize) -> Result<Vec<u8>> {
        let mut out = Vec::with_capacity(len);
        for (part, range) in self.pieces(position, len).await? {
            out.extend_from_slice(&part[range]);
        }
        Ok(out)
    }

    /// Rereads the header and index and checks that they match the copies in memory.
    pub(super) async fn verify_metadata(
        &self,
        rt: &Runtime,
        bound: Bound,
        index: &[BlockIndex],
    ) -> Result<()> {
        let head = self.file.read_at(0, BLOCK_BYTES).await?;
        let header =
            SegmentHeader::decode(&head).map_err(|d| corrupt(&self.path, 0, HEADER_BYTES, d))?;
        if header != self.header {
            return Err(corrupt(
                &self.path,
                0,
                HEADER_BYTES,
                Damage("the header has changed since it was first read".into()),
            ));
        }
        if self.index(rt, bound).await? != index {
            return Err(corrupt(
                &self.path,
                0,
                0,
                Damage("the index has changed since it was first read".into()),
            ));
        }
        Ok(())
    }

    /// Checks a block against its checksum and index entry, without decompressing it.
    pub(super) async fn verify_block(&self, block: &BlockIndex) -> Result<()> {
        let stored = self.read(block.position, block.len as usize).await?;
        let damaged = |d| corrupt(&self.path, block.position, u64::from(block.len), d);
        let (header, _) =
            check_block(self.header.group, block.position, &stored).map_err(damaged)?;
        if BlockIndex::of(block.position, &header) == *block {
            Ok(())
        } else {
            Err(damaged(Damage("the block does not match the index".into())))
        }
    }

    /// Reads, checks and decompresses consecutive blocks. Uncompressed blocks share one allocation.
    pub async fn read_blocks(&self, rt: &Runtime, blocks: &[BlockIndex]) -> Result<Vec<Bytes>> {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return Ok(Vec::new());
        };
        let from = first.position;
        let len = (last.end() - from) as usize;
        let mut stored = Vec::with_capacity(len);
        for (part, range) in self.pieces(from, len).await? {
            stored.extend_from_slice(&part[range]);
            drop(part);
            rt.yield_if_needed().await;
        }
        let (stored, group) = (Bytes::from(stored), self.header.group);
        let unpack_one = move |block: &BlockIndex| {
            let at = (block.position - from) as usize;
            unpack_checked(group, block, &stored.slice(at..at + block.len as usize))
                .map_err(|d| (block.position, block.len, d))
        };
        let packed: usize =
            blocks.iter().filter(|block| !block.is_raw()).map(|block| block.raw_len as usize).sum();
        let unpacked = if packed < OFFLOAD_BYTES {
            let mut unpacked = Vec::with_capacity(blocks.len());
            for block in blocks {
                unpacked.push(unpack_one(block));
                rt.yield_if_needed().await;
            }
            unpacked.into_iter().collect()
        } else {
            let index = blocks.to_vec();
            rt.offload("unpack blocks", move || {
                index.iter().map(unpack_one).collect::<Result<Vec<_>, _>>()
            })
            .await?
        };
        unpacked.map_err(|(position, len, d)| corrupt(&self.path, position, u64::from(len), d))
    }
}

/// A read buffer and the wanted range of it.
type Piece = (AnyBytes, Range<usize>);

/// Decompresses a block, checking its checksum, index entry and entries.
pub fn unpack_checked(group: GroupId, block: &BlockIndex, whole: &Bytes) -> Result<Bytes, Damage> {
    let (header, data) = check_block(group, block.position, whole)?;
    if BlockIndex::of(block.position, &header) != *block {
        return Err(Damage("the block does not match the index".into()));
    }
    let raw = match header.codec {
        Codec::Raw if data.len() == header.raw_len as usize => whole.slice_ref(data),
        _ => Bytes::from(unpack(&header, data)?),
    };
    check_entries(&header, &raw)?;
    Ok(raw)
}
