//! Stages that read other collections: `$lookup`, `$graphLookup` and `$unionWith`.
//!
//! | module | job |
//! |---|---|
//! | [`subquery`] | checks a nested pipeline, and streams its results from the caller |
//! | [`condition`] | the equalities by which documents are joined |
//! | [`table`] | a foreign collection in memory, by its join key |
//! | [`foreign`] | answers each search by a subquery or from the table |
//! | [`lookup`], [`graph`], [`union`] | the three stages |
//!
//! Every call here may be deferred and repeated. So results are read with `peek`, and dropped with
//! `advance` once nothing can fail any more.

mod condition;
mod foreign;
mod graph;
mod lookup;
mod subquery;
mod table;
mod union;

use std::mem;

use millpond_bson::{Array, ArrayBuilder, Document, ValueRef};

use self::{graph::Graph, lookup::Lookup};
pub(super) use self::{
    subquery::{Check, Checked, Results, variables},
    union::Union,
};
use super::unwind::{Unwind, with_path};
use crate::{
    Code, Context, Path, Result,
    error::fail,
    expression::writer::{COPY_BYTES_PER_STEP, check_depth},
};

/// The size of all matches of one document, unless they are unwound.
const MATCHES_BYTES_MAX: usize = 64 << 20;

/// `$lookup` or `$graphLookup`: adds the matching foreign documents to each document.
#[derive(Debug)]
pub(super) struct Join {
    matches: Matches,
    output: Path,
    /// The `$unwind` of `output` that followed. With it the matches never form an array.
    unwind: Option<Box<Unwind>>,
    /// The document whose matches are being read.
    current: Option<Document>,
    /// The number of its matches so far.
    count: usize,
    collected: ArrayBuilder,
    /// The array of all its matches, once it is complete.
    complete: Option<Array>,
    bytes_max: usize,
}

#[derive(Debug)]
enum Matches {
    Lookup(Lookup),
    Graph(Graph),
}

impl Join {
    pub(super) fn lookup(spec: ValueRef<'_>, check: Check, context: &Context) -> Result<Box<Self>> {
        let (lookup, output) = Lookup::parse(spec, check, context)?;
        Self::new(Matches::Lookup(lookup), output, context)
    }

    pub(super) fn graph(spec: ValueRef<'_>, check: Check, context: &Context) -> Result<Box<Self>> {
        let (graph, output) = Graph::parse(spec, check, context)?;
        Self::new(Matches::Graph(graph), output, context)
    }

    fn new(matches: Matches, output: Path, context: &Context) -> Result<Box<Self>> {
        context.reserve(size_of::<Self>() + output.memory_bytes())?;
        Ok(Box::new(Self {
            matches,
            output,
            unwind: None,
            current: None,
            count: 0,
            collected: ArrayBuilder::new(),
            complete: None,
            bytes_max: 0,
        }))
    }

    /// Returns whether this stage can do the work of `unwind`, which follows it.
    pub(super) fn can_absorb(&self, unwind: &Unwind) -> bool {
        self.unwind.is_none() && *unwind.path() == self.output
    }

    pub(super) fn absorb(&mut self, unwind: Box<Unwind>) {
        self.unwind = Some(unwind);
    }

    pub(super) fn unwinds(&self) -> bool {
        self.unwind.is_some()
    }

    /// Returns the paths that the stage sets.
    pub(super) fn written_paths(&self) -> impl Iterator<Item = &Path> {
        [&self.output].into_iter().chain(self.unwind.iter().flat_map(|unwind| unwind.paths()))
    }

    /// Returns whether an earlier join sets the local field of this one.
    pub(super) fn depends_on(&self, earlier: &Self) -> bool {
        let Matches::Lookup(lookup) = &self.matches else { return false };
        lookup
            .local()
            .is_some_and(|local| earlier.written_paths().any(|it| it.top() == local.top()))
    }

    /// Shows the documents that will probably be pushed after the next one, so that one subquery can
    /// serve many.
    pub(super) fn look_ahead<'a>(
        &mut self,
        later: impl Iterator<Item = &'a Document>,
        context: &Context,
    ) {
        if let Matches::Lookup(lookup) = &mut self.matches {
            lookup.look_ahead(later, context);
        }
    }

    /// Starts the search for the matches of `document`. Its output is pulled.
    pub(super) fn push(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        match &mut self.matches {
            Matches::Lookup(lookup) => lookup.start(document, bytes_max, context)?,
            Matches::Graph(graph) => graph.start(document, bytes_max, context)?,
        }
        (self.current, self.count, self.bytes_max) = (Some(document.clone()), 0, bytes_max);
        Ok(())
    }

    pub(super) fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        let Some(document) = self.current.clone() else { return Ok(None) };
        while let Some(found) = self.peek(context)? {
            if let Some(unwind) = &self.unwind {
                let output = unwind.with_item(&document, self.count, (&found).into(), context)?;
                check_depth((&output).into(), context)?;
                self.advance();
                return Ok(Some(output));
            }
            self.collect(&found, context)?;
            self.advance();
        }
        let output = self.finish(&document, context)?;
        (self.current, self.complete) = (None, None);
        Ok(output)
    }

    fn peek(&mut self, context: &Context) -> Result<Option<Document>> {
        match &mut self.matches {
            _ if self.complete.is_some() => Ok(None),
            Matches::Lookup(lookup) => lookup.foreign.peek(context),
            Matches::Graph(graph) => graph.peek(context),
        }
    }

    fn advance(&mut self) {
        self.count += 1;
        match &mut self.matches {
            Matches::Lookup(lookup) => lookup.foreign.advance(),
            Matches::Graph(graph) => graph.advance(),
        }
    }

    fn collect(&mut self, found: &Document, context: &Context) -> Result<()> {
        context.charge(2 + found.byte_len() / COPY_BYTES_PER_STEP)?;
        let (output, advice) = (&self.output, "let an $unwind of it follow directly");
        if self.collected.byte_len() + found.byte_len() > MATCHES_BYTES_MAX {
            fail!(4568, "'{output}' would have more than {MATCHES_BYTES_MAX} bytes: {advice}");
        } else if self.memory_bytes() + found.byte_len() > self.bytes_max {
            fail!(Code::EXCEEDED_MEMORY_LIMIT, "'{output}' does not fit into memory: {advice}");
        }
        self.collected.push(found);
        Ok(())
    }

    /// Returns the output that remains after the last match.
    fn finish(&mut self, document: &Document, context: &Context) -> Result<Option<Document>> {
        if self.unwind.is_some() && self.count > 0 {
            return Ok(None);
        }
        let all = self.complete.get_or_insert_with(|| mem::take(&mut self.collected).finish());
        let path = self.output.parts();
        let output = with_path(document.view(), path, Some(all.view().into()), context)?;
        match &mut self.unwind {
            Some(unwind) => unwind.push(&output, context),
            None => check_depth((&output).into(), context).map(|()| Some(output)),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let matches_bytes = match &self.matches {
            Matches::Lookup(lookup) => lookup.foreign.memory_bytes(),
            Matches::Graph(graph) => graph.memory_bytes(),
        };
        let output_bytes = self.current.as_ref().map_or(0, |document| {
            let complete_bytes = self.complete.as_ref().map_or(0, Array::byte_len);
            document.byte_len() + self.collected.byte_len() + complete_bytes
        });
        matches_bytes + output_bytes
    }
}
