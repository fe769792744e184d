//! The update operators: their arguments, and the new value of one field.

use std::cmp::Ordering;

use millpond_bson::{Document, Number, StrRef, Value, ValueRef};

use super::array::ArrayOperator;
use crate::{Code, Context, Error, Path, Result, error::fail, path::array_index};

type Parse = fn(ValueRef<'_>, &Context) -> Result<Operator>;

/// An operator with its argument for one field.
#[derive(Debug)]
pub(super) enum Operator {
    Set(Value),
    SetOnInsert(Value),
    Unset,
    /// The target of `$rename`.
    RenameFrom(Path),
    Inc(Number),
    Mul(Number),
    /// `$min` and `$max`: sets the value if it compares so with the current one.
    SetIf(Ordering, Value),
    CurrentDate,
    CurrentTimestamp,
    Bit(Vec<BitStep>),
    Array(Box<ArrayOperator>),
}

/// The effect of an update on one field.
pub(super) enum Change {
    Keep,
    Set(Value),
    Remove,
}

/// What an operator reads besides its field.
#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    /// The document before the update.
    pub(super) root: &'a Document,
    pub(super) is_insert: bool,
    pub(super) context: &'a Context,
}

impl Operator {
    /// Returns the parser for the arguments of an operator other than `$rename`.
    pub(super) fn parser(name: StrRef<'_>) -> Result<Parse> {
        Ok(match name.as_bytes() {
            b"$set" => |value, _| Ok(Self::Set(value.to_value())),
            b"$setOnInsert" => |value, _| Ok(Self::SetOnInsert(value.to_value())),
            b"$unset" => |_, _| Ok(Self::Unset),
            b"$inc" => |value, _| number("$inc", value).map(Self::Inc),
            b"$mul" => |value, _| number("$mul", value).map(Self::Mul),
            b"$min" => |value, _| Ok(Self::SetIf(Ordering::Less, value.to_value())),
            b"$max" => |value, _| Ok(Self::SetIf(Ordering::Greater, value.to_value())),
            b"$currentDate" => |spec, _| Self::current_date(spec),
            b"$bit" => Self::bit,
            b"$push" => |spec, context| ArrayOperator::push(spec, context).map(Self::array),
            b"$addToSet" => {
                |spec, context| ArrayOperator::add_to_set(spec, context).map(Self::array)
            }
            b"$pop" => |spec, _| ArrayOperator::pop(spec).map(Self::array),
            b"$pull" => |spec, context| ArrayOperator::pull(spec, context).map(Self::array),
            b"$pullAll" => |spec, context| ArrayOperator::pull_all(spec, context).map(Self::array),
            _ => fail!(Code::FAILED_TO_PARSE, "unknown update operator: {name}"),
        })
    }

    fn array(operator: ArrayOperator) -> Self {
        Self::Array(Box::new(operator))
    }

    fn current_date(spec: ValueRef<'_>) -> Result<Self> {
        let kind = spec.as_document().filter(|spec| spec.len() == 1);
        match (spec, kind.and_then(|kind| kind.get("$type")?.as_str())) {
            (ValueRef::Bool(_), _) | (_, Some("date")) => Ok(Self::CurrentDate),
            (_, Some("timestamp")) => Ok(Self::CurrentTimestamp),
            _ => fail!(Code::BAD_VALUE, "$currentDate needs true or a $type of date or timestamp"),
        }
    }

    fn bit(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let Some(steps) = spec.as_document().filter(|steps| !steps.is_empty()) else {
            fail!(Code::BAD_VALUE, "$bit needs an object with 'and', 'or' or 'xor'");
        };
        context.reserve(steps.len() * size_of::<BitStep>())?;
        let steps = steps.iter().map(|(name, operand)| BitStep::parse(name, operand));
        steps.collect::<Result<_>>().map(Self::Bit)
    }

    /// Returns the effect on a field with the value `current`.
    pub(super) fn apply(&self, current: Option<ValueRef<'_>>, input: Input<'_>) -> Result<Change> {
        let context = input.context;
        let or_zero = current.unwrap_or(ValueRef::Int32(0));
        let new = match self {
            Self::Unset => return Ok(current.map_or(Change::Keep, |_| Change::Remove)),
            Self::Set(value) => Some(value.clone()),
            Self::SetOnInsert(value) => input.is_insert.then(|| value.clone()),
            Self::RenameFrom(source) => {
                return Ok(renamed_value(source, input)?.map_or(Change::Keep, Change::Set));
            }
            Self::Inc(amount) if current.is_none() => Some((*amount).into()),
            Self::Inc(amount) => {
                calculated(current, number("$inc", or_zero)?.checked_add(*amount))?
            }
            Self::Mul(factor) => {
                calculated(current, number("$mul", or_zero)?.checked_mul(*factor))?
            }
            Self::SetIf(order, value) => match current {
                Some(current) if context.compare_charged(value.view(), current)? != *order => None,
                _ => Some(value.clone()),
            },
            Self::CurrentDate => Some(Value::DateTime(context.now_ms())),
            Self::CurrentTimestamp => Some(context.cluster_time().into()),
            Self::Bit(steps) => {
                context.charge(steps.len())?;
                Some(steps.iter().fold(integer(or_zero)?, |bits, step| step.apply(bits)).into())
            }
            Self::Array(operator) => operator.apply(current, context)?.map(Value::Array),
        };
        Ok(new.filter(|new| current != Some(new.view())).map_or(Change::Keep, Change::Set))
    }
}

/// One of `and`, `or` and `xor` in `$bit`.
#[derive(Debug)]
pub(super) struct BitStep {
    combine: fn(i64, i64) -> i64,
    operand: Number,
}

impl BitStep {
    fn parse(name: StrRef<'_>, operand: ValueRef<'_>) -> Result<Self> {
        let combine: fn(i64, i64) -> i64 = match name.as_bytes() {
            b"and" => |a, b| a & b,
            b"or" => |a, b| a | b,
            b"xor" => |a, b| a ^ b,
            _ => fail!(Code::BAD_VALUE, "$bit supports 'and', 'or' and 'xor', not '{name}'"),
        };
        Ok(Self { combine, operand: integer(operand)? })
    }

    fn apply(&self, value: Number) -> Number {
        let bits = (self.combine)(value.saturate_to_i64(), self.operand.saturate_to_i64());
        match (value, self.operand) {
            (Number::Int32(_), Number::Int32(_)) => Number::narrowest(bits),
            _ => Number::Int64(bits),
        }
    }
}

fn integer(value: ValueRef<'_>) -> Result<Number> {
    match value.as_number() {
        Some(number @ (Number::Int32(_) | Number::Int64(_))) => Ok(number),
        _ => fail!(Code::BAD_VALUE, "$bit needs an int or a long, not {}", value.kind()),
    }
}

fn number(operator: &str, value: ValueRef<'_>) -> Result<Number> {
    let mismatch = || Error::type_mismatch(format!("{operator} needs a number, not {value}"));
    value.as_number().ok_or_else(mismatch)
}

/// Returns the result of `$inc` or `$mul`, unless it has the type and numeric value of `current`.
fn calculated(current: Option<ValueRef<'_>>, result: Option<Number>) -> Result<Option<Value>> {
    let result = result.ok_or_else(|| Error::bad_value("the result overflows a long"))?;
    let differs =
        |old: ValueRef<'_>| old.kind() != result.kind() || old.as_number() != Some(result);
    Ok(current.is_none_or(differs).then(|| result.into()))
}

/// Returns the value at the source of `$rename`, which must not be inside an array.
fn renamed_value(source: &Path, input: Input<'_>) -> Result<Option<Value>> {
    let (mut value, mut in_array) = (ValueRef::from(input.root), false);
    for name in source.parts() {
        let fields = match value {
            ValueRef::Document(document) => document,
            ValueRef::Array(items) if array_index(name).is_some() => items.as_document(),
            _ => fail!(Code::PATH_NOT_VIABLE, "cannot follow '{source}' through {value}"),
        };
        in_array |= value.as_array().is_some();
        let Some(child) = input.context.field(fields, name)? else { return Ok(None) };
        value = child;
    }
    if in_array {
        fail!(Code::BAD_VALUE, "the source '{source}' of $rename is inside an array");
    }
    Ok(Some(value.to_value()))
}
