//! Reads the blocks of a generation in their order.

use crate::{
    cipher::{Cipher, take_frame},
    error::{Error, Result},
    format::{Block, Extent, Generation, ObjectId},
    repository::Repository,
};
use bytes::Bytes;
use std::rc::Rc;

/// A block that is not opened yet. Opening takes about a millisecond per megabyte.
#[derive(Clone, Debug)]
pub struct Frame {
    /// Its bytes.
    pub bytes: Bytes,
    object: ObjectId,
    /// The group, the generation and the sequence that it must have.
    place: [u64; 3],
}

impl Frame {
    /// Returns the block, if it is the one that belongs here.
    pub fn open(&self, cipher: &Cipher) -> Result<Block> {
        let block: Block = cipher.open(&self.object.name(), &self.bytes)?;
        if [block.group, block.generation, block.sequence] == self.place {
            return Ok(block);
        }
        Err(Error::damaged(&self.object.name(), "a block is out of its place"))
    }
}

/// A position in a generation. It holds one extent in memory, which clones share.
#[derive(Clone)]
pub struct Reader {
    repository: Repository,
    group: u64,
    generation: u64,
    extents: Rc<[Extent]>,
    /// The index of the next extent to fetch.
    next: usize,
    rest: Bytes,
    sequence: u64,
}

impl Reader {
    /// Begins at the extent with the index `first`.
    #[must_use]
    pub fn new(repository: &Repository, of: &Generation, first: usize) -> Self {
        Self {
            repository: repository.clone(),
            group: of.group,
            generation: of.number,
            extents: of.extents.get(first..).unwrap_or_default().into(),
            next: 0,
            rest: Bytes::new(),
            sequence: 0,
        }
    }

    /// Makes it end with the extent that has the last block of a cut. It may still return blocks of
    /// later cuts.
    #[must_use]
    pub fn until(self, cut: u64) -> Self {
        let whole = self.extents.partition_point(|extent| extent.cut <= cut);
        let is_mixed = self.extents.get(whole).is_some_and(|it| it.level > 0);
        Self { extents: self.extents[..whole + usize::from(is_mixed)].into(), ..self }
    }

    /// The size of all frames that it returns.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.bytes).sum()
    }

    /// Returns the next frame. After an error, the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Frame>> {
        while self.rest.is_empty() {
            let Some(extent) = self.extents.get(self.next) else { return Ok(None) };
            self.rest = self.repository.read_extent(extent).await?;
            (self.next, self.sequence) = (self.next + 1, extent.first_block);
        }
        let object = self.extents[self.next - 1].object;
        let bytes = take_frame(&object.name(), &mut self.rest)?;
        self.sequence += 1;
        Ok(Some(Frame { bytes, object, place: [self.group, self.generation, self.sequence - 1] }))
    }
}
