//! Prints and verifies tables and manifests. Works on bytes, so it needs no running node.

use crate::{
    block::Block,
    entry::{Entry, PREFIX_BYTES, incarnation_of, tree_of},
    error::{FormatError, ensure},
    filter::KeyHash,
    frame::{self, Address, Kind},
    levels::RunId,
    manifest::{
        self,
        replay::{Contents, Replay},
    },
    table::{self, Handle},
    types::{Incarnation, IncarnationInfo},
};

/// The file name of the manifest in the directory of a store.
pub const MANIFEST_NAME: &str = manifest::NAME;
/// Bytes of a key or a state that are printed.
const PRINTED_BYTES_MAX: usize = 48;

/// Describes a table or a manifest line by line; `entries_too` also lists a table's entries.
///
/// The first damage ends the text with a line that starts with `DAMAGED`. Returns `None` if `name`
/// and `bytes` are those of another kind of file.
#[must_use]
pub fn describe(name: &str, bytes: &[u8], entries_too: bool) -> Option<String> {
    let mut report = Report { bytes, entries_too, position: 0, text: String::new() };
    let result = if name == manifest::TEMPORARY_NAME {
        return Some("unfinished manifest of a store\n".into());
    } else if bytes.starts_with(&table::MAGIC) || table::number_of(name).is_some() {
        report.table()
    } else if bytes.starts_with(&manifest::MAGIC) || name == manifest::NAME {
        report.manifest()
    } else {
        return None;
    };
    if let Err(error) = result {
        report.line(format!("DAMAGED at byte {}: {error}", report.position));
    }
    Some(report.text)
}

/// Returns the file names of the tables that a manifest lists, or `None` if it is damaged. Other
/// tables in its directory are being written or deleted, and may be incomplete.
#[must_use]
pub fn listed_tables(manifest: &[u8]) -> Option<Vec<String>> {
    let mut report =
        Report { bytes: manifest, entries_too: false, position: 0, text: String::new() };
    let levels = report.replay().ok()?.levels;
    Some(levels.tables().map(|table| table::file_name(table.number)).collect())
}

struct Report<'a> {
    bytes: &'a [u8],
    entries_too: bool,
    /// The start of the frame that is being checked.
    position: u64,
    text: String,
}

impl<'a> Report<'a> {
    fn line(&mut self, line: String) {
        self.text += &line;
        self.text.push('\n');
    }

    fn seek(&mut self, position: u64) -> &'a [u8] {
        self.position = position;
        self.bytes.get(position as usize..).unwrap_or_default()
    }

    fn replay(&mut self) -> Result<Contents, FormatError> {
        let mut replay = Replay::start(self.bytes)?;
        while replay.advance(self.seek(replay.position()))? {}
        let end = replay.end().position;
        self.line(format!("manifest of a store: {end} bytes"));
        if end < self.bytes.len() as u64 {
            self.line(format!("  torn edit at byte {end}, which the next start discards"));
        }
        replay.finish()
    }

    fn manifest(&mut self) -> Result<(), FormatError> {
        let Contents { incarnations, levels } = self.replay()?;
        for info in incarnations.list_from(Incarnation(0)) {
            let IncarnationInfo { incarnation, owner, progress, .. } = info;
            self.line(format!(
                "  incarnation {}: owner {}, applied offset {}, time {}, horizon {}, state {}",
                incarnation.0,
                hex(&owner),
                progress.applied,
                progress.time.0,
                progress.horizon.0,
                hex(&progress.state),
            ));
        }
        for (run, tables) in levels.runs() {
            let level = if let RunId::Level(level) = run { level } else { 0 };
            for table in tables {
                self.line(format!(
                    "  level {level}: {}, {} bytes, {} entries, {} tombstones, keys {} to {}",
                    table::file_name(table.number),
                    table.file_bytes(),
                    table.entries,
                    table.tombstones,
                    key_text(&table.first),
                    key_text(&table.last),
                ));
            }
        }
        Ok(())
    }

    fn table(&mut self) -> Result<(), FormatError> {
        let file_id = frame::decode_file_header(table::MAGIC, self.bytes)?;
        self.line(format!("table {file_id} of a store: {} bytes", self.bytes.len()));
        let (root, mut previous) = (self.find_root(file_id)?, None);
        for section in root.entries() {
            self.section(file_id, section, previous)?;
            previous = Some(section);
        }
        Ok(())
    }

    /// Checks all frames, and returns the last.
    fn find_root(&mut self, file_id: u64) -> Result<Block, FormatError> {
        let mut position = frame::FILE_HEADER_BYTES as u64;
        loop {
            let frame = frame::decode(Address { file_id, position }, self.seek(position))?;
            if frame.kind == Kind::Root {
                return Block::decode(frame);
            }
            position += frame.len as u64;
        }
    }

    /// Checks that the root, the index and the filter lead to every entry of a section.
    fn section(
        &mut self,
        file_id: u64,
        section: Entry<'_>,
        previous: Option<Entry<'_>>,
    ) -> Result<(), FormatError> {
        let filter = self.child(file_id, section, Kind::Filter)?;
        let index = self.child(file_id, section, Kind::Index)?;
        ensure(index.last().sort_key() == section.sort_key(), "index does not match the root")?;
        self.line(format!("  index at byte {}: {} data blocks", self.position, index.len()));
        let mut lower = previous.map(|entry| entry.sort_key());
        for parent in index.entries() {
            let (data, upper) = (self.child(file_id, parent, Kind::Data)?, parent.sort_key());
            let is_inside =
                lower < Some(data.entry(0).sort_key()) && data.last().sort_key() <= upper;
            ensure(is_inside, "block does not match the index")?;
            lower = Some(upper);
            for entry in data.entries() {
                let is_in_filter = KeyHash::of(entry.key).may_be_in(filter.last().payload());
                ensure(is_in_filter, "key is missing from the filter")?;
                if self.entries_too {
                    self.line(entry_text(entry));
                }
            }
        }
        Ok(())
    }

    fn child(&mut self, file_id: u64, parent: Entry<'_>, kind: Kind) -> Result<Block, FormatError> {
        let Handle { position, len } = Handle::of_child(parent.payload(), kind)?;
        let frame = frame::decode(Address { file_id, position }, self.seek(position))?;
        ensure(frame.kind == kind && frame.len == len as usize, "block does not match its handle")?;
        Block::decode(frame)
    }
}

fn entry_text(entry: Entry<'_>) -> String {
    let value = entry.value.map_or("deleted".into(), |value| format!("{} bytes", value.len()));
    format!("    {} at time {}: {value}", key_text(entry.key), entry.time.0)
}

/// Formats a key as `incarnation/tree/key`.
fn key_text(key: &[u8]) -> String {
    format!("{}/{}/{}", incarnation_of(key).0, tree_of(key).0, hex(&key[PREFIX_BYTES..]))
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().take(PRINTED_BYTES_MAX).map(|byte| format!("{byte:02x}"));
    let end = match bytes.len() {
        0 => "-",
        1..=PRINTED_BYTES_MAX => "",
        _ => "...",
    };
    digits.chain([end.into()]).collect()
}
