//! Sort specifications, and the keys by which they order documents.
//!
//! A document with an array has one candidate key per item, as in a multikey index, and sorts by
//! the first of them. Fields under the same array take their values from the same item.

use millpond_bson::{
    ArrayRef, Document, DocumentRef, Str, ValueRef, doc,
    key::{self, Direction},
};

use crate::{
    Code, Context, Fields, Path, Result,
    argument::lenient_integer,
    dependencies::Uses,
    error::fail,
    metadata::{NEAR_DISTANCE, SCORE, TEXT_SCORE, VECTOR_SCORE},
    path::array_index,
};

const FIELDS_MAX: usize = 32;
/// The work of making the key for one item of an array.
const ITEM_STEPS: usize = 8;
/// The start of the path that stands for a score. No field of a sort can have this name.
const META: &str = "$meta";

/// An order of documents by up to 32 fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sort {
    fields: Vec<(Path, Direction)>,
}

impl Sort {
    /// Parses the argument of `$sort`, which must not be empty.
    pub fn parse(spec: &Document) -> Result<Self> {
        if spec.is_empty() {
            fail!(15976, "$sort needs at least one field");
        }
        let mut fields = Vec::new();
        for (name, order) in spec {
            if let ValueRef::Document(meta) = order {
                let score = score_path(meta)?.map(|path| (path, Direction::Descending));
                fields.extend(score.filter(|score| !fields.contains(score)));
                continue;
            }
            let direction = match lenient_integer(order) {
                Some(1) => Direction::Ascending,
                Some(-1) => Direction::Descending,
                Some(_) => fail!(15975, "the sort order of '{name}' must be 1 or -1"),
                None => fail!(15974, "the sort order of '{name}' must be a number, not {order}"),
            };
            let path = Path::parse(name)?;
            if fields.iter().any(|(other, _)| *other == path) {
                fail!(7472500, "the sort names '{path}' twice");
            } else if fields.len() >= FIELDS_MAX {
                fail!(13103, "a sort can have at most {FIELDS_MAX} fields");
            }
            fields.push((path, direction));
        }
        Ok(Self { fields })
    }

    /// Parses the `sort` of a command. Returns `None` if it is empty. Natural order is `_id` order.
    pub fn parse_find(spec: &Document) -> Result<Option<Self>> {
        match spec.get("$natural").map(ValueRef::as_i32) {
            None if spec.is_empty() => Ok(None),
            None => Self::parse(spec).map(Some),
            Some(Some(order @ (1 | -1))) if spec.len() == 1 => {
                Self::parse(&doc! {"_id": order}).map(Some)
            }
            Some(_) => fail!(Code::BAD_VALUE, "$natural must be 1 or -1, and the only sort field"),
        }
    }

    /// Returns the ascending order by `first`, and then by `rest`.
    pub(crate) fn after(first: Path, rest: Option<Self>) -> Self {
        let mut fields = rest.map_or_else(Vec::new, |rest| rest.fields);
        fields.insert(0, (first, Direction::Ascending));
        Self { fields }
    }

    /// Returns the ascending order by the distance that `$near` has measured.
    pub(crate) fn nearest_first() -> Result<Self> {
        Ok(Self::after(Path::split(format!("{META}.{NEAR_DISTANCE}"))?, None))
    }

    /// Returns the fields, the most significant first.
    pub fn fields(&self) -> &[(Path, Direction)] {
        &self.fields
    }

    /// Returns the argument of a `$sort` with these fields.
    pub fn to_spec(&self) -> Document {
        let field = |(path, direction): &(Path, Direction)| {
            (path.parts().join(&b'.'), if *direction == Direction::Ascending { 1 } else { -1 })
        };
        self.fields.iter().map(field).collect()
    }

    /// Adds the fields that the order depends on.
    pub(crate) fn add_reads(&self, fields: &mut Fields) {
        self.fields.iter().for_each(|(path, _)| fields.insert_path(path));
    }

    /// Leaves out the scores that the stages before the sort do not provide, or fails for them.
    pub fn with_provided_scores(self, context: &Context) -> Result<Self> {
        let mut fields = Vec::with_capacity(self.fields.len());
        for field in self.fields {
            let provides = |name: &Str| context.metadata().provides(&name.to_str_lossy());
            if score_name(&field.0).map_or(Ok(true), provides)? {
                fields.push(field);
            }
        }
        if fields.iter().any(|(path, _)| score_name(path).is_some()) {
            context.note(Uses::METADATA);
        }
        Ok(Self { fields })
    }

    /// Returns the direction of a scan by `_id` that yields this order, if there is one.
    pub fn id_direction(&self, context: &Context) -> Option<Direction> {
        // Further fields matter in a sharded collection, where an `_id` can occur more than once.
        let [(path, direction)] = &self.fields[..] else { return None };
        (path.is_id() && context.collator().is_none()).then_some(*direction)
    }

    /// Returns bytes that order as the document does. No key is a prefix of another.
    ///
    /// Fails if two fields lead through different arrays.
    pub fn key(&self, document: &Document, context: &Context) -> Result<Vec<u8>> {
        let _evaluation = context.begin();
        let cursors = self.fields.iter().map(|(path, _)| match score_name(path) {
            None => follow(document.into(), path.parts(), context),
            Some(name) => {
                let score = context.metadata().get(name).and_then(|score| score.as_f64());
                Ok(Cursor::Value(score.map_or(ValueRef::Null, ValueRef::Double)))
            }
        });
        self.first_key(&cursors.collect::<Result<Vec<_>>>()?, context)
    }

    fn first_key(&self, cursors: &[Cursor<'_>], context: &Context) -> Result<Vec<u8>> {
        let mut arrays = cursors.iter().filter_map(|cursor| match cursor {
            Cursor::Array(items, _) => Some(*items),
            Cursor::Value(_) => None,
        });
        let Some(items) = arrays.next() else { return self.encode(cursors, context) };
        let address = |items: ArrayRef<'_>| items.as_document().as_bytes().as_ptr();
        if arrays.any(|other| address(other) != address(items)) {
            fail!(Code::BAD_VALUE, "cannot sort with keys that are parallel arrays");
        }
        let key_with = |item| {
            context.charge(ITEM_STEPS)?;
            let cursors = cursors.iter().map(|cursor| cursor.enter(item, context));
            self.first_key(&cursors.collect::<Result<Vec<_>>>()?, context)
        };
        let mut items = items.iter();
        // An empty array sorts before null.
        let first = key_with(items.next().unwrap_or(ValueRef::Undefined))?;
        items.try_fold(first, |first, item| Ok(first.min(key_with(item)?)))
    }

    fn encode(&self, cursors: &[Cursor<'_>], context: &Context) -> Result<Vec<u8>> {
        let mut out = Vec::with_capacity(16 * cursors.len());
        for (cursor, (_, direction)) in cursors.iter().zip(&self.fields) {
            if let Cursor::Value(value) = *cursor {
                context.charge_for(value)?;
                let start = out.len();
                key::append_with(&mut out, value, *direction, context.collator());
                context.allocate(out.len() - start)?;
            }
        }
        context.release(out.len());
        Ok(out)
    }
}

/// Returns the path that stands for `{$meta: name}`, or `None` if no document has such a score.
fn score_path(spec: DocumentRef<'_>) -> Result<Option<Path>> {
    let Some((_, kind)) = spec.first().filter(|(name, _)| name == META) else {
        fail!(17312, "$meta is the only expression that a sort accepts");
    };
    match kind.as_str() {
        _ if spec.len() > 1 => fail!(Code::FAILED_TO_PARSE, "$meta must be the only field"),
        Some("randVal" | "searchScore") => Ok(None),
        Some(name @ (SCORE | TEXT_SCORE | VECTOR_SCORE | NEAR_DISTANCE)) => {
            Path::split(format!("{META}.{name}")).map(Some)
        }
        _ => fail!(31138, "cannot sort by the metadata {kind}"),
    }
}

fn score_name(path: &Path) -> Option<&Str> {
    match path.parts() {
        [first, name] if first == META => Some(name),
        _ => None,
    }
}

/// How far the path of a field was followed.
#[derive(Clone, Copy)]
enum Cursor<'a> {
    /// To its end. A missing value is null.
    Value(ValueRef<'a>),
    /// To an array, with the rest of the path.
    Array(ArrayRef<'a>, &'a [Str]),
}

impl<'a> Cursor<'a> {
    /// Continues with an item of the array at which the cursor stands.
    fn enter(self, item: ValueRef<'a>, context: &Context) -> Result<Self> {
        match (self, item) {
            (Self::Value(_), _) => Ok(self),
            (Self::Array(_, []), _) => Ok(Self::Value(item)),
            (Self::Array(_, rest), ValueRef::Document(_)) => follow(item, rest, context),
            (Self::Array(..), _) => Ok(Self::Value(ValueRef::Null)),
        }
    }
}

fn follow<'a>(mut value: ValueRef<'a>, path: &'a [Str], context: &Context) -> Result<Cursor<'a>> {
    for (depth, name) in path.iter().enumerate() {
        value = match value {
            ValueRef::Document(document) => context.field(document, name)?.unwrap_or_default(),
            ValueRef::Array(items) => match array_index(name).and_then(|index| items.get(index)) {
                Some(item) if depth + 1 == path.len() => return Ok(Cursor::Value(item)),
                Some(item) => item,
                None => return Ok(Cursor::Array(items, &path[depth..])),
            },
            _ => return Ok(Cursor::Value(ValueRef::Null)),
        };
    }
    Ok(value.as_array().map_or(Cursor::Value(value), |items| Cursor::Array(items, &[])))
}
