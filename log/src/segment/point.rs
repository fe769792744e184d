//! Reads the one batch at an offset, for documents that are stored only in the log.
//!
//! Random reads of a large collection touch more segments than the cache has indexes for. They
//! search the footer page by page instead of loading it. A page has no checksum, but the block that
//! it leads to must match the index entry. If it does not, the whole index is loaded and checked.

use super::{
    chunk::entries,
    file::SegmentFile,
    format::{BlockIndex, INDEX_ENTRY_BYTES, RAW_BYTES_MAX, Tail},
    group::GroupSegments,
    opened::Key,
};
use crate::{
    entry::EntryKind,
    error::{LogError, Result},
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_runtime::{Offset, Open, codec::Reader};

/// Index entries per page.
const PAGE_ENTRIES: usize = 128;

impl GroupSegments {
    /// Reads the batch whose range includes `offset`; `None` if there is none.
    pub(crate) async fn read_batch(&self, offset: Offset) -> Result<Option<Bytes>> {
        match self.block_by_pages(offset).await {
            Ok(Some(raw)) => return Ok(batch_at(&raw, offset)),
            Ok(None) | Err(LogError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
        let Some((opened, _)) = self.first_past(|next, _| next <= offset).await? else {
            return Ok(None);
        };
        let at = opened.index.partition_point(|block| block.next_offset <= offset);
        let Some(block) = opened.index.get(at) else { return Ok(None) };
        Ok(batch_at(&self.block(&opened, block).await?, offset))
    }

    /// Reads the block that covers `offset`, if it is in a sealed segment without a cached index.
    async fn block_by_pages(&self, offset: Offset) -> Result<Option<Bytes>> {
        let name = self.sealed_past(offset).map(|sealed| sealed.name);
        let cache = self.cache();
        let Some(name) = name.filter(|name| !cache.has_index(self.key(*name))) else {
            return Ok(None);
        };
        let key = self.key(name);
        let file = cache.file(key, Open::Read, || self.path(name)).await?;
        let Some(block) = self.search_footer(key, &file, offset).await? else { return Ok(None) };
        // A cached block is not compared with the entry, so it counts only if it has the batch.
        if let Some(raw) = cache.cached(key, block.position)
            && batch_at(&raw, offset).is_some()
        {
            return Ok(Some(raw));
        }
        let raw = file.read_blocks(cache.rt(), &[block]).await?.pop();
        Ok(raw.inspect(|raw| cache.insert_block(key, &block, raw)))
    }

    /// Returns the unverified index entry that covers `offset`, if it lies within the file.
    async fn search_footer(
        &self,
        key: Key,
        file: &SegmentFile,
        offset: Offset,
    ) -> Result<Option<BlockIndex>> {
        let tail = file.cached_tail().await?;
        let (mut low, mut high) = (0, tail.count as usize);
        while low < high {
            let middle = low.midpoint(high);
            let page = self.footer_page(key, file, &tail, middle / PAGE_ENTRIES).await?;
            let entry = page.get(middle % PAGE_ENTRIES * INDEX_ENTRY_BYTES..).unwrap_or_default();
            let Ok(block) = BlockIndex::decode(&mut Reader::new(entry)) else { break };
            if block.next_offset <= offset {
                low = middle + 1;
            } else if offset < block.first_offset {
                high = middle;
            } else {
                let is_within = block.position < tail.footer
                    && (1..=RAW_BYTES_MAX).contains(&(block.len as usize));
                return Ok(is_within.then_some(block));
            }
        }
        Ok(None)
    }

    async fn footer_page(
        &self,
        key: Key,
        file: &SegmentFile,
        tail: &Tail,
        page: usize,
    ) -> Result<Bytes> {
        let first = page * PAGE_ENTRIES;
        let position = tail.footer + (first * INDEX_ENTRY_BYTES) as u64;
        if let Some(page) = self.cache().cached(key, position) {
            return Ok(page);
        }
        let len = PAGE_ENTRIES.min(tail.count as usize - first) * INDEX_ENTRY_BYTES;
        let page = Bytes::from(file.read(position, len).await?);
        self.cache().insert_bytes(key, position, page.clone());
        Ok(page)
    }
}

/// Returns the batch of a block whose range includes `offset`.
fn batch_at(raw: &Bytes, offset: Offset) -> Option<Bytes> {
    let covers = |header: Header| (header.base_offset..header.next_offset()).contains(&offset.0);
    entries(raw)
        .flatten()
        .find(|(kind, batch)| *kind == EntryKind::Batch && Header::parse(batch).is_ok_and(covers))
        .map(|(_, batch)| batch)
}
