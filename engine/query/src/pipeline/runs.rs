//! Runs of records in the caller's temporary blocks: their merge, and the spool of a pipeline.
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
            self.write_full_blocks(channel)?;
            let Some((key, document)) = next(channel)? else { break };
            self.append(&key, &document);
        }
        if !self.buffer.is_empty() {
            self.write_block(channel)?;
        }
        Ok(std::mem::take(&mut self.run))
    }

    fn append(&mut self, key: &[u8], document: &Document) {
        self.buffer.put_u32_le(key.len() as u32);
        self.buffer.put_u32_le(document.byte_len() as u32);
        self.buffer.put_slice(key);
        self.buffer.put_slice(document.as_bytes());
        let bytes = HEADER_BYTES + key.len() + document.byte_len();
        self.run.record_bytes_max = self.run.record_bytes_max.max(bytes);
    }

    fn write_full_blocks(&mut self, channel: &mut Channel) -> Result<()> {
        while self.buffer.len() >= BLOCK_BYTES_MAX {
            self.write_block(channel)?;
        }
        Ok(())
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

#[derive(Debug, Default)]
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

/// The last stage of a pipeline that should hold no memory. It writes all results before it returns
/// the first.
#[derive(Debug)]
pub(super) struct Spool {
    channel: Channel,
    /// `None` once all results are written.
    writer: Option<RunWriter>,
    reader: RunReader,
}

impl Spool {
    pub(super) fn new(channel: Channel) -> Self {
        Self { channel, writer: Some(RunWriter::default()), reader: RunReader::default() }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writer.is_some()
    }

    pub(super) fn push(&mut self, document: &Document) -> Result<()> {
        let writer = self.writer.as_mut().expect("no input follows the first output");
        writer.write_full_blocks(&mut self.channel)?;
        writer.append(&[], document);
        Ok(())
    }

    pub(super) fn pull(&mut self) -> Result<Option<Document>> {
        if let Some(writer) = &mut self.writer {
            self.reader.blocks = writer.write_all(&mut self.channel, |_| Ok(None))?.blocks;
            self.writer = None;
        }
        let record = self.reader.next(&mut self.channel)?;
        if record.as_ref().is_some_and(|(_, document)| document.byte_len() > BLOCK_BYTES_MAX) {
            // The buffer has grown to the size of this document.
            self.reader.buffer = BytesMut::from(&self.reader.buffer[..]);
        }
        Ok(record.map(|(_, document)| document))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let RunReader { blocks, buffer } = &self.reader;
        let buffered = if buffer.is_empty() { 0 } else { buffer.len().max(BLOCK_BYTES_MAX) };
        let written = self.writer.as_ref().map_or(0, RunWriter::memory_bytes);
        written + buffered + blocks.capacity() * size_of::<BlockId>()
    }
}
