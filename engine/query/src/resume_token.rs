//! Positions in a change stream. Clients store them, and treat them as opaque.
//!
//! ```text
//!   {_data: hex(| version u8 | time u64 | kind u8 | collection 16 | shard u32 | offset u64 |)}
//! ```
//!
//! Numbers are big-endian, so the texts sort as the positions do.

use std::fmt::Write;

use millpond_bson::{Document, DocumentRef, doc};

use crate::{Code, Result, error::fail};

const VERSION: u8 = 1;
const TOKEN_BYTES: usize = 38;
/// MongoDB's code for a token with unknown contents.
const UNKNOWN_CONTENTS: i32 = 50811;

/// What a token stands for. Tokens of one time are in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenKind {
    /// A drop or a rename, after which a collection no longer has its name.
    Removal,
    /// The last event of a stream whose collection was removed.
    Invalidate,
    /// Another change of the catalog.
    Notice,
    /// A record in the log of a shard.
    Record,
    /// No event: the position behind all events of its time.
    Mark,
}

/// A position in a change stream. The derived order is that of the events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResumeToken {
    /// The commit time, as the bits of a BSON timestamp.
    pub time: u64,
    /// What the token stands for.
    pub kind: TokenKind,
    /// The UUID of the collection; zeros for none.
    pub collection: [u8; 16],
    /// The number of a record's shard.
    pub shard: u32,
    /// The offset of a record, or the number of a notice.
    pub offset: u64,
}

impl ResumeToken {
    /// Returns a token that names no record.
    pub fn new(time: u64, kind: TokenKind, collection: [u8; 16]) -> Self {
        Self { time, kind, collection, shard: 0, offset: 0 }
    }

    /// Returns the collection that the token names, unless it stands for that collection's removal.
    pub fn existing_collection(&self) -> Option<[u8; 16]> {
        let is_removed = matches!(self.kind, TokenKind::Removal | TokenKind::Invalidate);
        Some(self.collection).filter(|uuid| *uuid != [0; 16] && !is_removed)
    }

    /// Returns the form that clients receive.
    pub fn to_document(&self) -> Document {
        let mut text = format!("{VERSION:02X}{:016X}{:02X}", self.time, self.kind as u8);
        let collection = u128::from_be_bytes(self.collection);
        write!(text, "{collection:032X}{:08X}{:016X}", self.shard, self.offset)
            .expect("writing to a string cannot fail");
        doc! {"_data": text}
    }

    /// Parses the result of [`Self::to_document`]. The errors have MongoDB's codes.
    pub fn parse(token: DocumentRef<'_>) -> Result<Self> {
        let Some(text) = token.get("_data").and_then(|data| data.as_str()) else {
            fail!(40647, "a resume token must have the string '_data'");
        };
        if token.get("_typeBits").is_some_and(|bits| bits.as_binary().is_none()) {
            fail!(40648, "'_typeBits' of a resume token must be binary");
        } else if text.is_empty() {
            fail!(40649, "'_data' of a resume token is empty");
        } else if text.len() % 2 != 0 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            fail!(Code::FAILED_TO_PARSE, "'_data' of a resume token must be hexadecimal");
        }
        let Some(parsed) = Self::decode(text) else {
            fail!(UNKNOWN_CONTENTS, "the resume token is damaged, or was not made by Millpond");
        };
        Ok(parsed)
    }

    fn decode(text: &str) -> Option<Self> {
        use TokenKind::{Invalidate, Mark, Notice, Record, Removal};
        let mut rest = Some(text).filter(|text| text.len() == 2 * TOKEN_BYTES)?;
        let mut take = |bytes: usize| {
            let digits;
            (digits, rest) = rest.split_at_checked(2 * bytes)?;
            u128::from_str_radix(digits, 16).ok()
        };
        take(1).filter(|version| *version == VERSION.into())?;
        Some(Self {
            time: take(8)? as u64,
            kind: *[Removal, Invalidate, Notice, Record, Mark].get(take(1)? as usize)?,
            collection: take(16)?.to_be_bytes(),
            shard: take(4)? as u32,
            offset: take(8)? as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip_and_their_texts_keep_the_order() {
        let record = ResumeToken::new(9, TokenKind::Record, [0xab; 16]);
        let ascending = [
            ResumeToken::new(9, TokenKind::Removal, [0xff; 16]),
            ResumeToken::new(9, TokenKind::Invalidate, [1; 16]),
            ResumeToken { offset: u64::MAX, ..record },
            ResumeToken { shard: 10, ..record },
            ResumeToken::new(9, TokenKind::Mark, [0; 16]),
            ResumeToken::new(u64::MAX, TokenKind::Notice, [0; 16]),
        ];
        assert!(ascending.is_sorted());
        assert!(ascending.is_sorted_by_key(|token| token.to_document().as_bytes().to_vec()));
        for token in ascending {
            assert_eq!(ResumeToken::parse(token.to_document().view()), Ok(token));
        }
    }

    #[test]
    fn damaged_tokens_are_refused() {
        let valid = ResumeToken::new(9, TokenKind::Mark, [0; 16]).to_document();
        let text = valid.get("_data").and_then(|data| data.as_str()).expect("a text");
        let unknown_kind = format!("{}05{}", &text[..18], &text[20..]);
        for damaged in
            [&text[2..], &format!("{text}00"), &format!("82{}", &text[2..]), &unknown_kind]
        {
            let refusal = ResumeToken::parse(doc! {"_data": damaged}.view()).expect_err(damaged);
            assert_eq!(refusal.code, Code(UNKNOWN_CONTENTS));
        }
    }
}
