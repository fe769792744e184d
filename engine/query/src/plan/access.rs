//! The values that a planner takes and returns.

use std::{cmp::Ordering, sync::Arc};

use millpond_bson::{Document, DocumentBuilder, doc, key::Direction};

use super::{
    bounds::successor,
    seek::{Seeks, boundary_after, length_of},
};
use crate::{
    KeyRange,
    index::{ArrayFields, ID_INDEX, Index, IndexId},
};

/// The access path that a client demands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hint {
    /// `{$natural: ±1}`: no index.
    Natural(Direction),
    /// The index of this name.
    Name(String),
    /// The index with this key pattern.
    Pattern(Document),
}

impl Hint {
    pub(super) fn names(&self, index: &Index) -> bool {
        match self {
            Self::Name(name) => index.name() == name,
            Self::Pattern(pattern) => index.has_pattern(pattern),
            Self::Natural(_) => false,
        }
    }
}

/// What a client prescribes of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints {
    /// The access path.
    pub hint: Option<Hint>,
    /// The first key of the hinted index to read.
    pub min: Option<Document>,
    /// The key of the hinted index before which the scan ends.
    pub max: Option<Document>,
}

impl From<Option<Hint>> for Hints {
    fn from(hint: Option<Hint>) -> Self {
        Self { hint, ..Self::default() }
    }
}

/// An index that a query may use.
#[derive(Clone, Debug)]
pub struct Available {
    /// Its number.
    pub id: IndexId,
    /// Its specification.
    pub index: Arc<Index>,
    /// Its fields that have had arrays.
    pub arrays: ArrayFields,
}

/// The keys to read in one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leg {
    /// The index; `None` for the documents themselves, whose keys are those of `_id`.
    pub index: Option<IndexId>,
    /// Ascending and disjoint, whatever the direction.
    pub ranges: Vec<KeyRange>,
    /// What the scan may skip in them.
    pub seeks: Seeks,
    /// In a merge: the length of what all its keys have before the fields of the sort.
    pub prefix_bytes: u32,
}

impl Leg {
    /// Returns a scan of all keys in these ranges.
    pub fn new(index: Option<IndexId>, ranges: Vec<KeyRange>) -> Self {
        Self { index, ranges, ..Self::default() }
    }

    /// Returns the place of a key of the leg with this number, in a merge by these fields.
    ///
    /// It has the fields of the sort, the number, and the rest of the key.
    pub fn place_in_merge(
        key: &[u8],
        (number, prefix_bytes): (u8, u32),
        fields: &[Direction],
    ) -> Option<Vec<u8>> {
        let suffix = key.get(prefix_bytes as usize..)?;
        let (sorted, rest) = suffix.split_at(length_of(suffix, fields.iter().copied())?);
        Some([sorted, &[number], rest].concat())
    }
}

/// A way to read all documents that may match a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The scans. They run one after the other, unless they are merged.
    pub legs: Vec<Leg>,
    /// If not empty: the legs are merged by so many fields, which their indexes have in these
    /// directions.
    pub merge: Vec<Direction>,
    /// The direction of the scans.
    pub direction: Direction,
    /// Whether the documents come in the order of the query's sort.
    pub is_sorted: bool,
    /// Whether the entries of the index have all fields that the query needs.
    pub is_covered: bool,
    /// Whether they have those of its filter and its sort.
    pub covers_filter: bool,
    /// Whether a document can occur more than once.
    pub repeats: bool,
    /// The key patterns of the secondary indexes. Only the plan that a shard has chosen has them.
    pub key_patterns: Vec<Document>,
}

impl Access {
    /// Returns a scan of the documents with these ranges of `_id`.
    pub fn of_ids(ranges: Vec<KeyRange>, direction: Direction) -> Self {
        Self { legs: vec![Leg::new(None, ranges)], direction, ..Self::default() }
    }

    /// Returns the ranges of `_id`, if no secondary index is read.
    pub fn id_ranges(&self) -> Option<&[KeyRange]> {
        match &self.legs[..] {
            [Leg { index: None, ranges, .. }] => Some(ranges),
            _ => None,
        }
    }

    /// Removes the keys up to one that was read: in a merge, up to a [place](Leg::place_in_merge).
    /// Returns `None` if that is none.
    pub fn skip_through(&mut self, place: &[u8]) -> Option<()> {
        let (sorted, rest) = place.split_at(length_of(place, self.merge.iter().copied())?);
        for (number, leg) in self.legs.iter_mut().enumerate() {
            let Some(first) = leg.ranges.first() else { continue };
            let equal = [first.start.get(..leg.prefix_bytes as usize)?, sorted].concat();
            let boundary = match rest.split_first() {
                _ if self.merge.is_empty() => boundary_after(place, self.direction),
                Some((last, rest)) => match number.cmp(&usize::from(*last)) {
                    Ordering::Less => successor(&equal),
                    Ordering::Equal => boundary_after(&[&equal, rest].concat(), self.direction),
                    Ordering::Greater => equal,
                },
                None => return None,
            };
            leg.ranges.retain_mut(|range| range.skip_to(&boundary, self.direction));
        }
        Some(())
    }

    /// Returns the stages that `explain` shows. `indexes` are those of the planner.
    pub fn describe(&self, indexes: &[Available]) -> Document {
        let scans: Vec<Document> = self.legs.iter().map(|leg| self.scan(leg, indexes)).collect();
        match <[Document; 1]>::try_from(scans) {
            Ok([scan]) if self.is_covered || self.id_ranges().is_some() => scan,
            Ok([scan]) => doc! {"stage": "FETCH", "inputStage": scan},
            Err(none) if none.is_empty() => doc! {"stage": "EOF"},
            Err(all) => {
                let name = if self.merge.is_empty() { "OR" } else { "SORT_MERGE" };
                let joined = doc! {"stage": name, "inputStages": all};
                if self.is_covered {
                    joined
                } else {
                    doc! {"stage": "FETCH", "inputStage": joined}
                }
            }
        }
    }

    fn scan(&self, leg: &Leg, indexes: &[Available]) -> Document {
        let mut stage = DocumentBuilder::new();
        match (indexes.iter().find(|found| Some(found.id) == leg.index), &leg.ranges[..]) {
            (Some(Available { index, arrays, .. }), ranges) => stage.append_all(&doc! {
                "stage": if leg.seeks.distinct_fields > 0 { "DISTINCT_SCAN" } else { "IXSCAN" },
                "keyPattern": index.pattern(),
                "indexName": index.name(),
                "isMultiKey": arrays.0 != 0,
                "isUnique": index.is_unique(),
                "isSparse": index.is_sparse,
                "isPartial": index.partial.is_some(),
                "keyRanges": ranges.len() as i32,
            }),
            (None, []) => stage.append("stage", "EOF"),
            (None, [one]) if one.is_all() => stage.append("stage", "COLLSCAN"),
            (None, [one]) if one.as_point().is_some() => stage.append("stage", "IDHACK"),
            (None, _) => stage.append("stage", "CLUSTERED_IXSCAN").append("indexName", ID_INDEX),
        };
        let is_forward = self.direction == Direction::Ascending;
        stage.append("direction", if is_forward { "forward" } else { "backward" });
        stage.finish()
    }
}
