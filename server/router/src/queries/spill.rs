//! The temporary files of sorts and groups: `tmp/<random>` in the data directory.
//!
//! A cursor has at most one file, which is an array of slots of 64 KiB. A block is read only once,
//! and its slot is then used again. Nothing is synced: the files are removed at the next start.
//!
//! ```text
//! slot = CRC32C of the next three fields: u32 | index: u64 | length: u32 | block | zeros
//! ```
//!
//! A file grows only while it is smaller than the free space above the disk reserve. The files of a
//! core also share a budget, which users divide as they do the memory of queries.

use super::Queries;
use crate::{
    cursors::{BlockOperation, SpillFile, SpillJob},
    router::Router,
};
use bytes::{Buf, Bytes};
use millpond_query::{
    Code, Error, Result,
    request::{BLOCK_BYTES_MAX, BlockId, Response},
};
use millpond_resources::{Activity, Charge};
use millpond_runtime::{AnyFile, File, IoBuf, IoError, Open, Rt, Runtime, SchedulingClass};
use std::path::PathBuf;
use tokio::sync::mpsc;

const DIRECTORY: &str = "tmp";
const HEADER_BYTES: usize = 16;
const SLOT_BYTES: usize = HEADER_BYTES + BLOCK_BYTES_MAX;
/// A file reserves space for this many slots at a time.
const GROWTH_SLOTS: u32 = 16;

impl Queries<'_> {
    /// Whether the disk has room for what takes `bytes` in memory.
    pub(super) async fn has_room_to_spill(self, bytes: usize) -> bool {
        let disk = self.cluster().disk_space().await;
        disk.free_bytes > disk.reserve_bytes + 2 * (bytes as u64 + position(GROWTH_SLOTS))
    }

    /// Starts the task of a temporary file. The first write creates the file.
    pub(super) fn open_spill_file(self) -> SpillFile {
        let router = self.router;
        let directory = router.config.data.join(DIRECTORY);
        let slots = Slots {
            rt: router.rt.clone(),
            path: directory.join(format!("{:016x}", router.rt.rand())),
            directory,
            exists: false,
            file: None,
            count: 0,
            free: Vec::new(),
            space: router.spill_space.charge(&self.caller.user),
            reserve_bytes: router.config.disk_reserve_bytes,
        };
        let (file, jobs) = SpillFile::new();
        router.rt.spawn("spill file", SchedulingClass::Serve, slots.serve(jobs));
        file
    }
}

impl Router {
    /// Removes the temporary files of an earlier run. Call it before the node serves clients.
    pub(crate) async fn remove_spill_files(&self) {
        let directory = self.config.data.join(DIRECTORY);
        // The directory exists only once a query has spilled.
        for name in self.rt.list(&directory).await.unwrap_or_default() {
            if let Err(error) = self.rt.remove(&directory.join(name)).await {
                tracing::warn!(%error, "failed to remove the temporary file of a query");
            }
        }
    }
}

struct Slots {
    rt: Runtime,
    directory: PathBuf,
    path: PathBuf,
    exists: bool,
    /// `None` while the cursor is idle.
    file: Option<AnyFile>,
    /// The number of slots in the file.
    count: u32,
    /// The slots whose block was read.
    free: Vec<u32>,
    space: Charge,
    reserve_bytes: u64,
}

impl Slots {
    async fn serve(mut self, mut jobs: mpsc::Receiver<SpillJob>) {
        while let Some(job) = jobs.recv().await {
            let Some((operation, result)) = job else {
                self.close().await;
                continue;
            };
            // The query may have been cancelled.
            let _ = result.send(match operation {
                BlockOperation::Write(block) => self.write(&block).await.map(Response::Written),
                BlockOperation::Read(id) => self.read(id).await.map(Response::Block),
            });
        }
        self.close().await;
        if self.exists
            && let Err(error) = self.rt.remove(&self.path).await
        {
            tracing::warn!(%error, "failed to remove the temporary file of a query");
        }
    }

    async fn open(&mut self) -> Result<&AnyFile> {
        if self.file.is_none() {
            if !self.exists {
                self.rt.create_dir_all(&self.directory).await.map_err(failed)?;
            }
            let mode = if self.exists { Open::ReadWrite } else { Open::Create };
            self.file = Some(self.rt.open(&self.path, mode).await.map_err(failed)?);
            self.exists = true;
        }
        Ok(self.file.as_ref().expect("the file was just opened"))
    }

    async fn close(&mut self) {
        if let Some(file) = self.file.take()
            && let Err(error) = file.close().await
        {
            tracing::warn!(%error, "failed to close the temporary file of a query");
        }
    }

    async fn write(&mut self, block: &[u8]) -> Result<BlockId> {
        self.open().await?;
        let index = match self.free.pop() {
            Some(index) => index,
            None => self.add_slot().await?,
        };
        let file = self.open().await?;
        let mut slot = file.buf(SLOT_BYTES);
        encode(index, block, &mut slot);
        file.write_at(position(index), slot).await.map_err(failed)?;
        Ok(BlockId(index))
    }

    async fn add_slot(&mut self) -> Result<u32> {
        if self.count.is_multiple_of(GROWTH_SLOTS) {
            let bytes = position(self.count + GROWTH_SLOTS);
            let free = self.rt.space(&self.directory).await.map_err(failed)?.free;
            if bytes > free.saturating_sub(self.reserve_bytes)
                || self.space.resize(bytes as usize, Activity::Running).is_err()
            {
                let message = format!(
                    "the query needs more than the {} MiB of temporary disk space that it can get: \
                     sort or group fewer documents, free disk space, or raise --memory",
                    position(self.count) >> 20
                );
                return Err(Error::new(Code::OUT_OF_DISK_SPACE, message));
            }
        }
        self.count += 1;
        Ok(self.count - 1)
    }

    async fn read(&mut self, BlockId(index): BlockId) -> Result<Bytes> {
        let file = self.open().await?;
        let slot = file.read_at(position(index), SLOT_BYTES).await.map_err(failed)?;
        let Some(block) = decode(index, &slot) else {
            let (path, position) = (self.path.display(), position(index));
            tracing::error!(%path, position, "the temporary file of a query is corrupt");
            return Err(Error::new(Code::INTERNAL_ERROR, "the query's temporary file is corrupt"));
        };
        self.free.push(index);
        Ok(Bytes::copy_from_slice(block))
    }
}

fn position(index: u32) -> u64 {
    u64::from(index) * SLOT_BYTES as u64
}

fn encode(index: u32, block: &[u8], slot: &mut impl IoBuf) {
    slot.put_zeros(4);
    slot.put(&u64::from(index).to_le_bytes());
    slot.put(&(block.len() as u32).to_le_bytes());
    slot.put(block);
    let (checksum, checked) = slot.filled().split_at_mut(4);
    checksum.copy_from_slice(&crc32c::crc32c(checked).to_le_bytes());
    slot.put_zeros(SLOT_BYTES - slot.len());
}

/// Returns the block, unless the slot is damaged or is another one.
fn decode(index: u32, slot: &[u8]) -> Option<&[u8]> {
    let (mut header, rest) = slot.split_at_checked(HEADER_BYTES)?;
    let (checksum, found_index) = (header.get_u32_le(), header.get_u64_le());
    let block = rest.get(..header.get_u32_le() as usize)?;
    let checked = &slot[4..HEADER_BYTES + block.len()];
    (found_index == u64::from(index) && crc32c::crc32c(checked) == checksum).then_some(block)
}

fn failed(error: IoError) -> Error {
    tracing::warn!(%error, "failed to use the temporary file of a query");
    let code = if error.is_disk_full() { Code::OUT_OF_DISK_SPACE } else { Code::INTERNAL_ERROR };
    Error::new(code, "the query failed to use its temporary file: see the server's log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_misplaced_slot_is_refused() {
        let mut slot = Vec::new();
        encode(7, b"block", &mut slot);
        assert_eq!((slot.len(), decode(7, &slot)), (SLOT_BYTES, Some(&b"block"[..])));
        assert_eq!((decode(8, &slot), decode(7, &slot[..18])), (None, None));
        for at in 0..HEADER_BYTES + 5 {
            slot[at] ^= 1;
            assert_eq!(decode(7, &slot), None, "byte {at}");
            slot[at] ^= 1;
        }
    }
}
