//! Checks the segments of a group against their checksums and indexes, past all caches.
//!
//! Flushes, trims and compactions go on meanwhile. A segment that they remove is skipped.

use super::{
    file::{Bound, corrupt},
    format::{BlockIndex, Damage, SegmentName},
    group::GroupSegments,
    opened::Opened,
};
use crate::error::{LogError, Result};
use millpond_runtime::{Offset, Rt};

/// What opening a segment and reading its header and index counts as, in bytes.
const METADATA_BYTES: u64 = 64 << 10;

impl GroupSegments {
    /// Checks every block of every segment. Awaits `pace` with the bytes of each read.
    pub(crate) async fn verify(&self, pace: &impl AsyncFn(u64)) -> Result<()> {
        // Appends may be faster than the verification.
        let (mut from, end) = (Offset(0), self.next_offset().unwrap_or_default());
        while let Some(sealed) = self.sealed_past(from).filter(|_| from < end) {
            let verified = async {
                let opened = self.open_sealed(&sealed).await?;
                self.verify_one(&opened, Bound::Sealed, sealed.next_offset, pace).await
            };
            self.unless_removed(sealed.name, verified.await)?;
            from = sealed.next_offset;
        }
        let Some(name) = self.active_mark().map(|mark| mark.name) else { return Ok(()) };
        let verified = async {
            // It may have grown since, or been sealed and another one begun.
            match (self.open_active().await?, self.active_mark()) {
                (Some(opened), Some(end)) if opened.key == self.key(end.name) => {
                    let bound = Bound::Position(end.position);
                    self.verify_one(&opened, bound, end.next_offset, pace).await
                }
                _ => Ok(()),
            }
        };
        self.unless_removed(name, verified.await)
    }

    /// Drops the error of a segment that has been removed. The file of any other must exist.
    fn unless_removed(&self, name: SegmentName, verified: Result<()>) -> Result<()> {
        match verified {
            Err(_) if !self.contains(name) => Ok(()),
            Err(LogError::Io(error)) if error.is_not_found() => {
                Err(corrupt(&self.path(name), 0, 0, Damage("the file is missing".into())))
            }
            verified => verified,
        }
    }

    async fn verify_one(
        &self,
        opened: &Opened,
        bound: Bound,
        end: Offset,
        pace: &impl AsyncFn(u64),
    ) -> Result<()> {
        opened.file.verify_metadata(self.cache().rt(), bound, &opened.index).await?;
        pace(METADATA_BYTES).await;
        let mut before: Option<&BlockIndex> = None;
        for block in opened.index.iter() {
            let follows = before.is_none_or(|b| {
                b.next_offset == block.first_offset
                    && b.first_index <= block.first_index
                    && b.term <= block.term
            });
            if !follows {
                let what = format!(
                    "a block from offset {} in term {} does not follow the one before",
                    block.first_offset, block.term
                );
                return Err(corrupt(
                    &opened.file.path,
                    block.position,
                    u64::from(block.len),
                    Damage(what),
                ));
            }
            // Multi-block reads include the gaps between blocks, so these must be readable too.
            if let Some(gap) =
                before.and_then(|b| block.position.checked_sub(b.end())).filter(|gap| *gap > 0)
            {
                opened.file.read(block.position - gap, gap as usize).await?;
            }
            opened.file.verify_block(block).await?;
            before = Some(block);
            pace(block.len.into()).await;
            self.cache().rt().yield_if_needed().await;
            if !self.contains(opened.key.1) {
                // The trash cannot free the file while it is open.
                return Ok(());
            }
        }
        let found = before.map_or(opened.key.1.base_offset, |last| last.next_offset);
        if found > end {
            let what = format!("blocks up to offset {found}, where the segment ends at {end}");
            return Err(corrupt(&opened.file.path, 0, 0, Damage(what)));
        }
        Ok(())
    }
}
