//! Values as text for people, in the style of MongoDB's error messages: `{ _id: 1, a: [ "x" ] }`.
//!
//! `Display` is cut off, so that an error message can quote any value. `Debug` is complete and
//! shows the types of numbers.

use std::fmt::{self, Write};

use crate::{
    Array, ArrayRef, Document, DocumentRef, StrRef, Type, Value, ValueRef,
    walk::{Step, Walk},
};

const DISPLAY_BYTES_MAX: usize = 1024;

/// A string that fails when it is full.
struct Limited(String);

impl Write for Limited {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let len = text.floor_char_boundary(DISPLAY_BYTES_MAX - self.0.len());
        self.0.push_str(&text[..len]);
        if len == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Style {
    Display,
    Debug,
}

impl Style {
    fn text(self, bytes: &[u8]) -> StrRef<'_> {
        match self {
            Self::Display => bytes[..bytes.len().min(DISPLAY_BYTES_MAX)].into(),
            Self::Debug => bytes.into(),
        }
    }
}

fn write_value(out: &mut dyn Write, value: ValueRef<'_>, style: Style) -> fmt::Result {
    let mut separator = "";
    for step in Walk::new(value) {
        match step {
            Step::Value(name, value) => {
                out.write_str(separator)?;
                if let Some(name) = name {
                    write!(out, "{}: ", style.text(name))?;
                }
                write_shallow(out, value, style)?;
                separator = if value.nested().is_some() { " " } else { ", " };
            }
            Step::End(kind) => {
                let end = match kind {
                    Type::Array => " ]",
                    Type::CodeWithScope => " })",
                    _ => " }",
                };
                out.write_str(end.strip_prefix(separator).unwrap_or(end))?;
                separator = ", ";
            }
        }
    }
    Ok(())
}

fn write_shallow(out: &mut dyn Write, value: ValueRef<'_>, style: Style) -> fmt::Result {
    match value {
        ValueRef::Int64(value) if style == Style::Debug => write!(out, "Long({value})"),
        ValueRef::Decimal128(value) if style == Style::Debug => write!(out, "{value:?}"),
        ValueRef::Int32(value) => write!(out, "{value}"),
        ValueRef::Int64(value) => write!(out, "{value}"),
        ValueRef::Double(value) => write!(out, "{value:?}"),
        ValueRef::Decimal128(value) => write!(out, "{value}"),
        ValueRef::String(text) => write!(out, "{:?}", style.text(&text)),
        ValueRef::Symbol(text) => write!(out, "Symbol({:?})", style.text(&text)),
        ValueRef::Code(code) => write!(out, "Code({:?})", style.text(&code)),
        ValueRef::CodeWithScope { code, .. } => write!(out, "Code({:?}, {{", style.text(code)),
        ValueRef::Document(_) => out.write_str("{"),
        ValueRef::Array(_) => out.write_str("["),
        ValueRef::Binary { subtype, bytes } => {
            write!(out, "BinData({subtype}, ")?;
            bytes.iter().try_for_each(|byte| write!(out, "{byte:02X}"))?;
            out.write_str(")")
        }
        ValueRef::ObjectId(id) => write!(out, "{id:?}"),
        ValueRef::Bool(value) => write!(out, "{value}"),
        ValueRef::DateTime(ms) => write!(out, "new Date({ms})"),
        ValueRef::Timestamp(time) => write!(out, "{time}"),
        ValueRef::Regex { pattern, options } => {
            write!(out, "/{}/{}", style.text(pattern), style.text(options))
        }
        ValueRef::DbPointer { namespace, id } => {
            write!(out, "DBPointer({:?}, {id:?})", style.text(namespace))
        }
        ValueRef::Undefined => out.write_str("undefined"),
        ValueRef::Null => out.write_str("null"),
        ValueRef::MinKey => out.write_str("MinKey"),
        ValueRef::MaxKey => out.write_str("MaxKey"),
    }
}

impl fmt::Display for ValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Limited(String::new());
        if write_value(&mut text, *self, Style::Display).is_err() {
            text.0.push_str("...");
        }
        f.pad(&text.0)
    }
}

impl fmt::Debug for ValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_value(f, *self, Style::Debug)
    }
}

macro_rules! format_as_value {
    (|$value:ident| $view:expr; $($source:ty),*) => {$(
        impl fmt::Display for $source {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $value = self;
                fmt::Display::fmt(&ValueRef::from($view), f)
            }
        }

        impl fmt::Debug for $source {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $value = self;
                fmt::Debug::fmt(&ValueRef::from($view), f)
            }
        }
    )*};
}

format_as_value!(|value| value; Value, Document, Array);
format_as_value!(|value| *value; DocumentRef<'_>, ArrayRef<'_>);
