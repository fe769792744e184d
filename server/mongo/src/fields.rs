//! Reads the fields of a command, or of a document in it, by a declaration:
//!
//! ```text
//!   read_fields!(request.arguments(), {
//!       "key" => key: &str,                  required
//!       "query" => filter: Option<Document>, optional; null counts as absent
//!       "comment" => _: Ignored,             accepted with any value
//!   });
//! ```
//!
//! The Rust type decides which values are valid ([`Argument`]). Unknown, repeated, missing and
//! mistyped fields fail with MongoDB's codes.

use crate::{STATEMENTS_MAX, ensure};
use millpond_bson::{ArrayRef, Document, DocumentRef, Number, Timestamp, ValueRef};
use millpond_query::{Code, Error, Result};
use std::fmt;

/// Maximum fields of a document of arguments. It bounds the time spent on unknown ones.
pub(crate) const FIELDS_MAX: usize = 256;

/// The arguments that every command accepts, and that [`crate::Common`] reads.
pub(crate) const COMMON: [&str; 15] = [
    "$db",
    "lsid",
    "$clusterTime",
    "txnNumber",
    "$readPreference",
    "readConcern",
    "writeConcern",
    "maxTimeMS",
    "notAfterMS",
    "comment",
    "apiVersion",
    "apiStrict",
    "apiDeprecationErrors",
    "autocommit",
    "startTransaction",
];

/// Binds a variable to each declared field of a [`Fields`], or returns the error.
macro_rules! read_fields {
    ($fields:expr, { $($name:literal => $binding:tt: $kind:ty),+ $(,)? }) => {
        let fields = $fields;
        let mut values = [$($name),+].map(|name| (name, None));
        fields.find(&mut values)?;
        let mut values = values.into_iter().map(|(_, value)| value);
        $(let $binding: $kind = fields.field($name).read(values.next().flatten())?;)+
    };
}
pub(crate) use read_fields;

/// The undeclared fields that a document may have.
#[derive(Clone, Copy)]
enum Others {
    None,
    /// The command's name and the common arguments.
    Common,
    Any,
}

/// A document of arguments.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    /// The document's name in error messages.
    parent: &'a str,
    document: DocumentRef<'a>,
    others: Others,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(parent: &'a str, document: impl Into<DocumentRef<'a>>) -> Self {
        Self { parent, document: document.into(), others: Others::None }
    }

    pub(crate) fn of_command(name: &'a str, body: DocumentRef<'a>) -> Self {
        Self { others: Others::Common, ..Self::new(name, body) }
    }

    /// Accepts fields that are not declared.
    pub(crate) fn lenient(self) -> Self {
        Self { others: Others::Any, ..self }
    }

    pub(crate) fn field(self, name: &'a str) -> Field<'a> {
        Field { parent: self.parent, name }
    }

    /// Fills in the value of each declared name, in one pass over the document.
    pub(crate) fn find(self, declared: &mut [(&str, Option<ValueRef<'a>>)]) -> Result<()> {
        let parent = self.parent;
        for (position, (name, value)) in self.document.iter().enumerate() {
            ensure!(position < FIELDS_MAX, Code::BAD_VALUE, "'{parent}' has too many fields");
            let is_named = |other: &str| other.as_bytes() == name.as_bytes();
            if let Some((_, slot)) = declared.iter_mut().find(|(other, _)| is_named(other)) {
                let is_new = slot.replace(value).is_none();
                ensure!(
                    is_new,
                    Code::IDL_DUPLICATE_FIELD,
                    "field '{parent}.{name}' is given twice"
                );
                continue;
            }
            let is_allowed = match self.others {
                Others::None => false,
                Others::Common => position == 0 || COMMON.into_iter().any(is_named),
                Others::Any => true,
            };
            ensure!(is_allowed, Code::IDL_UNKNOWN_FIELD, "field '{parent}.{name}' is unknown");
        }
        Ok(())
    }
}

/// The name of a field, for error messages.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    parent: &'a str,
    name: &'a str,
}

impl<'a> Field<'a> {
    pub(crate) fn read<T: Argument<'a>>(self, value: Option<ValueRef<'a>>) -> Result<T> {
        match value {
            None => T::absent(self),
            Some(ValueRef::Null) => T::null(self),
            Some(value) => T::read(self, value),
        }
    }

    /// Returns the fields of this field's value, which must be a document.
    pub(crate) fn nested(self, value: ValueRef<'a>) -> Result<Fields<'a>> {
        Ok(Fields::new(self.name, DocumentRef::read(self, value)?))
    }

    pub(crate) fn missing(self) -> Error {
        Error::new(Code::IDL_FAILED_TO_PARSE, format!("{self} is required"))
    }

    pub(crate) fn mismatch(self, value: ValueRef<'_>, expected: &str) -> Error {
        Error::type_mismatch(format!(
            "{self} must be {expected}, not of type {}",
            value.type_name()
        ))
    }
}

impl fmt::Display for Field<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "field '{}.{}'", self.parent, self.name)
    }
}

/// A type that the value of a field converts to.
pub(crate) trait Argument<'a>: Sized {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self>;

    /// Returns the result for a field that is left out.
    fn absent(field: Field<'a>) -> Result<Self> {
        Err(field.missing())
    }

    /// Returns the result for a field that is null.
    fn null(field: Field<'a>) -> Result<Self> {
        Self::absent(field)
    }
}

macro_rules! arguments {
    ($($kind:ty, $expected:literal, |$value:ident| $convert:expr;)+) => {$(
        impl<'a> Argument<'a> for $kind {
            fn read(field: Field<'a>, $value: ValueRef<'a>) -> Result<Self> {
                $convert.ok_or_else(|| field.mismatch($value, $expected))
            }
        }
    )+};
}

arguments! {
    bool, "a boolean", |value| value.as_bool();
    &'a str, "a string", |value| value.as_str();
    &'a [u8], "binary data", |value| value.as_binary();
    Number, "a number", |value| value.as_number();
    Timestamp, "a timestamp", |value| value.as_timestamp();
    ArrayRef<'a>, "an array", |value| value.as_array();
    DocumentRef<'a>, "an object", |value| value.as_document();
    Document, "an object", |value| value.as_document().map(|document| document.to_document());
    i64, "a long", |value| value.as_i64().filter(|_| matches!(value, ValueRef::Int64(_)));
}

/// An optional field of any type that has no effect.
pub(crate) type Ignored<'a> = Option<ValueRef<'a>>;

impl<'a> Argument<'a> for ValueRef<'a> {
    fn read(_: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        Ok(value)
    }

    fn null(_: Field<'a>) -> Result<Self> {
        Ok(ValueRef::Null)
    }
}

impl<'a, T: Argument<'a>> Argument<'a> for Option<T> {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        T::read(field, value).map(Some)
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(None)
    }
}

/// An optional field for which null does not count as absent.
pub(crate) struct NotNull<T>(pub(crate) Option<T>);

impl<'a, T: Argument<'a>> Argument<'a> for NotNull<T> {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        Option::read(field, value).map(Self)
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(Self(None))
    }

    fn null(field: Field<'a>) -> Result<Self> {
        Self::read(field, ValueRef::Null)
    }
}

/// An array of at most [`STATEMENTS_MAX`] elements.
impl<'a, T: Argument<'a>> Argument<'a> for Vec<T> {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let mut items = Vec::new();
        for item in ArrayRef::read(field, value)? {
            ensure!(
                items.len() < STATEMENTS_MAX,
                Code::INVALID_LENGTH,
                "{field} must have at most {STATEMENTS_MAX} elements"
            );
            let null = if item.is_null() { T::null(field).ok() } else { None };
            items.push(null.map_or_else(|| T::read(field, item), Ok)?);
        }
        Ok(items)
    }
}

/// A count: any number that is not negative once it is converted to an integer.
impl<'a> Argument<'a> for u64 {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let count = to_integer(Number::read(field, value)?);
        count.try_into().map_err(|_| Error::bad_value(format!("{field} must not be negative")))
    }
}

/// Converts as MongoDB does for arguments: it truncates a double and rounds a decimal.
pub(crate) fn to_integer(number: Number) -> i64 {
    match number {
        Number::Decimal128(decimal) if decimal.is_finite() => {
            Number::from(decimal.round(millpond_bson::Rounding::HalfEven)).saturate_to_i64()
        }
        _ => number.saturate_to_i64(),
    }
}

/// A boolean that may be written as a number, and is false if it is absent.
pub(crate) struct Flag(pub(crate) bool);

impl<'a> Argument<'a> for Flag {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        if value.is_number() {
            Ok(Self(value.is_truthy()))
        } else {
            bool::read(field, value).map(Self)
        }
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(Self(false))
    }
}

/// The bytes of a UUID.
pub(crate) type Uuid = [u8; 16];

impl<'a> Argument<'a> for Uuid {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let ValueRef::Binary { subtype: 4, bytes } = value else {
            return Err(field.mismatch(value, "a UUID"));
        };
        let invalid = |_| Error::new(Code::INVALID_UUID, format!("{field} must have 16 bytes"));
        bytes.try_into().map_err(invalid)
    }
}

/// Fails if the client uses a feature that Millpond lacks.
pub(crate) fn refuse(is_used: bool, feature: &str) -> Result<()> {
    if is_used { Err(Error::unsupported(feature)) } else { Ok(()) }
}

/// Fails if `value` is present and not among the `valid` ones.
pub(crate) fn one_of(name: &str, value: Option<&str>, valid: &[&str]) -> Result<()> {
    let is_valid = value.is_none_or(|value| valid.contains(&value));
    ensure!(is_valid, Code::BAD_VALUE, "'{name}' must be one of {}", valid.join(", "));
    Ok(())
}
