//! The plan of a query in a few words, for the log of slow commands.

use std::fmt;

use millpond_bson::Document;

use super::Access;
use crate::KeyRange;

/// What a plan reads. It is displayed as MongoDB's `planSummary`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanSummary {
    /// No document can match.
    Nothing,
    /// One `_id`.
    IdLookup,
    /// Ranges of `_id`.
    IdRanges,
    /// The indexes with these key patterns. A shard of an earlier release reports none.
    Indexes(Vec<Document>),
    /// All documents.
    CollectionScan,
}

impl PlanSummary {
    /// Returns the summary of a scan of these ranges of `_id`.
    pub fn of_ids(ranges: &[KeyRange]) -> Self {
        match ranges {
            [] => Self::Nothing,
            [one] if one.is_all() => Self::CollectionScan,
            [one] if one.as_point().is_some() => Self::IdLookup,
            _ => Self::IdRanges,
        }
    }

    /// Returns the summary of a plan that a shard has chosen.
    pub fn of(access: &Access) -> Self {
        match access.id_ranges() {
            Some(ranges) => Self::of_ids(ranges),
            None if access.legs.is_empty() => Self::Nothing,
            None => Self::Indexes(access.key_patterns.clone()),
        }
    }
}

impl fmt::Display for PlanSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("EOF"),
            Self::IdLookup => f.write_str("IDHACK"),
            Self::IdRanges => f.write_str("IXSCAN { _id: 1 }"),
            Self::CollectionScan => f.write_str("COLLSCAN"),
            Self::Indexes(patterns) => {
                f.write_str("IXSCAN")?;
                let mut separator = " ";
                patterns.iter().try_for_each(|pattern| {
                    write!(f, "{}{pattern}", std::mem::replace(&mut separator, ", IXSCAN "))
                })
            }
        }
    }
}
