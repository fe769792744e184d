//! The argument of `$text`, and the syntax of its search string.

use millpond_bson::{Str, ValueRef};

use super::{analyzer::Sensitivity, language::Language};
use crate::{Code, Result, error::fail};

/// The argument of `$text`. Its terms depend on the default language of the index.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) search: Str,
    pub(super) language: Option<Language>,
    pub(super) sensitivity: Sensitivity,
}

impl Query {
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        let Some(fields) = spec.as_document() else {
            fail!(Code::BAD_VALUE, "$text needs an object")
        };
        let (mut search, mut language, mut sensitivity) = (None, None, Sensitivity::default());
        for (name, value) in fields {
            match (name.as_bytes(), value) {
                (b"$search", ValueRef::String(text)) => search = Some(text.into()),
                (b"$language", ValueRef::String(name)) => {
                    language = Language::named(&name);
                    if language.is_none() && !name.is_empty() {
                        fail!(Code::BAD_VALUE, "$text does not know the language '{name}'");
                    }
                }
                (b"$caseSensitive", ValueRef::Bool(is_set)) => sensitivity.case = is_set,
                (b"$diacriticSensitive", ValueRef::Bool(is_set)) => sensitivity.diacritics = is_set,
                (b"$search" | b"$language" | b"$caseSensitive" | b"$diacriticSensitive", _) => {
                    fail!(Code::TYPE_MISMATCH, "{name} cannot be of type {}", value.type_name())
                }
                _ => fail!(Code::BAD_VALUE, "$text has no argument '{name}'"),
            }
        }
        let Some(search) = search else { fail!(Code::NO_SUCH_KEY, "$text needs $search") };
        Ok(Self { search, language, sensitivity })
    }
}

/// A part of a search string: a phrase in quotes, or text without spaces.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Clause<'a> {
    pub(super) text: &'a str,
    pub(super) is_phrase: bool,
    /// Whether a `-` after a space precedes the text.
    pub(super) is_negated: bool,
}

/// Splits a search string. A quote that is not closed separates words.
pub(super) fn clauses(mut rest: &str) -> impl Iterator<Item = Clause<'_>> {
    let mut is_first = true;
    std::iter::from_fn(move || {
        let start = rest.trim_start();
        let follows_space = std::mem::take(&mut is_first) || start.len() < rest.len();
        let negated = start.strip_prefix('-').filter(|_| follows_space);
        let body = negated.unwrap_or(start);
        let quoted = body.strip_prefix('"');
        let phrase = quoted.and_then(|quoted| quoted.split_once('"'));
        let text;
        (text, rest) = phrase.unwrap_or_else(|| {
            let body = quoted.unwrap_or(body);
            body.split_at(
                body.find(|it: char| it.is_whitespace() || it == '"').unwrap_or(body.len()),
            )
        });
        let clause = Clause { text, is_phrase: phrase.is_some(), is_negated: negated.is_some() };
        (!start.is_empty()).then_some(clause)
    })
}
