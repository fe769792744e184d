//! `$bucket`: a `$group` whose `_id` is the boundary at or below a value.

use millpond_bson::{Document, DocumentBuilder, Value, ValueRef, doc};

use super::options::{constant, refusal};
use crate::{Context, Result, error::fail, expression::syntax};

/// The buckets into which values fall.
#[derive(Debug)]
pub(super) struct Buckets {
    /// At least two values of one type, in ascending order.
    boundaries: Vec<Value>,
    default: Option<Value>,
}

impl Buckets {
    /// Returns the buckets, and the argument of the `$group` whose `_id` they round.
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<(Self, Document)> {
        let fields = spec.as_document().ok_or_else(|| refusal(40201, "$bucket", "an object", spec));
        let (mut group_by, mut boundaries, mut default) = (None, None, None);
        let mut output = doc! {"count": {"$sum": 1}};
        for (name, value) in fields? {
            let refuse = |code, expected| refusal(code, &format!("'{name}'"), expected, value);
            match name.as_bytes() {
                b"groupBy" if is_path_or_call(value) => group_by = Some(value),
                b"groupBy" => return Err(refuse(40202, "a field path or an operator")),
                b"boundaries" => boundaries = Some(parse_boundaries(value, context)?),
                b"default" => default = Some(constant(40195, "'default'", value, context)?),
                b"output" => {
                    let fields = value.as_document().ok_or_else(|| refuse(40196, "an object"))?;
                    output = fields.to_document();
                }
                _ => fail!(40197, "$bucket has no argument '{name}'"),
            }
        }
        let (Some(group_by), Some(boundaries)) = (group_by, boundaries) else {
            fail!(40198, "$bucket requires the arguments 'groupBy' and 'boundaries'");
        };
        let buckets = Self { boundaries, default };
        if let Some(default) = &buckets.default
            && buckets.boundary_of(default, context)?.is_some()
        {
            fail!(40199, "'default' of $bucket must lie outside of the boundaries");
        }
        let mut group = DocumentBuilder::new();
        group.append("_id", group_by).append_all(&output);
        Ok((buckets, group.finish()))
    }

    /// Returns the `_id` of the bucket of `value`.
    pub(super) fn id_of(&self, value: &Value, context: &Context) -> Result<Value> {
        match self.boundary_of(value, context)?.or(self.default.as_ref()) {
            Some(id) => Ok(id.clone()),
            None => fail!(7158303, "{value} falls into no bucket, and $bucket has no default"),
        }
    }

    fn boundary_of(&self, value: &Value, context: &Context) -> Result<Option<&Value>> {
        let (mut low, mut high) = (0, self.boundaries.len());
        while low < high {
            let middle = low.midpoint(high);
            if context.compare_charged(self.boundaries[middle].view(), value.view())?.is_le() {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok((1..self.boundaries.len()).contains(&low).then(|| &self.boundaries[low - 1]))
    }
}

/// Returns whether `spec` is allowed as `groupBy`.
pub(super) fn is_path_or_call(spec: ValueRef<'_>) -> bool {
    syntax::is_call(spec) || spec.as_string().is_some_and(|path| path.starts_with(b"$"))
}

fn parse_boundaries(spec: ValueRef<'_>, context: &Context) -> Result<Vec<Value>> {
    let items = spec.as_array().ok_or_else(|| refusal(40200, "'boundaries'", "an array", spec))?;
    let boundaries = items.iter().map(|item| constant(40191, "a boundary", item, context));
    let boundaries = boundaries.collect::<Result<Vec<_>>>()?;
    if boundaries.len() < 2 {
        fail!(40192, "$bucket requires at least two boundaries");
    }
    for (lower, upper) in boundaries.iter().zip(&boundaries[1..]) {
        if lower.kind().rank() != upper.kind().rank() {
            fail!(40193, "the boundaries {lower} and {upper} must have the same type");
        } else if context.compare_charged(lower.view(), upper.view())?.is_ge() {
            fail!(40194, "the boundaries {lower} and {upper} must be in ascending order");
        }
    }
    Ok(boundaries)
}
