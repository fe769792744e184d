//! The simulated disk of one node: a model without time, driven by `file` through the executor.
//!
//! Each file is an inode with two images. The running node reads `visible`; `stable` is guaranteed
//! to survive a power failure. `dirty` lists the changes between them in completion order, so
//! `visible` = `stable` + `dirty`. A sync applies to `stable` the changes that completed before it
//! was called. Directories also have `visible` and `stable` entries, and `names` lists the changes
//! between them.
//!
//! A power failure ([`crash`]) keeps, drops or tears each 512-byte sector of each dirty or
//! in-flight write, and keeps or drops each length and directory change. Directories give only
//! POSIX guarantees, which are weaker than those of ext4's journal:
//! - A synced file may be lost if its directory was not synced.
//! - A directory made by `create_dir_all` is durable only after its *parent* is synced.
//! - A renamed file may have the old name, the new name or both. It has neither only if the old
//!   name was not synced.
//! - A name replaced by a rename never disappears.
//!
//! A failed directory sync has one of two outcomes, as in ext4, XFS and Btrfs (Rebello et al., Can
//! Applications Recover from fsync Failures?, ATC 2020). Either the changes remain and a later sync
//! covers them, or the file system aborts its journal and becomes read-only. In that case a restart
//! remounts it, as after a power failure.

mod crash;
pub(crate) mod image;
mod names;

use super::{
    faults::{DiskFault, DiskOp},
    rng::SimRng,
};
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use image::Image;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The number of an inode. Never reused.
pub(crate) type Ino = u64;

/// Sector size in bytes: the unit that a crash keeps, drops or tears.
pub(crate) const SECTOR: u64 = 512;

/// Total size that `space` reports without a quota.
const UNLIMITED: u64 = 1 << 40;

/// The root directory.
const ROOT: Ino = 1;

/// One node's disk. Cloning is cheap: pages are shared until written.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    inodes: BTreeMap<Ino, Inode>,
    next_ino: Ino,
    /// Changes of entries that no `sync_dir` has covered, in order.
    names: Vec<NameChange>,
    /// Next sequence number for data and name changes. A sync covers the changes numbered before it
    /// began.
    next_seq: u64,
    /// Writes submitted and not yet completed.
    unfinished: BTreeMap<u64, Unfinished>,
    /// Sectors that return EIO until they are rewritten.
    bad: BTreeSet<(Ino, u64)>,
    /// Pending injected faults, each with the path substring that it applies to.
    injected: Vec<(String, DiskFault)>,
    quota: Option<u64>,
    /// Whether the file system has aborted its journal and is read-only until remounted.
    read_only: bool,
    /// Multiplies every latency.
    pub(crate) slowness: u64,
    /// Total bytes returned by reads.
    pub(crate) read_bytes: u64,
}

#[derive(Clone, Debug)]
enum Inode {
    Dir(Dir),
    File(FileNode),
}

#[derive(Clone, Debug, Default)]
struct Dir {
    visible: BTreeMap<String, Ino>,
    stable: BTreeMap<String, Ino>,
}

#[derive(Clone, Debug, Default)]
struct FileNode {
    visible: Image,
    stable: Image,
    dirty: Vec<Dirty>,
    /// Synced writes that extended `stable` without making the new length durable.
    growths: Vec<Growth>,
    handles: u32,
}

/// A file extension that a power failure may undo.
#[derive(Clone, Copy, Debug)]
struct Growth {
    seq: u64,
    /// The length before.
    from: u64,
}

#[derive(Clone, Debug)]
struct Dirty {
    seq: u64,
    change: Change,
}

#[derive(Clone, Debug)]
enum Change {
    Write { position: u64, data: Bytes },
    Truncate { len: u64 },
}

#[derive(Clone, Debug)]
struct Unfinished {
    ino: Ino,
    position: u64,
    data: Bytes,
}

/// A change of a directory entry: it now points to `to`, or is removed.
#[derive(Clone, Debug)]
struct NameChange {
    seq: u64,
    dir: Ino,
    name: String,
    to: Option<Ino>,
    /// The second half of a rename: happens only if the change of this number (the new name) does.
    only_after: Option<u64>,
    /// Dropped by [`DiskFault::DirChangesDropped`]: no later sync covers it.
    dropped: bool,
}

impl Change {
    fn apply(&self, image: &mut Image) {
        match self {
            Self::Write { position, data } => image.write(*position, data),
            Self::Truncate { len } => image.truncate(*len),
        }
    }
}

impl FileNode {
    /// Recomputes `visible` after `stable` or `dirty` changed.
    fn rebuild_visible(&mut self) {
        self.visible = self.stable.clone();
        for dirty in &self.dirty {
            dirty.change.apply(&mut self.visible);
        }
    }

    fn stabilise(&mut self, before: u64) {
        let (stable, dirty) = (&mut self.stable, &mut self.dirty);
        dirty.retain(|one| {
            let covered = one.seq < before;
            if covered {
                one.change.apply(stable);
            }
            !covered
        });
        self.growths.retain(|growth| growth.seq >= before);
    }
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self {
            inodes: BTreeMap::from([(ROOT, Inode::Dir(Dir::default()))]),
            next_ino: ROOT + 1,
            names: Vec::new(),
            next_seq: 0,
            unfinished: BTreeMap::new(),
            bad: BTreeSet::new(),
            injected: Vec::new(),
            quota: None,
            read_only: false,
            slowness: 1,
            read_bytes: 0,
        }
    }

    /// Returns the sequence number that separates completed changes from later ones.
    pub(crate) fn mark(&self) -> u64 {
        self.next_seq
    }

    fn seq(&mut self) -> u64 {
        self.next_seq += 1;
        self.next_seq - 1
    }

    fn file(&self, ino: Ino) -> io::Result<&FileNode> {
        match self.inodes.get(&ino) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn file_mut(&mut self, ino: Ino) -> io::Result<&mut FileNode> {
        match self.inodes.get_mut(&ino) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub(crate) fn len(&self, ino: Ino) -> io::Result<u64> {
        self.file(ino).map(|file| file.visible.len())
    }

    /// Completes a read and returns its data.
    pub(crate) fn read(
        &mut self,
        path: &Path,
        ino: Ino,
        position: u64,
        len: usize,
        rng: &mut SimRng,
    ) -> io::Result<Vec<u8>> {
        let mut out = self.file(ino)?.visible.read(position, len);
        self.read_bytes += out.len() as u64;
        if out.is_empty() {
            return Ok(out);
        }
        let injected = self
            .take_injected(path, DiskOp::Read, |fault| matches!(fault, DiskFault::ReadError))
            .is_some();
        if injected || rng.chance(rng.plan.read_error) {
            rng.count("read_error");
            let sector = position / SECTOR + rng.below((out.len() as u64).div_ceil(SECTOR));
            self.bad.insert((ino, sector));
        }
        let end = (position + out.len() as u64).div_ceil(SECTOR);
        if self.bad.range((ino, position / SECTOR)..(ino, end)).next().is_some() {
            rng.count("read_of_bad_sector");
            return Err(eio());
        }
        // Any subset of the sectors of an in-flight write may be visible.
        for write in self.unfinished.values().filter(|write| write.ino == ino) {
            overlay_some(&mut out, position, write, rng);
        }
        Ok(out)
    }

    /// Starts a write. From now on a crash may persist parts of it.
    pub(crate) fn begin_write(&mut self, ino: Ino, position: u64, data: Bytes) -> u64 {
        let id = self.seq();
        self.unfinished.insert(id, Unfinished { ino, position, data });
        id
    }

    /// Discards an in-flight write whose future was dropped.
    pub(crate) fn cancel_write(&mut self, id: u64) {
        self.unfinished.remove(&id);
    }

    /// Completes a write, possibly with a fault.
    pub(crate) fn finish_write(
        &mut self,
        path: &Path,
        id: u64,
        rng: &mut SimRng,
    ) -> io::Result<()> {
        let Some(Unfinished { ino, mut position, data }) = self.unfinished.remove(&id) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        self.refuse_if_read_only()?;
        let injected =
            self.take_injected(path, DiskOp::Write, |fault| !matches!(fault, DiskFault::Stall(_)));
        let needed = self.file(ino)?.visible.would_allocate(position, data.len());
        if injected == Some(DiskFault::NoSpace) || needed > self.free() {
            rng.count("no_space");
            self.write_what_fits(ino, position, &data, rng)?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        if injected == Some(DiskFault::WriteError) || rng.chance(rng.plan.write_error) {
            rng.count("write_error");
            for (at, piece) in pieces(position, &data) {
                if rng.coin() {
                    self.write(ino, at, piece)?;
                }
            }
            return Err(eio());
        }
        let blocks = match injected {
            Some(DiskFault::Misdirected { blocks }) => blocks,
            _ if rng.chance(rng.plan.misdirected_write) => 4 - rng.below(8) as i64,
            _ => 0,
        };
        let target = position.saturating_add_signed(blocks * BLOCK_BYTES as i64);
        if target != position {
            rng.count("misdirected_write");
            position = target;
        }
        self.write(ino, position, data)
    }

    /// A full disk may take the first blocks of a write before it refuses.
    fn write_what_fits(
        &mut self,
        ino: Ino,
        position: u64,
        data: &Bytes,
        rng: &mut SimRng,
    ) -> io::Result<()> {
        let (visible, free) = (&self.file(ino)?.visible, self.free());
        let fits =
            |blocks: &u64| visible.would_allocate(position, *blocks as usize * BLOCK_BYTES) <= free;
        let most =
            (0..data.len().div_ceil(BLOCK_BYTES) as u64).take_while(fits).last().unwrap_or(0);
        let len = rng.within(0..=most) as usize * BLOCK_BYTES;
        if len > 0 { self.write(ino, position, data.slice(..len)) } else { Ok(()) }
    }

    fn write(&mut self, ino: Ino, position: u64, data: Bytes) -> io::Result<()> {
        let seq = self.seq();
        let sectors = position / SECTOR..(position + data.len() as u64).div_ceil(SECTOR);
        if !self.bad.is_empty() {
            self.bad.retain(|(of, sector)| *of != ino || !sectors.contains(sector));
        }
        let file = self.file_mut(ino)?;
        file.visible.write(position, &data);
        file.dirty.push(Dirty { seq, change: Change::Write { position, data } });
        Ok(())
    }

    /// Truncates or extends the visible image.
    pub(crate) fn truncate(&mut self, ino: Ino, len: u64) -> io::Result<()> {
        self.refuse_if_read_only()?;
        let seq = self.seq();
        let file = self.file_mut(ino)?;
        file.visible.truncate(len);
        file.dirty.push(Dirty { seq, change: Change::Truncate { len } });
        Ok(())
    }

    /// Ends a sync that began at `mark`.
    pub(crate) fn sync(
        &mut self,
        path: &Path,
        ino: Ino,
        mark: u64,
        rng: &mut SimRng,
    ) -> io::Result<()> {
        self.refuse_if_read_only()?;
        let injected = self
            .take_injected(path, DiskOp::Sync, |fault| matches!(fault, DiskFault::SyncError))
            .is_some();
        if injected || rng.chance(rng.plan.sync_error) {
            rng.count("sync_error");
            self.drop_dirty(ino, mark, rng)?;
            return Err(eio());
        }
        self.file_mut(ino)?.stabilise(mark);
        Ok(())
    }

    /// Completes a synced write that began before `mark`. As on ext4 before Linux 6.7, a new file
    /// length is not yet durable.
    pub(crate) fn sync_write(
        &mut self,
        path: &Path,
        ino: Ino,
        mark: u64,
        rng: &mut SimRng,
    ) -> io::Result<()> {
        let (from, growths) = (self.file(ino)?.stable.len(), self.file(ino)?.growths.clone());
        self.sync(path, ino, mark, rng)?;
        let seq = self.seq();
        let file = self.file_mut(ino)?;
        file.growths = growths;
        if file.stable.len() > from {
            file.growths.push(Growth { seq, from });
        }
        Ok(())
    }

    fn refuse_if_read_only(&self) -> io::Result<()> {
        if self.read_only { Err(io::Error::from_raw_os_error(libc::EROFS)) } else { Ok(()) }
    }

    /// Returns the extra latency of an operation due to an injected or planned stall.
    pub(crate) fn stall(&mut self, path: &Path, op: DiskOp, rng: &mut SimRng) -> Duration {
        if let Some(DiskFault::Stall(by)) =
            self.take_injected(path, op, |fault| matches!(fault, DiskFault::Stall(_)))
        {
            rng.count("disk_stall");
            return by;
        }
        if rng.fault("disk_stall", rng.plan.disk_stall) {
            return Duration::from_micros(rng.skewed(1_000..=10_000_000));
        }
        Duration::ZERO
    }

    /// Injects `fault` into the next matching operation on a path that contains `piece`.
    pub(crate) fn inject(&mut self, piece: &str, fault: DiskFault) {
        self.injected.push((piece.to_owned(), fault));
    }

    pub(crate) fn clear_faults(&mut self) {
        self.injected.clear();
        self.slowness = 1;
    }

    fn take_injected(
        &mut self,
        path: &Path,
        op: DiskOp,
        kind: impl Fn(&DiskFault) -> bool,
    ) -> Option<DiskFault> {
        if self.injected.is_empty() {
            return None;
        }
        let path = path.to_string_lossy();
        let found = self
            .injected
            .iter()
            .position(|(piece, fault)| path.contains(piece) && fault.fits(op) && kind(fault))?;
        Some(self.injected.remove(found).1)
    }

    pub(crate) fn set_quota(&mut self, bytes: Option<u64>) {
        self.quota = bytes;
    }

    pub(crate) fn total(&self) -> u64 {
        self.quota.unwrap_or(UNLIMITED)
    }

    /// Bytes that can still be written to new places. Removed files count until their last handle
    /// closes.
    pub(crate) fn free(&self) -> u64 {
        let Some(quota) = self.quota else { return UNLIMITED / 2 };
        let linked = self.linked();
        let used = self.inodes.iter().filter_map(|(ino, inode)| match inode {
            Inode::File(file) if file.handles > 0 || linked.contains(ino) => {
                Some(file.visible.allocated())
            }
            _ => None,
        });
        quota.saturating_sub(used.sum())
    }

    /// Inodes that a visible name leads to.
    fn linked(&self) -> BTreeSet<Ino> {
        let dirs = self
            .inodes
            .values()
            .filter_map(|inode| if let Inode::Dir(dir) = inode { Some(dir) } else { None });
        dirs.flat_map(|dir| dir.visible.values().copied()).collect()
    }

    pub(crate) fn opened(&mut self, ino: Ino) -> io::Result<()> {
        self.file_mut(ino)?.handles += 1;
        Ok(())
    }

    pub(crate) fn closed(&mut self, ino: Ino) {
        if let Ok(file) = self.file_mut(ino) {
            assert!(file.handles > 0, "inode {ino} was closed more often than opened");
            file.handles -= 1;
        }
    }

    /// Returns the durable contents of a file, looked up by its visible name.
    pub(crate) fn stable_image(&self, path: &Path) -> io::Result<&Image> {
        let ino = self.resolve(path)?;
        self.file(ino).map(|file| &file.stable)
    }

    /// Returns the contents of a file as the node sees them.
    pub(crate) fn visible_image(&self, path: &Path) -> io::Result<&Image> {
        let ino = self.resolve(path)?;
        self.file(ino).map(|file| &file.visible)
    }

    /// Silently corrupts one byte in the stable and visible images.
    pub(crate) fn flip(&mut self, path: &Path, position: u64, mask: u8) -> io::Result<()> {
        let ino = self.resolve(path)?;
        self.flip_inode(ino, position, mask)
    }

    fn flip_inode(&mut self, ino: Ino, position: u64, mask: u8) -> io::Result<()> {
        let file = self.file_mut(ino)?;
        let byte = file.stable.read(position, 1);
        let Some(byte) = byte.first() else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        file.stable.write(position, &Bytes::copy_from_slice(&[byte ^ mask]));
        file.rebuild_visible();
        Ok(())
    }

    /// Makes the sector at `position` return EIO until it is rewritten.
    pub(crate) fn mark_bad_sector(&mut self, path: &Path, position: u64) -> io::Result<()> {
        let ino = self.resolve(path)?;
        self.bad.insert((ino, position / SECTOR));
        Ok(())
    }

    /// Whether everything visible would survive a power cut.
    pub(crate) fn is_clean(&self) -> bool {
        let clean = |inode: &Inode| {
            matches!(inode, Inode::Dir(_))
                || matches!(
                    inode,
                    Inode::File(file) if file.dirty.is_empty() && file.growths.is_empty()
                )
        };
        self.names.is_empty() && self.unfinished.is_empty() && self.inodes.values().all(clean)
    }

    /// Every visible file with its length, sorted by path.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let mut found = Vec::new();
        self.walk(ROOT, Path::new("/"), &mut |path, ino| {
            if let Ok(file) = self.file(ino) {
                found.push((path.to_owned(), file.visible.len()));
            }
        });
        found.sort();
        found
    }
}

pub(crate) fn eio() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

/// The 512-byte pieces of a write, each with its position.
fn pieces(position: u64, data: &Bytes) -> impl Iterator<Item = (u64, Bytes)> {
    let sector = SECTOR as usize;
    (0..data.len())
        .step_by(sector)
        .map(move |at| (position + at as u64, data.slice(at..data.len().min(at + sector))))
}

/// Copies random sectors of an in-flight write into a read's result.
fn overlay_some(out: &mut [u8], position: u64, write: &Unfinished, rng: &mut SimRng) {
    let out_end = position + out.len() as u64;
    // No sector, all sectors, or each with probability 1/2.
    let p = [0.0, 1.0, 0.5][rng.index(3)];
    for (at, piece) in pieces(write.position, &write.data) {
        if at >= position && at + piece.len() as u64 <= out_end && rng.chance(p) {
            let from = (at - position) as usize;
            out[from..from + piece.len()].copy_from_slice(&piece);
        }
    }
}
