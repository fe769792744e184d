//! Operators that search with a regular expression. A constant one is compiled once.

use std::{borrow::Cow, ops::Range};

use millpond_bson::{Array, Document, Str, StrRef, Value, ValueRef, doc};

use super::string::{count_code_points, is_continuation};
use crate::{
    Code, Error, Pattern, Result,
    error::fail,
    expression::{
        syntax::{Signature, optional, required},
        tree::{Call, NULL, Outcome, Prepared, outcome},
        writer::ArrayWriter,
    },
};

pub(super) const SEARCH: Signature = Signature::new(
    51103,
    31024,
    &[required("input", 31022), required("regex", 31023), optional("options")],
);

pub(super) fn prepare(call: &Call<'_>) -> Result<Prepared> {
    if call.is_constant(1)
        && call.is_constant(2)
        && let Some(pattern) = compile(call)?
    {
        call.context.reserve(pattern.memory_bytes())?;
        return Ok(Prepared::Pattern(Box::new(pattern)));
    }
    Ok(Prepared::Nothing)
}

fn compile(call: &Call<'_>) -> Result<Option<Pattern>> {
    let (source, flags) = match call.present(1)? {
        None => (None, Str::default()),
        Some(Value::String(source)) => (Some(source), Str::default()),
        Some(Value::Regex(regex)) => (Some(regex.pattern), regex.options),
        Some(other) => return Err(call.requires(51105, "a string or a regex", &other)),
    };
    let options = match call.string(2, 51106)? {
        Some(_) if !flags.is_empty() => {
            fail!(51107, "{} has options in both 'regex' and 'options'", call.name())
        }
        options => options.unwrap_or(flags),
    };
    let Some(source) = source else { return Ok(None) };
    for (text, code) in [(&source, 51109), (&options, 51110)] {
        if text.contains(&0) {
            fail!(code, "a regular expression and its options cannot contain a null byte");
        }
    }
    match Pattern::new(&source, &options, call.context) {
        Err(error) if error.code == Code(51091) => Err(Error::new(51111, error.message)),
        result => result.map(Some),
    }
}

/// A search for successive matches.
struct Search<'a> {
    call: &'a Call<'a>,
    pattern: Cow<'a, Pattern>,
    text: Str,
    /// The byte at which the search continues.
    position: usize,
    /// The number of code points before `position`.
    index: usize,
}

impl<'a> Search<'a> {
    /// Returns `None` if the input or the pattern is null.
    fn new(call: &'a Call<'a>) -> Result<Option<Self>> {
        let text = call.string(0, 51104)?;
        let pattern = match call.prepared() {
            Prepared::Pattern(pattern) => Some(Cow::Borrowed(&**pattern)),
            _ => compile(call)?.map(Cow::Owned),
        };
        let (Some(text), Some(pattern)) = (text, pattern) else { return Ok(None) };
        Ok(Some(Self { call, pattern, text, position: 0, index: 0 }))
    }

    fn next_match(&mut self) -> Result<Option<Document>> {
        if self.position >= self.text.len().max(1) {
            return Ok(None);
        }
        let groups = self.pattern.captures_at(&self.text, self.position, self.call.context)?;
        let Some([Some(whole), groups @ ..]) = groups.as_deref() else { return Ok(None) };
        self.advance_to(whole.start);
        let captures = groups.iter().map(|group| self.part(group.clone()));
        let found = doc! {
            "match": self.part(Some(whole.clone())),
            "idx": self.index as i32,
            "captures": ArrayWriter::collect(captures, self.call.context)?,
        };
        self.advance_to(whole.end.max(self.position + 1));
        while self.text.get(self.position).is_some_and(is_continuation) {
            self.position += 1;
        }
        Ok(Some(found))
    }

    fn advance_to(&mut self, position: usize) {
        self.index += self.text.get(self.position..position).map_or(0, count_code_points);
        self.position = self.position.max(position);
    }

    fn part(&self, range: Option<Range<usize>>) -> ValueRef<'_> {
        let bytes = range.and_then(|range| self.text.get(range));
        bytes.map_or(ValueRef::Null, |bytes| StrRef::from(bytes).into())
    }
}

pub(super) fn is_match(call: &Call<'_>) -> Outcome {
    let Some(search) = Search::new(call)? else { return outcome(false) };
    outcome(search.pattern.is_match(&search.text, call.context)?)
}

pub(super) fn find(call: &Call<'_>) -> Outcome {
    let Some(mut search) = Search::new(call)? else { return NULL };
    outcome(search.next_match()?)
}

pub(super) fn find_all(call: &Call<'_>) -> Outcome {
    let Some(mut search) = Search::new(call)? else { return outcome(Array::new()) };
    let mut writer = ArrayWriter::new(call.context);
    while let Some(found) = search.next_match()? {
        writer.push((&found).into())?;
    }
    outcome(writer.finish())
}
