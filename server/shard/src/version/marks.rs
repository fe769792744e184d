//! Marks: the stamps of the parts of a document under the policy `fields`.
//!
//! A mark has the structure of its value, and refers to fields and elements by position.
//!
//! ```text
//!   whole:   | 1 | stamp |
//!   map:     | 2 | stamp | fields: u32   | mark ... |
//!   counter: | 3 | shares: u32 | (stamp, integer: i128, double: f64) ... |
//!   set:     | 4 | stamp | elements: u32 | (additions: u32, stamp ...) ... |
//! ```

use super::{
    counter::Share,
    stamp::{Stamp, Vector},
};
use crate::{codec::Wire, error::Malformed};
use bytes::Bytes;

/// The number of parts of the longest path that merges on its own.
pub(super) const DEPTH_MAX: usize = 4;
/// The size of the encoded marks of one document.
pub(super) const MARKS_BYTES_MAX: usize = 1 << 20;

/// The writes that a value results from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    /// One write made the value and all of its parts.
    Whole(Stamp),
    /// A document: the write that created it, and a mark for each field. The top-level document has
    /// the stamp of its last write instead.
    Map(Stamp, Vec<Mark>),
    /// A counter: at most one share per region, sorted by region.
    Counter(Vec<Share>),
    /// A set: the write that created it, and for each element the writes that added it.
    Set(Stamp, Vec<Vec<Stamp>>),
}

impl Mark {
    /// Returns the highest stamp.
    pub(super) fn latest(&self) -> Option<Stamp> {
        let mut latest = None;
        self.for_each_stamp(&mut |stamp| latest = latest.max(Some(stamp)));
        latest
    }

    /// Whether `vector` contains all writes of the value.
    pub(super) fn is_seen_by(&self, vector: &Vector) -> bool {
        let mut is_seen = true;
        self.for_each_stamp(&mut |stamp| is_seen &= vector.contains(stamp));
        is_seen
    }

    fn for_each_stamp(&self, visit: &mut impl FnMut(Stamp)) {
        match self {
            Self::Whole(stamp) => visit(*stamp),
            Self::Map(stamp, fields) => {
                visit(*stamp);
                fields.iter().for_each(|field| field.for_each_stamp(visit));
            }
            Self::Counter(shares) => shares.iter().for_each(|share| visit(share.stamp)),
            Self::Set(stamp, elements) => {
                visit(*stamp);
                elements.iter().flatten().copied().for_each(visit);
            }
        }
    }

    /// The size of the encoding.
    pub(super) fn bytes(&self) -> usize {
        let element = |additions: &Vec<Stamp>| 4 + Stamp::BYTES * additions.len();
        1 + match self {
            Self::Whole(_) => Stamp::BYTES,
            Self::Map(_, fields) => {
                Stamp::BYTES + 4 + fields.iter().map(Self::bytes).sum::<usize>()
            }
            Self::Counter(shares) => 4 + Share::BYTES * shares.len(),
            Self::Set(_, all) => Stamp::BYTES + 4 + all.iter().map(element).sum::<usize>(),
        }
    }

    /// Decodes the mark of a value whose path has `depth` parts.
    fn take_at(input: &mut Bytes, depth: usize) -> Result<Self, Malformed> {
        let mark = match u8::take(input)? {
            1 => Self::Whole(Wire::take(input)?),
            2 if depth < DEPTH_MAX => {
                let stamp = Wire::take(input)?;
                let fields = (0..u32::take(input)?).map(|_| Self::take_at(input, depth + 1));
                Self::Map(stamp, fields.collect::<Result<_, _>>()?)
            }
            3 => Self::Counter(Wire::take(input)?),
            4 => Self::Set(Wire::take(input)?, Wire::take(input)?),
            _ => return Err(Malformed("mark")),
        };
        let is_sorted = match &mark {
            Self::Counter(shares) => shares.is_sorted_by(|a, b| a.stamp.region < b.stamp.region),
            Self::Set(_, all) => all.iter().all(|it| it.is_sorted_by(|a, b| a.region < b.region)),
            Self::Whole(_) | Self::Map(..) => true,
        };
        if is_sorted { Ok(mark) } else { Err(Malformed("mark: its regions are not sorted")) }
    }
}

impl Wire for Mark {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Whole(stamp) => (1u8, *stamp).put(out),
            Self::Map(stamp, fields) => {
                (2u8, *stamp).put(out);
                fields.put(out);
            }
            Self::Counter(shares) => {
                out.push(3);
                shares.put(out);
            }
            Self::Set(stamp, elements) => {
                (4u8, *stamp).put(out);
                elements.put(out);
            }
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let mut limited = input.slice(..input.len().min(MARKS_BYTES_MAX));
        let mark = Self::take_at(&mut limited, 0)?;
        *input = input.slice(input.len().min(MARKS_BYTES_MAX) - limited.len()..);
        Ok(mark)
    }
}
