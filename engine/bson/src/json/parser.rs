//! JSON to BSON. Keeps the order of fields and duplicate names.

use std::borrow::Cow;

use super::wrappers;
use crate::{ArrayBuilder, DEPTH_MAX, Document, DocumentBuilder, Error, Number, Value};

/// Parses one value of relaxed or canonical Extended JSON. The caller limits the size of `text`.
///
/// An integer becomes the first of int32, int64 and double that holds it. Objects such as
/// `{"$regex": ..}` and `{"$type": ..}` are query operators, and stay documents.
///
/// # Errors
/// The text is malformed, or is nested deeper than [`DEPTH_MAX`].
pub fn parse(text: &str) -> Result<Value, Error> {
    let mut parser = Parser { text, at: 0 };
    let value = parser.value(1)?;
    match parser.peek() {
        None => Ok(value),
        Some(_) => Err(parser.error("text follows the value")),
    }
}

/// Parses one document.
///
/// # Errors
/// As [`parse`], or the value is not a document.
pub fn parse_document(text: &str) -> Result<Document, Error> {
    match parse(text)? {
        Value::Document(document) => Ok(document),
        _ => Err(Error::Json { at: 0, reason: "expected a document" }),
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        match self.peek() {
            Some(b'{' | b'[') if depth > DEPTH_MAX => Err(Error::TooDeep { depth_max: DEPTH_MAX }),
            Some(b'"') => Ok(Value::from(&*self.string()?)),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.accept("{") => self.object(depth),
            _ if self.accept("[") => self.array(depth),
            _ if self.accept("true") => Ok(Value::Bool(true)),
            _ if self.accept("false") => Ok(Value::Bool(false)),
            _ if self.accept("null") => Ok(Value::Null),
            _ => Err(self.error("expected a value")),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value, Error> {
        let mut fields = DocumentBuilder::new();
        while !self.accept("}") {
            if !fields.is_empty() && !self.accept(",") {
                return Err(self.error("expected ',' or '}'"));
            }
            let name = self.string()?;
            if name.contains('\0') {
                return Err(self.error("a field name contains a zero byte"));
            } else if !self.accept(":") {
                return Err(self.error("expected ':'"));
            }
            fields.append(&*name, self.value(depth + 1)?);
        }
        wrappers::unwrap(fields.finish()).ok_or(self.error("a type wrapper is malformed"))
    }

    fn array(&mut self, depth: usize) -> Result<Value, Error> {
        let mut items = ArrayBuilder::new();
        while !self.accept("]") {
            if !items.is_empty() && !self.accept(",") {
                return Err(self.error("expected ',' or ']'"));
            }
            items.push(self.value(depth + 1)?);
        }
        Ok(items.finish().into())
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Error> {
        if self.peek() != Some(b'"') {
            return Err(self.error("expected a string"));
        }
        let rest = self.rest();
        let (mut end, mut is_plain) = (1, true);
        loop {
            match rest.as_bytes().get(end) {
                None | Some(..b' ') => return Err(self.error("a string does not end")),
                Some(b'"') => break,
                Some(b'\\') => (end, is_plain) = (end + 2, false),
                Some(_) => end += 1,
            }
        }
        self.at += end + 1;
        if is_plain {
            return Ok(Cow::Borrowed(&rest[1..end]));
        }
        serde_json::from_str(&rest[..=end])
            .map(Cow::Owned)
            .map_err(|_| self.error("invalid escape"))
    }

    fn number(&mut self) -> Result<Value, Error> {
        let is_part = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
        let text = &self.rest()[..self.rest().bytes().take_while(is_part).count()];
        let number =
            text.parse().map(Number::narrowest).or_else(|_| text.parse().map(Number::Double));
        let number =
            number.ok().filter(|number| number.is_finite()).ok_or(self.error("invalid number"))?;
        self.at += text.len();
        Ok(number.into())
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Skips white space and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().bytes().next()
    }

    /// Consumes `token` if it comes next.
    fn accept(&mut self, token: &str) -> bool {
        let found = self.peek().is_some() && self.rest().starts_with(token);
        if found {
            self.at += token.len();
        }
        found
    }

    fn error(&self, reason: &'static str) -> Error {
        Error::Json { at: self.at, reason }
    }
}
