//! The store's directory and runtime behind trait objects, so that the crate is compiled once.
//!
//! Each call allocates its future, which is cheap beside the I/O. Cached reads make no call.

use crate::{
    error::{Result, StoreError},
    stats::Counters,
};
use millpond_runtime::{File, IoBuf, IoError, Nanos, Open, Rt, Runtime, SchedulingClass, Space};
use std::{
    ops::Deref,
    path::{Path, PathBuf},
    pin::Pin,
    rc::Rc,
    time::Duration,
};

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
pub(crate) type ReadBytes = Box<dyn Deref<Target = [u8]>>;

/// The operations of [`Rt`] that the store uses. Names are relative to the store's directory.
///
/// A failed sync halts the node, unless disk space or file descriptors have run out.
pub(crate) trait Disk {
    fn dir(&self) -> &Path;
    fn mono(&self) -> Nanos;
    fn rand(&self) -> u64;
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    fn yield_if_needed(&self) -> BoxFuture<'static, ()>;
    /// Spawns a task in the background class.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>);
    /// Creates the directory durably. Its parent must be durable.
    fn create_dir(&self) -> BoxFuture<'_, Result<()>>;
    fn sync_dir(&self) -> BoxFuture<'_, Result<()>>;
    /// Returns the sorted names; none if the directory does not exist.
    fn list(&self) -> BoxFuture<'_, Result<Vec<String>>>;
    fn space(&self) -> BoxFuture<'_, Result<Space>>;
    fn open(&self, name: &str, how: Open) -> BoxFuture<'_, Result<Rc<dyn DiskFile>>>;
    fn rename(&self, from: &str, to: &str) -> BoxFuture<'_, Result<()>>;
    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> BoxFuture<'_, Result<()>>;
}

/// The operations of [`File`] that the store uses. Positions and lengths are whole disk blocks.
pub(crate) trait DiskFile {
    fn len(&self) -> BoxFuture<'_, Result<u64>>;
    /// Reads up to `len` bytes. A failed read is reported as damage.
    fn read(&self, position: u64, len: usize) -> BoxFuture<'_, Result<ReadBytes>>;
    /// Writes `bytes`, and zeros up to the end of the disk block.
    fn write(&self, position: u64, bytes: &[u8]) -> BoxFuture<'_, Result<()>>;
    fn sync(&self) -> BoxFuture<'_, Result<()>>;
    fn truncate(&self, len: u64) -> BoxFuture<'_, Result<()>>;
}

pub(crate) fn new(rt: &Runtime, dir: &Path, counters: Counters) -> Rc<dyn Disk> {
    Rc::new(OnRuntime { rt: rt.clone(), counters, target: dir.to_path_buf() })
}

/// A directory or a file of the runtime `R`.
struct OnRuntime<T> {
    rt: Runtime,
    counters: Counters,
    target: T,
}

impl<T> OnRuntime<T> {
    fn after_sync(&self, result: millpond_runtime::Result<()>) -> Result<()> {
        self.counters.borrow_mut().syncs += 1;
        match result {
            Err(error) if !error.is_disk_full() && !is_out_of_files(&error) => {
                self.rt.halt(&error.to_string())
            }
            result => Ok(result?),
        }
    }
}

/// Whether a directory could not be opened for its sync.
fn is_out_of_files(error: &IoError) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    let IoError::Disk { source, .. } = error else { return false };
    matches!(source.raw_os_error(), Some(ENFILE | EMFILE))
}

impl Disk for OnRuntime<PathBuf> {
    fn dir(&self) -> &Path {
        &self.target
    }

    fn mono(&self) -> Nanos {
        self.rt.mono()
    }

    fn rand(&self) -> u64 {
        self.rt.rand()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.rt.sleep(duration))
    }

    fn yield_if_needed(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.rt.yield_if_needed())
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.rt.spawn(name, SchedulingClass::Background, task);
    }

    fn create_dir(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            self.rt.create_dir_all(self.dir()).await?;
            let parent = self.dir().parent().filter(|parent| !parent.as_os_str().is_empty());
            self.after_sync(self.rt.sync_dir(parent.unwrap_or(Path::new("."))).await)
        })
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { self.after_sync(self.rt.sync_dir(self.dir()).await) })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async {
            match self.rt.list(self.dir()).await {
                Err(error) if error.is_not_found() => Ok(Vec::new()),
                names => Ok(names?),
            }
        })
    }

    fn space(&self) -> BoxFuture<'_, Result<Space>> {
        Box::pin(async { Ok(self.rt.space(self.dir()).await?) })
    }

    fn open(&self, name: &str, how: Open) -> BoxFuture<'_, Result<Rc<dyn DiskFile>>> {
        let path = self.dir().join(name);
        Box::pin(async move {
            let target = self.rt.open(&path, how).await?;
            let (rt, counters) = (self.rt.clone(), Rc::clone(&self.counters));
            Ok(Rc::new(OnRuntime { rt, counters, target }) as Rc<dyn DiskFile>)
        })
    }

    fn rename(&self, from: &str, to: &str) -> BoxFuture<'_, Result<()>> {
        let (from, to) = (self.dir().join(from), self.dir().join(to));
        Box::pin(async move { Ok(self.rt.rename(&from, &to).await?) })
    }

    fn remove(&self, name: &str) -> BoxFuture<'_, Result<()>> {
        let path = self.dir().join(name);
        Box::pin(async move {
            match self.rt.remove(&path).await {
                Err(error) if error.is_not_found() => Ok(()),
                removed => Ok(removed?),
            }
        })
    }
}

impl<F: File> DiskFile for OnRuntime<F> {
    fn len(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async { Ok(self.target.len().await?) })
    }

    fn read(&self, position: u64, len: usize) -> BoxFuture<'_, Result<ReadBytes>> {
        Box::pin(async move {
            let bytes = self.target.read_at(position, len).await.map_err(|error| {
                let file = self.target.path().to_path_buf();
                StoreError::Corrupt { file, position, what: error.to_string() }
            })?;
            let mut counters = self.counters.borrow_mut();
            counters.reads += 1;
            counters.bytes_read += bytes.len() as u64;
            Ok(Box::new(bytes) as ReadBytes)
        })
    }

    fn write(&self, position: u64, bytes: &[u8]) -> BoxFuture<'_, Result<()>> {
        let mut buf = self.target.buf(bytes.len());
        buf.put(bytes);
        buf.pad_to_block();
        self.counters.borrow_mut().bytes_written += buf.len() as u64;
        Box::pin(async move { Ok(self.target.write_at(position, buf).await?) })
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { self.after_sync(self.target.sync().await) })
    }

    fn truncate(&self, len: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { Ok(self.target.truncate(len).await?) })
    }
}

/// Counts the work of a loop, and yields about every 50 µs if other tasks are waiting.
pub(crate) struct Pacer<'a> {
    disk: &'a dyn Disk,
    work: usize,
}

impl<'a> Pacer<'a> {
    /// The fixed cost of an item, in bytes that take as long to process.
    const ITEM_WORK: usize = 256;
    const WORK_MAX: usize = 32 << 10;

    pub(crate) fn new(disk: &'a dyn Disk) -> Self {
        Self { disk, work: 0 }
    }

    /// Records an item of this size.
    pub(crate) async fn tick(&mut self, bytes: usize) {
        self.work += Self::ITEM_WORK + bytes;
        if self.work >= Self::WORK_MAX {
            self.work = 0;
            self.disk.yield_if_needed().await;
        }
    }
}
