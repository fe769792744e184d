//! Operators that read, change and build documents.

use millpond_bson::{StrRef, Type, Value, ValueRef, doc};

use super::accumulator::for_each_input;
use crate::{
    Result,
    expression::{
        syntax::{Parameter, Role, Signature, required},
        tree::{self, Call, NULL, Outcome, outcome},
        writer::{ArrayWriter, DocumentWriter, MergedFields},
    },
};

const FIELD: Parameter = required("field", 4161102).with(Role::FieldName);

pub(super) const SET: Signature = Signature::new(
    4161100,
    4161101,
    &[FIELD, required("value", 4161103), required("input", 4161109)],
);
pub(super) const UNSET: Signature =
    Signature::new(4161100, 4161101, &[FIELD, required("input", 4161109)]);

pub(super) fn get_field(call: &Call<'_>) -> Outcome {
    let name = call.to_string(call.value(0)?, 3041704)?;
    match call.peek(1)? {
        Some(Value::Null | Value::Undefined) => NULL,
        Some(input @ Value::Document(_)) => tree::follow(Some(input.view()), &[name], call.context),
        _ => Ok(None),
    }
}

pub(super) fn set_field(call: &Call<'_>) -> Outcome {
    let Some(input) = call.document(2, 4161105)? else { return NULL };
    let (name, value) = (call.to_string(call.value(0)?, 4161107)?, call.peek(1)?);
    let value = value.as_ref().map(Value::view);
    outcome(DocumentWriter::with_field(input.view(), &name, value, call.context)?)
}

pub(super) fn unset_field(call: &Call<'_>) -> Outcome {
    let Some(input) = call.document(1, 4161105)? else { return NULL };
    let name = call.to_string(call.value(0)?, 4161107)?;
    outcome(DocumentWriter::with_field(input.view(), &name, None, call.context)?)
}

pub(super) fn merge(call: &Call<'_>) -> Outcome {
    let mut merged = MergedFields::default();
    for_each_input(call, call.len(), &mut |input| match input {
        ValueRef::Document(fields) => {
            fields.iter().try_for_each(|(name, value)| merged.set(name, value, call.context))
        }
        _ => Err(call.requires(40400, "an object", &input.into())),
    })?;
    outcome(merged.finish(call.context)?)
}

pub(super) fn to_array(call: &Call<'_>) -> Outcome {
    let Some(fields) = call.document(0, 40390)? else { return NULL };
    let mut writer = ArrayWriter::new(call.context);
    for (name, value) in &fields {
        call.context.charge(4)?;
        writer.push((&doc! {"k": name, "v": value}).into())?;
    }
    outcome(writer.finish())
}

pub(super) fn from_array(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 40386)? else { return NULL };
    let form = items.get(0).map(ValueRef::kind);
    let mut merged = MergedFields::default();
    for item in &items {
        let field = match form {
            Some(Type::Array) => field_from_pair(item),
            Some(Type::Document) => field_from_document(item),
            _ => Err(40398),
        };
        let expected = "either [name, value] or {k: name, v: value} for all items";
        let (name, value) = field.map_err(|code| call.requires(code, expected, &item.into()))?;
        merged.set(name, value, call.context)?;
    }
    outcome(merged.finish(call.context)?)
}

/// A field, or an error code.
type Field<'a> = Result<(StrRef<'a>, ValueRef<'a>), i32>;

fn field_from_pair(item: ValueRef<'_>) -> Field<'_> {
    let mut pair = item.as_array().ok_or(40396)?.iter();
    match (pair.next(), pair.next(), pair.next()) {
        (Some(ValueRef::String(name)), Some(_), None) if name.contains(&0) => Err(4940400),
        (Some(ValueRef::String(name)), Some(value), None) => Ok((name, value)),
        (Some(_), Some(_), None) => Err(40395),
        _ => Err(40397),
    }
}

fn field_from_document(item: ValueRef<'_>) -> Field<'_> {
    let fields = item.as_document().ok_or(40391)?;
    match (fields.get("k"), fields.get("v")) {
        _ if fields.len() != 2 => Err(40392),
        (Some(ValueRef::String(name)), Some(_)) if name.contains(&0) => Err(4940401),
        (Some(ValueRef::String(name)), Some(value)) => Ok((name, value)),
        (Some(_), Some(_)) => Err(40394),
        _ => Err(40393),
    }
}
