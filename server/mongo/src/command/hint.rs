//! The `hint` of a query or a write.

use crate::{
    ID_INDEX,
    fields::{Argument, Field},
};
use millpond_bson::{DocumentRef, ValueRef};
use millpond_query::{Error, Result};

/// The access path that a client demands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hint {
    /// No hint, the index on `_id` or the natural order, which are all the same.
    #[default]
    Forward,
    /// `{$natural: -1}`.
    Reverse,
    /// An index that does not exist.
    UnknownIndex,
}

impl Hint {
    /// Fails if the hint cannot be followed.
    pub fn check(self) -> Result<()> {
        match self {
            Self::Forward | Self::Reverse => Ok(()),
            Self::UnknownIndex => Err(Error::bad_value("the hint names no existing index")),
        }
    }
}

/// Returns the direction of a key pattern that has only the field `name`.
pub(super) fn direction(pattern: DocumentRef<'_>, name: &str) -> Option<i32> {
    let mut fields = pattern.iter();
    let (first, direction) = fields.next()?;
    direction.as_i32().filter(|_| first.as_str() == Some(name) && fields.next().is_none())
}

impl<'a> Argument<'a> for Hint {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        Ok(match value {
            ValueRef::String(name) if name.as_str() == Some(ID_INDEX) => Self::Forward,
            ValueRef::String(_) => Self::UnknownIndex,
            ValueRef::Document(key) if key.is_empty() => Self::Forward,
            ValueRef::Document(key) => match (direction(key, "_id"), direction(key, "$natural")) {
                (Some(1), _) | (_, Some(1)) => Self::Forward,
                (_, Some(-1)) => Self::Reverse,
                _ => Self::UnknownIndex,
            },
            _ => {
                return Err(Error::failed_to_parse(format!(
                    "{field} must be a string or an object"
                )));
            }
        })
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(Self::Forward)
    }

    fn null(field: Field<'a>) -> Result<Self> {
        Self::read(field, ValueRef::Null)
    }
}
