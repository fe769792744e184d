//! `$push`, `$addToSet`, `$pop`, `$pull` and `$pullAll`.

use millpond_bson::{
    Array, ArrayBuilder, ArrayRef, DocumentRef, Str, StrRef, ValueRef,
    key::{self, Direction},
};

use crate::{
    Code, Context, Error, Path, Result,
    error::fail,
    filter::{self, Matcher, ValueSet},
};

/// The memory of an item while it is sorted, without the bytes of its key.
const SORTED_ITEM_BYTES: usize = 96;

/// An operator on an array.
#[derive(Debug)]
pub(super) enum ArrayOperator {
    Push(Push),
    /// The values in the given order, and as a set.
    AddToSet(Array, ValueSet),
    PopFirst,
    PopLast,
    PullValues(ValueSet),
    /// `$pull` with a condition on the item itself.
    PullItems(filter::Node),
    /// `$pull` with conditions on the item's fields.
    PullDocuments(filter::Node),
}

impl ArrayOperator {
    pub(super) fn push(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        match spec.as_document().filter(|spec| spec.contains_key("$each")) {
            Some(modifiers) => Push::parse(modifiers, context).map(Self::Push),
            None => Ok(Self::Push(Push { values: Array::from_iter([spec]), ..Push::default() })),
        }
    }

    pub(super) fn add_to_set(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let modifiers = spec.as_document().unwrap_or_default();
        let values = match modifiers.first().filter(|(name, _)| name == "$each") {
            None => Array::from_iter([spec]),
            Some((_, ValueRef::Array(values))) if modifiers.len() == 1 => values.to_array(),
            Some((_, ValueRef::Array(_))) => fail!(Code::BAD_VALUE, "$addToSet allows only $each"),
            Some((_, other)) => fail!(Code::TYPE_MISMATCH, "$each needs an array, not {other}"),
        };
        let set = ValueSet::new(&values, context)?;
        Ok(Self::AddToSet(values, set))
    }

    pub(super) fn pop(spec: ValueRef<'_>) -> Result<Self> {
        match spec.as_i64() {
            Some(-1) => Ok(Self::PopFirst),
            Some(1) => Ok(Self::PopLast),
            _ => fail!(Code::FAILED_TO_PARSE, "$pop needs 1 or -1, not {spec}"),
        }
    }

    pub(super) fn pull(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let parser = filter::Parser::restricted(context);
        match spec {
            ValueRef::Document(fields) if !filter::is_value_condition(fields) => {
                parser.filter(fields).map(Self::PullDocuments)
            }
            ValueRef::Document(_) | ValueRef::Regex { .. } => {
                parser.field(b"item", spec).map(Self::PullItems)
            }
            _ => ValueSet::new([spec], context).map(Self::PullValues),
        }
    }

    pub(super) fn pull_all(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let values = spec.as_array().ok_or_else(|| Error::bad_value("$pullAll needs an array"))?;
        ValueSet::new(values, context).map(Self::PullValues)
    }

    /// Returns the new array, or `None` if a missing field stays missing.
    pub(super) fn apply(
        &self,
        current: Option<ValueRef<'_>>,
        context: &Context,
    ) -> Result<Option<Array>> {
        let items = match (current, self) {
            (Some(ValueRef::Array(items)), _) => items,
            (None, Self::Push(_) | Self::AddToSet(..)) => ArrayRef::default(),
            (None, _) => return Ok(None),
            (Some(other), Self::PopFirst | Self::PopLast) => {
                fail!(Code::TYPE_MISMATCH, "$pop needs an array, not {}", other.kind())
            }
            (Some(other), _) => fail!(Code::BAD_VALUE, "expected an array, not {}", other.kind()),
        };
        context.charge(items.byte_len() / 8)?;
        Ok(Some(match self {
            Self::Push(push) => push.apply(items, context)?,
            Self::AddToSet(values, set) => with_missing(items, values, set, context)?,
            Self::PopFirst => items.iter().skip(1).collect(),
            Self::PopLast => items.iter().take(items.len().saturating_sub(1)).collect(),
            Self::PullValues(set) => without(items, |item| Ok(set.find(item, context)?.is_some()))?,
            Self::PullItems(node) => {
                without(items, |item| Matcher::with_placeholder(context).matches(node, item))?
            }
            Self::PullDocuments(node) => without(items, |item| {
                Ok(item.as_document().is_some() && Matcher::new(context).matches(node, item)?)
            })?,
        }))
    }
}

fn without(items: ArrayRef<'_>, matches: impl Fn(ValueRef<'_>) -> Result<bool>) -> Result<Array> {
    let mut out = ArrayBuilder::new();
    for item in items {
        if !matches(item)? {
            out.push(item);
        }
    }
    Ok(out.finish())
}

/// Returns `items` followed by those `values` that they lack, each once.
fn with_missing(
    items: ArrayRef<'_>,
    values: &Array,
    set: &ValueSet,
    context: &Context,
) -> Result<Array> {
    context.charge(values.byte_len() / 8)?;
    let mut is_present = vec![false; set.values().len()];
    let mut mark_new = |value| -> Result<bool> {
        let index = set.find(value, context)?;
        Ok(index.is_some_and(|index| !std::mem::replace(&mut is_present[index], true)))
    };
    let mut out = ArrayBuilder::new();
    for item in items {
        mark_new(item)?;
        out.push(item);
    }
    for value in values {
        if mark_new(value)? {
            out.push(value);
        }
    }
    Ok(out.finish())
}

/// `$push`: inserts, then sorts, then slices. Negative numbers count from the end.
#[derive(Debug, Default)]
pub(super) struct Push {
    values: Array,
    position: Option<i64>,
    /// Paths below the item. The empty path is the item itself.
    sort: Vec<(Vec<Str>, Direction)>,
    slice: Option<i64>,
}

impl Push {
    fn parse(modifiers: DocumentRef<'_>, context: &Context) -> Result<Self> {
        let (mut push, mut seen) = (Self::default(), Vec::new());
        for (name, value) in modifiers {
            let invalid = || Error::bad_value(format!("{name} in $push cannot be {value}"));
            match name.as_bytes() {
                _ if seen.contains(&name) => fail!(Code::BAD_VALUE, "$push has {name} twice"),
                b"$each" => push.values = value.as_array().ok_or_else(invalid)?.to_array(),
                b"$position" => push.position = Some(value.as_i64().ok_or_else(invalid)?),
                b"$slice" => push.slice = Some(value.as_i64().ok_or_else(invalid)?),
                b"$sort" => push.sort = sort_fields(value, context)?,
                _ => fail!(Code::BAD_VALUE, "unknown modifier in $push: {name}"),
            }
            seen.push(name);
        }
        Ok(push)
    }

    fn apply(&self, items: ArrayRef<'_>, context: &Context) -> Result<Array> {
        context.charge(self.values.byte_len() / 8)?;
        let len = items.len();
        let at = self.position.map_or(len, |position| resolve(position, len));
        let joined = items.iter().take(at).chain(&self.values).chain(items.iter().skip(at));
        let len = len + self.values.len();
        let (start, end) = match self.slice {
            Some(last @ ..0) => (resolve(last, len), len),
            first => (0, first.map_or(len, |first| resolve(first, len))),
        };
        if self.sort.is_empty() {
            return Ok(joined.take(end).skip(start).collect());
        }
        let keyed = joined.map(|item| Ok((self.sort_key(item, context)?, item)));
        let mut keyed = keyed.collect::<Result<Vec<_>>>()?;
        keyed.sort_by(|(a, _), (b, _)| a.cmp(b));
        context.release(keyed.iter().map(|(key, _)| SORTED_ITEM_BYTES + key.len()).sum());
        Ok(keyed.iter().take(end).skip(start).map(|(_, item)| item).collect())
    }

    /// Returns the key of an item. Unlike in a query's sort, an array compares as a whole.
    fn sort_key(&self, item: ValueRef<'_>, context: &Context) -> Result<Vec<u8>> {
        context.allocate(SORTED_ITEM_BYTES)?;
        context.charge(32)?;
        let mut out = Vec::new();
        for (path, direction) in &self.sort {
            let mut value = item;
            for name in path {
                let fields = value.as_document().or(value.as_array().map(ArrayRef::as_document));
                value = context.field(fields.unwrap_or_default(), name)?.unwrap_or_default();
            }
            context.charge_for(value)?;
            let start = out.len();
            key::append_with(&mut out, value, *direction, context.collator());
            context.allocate(out.len() - start)?;
        }
        Ok(out)
    }
}

/// Returns the index in `0..=len` that is nearest to `position`.
fn resolve(position: i64, len: usize) -> usize {
    let distance = len.min(position.unsigned_abs() as usize);
    if position < 0 { len - distance } else { distance }
}

fn sort_fields(spec: ValueRef<'_>, context: &Context) -> Result<Vec<(Vec<Str>, Direction)>> {
    let direction = |order: ValueRef<'_>| match order.as_i64() {
        Some(1) => Ok(Direction::Ascending),
        Some(-1) => Ok(Direction::Descending),
        _ => fail!(Code::BAD_VALUE, "the order of $sort must be 1 or -1, not {order}"),
    };
    let field = |(name, order): (StrRef<'_>, ValueRef<'_>)| {
        let path = Path::split(name)?;
        context.reserve(path.memory_bytes())?;
        if path.parts().iter().any(|part| part.is_empty()) {
            fail!(Code::BAD_VALUE, "the path '{path}' of $sort has an empty field name");
        }
        Ok((path.parts().to_vec(), direction(order)?))
    };
    match spec {
        ValueRef::Document(fields) if !fields.is_empty() => fields.iter().map(field).collect(),
        _ => Ok(vec![(Vec::new(), direction(spec)?)]),
    }
}
