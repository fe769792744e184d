//! The equalities by which documents are joined.

use millpond_bson::{Array, Document, DocumentRef, Str, Value, ValueRef, doc};

use crate::{
    Context, Path, Result,
    expression::{syntax, writer::COPY_BYTES_PER_STEP},
    path::array_index,
};

/// The number of equalities of an `$expr` that are offered to the planner.
const CORRELATIONS_MAX: usize = 8;

/// Requires that a foreign field equals one of some values, as `$eq` does in a filter.
#[derive(Debug)]
pub(super) struct Condition {
    pub(super) path: Path,
    /// At least one value. None is undefined.
    pub(super) values: Vec<Value>,
}

impl Condition {
    pub(super) fn to_filter(&self, context: &Context) -> Result<Document> {
        let path = self.path.parts().join(&b'.');
        let has_meaning_in_list = |value: &Value| {
            matches!(value.view(), ValueRef::Regex { .. }) || syntax::is_call(value.view())
        };
        let needs_or = self.values.iter().any(has_meaning_in_list);
        for value in &self.values {
            let bytes = value.byte_len() + if needs_or { path.len() } else { 0 };
            context.charge(4 + bytes / COPY_BYTES_PER_STEP)?;
            context.allocate(bytes)?;
        }
        let equality = |value: &Value| doc! {(path.as_slice()): {"$eq": value}};
        Ok(match self.values.as_slice() {
            [value] => equality(value),
            values if needs_or => doc! {"$or": values.iter().map(equality).collect::<Array>()},
            values => doc! {(path.as_slice()): {"$in": values.iter().collect::<Array>()}},
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.values.iter().map(|value| size_of::<Value>() + value.byte_len()).sum()
    }
}

/// Appends the values at `path`. An array at its end gives its items, and undefined becomes null.
pub(super) fn local_values(
    value: ValueRef<'_>,
    path: &[Str],
    values: &mut Vec<Value>,
    context: &Context,
) -> Result<()> {
    let mut add = |value: ValueRef<'_>| {
        context.charge(2)?;
        context.allocate(size_of::<Value>())?;
        values.push(if value.is_nullish() { Value::Null } else { value.to_value() });
        Ok(())
    };
    match (value, path) {
        (ValueRef::Array(items), []) => items.iter().try_for_each(add),
        (_, []) => add(value),
        (ValueRef::Document(fields), [name, rest @ ..]) => context
            .field(fields, name)?
            .map_or(Ok(()), |child| local_values(child, rest, values, context)),
        (ValueRef::Array(items), [name, rest @ ..]) => {
            let wanted = array_index(name);
            for (index, item) in items.iter().enumerate() {
                context.charge(1)?;
                if wanted == Some(index) {
                    return local_values(item, rest, values, context);
                } else if wanted.is_none() && item.as_document().is_some() {
                    local_values(item, path, values, context)?;
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// A conjunct `{$expr: {$eq: ["$field", "$$variable"]}}` of a filter.
#[derive(Debug)]
pub(super) struct Correlation {
    pub(super) field: Path,
    /// The name of the variable, and the fields to follow from it.
    variable: Path,
}

impl Correlation {
    /// Returns the correlations that every document which matches `filter` satisfies.
    pub(super) fn all_of(filter: DocumentRef<'_>) -> Vec<Self> {
        let mut found = Vec::new();
        Self::find(filter, false, &mut found);
        found
    }

    fn find(spec: DocumentRef<'_>, in_expression: bool, found: &mut Vec<Self>) {
        for (name, argument) in spec {
            match (name.as_bytes(), argument) {
                (b"$expr", ValueRef::Document(inner)) => Self::find(inner, true, found),
                (b"$and", ValueRef::Array(items)) => {
                    for inner in items.iter().filter_map(ValueRef::as_document) {
                        Self::find(inner, in_expression, found);
                    }
                }
                (b"$eq", ValueRef::Array(operands))
                    if in_expression && found.len() < CORRELATIONS_MAX =>
                {
                    let (a, b) = (operands.get(0), operands.get(1));
                    found.extend(Self::parse(a, b).or_else(|| Self::parse(b, a)));
                }
                _ => {}
            }
        }
    }

    fn parse(field: Option<ValueRef<'_>>, variable: Option<ValueRef<'_>>) -> Option<Self> {
        let field = field?.as_str()?.strip_prefix('$').filter(|path| !path.contains('$'))?;
        let variable = variable?.as_str()?.strip_prefix("$$")?;
        // The names of system variables begin with a capital letter.
        if variable.starts_with(|first: char| first.is_ascii_uppercase()) {
            return None;
        }
        Some(Self { field: Path::parse(field).ok()?, variable: Path::parse(variable).ok()? })
    }

    /// Returns a condition that an index can serve, and that holds wherever the `$expr` does.
    ///
    /// There is none for an array or a missing value, which expressions and filters treat
    /// differently.
    pub(super) fn condition(
        &self,
        own: &[(&Str, Option<Value>)],
        context: &Context,
    ) -> Option<Condition> {
        let (name, fields) = self.variable.parts().split_first()?;
        let variable = match own.iter().rfind(|(other, _)| *other == name) {
            Some((_, value)) => value.as_ref()?,
            None => context.variable(name)??,
        };
        let value = fields
            .iter()
            .try_fold(variable.view(), |value, name| value.as_document()?.get(name))?;
        let is_plain = !matches!(value, ValueRef::Array(_) | ValueRef::Undefined);
        is_plain.then(|| Condition { path: self.field.clone(), values: vec![value.to_value()] })
    }
}
