//! The contents of a file: memory-mapped where that is safe, otherwise copied.
//!
//! A running server truncates even sealed segments when it deletes them, and access to a truncated
//! mapping raises SIGBUS. A segment is therefore mapped only under the lock of its data directory.
#![expect(unsafe_code, reason = "the compiler cannot know that a mapped file does not change")]

use crate::serve::LOCK_NAME;
use memmap2::{Advice, Mmap};
use std::{
    fs::{self, File},
    io,
    ops::Deref,
    path::Path,
};

/// Depth of a segment in the data directory: `core-NN/groups/GROUP/SEGMENT`.
const SEGMENT_DEPTH: usize = 4;

/// The bytes of a file.
pub(super) enum Contents {
    /// A segment of a stopped node. The lock keeps a server from starting.
    Mapped { map: Mmap, _lock: File },
    /// Any other file.
    Copied(Vec<u8>),
}

impl Contents {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        Self::map_segment(path).map_or_else(|| fs::read(path).map(Self::Copied), Ok)
    }

    fn map_segment(path: &Path) -> Option<Self> {
        let path = fs::canonicalize(path).ok()?;
        if path.extension()? != "seg" {
            return None;
        }
        let lock = File::open(path.ancestors().nth(SEGMENT_DEPTH)?.join(LOCK_NAME)).ok()?;
        lock.try_lock_shared().ok()?;
        let file = File::open(&path).ok()?;
        // SAFETY: a server changes segments only while it holds the lock exclusively, and the
        // shared lock outlives the mapping.
        let map = unsafe { Mmap::map(&file) }.ok()?;
        // An unreadable sector would raise SIGBUS too. Here it is an error.
        map.advise(Advice::PopulateRead).ok()?;
        Some(Self::Mapped { map, _lock: lock })
    }
}

impl Deref for Contents {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Mapped { map, .. } => map,
            Self::Copied(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_mapped_only_while_no_server_can_truncate_it() -> io::Result<()> {
        let data = tempfile::tempdir()?;
        let group = data.path().join("core-00/groups/1");
        fs::create_dir_all(&group)?;
        let (segment, bytes) = (group.join("0.seg"), [7; 8192]);
        fs::write(&segment, bytes)?;
        let server = File::create(data.path().join(LOCK_NAME))?;

        let offline = Contents::read(&segment)?;
        assert!(matches!(offline, Contents::Mapped { .. }) && *offline == bytes);
        assert!(server.try_lock().is_err());
        drop(offline);

        server.lock()?;
        let online = Contents::read(&segment)?;
        fs::write(&segment, [])?;
        assert_eq!(*online, bytes);
        Ok(())
    }
}
