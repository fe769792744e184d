//! Reads and writes the manifest's file.

use super::{
    FIRST_EDIT_POSITION, MAGIC, MARK_POSITION, NAME, TEMPORARY_NAME,
    record::Edit,
    replay::{Contents, Replay},
};
use crate::{
    disk::{Disk, DiskFile},
    error::{FormatError, Result},
    frame::{self, Address, Kind},
};
use millpond_runtime::{Open, limits::block_up};
use std::rc::Rc;

const READ_BYTES: usize = 2 * frame::BYTES_MAX;
/// Length below which the manifest is not rewritten.
const REWRITE_BYTES_MIN: u64 = if cfg!(test) { 64 << 10 } else { 1 << 20 };

pub(crate) struct ManifestFile {
    file: Rc<dyn DiskFile>,
    /// Where the next edit belongs.
    end: Address,
    /// The end of an edit that is synced, but whose mark could not be written.
    unmarked_end: Option<Address>,
    /// The length when the file was published; zero if an earlier process did that.
    initial_len: u64,
}

impl ManifestFile {
    /// Reads the manifest, discards a torn edit, and makes the rest durable.
    pub(crate) async fn recover(disk: &dyn Disk) -> Result<(Self, Contents)> {
        let locate = |error: FormatError, position| error.at(disk.dir().join(NAME), position);
        let file = disk.open(NAME, Open::ReadWrite).await?;
        let (mut start, mut bytes) = (0, file.read(0, READ_BYTES).await?);
        let mut replay = Replay::start(&bytes).map_err(|error| locate(error, 0))?;
        loop {
            let position = replay.position();
            if (position - start) as usize + frame::BYTES_MAX > READ_BYTES {
                (start, bytes) = (position, file.read(position, READ_BYTES).await?);
            }
            let rest = bytes.get((position - start) as usize..).unwrap_or_default();
            if !replay.advance(rest).map_err(|error| locate(error, position))? {
                break;
            }
            disk.yield_if_needed().await;
        }
        let end = replay.end();
        let contents = replay.finish().map_err(|error| locate(error, FIRST_EDIT_POSITION))?;

        // After a process crash, the last edit may be visible but not yet synced.
        let manifest = Self { file, end, unmarked_end: None, initial_len: 0 };
        manifest.file.truncate(end.position).await?;
        manifest.file.sync().await?;
        manifest.mark(end).await?;
        Ok((manifest, contents))
    }

    /// Starts a new manifest under the temporary name.
    pub(crate) async fn create(disk: &dyn Disk) -> Result<Self> {
        let (file, file_id) = (disk.open(TEMPORARY_NAME, Open::Create).await?, disk.rand());
        file.write(0, &frame::encode_file_header(MAGIC, file_id)).await?;
        Ok(Self {
            file,
            end: Address { file_id, position: FIRST_EDIT_POSITION },
            unmarked_end: None,
            initial_len: 0,
        })
    }

    /// Adds an edit to a manifest that is not yet published.
    pub(crate) async fn extend(&mut self, edit: &Edit) -> Result<()> {
        self.end = self.write(edit).await?;
        Ok(())
    }

    /// Replaces the manifest with this one. The caller must sync the directory.
    pub(crate) async fn publish(&mut self, disk: &dyn Disk) -> Result<()> {
        self.initial_len = self.end.position;
        self.mark(self.end).await?;
        disk.rename(TEMPORARY_NAME, NAME).await
    }

    /// Appends an edit durably. After an error the edit may or may not survive a crash, and the
    /// next call must pass the same edit.
    pub(crate) async fn append(&mut self, edit: &Edit) -> Result<()> {
        // A retry must not tear frames that the mark may already cover.
        let end = match self.unmarked_end {
            Some(end) => end,
            None => {
                let end = self.write(edit).await?;
                self.file.sync().await?;
                *self.unmarked_end.insert(end)
            }
        };
        self.mark(end).await?;
        (self.end, self.unmarked_end) = (end, None);
        Ok(())
    }

    /// Whether the edits outweigh the state, so that a rewrite at most doubles their cost.
    pub(crate) fn needs_rewrite(&self) -> bool {
        self.end.position >= REWRITE_BYTES_MIN.max(2 * self.initial_len)
    }

    /// Writes the frames of an edit, and returns their end.
    async fn write(&self, edit: &Edit) -> Result<Address> {
        let (mut address, mut frames) = (self.end, edit.frames().iter().peekable());
        while let Some(records) = frames.next() {
            let kind = if frames.peek().is_some() { Kind::EditPart } else { Kind::EditEnd };
            address.position += self.write_frame(address, kind, records).await?;
        }
        Ok(address)
    }

    /// Writes and syncs the mark.
    async fn mark(&self, end: Address) -> Result<()> {
        let address = Address { position: MARK_POSITION, ..end };
        self.write_frame(address, Kind::Mark, &end.position.to_le_bytes()).await?;
        self.file.sync().await
    }

    /// Writes a frame and returns its padded length.
    async fn write_frame(&self, address: Address, kind: Kind, raw: &[u8]) -> Result<u64> {
        let mut bytes = Vec::new();
        frame::encode(address, kind, raw, &mut bytes);
        self.file.write(address.position, &bytes).await?;
        Ok(block_up(bytes.len() as u64))
    }
}
