//! Positions in a change stream. Clients store them, and treat them as opaque.
//!
//! ```text
//!   {_data: hex(| 82 | time u64 | kind u8 | write u32 | collection 16 | shard u32 | offset u64 |)}
//! ```
//!
//! The first nine bytes are those of MongoDB's tokens, from which connectors read the time. The
//! tokens of earlier releases begin with 01 and have no `write`.
//!
//! Numbers are big-endian, so the texts sort as the positions do. In a cluster that is a region, a
//! [`Progress`] follows the offset.

mod hex;
mod progress;

use millpond_bson::{Document, DocumentRef, doc};

use self::hex::{Reader, push};
pub use self::progress::Progress;
use crate::{Code, Result, error::fail};

const FIRST_BYTE: u8 = 0x82;
const FIRST_BYTE_WITHOUT_WRITE: u8 = 1;
const TOKEN_BYTES: usize = 42;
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
    /// The place of a record among the writes of its transaction; 0 without one.
    pub write_number: u32,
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
        Self { time, kind, write_number: 0, collection, shard: 0, offset: 0 }
    }

    /// Returns the collection that the token names, unless it stands for that collection's removal.
    pub fn existing_collection(&self) -> Option<[u8; 16]> {
        let is_removed = matches!(self.kind, TokenKind::Removal | TokenKind::Invalidate);
        Some(self.collection).filter(|uuid| *uuid != [0; 16] && !is_removed)
    }

    /// Returns the latest time of which no event follows this position.
    pub fn passed_time(&self) -> u64 {
        self.time.saturating_sub(u64::from(self.kind != TokenKind::Mark))
    }

    /// Returns the form that clients receive.
    pub fn to_document(&self) -> Document {
        self.to_document_with(None)
    }

    /// Returns the form that the clients of a region receive, if `progress` is given.
    pub fn to_document_with(&self, progress: Option<&Progress>) -> Document {
        let mut text = String::with_capacity(2 * TOKEN_BYTES);
        push(&mut text, &[FIRST_BYTE]);
        push(&mut text, &self.time.to_be_bytes());
        push(&mut text, &[self.kind as u8]);
        push(&mut text, &self.write_number.to_be_bytes());
        push(&mut text, &self.collection);
        push(&mut text, &self.shard.to_be_bytes());
        push(&mut text, &self.offset.to_be_bytes());
        progress.iter().for_each(|progress| progress.encode(&mut text));
        doc! {"_data": text}
    }

    /// Parses the position of a token. The errors have MongoDB's codes.
    pub fn parse(token: DocumentRef<'_>) -> Result<Self> {
        Self::parse_with_progress(token).map(|(position, _)| position)
    }

    /// Parses the result of [`Self::to_document_with`].
    pub fn parse_with_progress(token: DocumentRef<'_>) -> Result<(Self, Option<Progress>)> {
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

    fn decode(text: &str) -> Option<(Self, Option<Progress>)> {
        use TokenKind::{Invalidate, Mark, Notice, Record, Removal};
        let mut input = Reader(text);
        let has_write_number = match input.take(1)? as u8 {
            FIRST_BYTE => true,
            FIRST_BYTE_WITHOUT_WRITE => false,
            _ => return None,
        };
        let position = Self {
            time: input.take(8)? as u64,
            kind: *[Removal, Invalidate, Notice, Record, Mark].get(input.take(1)? as usize)?,
            write_number: if has_write_number { input.take(4)? as u32 } else { 0 },
            collection: input.take(16)?.to_be_bytes(),
            shard: input.take(4)? as u32,
            offset: input.take(8)? as u64,
        };
        let progress = if input.0.is_empty() { None } else { Some(Progress::decode(&mut input)?) };
        input.0.is_empty().then_some((position, progress))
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
            ResumeToken { write_number: 1, collection: [1; 16], ..record },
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
    fn progress_is_a_suffix_of_the_unchanged_position() {
        let position = ResumeToken::new(0xab, TokenKind::Record, [0xcd; 16]);
        let rest = "CD".repeat(16) + &"0".repeat(24);
        let (plain, old) =
            (format!("82{:016X}0300000000{rest}", 0xab), format!("01{:016X}03{rest}", 0xab));
        assert_eq!(ResumeToken::parse(doc! {"_data": old}.view()), Ok(position));
        assert_eq!(position.to_document(), doc! {"_data": &plain});
        let seen = [((0, 1), 5), ((u64::MAX, 2), 6)].into();
        let moved = Some([1, 2, 3, 4]);
        let progress = Progress { set: 9, region: 3, seen, lacks_shards: false, moved };
        let token = position.to_document_with(Some(&progress));
        assert_eq!(ResumeToken::parse_with_progress(token.view()), Ok((position, Some(progress))));
        let text = token.get("_data").and_then(|data| data.as_str()).expect("a text");
        assert!(text.starts_with(&plain));
        for end in plain.len() + 1..text.len() {
            assert!(ResumeToken::parse(doc! {"_data": &text[..end]}.view()).is_err());
        }
    }

    #[test]
    fn damaged_tokens_are_refused() {
        let valid = ResumeToken::new(9, TokenKind::Mark, [0; 16]).to_document();
        let text = valid.get("_data").and_then(|data| data.as_str()).expect("a text");
        let unknown_kind = format!("{}05{}", &text[..18], &text[20..]);
        let of_mongodb = "8263515EAC000000022B0429296E1404";
        for damaged in [
            &text[2..],
            &format!("{text}00"),
            &format!("83{}", &text[2..]),
            &unknown_kind,
            of_mongodb,
        ] {
            let refusal = ResumeToken::parse(doc! {"_data": damaged}.view()).expect_err(damaged);
            assert_eq!(refusal.code, Code(UNKNOWN_CONTENTS));
        }
    }
}
