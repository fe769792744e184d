//! Parsing of filters. Recursion follows the nesting of the specification, which BSON bounds.

use millpond_bson::{DocumentRef, Number, StrRef, ValueRef};

use super::{BitTest, Comparison, Node, Predicate, RegexTest, Schema, TypeSet, ValueSet};
use crate::{
    Code, Context, Error, Expression, Path, Pattern, Result,
    dependencies::Uses,
    error::fail,
    expression::Implied,
    geo::{Area, GeoTest, Near},
    path::is_operator,
    text::TextSearch,
};

/// Up to this length, `$all` searches for each of its values in turn.
const SHORT_ALL_LEN_MAX: usize = 16;
/// The work of parsing one condition.
const LEAF_STEPS: usize = 16;

/// Operators that stand in place of a field name.
#[derive(Clone, Copy)]
enum Clause {
    And,
    Or,
    Nor,
    Constant(bool),
    Comment,
    Expr,
    Schema,
    SampleRate,
    Text,
    Where,
}

impl Clause {
    fn from_name(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"$and" => Self::And,
            b"$or" => Self::Or,
            b"$nor" => Self::Nor,
            b"$alwaysTrue" => Self::Constant(true),
            b"$alwaysFalse" => Self::Constant(false),
            b"$comment" => Self::Comment,
            b"$expr" => Self::Expr,
            b"$jsonSchema" => Self::Schema,
            b"$sampleRate" => Self::SampleRate,
            b"$text" => Self::Text,
            b"$where" => Self::Where,
            _ => return None,
        })
    }
}

/// Returns whether `spec` has operators on a value, like `{$gt: 1}`, and not on fields.
pub(crate) fn is_value_condition(spec: DocumentRef<'_>) -> bool {
    spec.first().is_some_and(|(name, _)| is_operator(&name) && Clause::from_name(&name).is_none())
}

/// Returns what an `$expr` implies, in the form of a filter.
fn bounds_of(implied: Implied<'_>, context: &Context) -> Result<Node> {
    let convert = |all: Vec<Implied<'_>>| {
        all.into_iter().map(|it| bounds_of(it, context)).collect::<Result<_>>()
    };
    let (path, value, orders) = match implied {
        Implied::All(all) => return Ok(Node::all(convert(all)?)),
        Implied::Any(all) => return Ok(Node::any(convert(all)?)),
        Implied::Compare(path, value, orders) => (path.join(&b'.'), value, orders),
    };
    let comparison = match orders {
        [true, false, _] => Comparison::Lt,
        [true, true, _] => Comparison::Lte,
        [_, false, true] => Comparison::Gt,
        [_, true, true] => Comparison::Gte,
        _ => Comparison::Eq,
    };
    context.charge(10)?;
    context.reserve(2 * size_of::<Node>() + path.len() + value.byte_len())?;
    // A missing field equals undefined, but its key does not.
    let path = Path::parse(&path[..]).ok().filter(|_| !matches!(value, ValueRef::Undefined));
    Ok(path.map_or(Node::TRUE, |path| Node::Bound(path, comparison, value.to_value())))
}

fn as_operators(value: ValueRef<'_>) -> Option<DocumentRef<'_>> {
    value.as_document().filter(|spec| spec.first().is_some_and(|(name, _)| is_operator(&name)))
}

fn is_path_operator(name: &[u8]) -> bool {
    const ALL: &str = "$all $bitsAllClear $bitsAllSet $bitsAnyClear $bitsAnySet $elemMatch $eq \
        $exists $geoIntersects $geoNear $geoWithin $gt $gte $in $lt $lte $mod $ne $near $nearSphere \
        $nin $not $options $regex $size $type $within";
    ALL.split(' ').any(|it| it.as_bytes() == name)
}

/// A parser of the conditions that are allowed in one place.
#[derive(Clone, Copy)]
pub(crate) struct Parser<'a> {
    context: &'a Context,
    is_restricted: bool,
    in_elem_match: bool,
}

impl<'a> Parser<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self { context, is_restricted: false, in_elem_match: false }
    }

    /// Returns a parser for conditions in projections and updates: no `$expr`, no `$jsonSchema`.
    pub(crate) fn restricted(context: &'a Context) -> Self {
        Self { is_restricted: true, ..Self::new(context) }
    }

    /// Parses conditions on the fields of a document.
    pub(crate) fn filter(self, spec: DocumentRef<'_>) -> Result<Node> {
        self.context.reserve(size_of::<Node>())?;
        let nodes = spec.iter().map(|(name, value)| {
            if is_operator(&name) { self.clause(name, value) } else { self.field(&name, value) }
        });
        nodes.collect::<Result<_>>().map(Node::all)
    }

    /// Parses the condition on the field at the dotted path `name`.
    pub(crate) fn field(self, name: &[u8], spec: ValueRef<'_>) -> Result<Node> {
        let path = Path::split(name)?;
        match as_operators(spec) {
            Some(operators) => self.operators(Some(&path), operators),
            None => self.leaf(Some(path), self.literal(spec)?),
        }
    }

    fn clause(self, name: StrRef<'_>, argument: ValueRef<'_>) -> Result<Node> {
        let Some(clause) = Clause::from_name(&name) else {
            fail!(Code::BAD_VALUE, "unknown top level operator: {name}");
        };
        self.check_place(clause, name)?;
        self.context.reserve(size_of::<Node>())?;
        Ok(match clause {
            Clause::And => Node::all(self.branches(name, argument)?),
            Clause::Or => self.alternatives(self.branches(name, argument)?)?,
            Clause::Nor => self.alternatives(self.branches(name, argument)?)?.negated(),
            Clause::Constant(_) if argument.as_i64() != Some(1) => {
                fail!(Code::FAILED_TO_PARSE, "the argument of {name} must be 1")
            }
            Clause::Constant(true) | Clause::Comment => Node::TRUE,
            Clause::Constant(false) => Node::FALSE,
            Clause::Expr => {
                let expression = Box::new(Expression::compile(argument, self.context)?);
                let implied = Box::new(bounds_of(expression.implied(), self.context)?);
                Node::Expr(expression, implied)
            }
            Clause::Schema => Node::Schema(Schema::parse(argument, self.context)?),
            Clause::SampleRate => match argument.as_f64() {
                Some(rate @ 0.0..=1.0) => {
                    self.context.note(Uses::RANDOM);
                    Node::Sample(rate)
                }
                _ => fail!(Code::BAD_VALUE, "$sampleRate must be a number from 0 to 1"),
            },
            // A nested pipeline is parsed again with the indexes of its own collection.
            Clause::Text if self.context.is_checking() => Node::TRUE,
            Clause::Text => Node::Text(Box::new(TextSearch::parse(argument, self.context)?)),
            Clause::Where => return Err(Error::unsupported(name)),
        })
    }

    fn check_place(self, clause: Clause, name: StrRef<'_>) -> Result<()> {
        use Clause::{Expr, SampleRate, Schema, Text, Where};
        let code = match clause {
            Expr | SampleRate | Text | Where if self.in_elem_match => Code::BAD_VALUE,
            Text | Where if self.is_restricted => Code::BAD_VALUE,
            Expr | SampleRate | Schema if self.is_restricted => Code::QUERY_FEATURE_NOT_ALLOWED,
            _ => return Ok(()),
        };
        fail!(code, "{name} is not allowed in this context")
    }

    fn branches(self, name: StrRef<'_>, argument: ValueRef<'_>) -> Result<Vec<Node>> {
        let malformed = || Error::bad_value(format!("{name} needs a non-empty array of objects"));
        let items = argument.as_array().filter(|items| !items.is_empty()).ok_or_else(malformed)?;
        items.iter().map(|item| self.filter(item.as_document().ok_or_else(malformed)?)).collect()
    }

    /// Joins the branches of `$or`. Equalities on one path become `$in`.
    fn alternatives(self, mut branches: Vec<Node>) -> Result<Node> {
        // A document has its text score even if another branch matches too.
        if let Some(position) = branches.iter().position(|branch| branch.text().is_some()) {
            branches.swap(0, position);
        }
        let equalities: Option<Vec<_>> = branches.iter().map(Node::as_equality).collect();
        if let Some(equalities @ [(path, _), _, ..]) = equalities.as_deref()
            && equalities.iter().all(|(other, _)| other == path)
        {
            let values = equalities.iter().map(|(_, value)| value.view());
            let predicate = membership(ValueSet::new(values, self.context)?, Vec::new());
            return self.leaf(Some(Path::clone(path)), predicate);
        }
        Ok(Node::any(branches))
    }

    /// Parses operators on the field at `path` or, without a path, on an array item.
    fn operators(self, path: Option<&Path>, spec: DocumentRef<'_>) -> Result<Node> {
        let leaf = |predicate| self.leaf(path.cloned(), predicate);
        if let Some((name, _)) = spec.first().filter(|(name, _)| Near::is_operator(name)) {
            if self.is_restricted {
                fail!(5626500, "{name} is not allowed in this context");
            } else if self.in_elem_match {
                fail!(Code::BAD_VALUE, "{name} must be a condition of the whole filter");
            }
            self.context.note(Uses::NEAR);
            return leaf(Predicate::Geo(Box::new(GeoTest::Near(Near::parse(spec, self.context)?))));
        }
        let (mut nodes, mut has_regex) = (Vec::new(), false);
        for (name, argument) in spec {
            nodes.push(match name.as_bytes() {
                b"$regex" | b"$options" if std::mem::replace(&mut has_regex, true) => continue,
                b"$regex" | b"$options" => leaf(self.regex_operator(spec)?)?,
                b"$geoWithin" | b"$within" | b"$geoIntersects" => {
                    leaf(Predicate::Geo(Box::new(GeoTest::Area(Area::parse(spec, self.context)?))))?
                }
                b"$not" => self.negation(path, argument)?,
                b"$all" => self.all_of(path, argument)?,
                b"$elemMatch" => leaf(self.elem_match(argument)?)?,
                b"$ne" | b"$nin" => leaf(self.predicate(name, argument)?)?.negated(),
                b"$exists" if !argument.is_truthy() => leaf(Predicate::Exists)?.negated(),
                _ => leaf(self.predicate(name, argument)?)?,
            });
        }
        Ok(Node::all(nodes))
    }

    fn leaf(self, path: Option<Path>, predicate: Predicate) -> Result<Node> {
        self.context.charge(LEAF_STEPS)?;
        self.context.reserve(size_of::<Node>() + path.as_ref().map_or(0, Path::memory_bytes))?;
        Ok(match path {
            Some(path) => Node::Field(path, predicate),
            None => Node::Item(predicate),
        })
    }

    /// Parses an operator without nested conditions. The caller negates `$ne` and `$nin`.
    fn predicate(self, name: StrRef<'_>, argument: ValueRef<'_>) -> Result<Predicate> {
        let without_regex = |operator| match argument {
            ValueRef::Regex { .. } => fail!(Code::BAD_VALUE, "{name} cannot take a regex"),
            _ => comparison(operator, argument),
        };
        match name.as_bytes() {
            b"$eq" => comparison(Comparison::Eq, argument),
            b"$ne" => without_regex(Comparison::Eq),
            b"$lt" => without_regex(Comparison::Lt),
            b"$lte" => without_regex(Comparison::Lte),
            b"$gt" => without_regex(Comparison::Gt),
            b"$gte" => without_regex(Comparison::Gte),
            b"$in" | b"$nin" => self.one_of(name, argument),
            b"$exists" => Ok(Predicate::Exists),
            b"$type" => TypeSet::parse(argument).map(Predicate::Type),
            b"$mod" => modulo(argument),
            b"$size" => match argument.as_i32() {
                Some(size @ 0..) => Ok(Predicate::Size(size as usize)),
                _ => fail!(Code::BAD_VALUE, "$size needs a non-negative integer, not {argument}"),
            },
            b"$bitsAllSet" | b"$bitsAllClear" | b"$bitsAnySet" | b"$bitsAnyClear" => {
                BitTest::parse(name, argument, self.context).map(Predicate::Bits)
            }
            _ if Near::is_operator(&name) => fail!(Code::BAD_VALUE, "{name} must come first"),
            _ => fail!(Code::BAD_VALUE, "unknown operator: {name}"),
        }
    }

    /// Parses a value without an operator.
    fn literal(self, value: ValueRef<'_>) -> Result<Predicate> {
        match value {
            ValueRef::Regex { pattern, options } => {
                Ok(Predicate::Regex(Box::new(self.regex(pattern, options)?)))
            }
            _ => comparison(Comparison::Eq, value),
        }
    }

    fn negation(self, path: Option<&Path>, argument: ValueRef<'_>) -> Result<Node> {
        self.context.reserve(size_of::<Node>())?;
        let node = match argument {
            ValueRef::Regex { .. } => self.leaf(path.cloned(), self.literal(argument)?),
            ValueRef::Document(spec) if !spec.is_empty() => self.operators(path, spec),
            _ => fail!(Code::BAD_VALUE, "$not needs a regex or a non-empty object"),
        };
        node.map(Node::negated)
    }

    fn one_of(self, name: StrRef<'_>, argument: ValueRef<'_>) -> Result<Predicate> {
        let Some(items) = argument.as_array() else {
            fail!(Code::BAD_VALUE, "{name} needs an array")
        };
        let mut regexes = Vec::new();
        for item in items {
            self.context.charge(2)?;
            if let ValueRef::Regex { pattern, options } = item {
                regexes.push(self.regex(pattern, options)?);
            } else if item == ValueRef::Undefined || as_operators(item).is_some() {
                fail!(Code::BAD_VALUE, "{name} cannot contain {item}");
            }
        }
        let values = items.iter().filter(|item| !matches!(item, ValueRef::Regex { .. }));
        Ok(membership(ValueSet::new(values, self.context)?, regexes))
    }

    fn all_of(self, path: Option<&Path>, argument: ValueRef<'_>) -> Result<Node> {
        let Some(items) = argument.as_array() else {
            fail!(Code::BAD_VALUE, "$all needs an array")
        };
        let Some(first) = items.get(0) else { return Ok(Node::FALSE) };
        // A document whose first name only looks like an operator is a value.
        let operator_of = |item| {
            as_operators(item).and_then(DocumentRef::first).filter(|it| is_path_operator(&it.0))
        };
        let has_operators = operator_of(first).is_some();
        let nodes = items.iter().map(|item| {
            let predicate = match operator_of(item) {
                Some((name, spec)) if has_operators && name == "$elemMatch" => {
                    self.elem_match(spec)
                }
                None if !has_operators => self.literal(item),
                _ => fail!(Code::BAD_VALUE, "$all needs either only values or only $elemMatch"),
            };
            self.leaf(path.cloned(), predicate?)
        });
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        if nodes.len() > SHORT_ALL_LEN_MAX && nodes.iter().all(|node| node.as_equality().is_some())
        {
            return self.leaf(path.cloned(), Predicate::All(ValueSet::new(items, self.context)?));
        }
        Ok(Node::all(nodes))
    }

    fn elem_match(self, argument: ValueRef<'_>) -> Result<Predicate> {
        let nested = Self { in_elem_match: true, ..self };
        match argument.as_document() {
            Some(spec) if is_value_condition(spec) => {
                Ok(Predicate::AnyItem(Box::new(nested.operators(None, spec)?)))
            }
            Some(spec) => Ok(Predicate::AnyDocument(Box::new(nested.filter(spec)?))),
            None => fail!(Code::BAD_VALUE, "$elemMatch needs an object"),
        }
    }

    /// Parses `$regex` together with `$options`.
    fn regex_operator(self, spec: DocumentRef<'_>) -> Result<Predicate> {
        let (mut source, mut options): (_, &[u8]) = (None, &[]);
        for (name, value) in spec {
            let (given, conflict_code) = match (name.as_bytes(), value) {
                (b"$regex", ValueRef::String(pattern)) => {
                    source = Some(pattern.as_bytes());
                    continue;
                }
                (b"$regex", ValueRef::Regex { pattern, options }) => {
                    source = Some(pattern);
                    (options, 51074)
                }
                (b"$options", ValueRef::String(options)) => (options.as_bytes(), 51075),
                (b"$regex" | b"$options", _) => fail!(Code::BAD_VALUE, "{name} must be a string"),
                _ => continue,
            };
            if options.is_empty() {
                options = given;
            } else if !given.is_empty() {
                fail!(conflict_code, "options are set in both $regex and $options");
            }
        }
        let pattern = source.ok_or_else(|| Error::bad_value("$options needs a $regex"))?;
        self.literal(ValueRef::Regex { pattern, options })
    }

    fn regex(self, source: &[u8], options: &[u8]) -> Result<RegexTest> {
        let pattern = Pattern::new(source, options, self.context)?;
        self.context.reserve(pattern.memory_bytes())?;
        Ok(RegexTest { source: source.into(), options: options.into(), pattern })
    }
}

fn comparison(operator: Comparison, operand: ValueRef<'_>) -> Result<Predicate> {
    if let ValueRef::Undefined = operand {
        fail!(Code::BAD_VALUE, "cannot compare to undefined");
    }
    Ok(Predicate::Compare(operator, operand.to_value()))
}

fn membership(set: ValueSet, regexes: Vec<RegexTest>) -> Predicate {
    match set.values() {
        [value] if regexes.is_empty() => Predicate::Compare(Comparison::Eq, value.clone()),
        _ => Predicate::In(set, regexes),
    }
}

fn modulo(argument: ValueRef<'_>) -> Result<Predicate> {
    let items = argument.as_array().unwrap_or_default().iter().take(3);
    let numbers: Vec<_> =
        items.map(|item| item.as_number().and_then(Number::truncate_to_i64)).collect();
    match numbers[..] {
        [Some(0), Some(_)] => fail!(Code::BAD_VALUE, "the divisor of $mod cannot be 0"),
        [Some(divisor), Some(remainder)] => Ok(Predicate::Mod { divisor, remainder }),
        _ => fail!(Code::BAD_VALUE, "$mod needs [divisor, remainder] in the range of a long"),
    }
}

/// Fails for the operators that need an index or JavaScript, where a filter only tests documents.
pub fn refuse_searches(spec: DocumentRef<'_>) -> Result<()> {
    for (name, argument) in spec {
        match name.as_bytes() {
            b"$text" | b"$where" => fail!(Code::BAD_VALUE, "{name} is not allowed in this context"),
            b"$and" | b"$or" | b"$nor" => {
                let branches = argument.as_array().unwrap_or_default().iter();
                branches.filter_map(ValueRef::as_document).try_for_each(refuse_searches)?;
            }
            _ if is_near(argument) => fail!(5626500, "$near is not allowed in this context"),
            _ => {}
        }
    }
    Ok(())
}

fn is_near(condition: ValueRef<'_>) -> bool {
    as_operators(condition).and_then(DocumentRef::first).is_some_and(|it| Near::is_operator(&it.0))
}

/// Returns whether the specification of a filter has `$near` among its conditions.
pub fn has_near(spec: DocumentRef<'_>) -> bool {
    spec.iter().any(|(name, argument)| match argument {
        ValueRef::Array(parts) if name == "$and" => {
            parts.iter().filter_map(ValueRef::as_document).any(has_near)
        }
        _ => is_near(argument),
    })
}
