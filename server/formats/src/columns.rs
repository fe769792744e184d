//! Builds documents from the cells of CSV rows.
//!
//! A column's name is a dotted path. It may end with a type, as in `address.zip.string()`.

use jiff::{Timestamp, civil, tz::TimeZone};
use millpond_bson::{DEPTH_MAX, Document, DocumentBuilder, Number, Value};

/// Converts the text of a cell, or returns `None` if it is not of the column's type.
type Convert = fn(&str) -> Option<Value>;

/// The types of columns. The first is the default.
const TYPES: &[(&str, Convert)] = &[
    ("auto", |text| Some(infer(text))),
    ("string", |text| Some(text.into())),
    ("int32", |text| text.parse().ok().map(Value::Int32)),
    ("int64", |text| text.parse().ok().map(Value::Int64)),
    ("double", |text| text.parse().ok().map(Value::Double)),
    ("decimal", |text| text.parse().ok().map(Value::Decimal128)),
    ("boolean", boolean),
    ("date", date),
    ("objectId", |text| text.parse().ok().map(Value::ObjectId)),
];

/// A field of the documents.
enum Field {
    Cell { column: usize, kind: &'static (&'static str, Convert) },
    Nested(Fields),
}

type Fields = Vec<(String, Field)>;

/// The columns of a file.
pub(crate) struct Columns {
    fields: Fields,
    count: usize,
    ignore_blanks: bool,
}

impl Columns {
    /// Fails if a name is invalid, or if two columns would set the same field.
    pub(crate) fn new(names: &[String], ignore_blanks: bool) -> Result<Self, String> {
        let mut fields = Fields::new();
        for (column, name) in names.iter().enumerate() {
            add(&mut fields, name, column)
                .map_err(|why| format!("column {}, `{name}`, {why}", column + 1))?;
        }
        Ok(Self { fields, count: names.len(), ignore_blanks })
    }

    /// Returns the document of a row.
    pub(crate) fn document(&self, cells: &[&str]) -> Result<Document, String> {
        if cells.len() != self.count {
            return Err(format!("expected {} cells, found {}", self.count, cells.len()));
        }
        self.build(&self.fields, cells)
    }

    fn build(&self, fields: &Fields, cells: &[&str]) -> Result<Document, String> {
        let mut document = DocumentBuilder::new();
        for (name, field) in fields {
            let value = match field {
                Field::Cell { column, .. } if self.ignore_blanks && cells[*column].is_empty() => {
                    None
                }
                Field::Cell { column, kind: (kind, convert) } => {
                    let invalid = || format!("the cell of `{name}` is not of type {kind}");
                    Some(convert(cells[*column]).ok_or_else(invalid)?)
                }
                Field::Nested(fields) => {
                    let nested = self.build(fields, cells)?;
                    (!nested.is_empty()).then(|| nested.into())
                }
            };
            document.append_some(name, value);
        }
        Ok(document.finish())
    }
}

/// Adds the field of a column.
fn add(mut fields: &mut Fields, name: &str, column: usize) -> Result<(), String> {
    const OVERLAPS: &str = "overlaps an earlier column";
    let (path, kind) = match name.strip_suffix("()").and_then(|name| name.rsplit_once('.')) {
        None => (name, &TYPES[0]),
        Some((path, kind)) => {
            let found = TYPES.iter().find(|(known, _)| *known == kind);
            (path, found.ok_or("has an unknown type")?)
        }
    };
    let parts: Vec<&str> = path.split('.').collect();
    let is_valid = parts.len() <= DEPTH_MAX && !parts.contains(&"") && !path.contains('\0');
    let (last, parents) = parts.split_last().filter(|_| is_valid).ok_or("is not a field name")?;
    for parent in parents {
        let at = fields.iter().position(|(name, _)| name == parent).unwrap_or(fields.len());
        if at == fields.len() {
            fields.push(((*parent).into(), Field::Nested(Fields::new())));
        }
        let Field::Nested(nested) = &mut fields[at].1 else { return Err(OVERLAPS.into()) };
        fields = nested;
    }
    if fields.iter().any(|(name, _)| name == last) {
        return Err(OVERLAPS.into());
    }
    fields.push(((*last).into(), Field::Cell { column, kind }));
    Ok(())
}

/// Returns a boolean, a number or a string. Text that a number would not preserve stays a string:
/// `007`, `+49`, and integers beyond 64 bits.
fn infer(text: &str) -> Value {
    let number = match text.strip_prefix('-').unwrap_or(text).as_bytes() {
        [b'0', b'0'..=b'9', ..] => None,
        digits if digits.iter().all(u8::is_ascii_digit) => text.parse().ok().map(Number::narrowest),
        [b'0'..=b'9' | b'.', ..] => text.parse().ok().map(Number::Double),
        _ => None,
    };
    match number.filter(|number| number.is_finite()) {
        Some(number) => number.into(),
        None => text.parse().map_or_else(|_| text.into(), Value::Bool),
    }
}

fn boolean(text: &str) -> Option<Value> {
    match text.to_lowercase().as_str() {
        "true" | "1" => Some(Value::Bool(true)),
        "false" | "0" => Some(Value::Bool(false)),
        _ => None,
    }
}

/// Parses a date or a time of ISO 8601, which is in UTC unless it has an offset.
fn date(text: &str) -> Option<Value> {
    let in_utc = |_| TimeZone::UTC.to_timestamp(text.parse::<civil::DateTime>()?);
    let time = text.parse::<Timestamp>().or_else(in_utc).ok()?;
    Some(Value::DateTime(time.as_millisecond()))
}
