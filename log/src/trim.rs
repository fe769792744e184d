//! Trimming: advances a group's log start offset, on request or for retention.
//!
//! Readers see the new start at once. Memory and segments are freed only after the `Trim` frame is
//! synced, so recovery never refers to deleted data.

use crate::{
    error::{LogError, Result},
    journal::{batch::AfterSync, format::FrameKind, layout::Class},
    log::Log,
    log_dir::LogDir,
    lsn::Lsn,
};
use bytes::BufMut;
use millpond_runtime::{GroupId, Offset, Rt};

/// Grace period for reads from the previous log start offset. See
/// [`crate::group::Group::readable_from`].
const FORMER_START_MS: i64 = 5 * 1000;

impl Log {
    /// Advances the log start offset to `before`, at most to the high watermark. Never moves it
    /// back. A collection's log must suffice to rebuild its store, so only that of a retired shard
    /// may be trimmed.
    pub fn trim(&self, group: GroupId, before: Offset) -> Result<Lsn> {
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.former_start = None;
        }
        self.log_dir.trim(group, before, Class::Control)
    }

    /// Advances the log start offset of a plain topic as retention does: for a few seconds, reads
    /// of the removed offsets continue at the new start.
    pub fn expire(&self, group: GroupId, before: Offset) -> Result<()> {
        assert!(!self.is_collection(group), "the log of a collection is never trimmed");
        self.log_dir.expire(group, before)
    }

    /// Sets the clock for retention and compaction, and selects the groups that this node applies
    /// retention to.
    ///
    /// `clock_ms` returns Unix milliseconds, or `None` to suspend age-based decisions. Retention by
    /// age or size runs only while `decides` returns true; followers are trimmed by their leader
    /// through [`Log::trim`]. Neither closure may call into the log except to read state.
    pub fn set_retention_rules(
        &self,
        clock_ms: impl Fn() -> Option<i64> + 'static,
        decides: impl Fn(GroupId) -> bool + 'static,
    ) {
        self.log_dir.clock.set_source(Box::new(clock_ms));
        self.log_dir.set_retention_filter(Box::new(decides));
    }
}

impl LogDir {
    /// Implements [`Log::expire`].
    pub(crate) fn expire(&self, group: GroupId, before: Offset) -> Result<()> {
        let until_ms = self.rt.wall_ms().saturating_add(FORMER_START_MS);
        let former = self.groups.borrow().get(group).map(|g| (g.start_offset, until_ms));
        self.trim(group, before, Class::Reclaim)?;
        if let Some(g) = self.groups.borrow_mut().get_mut(group) {
            g.former_start = former;
        }
        Ok(())
    }

    /// Trims like [`Log::trim`]. `class` selects the journal reserve that the frame may use.
    pub(crate) fn trim(&self, group: GroupId, before: Offset, class: Class) -> Result<Lsn> {
        let (before, flushed) = {
            let groups = self.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            let before = before.min(g.high_watermark());
            match g.trimmed(before) {
                Some(flushed) => (before, flushed),
                None => return Ok(self.journal.last_lsn()),
            }
        };
        let mut payload = Vec::with_capacity(64);
        payload.put_u64_le(before.0);
        flushed.encode(&mut payload);
        let lsn = self.put_control(
            class,
            FrameKind::Trim,
            group,
            &payload,
            Some(AfterSync::Trimmed(group, before)),
        )?;
        if let Some(g) = self.groups.borrow_mut().get_mut(group) {
            g.apply_trim(before, flushed).expect("both offsets were taken from the group just now");
        }
        self.store.trimmed(group, before, lsn);
        Ok(lsn)
    }
}
