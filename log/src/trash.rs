//! Rate-limited file deletion, like RocksDB's trash.
//!
//! Freeing many blocks at once can trigger a large `discard` that stalls syncs. On ext4 with
//! `discard` on a virtual disk, deleting 64 MiB delays all acks by 13 to 19 ms and 256 MiB by 26 to
//! 67 ms, while 4 MiB every 20 ms delays none by more than 1.5 ms. A deleted file is therefore
//! renamed into the `trash` directory and truncated in synced steps. There is no pause between
//! steps while the disk is nearly full.
//!
//! A file is not truncated while a reader holds its `FileGuard`, or before the removal of its old
//! name is durable. Startup resumes files left in the trash. If a crash restored the old name too,
//! only the trash name is removed. After a process crash the renames may be unsynced, so startup
//! syncs all source directories first.

use crate::error::Result;
use millpond_runtime::{File, Open, Rt, Runtime, limits::BLOCK_BYTES};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    rc::{Rc, Weak},
};
use tokio::sync::Notify;

/// Queue of files being deleted gradually; one per log directory.
pub struct Trash {
    rt: Runtime,
    dir: PathBuf,
    /// Bytes truncated per step.
    step: u64,
    /// Next file name, as a number.
    next_name: Cell<u64>,
    waiting: RefCell<VecDeque<TrashedFile>>,
    guards: Rc<Guards>,
}

/// A file moved to the trash.
#[derive(Debug)]
pub struct TrashedFile {
    path: PathBuf,
    guard: Weak<FileGuard>,
    /// Whether it was found at startup, so that its rename may not be durable.
    found_at_startup: bool,
}

#[derive(Debug, Default)]
struct Guards {
    by_path: RefCell<BTreeMap<PathBuf, Weak<FileGuard>>>,
    /// Signalled when a file is queued or a guard is dropped.
    changed: Notify,
}

/// Guard that keeps an open file from being truncated by the trash.
#[derive(Debug)]
pub struct FileGuard {
    path: PathBuf,
    registry: Rc<Guards>,
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        let mut by_path = self.registry.by_path.borrow_mut();
        // A new file may have reused the path and have its own guard.
        if by_path.get(&self.path).is_some_and(|guard| guard.strong_count() == 0) {
            by_path.remove(&self.path);
        }
        drop(by_path);
        self.registry.changed.notify_one();
    }
}

impl Trash {
    /// Creates an empty trash; `dir` need not exist. `step` is the truncation step in bytes, a
    /// multiple of the block size.
    pub fn new(rt: &Runtime, dir: PathBuf, step: u64) -> Self {
        Self {
            rt: rt.clone(),
            dir,
            step,
            next_name: Cell::new(0),
            waiting: RefCell::default(),
            guards: Rc::default(),
        }
    }

    /// Opens the trash and queues the files already in `dir`.
    pub async fn open(rt: &Runtime, dir: PathBuf, step: u64) -> Result<Self> {
        let names = match rt.list(&dir).await {
            Ok(names) => names,
            Err(error) if error.is_not_found() => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let trash = Self::new(rt, dir, step);
        for name in names {
            let path = trash.dir.join(&name);
            let Ok(number) = name.parse::<u64>() else {
                tracing::warn!(
                    file = %path.display(),
                    "ignoring unknown file in the trash directory"
                );
                continue;
            };
            trash.next_name.set(trash.next_name.get().max(number.saturating_add(1)));
            trash.waiting.borrow_mut().push_back(TrashedFile {
                path,
                guard: Weak::new(),
                found_at_startup: true,
            });
        }
        Ok(trash)
    }

    /// Returns a guard that keeps the file at `path` intact. Call before opening the file.
    pub fn guard(&self, path: &Path) -> Rc<FileGuard> {
        let mut by_path = self.guards.by_path.borrow_mut();
        if let Some(guard) = by_path.get(path).and_then(Weak::upgrade) {
            return guard;
        }
        let guard =
            Rc::new(FileGuard { path: path.to_path_buf(), registry: Rc::clone(&self.guards) });
        by_path.insert(path.to_path_buf(), Rc::downgrade(&guard));
        guard
    }

    /// Moves a file to the trash. Sync its directory, then call `enqueue`; otherwise the next
    /// startup deletes it.
    pub async fn take(&self, path: &Path) -> Result<Option<TrashedFile>> {
        let number = self.next_name.get();
        self.next_name.set(number + 1);
        let to = self.dir.join(number.to_string());
        match self.rename(path, &to).await {
            Ok(()) => {}
            // The rename may need a new directory block; delete directly instead.
            Err(error) if error.is_disk_full() => {
                return Ok(self.rt.remove(path).await.map(|()| None)?);
            }
            Err(error) => return Err(error.into()),
        }
        let guard = self.guards.by_path.borrow_mut().remove(path).unwrap_or_default();
        Ok(Some(TrashedFile { path: to, guard, found_at_startup: false }))
    }

    async fn rename(&self, path: &Path, to: &Path) -> millpond_runtime::Result<()> {
        match self.rt.rename(path, to).await {
            // Either the trash directory does not exist yet, or the file is missing.
            Err(error) if error.is_not_found() => {
                self.rt.create_dir_all(&self.dir).await?;
                if let Some(parent) = self.dir.parent() {
                    self.rt.sync_dir(parent).await?;
                }
                self.rt.rename(path, to).await
            }
            renamed => renamed,
        }
    }

    /// Queues files for deletion. Their renames must be durable.
    pub fn enqueue(&self, taken: impl IntoIterator<Item = TrashedFile>) {
        self.waiting.borrow_mut().extend(taken);
        self.guards.changed.notify_one();
    }

    /// Moves files of one directory to the trash, syncs the directory and queues them.
    pub async fn take_all(
        &self,
        dir: &Path,
        names: impl IntoIterator<Item = String>,
    ) -> Result<()> {
        let mut taken = Vec::new();
        for name in names {
            taken.push(self.take(&dir.join(name)).await?);
        }
        if !taken.is_empty() {
            self.rt.sync_dir(dir).await?;
        }
        self.enqueue(taken.into_iter().flatten());
        Ok(())
    }

    /// Returns the number of queued files.
    pub fn len(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Takes the next file that has no guard.
    fn next(&self) -> Option<TrashedFile> {
        let mut waiting = self.waiting.borrow_mut();
        let at = waiting.iter().position(|taken| taken.guard.strong_count() == 0)?;
        waiting.remove(at)
    }

    /// Returns the trash directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Waits until a file is queued or a guard is dropped.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> {
        self.guards.changed.notified()
    }

    /// Makes the files found at startup safe to delete. `root` is the log directory.
    pub(crate) async fn resume(&self, root: &Path, stopping: impl Fn() -> bool) {
        if self.len() > 0
            && let Err(error) = self.sync_origins(root, stopping).await
        {
            // Do not truncate files whose old names may reappear.
            tracing::warn!(
                %error,
                "directory sync failed; trashed files are kept until the next start"
            );
            self.waiting.borrow_mut().retain(|taken| !taken.found_at_startup);
        }
    }

    /// Deletes the next unguarded file, calling `throttle` with the bytes freed by each step.
    /// Returns false if there is no such file.
    pub(crate) async fn delete_next(
        &self,
        stopping: impl Fn() -> bool,
        throttle: impl AsyncFn(u64),
    ) -> bool {
        let Some(TrashedFile { path, .. }) = self.next() else { return false };
        if let Err(error) = self.delete_gradually(&path, stopping, throttle).await {
            tracing::warn!(
                file = %path.display(),
                %error,
                "failed to delete a trashed file; it is kept until the next start"
            );
        }
        true
    }

    /// Syncs all directories that files were taken from.
    async fn sync_origins(&self, root: &Path, stopping: impl Fn() -> bool) -> Result<()> {
        let groups = root.join("groups");
        let mut dirs = vec![root.join("journal"), groups.clone()];
        match self.rt.list(&groups).await {
            Ok(names) => dirs.extend(names.into_iter().map(|name| groups.join(name))),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        for dir in dirs {
            // Nothing is truncated after a stop, so do not delay shutdown with thousands of syncs.
            if stopping() {
                break;
            }
            match self.rt.sync_dir(&dir).await {
                // A removed directory cannot restore a name.
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Unlinks `path` and returns true if the file has another name, which may be in use. A crash
    /// can leave a renamed file with both names.
    async fn removed_extra_name(&self, path: &Path) -> Result<bool> {
        let is_extra = self.rt.links(path).await? > 1;
        if is_extra {
            self.rt.remove(path).await?;
        }
        Ok(is_extra)
    }

    /// Truncates a file in steps, then removes it.
    async fn delete_gradually(
        &self,
        path: &Path,
        stopping: impl Fn() -> bool,
        throttle: impl AsyncFn(u64),
    ) -> Result<()> {
        if self.removed_extra_name(path).await? {
            return Ok(());
        }
        let file = self.rt.open(path, Open::ReadWrite).await?;
        let mut left = file.len().await?;
        while left > self.step && !stopping() {
            left = (left - self.step).next_multiple_of(BLOCK_BYTES as u64);
            file.truncate(left).await?;
            file.sync().await?;
            throttle(self.step).await;
        }
        file.close().await?;
        if left <= self.step {
            self.rt.remove(path).await?;
            throttle(left).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
