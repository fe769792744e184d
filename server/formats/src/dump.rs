//! Reads a dump: BSON documents one after the other, as `mongodump` writes them.

use crate::entry::{Decoder, Entry, Place, unreadable};
use millpond_bson::{DOCUMENT_BYTES_MAX, Document};
use std::io::{self, BufRead};

/// Size of the empty document.
const DOCUMENT_BYTES_MIN: usize = 5;

/// A decoder of a dump.
#[derive(Default)]
pub struct Dump {
    documents: u64,
}

impl Decoder for Dump {
    fn next(&mut self, source: &mut dyn BufRead) -> io::Result<Option<Entry>> {
        if source.fill_buf()?.is_empty() {
            return Ok(None);
        }
        self.documents += 1;
        let place = Place::Document(self.documents);
        let mut fill = |bytes: &mut [u8]| {
            source.read_exact(bytes).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => unreadable(place, "the dump is truncated"),
                _ => error,
            })
        };
        let mut prefix = [0; 4];
        fill(&mut prefix)?;
        let len = u32::from_le_bytes(prefix) as usize;
        if !(DOCUMENT_BYTES_MIN..=DOCUMENT_BYTES_MAX).contains(&len) {
            return Err(unreadable(place, format_args!("{len} is not the length of a document")));
        }
        let mut bytes = prefix.to_vec();
        bytes.resize(len, 0);
        fill(&mut bytes[prefix.len()..])?;
        Ok(Some(Entry { place, document: Document::from_bytes(bytes).map_err(|e| e.to_string()) }))
    }
}
