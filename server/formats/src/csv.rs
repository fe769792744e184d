//! Reads and writes CSV (RFC 4180). A quoted cell may hold commas, line ends and doubled quotes.

use crate::{
    columns::Columns,
    entry::{Decoder, Entry, Place, append_line, unreadable},
};
use millpond_bson::{
    ValueRef,
    json::{self, Mode},
};
use std::{
    borrow::Cow,
    io::{self, BufRead},
};

/// How rows become documents.
#[derive(Default)]
pub struct Options {
    /// The names of the columns. If there are none, the first row has them.
    pub fields: Vec<String>,
    /// Whether an empty cell is omitted, instead of becoming an empty string.
    pub ignore_blanks: bool,
}

/// A decoder of CSV.
pub struct Csv {
    rows: Rows,
    columns: Columns,
}

impl Csv {
    /// Reads the header line, if the options do not name the columns.
    pub fn open(source: &mut dyn BufRead, options: Options) -> io::Result<Self> {
        let (mut rows, mut names) = (Rows::default(), options.fields);
        if names.is_empty()
            && let Some(place) = rows.advance(source)?
        {
            let cells = rows.cells().map_err(|why| unreadable(place, why))?;
            names = cells.into_iter().map(str::to_owned).collect();
        }
        let columns = Columns::new(&names, options.ignore_blanks)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        Ok(Self { rows, columns })
    }
}

impl Decoder for Csv {
    fn next(&mut self, source: &mut dyn BufRead) -> io::Result<Option<Entry>> {
        let Some(place) = self.rows.advance(source)? else { return Ok(None) };
        let document = self.rows.cells().and_then(|cells| self.columns.document(&cells));
        Ok(Some(Entry { place, document }))
    }
}

/// The position in a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    Plain,
    Quoted,
    /// After a quote that either ends the cell or is the first of a pair.
    Closed,
}

/// Splits the input into rows, and holds the current one.
#[derive(Default)]
struct Rows {
    lines: u64,
    /// The lines of the row.
    text: Vec<u8>,
    /// The concatenated cells without their quotes, and the end of each.
    content: Vec<u8>,
    ends: Vec<usize>,
    has_text_after_quote: bool,
}

impl Rows {
    /// Reads the next row that is not an empty line, and returns its place.
    fn advance(&mut self, source: &mut dyn BufRead) -> io::Result<Option<Place>> {
        self.text.clear();
        self.content.clear();
        self.ends.clear();
        self.has_text_after_quote = false;
        let (mut state, mut place) = (State::Start, Place::Line(self.lines + 1));
        loop {
            let start = self.text.len();
            if !append_line(source, &mut self.text, place)? {
                return match state {
                    State::Quoted => Err(unreadable(place, "a quoted cell does not end")),
                    _ => Ok(None),
                };
            }
            self.lines += 1;
            if matches!(&self.text[..], b"\n" | b"\r\n") {
                self.text.clear();
                place = Place::Line(self.lines + 1);
                continue;
            }
            state = self.split(start, state);
            if state != State::Quoted {
                self.ends.push(self.content.len());
                return Ok(Some(place));
            }
        }
    }

    /// Adds the text from `start` to the cells, and returns the state after it.
    fn split(&mut self, start: usize, mut state: State) -> State {
        for (at, &byte) in self.text.iter().enumerate().skip(start) {
            state = match (state, byte) {
                (State::Start, b'"') => State::Quoted,
                (State::Quoted, b'"') => State::Closed,
                (State::Quoted, _) | (State::Closed, b'"') => {
                    self.content.push(byte);
                    State::Quoted
                }
                (_, b',') => {
                    self.ends.push(self.content.len());
                    State::Start
                }
                _ if matches!(&self.text[at..], b"\n" | b"\r\n") => break,
                _ => {
                    self.has_text_after_quote |= state == State::Closed;
                    self.content.push(byte);
                    State::Plain
                }
            };
        }
        state
    }

    fn cells(&self) -> Result<Vec<&str>, String> {
        if self.has_text_after_quote {
            return Err("text follows the closing quote of a cell".into());
        }
        let starts = std::iter::once(&0).chain(&self.ends);
        let cells = starts.zip(&self.ends).map(|(start, end)| &self.content[*start..*end]);
        let cells: Result<_, _> = cells.map(str::from_utf8).collect();
        cells.map_err(|_| "the text is not UTF-8".into())
    }
}

/// Appends a row with its line end.
pub fn write_row(out: &mut Vec<u8>, cells: impl Iterator<Item: AsRef<str>>) {
    let start = out.len();
    for (index, cell) in cells.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        match cell.as_ref() {
            cell if cell.contains([',', '"', '\n', '\r']) => {
                out.extend_from_slice(format!("\"{}\"", cell.replace('"', "\"\"")).as_bytes());
            }
            cell => out.extend_from_slice(cell.as_bytes()),
        }
    }
    if out.len() == start {
        // Readers skip an empty line.
        out.extend_from_slice(b"\"\"");
    }
    out.push(b'\n');
}

/// Returns the text of a cell. A value without a plain form is written as relaxed Extended JSON.
pub fn cell(value: Option<ValueRef<'_>>) -> Cow<'_, str> {
    match value {
        None | Some(ValueRef::Null | ValueRef::Undefined) => "".into(),
        Some(ValueRef::String(text)) => text.to_str_lossy(),
        Some(ValueRef::ObjectId(id)) => id.to_string().into(),
        Some(ValueRef::Decimal128(number)) => number.to_string().into(),
        Some(ValueRef::DateTime(ms)) if let Ok(time) = jiff::Timestamp::from_millisecond(ms) => {
            format!("{time:.3}").into()
        }
        Some(value) => json::to_string(value, Mode::Relaxed).into(),
    }
}
