//! Parsing of update operators, their paths and array filters.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{Document, DocumentRef, Str, StrRef, ValueRef};

use super::{
    operator::Operator,
    tree::{Operators, identifier},
};
use crate::{Code, Context, Filter, Path, Result, error::fail, filter};

/// Parses a document such as `{$set: {..}, $inc: {..}}`.
pub(super) fn operators(
    spec: DocumentRef<'_>,
    filters: &[Document],
    context: &Context,
) -> Result<Operators> {
    let operators = Operators::new(array_filters(filters, context)?);
    let unused = operators.array_filters.keys().cloned().collect();
    let mut builder = Builder { operators, unused, context };
    for (name, fields) in spec {
        let parse = if name == "$rename" { None } else { Some(Operator::parser(name)?) };
        let Some(fields) = fields.as_document() else {
            fail!(Code::FAILED_TO_PARSE, "{name} needs an object of fields, not {fields}");
        };
        for (path, argument) in fields {
            let path = parse_path(path)?;
            match parse {
                Some(parse) => builder.add(&path, parse(argument, context)?)?,
                None => builder.rename(path, argument)?,
            }
        }
    }
    if let Some(name) = builder.unused.first() {
        fail!(Code::FAILED_TO_PARSE, "the update does not use the array filter '{name}'");
    }
    Ok(builder.operators)
}

/// Returns a `$set` of each equality in `filter` whose top-level field is selected.
pub(super) fn equalities(
    filter: &Filter,
    is_selected: impl Fn(&[u8]) -> bool,
    context: &Context,
) -> Result<Operators> {
    if filter.root().leaves().iter().any(|leaf| matches!(leaf, filter::Node::Expr(..))) {
        fail!(Code::QUERY_FEATURE_NOT_ALLOWED, "$expr is not allowed in the filter of an upsert");
    }
    let (mut operators, mut seen) = (Operators::new(BTreeMap::new()), BTreeMap::new());
    for (path, value) in filter.root().conjuncts().iter().filter_map(filter::Node::as_equality) {
        if is_selected(&path.parts()[0])
            && seen.insert(path, value) != Some(value)
            && !operators.root.insert(path.parts(), Operator::Set(value.clone()), context)?
        {
            fail!(Code::NOT_SINGLE_VALUE_FIELD, "the filter gives '{path}' more than one value");
        }
    }
    Ok(operators)
}

struct Builder<'a> {
    operators: Operators,
    /// The identifiers of array filters that no path has used yet.
    unused: BTreeSet<Str>,
    context: &'a Context,
}

impl Builder<'_> {
    fn add(&mut self, path: &Path, operator: Operator) -> Result<()> {
        let parts = path.parts();
        let positionals = parts.iter().filter(|part| *part == "$").count();
        if is_dynamic(&parts[0]) {
            fail!(Code::BAD_VALUE, "the path '{path}' starts with a positional operator");
        } else if positionals > 1 {
            fail!(Code::BAD_VALUE, "the path '{path}' has more than one positional $");
        }
        self.operators.is_positional |= positionals == 1;
        for name in parts.iter().filter_map(|part| identifier(part)) {
            self.unused.remove(name);
            if !name.is_empty() && !self.operators.array_filters.contains_key(name) {
                fail!(Code::BAD_VALUE, "no array filter for '{}' in '{path}'", StrRef::from(name));
            }
        }
        if !self.operators.root.insert(parts, operator, self.context)? {
            fail!(Code::CONFLICTING_UPDATE_OPERATORS, "updating '{path}' would create a conflict");
        }
        Ok(())
    }

    /// Adds `$rename` as a copy to the target and the removal of the source.
    fn rename(&mut self, source: Path, target: ValueRef<'_>) -> Result<()> {
        let Some(target) = target.as_string() else {
            fail!(Code::BAD_VALUE, "the new name of '{source}' must be a string, not {target}");
        };
        let target = parse_path(target)?;
        let (from, to) = (source.parts(), target.parts());
        if from.starts_with(to) || to.starts_with(from) {
            fail!(Code::BAD_VALUE, "cannot rename '{source}' to '{target}' on the same path");
        } else if from.iter().chain(to).any(is_dynamic) {
            fail!(Code::BAD_VALUE, "$rename cannot use positional operators");
        }
        self.add(&source, Operator::Unset)?;
        self.add(&target, Operator::RenameFrom(source))
    }
}

fn is_dynamic(part: &Str) -> bool {
    part == "$" || identifier(part).is_some()
}

fn parse_path(text: StrRef<'_>) -> Result<Path> {
    let path = Path::split(text)?;
    if text.contains(&0) {
        fail!(9867600, "an update path must not contain a null byte");
    } else if path.parts().iter().any(|part| part.is_empty()) {
        fail!(Code::EMPTY_FIELD_NAME, "the update path '{path}' has an empty field name");
    }
    Ok(path)
}

fn array_filters(specs: &[Document], context: &Context) -> Result<BTreeMap<Str, filter::Node>> {
    let mut filters = BTreeMap::new();
    for spec in specs {
        let condition = filter::Parser::restricted(context).filter(spec.view())?;
        let name = placeholder(&condition)?;
        if filters.insert(name.clone(), condition).is_some() {
            fail!(Code::FAILED_TO_PARSE, "more than one array filter is called '{name}'");
        }
    }
    Ok(filters)
}

/// Returns the name with which all paths of an array filter start.
fn placeholder(condition: &filter::Node) -> Result<Str> {
    let mut names = condition.leaves().into_iter().filter_map(|leaf| match leaf {
        filter::Node::Field(path, _) => path.parts().first(),
        _ => None,
    });
    let Some(name) = names.next().filter(|first| names.all(|name| name == *first)) else {
        fail!(Code::FAILED_TO_PARSE, "an array filter needs exactly one top-level field name");
    };
    let starts_lowercase = name.first().is_some_and(u8::is_ascii_lowercase);
    if !starts_lowercase || !name.iter().all(u8::is_ascii_alphanumeric) {
        fail!(Code::BAD_VALUE, "'{name}' must be alphanumeric and start with a lowercase letter");
    }
    Ok(name.clone())
}
