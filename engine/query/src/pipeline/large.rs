//! Documents that are too large for the runs of a sorter.
//!
//! A merge holds a record of each run. So a large document gets blocks of its own when it arrives,
//! and only its key is sorted. Every call here may be deferred and repeated.

use std::{collections::BTreeMap, mem};

use millpond_bson::Document;

use crate::{
    Result,
    request::{BLOCK_BYTES_MAX, BlockId, Channel},
};

/// Documents on disk, each under a number.
#[derive(Debug)]
pub(super) struct LargeDocuments {
    channel: Channel,
    stored: BTreeMap<u64, Vec<BlockId>>,
    /// Memory of `stored`.
    stored_bytes: usize,
    discarded: Vec<BlockId>,
    /// The blocks of the document that is being written.
    written: Vec<BlockId>,
    /// The bytes of the document that is being read.
    read: Vec<u8>,
}

impl LargeDocuments {
    pub(super) fn new(channel: Channel) -> Self {
        let (stored, discarded, written, read) = Default::default();
        Self { channel, stored, stored_bytes: 0, discarded, written, read }
    }

    /// Writes the blocks of a document that are not written yet.
    pub(super) fn write(&mut self, document: &Document) -> Result<()> {
        // The caller uses a block again once it has been read.
        while let Some(id) = self.discarded.last() {
            self.channel.read(*id)?;
            self.discarded.pop();
        }
        for block in document.as_bytes().chunks(BLOCK_BYTES_MAX).skip(self.written.len()) {
            self.written.push(self.channel.write(block)?);
        }
        Ok(())
    }

    /// Gives up the document with this number, if there is one.
    pub(super) fn discard(&mut self, number: u64) {
        if let Some(blocks) = self.stored.remove(&number) {
            self.stored_bytes -= entry_bytes(&blocks);
            self.discarded.extend(blocks);
        }
    }

    /// Gives the document that was written its number.
    pub(super) fn keep_as(&mut self, number: u64) {
        self.stored_bytes += entry_bytes(&self.written);
        self.stored.insert(number, mem::take(&mut self.written));
    }

    /// Removes the document with this number, if there is one.
    pub(super) fn take(&mut self, number: u64) -> Result<Option<Document>> {
        let Some(blocks) = self.stored.get(&number) else { return Ok(None) };
        self.read.reserve_exact(blocks.len() * BLOCK_BYTES_MAX - self.read.len());
        for id in blocks.iter().skip(self.read.len() / BLOCK_BYTES_MAX) {
            self.read.extend_from_slice(&self.channel.read(*id)?);
        }
        self.stored.remove(&number);
        Ok(Some(Document::from_trusted(mem::take(&mut self.read))))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.stored_bytes + self.read.len()
    }
}

fn entry_bytes(blocks: &[BlockId]) -> usize {
    2 * (size_of::<(u64, Vec<BlockId>)>() + size_of_val(blocks))
}
