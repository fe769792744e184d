//! What the decoders of all formats return, and the lines that those of text read.

use millpond_bson::Document;
use std::{
    fmt,
    io::{self, BufRead, Read},
};

/// Longest text of one document, in bytes. JSON can be several times as long as BSON.
pub(crate) const TEXT_BYTES_MAX: usize = 128 << 20;

/// The place in the input at which a document starts. Numbers count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In a file with a document on each line.
    Line(u64),
    /// In a JSON array, which may be a single line.
    Element {
        /// The position in the array.
        number: u64,
        /// The line.
        line: u64,
    },
    /// In a dump.
    Document(u64),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Element { number, line } => write!(f, "document {number} in line {line}"),
            Self::Document(number) => write!(f, "document {number}"),
        }
    }
}

/// A document of the input, or the reason why it is invalid.
#[derive(Debug)]
pub struct Entry {
    /// Where it starts.
    pub place: Place,
    /// The document, or the reason.
    pub document: Result<Document, String>,
}

/// A reader of one format.
pub trait Decoder {
    /// Returns the next entry, or `None` at the end. Fails if no further document can be found.
    fn next(&mut self, source: &mut dyn BufRead) -> io::Result<Option<Entry>>;
}

/// Returns the error for input that cannot be read beyond `place`.
pub(crate) fn unreadable(place: Place, why: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{place}: {why}"))
}

/// Returns the error for a text beyond [`TEXT_BYTES_MAX`].
pub(crate) fn too_long(place: Place) -> io::Error {
    unreadable(place, format_args!("the document's text is longer than {TEXT_BYTES_MAX} bytes"))
}

/// Appends a line with its terminator to `text`, which starts at `place`. Returns false at the end.
pub(crate) fn append_line(
    source: &mut dyn BufRead,
    text: &mut Vec<u8>,
    place: Place,
) -> io::Result<bool> {
    let room = (TEXT_BYTES_MAX + 1).saturating_sub(text.len());
    let read = source.take(room as u64).read_until(b'\n', text)?;
    if text.len() > TEXT_BYTES_MAX { Err(too_long(place)) } else { Ok(read > 0) }
}
