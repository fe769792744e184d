//! Update operators, arranged by path.

use std::collections::{BTreeMap, btree_map::Entry};

use millpond_bson::Str;

use super::operator::Operator;
use crate::{Context, Result, filter};

/// An estimate of the memory of a node, without its name.
const NODE_BYTES: usize = 256;
/// An estimate of the memory of a map with one node.
const MAP_BYTES: usize = 1536;

/// All operators of an update.
#[derive(Debug)]
pub(super) struct Operators {
    pub(super) root: Node,
    /// The conditions of `$[identifier]`, by identifier.
    pub(super) array_filters: BTreeMap<Str, filter::Node>,
    /// Whether a path has the positional `$`.
    pub(super) is_positional: bool,
}

impl Operators {
    pub(super) fn new(array_filters: BTreeMap<Str, filter::Node>) -> Self {
        Self { root: Node::Fields(BTreeMap::new()), array_filters, is_positional: false }
    }
}

/// The update of one value.
#[derive(Debug)]
pub(super) enum Node {
    Leaf(Operator),
    /// Updates by field name, array index or `$`.
    Fields(BTreeMap<Str, Node>),
    /// Updates of array items by the identifier of a filter. That of `$[]` is empty.
    Items(BTreeMap<Str, Node>),
}

impl Node {
    /// Adds an operator. Returns false if its path conflicts with that of another.
    pub(super) fn insert(
        &mut self,
        path: &[Str],
        operator: Operator,
        context: &Context,
    ) -> Result<bool> {
        let Some((part, rest)) = path.split_first() else { return Ok(false) };
        let (children, name) = match (self, identifier(part)) {
            (Self::Fields(children), None) => (children, part.clone()),
            (Self::Items(children), Some(identifier)) => (children, identifier.into()),
            _ => return Ok(false),
        };
        context.reserve(name.len() + if children.is_empty() { MAP_BYTES } else { NODE_BYTES })?;
        let child = match (children.entry(name), rest.first().map(|next| identifier(next))) {
            (Entry::Occupied(entry), _) => entry.into_mut(),
            (Entry::Vacant(entry), Some(None)) => entry.insert(Self::Fields(BTreeMap::new())),
            (Entry::Vacant(entry), Some(Some(_))) => entry.insert(Self::Items(BTreeMap::new())),
            (Entry::Vacant(entry), None) => {
                entry.insert(Self::Leaf(operator));
                return Ok(true);
            }
        };
        child.insert(rest, operator, context)
    }

    pub(super) fn children(&self) -> impl Iterator<Item = (&Str, &Self)> {
        match self {
            Self::Fields(children) | Self::Items(children) => children.iter(),
            Self::Leaf(_) => Default::default(),
        }
    }
}

/// Returns the identifier in `$[identifier]`.
pub(super) fn identifier(part: &[u8]) -> Option<&[u8]> {
    part.strip_prefix(b"$[")?.strip_suffix(b"]")
}
