//! Distinguishes a torn journal tail from corruption. No I/O.
//!
//! Two facts decide. Each sector shows whether it was fully written (see [`super::sector`]). And a
//! commit starts only after the previous sync has returned, so a valid commit header proves that
//! everything before it was synced.
//!
//! | found at the expected place | anything valid and later | verdict |
//! |---|---|---|
//! | header and all sectors good | - | accept |
//! | a fully written sector with a bad checksum | - | **corrupt** |
//! | header good, sectors that were not written | no | torn, never acknowledged: discard |
//! | header good, sectors that were not written | yes | **corrupt** |
//! | no valid header, and it was not written | no | the end of the journal |
//! | no valid header | yes | **corrupt** |
//! | any of these | a fully written but invalid header | **corrupt** |
//! | a valid header with a later number | (itself) | **corrupt**: commits between are missing |
//!
//! "Later" means a valid header with the right position and nonce and a higher commit number, in
//! the rest of the file or any later file. A lower number is a remnant of an earlier crash and
//! proves nothing.

use super::{
    format::{COMMIT_HEADER_BYTES, CommitHeader, FileHeader, FormatError, Frames},
    sector::{SECTOR_BYTES, State, copy_content, head_is_corrupt},
};
use millpond_runtime::limits::BLOCK_BYTES;

/// Expected values of the next commit header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Its number.
    pub next_seq: u64,
    /// Header CRC of the previous commit; `None` at the start of the oldest file.
    pub prev_crc: Option<u32>,
}

/// Classification of a block at which a commit may begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The expected commit, with its header CRC. The body is not yet checked.
    Expected(CommitHeader, u32),
    /// A commit with a higher number: the expected one was synced and is missing.
    Later(CommitHeader),
    /// A commit with the expected number but the wrong `prev_crc`.
    Unchained(CommitHeader),
    /// A fully written but invalid header.
    Corrupt(FormatError),
    /// A commit discarded after an earlier crash.
    Stale(CommitHeader),
    /// No commit of this incarnation of the file.
    Nothing(FormatError),
}

/// Classifies the block at `position`.
#[must_use]
pub fn probe(block: &[u8], file: &FileHeader, position: u64, chain: &Chain) -> Probe {
    let (header, crc) = match CommitHeader::decode(block) {
        Ok(read) => read,
        Err(error) if head_is_corrupt(file.nonce, position, block) => return Probe::Corrupt(error),
        Err(error) => return Probe::Nothing(error),
    };
    if !header.belongs(file, position) {
        return Probe::Nothing(FormatError::Invalid {
            what: "commit belongs to another position or an earlier incarnation of the file".into(),
        });
    }
    if header.commit_seq > chain.next_seq {
        Probe::Later(header)
    } else if header.commit_seq < chain.next_seq {
        Probe::Stale(header)
    } else if chain.prev_crc.is_some_and(|prev| prev != header.prev_crc) {
        Probe::Unchained(header)
    } else {
        Probe::Expected(header, crc)
    }
}

/// Defect in the body of a commit with a valid header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Some sectors were not fully written.
    Torn {
        /// File position of the first such sector.
        position: u64,
    },
    /// A fully written sector has a bad checksum.
    Corrupt {
        /// Byte of the file where the sector begins.
        position: u64,
    },
    /// All checksums match, but the frames are invalid.
    Malformed(FormatError),
}

/// Checks each sector of a commit and appends its frames to `body`. Sectors missing from `commit`
/// count as unwritten.
pub fn read_body(header: &CommitHeader, commit: &[u8], body: &mut Vec<u8>) -> Result<(), Fault> {
    let mut torn = None;
    let len = header.disk_len() as usize;
    for at in (0..len).step_by(SECTOR_BYTES) {
        let position = header.position + at as u64;
        let seal = if at == 0 { header.seal().head() } else { header.seal() };
        match commit
            .get(at..at + SECTOR_BYTES)
            .map_or(State::Unwritten, |sector| seal.check(position, sector))
        {
            State::Good => {}
            // Report corruption even if the commit may never have been synced.
            State::Corrupt => return Err(Fault::Corrupt { position }),
            State::Unwritten => _ = torn.get_or_insert(position),
        }
    }
    if let Some(position) = torn {
        return Err(Fault::Torn { position });
    }
    copy_content(commit, COMMIT_HEADER_BYTES..COMMIT_HEADER_BYTES + header.body_len as usize, body);
    let mut frames = 0u32;
    for frame in Frames::new(body) {
        frame.map_err(Fault::Malformed)?;
        frames += 1;
    }
    if frames != header.frames {
        return Err(Fault::Malformed(FormatError::Invalid {
            what: format!("{frames} frames, {} recorded", header.frames),
        }));
    }
    Ok(())
}

/// Evidence that the position where the scan ended had been synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// A commit with a higher number.
    Later(CommitHeader),
    /// A fully written but undecodable commit header at this file position. It cannot be left from
    /// an earlier torn commit, whose stamps were cleared.
    Corrupt(u64, FormatError),
}

/// Searches `bytes`, whole blocks from `position`, for evidence that commit `chain.next_seq` was
/// synced.
#[must_use]
pub fn find_proof(bytes: &[u8], file: &FileHeader, position: u64, chain: &Chain) -> Option<Proof> {
    bytes.chunks(BLOCK_BYTES).zip((position..).step_by(BLOCK_BYTES)).find_map(|(block, at)| {
        match probe(block, file, at, chain) {
            Probe::Later(header) => Some(Proof::Later(header)),
            Probe::Corrupt(error) => Some(Proof::Corrupt(at, error)),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests;
