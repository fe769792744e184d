//! The arguments of `$vectorSearch`. As in Atlas, null means absent and unknown ones are ignored.

use millpond_bson::{DocumentRef, ValueRef};

use super::{
    index::{invalid, path},
    value::Vector,
};
use crate::{
    Code, Context, Error, Filter, Path, Result,
    error::fail,
    filter::{Node, Predicate, has_text},
};

pub(super) const CANDIDATES_MAX: usize = 10_000;

/// How the scores of a document's embedded documents become its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScoreMode {
    Highest,
    Average,
}

#[derive(Debug)]
pub(super) struct Arguments {
    pub(super) index: String,
    pub(super) path: Path,
    pub(super) query: Vector,
    pub(super) limit: u64,
    /// `None` for an exact search.
    pub(super) candidates: Option<usize>,
    /// The conditions on what has the vector, and on the whole document.
    pub(super) filter: Filter,
    pub(super) parent_filter: Filter,
    /// `None` without `nestedOptions`.
    pub(super) score_mode: Option<ScoreMode>,
    pub(super) returns_stored_source: bool,
}

impl Arguments {
    pub(super) fn parse(spec: DocumentRef<'_>, context: &Context) -> Result<Self> {
        context.charge(spec.byte_len() / 2)?;
        let get = |name: &str| spec.get(name).filter(|value| !value.is_nullish());
        let limit = parse_limit(spec.get("limit"))?;
        let filter = parse_filter(spec.get("filter"), context)?;
        let parent_filter = parse_filter(get("parentFilter"), context)
            .map_err(|error| if error.is_deferred() { error } else { invalid(error) })?;
        if get("query").or(get("model")).is_some() {
            return Err(match get("queryVector") {
                Some(_) => invalid("'queryVector' excludes 'query' and 'model'"),
                None => Error::unsupported("computing the vector of a 'query'"),
            });
        }
        get("searchNodePreference").map_or(Ok(()), check_node_preference)?;
        let index = get("index").and_then(ValueRef::as_str).filter(|name| !name.is_empty());
        let query = get("queryVector").and_then(Vector::read).ok_or_else(|| {
            invalid("'queryVector' must be an array of finite numbers or a binary vector")
        })?;
        context.reserve(size_of_val(query.values.as_slice()))?;
        if get("explainOptions").is_some() {
            return Err(invalid("'explainOptions' of $vectorSearch is not supported"));
        }
        Ok(Self {
            index: index
                .ok_or_else(|| invalid("$vectorSearch needs the name of an 'index'"))?
                .into(),
            path: path("path", get("path"))?,
            query,
            limit,
            candidates: parse_candidates(get("numCandidates"), get("exact"), limit)?,
            filter,
            parent_filter,
            score_mode: get("nestedOptions").map(parse_score_mode).transpose()?,
            returns_stored_source: get("returnStoredSource")
                .map_or(Some(false), ValueRef::as_bool)
                .ok_or_else(|| invalid("'returnStoredSource' must be a boolean"))?,
        })
    }
}

/// Reads a whole number that is not a decimal.
fn count(value: ValueRef<'_>) -> Option<u64> {
    let number = value.as_i32().filter(|_| !matches!(value, ValueRef::Decimal128(_)))?;
    number.try_into().ok()
}

fn parse_limit(limit: Option<ValueRef<'_>>) -> Result<u64> {
    let limit = limit.ok_or_else(|| invalid("$vectorSearch needs a 'limit'"))?;
    match limit.as_number().map(|number| number.saturate_to_i64()) {
        None => fail!(8575100, "the 'limit' of $vectorSearch must be a number"),
        Some(..=0) => fail!(7912700, "the 'limit' of $vectorSearch must be positive"),
        _ => count(limit).ok_or_else(|| invalid("'limit' must be a 32-bit integer")),
    }
}

fn parse_candidates(
    candidates: Option<ValueRef<'_>>,
    exact: Option<ValueRef<'_>>,
    limit: u64,
) -> Result<Option<usize>> {
    let allowed = limit..=CANDIDATES_MAX as u64;
    match (exact.unwrap_or_default(), candidates.unwrap_or_default()) {
        (ValueRef::Bool(true), ValueRef::Null) => Ok(None),
        (ValueRef::Bool(true), _) => Err(invalid("an exact search cannot have 'numCandidates'")),
        (ValueRef::Bool(false) | ValueRef::Null, candidates) => match count(candidates) {
            Some(count) if allowed.contains(&count) => Ok(Some(count as usize)),
            _ => Err(invalid(format!("'numCandidates' must be from 'limit' to {CANDIDATES_MAX}"))),
        },
        _ => Err(invalid("'exact' must be a boolean")),
    }
}

fn parse_filter(spec: Option<ValueRef<'_>>, context: &Context) -> Result<Filter> {
    match spec {
        None => Ok(Filter::default()),
        Some(ValueRef::Document(spec)) if has_text(spec)? => {
            Err(Error::bad_value("a filter of $vectorSearch cannot have $text"))
        }
        Some(ValueRef::Document(spec)) => Filter::parse(&spec.to_document(), context),
        Some(other) => {
            let code = if other.as_array().is_some() { Code::UNKNOWN_ERROR } else { Code(10065) };
            fail!(code, "a filter of $vectorSearch must be an object")
        }
    }
}

fn parse_score_mode(options: ValueRef<'_>) -> Result<ScoreMode> {
    let options = options.as_document().filter(|it| it.iter().all(|(name, _)| name == "scoreMode"));
    match options.map(|options| options.get("scoreMode").unwrap_or_default()) {
        Some(mode) if mode.is_null() || mode.as_str() == Some("max") => Ok(ScoreMode::Highest),
        Some(mode) if mode.as_str() == Some("avg") => Ok(ScoreMode::Average),
        _ => Err(invalid("'nestedOptions' can only have the 'scoreMode' 'max' or 'avg'")),
    }
}

/// Checks the choice among Atlas' search nodes. Here the leader of a shard serves every search.
fn check_node_preference(preference: ValueRef<'_>) -> Result<()> {
    let key = preference.as_document().and_then(|it| it.get("key")?.as_string());
    key.map(drop).ok_or_else(|| invalid("'searchNodePreference' needs a string as its 'key'"))
}

/// Checks that a filter only compares the fields at `paths` with simple values.
pub(super) fn check_filter(filter: &Filter, paths: &[Path]) -> Result<()> {
    for condition in filter.root().leaves() {
        let is_valid = match condition {
            Node::Field(path, _) if !paths.contains(path) => {
                return Err(invalid(format!("'{path}' needs to be indexed as a filter")));
            }
            Node::Field(_, Predicate::Compare(_, value)) => is_simple(value.view()),
            Node::Field(_, Predicate::In(set, regexes)) => {
                regexes.is_empty() && set.values().iter().all(|value| is_simple(value.view()))
            }
            Node::Field(_, Predicate::Exists) => true,
            _ => false,
        };
        if !is_valid {
            return Err(invalid("a filter of $vectorSearch can only compare with simple values"));
        }
    }
    Ok(())
}

fn is_simple(value: ValueRef<'_>) -> bool {
    use ValueRef::{Bool, DateTime, Double, Int32, Int64, Null, ObjectId, String};
    value.as_uuid().is_some()
        || matches!(
            value,
            Bool(_)
                | DateTime(_)
                | Double(_)
                | Int32(_)
                | Int64(_)
                | Null
                | ObjectId(_)
                | String(_)
        )
}
