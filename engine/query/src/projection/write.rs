//! Application of a projection, in one pass into one buffer.
//!
//! Fields of the input keep their order. New fields follow in the order of the specification.

use millpond_bson::{
    ArrayBuilder, ArrayRef, DEPTH_MAX, Document, DocumentBuilder, DocumentRef, ValueRef,
};

use super::{Mode, Projection, Rule, Tree};
use crate::{
    Code, Context, Error, Result,
    error::fail,
    filter::{Matcher, Node},
};

/// Between stages, a document may be larger than a stored one.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// The state at one level of the output.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    mode: Mode,
    root: &'a Document,
    context: &'a Context,
    /// The filter for the positional `$`, until the first array on its path.
    filter: Option<&'a Node>,
    depth: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        projection: &'a Projection,
        root: &'a Document,
        context: &'a Context,
    ) -> Self {
        Self {
            mode: projection.mode,
            root,
            context,
            filter: projection.filter.as_deref(),
            depth: 0,
        }
    }

    /// Writes the projection of the fields of `input`.
    pub(super) fn fields(
        self,
        tree: &Tree,
        input: DocumentRef<'_>,
        out: &mut DocumentBuilder,
    ) -> Result<()> {
        let writer = self.deeper()?;
        let mut is_written = vec![false; if tree.computes() { tree.rules().len() } else { 0 }];
        self.context.charge(is_written.len())?;
        for (name, value) in input {
            self.context.charge_skip(&name, value)?;
            match (tree.find(&name), self.mode) {
                (None, Mode::KeepOthers) => _ = out.append(name, value),
                (None | Some((_, Rule::Compute(_) | Rule::ElemMatch(_))), Mode::DropOthers) => {}
                (Some((index, rule)), _) => {
                    writer.field(&name, rule, value, out)?;
                    if let Some(is_written) = is_written.get_mut(index) {
                        *is_written = true;
                    }
                }
            }
        }
        for ((name, rule), is_written) in tree.rules().iter().zip(is_written) {
            if !is_written && rule.computes() {
                writer.field(name, rule, ValueRef::Null, out)?;
            }
        }
        check_size(out)
    }

    fn field(
        self,
        name: &[u8],
        rule: &Rule,
        value: ValueRef<'_>,
        out: &mut DocumentBuilder,
    ) -> Result<()> {
        match (rule, value) {
            (Rule::Exclude, _) => {}
            (Rule::Compute(expression), _) => {
                out.append_some(name, expression.evaluate(self.root, self.context)?);
            }
            (Rule::ElemMatch(condition), _) => {
                let position = self.position(condition)?;
                let item = position.and_then(|index| self.root.get(name)?.as_array()?.get(index));
                out.append_some(name, item.map(|item| [item]));
            }
            (_, ValueRef::Array(items)) if !matches!(rule, Rule::Include) => {
                out.array(name, |out| self.array(rule, items, out))?;
            }
            (Rule::Nested(tree), _) => match nested_input(tree, value) {
                Some(input) => out.document(name, |out| self.fields(tree, input, out))?,
                None if self.mode == Mode::KeepOthers => _ = out.append(name, value),
                None => {}
            },
            _ => _ = out.append(name, value),
        }
        check_size(out)
    }

    fn array(self, rule: &Rule, items: ArrayRef<'_>, out: &mut ArrayBuilder) -> Result<()> {
        self.context.charge(items.byte_len() / 16)?;
        let writer = Self { filter: None, ..self.deeper()? };
        if let Some(filter) = self.filter.filter(|_| rule.is_positional()) {
            return writer.item(rule, self.matched_item(filter, items)?, out);
        }
        let Rule::Slice { skip, limit } = *rule else {
            return items.iter().try_for_each(|item| writer.item(rule, item, out));
        };
        let distance = skip.unsigned_abs() as usize;
        let start = if skip < 0 { items.len().saturating_sub(distance) } else { distance };
        out.extend(items.iter().skip(start).take(limit));
        Ok(())
    }

    fn item(self, rule: &Rule, item: ValueRef<'_>, out: &mut ArrayBuilder) -> Result<()> {
        match (rule, item) {
            (Rule::Nested(_), ValueRef::Array(items)) => {
                out.array(|out| self.array(rule, items, out))?
            }
            (Rule::Nested(tree), _) => match nested_input(tree, item) {
                Some(input) => out.document(|out| self.fields(tree, input, out))?,
                None if self.mode == Mode::KeepOthers => _ = out.push(item),
                None => {}
            },
            _ => _ = out.push(item),
        }
        Ok(())
    }

    fn matched_item<'v>(self, filter: &Node, items: ArrayRef<'v>) -> Result<ValueRef<'v>> {
        let Some(index) = self.position(filter)? else {
            fail!(51246, "the positional $ needs a filter that matches an array item");
        };
        items.get(index).ok_or_else(|| Error::new(51247, "the positional $ is beyond the array"))
    }

    fn position(self, condition: &Node) -> Result<Option<usize>> {
        Matcher::new(self.context).position(condition, self.root.into())
    }

    fn deeper(self) -> Result<Self> {
        if self.depth == DEPTH_MAX {
            fail!(Code::OVERFLOW, "the projection is nested more than {DEPTH_MAX} levels deep");
        }
        Ok(Self { depth: self.depth + 1, ..self })
    }
}

/// Returns the fields to which `tree` applies. Computed fields replace a scalar by a document.
fn nested_input<'v>(tree: &Tree, value: ValueRef<'v>) -> Option<DocumentRef<'v>> {
    value.as_document().or(tree.computes().then(DocumentRef::default))
}

fn check_size(out: &DocumentBuilder) -> Result<()> {
    if out.total_byte_len() > OUTPUT_BYTES_MAX {
        fail!(Code::BSON_OBJECT_TOO_LARGE, "the projected document exceeds 64 MiB");
    }
    Ok(())
}
