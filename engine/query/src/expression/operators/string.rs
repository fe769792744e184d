//! String operators. Strings are bytes that need not be UTF-8, and only ASCII letters have a case.

use std::{collections::BTreeSet, iter, ops::Range};

use millpond_bson::{Str, StrRef, Value};

use super::arithmetic::to_i64;
use crate::{
    Result,
    error::fail,
    expression::{
        format,
        syntax::{Signature, optional, required},
        tree::{Call, NULL, Outcome, outcome},
        writer::{ArrayWriter, COPY_BYTES_PER_STEP, StringWriter},
    },
};

pub(super) const TRIM: Signature =
    Signature::new(50696, 50694, &[required("input", 50695), optional("chars")]);
pub(super) const REPLACE: Signature = Signature::new(
    51751,
    51750,
    &[required("input", 51749), required("find", 51748), required("replacement", 51747)],
);

/// Returns whether `byte` continues a code point.
pub(super) fn is_continuation(byte: &u8) -> bool {
    byte & 0xC0 == 0x80
}

pub(super) fn count_code_points(text: &[u8]) -> usize {
    text.iter().filter(|byte| !is_continuation(byte)).count()
}

/// Returns the position in bytes of code point `index`, or the length if there is none.
fn byte_offset(text: &[u8], index: usize) -> usize {
    if index >= text.len() {
        return text.len();
    }
    (0..text.len()).filter(|at| !is_continuation(&text[*at])).nth(index).unwrap_or(text.len())
}

fn substring(text: Str, range: Range<usize>) -> Outcome {
    outcome(Str::from(text.into_bytes().slice(range)))
}

/// Evaluates an operand and converts it to a string. Null becomes the empty string.
fn coerce(call: &Call<'_>, index: usize) -> Result<Str> {
    Ok(match call.value(index)? {
        Value::String(text) | Value::Symbol(text) | Value::Code(text) => text,
        Value::Null | Value::Undefined => Str::default(),
        Value::Double(number) => format::short_double(number).into(),
        Value::DateTime(date) => format::iso_date(date)?,
        Value::Timestamp(time) => format::timestamp(time).into(),
        other => match other.as_number() {
            Some(number) => number.to_string().into(),
            None => return Err(call.requires(16007, "a value that converts to a string", &other)),
        },
    })
}

/// Returns the positions at which `needle` occurs in `text`, without overlaps.
fn occurrences<'a>(
    call: &Call<'_>,
    text: &'a [u8],
    needle: &'a [u8],
) -> Result<Box<dyn Iterator<Item = usize> + 'a>> {
    if needle.is_empty() {
        return Ok(Box::new(
            (0..=text.len()).filter(|at| *at == 0 || !text.get(*at).is_some_and(is_continuation)),
        ));
    }
    if let (Ok(text), Ok(needle)) = (str::from_utf8(text), str::from_utf8(needle)) {
        return Ok(Box::new(text.match_indices(needle).map(|(at, _)| at)));
    }
    // The standard library has no search in linear time for bytes.
    call.context.charge(text.len() / 4 * (1 + needle.len() / COPY_BYTES_PER_STEP))?;
    let find = move |from: usize| (from..text.len()).find(|at| text[*at..].starts_with(needle));
    Ok(Box::new(iter::successors(find(0), move |at| find(at + needle.len()))))
}

pub(super) fn concat(call: &Call<'_>) -> Outcome {
    let mut writer = StringWriter::new(call.context);
    for index in 0..call.len() {
        let Some(part) = call.peek(index)?.filter(|part| !part.is_nullish()) else { return NULL };
        writer.push(&call.to_string(part, 16702)?)?;
    }
    outcome(writer.finish())
}

pub(super) fn change_case(call: &Call<'_>, change: fn(&[u8]) -> Vec<u8>) -> Outcome {
    outcome(Str::from(change(&coerce(call, 0)?)))
}

pub(super) fn compare_ignoring_case(call: &Call<'_>) -> Outcome {
    let (left, right) = (coerce(call, 0)?, coerce(call, 1)?);
    outcome(left.to_ascii_uppercase().cmp(&right.to_ascii_uppercase()) as i32)
}

pub(super) fn length_in_bytes(call: &Call<'_>) -> Outcome {
    outcome(call.to_string(call.peek(0)?.unwrap_or_default(), 34473)?.len() as i32)
}

pub(super) fn length_in_code_points(call: &Call<'_>) -> Outcome {
    outcome(count_code_points(&call.to_string(call.value(0)?, 34471)?) as i32)
}

pub(super) fn substring_by_bytes(call: &Call<'_>) -> Outcome {
    let text = coerce(call, 0)?;
    let start = call.to_number(&call.value(1)?, 16034)?;
    let length = call.to_number(&call.value(2)?, 16035)?;
    let Ok(start) = usize::try_from(to_i64(call, start)?) else {
        return Err(call.requires(50752, "a start that is not negative", &start.into()));
    };
    let end = start.saturating_add(to_i64(call, length)?.try_into().unwrap_or(usize::MAX));
    for (position, code) in [(start, 28656), (end, 28657)] {
        if text.get(position).is_some_and(is_continuation) {
            fail!(code, "{} would cut a UTF-8 character at byte {position}", call.name());
        }
    }
    let range = start.min(text.len())..end.min(text.len());
    substring(text, range)
}

pub(super) fn substring_by_code_points(call: &Call<'_>) -> Outcome {
    let (text, start, length) = (coerce(call, 0)?, call.value(1)?, call.value(2)?);
    call.to_i32(&start, 34450, 34451)?;
    call.to_number(&length, 34452)?;
    let length = call.to_index(&length, 34453, 34454)?;
    let start = byte_offset(&text, call.to_index(&start, 34451, 34455)?);
    let end = start + byte_offset(&text[start..], length);
    substring(text, start..end)
}

/// Returns the optional third and fourth operands of a search, within `length`.
fn search_range(call: &Call<'_>, length: usize) -> Result<Range<usize>> {
    let bound = |index| call.to_index(&call.value(index)?, 40096, 40097);
    let start = if call.has(2) { bound(2)? } else { 0 };
    Ok(start..if call.has(3) { bound(3)?.min(length) } else { length })
}

pub(super) fn index_in_bytes(call: &Call<'_>) -> Outcome {
    let Some(text) = call.string(0, 40091)? else { return NULL };
    let needle = call.to_string(call.value(1)?, 40092)?;
    let range = search_range(call, text.len())?;
    let Some(window) = text.get(range.clone()) else { return outcome(-1) };
    outcome(occurrences(call, window, &needle)?.next().map_or(-1, |at| (range.start + at) as i32))
}

pub(super) fn index_in_code_points(call: &Call<'_>) -> Outcome {
    let Some(text) = call.string(0, 40093)? else { return NULL };
    let needle = call.to_string(call.value(1)?, 40094)?;
    // The match must start within the range, but may end after it.
    let range = search_range(call, count_code_points(&text).max(1))?;
    let rest = &text[byte_offset(&text, range.start)..];
    let found = occurrences(call, rest, &needle)?.next();
    let index = found.map(|at| range.start + count_code_points(&rest[..at]));
    outcome(index.filter(|index| range.contains(index)).map_or(-1, |index| index as i32))
}

pub(super) fn split(call: &Call<'_>) -> Outcome {
    let (Some(text), Some(separator)) = (call.present(0)?, call.present(1)?) else { return NULL };
    let (text, separator) = (call.to_string(text, 40085)?, call.to_string(separator, 10503900)?);
    if separator.is_empty() {
        fail!(40087, "the separator of $split cannot be empty");
    }
    let (mut writer, mut start) = (ArrayWriter::new(call.context), 0);
    for end in occurrences(call, &text, &separator)?.chain([text.len()]) {
        writer.push(StrRef::from(&text[start..end]).into())?;
        start = end + separator.len();
    }
    outcome(writer.finish())
}

/// Replaces the first `count` occurrences.
pub(super) fn replace(call: &Call<'_>, count: usize) -> Outcome {
    let operands =
        (call.string(0, 10503904)?, call.string(1, 10503901)?, call.string(2, 10503902)?);
    let (Some(text), Some(needle), Some(replacement)) = operands else { return NULL };
    let (mut writer, mut start) = (StringWriter::new(call.context), 0);
    for end in occurrences(call, &text, &needle)?.take(count) {
        writer.push(&text[start..end])?;
        writer.push(&replacement)?;
        start = end + needle.len();
    }
    writer.push(&text[start..])?;
    outcome(writer.finish())
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Ends {
    Left,
    Right,
    Both,
}

pub(super) fn trim(call: &Call<'_>, ends: Ends) -> Outcome {
    let Some(text) = call.string(0, 50699)? else { return NULL };
    let range = if call.has(1) {
        let Some(unwanted) = call.string(1, 50700)? else { return NULL };
        call.context.charge(4 * unwanted.len() + text.len() / 4)?;
        let mut set = BTreeSet::new();
        set.extend(code_points(&unwanted));
        trimmed(&text, ends, &|code_point| set.contains(code_point))
    } else {
        trimmed(&text, ends, &is_whitespace)
    };
    substring(text, range)
}

fn code_points(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    text.chunk_by(|_, next| is_continuation(next))
}

fn trimmed(text: &[u8], ends: Ends, is_unwanted: &dyn Fn(&[u8]) -> bool) -> Range<usize> {
    let length = |code_point: &[u8]| is_unwanted(code_point).then_some(code_point.len());
    let mut range = 0..text.len();
    if ends != Ends::Right {
        range.start = code_points(text).map_while(length).sum();
    }
    if ends != Ends::Left {
        range.end -= code_points(&text[range.start..]).rev().map_while(length).sum::<usize>();
    }
    range
}

fn is_whitespace(code_point: &[u8]) -> bool {
    matches!(
        str::from_utf8(code_point).ok().and_then(|text| text.chars().next()),
        Some('\0' | '\t'..='\r' | ' ' | '\u{A0}' | '\u{1680}' | '\u{2000}'..='\u{200A}')
    )
}
