//! Parses an expression and resolves its variables.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{DEPTH_MAX, DocumentRef, Str, StrRef, Value, ValueRef};

use super::{
    operators,
    syntax::{self, Role, Signature, Syntax, optional, required},
    tree::{self, Node, Operation, Operator, Prepared, Variable},
    writer,
};
use crate::{
    Context, Error, Path, Result, dependencies::Uses, error::fail, path::check_field_name,
};

/// The number of parameters of `$dateFromParts`, which has the most.
const PARAMETERS_MAX: usize = 11;

const LET: Signature =
    Signature::new(16874, 16875, &[required("vars", 16876), required("in", 16877)]);
const SWITCH: Signature =
    Signature::new(40060, 40067, &[required("branches", 40068), optional("default")]);
const BRANCH: Signature =
    Signature::new(40062, 40063, &[required("case", 40064), required("then", 40065)]);
const DATE_PART: Signature =
    Signature::new(40536, 40535, &[required("date", 40539), optional("timezone")]);
const GET_FIELD: Signature =
    Signature::new(3041700, 3041701, &[required("field", 3041702), required("input", 3041703)]);

pub(super) struct Parser<'a> {
    context: &'a Context,
    /// For each enclosing scope, from the outermost, the indexes of its variables.
    scopes: Vec<BTreeMap<Str, usize>>,
    depth: usize,
    reads_document: bool,
}

impl<'a> Parser<'a> {
    /// Creates a parser whose outermost scope has `variables`.
    pub(super) fn new(variables: &[&'static str], context: &'a Context) -> Self {
        let outermost = variables.iter().copied().map(Str::from_static).zip(0..).collect();
        Self { context, scopes: vec![outermost], depth: 0, reads_document: false }
    }

    /// Returns whether anything parsed so far refers to the document.
    pub(super) fn reads_document(&self) -> bool {
        self.reads_document
    }

    pub(super) fn parse(&mut self, spec: ValueRef<'_>) -> Result<Node> {
        self.context.reserve(size_of::<(Str, Node)>())?;
        self.context.charge(4 + self.scopes.len())?;
        if self.depth > DEPTH_MAX {
            fail!(15, "the expression is nested more than {DEPTH_MAX} levels deep");
        }
        self.depth += 1;
        let node = match spec {
            ValueRef::String(text) => self.string(text),
            ValueRef::Array(_) => self.list(spec).map(Node::Array),
            ValueRef::Document(fields) if syntax::is_call(spec) => self.operation(fields),
            ValueRef::Document(fields) => self.document(fields),
            _ => Ok(literal(spec)),
        };
        self.depth -= 1;
        node
    }

    fn string(&mut self, text: StrRef<'_>) -> Result<Node> {
        match text.as_bytes() {
            b"$" => fail!(16872, "'$' by itself is not a valid field path"),
            [b'$', b'$', path @ ..] => {
                let name = path.split(|byte| *byte == b'.').next().unwrap_or_default();
                syntax::check_variable_reference(name.into())?;
                self.field(name, &Path::parse(path)?.parts()[1..])
            }
            [b'$', path @ ..] => self.field(b"CURRENT", Path::parse(path)?.parts()),
            _ => writer::check_string_length(text.len()).map(|()| literal(text.into())),
        }
    }

    fn field(&mut self, variable: &[u8], path: &[Str]) -> Result<Node> {
        self.context.reserve(path.iter().map(|name| 2 * size_of::<Str>() + name.len()).sum())?;
        for (distance, scope) in self.scopes.iter().rev().enumerate() {
            if let Some(&index) = scope.get(variable) {
                return Ok(Node::Field(Variable::Local { distance, index }, path.into()));
            }
        }
        let name = StrRef::from(variable);
        let value = match variable {
            b"ROOT" | b"CURRENT" => {
                self.reads_document = true;
                return Ok(Node::Field(Variable::Root, path.into()));
            }
            b"REMOVE" => None,
            b"NOW" => {
                self.context.note(Uses::NOW);
                Some(ValueRef::DateTime(self.context.now_ms()))
            }
            b"CLUSTER_TIME" => {
                self.context.note(Uses::ROUTER);
                Some(self.context.cluster_time().into())
            }
            b"USER_ROLES" | b"SEARCH_META" => return Err(Error::unsupported(format!("$${name}"))),
            _ if self.context.is_unbound(variable) => {
                return Ok(Node::Field(Variable::Unbound, path.into()));
            }
            _ => match self.context.variable(variable) {
                Some(value) => {
                    self.context.note(Uses::ROUTER);
                    value.map(Value::view)
                }
                None => fail!(17276, "Use of undefined variable: {name}"),
            },
        };
        let before = self.context.allocated_bytes();
        let value = tree::follow(value, path, self.context)?;
        self.context.reserve(self.context.allocated_bytes() - before)?;
        Ok(Node::Constant(value))
    }

    fn document(&mut self, spec: DocumentRef<'_>) -> Result<Node> {
        let (mut fields, mut names) = (Vec::new(), BTreeSet::new());
        for (name, value) in spec {
            check_field_name(&name)?;
            if !names.insert(name.as_bytes()) {
                fail!(16406, "the field '{name}' occurs twice in an object expression");
            }
            fields.push((name.into(), self.parse(value)?));
        }
        Ok(Node::Document(fields))
    }

    /// Parses the items of an array, or anything else as the only item.
    fn list(&mut self, spec: ValueRef<'_>) -> Result<Vec<Node>> {
        let Some(items) = spec.as_array() else { return Ok(vec![self.parse(spec)?]) };
        let mut nodes = Vec::new();
        for item in items {
            nodes.push(self.parse(item)?);
        }
        nodes.shrink_to_fit();
        Ok(nodes)
    }

    fn operation(&mut self, spec: DocumentRef<'_>) -> Result<Node> {
        let mut fields = spec.iter();
        let (Some((name, argument)), None) = (fields.next(), fields.next()) else {
            fail!(15983, "an object with an operator must have exactly one field: {spec}");
        };
        let Some(operator) = operators::find(&name) else {
            fail!(168, "Unrecognized expression '{name}'");
        };
        if matches!(operator.name, "$literal" | "$const") {
            return Ok(literal(argument));
        } else if operator.name == "$meta" {
            self.context.note(Uses::METADATA);
        }
        let operands = self.operands(operator, argument)?;
        self.context.reserve(size_of::<Operation>() + size_of_val(operands.as_slice()))?;
        Ok(Node::Operation(Box::new(Operation { operator, operands, prepared: Prepared::Nothing })))
    }

    fn operands(&mut self, operator: &Operator, spec: ValueRef<'_>) -> Result<Vec<Node>> {
        let name = operator.name;
        let is_named = spec.as_document().is_some() && !syntax::is_call(spec);
        match operator.syntax {
            Syntax::List { min, max, code } => check_count(name, self.list(spec)?, min, max, code),
            Syntax::NamedOrList(signature) if spec.as_document().is_none() => {
                let count = signature.parameters.len();
                check_count(name, self.list(spec)?, count, count, 16020)
            }
            Syntax::Named(signature) | Syntax::NamedOrList(signature) => {
                self.named(name, signature, spec)
            }
            Syntax::DatePart if is_named => self.named(name, &DATE_PART, spec),
            Syntax::DatePart => check_count(name, self.list(spec)?, 1, 1, 40536),
            Syntax::GetField if is_named => self.named(name, &GET_FIELD, spec),
            Syntax::GetField => Ok(vec![self.parse(spec)?, self.field(b"CURRENT", &[])?]),
            Syntax::Single => Ok(vec![self.parse(spec)?]),
            Syntax::Let => self.let_operands(spec),
            Syntax::Switch => self.switch_operands(spec),
            Syntax::Literal => Ok(vec![literal(spec)]),
            Syntax::Random if fields_of(name, spec)?.is_empty() => {
                self.context.note(Uses::RANDOM);
                Ok(Vec::new())
            }
            Syntax::Random => fail!(3040501, "{name} takes no arguments"),
            Syntax::Unsupported => Err(Error::unsupported(name)),
        }
    }

    fn named(
        &mut self,
        name: &str,
        signature: &Signature,
        spec: ValueRef<'_>,
    ) -> Result<Vec<Node>> {
        let arguments = signature.arguments::<PARAMETERS_MAX>(name, spec)?;
        let mut operands = Vec::with_capacity(signature.parameters.len());
        let mut renamed = None;
        for (parameter, argument) in signature.parameters.iter().zip(&arguments) {
            operands.push(match (*argument, parameter.role) {
                (None, _) => Node::Omitted,
                (Some(spec), Role::Array(code)) if spec.as_array().is_none() => {
                    fail!(code, "'{}' of {name} must be an array, found {spec}", parameter.name)
                }
                (Some(spec), Role::Expression | Role::Array(_)) => self.parse(spec)?,
                (Some(spec), Role::FieldName) => self.field_name(name, spec)?,
                (Some(spec), Role::Literal) => literal(spec),
                (Some(spec), Role::VariableName) => {
                    let variable = spec.as_string().unwrap_or_default();
                    syntax::check_variable_name(variable)?;
                    renamed = Some(Str::from(variable));
                    Node::Omitted
                }
                (Some(spec), Role::Body(names)) => {
                    let rename = |name| renamed.take().unwrap_or(Str::from_static(name));
                    self.body(spec, names.iter().copied().map(rename).zip(0..).collect())?
                }
            });
        }
        Ok(operands)
    }

    fn field_name(&mut self, owner: &str, spec: ValueRef<'_>) -> Result<Node> {
        let code = match self.parse(spec)? {
            Node::Constant(Some(Value::String(name))) if name.contains(&0) => 9534700,
            name @ Node::Constant(Some(Value::String(_))) => return Ok(name),
            Node::Constant(_) => 4161107,
            Node::Document(fields) if fields.is_empty() => 4161107,
            Node::Field(..) => 4161108,
            _ => 4161106,
        };
        fail!(code, "'field' of {owner} must be a constant string without null bytes")
    }

    fn body(&mut self, spec: ValueRef<'_>, variables: BTreeMap<Str, usize>) -> Result<Node> {
        self.scopes.push(variables);
        let body = self.parse(spec);
        self.scopes.pop();
        body
    }

    fn let_operands(&mut self, spec: ValueRef<'_>) -> Result<Vec<Node>> {
        let [definitions, body] = LET.arguments("$let", spec)?.map(Option::unwrap_or_default);
        let (mut operands, mut variables) = (Vec::new(), BTreeMap::new());
        for (name, value) in fields_of("'vars' of $let", definitions)? {
            syntax::check_variable_name(name)?;
            variables.insert(name.into(), operands.len());
            operands.push(self.parse(value)?);
        }
        operands.push(self.body(body, variables)?);
        Ok(operands)
    }

    fn switch_operands(&mut self, spec: ValueRef<'_>) -> Result<Vec<Node>> {
        let [Some(ValueRef::Array(branches)), default] = SWITCH.arguments("$switch", spec)? else {
            fail!(40061, "'branches' of $switch must be an array");
        };
        if branches.is_empty() {
            fail!(40068, "$switch requires at least one branch");
        }
        let mut operands = Vec::new();
        for branch in branches {
            operands.append(&mut self.named("a branch of $switch", &BRANCH, branch)?);
        }
        operands.push(default.map_or(Ok(Node::Omitted), |spec| self.parse(spec))?);
        Ok(operands)
    }
}

fn literal(value: ValueRef<'_>) -> Node {
    Node::Constant(Some(value.to_value()))
}

fn fields_of<'a>(owner: &str, spec: ValueRef<'a>) -> Result<DocumentRef<'a>> {
    match spec {
        ValueRef::Document(fields) => Ok(fields),
        ValueRef::Array(items) => Ok(items.as_document()),
        _ => fail!(10065, "{owner} requires an object, found {spec}"),
    }
}

fn check_count(
    name: &str,
    nodes: Vec<Node>,
    min: usize,
    max: usize,
    code: i32,
) -> Result<Vec<Node>> {
    match nodes.len() {
        count if (min..=max).contains(&count) => Ok(nodes),
        count if min == max => fail!(code, "{name} takes exactly {min} arguments, found {count}"),
        count if count < min => fail!(code, "{name} takes at least {min} arguments, found {count}"),
        count => fail!(code, "{name} takes at most {max} arguments, found {count}"),
    }
}
