//! Sorted runs in the caller's temporary blocks, and their merge.
//!
//! A run is a stream of records, cut into blocks without regard to where they end. The caller
//! verifies that a block returns unchanged. Every call here may be deferred and repeated.
//!
//! ```text
//! record = length of the key: u32 | length of the document: u32 | key | document
//! ```

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, BytesMut};
use millpond_bson::Document;

use crate::{
    Result,
    request::{BLOCK_BYTES_MAX, BlockId, Channel},
};

const HEADER_BYTES: usize = 8;

/// A key and its document.
pub(super) type Record = (Vec<u8>, Document);

/// Records in the order of their keys.
#[derive(Debug, Default)]
pub(super) struct Run {
    blocks: VecDeque<BlockId>,
    record_bytes_max: usize,
}

impl Run {
    /// Returns the memory of the run while it is not read.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.blocks.capacity() * size_of::<BlockId>()
    }

    /// Returns the memory of the run in a merge: its buffer and its first record.
    pub(super) fn merge_bytes(&self) -> usize {
        self.memory_bytes() + 2 * (BLOCK_BYTES_MAX + self.record_bytes_max)
    }
}

#[derive(Debug, Default)]
pub(super) struct RunWriter {
    run: Run,
    buffer: BytesMut,
}

impl RunWriter {
    /// Writes all records that `next` returns, and returns their run.
    pub(super) fn write_all(
        &mut self,
        channel: &mut Channel,
        mut next: impl FnMut(&mut Channel) -> Result<Option<Record>>,
    ) -> Result<Run> {
        loop {
            while self.buffer.len() >= BLOCK_BYTES_MAX {
                self.write_block(channel)?;
            }
            let Some((key, document)) = next(channel)? else { break };
            self.buffer.put_u32_le(key.len() as u32);
            self.buffer.put_u32_le(document.byte_len() as u32);
            self.buffer.put_slice(&key);
            self.buffer.put_slice(document.as_bytes());
            let bytes = HEADER_BYTES + key.len() + document.byte_len();
            self.run.record_bytes_max = self.run.record_bytes_max.max(bytes);
        }
        if !self.buffer.is_empty() {
            self.write_block(channel)?;
        }
        Ok(std::mem::take(&mut self.run))
    }

    fn write_block(&mut self, channel: &mut Channel) -> Result<()> {
        let bytes = self.buffer.len().min(BLOCK_BYTES_MAX);
        self.run.blocks.push_back(channel.write(&self.buffer[..bytes])?);
        self.buffer.advance(bytes);
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.run.memory_bytes() + self.buffer.len().max(BLOCK_BYTES_MAX)
    }
}

#[derive(Debug)]
struct RunReader {
    blocks: VecDeque<BlockId>,
    buffer: BytesMut,
}

impl RunReader {
    fn next(&mut self, channel: &mut Channel) -> Result<Option<Record>> {
        loop {
            if let Some(record) = self.take_record() {
                return Ok(Some(record));
            }
            let Some(&id) = self.blocks.front() else { return Ok(None) };
            self.buffer.put_slice(&channel.read(id)?);
            self.blocks.pop_front();
        }
    }

    fn take_record(&mut self) -> Option<Record> {
        let (mut header, rest) = self.buffer.split_at_checked(HEADER_BYTES)?;
        let (key, rest) = rest.split_at_checked(header.get_u32_le() as usize)?;
        let document = rest.get(..header.get_u32_le() as usize)?;
        let bytes = HEADER_BYTES + key.len() + document.len();
        let record = (key.to_vec(), Document::from_trusted(document.to_vec()));
        self.buffer.advance(bytes);
        Some(record)
    }
}

/// The records of several runs in the order of their keys, which all differ.
#[derive(Debug)]
pub(super) struct Merger {
    readers: Vec<RunReader>,
    /// The first record of each reader, with the index of that reader.
    heads: BTreeMap<Vec<u8>, (Document, usize)>,
    /// The readers whose first record has yet to be read.
    unread: Vec<usize>,
    memory_bytes: usize,
}

impl Merger {
    pub(super) fn new(runs: Vec<Run>) -> Self {
        let reader = |run: Run| RunReader { blocks: run.blocks, buffer: BytesMut::new() };
        Self {
            memory_bytes: runs.iter().map(Run::merge_bytes).sum(),
            unread: (0..runs.len()).collect(),
            readers: runs.into_iter().map(reader).collect(),
            heads: BTreeMap::new(),
        }
    }

    pub(super) fn next(&mut self, channel: &mut Channel) -> Result<Option<Record>> {
        while let Some(&index) = self.unread.last() {
            if let Some((key, document)) = self.readers[index].next(channel)? {
                self.heads.insert(key, (document, index));
            }
            self.unread.pop();
        }
        let Some((key, (document, index))) = self.heads.pop_first() else { return Ok(None) };
        self.unread.push(index);
        Ok(Some((key, document)))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}
