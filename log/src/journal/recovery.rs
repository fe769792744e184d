//! Journal recovery at startup.
//!
//! Reads the files and classifies their commits with [`super::walk`]. Changes only file names: it
//! removes unfinished files and stale names restored by a power loss ([`super::file`]).
//! `invalidate_torn` then discards a torn commit. The commit stays recognizably torn until it is
//! erased, so recovery can crash at any point and run again.
//!
//! Live files have consecutive numbers. Each begins with a complete checkpoint or announces one in
//! steps ([`super::checkpoint`]), and at least one checkpoint is complete. File 1 may be empty if
//! the journal was never synced, and the last file is discarded if its opening is incomplete.
//! Commit numbers continue across files. The journal ends where the next number is missing and no
//! later commit proves that it was synced.
//!
//! Files are retained oldest first, so the newest file with a valid [`super::index`] and all files
//! before it are retained. Only their headers and indexes are read.

use super::{
    file::{JournalFile, Name, close, journal_path, parse_name, retire, spare_path},
    format::{CommitHeader, FIRST_COMMIT, FileHeader, FormatError, Frames, NOT_IN_USE},
    index,
    replay::Replay,
    retained::RetainedFile,
    sector::{SECTOR_BYTES, clear_stamps},
    walk::{Chain, Fault, Probe, Proof, find_proof, probe, read_body},
};
use crate::{
    config::LogConfig,
    error::{LogError, Result},
};
use millpond_runtime::{AnyBytes, File, IoBuf, Open, Rt, Runtime, limits::BLOCK_BYTES};
use std::{
    collections::BTreeSet,
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
};

/// Bytes read at once while walking and scanning.
const WINDOW_BYTES: usize = 1 << 20;

/// A journal commit whose sync never completed. Nothing in it was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The journal file.
    pub file: PathBuf,
    /// Byte position of the commit.
    pub position: u64,
    /// Its length, in bytes, as far as known.
    pub len: u64,
}

/// Result of journal recovery.
pub struct RecoveredJournal {
    /// Files that hold commits, oldest first, each with whether recovery can begin with it.
    pub live: Vec<(Rc<JournalFile>, bool)>,
    /// Earlier files that are kept for their unflushed entries.
    pub retained: Vec<RetainedFile>,
    /// Later files without commits.
    pub prepared: Vec<Rc<JournalFile>>,
    /// Files to be used again.
    pub spares: BTreeSet<u64>,
    /// Position of the next commit in the last live file.
    pub position: u64,
    /// Sequence number and previous CRC for the next commit.
    pub chain: Chain,
    /// The groups, before their last checks.
    pub replay: Replay,
    /// The torn commit at the end, if any.
    pub torn: Option<TornTail>,
    /// Whether the last file was discarded for an incomplete checkpoint.
    pub discarded_file: bool,
    /// Whether the last live file has its checkpoint in steps.
    pub in_steps: bool,
    /// Commits read.
    pub commits: u64,
    /// Bytes read.
    pub bytes: u64,
}

/// A file with a read buffer.
struct Windowed<'a> {
    file: &'a JournalFile,
    at: u64,
    bytes: Option<AnyBytes>,
    read: u64,
}

fn corrupt(file: &Path, position: u64, len: u64, what: String) -> LogError {
    LogError::Corrupt { file: file.to_path_buf(), position, len, what }
}

impl<'a> Windowed<'a> {
    fn new(file: &'a JournalFile) -> Self {
        Self { file, at: 0, bytes: None, read: 0 }
    }

    /// At least `len` bytes at `position`, or what the file has of them; more if they were read
    /// anyway.
    async fn at(&mut self, position: u64, len: usize) -> Result<&[u8]> {
        let within = |at: u64, have: usize| -> Option<Range<usize>> {
            let from = usize::try_from(position.checked_sub(at)?).ok()?;
            (from + len <= have).then_some(from..have)
        };
        let have = self.bytes.as_ref().map_or(0, |bytes| bytes.len());
        let range = match within(self.at, have) {
            Some(range) => range,
            None => {
                let left = self.file.header.file_len.saturating_sub(position) as usize;
                let want = len.next_multiple_of(BLOCK_BYTES).max(WINDOW_BYTES).min(left);
                let read = self.file.file.read_at(position, want).await;
                let read = read.map_err(|error| {
                    corrupt(&self.file.path, position, want as u64, format!("unreadable: {error}"))
                })?;
                self.read += read.len() as u64;
                self.at = position;
                0..self.bytes.insert(read).len()
            }
        };
        Ok(self.bytes.as_ref().map_or(&[], |bytes| &bytes[range]))
    }
}

/// Where and why a walk ended.
struct End {
    file: usize,
    position: u64,
    /// Header of a torn commit at this position; `None` if there is no commit.
    suspect: Option<CommitHeader>,
}

/// Reads the whole journal. Nothing on disk is changed but names.
pub async fn recover(rt: &Runtime, dir: &Path, config: &LogConfig) -> Result<RecoveredJournal> {
    let (seqs, spares) = list(rt, dir).await?;
    let (retained, mut files) = open_all(rt, dir, &seqs, &spares, config).await?;
    let mut found = RecoveredJournal {
        live: Vec::new(),
        retained: Vec::new(),
        prepared: Vec::new(),
        spares,
        position: FIRST_COMMIT,
        chain: Chain { next_seq: 1, prev_crc: None },
        replay: Replay::default(),
        torn: None,
        discarded_file: false,
        in_steps: false,
        commits: 0,
        bytes: 0,
    };
    let Some(base) = files.first() else { return Ok(found) };
    if base.header.file_seq > 1 {
        found.chain.next_seq = first_seq(base).await?;
    }
    let (end, before_last) = walk_files(&files, &mut found, config).await?;
    ensure_no_later_commit(&files, &end, &found.chain).await?;
    let without = found.live.iter().position(|(_, checkpointed)| !checkpointed);
    let cut_short = without.is_some_and(|i| i > 0 && i + 1 == found.live.len());
    let is_new = found.live.is_empty() && base.header.file_seq <= 1;
    let newest_checkpoint = found.replay.newest_checkpoint();
    if (without.is_some() && !cut_short) || (newest_checkpoint.is_none() && !is_new) {
        let file = &files[without.unwrap_or(0)];
        let what = "the checkpoint is damaged or missing; it was synced, since later data exists \
                 or the previous file was retired";
        return Err(corrupt(
            &file.path,
            FIRST_COMMIT,
            file.header.file_len - FIRST_COMMIT,
            what.into(),
        ));
    }
    if let Some(header) = &end.suspect {
        let file = files[end.file].path.clone();
        found.torn = Some(TornTail { file, position: end.position, len: header.disk_len() });
    }
    found.prepared = files.split_off(found.live.len());
    drop(files);
    if cut_short {
        discard_last_file(rt, dir, &mut found, before_last).await?;
    }
    for (file, checkpointed) in &mut found.live {
        *checkpointed = Some(file.header.file_seq) <= newest_checkpoint;
    }
    found.in_steps = found.replay.in_steps();
    for &seq in retained.iter().rev() {
        let file = restore(open(rt, dir, seq, config).await?, &mut found.replay).await?;
        found.retained.push(file);
    }
    Ok(found)
}

/// Adds the unflushed entries of a retained file to the groups.
async fn restore(file: JournalFile, replay: &mut Replay) -> Result<RetainedFile> {
    let (header, end) = (file.header, file.header.file_len);
    let runs = index::read(&file).await?;
    let runs = runs.ok_or_else(|| corrupt(&file.path, end, 0, "the index is missing".into()))?;
    let groups = replay.restore(runs).map_err(|error| malformed(&file, end, 0, &error))?;
    file.file.close().await?;
    Ok(RetainedFile { header, groups })
}

/// Retires the last file, whose checkpoint was interrupted by a crash, and the prepared files after
/// it.
///
/// The file holds nothing else, and recovery could never start from it. The journal end is reset to
/// `before`.
async fn discard_last_file(
    rt: &Runtime,
    dir: &Path,
    found: &mut RecoveredJournal,
    before: (u64, Chain),
) -> Result<()> {
    let last = found.live.pop().map(|(file, _)| file);
    // Newest first, so that a crash leaves no gap in the file numbers.
    for file in
        last.into_iter().chain(found.prepared.drain(..)).collect::<Vec<_>>().into_iter().rev()
    {
        found.spares.insert(retire(rt, dir, close(file).await?).await?);
    }
    (found.position, found.chain) = before;
    found.discarded_file = true;
    Ok(())
}

/// Erases a torn commit.
///
/// Otherwise the next commit, if it goes to another file, would seem to prove that the torn one was
/// synced. Also, an overwrite may itself tear inside a sector (see [`super::sector`]), so the
/// stamps are cleared and synced before the header is erased.
pub async fn invalidate_torn(found: &RecoveredJournal) -> Result<()> {
    let Some(torn) = &found.torn else { return Ok(()) };
    let mut files = found.live.iter().map(|(file, _)| file).chain(&found.prepared);
    let Some(file) = files.find(|file| file.path == torn.file) else {
        // The file was discarded.
        return Ok(());
    };
    let bytes = file.file.read_at(torn.position, torn.len as usize).await?;
    let (header, _) = CommitHeader::decode(&bytes).map_err(|error| {
        corrupt(
            &file.path,
            torn.position,
            torn.len,
            format!("commit header changed during recovery: {error}"),
        )
    })?;
    let mut stampless = file.file.buf(bytes.len());
    stampless.put(&bytes);
    clear_stamps(&header.seal(), stampless.filled());
    let mut nothing = file.file.buf(BLOCK_BYTES);
    nothing.put_zeros(BLOCK_BYTES);
    for buf in [stampless, nothing] {
        file.file.write_at(torn.position, buf).await?;
        file.file.sync().await?;
    }
    Ok(())
}

/// Replays the commits of all files. Returns the end, and the position and chain before the last
/// non-empty file.
async fn walk_files(
    files: &[Rc<JournalFile>],
    found: &mut RecoveredJournal,
    config: &LogConfig,
) -> Result<(End, (u64, Chain))> {
    let mut i = 0;
    let mut before_last = (found.position, found.chain);
    loop {
        let file = &files[i];
        let before = (found.position, found.chain);
        let mut window = Windowed::new(file);
        found.replay.begin_file(file.header.file_seq, i == 0);
        let (position, suspect) = walk(&mut window, found, config).await?;
        found.bytes += window.read;
        if position > FIRST_COMMIT {
            found.live.push((file.clone(), found.replay.checkpointed()));
            found.position = position;
            before_last = before;
        }
        let end = End { file: i, position, suspect };
        let Some(next) = files.get(i + 1).filter(|_| end.suspect.is_none()) else {
            return Ok((end, before_last));
        };
        let mut window = Windowed::new(next);
        match probe(
            window.at(FIRST_COMMIT, BLOCK_BYTES).await?,
            &next.header,
            FIRST_COMMIT,
            &found.chain,
        ) {
            Probe::Expected(..) if position > FIRST_COMMIT => i += 1,
            Probe::Expected(..) | Probe::Later(_) => {
                return Err(missing(file, position, &found.chain, &next.path, FIRST_COMMIT));
            }
            Probe::Unchained(_) => return Err(unchained(next, FIRST_COMMIT)),
            Probe::Corrupt(error) => return Err(corrupt_header(next, FIRST_COMMIT, &error)),
            Probe::Stale(_) | Probe::Nothing(_) => return Ok((end, before_last)),
        }
    }
}

/// Replays the commits of one file. Returns the end position and the header of a torn commit there,
/// if any.
async fn walk(
    window: &mut Windowed<'_>,
    found: &mut RecoveredJournal,
    config: &LogConfig,
) -> Result<(u64, Option<CommitHeader>)> {
    let file = window.file;
    let mut position = FIRST_COMMIT;
    let mut body = Vec::new();
    while position + BLOCK_BYTES as u64 <= file.header.file_len {
        let (header, crc) = match probe(
            window.at(position, BLOCK_BYTES).await?,
            &file.header,
            position,
            &found.chain,
        ) {
            Probe::Expected(header, crc) => (header, crc),
            Probe::Later(_) => {
                return Err(missing(file, position, &found.chain, &file.path, position));
            }
            Probe::Unchained(_) => return Err(unchained(file, position)),
            Probe::Corrupt(error) => return Err(corrupt_header(file, position, &error)),
            Probe::Stale(_) | Probe::Nothing(_) => break,
        };
        let commit = window.at(position, header.disk_len() as usize).await?;
        body.clear();
        match read_body(&header, commit, &mut body) {
            Ok(()) => {}
            Err(Fault::Torn { .. }) => return Ok((position, Some(header))),
            Err(Fault::Corrupt { position }) => {
                let what = format!("corrupt sector in commit {}", header.commit_seq);
                return Err(corrupt(&file.path, position, SECTOR_BYTES as u64, what));
            }
            Err(Fault::Malformed(error)) => {
                return Err(malformed(file, position, header.disk_len(), &error));
            }
        }
        for frame in Frames::new(&body) {
            let frame =
                frame.map_err(|error| malformed(file, position, header.disk_len(), &error))?;
            let at = header.locate(file.header.file_seq, &frame);
            let applied = found.replay.apply(&frame, at);
            applied.map_err(|error| malformed(file, at.position, at.len.into(), &error))?;
        }
        found.replay.limit_memory(config);
        found.chain = Chain { next_seq: found.chain.next_seq + 1, prev_crc: Some(crc) };
        found.commits += 1;
        position += header.disk_len();
    }
    Ok((position, None))
}

/// Fails if a later commit exists past the apparent end, which means that synced data is corrupt.
async fn ensure_no_later_commit(files: &[Rc<JournalFile>], end: &End, chain: &Chain) -> Result<()> {
    let ended = &files[end.file];
    for (i, file) in files.iter().enumerate().skip(end.file) {
        let mut position =
            if i == end.file { end.position + BLOCK_BYTES as u64 } else { FIRST_COMMIT };
        let mut window = Windowed::new(file);
        while position + BLOCK_BYTES as u64 <= file.header.file_len {
            let bytes = window.at(position, BLOCK_BYTES).await?;
            if bytes.is_empty() {
                break;
            }
            if let Some(proof) = find_proof(bytes, &file.header, position, chain) {
                let proof = match proof {
                    Proof::Later(header) => header,
                    Proof::Corrupt(at, error) => return Err(corrupt_header(file, at, &error)),
                };
                return Err(match &end.suspect {
                    Some(header) => corrupt(
                        &ended.path,
                        end.position,
                        header.disk_len(),
                        format!(
                            "sectors of commit {} are missing; commit {} at byte {} of {} \
                             proves that it was synced",
                            header.commit_seq,
                            proof.commit_seq,
                            proof.position,
                            file.path.display()
                        ),
                    ),
                    None if i == end.file => {
                        missing(ended, end.position, chain, &file.path, proof.position)
                    }
                    // A later file holds commits, so the next file's first commit is missing.
                    None => missing(
                        &files[end.file + 1],
                        FIRST_COMMIT,
                        chain,
                        &file.path,
                        proof.position,
                    ),
                });
            }
            position += bytes.len() as u64 / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        }
    }
    Ok(())
}

fn missing(file: &JournalFile, position: u64, chain: &Chain, proof: &Path, at: u64) -> LogError {
    let len = if proof == file.path {
        at.saturating_sub(position)
    } else {
        file.header.file_len.saturating_sub(position)
    };
    let what = format!(
        "commit {} is missing; a later commit at byte {at} of {} proves that it was synced",
        chain.next_seq,
        proof.display()
    );
    corrupt(&file.path, position, len, what)
}

fn unchained(file: &JournalFile, position: u64) -> LogError {
    corrupt(
        &file.path,
        position,
        BLOCK_BYTES as u64,
        "the commit does not follow the one before it".into(),
    )
}

fn corrupt_header(file: &JournalFile, position: u64, error: &FormatError) -> LogError {
    let what = format!("corrupt commit header: {error}");
    corrupt(&file.path, position, SECTOR_BYTES as u64, what)
}

fn malformed(file: &JournalFile, position: u64, len: u64, error: &FormatError) -> LogError {
    corrupt(&file.path, position, len, format!("checksums are valid, but {error}"))
}

/// Returns the sequence number of the first commit in the oldest file.
async fn first_seq(base: &JournalFile) -> Result<u64> {
    let mut window = Windowed::new(base);
    let block = window.at(FIRST_COMMIT, BLOCK_BYTES).await?;
    match CommitHeader::decode(block) {
        Ok((header, _)) if header.belongs(&base.header, FIRST_COMMIT) => Ok(header.commit_seq),
        Ok(_) => Err(corrupt(
            &base.path,
            FIRST_COMMIT,
            BLOCK_BYTES as u64,
            "the first commit belongs to another file or position".into(),
        )),
        Err(error) => Err(corrupt(
            &base.path,
            FIRST_COMMIT,
            BLOCK_BYTES as u64,
            format!("the first commit: {error}"),
        )),
    }
}

/// Returns the numbers of the retained files, and the open later files. Removes stale names.
async fn open_all(
    rt: &Runtime,
    dir: &Path,
    seqs: &[u64],
    spares: &BTreeSet<u64>,
    config: &LogConfig,
) -> Result<(Vec<u64>, Vec<Rc<JournalFile>>)> {
    let (mut retained, mut files, mut others) = (Vec::new(), Vec::new(), Vec::new());
    let mut nonces = BTreeSet::new();
    for &seq in seqs.iter().rev() {
        let file = open(rt, dir, seq, config).await?;
        if file.header.file_seq != seq {
            others.push((seq, file));
            continue;
        }
        nonces.insert(file.header.nonce);
        if retained.is_empty() {
            if !matches!(index::read(&file).await, Ok(Some(_))) {
                files.push(Rc::new(file));
                continue;
            }
            // The process may have died between writing the index and syncing it.
            file.file.sync().await?;
        }
        retained.push(seq);
        file.file.close().await?;
    }
    retained.reverse();
    files.reverse();
    for (seq, JournalFile { header, path, file }) in others {
        file.close().await?;
        let known = header.file_seq == NOT_IN_USE || nonces.contains(&header.nonce);
        if !known && !is_spare(rt, dir, spares, header.nonce).await? {
            return Err(LogError::Foreign {
                file: path,
                what: format!("header has file number {}, expected {seq}", header.file_seq),
            });
        }
        tracing::warn!(
            file = %path.display(),
            "removing a stale name of a recycled or unused journal file"
        );
        rt.remove(&path).await?;
        rt.sync_dir(dir).await?;
    }
    ensure_consecutive(dir, retained.last().copied(), &files).await?;
    Ok((retained, files))
}

/// Fails if a file is missing between the live files, or all of them are after a `retained` one.
async fn ensure_consecutive(
    dir: &Path,
    retained: Option<u64>,
    files: &[Rc<JournalFile>],
) -> Result<()> {
    if let (Some(retained), []) = (retained, files) {
        let what = format!("the journal files after file {retained} are missing");
        return Err(corrupt(dir, 0, 0, what));
    }
    for (n, pair) in files.windows(2).enumerate() {
        let (one, next) = (pair[0].header.file_seq, pair[1].header.file_seq);
        if next != one + 1 {
            // The gap is legal after a retained file, so a damaged index is the likelier cause.
            index::read(&files[n]).await?;
            let what = format!("journal file is missing between files {one} and {next}");
            return Err(corrupt(&journal_path(dir, one + 1), 0, 0, what));
        }
    }
    Ok(())
}

/// Whether a spare file has this nonce, because it was being prepared or has been retired.
async fn is_spare(rt: &Runtime, dir: &Path, spares: &BTreeSet<u64>, nonce: u64) -> Result<bool> {
    for &spare in spares {
        let file = rt.open(&spare_path(dir, spare), Open::Read).await?;
        let block = file.read_at(0, BLOCK_BYTES).await;
        file.close().await?;
        if block
            .is_ok_and(|block| FileHeader::decode(&block).is_ok_and(|header| header.nonce == nonce))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn open(rt: &Runtime, dir: &Path, seq: u64, config: &LogConfig) -> Result<JournalFile> {
    let path = journal_path(dir, seq);
    let file = rt.open(&path, Open::ReadWrite).await?;
    let block = file.read_at(0, BLOCK_BYTES).await;
    let block = block
        .map_err(|error| corrupt(&path, 0, BLOCK_BYTES as u64, format!("unreadable: {error}")))?;
    let header = match FileHeader::decode(&block) {
        Ok(header) => header,
        Err(error @ FormatError::Version { .. }) => {
            return Err(LogError::Foreign { file: path, what: error.to_string() });
        }
        Err(error) => {
            return Err(corrupt(&path, 0, BLOCK_BYTES as u64, format!("the header: {error}")));
        }
    };
    for (what, found, ours) in [
        ("cluster", header.cluster_id, config.cluster_id),
        ("node", header.node_id, config.node_id),
        ("log directory", u64::from(header.log_dir), u64::from(config.log_dir)),
    ] {
        if found != ours {
            return Err(LogError::Foreign {
                file: path,
                what: format!("header has {what} {found}, expected {ours}"),
            });
        }
    }
    let len = file.len().await?;
    if len < header.file_len || header.file_len < FIRST_COMMIT + BLOCK_BYTES as u64 {
        return Err(corrupt(
            &path,
            len,
            header.file_len.saturating_sub(len),
            format!("the file has {len} bytes, its header says {}", header.file_len),
        ));
    }
    Ok(JournalFile { header, path, file })
}

async fn list(rt: &Runtime, dir: &Path) -> Result<(Vec<u64>, BTreeSet<u64>)> {
    let (mut seqs, mut spares) = (Vec::new(), BTreeSet::new());
    for name in rt.list(dir).await? {
        match parse_name(&name) {
            Name::Journal(seq) => seqs.push(seq),
            Name::Spare(seq) => _ = spares.insert(seq),
            Name::Unfinished => rt.remove(&dir.join(name)).await?,
            Name::Foreign => {
                tracing::warn!(
                    file = %dir.join(name).display(),
                    "ignoring unknown file in the journal directory"
                )
            }
        }
    }
    seqs.sort_unstable();
    Ok((seqs, spares))
}

#[cfg(test)]
mod tests;
