//! The forms in which operators, accumulators and stages take their arguments.

use millpond_bson::{StrRef, ValueRef};

use crate::{Result, error::fail};

/// How the argument of an operator becomes its list of operands.
#[derive(Clone, Copy, Debug)]
pub(super) enum Syntax {
    /// An array of `min..=max` operands, else error `code`. A single operand needs no array.
    List { min: usize, max: usize, code: i32 },
    /// One operand, even if it is an array.
    Single,
    /// A document. The operands are in the order of the parameters.
    Named(&'static Signature),
    /// A document, or an array with all parameters in their order.
    NamedOrList(&'static Signature),
    /// A date, or `{date, timezone}`.
    DatePart,
    /// A field name, or `{field, input}`.
    GetField,
    /// The values of the variables, then the body.
    Let,
    /// The condition and the result of each branch, then the default.
    Switch,
    /// One constant.
    Literal,
    /// An empty document. The result is never constant.
    Random,
    /// Refused.
    Unsupported,
}

/// The fields of a document of arguments.
#[derive(Debug)]
pub(crate) struct Signature {
    not_document_code: i32,
    unknown_field_code: i32,
    pub(super) parameters: &'static [Parameter],
}

impl Signature {
    /// Describes a document, with the error codes for another type and for another field.
    pub(crate) const fn new(
        not_document_code: i32,
        unknown_field_code: i32,
        parameters: &'static [Parameter],
    ) -> Self {
        Self { not_document_code, unknown_field_code, parameters }
    }

    /// Returns the argument of each parameter. `N` is at least their number.
    pub(crate) fn arguments<'a, const N: usize>(
        &self,
        owner: &str,
        spec: ValueRef<'a>,
    ) -> Result<[Option<ValueRef<'a>>; N]> {
        let Some(fields) = spec.as_document() else {
            fail!(self.not_document_code, "{owner} requires an object, found {spec}");
        };
        let mut arguments = [None; N];
        for (name, value) in fields {
            let Some(index) = self.parameters.iter().position(|known| name == known.name) else {
                fail!(self.unknown_field_code, "{owner} has no argument '{name}'");
            };
            if arguments[index].replace(value).is_some() {
                fail!(40413, "{owner} has the argument '{name}' twice");
            }
        }
        for (parameter, argument) in self.parameters.iter().zip(&arguments) {
            if let (Some(code), None) = (parameter.missing_code, argument) {
                fail!(code, "{owner} requires the argument '{}'", parameter.name);
            }
        }
        Ok(arguments)
    }
}

/// One field of a [`Signature`].
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(super) name: &'static str,
    missing_code: Option<i32>,
    pub(super) role: Role,
}

impl Parameter {
    #[cfg(test)]
    pub(super) fn is_required(&self) -> bool {
        self.missing_code.is_some()
    }

    pub(super) const fn with(self, role: Role) -> Self {
        Self { role, ..self }
    }
}

/// Describes a parameter whose absence is the error `code`.
pub(crate) const fn required(name: &'static str, code: i32) -> Parameter {
    Parameter { name, missing_code: Some(code), role: Role::Expression }
}

pub(crate) const fn optional(name: &'static str) -> Parameter {
    Parameter { name, missing_code: None, role: Role::Expression }
}

/// How an argument is parsed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Expression,
    /// An array of expressions; anything else is the error with this code.
    Array(i32),
    /// A value that is taken as it is.
    Literal,
    /// A string that is not computed.
    FieldName,
    /// Another name for the first variable of the body, which follows.
    VariableName,
    /// An expression that sees these variables.
    Body(&'static [&'static str]),
}

/// Checks the name of a variable that is being defined.
pub(crate) fn check_variable_name(name: StrRef<'_>) -> Result<()> {
    if name.first().is_some_and(u8::is_ascii_uppercase) && name != "CURRENT" {
        fail!(9, "the name of the variable '{name}' must start with a lowercase letter");
    }
    check_variable_reference(name)
}

/// Checks the name of a variable that is being read, which may be a system variable.
pub(super) fn check_variable_reference(name: StrRef<'_>) -> Result<()> {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || !byte.is_ascii();
    if !name.first().is_some_and(is_letter)
        || !name.iter().all(|byte| is_letter(byte) || byte.is_ascii_digit() || *byte == b'_')
    {
        fail!(9, "'{name}' is not a valid name for a variable");
    }
    Ok(())
}

/// Returns whether `spec` has the form `{$name: ...}`.
pub(crate) fn is_call(spec: ValueRef<'_>) -> bool {
    let first = spec.as_document().and_then(|fields| fields.first());
    first.is_some_and(|(name, _)| name.starts_with(b"$"))
}
