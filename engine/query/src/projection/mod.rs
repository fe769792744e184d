//! Projections: that of `find`, and the stages `$project`, `$addFields` and `$unset`.
//!
//! All four are a `tree` of rules by field name, which `parse` builds and `write` applies.

mod parse;
mod tree;
mod write;

use millpond_bson::{Document, DocumentBuilder, Str, ValueRef};

use self::{
    parse::{Dialect, Parser},
    tree::{Mode, Rule, Tree},
    write::Writer,
};
use crate::{
    Context, Fields, Path, Result,
    batch::{Batch, Row},
    error::fail,
    filter,
};

/// A result up to this size is copied instead of shrunk. Shrinking bypasses the allocator's cache of
/// small blocks, and took a quarter of the time of a `$set`.
const COPIED_BYTES_MAX: usize = 1024;
/// The most rules that take a whole batch in one step.
const BATCH_RULES_MAX: usize = 16;

/// A parsed projection.
#[derive(Debug)]
pub struct Projection {
    tree: Tree,
    mode: Mode,
    /// The query's filter, if the projection has the positional `$`.
    filter: Option<Box<filter::Node>>,
}

impl Projection {
    /// Parses the projection of `find` or `findAndModify`. Returns `None` if it is empty.
    pub fn parse_find(
        spec: &Document,
        filter: &Document,
        context: &Context,
    ) -> Result<Option<Self>> {
        if spec.is_empty() {
            return Ok(None);
        }
        let _evaluation = context.begin();
        let mut projection = Parser::new(Dialect::Find, context).parse(spec.view())?;
        if projection.tree.is_positional() {
            let filter = filter::Parser::restricted(context).filter(filter.view())?;
            projection.filter = Some(Box::new(filter));
        }
        Ok(Some(projection))
    }

    /// Parses the argument of `$project`.
    pub fn project(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        match spec.as_document() {
            None => fail!(15969, "$project needs an object"),
            Some(spec) if spec.is_empty() => fail!(51272, "$project needs at least one field"),
            Some(spec) => Parser::new(Dialect::Project, context).parse(spec),
        }
    }

    /// Parses the argument of `$addFields` or `$set`.
    pub fn add_fields(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let Some(spec) = spec.as_document() else { fail!(40272, "$addFields needs an object") };
        Parser::new(Dialect::AddFields, context).parse(spec)
    }

    /// Parses the argument of `$unset`.
    pub fn unset(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let items = spec.as_array().unwrap_or_default();
        let names = || items.iter().chain([spec]).filter_map(ValueRef::as_string);
        if !matches!(spec, ValueRef::String(_) | ValueRef::Array(_)) {
            fail!(31002, "$unset needs a string or an array");
        } else if items.iter().any(|item| item.as_string().is_none()) {
            fail!(31120, "the array of $unset must contain only strings");
        } else if names().next().is_none() {
            fail!(31119, "$unset needs at least one field");
        } else if names().any(|name| name.contains(&0)) {
            fail!(9527900, "a field path must not contain a null byte");
        }
        let mut tree = Tree::default();
        for name in names() {
            tree.insert(Path::parse(name)?.parts(), Rule::Exclude, context)?;
        }
        Ok(Self { tree, mode: Mode::KeepOthers, filter: None })
    }

    /// Returns whether the fields that the projection does not name are in its result.
    pub(crate) fn keeps_others(&self) -> bool {
        self.mode == Mode::KeepOthers
    }

    /// Returns whether the result has the top-level field `name` of the input as it is.
    pub(crate) fn keeps(&self, name: &[u8]) -> bool {
        self.tree.find(name).map_or(self.keeps_others(), |(_, rule)| matches!(rule, Rule::Include))
    }

    /// Adds the fields that the rules read.
    pub(crate) fn add_reads(&self, fields: &mut Fields) {
        for (name, rule) in self.tree.rules() {
            if !matches!(rule, Rule::Exclude | Rule::Compute(_)) {
                fields.insert(name);
            }
            rule.add_computed_reads(fields);
        }
    }

    /// Whether [`apply_to_rows`](Self::apply_to_rows) can succeed.
    pub(crate) fn takes_columns(&self) -> bool {
        let takes = |(_, rule): &(Str, Rule)| match rule {
            Rule::Compute(expression) => expression.takes_columns(),
            _ => matches!(rule, Rule::Include | Rule::Exclude),
        };
        self.tree.rules().len() <= BATCH_RULES_MAX && self.tree.rules().iter().all(takes)
    }

    /// Returns the columns of the results for some rows, in any order. Returns `None` if the rows have
    /// to be projected one by one.
    pub(crate) fn apply_to_rows(&self, batch: &Batch, rows: &[Row]) -> Option<Batch> {
        let mut computed = Vec::new();
        for (name, rule) in self.takes_columns().then(|| self.tree.rules())? {
            if let Rule::Compute(expression) = rule {
                computed.push((name.clone(), batch.compute(expression, rows)?));
            }
        }
        Some(batch.with_columns(|name| self.keeps(name), computed))
    }

    /// Returns the projection of `document`.
    ///
    /// Fails if an expression fails, `$` has no position, or the result exceeds 64 MiB. The caller
    /// checks size and depth before it stores or sends the result.
    pub fn apply(&self, document: &Document, context: &Context) -> Result<Document> {
        let _evaluation = context.begin();
        let mut out = match self.mode {
            Mode::KeepOthers => DocumentBuilder::with_capacity(document.byte_len() + 64),
            Mode::DropOthers => DocumentBuilder::new(),
        };
        Writer::new(self, document, context).fields(&self.tree, document.view(), &mut out)?;
        context.charge(out.byte_len() / 64)?;
        // Sorts and cursors count the length of a document, so it must not pin a larger buffer.
        let mut bytes = out.into_vec();
        if bytes.len() <= COPIED_BYTES_MAX {
            bytes = bytes.clone();
        }
        bytes.shrink_to_fit();
        Ok(Document::from_trusted(bytes))
    }
}
