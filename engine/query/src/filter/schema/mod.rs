//! `$jsonSchema`: draft 4 of JSON Schema with BSON types, without references and formats.
//!
//! A keyword accepts all values of the types that it is not about. No keyword uses the collation.

mod parse;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, RangeBounds, RangeInclusive},
};

use millpond_bson::{ArrayRef, DocumentRef, Number, Str, Type, ValueRef, key};

use super::TypeSet;
use crate::{
    Context, Pattern, Result,
    fallible::{all, any},
};

/// A parsed schema. The default accepts every value.
#[derive(Debug, Default)]
pub struct Schema(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Type(TypeSet),
    /// The allowed values, by [`unordered_key`].
    Enum(BTreeSet<Vec<u8>>),
    AllOf(Vec<Schema>),
    AnyOf(Vec<Schema>),
    OneOf(Vec<Schema>),
    Not(Schema),
    Range(Bound<Number>, Bound<Number>),
    MultipleOf(Number),
    /// The characters of a string, the items of an array, or the fields of a document.
    Length(Type, RangeInclusive<usize>),
    Pattern(Box<Pattern>),
    Items {
        leading: Vec<Schema>,
        others: Schema,
    },
    UniqueItems,
    Required(BTreeSet<Str>),
    Properties(Properties),
    /// Schemas that a document must satisfy if it has the field.
    Dependencies(Vec<(Str, Schema)>),
}

#[derive(Debug, Default)]
struct Properties {
    by_name: BTreeMap<Str, Schema>,
    by_pattern: Vec<(Pattern, Schema)>,
    others: Schema,
}

impl Schema {
    pub(super) fn accepts(&self, value: ValueRef<'_>, context: &Context) -> Result<bool> {
        context.charge(1 + self.0.len())?;
        all(&self.0, |rule| rule.accepts(value, context))
    }
}

impl Rule {
    fn accepts(&self, value: ValueRef<'_>, context: &Context) -> Result<bool> {
        let satisfies = |schema: &Schema| schema.accepts(value, context);
        match self {
            Self::Type(types) => Ok(types.contains(value.kind())),
            Self::Enum(keys) => Ok(keys.contains(&unordered_key(value, context)?)),
            Self::AllOf(schemas) => all(schemas, satisfies),
            Self::AnyOf(schemas) => any(schemas, satisfies),
            Self::OneOf(schemas) => {
                let mut rest = schemas.iter();
                Ok(any(&mut rest, satisfies)? && !any(rest, satisfies)?)
            }
            Self::Not(schema) => Ok(!satisfies(schema)?),
            Self::Length(kind, allowed) if *kind == value.kind() => {
                context.charge(value.byte_len() / 16)?;
                Ok(allowed.contains(&length(value)))
            }
            Self::Pattern(pattern) => {
                value.as_string().map_or(Ok(true), |text| pattern.is_match(&text, context))
            }
            _ => match value {
                ValueRef::Document(document) => self.accepts_document(document, context),
                ValueRef::Array(items) => self.accepts_array(items, context),
                _ => Ok(value.as_number().is_none_or(|number| self.accepts_number(number))),
            },
        }
    }

    fn accepts_number(&self, number: Number) -> bool {
        match *self {
            Self::Range(low, high) => !number.is_nan() && (low, high).contains(&number),
            Self::MultipleOf(divisor) => (number.to_decimal() % divisor.to_decimal()).is_zero(),
            _ => true,
        }
    }

    fn accepts_array(&self, items: ArrayRef<'_>, context: &Context) -> Result<bool> {
        match self {
            Self::Items { leading, others } => {
                all(items.as_document().iter().enumerate(), |(index, (name, item))| {
                    context.charge_skip(&name, item)?;
                    leading.get(index).unwrap_or(others).accepts(item, context)
                })
            }
            Self::UniqueItems => {
                context.charge(items.byte_len() / 4)?;
                let mut seen = BTreeSet::new();
                all(items, |item| Ok(seen.insert(unordered_key(item, context)?)))
            }
            _ => Ok(true),
        }
    }

    fn accepts_document(&self, document: DocumentRef<'_>, context: &Context) -> Result<bool> {
        let has = |name: &Str| context.field(document, name).map(|value| value.is_some());
        match self {
            Self::Required(names) => all(names, has),
            Self::Properties(properties) => {
                all(document, |(name, value)| properties.accepts(&name, value, context))
            }
            Self::Dependencies(schemas) => all(schemas, |(name, schema)| {
                Ok(!has(name)? || schema.accepts(document.into(), context)?)
            }),
            _ => Ok(true),
        }
    }
}

impl Properties {
    fn accepts(&self, name: &[u8], value: ValueRef<'_>, context: &Context) -> Result<bool> {
        context.charge_skip(name, value)?;
        let mut fallback = Some(&self.others);
        for (pattern, schema) in &self.by_pattern {
            if pattern.is_match(name, context)? {
                fallback = None;
                if !schema.accepts(value, context)? {
                    return Ok(false);
                }
            }
        }
        all(self.by_name.get(name).or(fallback), |schema| schema.accepts(value, context))
    }
}

fn length(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::String(text) => text.to_str_lossy().chars().count(),
        ValueRef::Array(items) => items.len(),
        _ => value.as_document().map_or(0, DocumentRef::len),
    }
}

/// Returns bytes that are equal for values that differ at most in the order of fields.
fn unordered_key(value: ValueRef<'_>, context: &Context) -> Result<Vec<u8>> {
    /// High enough that the budget of work also bounds the memory of keys.
    const VALUE_STEPS: usize = 64;
    context.charge(VALUE_STEPS + value.byte_len() / 16)?;
    let Some(fields) = value.as_document().or(value.as_array().map(ArrayRef::as_document)) else {
        return Ok(key::encode(value));
    };
    let of_field = |(name, value)| Ok([key::encode(name), unordered_key(value, context)?].concat());
    let mut keys = fields.iter().map(of_field).collect::<Result<Vec<_>>>()?;
    keys.sort_unstable();
    Ok([vec![value.kind().rank()], keys.concat(), vec![0]].concat())
}
