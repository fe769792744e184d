//! Names and lifecycle of journal files: zero-filled, prepared, retired, recycled.
//!
//! | name | what |
//! |---|---|
//! | `NNNNNNNN.jnl` | live or prepared: its header is valid, synced and has the same number |
//! | `NNNNNNNN.spare` | fully written, not in use; its header is marked unused or ignored |
//! | `*.tmp` | being created; removed at startup |
//!
//! A file is zero-filled before it is renamed into use, so a commit never allocates: it cannot hit
//! a full disk, and its sync records no new extents. A retired file is renamed and the directory
//! synced before its contents change, so every `.jnl` file left by a crash is intact.
//!
//! After a failed directory sync, a rename may be visible but never become durable, and later syncs
//! do not report that. The next power loss restores the old name of a file that may have been
//! reused since. An unused file is therefore [marked](mark) in its header after the rename, and
//! startup marks all spare files again. Recovery removes a stale name, which it recognizes by that
//! mark, or by a header with a different number and a nonce also found under another name. another
//! name has, too, and removes it.

use super::format::{FIRST_COMMIT, FileHeader, NOT_IN_USE};
use crate::error::Result;
use millpond_runtime::{File, IoBuf, Open, Rt, limits::BLOCK_BYTES};
use std::{
    path::{Path, PathBuf},
    rc::Rc,
};

/// Size of each zero-fill write, which bounds the delay for concurrent writers.
const ZEROS_AT_ONCE: u64 = 256 << 10;

/// An open live or prepared journal file.
pub struct JournalFile<R: Rt> {
    /// The header in block 0.
    pub header: FileHeader,
    /// Its path.
    pub path: PathBuf,
    /// The open file.
    pub file: R::File,
}

/// Kind of a file in the journal directory, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// A live or prepared file.
    Journal(u64),
    /// A file to be used again.
    Spare(u64),
    /// A partially created file.
    Unfinished,
    /// An unrecognized file.
    Foreign,
}

/// Reads a name.
#[must_use]
pub fn parse_name(name: &str) -> Name {
    let Some((stem, ext)) = name.rsplit_once('.') else { return Name::Foreign };
    let seq = || stem.parse::<u64>().ok().filter(|seq| *seq > 0 && format!("{seq:08}") == stem);
    match ext {
        "tmp" => Name::Unfinished,
        "jnl" => seq().map_or(Name::Foreign, Name::Journal),
        "spare" => seq().map_or(Name::Foreign, Name::Spare),
        _ => Name::Foreign,
    }
}

/// The name of a live or prepared file.
#[must_use]
pub fn journal_path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("{seq:08}.jnl"))
}

/// The name of a file to be used again.
#[must_use]
pub fn spare_path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(spare_name(seq))
}

/// Returns the name of a spare file without its directory.
#[must_use]
pub fn spare_name(seq: u64) -> String {
    format!("{seq:08}.spare")
}

/// Creates a zero-filled spare file. Awaits `throttle` with the bytes written so far before each
/// write. Removes the file if writing fails.
pub async fn make_spare<R: Rt>(
    rt: &R,
    dir: &Path,
    seq: u64,
    len: u64,
    throttle: impl AsyncFn(u64),
) -> Result<()> {
    let tmp = dir.join(format!("{seq:08}.tmp"));
    let made = write_zeros(rt, &tmp, len, throttle).await;
    if let Err(error) = made {
        // Free the space in case the disk is full. If this fails too, the next startup removes the
        // file.
        let _ = rt.remove(&tmp).await;
        return Err(error);
    }
    rt.rename(&tmp, &spare_path(dir, seq)).await?;
    rt.sync_dir(dir).await?;
    Ok(())
}

async fn write_zeros<R: Rt>(
    rt: &R,
    path: &Path,
    len: u64,
    throttle: impl AsyncFn(u64),
) -> Result<()> {
    let file = rt.open(path, Open::Create).await?;
    let mut at = 0;
    while at < len {
        throttle(at).await;
        let piece = ZEROS_AT_ONCE.min(len - at) as usize;
        let mut buf = file.buf(piece);
        buf.put_zeros(piece);
        file.write_at(at, buf).await?;
        at += piece as u64;
        rt.yield_if_needed().await;
    }
    file.sync().await?;
    file.close().await?;
    Ok(())
}

/// Turns a spare file into journal file `header.file_seq`: writes the header, then renames. Durable
/// on return.
pub async fn prepare<R: Rt>(
    rt: &R,
    dir: &Path,
    spare: u64,
    header: FileHeader,
) -> Result<JournalFile<R>> {
    let from = spare_path(dir, spare);
    let file = rt.open(&from, Open::ReadWrite).await?;
    let mut block = file.buf(BLOCK_BYTES);
    block.put(&header.encode());
    block.pad_to_block();
    file.write_at(0, block).await?;
    file.sync().await?;
    file.close().await?;
    let path = journal_path(dir, header.file_seq);
    rt.rename(&from, &path).await?;
    rt.sync_dir(dir).await?;
    let file = rt.open(&path, Open::ReadWrite).await?;
    Ok(JournalFile { header, path, file })
}

/// Marks a spare file's header as unused, in case an old name reappears. Durable on return.
pub async fn mark<R: Rt>(rt: &R, dir: &Path, spare: u64, header: FileHeader) -> Result<()> {
    let file = rt.open(&spare_path(dir, spare), Open::ReadWrite).await?;
    let mut block = file.buf(BLOCK_BYTES);
    block.put(&FileHeader { file_seq: NOT_IN_USE, ..header }.encode());
    block.pad_to_block();
    file.write_at(0, block).await?;
    file.sync().await?;
    file.close().await?;
    Ok(())
}

/// Retires a live file: renames it, then marks its header as unused. Durable on return.
pub async fn retire<R: Rt>(rt: &R, dir: &Path, file: Rc<JournalFile<R>>) -> Result<u64> {
    let header = file.header;
    let seq = header.file_seq;
    if let Some(file) = Rc::into_inner(file) {
        file.file.close().await?;
    }
    rt.rename(&journal_path(dir, seq), &spare_path(dir, seq)).await?;
    rt.sync_dir(dir).await?;
    mark(rt, dir, seq, header).await?;
    Ok(seq)
}

/// Returns the bytes available for commits in a file of this length.
#[must_use]
pub fn usable(file_len: u64) -> u64 {
    file_len.saturating_sub(FIRST_COMMIT)
}
