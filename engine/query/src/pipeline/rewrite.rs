//! Rewrites the text of a pipeline so that its first `$match` has all that an index can serve.
//!
//! A rewrite changes no result of a pipeline that succeeds, and leaves an invalid one invalid. It
//! can spare a stage the document on which that would fail.

use millpond_bson::{Array, ArrayRef, Document, DocumentRef, StrRef, ValueRef, doc};

/// A larger pipeline or filter is not rewritten.
const BYTES_MAX: usize = 32 << 10;
/// The most bytes of stages that are searched for fields. Further conditions stay where they are.
const SEARCHED_BYTES_MAX: usize = 1 << 20;
/// The most conditions of a pipeline that are moved.
const CONDITIONS_MAX: usize = 64;

/// Moves the conditions of `$match` stages ahead of the stages that do not touch their fields, and
/// adds [implied conditions](with_implied_conditions) to the first. Returns `None` for no change.
pub fn with_early_filters(stages: ArrayRef<'_>) -> Option<Array> {
    if stages.byte_len() > BYTES_MAX {
        return None;
    }
    let (mut done, mut moves_left) = (Vec::<Document>::new(), CONDITIONS_MAX);
    let mut search_left = SEARCHED_BYTES_MAX;
    for stage in stages {
        let stage = stage.as_document()?;
        let Some(filter) = filter_of(stage).filter(|_| !done.is_empty()) else {
            done.push(stage.to_document());
            continue;
        };
        let (before, mut stays) = (moves_left, Vec::new());
        for condition in conjuncts(filter) {
            match earliest_place(&condition, &done, &mut search_left).filter(|_| moves_left > 0) {
                Some(place) => {
                    insert(condition, place, &mut done);
                    moves_left -= 1;
                }
                None => stays.push(condition),
            }
        }
        if moves_left == before {
            done.push(stage.to_document());
        } else if !stays.is_empty() {
            done.push(doc! {"$match": all_of(stays)});
        }
    }
    let implied = done.first().and_then(|first| with_implied_conditions(filter_of(first.view())?));
    match implied {
        Some(filter) => done[0] = doc! {"$match": filter},
        None if moves_left == CONDITIONS_MAX => return None,
        None => {}
    }
    Some(done.into_iter().collect())
}

/// Adds `{field: {$eq: value}}` for each `$expr` of a filter that requires a field to equal a
/// constant. Returns `None` if there is none.
pub fn with_implied_conditions(filter: DocumentRef<'_>) -> Option<Document> {
    let mentions_expression = || filter.as_bytes().windows(5).any(|bytes| bytes == b"$expr");
    if filter.byte_len() > BYTES_MAX || !mentions_expression() {
        return None;
    }
    let mut all = vec![filter.to_document()];
    for conjunct in conjuncts(filter) {
        let operands = || conjunct.get("$expr")?.as_document()?.get("$eq")?.as_array();
        let Some(operands) = operands().filter(|operands| operands.len() == 2) else { continue };
        let (a, b) = (operands.get(0)?, operands.get(1)?);
        let equality = |field, value| Some(doc! {(path_of(field)?): {"$eq": constant_of(value)?}});
        all.extend(equality(a, b).or_else(|| equality(b, a)));
    }
    (all.len() > 1).then(|| all_of(all))
}

fn filter_of(stage: DocumentRef<'_>) -> Option<DocumentRef<'_>> {
    stage.get("$match").filter(|_| stage.len() == 1)?.as_document()
}

fn all_of(mut filters: Vec<Document>) -> Document {
    if filters.len() == 1 {
        filters.remove(0)
    } else {
        doc! {"$and": filters}
    }
}

/// Returns the branches of a valid `$and`, `$or` or `$nor`.
fn branches(argument: ValueRef<'_>) -> Option<Vec<DocumentRef<'_>>> {
    let items = argument.as_array().filter(|items| !items.is_empty())?;
    items.iter().map(ValueRef::as_document).collect()
}

/// Splits a filter into filters of one field or operator each, which must all hold.
fn conjuncts(filter: DocumentRef<'_>) -> Vec<Document> {
    let split = |(name, argument): (StrRef<'_>, ValueRef<'_>)| {
        let within = || argument.as_document().filter(|it| it.len() == 1)?.get("$and");
        if let Some(all) = branches(argument).filter(|_| name == "$and") {
            return all.into_iter().flat_map(conjuncts).collect();
        }
        // An operand that can fail may rely on those before it.
        let is_safe = |it: &DocumentRef<'_>| compares((*it).into(), &mut Vec::new()).is_some();
        match within().and_then(branches).filter(|all| name == "$expr" && all.iter().all(is_safe)) {
            Some(all) => all.iter().flat_map(|it| conjuncts(doc! {"$expr": it}.view())).collect(),
            None => vec![doc! {(name): argument}],
        }
    };
    filter.iter().flat_map(split).collect()
}

/// Adds the top-level fields that a filter reads. Returns `None` if it may depend on more, or fail.
fn reads<'a>(filter: DocumentRef<'a>, fields: &mut Vec<&'a [u8]>) -> Option<()> {
    filter.iter().try_for_each(|(name, argument)| match name.as_bytes() {
        b"$and" | b"$or" | b"$nor" => {
            branches(argument)?.into_iter().try_for_each(|branch| reads(branch, fields))
        }
        b"$expr" => compares(argument, fields),
        [b'$', ..] => None,
        path => {
            fields.push(top(path));
            Some(())
        }
    })
}

/// The same for an expression of comparisons between fields, variables and constants.
fn compares<'a>(expression: ValueRef<'a>, fields: &mut Vec<&'a [u8]>) -> Option<()> {
    let is_variable = |text: &str| {
        text.strip_prefix("$$").is_some_and(|name| name.starts_with(|it: char| it.is_lowercase()))
    };
    if let Some(path) = path_of(expression) {
        fields.push(top(path.as_bytes()));
        return Some(());
    } else if constant_of(expression).is_some() || expression.as_str().is_some_and(is_variable) {
        return Some(());
    }
    let (operator, operands) = expression.as_document().filter(|it| it.len() == 1)?.first()?;
    let known = ["$and", "$or", "$not", "$eq", "$ne", "$gt", "$gte", "$lt", "$lte"];
    known.into_iter().find(|name| operator == *name)?;
    operands.as_array()?.iter().try_for_each(|operand| compares(operand, fields))
}

/// Returns the path of an expression like `"$a.b"`.
fn path_of(expression: ValueRef<'_>) -> Option<&str> {
    let is_plain = |path: &&str| !path.contains(['$', '\0']) && !path.split('.').any(str::is_empty);
    expression.as_str()?.strip_prefix('$').filter(is_plain)
}

/// Returns the value of a constant that filters and expressions compare alike.
fn constant_of(expression: ValueRef<'_>) -> Option<ValueRef<'_>> {
    use ValueRef::{Binary, DateTime, Null, ObjectId, String};
    let value = match expression {
        ValueRef::Document(call) if call.len() == 1 => call.get("$literal")?,
        String(text) if text.starts_with(b"$") => return None,
        value => value,
    };
    let is_plain = matches!(value, Binary { .. } | DateTime(_) | Null | ObjectId(_) | String(_));
    (is_plain || value.is_number() || value.as_bool().is_some()).then_some(value)
}

fn top(path: &[u8]) -> &[u8] {
    path.split(|byte| *byte == b'.').next().unwrap_or(path)
}

/// Returns the first of the last `stages` that a condition can precede, if there is any.
fn earliest_place(
    condition: &Document,
    stages: &[Document],
    bytes_left: &mut usize,
) -> Option<usize> {
    let mut fields = Vec::new();
    reads(condition.view(), &mut fields)?;
    let passes = |stage: &&Document| {
        let Some((name, spec)) = stage.first().filter(|_| stage.len() == 1) else { return false };
        *bytes_left = bytes_left.saturating_sub(fields.len() * stage.byte_len());
        *bytes_left > 0
            && !fields.is_empty()
            && fields.iter().all(|field| keeps(&name, spec, field) == Some(true))
    };
    let passed = stages.iter().rev().take_while(passes).count();
    (passed > 0).then_some(stages.len() - passed)
}

fn insert(condition: Document, place: usize, stages: &mut Vec<Document>) {
    match filter_of(stages[place].view()) {
        Some(filter) => {
            let mut all = match filter.first().filter(|_| filter.len() == 1) {
                Some((name, list)) if name == "$and" => branches(list).unwrap_or(vec![filter]),
                _ => vec![filter],
            };
            all.push(condition.view());
            stages[place] = doc! {"$match": {"$and": all}};
        }
        None => stages.insert(place, doc! {"$match": condition}),
    }
}

/// Returns whether every result of a stage has the top-level `field` of the input that it comes
/// from, and does not depend on the other inputs. `None` means that this is not known.
fn keeps(stage: &[u8], spec: ValueRef<'_>, field: &[u8]) -> Option<bool> {
    let spares = |path: ValueRef<'_>| Some(top(path.as_str()?.as_bytes()) != field);
    let spares_input = |path: ValueRef<'_>| Some(top(path_of(path)?.as_bytes()) != field);
    match (stage, spec) {
        (b"$match" | b"$sort", ValueRef::Document(_)) => Some(true),
        (b"$lookup" | b"$graphLookup", ValueRef::Document(options)) => spares(options.get("as")?),
        (b"$unwind", ValueRef::Document(options)) => {
            let index = options.get("includeArrayIndex").map_or(Some(true), spares)?;
            Some(index && spares_input(options.get("path")?)?)
        }
        (b"$unwind", path) => spares_input(path),
        (b"$set" | b"$addFields", ValueRef::Document(new)) => {
            Some(new.iter().all(|(path, _)| top(&path) != field))
        }
        (b"$unset", ValueRef::Array(paths)) => {
            Some(paths.iter().all(|it| spares(it) == Some(true)))
        }
        (b"$unset", path) => spares(path),
        (b"$project", ValueRef::Document(fields)) => projects(fields, field),
        _ => None,
    }
}

/// [`keeps`] for a `$project`.
fn projects(spec: DocumentRef<'_>, field: &[u8]) -> Option<bool> {
    let flag = |value: ValueRef<'_>| {
        (value.is_number() || value.as_bool().is_some()).then(|| value.is_truthy())
    };
    if let Some((path, value)) = spec.iter().find(|(path, _)| top(path) == field) {
        return Some(path.as_bytes() == field && flag(value)?);
    }
    let excludes = || !spec.is_empty() && spec.iter().all(|(_, value)| flag(value) == Some(false));
    Some(field == b"_id" || excludes())
}
