//! The values that a planner takes and returns.

use std::sync::Arc;

use millpond_bson::{Document, DocumentBuilder, doc, key::Direction};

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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leg {
    /// The index; `None` for the documents themselves, whose keys are those of `_id`.
    pub index: Option<IndexId>,
    /// Ascending and disjoint, whatever the direction.
    pub ranges: Vec<KeyRange>,
}

/// A way to read all documents that may match a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The scans, which run one after the other. Only a `$or` has several.
    pub legs: Vec<Leg>,
    /// The direction of the scans.
    pub direction: Direction,
    /// Whether the documents come in the order of the query's sort.
    pub is_sorted: bool,
    /// Whether the entries of the index have all fields that the query needs.
    pub is_covered: bool,
    /// Whether a document can occur more than once.
    pub repeats: bool,
}

impl Access {
    /// Returns a scan of the documents with these ranges of `_id`.
    pub fn of_ids(ranges: Vec<KeyRange>, direction: Direction) -> Self {
        Self { legs: vec![Leg { index: None, ranges }], direction, ..Self::default() }
    }

    /// Returns the ranges of `_id`, if no secondary index is read.
    pub fn id_ranges(&self) -> Option<&[KeyRange]> {
        match &self.legs[..] {
            [Leg { index: None, ranges }] => Some(ranges),
            _ => None,
        }
    }

    /// Returns the stages that `explain` shows. `indexes` are those of the planner.
    pub fn describe(&self, indexes: &[Available]) -> Document {
        let scans: Vec<Document> = self.legs.iter().map(|leg| self.scan(leg, indexes)).collect();
        match <[Document; 1]>::try_from(scans) {
            Ok([scan]) if self.is_covered || self.id_ranges().is_some() => scan,
            Ok([scan]) => doc! {"stage": "FETCH", "inputStage": scan},
            Err(none) if none.is_empty() => doc! {"stage": "EOF"},
            Err(all) => doc! {"stage": "FETCH", "inputStage": {"stage": "OR", "inputStages": all}},
        }
    }

    fn scan(&self, leg: &Leg, indexes: &[Available]) -> Document {
        let mut stage = DocumentBuilder::new();
        match (indexes.iter().find(|found| Some(found.id) == leg.index), &leg.ranges[..]) {
            (Some(Available { index, arrays, .. }), ranges) => stage.append_all(&doc! {
                "stage": "IXSCAN",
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
