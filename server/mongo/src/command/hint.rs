//! The `hint` of a query or a write.

use crate::fields::{Argument, Field};
use millpond_bson::{ValueRef, key::Direction};
use millpond_query::{Error, Result, plan::Hint};

/// The value of a `hint` field. An empty document is no hint.
pub(super) struct Hinted(pub(super) Option<Hint>);

impl<'a> Argument<'a> for Hinted {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let pattern = match value {
            ValueRef::String(name) => return Ok(Self(Some(Hint::Name(name.to_string())))),
            ValueRef::Document(pattern) if pattern.is_empty() => return Ok(Self(None)),
            ValueRef::Document(pattern) => pattern,
            _ => {
                return Err(Error::failed_to_parse(format!(
                    "{field} must be a string or an object"
                )));
            }
        };
        Ok(Self(Some(match pattern.get("$natural").map(ValueRef::as_i32) {
            None => Hint::Pattern(pattern.to_document().detach()),
            Some(Some(1)) if pattern.len() == 1 => Hint::Natural(Direction::Ascending),
            Some(Some(-1)) if pattern.len() == 1 => Hint::Natural(Direction::Descending),
            Some(_) => {
                return Err(Error::bad_value("$natural must be 1 or -1, and the only field"));
            }
        })))
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(Self(None))
    }

    fn null(field: Field<'a>) -> Result<Self> {
        Self::read(field, ValueRef::Null)
    }
}
