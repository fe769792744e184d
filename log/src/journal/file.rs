//! Names and lifecycle of journal files: prepared, live, perhaps retained, retired, recycled.
//!
//! | name | what |
//! |---|---|
//! | `NNNNNNNN.jnl` | prepared, live or retained: its header is valid, synced and has this number |
//! | `NNNNNNNN.spare` | fully allocated, not in use; its header is marked unused or ignored |
//! | `*.tmp` | being created; removed at startup |
//!
//! A file is allocated before it is renamed into use, so a commit cannot hit a full disk. It is
//! also zero-filled, so that a sync records no new extents, unless the load is bulk: large commits
//! hardly gain from that, and the zeros would double the bytes written.
//!
//! A retired file is renamed and the directory
//! synced before its contents change, so every `.jnl` file left by a crash is intact.
//!
//! After a failed directory sync, a rename may be visible but never become durable, and later syncs
//! do not report that. The next power loss restores the old name of a file that may have been
//! reused since. An unused file is therefore [marked](mark) in its header after the rename, and
//! startup marks all spare files again. Recovery removes a stale name, which it recognizes by that
//! mark, or by a header with a different number and a nonce also found under another name.

use super::format::{FIRST_COMMIT, FileHeader, NOT_IN_USE};
use crate::error::Result;
use millpond_runtime::{AnyFile, File, IoBuf, Open, Rt, Runtime, limits::BLOCK_BYTES};
use std::{
    path::{Path, PathBuf},
    rc::Rc,
};

/// Size of each zero-fill write, which bounds the delay for concurrent writers.
pub(crate) const ZEROS_AT_ONCE: u64 = 256 << 10;

/// An open live or prepared journal file.
pub struct JournalFile {
    /// The header in block 0.
    pub header: FileHeader,
    /// Its path.
    pub path: PathBuf,
    /// The open file.
    pub file: AnyFile,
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

/// Creates a spare file, which is durable once it is prepared. Returns whether it is zero-filled.
///
/// Awaits `may_fill` with the bytes written so far before each write of zeros, and only allocates
/// the rest once that returns false. Removes the file on failure.
pub async fn make_spare(
    rt: &Runtime,
    dir: &Path,
    seq: u64,
    len: u64,
    may_fill: impl AsyncFn(u64) -> bool,
) -> Result<bool> {
    let tmp = dir.join(format!("{seq:08}.tmp"));
    let is_filled = match create(rt, &tmp, len, may_fill).await {
        Ok(is_filled) => is_filled,
        Err(error) => {
            // Free the space in case the disk is full. If this fails too, the next startup removes
            // the file.
            let _ = rt.remove(&tmp).await;
            return Err(error);
        }
    };
    rt.rename(&tmp, &spare_path(dir, seq)).await?;
    Ok(is_filled)
}

async fn create(
    rt: &Runtime,
    path: &Path,
    len: u64,
    may_fill: impl AsyncFn(u64) -> bool,
) -> Result<bool> {
    let file = rt.open(path, Open::Create).await?;
    let mut at = 0;
    while at < len && may_fill(at).await {
        let piece = ZEROS_AT_ONCE.min(len - at) as usize;
        let mut buf = file.buf(piece);
        buf.put_zeros(piece);
        file.write_at(at, buf).await?;
        at += piece as u64;
        rt.yield_if_needed().await;
    }
    if at < len {
        file.allocate(len).await?;
    }
    file.close().await?;
    Ok(at == len)
}

/// Turns a spare file into journal file `header.file_seq`: writes the header, then renames. Durable
/// on return.
pub async fn prepare(
    rt: &Runtime,
    dir: &Path,
    spare: u64,
    header: FileHeader,
) -> Result<JournalFile> {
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

/// Marks a spare file's header as unused, in case an old name reappears, and removes its index.
/// Durable on return.
pub async fn mark(rt: &Runtime, dir: &Path, spare: u64, header: FileHeader) -> Result<()> {
    let file = rt.open(&spare_path(dir, spare), Open::ReadWrite).await?;
    let mut block = file.buf(BLOCK_BYTES);
    block.put(&FileHeader { file_seq: NOT_IN_USE, ..header }.encode());
    block.pad_to_block();
    file.write_at(0, block).await?;
    if file.len().await? > header.file_len {
        // A file that has its header but no index would count as live.
        file.sync().await?;
        file.truncate(header.file_len).await?;
    }
    file.sync().await?;
    file.close().await?;
    Ok(())
}

/// Closes a file, unless a read still uses it. Returns its header.
pub async fn close(file: Rc<JournalFile>) -> Result<FileHeader> {
    let header = file.header;
    if let Some(file) = Rc::into_inner(file) {
        file.file.close().await?;
    }
    Ok(header)
}

/// Retires a file: renames it, then marks its header as unused. Durable on return.
pub async fn retire(rt: &Runtime, dir: &Path, header: FileHeader) -> Result<u64> {
    let seq = header.file_seq;
    match rt.rename(&journal_path(dir, seq), &spare_path(dir, seq)).await {
        // An earlier attempt has failed after the rename.
        Err(error) if error.is_not_found() => {}
        renamed => renamed?,
    }
    rt.sync_dir(dir).await?;
    mark(rt, dir, seq, header).await?;
    Ok(seq)
}

/// Returns the bytes available for commits in a file of this length.
#[must_use]
pub fn usable(file_len: u64) -> u64 {
    file_len.saturating_sub(FIRST_COMMIT)
}
