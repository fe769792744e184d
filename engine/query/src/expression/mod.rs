//! Aggregation expressions: compiled once, evaluated for each document.
//!
//! [`parser`] builds a [`tree`] with the table in [`operators`], and [`optimizer`] folds its
//! constants. A missing value is `None`, which differs from null.
//!
//! Evaluation charges its work and its memory to the [`Context`], and fails when either is used up.
//! It recurses over the expression, whose depth is limited, and not over computed values.

mod analysis;
pub(crate) mod calendar;
mod columns;
mod format;
mod operators;
mod optimizer;
mod parser;
#[cfg(test)]
mod reference;
pub(crate) mod statistics;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod writer;

use millpond_bson::{Document, Str, Value, ValueRef};

pub(crate) use self::analysis::Implied;
pub(crate) use self::operators::DIVISION_BY_ZERO;
use self::{
    parser::Parser,
    tree::{Node, Scope, Variable},
};
use crate::{Context, Fields, Result, error::fail};

/// A compiled expression.
#[derive(Clone, Debug)]
pub struct Expression {
    root: Node,
    reads_document: bool,
}

impl Expression {
    /// Compiles `spec`. The variables and the time of `context` become constants.
    ///
    /// # Errors
    /// The syntax is wrong, or a constant part cannot be evaluated.
    pub fn compile(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        Self::compile_with(spec, &[], context)
    }

    /// Compiles an expression that also sees `variables`, whose values each evaluation supplies.
    pub fn compile_with(
        spec: ValueRef<'_>,
        variables: &[&'static str],
        context: &Context,
    ) -> Result<Self> {
        let _evaluation = context.begin();
        let mut parser = Parser::new(variables, context);
        let mut root = parser.parse(spec)?;
        optimizer::optimize(&mut root, context)?;
        Ok(Self { root, reads_document: parser.reads_document() })
    }

    /// Returns the expression whose result is always `value`.
    pub fn literal(value: Value) -> Self {
        Self { root: Node::Constant(Some(value)), reads_document: false }
    }

    /// Returns whether `name`, such as `$add`, is an expression operator.
    pub fn is_operator(name: &[u8]) -> bool {
        operators::find(name).is_some()
    }

    /// Returns whether the expression refers to the document or to one of its fields.
    pub fn reads_document(&self) -> bool {
        self.reads_document
    }

    /// Adds the fields of the document that the result depends on.
    pub(crate) fn add_reads(&self, fields: &mut Fields) {
        analysis::add_reads(&self.root, fields);
    }

    /// Returns false if the expression only compares fields, variables and constants.
    pub(crate) fn may_fail(&self) -> bool {
        analysis::may_fail(&self.root)
    }

    /// Returns what holds wherever the expression is true.
    pub(crate) fn implied(&self) -> Implied<'_> {
        analysis::implied(&self.root)
    }

    /// Returns the result if it is the same for all documents and not missing.
    pub fn as_constant(&self) -> Option<&Value> {
        self.root.constant()?.as_ref()
    }

    /// Returns the name of the top-level field that is the whole expression.
    pub(crate) fn as_field(&self) -> Option<&Str> {
        match &self.root {
            Node::Field(Variable::Root, path) if path.len() == 1 => path.first(),
            _ => None,
        }
    }

    /// Returns the result for `document`, or `None` if it is missing.
    ///
    /// # Errors
    /// An operator refuses its operands, the budget of `context` is used up, or the result is
    /// larger than 64 MiB or nested too deeply.
    pub fn evaluate(&self, document: &Document, context: &Context) -> Result<Option<Value>> {
        self.evaluate_with(document, &[], context)
    }

    /// Evaluates the expression with a value for each variable that it was compiled with.
    #[inline]
    pub fn evaluate_with(
        &self,
        document: &Document,
        variables: &[Option<ValueRef<'_>>],
        context: &Context,
    ) -> Result<Option<Value>> {
        let _evaluation = context.begin();
        let scope = Scope::new(document, context).with_variables(variables);
        let result = scope.evaluate_briefly(&self.root)?;
        if let Some(value) = &result
            && !matches!(self.root, Node::Field(..))
        {
            writer::check_depth(value.view(), context)?;
        }
        Ok(result)
    }

    /// Returns whether the result is anything but false, zero, null or missing.
    pub fn is_true(&self, document: &Document, context: &Context) -> Result<bool> {
        Ok(self.evaluate(document, context)?.is_some_and(|value| value.is_truthy()))
    }
}

/// Evaluates the `let` of a command and defines its variables in `context`.
///
/// # Errors
/// A name is not allowed, or a value refers to a field or cannot be evaluated.
pub fn bind_variables(variables: &Document, context: &mut Context) -> Result<()> {
    /// Each variable has a budget of its own, so their sum needs another limit.
    const STEPS_MAX: u64 = 10_000_000;
    let start = context.work_done();
    for (name, spec) in variables {
        if context.work_done() - start > STEPS_MAX {
            fail!(2, "the variables of 'let' take too long to evaluate");
        }
        context.afford((context.work_done() - start) as usize)?;
        if matches!(name.as_bytes(), b"NOW" | b"CLUSTER_TIME") {
            fail!(4738901, "the system variable $${name} cannot be set");
        }
        syntax::check_variable_name(name)?;
        let expression = Expression::compile(spec, context)?;
        if expression.reads_document {
            fail!(4890500, "the variable '{name}' of a command cannot refer to a field");
        }
        let value = expression.evaluate(&Document::new(), context)?;
        context.reserve(size_of::<Value>() + value.as_ref().map_or(0, Value::byte_len))?;
        context.set_variable(name, value);
    }
    Ok(())
}
