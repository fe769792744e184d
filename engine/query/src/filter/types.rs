//! Sets of BSON types, for `$type` and `$jsonSchema`.

use millpond_bson::{Type, ValueRef};

use crate::{Code, Error, Result, error::fail};

/// A set of types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TypeSet(u32);

impl TypeSet {
    /// Returns whether `kind` is in the set.
    pub fn contains(self, kind: Type) -> bool {
        self.0 & Self::of(kind).0 != 0
    }

    /// Returns the types in the set.
    pub(crate) fn iter(self) -> impl Iterator<Item = Type> {
        (-1..=127).filter_map(Type::from_code).filter(move |kind| self.contains(*kind))
    }

    /// Parses the argument of `$type`: an alias, a number, or an array of these.
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        let ValueRef::Array(items) = spec else { return Self::parse_one(spec) };
        if items.is_empty() {
            fail!(Code::FAILED_TO_PARSE, "$type needs at least one type");
        }
        items.iter().try_fold(Self::default(), |set, item| Ok(set.union(Self::parse_one(item)?)))
    }

    pub(super) fn from_alias(alias: &str) -> Option<Self> {
        if alias == "number" {
            let numbers = [Type::Int32, Type::Int64, Type::Double, Type::Decimal128];
            return numbers.into_iter().map(Self::of).reduce(Self::union);
        }
        Type::from_name(alias).map(Self::of)
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn parse_one(spec: ValueRef<'_>) -> Result<Self> {
        let set = match spec {
            ValueRef::String(alias) => alias.as_str().and_then(Self::from_alias),
            _ if spec.is_number() => spec.as_i64().and_then(Type::from_code).map(Self::of),
            _ => fail!(Code::TYPE_MISMATCH, "a type must be a number or a string, not {spec}"),
        };
        set.ok_or_else(|| Error::bad_value(format!("unknown type {spec}")))
    }

    fn of(kind: Type) -> Self {
        // Only MinKey and MaxKey have codes outside 1 to 30.
        Self(1 << kind.code().clamp(0, 31))
    }
}
