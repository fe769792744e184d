//! Term lookups in the segments of a group.

use super::{chunk::entries, group::GroupSegments};
use crate::{entry::EntryKind, error::Result};
use millpond_batch::Header;
use millpond_runtime::{Index, Offset, Term};

impl GroupSegments {
    /// Returns the offset of entry `index`, the first with a term after `term`; `None` if the
    /// segments end before it. After compaction the result may be too high but never too low.
    pub async fn offset_after_term(&self, index: Index, term: Term) -> Result<Option<Offset>> {
        let Some((opened, sealed)) = self.first_past(|_, last_index| last_index < index).await?
        else {
            return Ok(None);
        };
        let (_, name, _) = opened.key;
        let Some(first) =
            opened.index.get(opened.index.partition_point(|block| block.term <= term))
        else {
            // Nothing of later terms is left of the segment.
            return Ok(sealed.map(|sealed| sealed.next_offset));
        };
        if name.generation == 0 {
            return Ok(Some(first.first_offset));
        }
        // The block's range may start with a compaction gap that held the last records of the
        // earlier term.
        let raw = opened.block(self.cache().rt(), first).await?;
        let batch = entries(&raw).flatten().find(|(kind, _)| *kind == EntryKind::Batch);
        let header = batch.and_then(|(_, batch)| Header::parse(&batch).ok());
        Ok(Some(header.map_or(first.next_offset, |header| Offset(header.base_offset))))
    }

    /// Returns the term of the first retained record at or after `offset`; `None` past the
    /// segments.
    pub async fn term_at(&self, offset: Offset) -> Result<Option<Term>> {
        let Some((opened, _)) = self.first_past(|next_offset, _| next_offset <= offset).await?
        else {
            return Ok(None);
        };
        let at = opened.index.partition_point(|block| block.next_offset <= offset);
        Ok(opened.index.get(at).or(opened.index.last()).map(|block| block.term))
    }
}
