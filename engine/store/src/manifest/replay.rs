//! Computes the contents of a manifest from its bytes, frame by frame and without I/O.

use super::{FIRST_EDIT_POSITION, MAGIC, MARK_POSITION, record::Record};
use crate::{
    error::{FormatError, ensure},
    frame::{self, Address, Kind},
    incarnations::Incarnations,
    levels::{Levels, RunId, TableEdit},
    table::Table,
    types::{Incarnation, Progress},
};
use bytes::Bytes;
use millpond_runtime::{codec::Reader, limits::block_up};
use std::{collections::BTreeMap, rc::Rc};

/// The state that a manifest describes.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) incarnations: Incarnations,
    pub(crate) levels: Levels,
}

#[derive(Default)]
pub(crate) struct Replay {
    /// The next frame.
    address: Address,
    /// The length in the mark; `None` if the mark is torn.
    mark: Option<u64>,
    /// The end of the last complete edit.
    complete_len: u64,
    /// Records of an edit whose last frame is still to come.
    pending: Vec<Record>,
    next_incarnation: Incarnation,
    incarnations: BTreeMap<Incarnation, (Bytes, Progress)>,
    tables: BTreeMap<u64, (RunId, Rc<Table>)>,
}

/// Returns the length in the mark at the start of `bytes`, unless the mark is invalid.
fn decode_mark(file_id: u64, bytes: &[u8]) -> Option<u64> {
    let frame = frame::decode(Address { file_id, position: MARK_POSITION }, bytes).ok()?;
    Reader::new(&frame.raw).u64().ok().filter(|_| frame.kind == Kind::Mark)
}

impl Replay {
    /// Reads the header and the mark from the first bytes of the file.
    pub(crate) fn start(bytes: &[u8]) -> Result<Self, FormatError> {
        let file_id = frame::decode_file_header(MAGIC, bytes)?;
        ensure(bytes.len() as u64 > FIRST_EDIT_POSITION, "the file is truncated")?;
        Ok(Self {
            address: Address { file_id, position: FIRST_EDIT_POSITION },
            mark: decode_mark(file_id, &bytes[MARK_POSITION as usize..]),
            complete_len: FIRST_EDIT_POSITION,
            ..Self::default()
        })
    }

    /// Returns the position of the next frame.
    pub(crate) fn position(&self) -> u64 {
        self.address.position
    }

    /// Returns where the next edit belongs.
    pub(crate) fn end(&self) -> Address {
        Address { position: self.complete_len, ..self.address }
    }

    /// Applies the next frame, or returns false at the end. `bytes` starts at [`Self::position`],
    /// and holds [`frame::BYTES_MAX`] bytes or the rest of the file.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> Result<bool, FormatError> {
        let may_end = match self.mark {
            Some(synced_len) => self.complete_len >= synced_len,
            None => bytes.is_empty() && self.pending.is_empty(),
        };
        let frame = match frame::decode(self.address, bytes) {
            Err(_) if may_end => return Ok(false),
            frame => frame?,
        };
        ensure(matches!(frame.kind, Kind::EditPart | Kind::EditEnd), "unexpected kind of frame")?;
        let mut reader = Reader::new(&frame.raw);
        while reader.left() > 0 {
            self.pending.push(Record::decode(&mut reader)?);
        }
        self.address.position += block_up(frame.len as u64);
        if frame.kind == Kind::EditEnd {
            std::mem::take(&mut self.pending).into_iter().for_each(|record| self.apply(record));
            self.complete_len = self.address.position;
        }
        Ok(true)
    }

    fn apply(&mut self, record: Record) {
        match record {
            Record::NextIncarnation(next) => self.next_incarnation = next,
            Record::SetIncarnation { incarnation, owner, progress } => {
                self.incarnations.insert(incarnation, (owner, progress));
            }
            Record::DropIncarnation(incarnation) => {
                self.incarnations.remove(&incarnation);
            }
            Record::AddTable(run, table) => {
                self.tables.insert(table.number, (run, table));
            }
            Record::RemoveTable(number) => {
                self.tables.remove(&number);
            }
        }
    }

    /// Checks and returns the result of all complete edits.
    pub(crate) fn finish(self) -> Result<Contents, FormatError> {
        let edit = TableEdit { added: self.tables.into_values().collect(), ..TableEdit::default() };
        let levels = Levels::default().with(&edit);
        ensure(levels.is_ordered(), "tables of one run overlap")?;
        let in_tables = levels.tables().map(|table| *table.incarnations().end());
        let highest = in_tables.chain(self.incarnations.keys().copied()).max();
        ensure(highest < Some(self.next_incarnation), "an incarnation was never allocated")?;

        let mut incarnations = Incarnations::starting_at(self.next_incarnation);
        for (incarnation, (owner, progress)) in self.incarnations {
            incarnations.restore(incarnation, owner, progress);
        }
        Ok(Contents { incarnations, levels })
    }
}
