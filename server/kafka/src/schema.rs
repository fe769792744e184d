//! Request schemas, detailed enough to validate a body without decoding it.
//!
//! The table is generated from Kafka's own schemas. It covers every version in Kafka 4.1, including
//! some newer than those in [`versions`](super::versions).

mod table;

use crate::WireError;
pub(crate) use table::SCHEMAS;

/// Schema of one request type.
#[derive(Debug)]
pub(crate) struct Schema {
    /// The API key.
    pub(crate) key: i16,
    /// Kafka's name of the API.
    pub(crate) name: &'static str,
    /// The oldest version.
    pub(crate) min: i16,
    /// The newest version.
    pub(crate) max: i16,
    /// The first flexible version.
    pub(crate) flexible: i16,
    /// Its fields, in their order on the wire.
    pub(crate) fields: &'static [Field],
}

/// A field of a structure.
#[derive(Debug)]
pub(crate) struct Field {
    /// Field name in Kafka's schema.
    pub(crate) name: &'static str,
    /// The field's type.
    pub(crate) kind: Kind,
    /// First version that has the field; `last` is inclusive.
    first: i16,
    last: i16,
    /// The first version in which it may be null.
    null: i16,
    /// Tag number, for a tagged field.
    pub(crate) tag: Option<u32>,
}

/// Wire type of a field or array element.
#[derive(Debug)]
pub(crate) enum Kind {
    /// A value of fixed size, in bytes.
    Fixed(usize),
    /// A string.
    Text,
    /// Bytes or records.
    Bytes,
    /// A nested structure.
    Struct(&'static [Field]),
    /// Any number of elements.
    Array(&'static Kind),
}

/// Sentinel above every Kafka version.
const NO_VERSION: i16 = i16::MAX;

const fn schema(
    key: i16,
    name: &'static str,
    min: i16,
    max: i16,
    flexible: i16,
    fields: &'static [Field],
) -> Schema {
    Schema { key, name, min, max, flexible, fields }
}

/// Builder for a field that has a name but no type yet.
struct Named(&'static str);

const fn named(name: &'static str) -> Named {
    Named(name)
}

impl Named {
    const fn fixed(self, bytes: usize) -> Field {
        self.of(Kind::Fixed(bytes))
    }

    const fn text(self) -> Field {
        self.of(Kind::Text)
    }

    const fn bytes(self) -> Field {
        self.of(Kind::Bytes)
    }

    const fn fields(self, fields: &'static [Field]) -> Field {
        self.of(Kind::Struct(fields))
    }

    const fn array(self, of: &'static Kind) -> Field {
        self.of(Kind::Array(of))
    }

    /// A field that all versions of its request have, and that is never null.
    const fn of(self, kind: Kind) -> Field {
        Field { name: self.0, kind, first: 0, last: NO_VERSION, null: NO_VERSION, tag: None }
    }
}

impl Field {
    const fn since(self, first: i16) -> Self {
        Self { first, ..self }
    }

    const fn until(self, last: i16) -> Self {
        Self { last, ..self }
    }

    const fn null_since(self, null: i16) -> Self {
        Self { null, ..self }
    }

    const fn tag(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    /// Returns whether the field exists in `version`.
    pub(crate) fn is_in(&self, version: i16) -> bool {
        (self.first..=self.last).contains(&version)
    }

    /// Whether it may be null in a version.
    pub(crate) fn may_be_null(&self, version: i16) -> bool {
        version >= self.null
    }

    /// Bytes of the shortest value in a version.
    fn least_bytes(&self, version: i16, flexible: bool) -> usize {
        match self.kind {
            // Only the presence marker.
            Kind::Struct(_) if self.may_be_null(version) => 1,
            _ => self.kind.least_bytes(version, flexible),
        }
    }
}

impl Kind {
    /// Returns the minimum encoded size of a non-null value in `version`.
    pub(crate) fn least_bytes(&self, version: i16, flexible: bool) -> usize {
        match self {
            Self::Fixed(bytes) => *bytes,
            Self::Text | Self::Bytes | Self::Array(_) if flexible => 1,
            Self::Text => size_of::<i16>(),
            Self::Bytes | Self::Array(_) => size_of::<i32>(),
            Self::Struct(fields) => {
                let own = fields.iter().filter(|field| field.is_in(version) && field.tag.is_none());
                own.map(|field| field.least_bytes(version, flexible)).sum::<usize>()
                    + usize::from(flexible)
            }
        }
    }
}

impl Schema {
    /// The schema of a request, and whether this version of it is flexible.
    pub(crate) fn of(key: i16, version: i16) -> Result<(&'static Self, bool), WireError> {
        let this = SCHEMAS.iter().find(|schema| schema.key == key).ok_or(WireError::Api { key })?;
        let Self { name, min, max, flexible, .. } = *this;
        if !(min..=max).contains(&version) {
            return Err(WireError::Version { name, version, min, max });
        }
        Ok((this, version >= flexible))
    }
}
