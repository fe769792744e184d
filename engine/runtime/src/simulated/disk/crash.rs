//! Disk state after a power failure, a process exit or a failed sync.

use super::{Change, Dirty, Disk, FileNode, Ino, Inode, NameChange, ROOT, SECTOR, pieces};
use crate::simulated::rng::SimRng;
use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    path::{Path, PathBuf},
};

/// Outcome of an unsynced write in a crash. Often all or nothing, because independent choices per
/// sector would almost never keep a whole write.
#[derive(Clone, Copy)]
enum WriteOutcome {
    Kept,
    Dropped,
    /// The pieces before this one are kept.
    Prefix(u64),
    /// Each sector is torn with probability 1/16, and otherwise kept with this probability.
    Mixed(f64),
}

impl WriteOutcome {
    fn draw(pieces: u64, rng: &mut SimRng) -> Self {
        match rng.below(8) {
            0 | 1 => Self::Kept,
            2 | 3 => Self::Dropped,
            4 => Self::Prefix(rng.below(pieces.max(1))),
            5 => Self::Mixed(0.1),
            6 => Self::Mixed(0.5),
            _ => Self::Mixed(0.9),
        }
    }
}

impl Disk {
    /// Simulates a power failure: unsynced changes are kept, lost or torn per sector, then the
    /// plan's corruption is injected.
    pub(crate) fn crash(&mut self, rng: &mut SimRng) {
        self.remount(rng);
        self.inject_corruption(rng);
    }

    /// Resolves unsynced changes as in a power failure and makes the disk writable again.
    fn remount(&mut self, rng: &mut SimRng) {
        self.read_only = false;
        for write in mem::take(&mut self.unfinished).into_values() {
            let change = Change::Write { position: write.position, data: write.data };
            let seq = self.seq();
            if let Ok(file) = self.file_mut(write.ino) {
                file.dirty.push(Dirty { seq, change });
            }
        }
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                for growth in mem::take(&mut file.growths) {
                    if growth.from < file.stable.len() && rng.coin() {
                        rng.count("synced_length_lost");
                        file.stable.truncate(growth.from);
                    }
                }
                let dirty = mem::take(&mut file.dirty);
                resolve_unsynced(file, dirty, rng);
                file.visible = file.stable.clone();
                file.handles = 0;
            }
        }
        self.resolve_unsynced_names(rng);
        self.forget_unreachable();
    }

    /// Simulates a process exit: written data stays visible and unsynced. A read-only file system
    /// is remounted.
    pub(crate) fn exit(&mut self, rng: &mut SimRng) {
        if self.read_only {
            return self.remount(rng);
        }
        for write in mem::take(&mut self.unfinished).into_values() {
            let kept: Vec<_> = match rng.below(3) {
                0 => Vec::new(),
                1 => vec![(write.position, write.data)],
                _ => pieces(write.position, &write.data).filter(|_| rng.coin()).collect(),
            };
            for (at, piece) in kept {
                self.write(write.ino, at, piece).expect("a file with a write under way exists");
            }
        }
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                file.handles = 0;
            }
        }
    }

    /// Simulates a failed sync: the covered changes are lost half of the time, and otherwise
    /// treated as in a power failure.
    pub(super) fn drop_dirty(&mut self, ino: Ino, mark: u64, rng: &mut SimRng) -> io::Result<()> {
        let file = self.file_mut(ino)?;
        let (covered, later) =
            mem::take(&mut file.dirty).into_iter().partition(|dirty| dirty.seq < mark);
        if rng.coin() {
            resolve_unsynced(file, covered, rng);
        }
        file.dirty = later;
        file.rebuild_visible();
        Ok(())
    }

    fn resolve_unsynced_names(&mut self, rng: &mut SimRng) {
        let mut kept: BTreeSet<u64> = BTreeSet::new();
        let changes = mem::take(&mut self.names);
        for change in &changes {
            let possible = change
                .only_after
                .is_none_or(|link| kept.contains(&link) || !pending(&changes, link));
            if possible && rng.coin() {
                kept.insert(change.seq);
                self.apply_stable(change);
            } else {
                rng.count(if change.only_after.is_some() && possible {
                    "both_names_kept"
                } else {
                    "name_change_lost"
                });
            }
        }
        for inode in self.inodes.values_mut() {
            if let Inode::Dir(dir) = inode {
                dir.visible = dir.stable.clone();
            }
        }
    }

    fn forget_unreachable(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        self.walk(ROOT, Path::new("/"), &mut |_, ino| {
            reachable.insert(ino);
        });
        self.inodes.retain(|ino, _| reachable.contains(ino));
        self.bad.retain(|(ino, _)| reachable.contains(ino));
    }

    fn inject_corruption(&mut self, rng: &mut SimRng) {
        let (bit_rot, lost_name) = (rng.plan.bit_rot, rng.plan.lost_name);
        let files: Vec<(Ino, u64)> = self
            .inodes
            .iter()
            .filter_map(|(ino, inode)| match inode {
                Inode::File(file) if file.stable.len() > 0 => Some((*ino, file.stable.len())),
                _ => None,
            })
            .collect();
        if !files.is_empty() && rng.fault("bit_rot", bit_rot) {
            let (ino, len) = files[rng.index(files.len())];
            let position = rng.below(len);
            let mask = 1 << rng.below(8);
            self.flip_inode(ino, position, mask).expect("a byte of a file that was just found");
        }
        if rng.chance(lost_name) {
            let names = self.files();
            if !names.is_empty() {
                let (path, _) = &names[rng.index(names.len())];
                self.lose_name(path, rng).expect("a name that was just found");
            }
        }
    }

    /// A synced name vanishes, as after a repair of the file system.
    pub(crate) fn lose_name(&mut self, path: &Path, rng: &mut SimRng) -> io::Result<()> {
        self.remove(path)?;
        let change = self.names.pop().expect("remove has pushed one");
        self.apply_stable(&change);
        self.names.retain(|older| older.dir != change.dir || older.name != change.name);
        rng.count("lost_name");
        Ok(())
    }

    /// Replaces all files with the given synced contents, to simulate a wiped disk, a swapped disk
    /// or an old image.
    pub(crate) fn restore(
        &mut self,
        files: &BTreeMap<PathBuf, super::image::Image>,
        rng: &mut SimRng,
    ) {
        let (quota, slowness) = (self.quota, self.slowness);
        *self = Self { quota: None, slowness, ..Self::new() };
        for (path, image) in files {
            if let Some(dir) = path.parent() {
                self.create_dir_all(dir, rng)
                    .expect("paths of a snapshot are files below directories");
            }
            let ino = self.create(path, rng).expect("there is no quota");
            let file = self.file_mut(ino).expect("a file that was just created");
            file.stable = image.clone();
            file.visible = image.clone();
            file.dirty.clear();
        }
        for change in mem::take(&mut self.names) {
            self.apply_stable(&change);
        }
        self.quota = quota;
    }
}

/// Whether the change is still unsynced.
fn pending(changes: &[NameChange], seq: u64) -> bool {
    changes.iter().any(|change| change.seq == seq)
}

/// Decides which unsynced changes of a file survive and applies them to its stable image.
fn resolve_unsynced(file: &mut FileNode, mut dirty: Vec<Dirty>, rng: &mut SimRng) {
    rng.shuffle(&mut dirty);
    for one in dirty {
        match one.change {
            Change::Write { position, data } => resolve_unsynced_write(file, position, &data, rng),
            Change::Truncate { len } if rng.coin() => file.stable.truncate(len),
            Change::Truncate { .. } => rng.count("length_lost"),
        }
    }
    file.stable.clip();
}

fn resolve_unsynced_write(
    file: &mut FileNode,
    position: u64,
    data: &bytes::Bytes,
    rng: &mut SimRng,
) {
    let end = position + data.len() as u64;
    let outcome = WriteOutcome::draw(data.len() as u64 / SECTOR, rng);
    let grows = match outcome {
        WriteOutcome::Kept => true,
        _ => rng.coin(),
    };
    match outcome {
        WriteOutcome::Kept => {
            rng.count("unsynced_write_kept");
            file.stable.put(position, data);
        }
        WriteOutcome::Dropped => rng.count("unsynced_write_lost"),
        WriteOutcome::Prefix(n) => {
            rng.count("unsynced_write_cut");
            file.stable.put(position, &data.slice(..(n * SECTOR) as usize));
        }
        WriteOutcome::Mixed(p) => {
            rng.count("unsynced_write_mixed");
            for (at, piece) in pieces(position, data) {
                if rng.below(16) == 0 {
                    rng.count("sector_torn");
                    let whole = rng.index(piece.len());
                    file.stable.put(at, &piece.slice(..whole));
                } else if rng.chance(p) {
                    file.stable.put(at, &piece);
                }
            }
        }
    }
    if end > file.stable.len() {
        if grows {
            file.stable.set_len(end);
        } else {
            rng.count("length_lost");
        }
    }
}
