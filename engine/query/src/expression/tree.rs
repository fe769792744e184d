//! The compiled form of an expression, its evaluation, and the interface of operators.

use millpond_bson::{Array, Document, Number, Str, Value, ValueRef};

use super::{
    calendar::Zone,
    syntax::Syntax,
    writer::{ArrayWriter, COPY_BYTES_PER_STEP, DocumentWriter, SCAN_BYTES_PER_STEP},
};
use crate::{Context, Error, Pattern, Result};

/// The result of an expression; `None` if it is missing.
pub(super) type Outcome = Result<Option<Value>>;

pub(super) const NULL: Outcome = Ok(Some(Value::Null));

/// Wraps the result of an operator.
pub(super) fn outcome(value: impl Into<Value>) -> Outcome {
    Ok(Some(value.into()))
}

/// The memory that a result may keep alive without being accounted for.
const SLACK_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub(super) enum Node {
    /// An optional operand that is not given.
    Omitted,
    Constant(Option<Value>),
    /// A variable, or a path within it.
    Field(Variable, Box<[Str]>),
    Array(Vec<Node>),
    Document(Vec<(Str, Node)>),
    Operation(Box<Operation>),
}

impl Node {
    /// Returns the value if it is known without a document.
    pub(super) fn constant(&self) -> Option<&Option<Value>> {
        match self {
            Self::Omitted => Some(&None),
            Self::Constant(value) => Some(value),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Variable {
    Root,
    /// A variable that has no value yet, in a nested pipeline that is only checked.
    Unbound,
    /// Variable `index` of the scope that lies `distance` scopes further out.
    Local {
        distance: usize,
        index: usize,
    },
}

/// An operator with its operands.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) operator: &'static Operator,
    pub(super) operands: Vec<Node>,
    pub(super) prepared: Prepared,
}

/// A row of the table of operators.
#[derive(Debug)]
pub(super) struct Operator {
    pub(super) name: &'static str,
    pub(super) syntax: Syntax,
    pub(super) evaluate: fn(&Call<'_>) -> Outcome,
    /// Runs once, after the operands are folded. It may evaluate only the constant ones.
    pub(super) prepare: fn(&Call<'_>) -> Result<Prepared>,
}

/// What an operator has derived from its constant operands.
#[derive(Clone, Debug)]
pub(super) enum Prepared {
    Nothing,
    /// The result, which the other operands cannot change.
    Result(Value),
    /// The result differs between documents, although the operands are constant.
    Varying,
    Pattern(Box<Pattern>),
    Zone(Zone),
}

/// The document and the variables that an expression sees.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    context: &'a Context,
    root: &'a Document,
    variables: &'a [Option<ValueRef<'a>>],
    outer: Option<&'a Scope<'a>>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(root: &'a Document, context: &'a Context) -> Self {
        Self { context, root, variables: &[], outer: None }
    }

    pub(super) fn with_variables(self, variables: &'a [Option<ValueRef<'a>>]) -> Self {
        Self { variables, ..self }
    }

    /// Evaluates `node`. The result counts as allocated until the enclosing operation ends.
    fn evaluate(&self, node: &Node) -> Outcome {
        self.context.charge(2)?;
        match node {
            Node::Omitted => Ok(None),
            Node::Constant(value) => Ok(value.clone()),
            Node::Field(variable, path) => follow(self.variable(*variable), path, self.context),
            Node::Array(items) => self.array(items),
            Node::Document(fields) => self.document(fields),
            Node::Operation(operation) => self.operation(operation),
        }
    }

    /// Evaluates `node` for a caller that drops the result at once or accounts for it itself.
    pub(super) fn evaluate_briefly(&self, node: &Node) -> Outcome {
        let before = self.context.allocated_bytes();
        let result = self.evaluate(node);
        self.release_since(before);
        result
    }

    fn release_since(&self, before: usize) -> usize {
        let bytes = self.context.allocated_bytes().saturating_sub(before);
        self.context.release(bytes);
        bytes
    }

    fn variable(&self, variable: Variable) -> Option<ValueRef<'a>> {
        match variable {
            Variable::Root => Some(self.root.into()),
            Variable::Unbound => None,
            Variable::Local { distance, index } => {
                let scope = std::iter::successors(Some(self), |scope| scope.outer).nth(distance);
                scope.expect("the parser has resolved the variable").variables[index]
            }
        }
    }

    fn array(&self, items: &[Node]) -> Outcome {
        let mut writer = ArrayWriter::new(self.context);
        for item in items {
            writer.push(self.evaluate_briefly(item)?.unwrap_or_default().view())?;
        }
        outcome(writer.finish())
    }

    fn document(&self, fields: &[(Str, Node)]) -> Outcome {
        let mut writer = DocumentWriter::new(self.context);
        for (name, node) in fields {
            if let Some(value) = self.evaluate_briefly(node)? {
                writer.append(name, value.view())?;
            }
        }
        outcome(writer.finish())
    }

    fn operation(&self, operation: &Operation) -> Outcome {
        let before = self.context.allocated_bytes();
        let result = (operation.operator.evaluate)(&Call::new(operation, self))?;
        let temporary_bytes = self.release_since(before);
        let Some(value) = result else { return Ok(None) };
        let bytes = value.byte_len();
        self.context.allocate(bytes)?;
        // A small part of a large temporary value would keep all of that value in memory.
        Ok(Some(if temporary_bytes > 2 * bytes + SLACK_BYTES { value.detach() } else { value }))
    }
}

/// Returns the value at `path`. An array on the way gives the array of its documents' values.
pub(super) fn follow(start: Option<ValueRef<'_>>, path: &[Str], context: &Context) -> Outcome {
    match (start, path) {
        (Some(value), []) => to_owned(value, context),
        (Some(ValueRef::Document(fields)), [name, rest @ ..]) => {
            follow(context.field(fields, name)?, rest, context)
        }
        (Some(ValueRef::Array(items)), _) => {
            let mut writer = ArrayWriter::new(context);
            for (name, item) in items.as_document() {
                context.charge_skip(&name, item)?;
                if let Some(value) = follow(item.as_document().map(Into::into), path, context)? {
                    writer.push(value.view())?;
                }
            }
            outcome(writer.finish())
        }
        _ => Ok(None),
    }
}

/// Returns `value` as a result, and accounts for the types that are copied rather than shared.
pub(super) fn to_owned(value: ValueRef<'_>, context: &Context) -> Outcome {
    if !matches!(value, ValueRef::String(_) | ValueRef::Document(_) | ValueRef::Array(_)) {
        context.charge(value.byte_len() / COPY_BYTES_PER_STEP)?;
        context.allocate(value.byte_len())?;
    }
    outcome(value)
}

/// One evaluation of an operator. An operand is evaluated each time the operator requests it.
///
/// The typed accessors return `None` for null and missing, and the error `code` for another type.
pub(super) struct Call<'a> {
    pub(super) context: &'a Context,
    operation: &'a Operation,
    scope: &'a Scope<'a>,
}

impl<'a> Call<'a> {
    pub(super) fn new(operation: &'a Operation, scope: &'a Scope<'a>) -> Self {
        Self { context: scope.context, operation, scope }
    }

    pub(super) fn name(&self) -> &'static str {
        self.operation.operator.name
    }

    pub(super) fn prepared(&self) -> &'a Prepared {
        &self.operation.prepared
    }

    /// Returns the number of operands, with the omitted ones of a document.
    pub(super) fn len(&self) -> usize {
        self.operation.operands.len()
    }

    pub(super) fn operand(&self, index: usize) -> &'a Node {
        self.operation.operands.get(index).unwrap_or(&Node::Omitted)
    }

    pub(super) fn has(&self, index: usize) -> bool {
        !matches!(self.operand(index), Node::Omitted)
    }

    pub(super) fn is_constant(&self, index: usize) -> bool {
        self.operand(index).constant().is_some()
    }

    /// Evaluates an operand for an operator that does not scan it, or charges for that itself.
    pub(super) fn peek(&self, index: usize) -> Outcome {
        self.scope.evaluate(self.operand(index))
    }

    /// Evaluates an operand, and charges for one pass over its bytes.
    pub(super) fn get(&self, index: usize) -> Outcome {
        let value = self.peek(index)?;
        self.context.charge(value.as_ref().map_or(0, Value::byte_len) / SCAN_BYTES_PER_STEP)?;
        Ok(value)
    }

    /// Evaluates an operand; missing becomes null.
    pub(super) fn value(&self, index: usize) -> Result<Value> {
        Ok(self.get(index)?.unwrap_or_default())
    }

    /// Evaluates an operand; null becomes `None`.
    pub(super) fn present(&self, index: usize) -> Outcome {
        Ok(self.get(index)?.filter(|value| !value.is_nullish()))
    }

    /// Evaluates an optional operand; null becomes `None`.
    pub(super) fn present_or(&self, index: usize, default: impl Into<Value>) -> Outcome {
        if self.has(index) { self.present(index) } else { outcome(default) }
    }

    pub(super) fn is_true(&self, index: usize) -> Result<bool> {
        Ok(self.scope.evaluate_briefly(self.operand(index))?.is_some_and(|value| value.is_truthy()))
    }

    /// Evaluates an operand that sees `variables`. The caller accounts for the result.
    pub(super) fn body(&self, index: usize, variables: &[Option<ValueRef<'_>>]) -> Outcome {
        let scope = Scope { variables, outer: Some(self.scope), ..*self.scope };
        scope.evaluate_briefly(self.operand(index))
    }

    pub(super) fn number(&self, index: usize, code: i32) -> Result<Option<Number>> {
        self.present(index)?.map(|value| self.to_number(&value, code)).transpose()
    }

    pub(super) fn string(&self, index: usize, code: i32) -> Result<Option<Str>> {
        self.present(index)?.map(|value| self.to_string(value, code)).transpose()
    }

    pub(super) fn array(&self, index: usize, code: i32) -> Result<Option<Array>> {
        self.present(index)?.map(|value| self.to_array(value, code)).transpose()
    }

    pub(super) fn document(&self, index: usize, code: i32) -> Result<Option<Document>> {
        match self.present(index)? {
            None => Ok(None),
            Some(Value::Document(fields)) => Ok(Some(fields)),
            Some(other) => Err(self.requires(code, "an object", &other)),
        }
    }

    /// Returns `value` as a number, and charges for the slower arithmetic of a decimal.
    pub(super) fn to_number(&self, value: &Value, code: i32) -> Result<Number> {
        if let Value::Decimal128(decimal) = value {
            let scaling = if decimal.is_finite() { decimal.exponent().unsigned_abs() } else { 0 };
            self.context.charge(30 + scaling as usize / 4)?;
        }
        value.as_number().ok_or_else(|| self.requires(code, "a number", value))
    }

    pub(super) fn to_i32(&self, value: &Value, type_code: i32, range_code: i32) -> Result<i32> {
        let integer = self.to_number(value, type_code)?.as_i32();
        integer.ok_or_else(|| self.requires(range_code, "a 32-bit integer", value))
    }

    /// Returns `value` as a 32-bit integer that is not negative.
    pub(super) fn to_index(&self, value: &Value, type_code: i32, sign_code: i32) -> Result<usize> {
        let index = usize::try_from(self.to_i32(value, type_code, type_code)?);
        index.map_err(|_| self.requires(sign_code, "a number that is not negative", value))
    }

    pub(super) fn to_string(&self, value: Value, code: i32) -> Result<Str> {
        match value {
            Value::String(text) => Ok(text),
            other => Err(self.requires(code, "a string", &other)),
        }
    }

    pub(super) fn to_array(&self, value: Value, code: i32) -> Result<Array> {
        match value {
            Value::Array(items) => Ok(items),
            other => Err(self.requires(code, "an array", &other)),
        }
    }

    /// Returns the error for an operand that is not as `expected`.
    #[cold]
    pub(super) fn requires(&self, code: i32, expected: &str, found: &Value) -> Error {
        let (name, kind) = (self.name(), found.type_name());
        Error::new(code, format!("{name} requires {expected}, found {found} of type {kind}"))
    }
}
