//! Reads Extended JSON: a document per line, an array of documents, or indented documents.
//!
//! The start of the input selects the layout. With a document per line, a malformed line does not
//! affect the next one. In the other layouts, brackets delimit the documents.

use crate::entry::{Decoder, Entry, Place, TEXT_BYTES_MAX, append_line, too_long, unreadable};
use millpond_bson::json::parse_document;
use std::io::{self, BufRead};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Layout {
    #[default]
    Unknown,
    Lines,
    Indented,
    /// Between the brackets of an array, after this many elements.
    Array(u64),
}

/// A decoder of JSON.
#[derive(Default)]
pub struct Json {
    layout: Layout,
    /// Number of line ends that were consumed.
    lines: u64,
    text: Vec<u8>,
}

impl Decoder for Json {
    fn next(&mut self, source: &mut dyn BufRead) -> io::Result<Option<Entry>> {
        self.text.clear();
        if !self.seek_document(source)? {
            return Ok(None);
        }
        let line = self.lines + 1;
        let mut place = Place::Line(line);
        if let Layout::Array(number) = &mut self.layout {
            *number += 1;
            place = Place::Element { number: *number, line };
        }
        if matches!(self.layout, Layout::Unknown | Layout::Lines) {
            append_line(source, &mut self.text, place)?;
            self.lines += 1;
        }
        if self.layout == Layout::Unknown {
            let is_indented = self.text.trim_ascii() == b"{";
            self.layout = if is_indented { Layout::Indented } else { Layout::Lines };
        }
        if self.layout != Layout::Lines {
            self.append_value(source, place)?;
        }
        let document = match str::from_utf8(&self.text) {
            Ok(text) => parse_document(text).map_err(|error| error.to_string()),
            Err(_) => Err("the text is not UTF-8".into()),
        };
        Ok(Some(Entry { place, document }))
    }
}

impl Json {
    /// Consumes white space and the punctuation of an array. Returns false at the end.
    fn seek_document(&mut self, source: &mut dyn BufRead) -> io::Result<bool> {
        loop {
            match (source.fill_buf()?.first(), self.layout) {
                (None, Layout::Array(_)) => {
                    return Err(unreadable(Place::Line(self.lines + 1), "the array does not end"));
                }
                (None, _) => return Ok(false),
                (Some(b'\n'), _) => self.lines += 1,
                (Some(b' ' | b'\t' | b'\r'), _) | (Some(b','), Layout::Array(_)) => {}
                (Some(b'['), Layout::Unknown) => self.layout = Layout::Array(0),
                (Some(b']'), Layout::Array(_)) => self.layout = Layout::Unknown,
                (Some(_), _) => return Ok(true),
            }
            source.consume(1);
        }
    }

    /// Appends the rest of a value to the text, which is empty or the value's opening bracket.
    fn append_value(&mut self, source: &mut dyn BufRead, place: Place) -> io::Result<()> {
        let mut nesting = Nesting { depth: u64::from(!self.text.is_empty()), ..Nesting::default() };
        loop {
            let bytes = source.fill_buf()?;
            if bytes.is_empty() {
                return Err(unreadable(place, "the document does not end"));
            }
            let end = nesting.find_end(bytes);
            // A stray comma or bracket is consumed as a value of its own.
            let len = end.unwrap_or(bytes.len()).max(usize::from(self.text.is_empty()));
            self.lines += bytes[..len].iter().filter(|byte| **byte == b'\n').count() as u64;
            self.text.extend_from_slice(&bytes[..len]);
            source.consume(len);
            if self.text.len() > TEXT_BYTES_MAX {
                return Err(too_long(place));
            } else if end.is_some() {
                return Ok(());
            }
        }
    }
}

/// The state of the search for the end of a value.
#[derive(Default)]
struct Nesting {
    depth: u64,
    in_string: bool,
    after_backslash: bool,
}

impl Nesting {
    /// Returns the number of `bytes` that belong to the value, if it ends in them.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, byte) in bytes.iter().enumerate() {
            match byte {
                _ if self.after_backslash => self.after_backslash = false,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => self.after_backslash = *byte == b'\\',
                b'{' | b'[' => self.depth += 1,
                b',' | b'}' | b']' if self.depth == 0 => return Some(at),
                b'}' | b']' if self.depth == 1 => return Some(at + 1),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}
