//! Application of update operators to a document.
//!
//! Each document and array on an updated path is rebuilt. Existing fields keep their place; new
//! ones follow, ordered by name. Through `$` and array filters, several nodes can reach one value,
//! so some conflicts appear only here.

use std::{cmp::Ordering, io::Write, mem};

use millpond_bson::{
    ArrayBuilder, ArrayRef, Document, DocumentBuilder, DocumentRef, StrRef, Value, ValueRef,
};

use super::{
    description::Description,
    operator::{Change, Input, Operator},
    tree::{Node, Operators},
};
use crate::{
    Code, Context, Error, Result,
    error::fail,
    filter::Matcher,
    path::{array_index, is_operator},
};

/// The most nulls that fill the gap before an index beyond the end of an array.
const PADDING_MAX: usize = 1_500_000;
/// The size of a null in a long array.
const NULL_ITEM_BYTES: usize = 9;
/// The work of visiting one node.
const NODE_STEPS: usize = 8;
/// Bytes by which a document can grow before its buffer has to.
const GROWTH_BYTES: usize = 128;
/// The most memory that each level of a document allocates ahead of its fields.
const RESERVED_BYTES_MAX: usize = 16 << 10;

/// What a path leads to before the update.
#[derive(Clone, Copy)]
enum Target<'a> {
    Present(ValueRef<'a>),
    /// Nothing, in an existing document or array.
    Missing,
    /// Nothing, in a document that would be created too.
    InMissing,
    /// Nothing, and the path cannot be created: it leads through a scalar, or names no index.
    Blocked,
}

/// A node with the name under which it applies.
#[derive(Clone, Copy)]
struct Branch<'a> {
    name: &'a [u8],
    node: &'a Node,
}

/// One application of operators to a document.
pub(super) struct Applier<'a> {
    operators: &'a Operators,
    input: Input<'a>,
    /// The index that `$` stands for.
    position: Option<usize>,
    description: Option<&'a mut Description>,
    /// The path of the value that is being updated, with a dot before each name.
    path: Vec<u8>,
    enclosing_arrays: usize,
}

impl<'a> Applier<'a> {
    pub(super) fn for_insert(
        operators: &'a Operators,
        root: &'a Document,
        context: &'a Context,
    ) -> Self {
        let input = Input { root, is_insert: true, context };
        Self {
            operators,
            input,
            position: None,
            description: None,
            path: Vec::new(),
            enclosing_arrays: 0,
        }
    }

    pub(super) fn for_update(
        operators: &'a Operators,
        root: &'a Document,
        position: Option<usize>,
        description: &'a mut Description,
        context: &'a Context,
    ) -> Self {
        let input = Input { root, is_insert: false, context };
        let description = Some(description);
        Self { input, position, description, ..Self::for_insert(operators, root, context) }
    }

    /// Returns the updated document. The budget of memory bounds its size.
    pub(super) fn run(mut self) -> Result<Document> {
        let (root, node) = (self.input.root, &self.operators.root);
        match self.by_name(&[Branch { name: &[], node }], Target::Present(root.into()))? {
            Change::Set(Value::Document(updated)) => Ok(updated),
            _ => Ok(root.clone()),
        }
    }

    /// Updates the field that all of `branches` name.
    fn field(&mut self, branches: &[Branch<'_>], target: Target<'_>) -> Result<Change> {
        let (parent, name) = (self.path.len(), branches[0].name);
        self.path.push(b'.');
        self.path.extend_from_slice(name);
        let change = self.value(branches, target)?;
        match change {
            Change::Keep => {}
            Change::Remove => self.describe(|description, path| description.remove(path)),
            Change::Set(_) if parent == 0 && !self.input.is_insert => {
                check_top_level_name(name.into())?
            }
            Change::Set(_) => self.input.context.allocate(name.len() + NULL_ITEM_BYTES)?,
        }
        self.path.truncate(parent);
        Ok(change)
    }

    /// Returns the new value of an array item, if it changes. A removed item becomes null.
    fn item(
        &mut self,
        index: usize,
        branches: &[Branch<'_>],
        target: Target<'_>,
    ) -> Result<Option<Value>> {
        let parent = self.path.len();
        write!(self.path, ".{index}").expect("a vector accepts all bytes");
        self.enclosing_arrays += 1;
        let new = match self.value(branches, target)? {
            Change::Keep => None,
            Change::Set(value) => Some(value),
            Change::Remove => {
                self.describe(|description, path| description.set(path, ValueRef::Null));
                Some(Value::Null)
            }
        };
        self.enclosing_arrays -= 1;
        self.path.truncate(parent);
        Ok(new)
    }

    fn value(&mut self, branches: &[Branch<'_>], target: Target<'_>) -> Result<Change> {
        let node = branches[0].node;
        let is_alike =
            |other: &Branch<'_>| mem::discriminant(other.node) == mem::discriminant(node);
        let change = match node {
            Node::Leaf(operator) if branches.len() == 1 => self.leaf(operator, target),
            Node::Fields(_) if branches.iter().all(is_alike) => self.by_name(branches, target),
            Node::Items(_) if branches.iter().all(is_alike) => self.by_filter(branches, target),
            _ => Err(self.error(Code::CONFLICTING_UPDATE_OPERATORS, "two updates conflict")),
        }?;
        if let Change::Set(new) = &change {
            self.input.context.charge(new.byte_len() / 64)?;
            self.describe(|description, path| match (node, target, new.view()) {
                (
                    Node::Leaf(Operator::Array(_)),
                    Target::Present(ValueRef::Array(old)),
                    ValueRef::Array(new),
                ) => {
                    description.set_array(path, old, new);
                }
                (Node::Leaf(_), Target::Present(_), new) | (_, Target::Missing, new) => {
                    description.set(path, new);
                }
                _ => {}
            });
        }
        Ok(change)
    }

    fn leaf(&self, operator: &Operator, target: Target<'_>) -> Result<Change> {
        let current = if let Target::Present(value) = target { Some(value) } else { None };
        let change = operator.apply(current, self.input);
        let change = change.map_err(|error| self.error(error.code, &error.message))?;
        match (&change, operator, target) {
            (Change::Set(_), _, Target::Blocked) | (_, Operator::Array(_), Target::Blocked) => {
                Err(self.error(Code::PATH_NOT_VIABLE, "a value on the path is not a document"))
            }
            (Change::Set(_), Operator::RenameFrom(_), _) if self.enclosing_arrays > 0 => {
                Err(self.error(Code::BAD_VALUE, "the target of $rename is inside an array"))
            }
            (Change::Set(_), Operator::RenameFrom(_), Target::Present(_))
                if self.path == b"._id" =>
            {
                Err(self.error(Code::IMMUTABLE_FIELD, "the field is immutable"))
            }
            (Change::Set(new), ..) => self.input.context.allocate(new.byte_len()).map(|()| change),
            _ => Ok(change),
        }
    }

    /// Applies the children of [`Node::Fields`].
    fn by_name(&mut self, parents: &[Branch<'_>], target: Target<'_>) -> Result<Change> {
        let position = self.position.map(|index| index.to_string());
        let mut branches = Vec::new();
        for (name, node) in parents.iter().flat_map(|parent| parent.node.children()) {
            self.input.context.charge(NODE_STEPS + name.len() / 64)?;
            let name = match (name.as_bytes(), &position) {
                (b"$", Some(position)) => position.as_bytes(),
                (b"$", None) => {
                    return Err(self.error(Code::BAD_VALUE, "the filter matched no item for $"));
                }
                (name, _) => name,
            };
            branches.push(Branch { name, node });
        }
        branches.sort_by(|a, b| field_order(a.name, b.name));
        let groups: Vec<_> = branches.chunk_by(|a, b| a.name == b.name).collect();
        let (fields, absent) = match target {
            Target::Present(ValueRef::Array(items)) => return self.array(&groups, items),
            Target::Present(ValueRef::Document(fields)) => (fields, Target::Missing),
            Target::Missing | Target::InMissing => (DocumentRef::default(), Target::InMissing),
            Target::Present(_) | Target::Blocked => (DocumentRef::default(), Target::Blocked),
        };
        self.document(&groups, fields, absent)
    }

    /// Applies groups of branches with one name each. `absent` is the target of a missing field.
    fn document(
        &mut self,
        groups: &[&[Branch<'_>]],
        fields: DocumentRef<'_>,
        absent: Target<'_>,
    ) -> Result<Change> {
        let bytes = (fields.byte_len() + GROWTH_BYTES).min(RESERVED_BYTES_MAX);
        let mut out = DocumentBuilder::with_capacity(bytes);
        let (mut is_applied, mut is_changed) = (vec![false; groups.len()], false);
        for (name, value) in fields {
            self.input.context.charge(2 + value.byte_len() / 64)?;
            let change = match groups.binary_search_by(|group| field_order(group[0].name, &name)) {
                Ok(index) if !mem::replace(&mut is_applied[index], true) => {
                    self.field(groups[index], Target::Present(value))?
                }
                _ => Change::Keep,
            };
            is_changed |= !matches!(change, Change::Keep);
            match change {
                Change::Keep => _ = out.append(name, value),
                Change::Set(new) => _ = out.append(name, new),
                Change::Remove => {}
            }
        }
        for (group, is_applied) in groups.iter().zip(is_applied) {
            if !is_applied && let Change::Set(new) = self.field(group, absent)? {
                out.append(group[0].name, new);
                is_changed = true;
            }
        }
        Ok(if is_changed { Change::Set(out.finish().into()) } else { Change::Keep })
    }

    /// Applies groups of branches whose names are ascending indexes.
    fn array(&mut self, groups: &[&[Branch<'_>]], items: ArrayRef<'_>) -> Result<Change> {
        self.input.context.charge(items.byte_len() / 16)?;
        let (mut out, mut rest, mut is_changed) = (ArrayBuilder::new(), items.iter(), false);
        for group in groups {
            let Some(index) = array_index(group[0].name) else {
                self.field(group, Target::Blocked)?;
                continue;
            };
            out.extend(rest.by_ref().take(index - out.len()));
            let old = rest.next();
            if let Some(new) =
                self.item(index, group, old.map_or(Target::Missing, Target::Present))?
            {
                self.pad(&mut out, index)?;
                out.push(new);
                is_changed = true;
            } else {
                out.extend(old);
            }
        }
        out.extend(rest);
        Ok(if is_changed { Change::Set(out.finish().into()) } else { Change::Keep })
    }

    fn pad(&self, out: &mut ArrayBuilder, len: usize) -> Result<()> {
        let nulls = len - out.len();
        if nulls > PADDING_MAX {
            let problem = format!("cannot pad an array with more than {PADDING_MAX} nulls");
            return Err(self.error(Code::CANNOT_BACKFILL_ARRAY, &problem));
        }
        self.input.context.allocate(nulls * NULL_ITEM_BYTES)?;
        out.extend(std::iter::repeat_n(ValueRef::Null, nulls));
        Ok(())
    }

    /// Applies the children of [`Node::Items`].
    fn by_filter(&mut self, parents: &[Branch<'_>], target: Target<'_>) -> Result<Change> {
        let Target::Present(ValueRef::Array(items)) = target else {
            return Err(self.error(Code::BAD_VALUE, "$[] needs an existing array"));
        };
        let matcher = Matcher::with_placeholder(self.input.context);
        let (mut out, mut branches, mut is_changed) = (ArrayBuilder::new(), Vec::new(), false);
        for (index, old) in items.iter().enumerate() {
            branches.clear();
            for (name, node) in parents.iter().flat_map(|parent| parent.node.children()) {
                self.input.context.charge(NODE_STEPS + name.len() / 64)?;
                let condition = self.operators.array_filters.get(name);
                if condition.map_or(Ok(true), |condition| matcher.matches(condition, old))? {
                    branches.push(Branch { name, node });
                }
            }
            let new = match branches[..] {
                [] => None,
                _ => self.item(index, &branches, Target::Present(old))?,
            };
            is_changed |= new.is_some();
            out.push(new.as_ref().map_or(old, Value::view));
        }
        Ok(if is_changed { Change::Set(out.finish().into()) } else { Change::Keep })
    }

    fn describe(&mut self, record: impl FnOnce(&mut Description, &[u8])) {
        if let Some(description) = &mut self.description {
            record(description, &self.path[1..]);
        }
    }

    fn error(&self, code: Code, problem: &str) -> Error {
        let path = StrRef::from(self.path.get(1..).unwrap_or_default());
        Error::new(code, format!("cannot update '{path}': {problem}"))
    }
}

/// Fails for a top-level name that looks like an operator. Only inserts and pipelines write these.
pub(super) fn check_top_level_name(name: StrRef<'_>) -> Result<()> {
    if is_operator(&name) {
        fail!(Code::DOLLAR_PREFIXED_FIELD_NAME, "cannot write the field '{name}'; use $setField");
    }
    Ok(())
}

/// Orders names by their bytes, except that indexes stand together in numeric order.
fn field_order(a: &[u8], b: &[u8]) -> Ordering {
    let key = |name| array_index(name).map_or((name, 0), |index| (b"0", index));
    key(a).cmp(&key(b))
}
