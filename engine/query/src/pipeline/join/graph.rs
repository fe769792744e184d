//! `$graphLookup`: a breadth-first search. Each value is searched once, each document found once.

use std::collections::{BTreeSet, VecDeque};

use millpond_bson::{Array, Document, Str, Value, ValueRef, array, key};

use super::{
    condition::{Condition, local_values},
    foreign::{Foreign, Search},
    subquery::{self, Check, Nested},
};
use crate::{
    Code, Context, Error, Expression, Filter, Path, Result,
    error::fail,
    expression::{
        syntax::{Signature, optional, required},
        writer::{ENTRY_BYTES, entry_key},
    },
    pipeline::unwind::with_path,
};

/// The size of the values of one subquery, beyond which the next value starts another.
const SEARCH_BYTES: usize = 256 << 10;

const OPTIONS: Signature = Signature::new(
    9,
    40104,
    &[
        required("from", 9),
        required("startWith", 40105),
        required("connectFromField", 40105),
        required("connectToField", 40105),
        required("as", 40105),
        optional("maxDepth"),
        optional("depthField"),
        optional("restrictSearchWithMatch"),
    ],
);

#[derive(Debug)]
pub(super) struct Graph {
    start: Expression,
    from_field: Path,
    to_field: Path,
    depth_field: Option<Path>,
    depth_max: i64,
    foreign: Foreign,
    traversal: Traversal,
}

/// The search for one document.
#[derive(Debug, Default)]
struct Traversal {
    /// The values that remain to be searched, with their depths, which ascend.
    frontier: VecDeque<(i64, Value)>,
    /// The keys of all values that were ever in the frontier.
    values: BTreeSet<Vec<u8>>,
    /// The keys of the `_id`s of the documents that were found.
    visited: BTreeSet<Vec<u8>>,
    /// The depth of the running search.
    depth: i64,
    /// The next result.
    found: Option<Document>,
    variables: Document,
    memory_bytes: usize,
    bytes_max: usize,
}

impl Graph {
    /// Returns the stage and the path of its output.
    pub(super) fn parse(
        spec: ValueRef<'_>,
        check: Check,
        context: &Context,
    ) -> Result<(Self, Path)> {
        let [from, start, from_field, to_field, output, depth_max, depth_field, filter] =
            OPTIONS.arguments("$graphLookup", spec)?;
        let Some(from) = from.and_then(ValueRef::as_str) else {
            fail!(Code::FAILED_TO_PARSE, "'from' of $graphLookup must be a string");
        };
        let path = |name: &str, value: Option<ValueRef<'_>>| {
            let Some(text) = value.and_then(ValueRef::as_string) else {
                fail!(40103, "'{name}' of $graphLookup must be a string");
            };
            Path::parse(text)
        };
        let stages = filter.map_or(Ok(Array::new()), |filter| restriction(filter, context))?;
        let nested = Nested::parse("$graphLookup", Some(from), stages.view(), &[], check, context)?;
        let to_field = path("connectToField", to_field)?;
        let graph = Self {
            start: Expression::compile(start.unwrap_or_default(), context)?,
            from_field: path("connectFromField", from_field)?,
            depth_field: depth_field.map(|it| path("depthField", Some(it))).transpose()?,
            depth_max: depth_max.map_or(Ok(i64::MAX), parse_depth)?,
            foreign: Foreign::correlated(nested, Some(to_field.clone()), context),
            to_field,
            traversal: Traversal::default(),
        };
        Ok((graph, path("as", output)?))
    }

    pub(super) fn start(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let start = self.start.evaluate(document, context)?.unwrap_or_default();
        let mut traversal = Traversal { bytes_max, ..Traversal::default() };
        if self.foreign.has_stages() {
            traversal.variables = subquery::variables(&[], context)?;
        }
        traversal.extend(0, keyed_values(start.view(), &[], context)?);
        self.traversal = traversal;
        Ok(())
    }

    /// Returns the next document that is reached, and keeps it until [`advance`](Self::advance).
    pub(super) fn peek(&mut self, context: &Context) -> Result<Option<Document>> {
        while self.traversal.found.is_none() {
            if self.memory_bytes() > self.traversal.bytes_max {
                fail!(40099, "$graphLookup has reached more documents than fit into memory");
            } else if let Some(document) = self.foreign.peek(context)? {
                self.visit(document, context)?;
                self.foreign.advance();
            } else if let Some(values) = self.traversal.next_values() {
                let conditions = vec![Condition { path: self.to_field.clone(), values }];
                let search = Search { conditions, variables: self.traversal.variables.clone() };
                self.foreign.start(search, self.traversal.bytes_max);
            } else {
                break;
            }
        }
        Ok(self.traversal.found.clone())
    }

    pub(super) fn advance(&mut self) {
        self.traversal.found = None;
    }

    fn visit(&mut self, document: Document, context: &Context) -> Result<()> {
        let traversal = &mut self.traversal;
        // The documents of a view may have no `_id`.
        let id = context.field(document.view(), b"_id")?.unwrap_or((&document).into());
        context.charge_for(id)?;
        let id = key::encode(id);
        if traversal.visited.contains(&id) {
            return Ok(());
        }
        let values = if traversal.depth < self.depth_max {
            keyed_values((&document).into(), self.from_field.parts(), context)?
        } else {
            Vec::new()
        };
        traversal.found = Some(match &self.depth_field {
            Some(path) => {
                let depth = ValueRef::Int64(traversal.depth);
                with_path(document.view(), path.parts(), Some(depth), context)?
            }
            None => document,
        });
        traversal.memory_bytes += ENTRY_BYTES + id.len();
        traversal.visited.insert(id);
        traversal.extend(traversal.depth + 1, values);
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.foreign.memory_bytes() + self.traversal.memory_bytes
    }
}

impl Traversal {
    fn extend(&mut self, depth: i64, values: Vec<(Vec<u8>, Value)>) {
        for (key, value) in values {
            let bytes = ENTRY_BYTES + key.len() + value.byte_len();
            if self.values.insert(key) {
                self.memory_bytes += bytes;
                self.frontier.push_back((depth, value.detach()));
            }
        }
    }

    /// Takes the values of the next search, which all have one depth.
    fn next_values(&mut self) -> Option<Vec<Value>> {
        self.depth = self.frontier.front()?.0;
        let mut bytes = 0;
        let fits = |(depth, value): &&(i64, Value)| {
            let has_room = bytes < SEARCH_BYTES;
            bytes += size_of::<Value>() + value.byte_len();
            has_room && *depth == self.depth
        };
        let count = self.frontier.iter().take_while(fits).count();
        Some(self.frontier.drain(..count).map(|(_, value)| value).collect())
    }
}

fn keyed_values(
    root: ValueRef<'_>,
    path: &[Str],
    context: &Context,
) -> Result<Vec<(Vec<u8>, Value)>> {
    let mut values = Vec::new();
    local_values(root, path, &mut values, context)?;
    values.into_iter().map(|value| Ok((entry_key(value.view(), context)?, value))).collect()
}

fn parse_depth(depth: ValueRef<'_>) -> Result<i64> {
    let code = match (depth.as_f64(), depth.as_i64()) {
        (None, _) => 40100,
        (Some(..0.0), _) => 40101,
        (_, None) => 40102,
        (_, Some(depth)) => return Ok(depth),
    };
    fail!(code, "'maxDepth' of $graphLookup must be an integer that is not negative, found {depth}")
}

/// Returns the stages that apply `restrictSearchWithMatch`.
fn restriction(filter: ValueRef<'_>, context: &Context) -> Result<Array> {
    let Some(fields) = filter.as_document() else {
        fail!(40185, "'restrictSearchWithMatch' of $graphLookup must be an object");
    };
    match Filter::parse(&fields.to_document(), context) {
        Err(error) if error.code == Code::BAD_VALUE => Err(Error::new(40186, error.message)),
        parsed => parsed.map(|_| array![{"$match": filter}]),
    }
}
