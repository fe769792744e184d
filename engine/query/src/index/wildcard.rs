//! The paths that a wildcard index holds, and the values at them.

use millpond_bson::{DocumentRef, Str, ValueRef};

use super::keys::{Field, Form};
use crate::{Code, Context, Path, Projection, Result, error::fail};

/// The last part of the wildcard field of a key pattern.
pub(super) const WILDCARD: &str = "$**";

/// A set of paths: those below `paths` or, if `excludes`, all others.
#[derive(Debug)]
pub(crate) struct Wildcard {
    paths: Vec<Vec<Str>>,
    excludes: bool,
}

impl Wildcard {
    /// Returns the set of the wildcard field among `fields`, if there is one.
    pub(super) fn parse(
        fields: &[Field],
        projection: Option<ValueRef<'_>>,
    ) -> Result<Option<Self>> {
        let (wild, others): (Vec<_>, Vec<_>) =
            fields.iter().partition(|field| field.form == Form::Wildcard);
        let root = match &wild[..] {
            [] if projection.is_some() => fail!(2, "'wildcardProjection' requires the key $**"),
            [] => return Ok(None),
            [field] => &field.path.parts()[..field.path.parts().len() - 1],
            _ => fail!(7246201, "an index can have only one wildcard field"),
        };
        let (wildcard, overlap_code) = match projection.and_then(ValueRef::as_document) {
            Some(spec) if spec.is_empty() || !root.is_empty() => {
                fail!(Code::FAILED_TO_PARSE, "'wildcardProjection' requires fields and the key $**")
            }
            Some(spec) => (Self::of_projection(spec)?, Code(7246209)),
            None if root.is_empty() => {
                let all = Self { paths: vec![vec![Str::from("_id")]], excludes: true };
                (all, Code::CANNOT_CREATE_INDEX)
            }
            None => (Self { paths: vec![root.to_vec()], excludes: false }, Code(7246204)),
        };
        if let Some(field) = others.iter().find(|field| wildcard.holds(field.path.parts())) {
            fail!(overlap_code, "the wildcard field must leave out the field '{}'", field.path);
        }
        Ok(Some(wildcard))
    }

    fn of_projection(spec: DocumentRef<'_>) -> Result<Self> {
        let mut rules = Vec::new();
        flatten(spec, &[], &mut rules)?;
        Projection::project(spec.into(), &Context::default())?;
        let is_id = |path: &[Str]| path[0] == "_id";
        let others = rules.iter().find(|(path, _)| !is_id(path));
        let excludes = others.or(rules.first()).is_some_and(|(_, is_included)| !is_included);
        if excludes && !rules.iter().any(|(path, _)| is_id(path)) {
            rules.push((vec![Str::from("_id")], false));
        }
        rules.retain(|(_, is_included)| *is_included != excludes);
        Ok(Self { paths: rules.into_iter().map(|(path, _)| path).collect(), excludes })
    }

    /// Returns whether the index holds the values at `path`.
    pub(crate) fn holds(&self, path: &[impl AsRef<[u8]>]) -> bool {
        let is_above = |above: &Vec<Str>| {
            above.len() <= path.len()
                && above.iter().zip(path).all(|(ours, theirs)| ours.as_bytes() == theirs.as_ref())
        };
        self.paths.iter().any(is_above) != self.excludes
    }

    /// Returns whether it holds the values at `path` and at all paths below it.
    pub(crate) fn holds_all_below(&self, path: &[Str]) -> bool {
        self.holds(path) && !(self.excludes && self.paths.iter().any(|it| it.starts_with(path)))
    }

    /// Passes each value that is not a document with fields to `visit`, with its dotted path.
    /// Array items have the path of their array, and an empty array counts as undefined. The path
    /// of each array is also passed without a value.
    pub(super) fn visit<'a>(
        &self,
        document: DocumentRef<'a>,
        path: &mut Vec<&'a [u8]>,
        context: &Context,
        visit: &mut impl FnMut(&[u8], Option<ValueRef<'a>>) -> Result<()>,
    ) -> Result<()> {
        for (name, value) in document {
            path.push(name.as_bytes());
            let items = value.as_array().unwrap_or_default();
            if value.as_array().is_some() {
                visit(&path.join(&b'.'), None)?;
            }
            let single = match value {
                ValueRef::Array(_) => items.is_empty().then_some(ValueRef::Undefined),
                _ => Some(value),
            };
            for value in items.iter().chain(single) {
                context.charge(4 + self.paths.len())?;
                match value {
                    ValueRef::Document(inner) if !inner.is_empty() => {
                        self.visit(inner, path, context, visit)?;
                    }
                    _ if self.holds(path) => visit(&path.join(&b'.'), Some(value))?,
                    _ => {}
                }
            }
            path.pop();
        }
        Ok(())
    }
}

/// Lists the paths of a projection, each with whether it is included.
fn flatten(spec: DocumentRef<'_>, above: &[Str], rules: &mut Vec<(Vec<Str>, bool)>) -> Result<()> {
    for (name, value) in spec {
        let path = [above, Path::parse(name)?.parts()].concat();
        match value {
            ValueRef::Document(inner) => flatten(inner, &path, rules)?,
            _ if value.is_number() || value.as_bool().is_some() => {
                rules.push((path, value.is_truthy()));
            }
            _ => fail!(51271, "'wildcardProjection' cannot compute the field '{name}'"),
        }
    }
    Ok(())
}
