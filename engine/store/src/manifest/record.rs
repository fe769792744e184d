//! The records that manifest edits consist of. `docs/format.md` lists their fields.

use crate::{
    entry::PREFIX_BYTES,
    error::{FormatError, ensure},
    levels::{LAST_LEVEL, RunId},
    table::{BOUND_BYTES_MAX, Handle, NUMBER_MAX, Table},
    types::{Incarnation, OWNER_BYTES_MAX, Progress, STATE_BYTES_MAX, Time},
};
use bytes::{BufMut, Bytes};
use millpond_runtime::{Offset, codec::Reader};
use std::{cmp::Reverse, rc::Rc};

const NEXT_INCARNATION: u8 = 1;
const SET_INCARNATION: u8 = 2;
const DROP_INCARNATION: u8 = 3;
const ADD_TABLE: u8 = 4;
const REMOVE_TABLE: u8 = 5;

/// Size at which the records of an edit continue in another frame.
const FRAME_BYTES: usize = if cfg!(test) { 256 } else { 64 << 10 };

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    NextIncarnation(Incarnation),
    SetIncarnation { incarnation: Incarnation, owner: Bytes, progress: Progress },
    DropIncarnation(Incarnation),
    AddTable(RunId, Rc<Table>),
    RemoveTable(u64),
}

impl Record {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::NextIncarnation(incarnation) => {
                out.put_u8(NEXT_INCARNATION);
                out.put_u32_le(incarnation.0);
            }
            Self::SetIncarnation { incarnation, owner, progress } => {
                out.put_u8(SET_INCARNATION);
                out.put_u32_le(incarnation.0);
                encode_bytes(owner, out);
                out.put_u64_le(progress.applied.0);
                out.put_u64_le(progress.time.0);
                out.put_u64_le(progress.horizon.0);
                encode_bytes(&progress.state, out);
            }
            Self::DropIncarnation(incarnation) => {
                out.put_u8(DROP_INCARNATION);
                out.put_u32_le(incarnation.0);
            }
            Self::AddTable(run, table) => {
                out.put_u8(ADD_TABLE);
                encode_run(*run, out);
                encode_table(table, out);
            }
            Self::RemoveTable(number) => {
                out.put_u8(REMOVE_TABLE);
                out.put_u64_le(*number);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(match reader.u8()? {
            NEXT_INCARNATION => Self::NextIncarnation(Incarnation(reader.u32()?)),
            SET_INCARNATION => Self::SetIncarnation {
                incarnation: Incarnation(reader.u32()?),
                owner: decode_bytes(reader, OWNER_BYTES_MAX)?.into(),
                progress: Progress {
                    applied: Offset(reader.u64()?),
                    time: Time(reader.u64()?),
                    horizon: Time(reader.u64()?),
                    state: decode_bytes(reader, STATE_BYTES_MAX)?.into(),
                },
            },
            DROP_INCARNATION => Self::DropIncarnation(Incarnation(reader.u32()?)),
            ADD_TABLE => Self::AddTable(decode_run(reader)?, Rc::new(decode_table(reader)?)),
            REMOVE_TABLE => Self::RemoveTable(reader.u64()?),
            _ => return Err(FormatError::Invalid("unknown kind of record")),
        })
    }
}

fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u16_le(bytes.len() as u16);
    out.put_slice(bytes);
}

fn decode_bytes(reader: &mut Reader<'_>, len_max: usize) -> Result<Box<[u8]>, FormatError> {
    let len = usize::from(reader.u16()?);
    ensure(len <= len_max, "field is too long")?;
    Ok(reader.take(len)?.into())
}

fn encode_run(run: RunId, out: &mut Vec<u8>) {
    match run {
        RunId::Level(level) => out.put_u8(level),
        RunId::Flush(Reverse(number)) => {
            out.put_u8(0);
            out.put_u64_le(number);
        }
    }
}

fn decode_run(reader: &mut Reader<'_>) -> Result<RunId, FormatError> {
    match reader.u8()? {
        0 => Ok(RunId::Flush(Reverse(reader.u64()?))),
        level @ 1..=LAST_LEVEL => Ok(RunId::Level(level)),
        _ => Err(FormatError::Invalid("invalid level")),
    }
}

fn encode_table(table: &Table, out: &mut Vec<u8>) {
    out.put_u64_le(table.number);
    table.root.encode(out);
    out.put_u64_le(table.raw_bytes);
    out.put_u64_le(table.entries);
    out.put_u64_le(table.tombstones);
    encode_bytes(&table.first, out);
    encode_bytes(&table.last, out);
}

fn decode_table(reader: &mut Reader<'_>) -> Result<Table, FormatError> {
    let table = Table {
        number: reader.u64()?,
        root: Handle::decode(reader)?,
        raw_bytes: reader.u64()?,
        entries: reader.u64()?,
        tombstones: reader.u64()?,
        obsolete: None,
        first: decode_bytes(reader, BOUND_BYTES_MAX)?,
        last: decode_bytes(reader, BOUND_BYTES_MAX)?,
    };
    ensure(table.number < NUMBER_MAX, "invalid table number")?;
    ensure(u32::try_from(table.raw_bytes).is_ok(), "invalid table size")?;
    let has_prefixes = table.first.len().min(table.last.len()) >= PREFIX_BYTES;
    ensure(has_prefixes && table.first <= table.last, "invalid key range")?;
    Ok(table)
}

/// Encoded records that take effect together, divided into the contents of frames.
#[derive(Default)]
pub(crate) struct Edit {
    frames: Vec<Vec<u8>>,
}

impl Edit {
    pub(crate) fn push(&mut self, record: &Record) {
        if self.frames.last().is_none_or(|frame| frame.len() >= FRAME_BYTES) {
            self.frames.push(Vec::new());
        }
        record.encode(self.frames.last_mut().expect("a frame was just added"));
    }

    pub(crate) fn frames(&self) -> &[Vec<u8>] {
        &self.frames
    }
}

impl FromIterator<Record> for Edit {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> Self {
        let mut edit = Self::default();
        records.into_iter().for_each(|record| edit.push(&record));
        edit
    }
}
