//! The shape of a command: its query, with each value replaced by the name of its type.
//!
//! ```text
//! {find: "orders", filter: {total: {$gt: 5}}, sort: {placed: -1}, limit: 10}
//! {command: "find", filter: {total: {$gt: "?number"}}, sort: {placed: -1}, limit: "?number"}
//! ```
//!
//! Operators group slow commands and statistics by it. It is made from the command and not from the
//! parsed query, so a query pays nothing for it unless it is recorded. A shape has names of fields,
//! but no value of a document. [`propose_index`] derives an index from it.

mod proposal;
#[cfg(test)]
mod tests;

use millpond_bson::{ArrayBuilder, Document, DocumentBuilder, DocumentRef, Value, ValueRef};

pub use self::proposal::propose_index;

/// Size at which a shape is cut, and marked with `$truncated`. It also bounds the work.
const BYTES_MAX: usize = 2048;
/// What a field takes besides its name, at most, unless it is copied.
const FIELD_BYTES: usize = 24;
/// The fields of a command, and the items of an array of values, that are looked at.
const INSPECTED_MAX: usize = 64;

/// The meaning of a value at its place in a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    /// Data.
    Literal,
    /// Names and options.
    Verbatim,
    /// A filter, or a list of them.
    Filter,
    /// What a filter requires of a field: operators, or a value.
    Condition,
    /// An expression or a pipeline, in which a string with `$` is a path.
    Expression,
    /// An expression in which a number includes or excludes a field.
    Projection,
    /// The argument of a stage that names a collection.
    Join,
}

impl Syntax {
    /// Returns the syntax of an argument of a command, if it belongs to the shape.
    fn of_argument(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"filter" | b"query" | b"q" => Self::Filter,
            b"pipeline" => Self::Expression,
            b"projection" | b"fields" => Self::Projection,
            b"sort" | b"hint" | b"collation" | b"key" | b"multi" | b"remove" => Self::Verbatim,
            b"limit" | b"skip" => Self::Literal,
            _ => return None,
        })
    }

    /// Returns the syntax of a field in a document of this syntax.
    fn of_field(self, name: &[u8]) -> Self {
        match (self, name) {
            (Self::Filter | Self::Condition, _) => match name {
                b"$and" | b"$or" | b"$nor" | b"$elemMatch" => Self::Filter,
                b"$expr" => Self::Expression,
                [b'$', operator @ ..] if operator != b"not" => Self::Literal,
                _ => Self::Condition,
            },
            (_, b"$literal" | b"$const" | b"$documents") => Self::Literal,
            (_, b"$match" | b"$elemMatch") => Self::Filter,
            (Self::Join, b"filter" | b"query" | b"restrictSearchWithMatch") => Self::Filter,
            (_, b"$sort" | b"$count" | b"$unset" | b"$out") => Self::Verbatim,
            (Self::Join, b"from" | b"as" | b"coll" | b"localField" | b"foreignField") => {
                Self::Verbatim
            }
            (_, b"$lookup" | b"$graphLookup" | b"$unionWith" | b"$vectorSearch") => Self::Join,
            (_, b"$project") => Self::Projection,
            (Self::Projection, name) if !name.starts_with(b"$") => Self::Projection,
            _ => Self::Expression,
        }
    }
}

/// Returns the shape of the command `name`. `arguments` is the command or, for an update or a
/// delete, one of its statements. They need not be valid.
pub fn of_command(name: &str, arguments: DocumentRef<'_>) -> Document {
    let (mut shape, mut budget) = (DocumentBuilder::new(), Budget { bytes: Some(BYTES_MAX) });
    shape.append("command", name);
    for (name, value) in arguments.iter().take(INSPECTED_MAX) {
        if let Some(syntax) = Syntax::of_argument(name.as_bytes()) {
            shape.append_some(name, budget.shape(name.as_bytes(), value, syntax));
        }
    }
    shape.append_some("$truncated", budget.bytes.is_none().then_some(true));
    shape.finish()
}

/// Returns the `queryShapeHash` of a shape on a collection.
pub fn hash(namespace: &str, shape: &Document) -> String {
    let bytes = [shape.as_bytes(), namespace.as_bytes()].concat();
    format!("{:032X}", xxhash_rust::xxh3::xxh3_128(&bytes))
}

/// What remains of [`BYTES_MAX`]; `None` once a field has not fitted.
struct Budget {
    bytes: Option<usize>,
}

impl Budget {
    /// Returns the shape of the value of a field, if it fits. The budget also limits the depth.
    fn shape(&mut self, name: &[u8], value: ValueRef<'_>, syntax: Syntax) -> Option<Value> {
        use Syntax::{Condition, Expression, Filter, Join, Literal, Projection, Verbatim};
        let is_copied = match syntax {
            Expression | Projection => is_path(value),
            Join => value.as_string().is_some(),
            _ => syntax == Verbatim,
        };
        let bytes = FIELD_BYTES + name.len() + if is_copied { value.byte_len() } else { 0 };
        self.bytes = self.bytes?.checked_sub(bytes);
        self.bytes?;
        Some(match (value, syntax) {
            _ if is_copied => value.to_value(),
            (_, Literal) => type_of(value).into(),
            (ValueRef::Document(fields), _) if syntax != Condition || has_operators(fields) => {
                let shapes = fields.iter().map_while(|(name, value)| {
                    let bytes = name.as_bytes();
                    Some((name, self.shape(bytes, value, syntax.of_field(bytes))?))
                });
                Document::from_iter(shapes).into()
            }
            (ValueRef::Array(items), Filter | Expression | Projection)
                if items.iter().take(INSPECTED_MAX).any(has_structure) =>
            {
                let syntax = if syntax == Projection { Expression } else { syntax };
                let mut shapes = ArrayBuilder::new();
                shapes.extend(items.iter().map_while(|item| self.shape(&[], item, syntax)));
                shapes.finish().into()
            }
            (_, Projection) if value.is_number() || value.as_bool().is_some() => {
                value.is_truthy().into()
            }
            _ => type_of(value).into(),
        })
    }
}

fn is_path(value: ValueRef<'_>) -> bool {
    value.as_string().is_some_and(|text| text.starts_with(b"$"))
}

fn has_structure(value: ValueRef<'_>) -> bool {
    is_path(value) || matches!(value, ValueRef::Document(_) | ValueRef::Array(_))
}

fn has_operators(fields: DocumentRef<'_>) -> bool {
    fields.first().is_some_and(|(name, _)| name.starts_with(b"$"))
}

/// Returns MongoDB's placeholder for a value: `?number`, `?array<?string>`, or `?array<>` for an
/// array that is empty or mixed.
fn type_of(value: ValueRef<'_>) -> String {
    let name = |value: ValueRef<'_>| if value.is_number() { "number" } else { value.type_name() };
    let Some(items) = value.as_array() else { return format!("?{}", name(value)) };
    let mut names = items.iter().take(INSPECTED_MAX).map(name);
    match names.next().filter(|first| names.all(|other| other == *first)) {
        Some(name) => format!("?array<?{name}>"),
        None => "?array<>".into(),
    }
}
