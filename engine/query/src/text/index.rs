//! The definition of a text index, and the strings and terms that it finds in a document.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{Document, DocumentBuilder, DocumentRef, Str, ValueRef, doc, key};

use super::{analyzer::Analyzer, language::Language};
use crate::{Code, Context, Error, Path, Result, error::fail};

/// The name that stands for all fields.
const WILDCARD: &str = "$**";
const WEIGHT_MAX: i64 = 99_999;
const WEIGHTS_MAX: usize = 1000;
/// A key holds only this much of a term. Queries compare the whole term in the document.
pub(super) const KEY_TERM_BYTES_MAX: usize = 256;
/// The memory of a key in a set, besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;
/// The factor for a string that is nothing but the term.
const WHOLE_STRING_BOOST: f64 = 1.1;
/// MongoDB's `CannotBuildIndexKeys`.
const CANNOT_BUILD_INDEX_KEYS: i32 = 201;

/// A text index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextIndex {
    /// The fields before the text, whose values lead each key.
    prefix: Vec<Path>,
    /// The weight of each indexed path, and of [`WILDCARD`].
    weights: BTreeMap<Vec<u8>, i32>,
    language: Language,
    /// The field by which a document or an embedded document names its own language.
    language_field: Str,
    /// Whether a key ends with the score of its term. MongoDB's unique index compares that too.
    has_scores: bool,
    key: Document,
    options: Document,
}

/// An indexed string of a document.
pub(super) struct Passage<'a> {
    pub(super) text: &'a str,
    pub(super) language: Language,
    pub(super) weight: f64,
}

impl Passage<'_> {
    /// Returns the score of a term that is `count` of the `total` terms of the passage.
    pub(super) fn score(&self, term: &str, count: i32, total: i32) -> f64 {
        // Each further occurrence counts half as much as the one before.
        let frequency = 2.0 - 0.5_f64.powi(count - 1);
        let share = 0.5 + 0.5 * f64::from(count) / f64::from(total);
        let boost = if self.text.eq_ignore_ascii_case(term) { WHOLE_STRING_BOOST } else { 1.0 };
        self.weight * frequency * share * boost
    }
}

impl TextIndex {
    /// The options of an index that only a text index has.
    pub const OPTIONS: [&str; 4] =
        ["weights", "default_language", "language_override", "textIndexVersion"];

    /// Returns whether the specification of an index describes a text index.
    pub fn is_described_by(spec: &Document) -> bool {
        key_of(spec).iter().any(|(_, kind)| kind.as_str() == Some("text"))
    }

    /// Parses the specification of an index, as `createIndexes` takes it or `listIndexes` lists it.
    pub fn parse(spec: &Document) -> Result<Self> {
        let mut weights = BTreeMap::new();
        let (key, prefix) = parse_key(key_of(spec), &mut weights)?;
        parse_weights(spec.get("weights"), &mut weights)?;
        let language_name = string(spec, "default_language", "english")?;
        let Some(language) = Language::named(&language_name) else {
            return Err(invalid(format!("does not know the language '{language_name}'")));
        };
        let language_field = string(spec, "language_override", "language")?;
        if matches!(language_field.first(), None | Some(b'$')) || language_field.contains(&b'.') {
            return Err(invalid("needs a plain field name as 'language_override'"));
        }
        match spec.get("textIndexVersion") {
            None => {}
            Some(version) if !version.is_number() => {
                return Err(Error::type_mismatch("'textIndexVersion' must be a number"));
            }
            Some(version) => match version.as_i32() {
                // The index is built again, so it gets the newest version, and is listed with that.
                Some(1..=3) => {}
                _ => return Err(invalid(format!("cannot have the version {version}"))),
            },
        }
        let options = doc! {
            "weights": weights.iter().collect::<Document>(),
            "default_language": language_name,
            "language_override": language_field,
            "textIndexVersion": 3,
        };
        let has_scores = spec.get("unique").is_some_and(|it| it.is_truthy());
        Ok(Self { prefix, weights, language, language_field, has_scores, key, options })
    }

    /// Returns the key pattern as it is listed: `_fts` and `_ftsx` replace the text fields.
    pub fn key(&self) -> &Document {
        &self.key
    }

    /// Returns all of [`OPTIONS`](Self::OPTIONS) as they are listed.
    pub fn options(&self) -> &Document {
        &self.options
    }

    /// Returns the fields that a query must compare for equality.
    pub fn prefix(&self) -> &[Path] {
        &self.prefix
    }

    /// Returns the keys of a document: for each term, the values of the prefix, the term and, if the
    /// index is unique, its score.
    ///
    /// # Errors
    /// A field of the prefix is an array, or the document names an unknown language.
    pub fn keys(&self, document: &Document, context: &Context) -> Result<BTreeSet<Vec<u8>>> {
        let _evaluation = context.begin();
        let mut prefix = Vec::new();
        for path in &self.prefix {
            key::append(&mut prefix, prefix_value(document, path, context)?);
        }
        if self.has_scores {
            let scores = self.scores(document, context)?.into_iter();
            return Ok(scores.map(|(term, score)| scored_key(&prefix, &term, score)).collect());
        }
        let mut keys = BTreeSet::new();
        self.passages(document.view(), context, &mut |passage| {
            Analyzer::insensitive(passage.language).terms(passage.text, context, |term| {
                let key = term_key(&prefix, term);
                let bytes = KEY_OVERHEAD_BYTES + key.len();
                context.charge(bytes / 32)?;
                if keys.insert(key) { context.allocate(bytes) } else { Ok(()) }
            })
        })?;
        Ok(keys)
    }

    /// Returns the values of the fields of a key that ends with a score.
    pub fn values_of(
        &self,
        document: &Document,
        key: &[u8],
        context: &Context,
    ) -> Result<Document> {
        let (mut prefix, mut values) = (Vec::new(), DocumentBuilder::new());
        for (path, (name, _)) in self.prefix.iter().zip(&self.key) {
            let value = prefix_value(document, path, context)?;
            key::append(&mut prefix, value);
            values.append(name, value);
        }
        let mut scores = self.scores(document, context)?.into_iter();
        let (term, score) = scores.find(|it| scored_key(&prefix, &it.0, it.1) == key).unzip();
        values.append("_fts", term).append("_ftsx", score);
        Ok(values.finish())
    }

    /// Returns the score of each term of a document.
    fn scores(&self, document: &Document, context: &Context) -> Result<BTreeMap<String, f64>> {
        let mut scores = BTreeMap::<String, f64>::new();
        self.passages(document.view(), context, &mut |passage| {
            let (mut counts, mut total) = (BTreeMap::<String, i32>::new(), 0);
            Analyzer::insensitive(passage.language).terms(passage.text, context, |term| {
                total += 1;
                *counts.entry(term.into()).or_default() += 1;
                context.charge(2)?;
                context.allocate(KEY_OVERHEAD_BYTES + term.len())
            })?;
            for (term, count) in counts {
                let score = passage.score(&term, count, total);
                *scores.entry(term).or_default() += score;
            }
            Ok(())
        })?;
        Ok(scores)
    }

    pub(super) fn language(&self) -> Language {
        self.language
    }

    /// Visits the indexed strings of a document.
    pub(super) fn passages(
        &self,
        document: DocumentRef<'_>,
        context: &Context,
        visit: &mut dyn FnMut(Passage<'_>) -> Result<()>,
    ) -> Result<()> {
        let other_weight = self.weights.get(WILDCARD.as_bytes()).copied();
        Walk { index: self, other_weight, path: Vec::new(), context, visit }
            .fields(document, self.language)
    }
}

/// Returns the key of a term after the encoded values of the prefix.
pub(super) fn term_key(prefix: &[u8], term: &str) -> Vec<u8> {
    let mut key = prefix.to_vec();
    key::append(&mut key, &term[..term.floor_char_boundary(KEY_TERM_BYTES_MAX)]);
    key
}

/// A walk through a document. Its recursion follows the nesting, which BSON bounds.
fn scored_key(prefix: &[u8], term: &str, score: f64) -> Vec<u8> {
    let mut key = term_key(prefix, term);
    key::append(&mut key, score);
    key
}

struct Walk<'a> {
    index: &'a TextIndex,
    /// The weight of the fields that have none of their own, if these are indexed.
    other_weight: Option<i32>,
    /// The dotted path of the current value.
    path: Vec<u8>,
    context: &'a Context,
    visit: &'a mut dyn FnMut(Passage<'_>) -> Result<()>,
}

impl Walk<'_> {
    fn fields(&mut self, fields: DocumentRef<'_>, inherited: Language) -> Result<()> {
        let language_field = &self.index.language_field;
        let language = match self.context.field(fields, language_field)? {
            None => inherited,
            Some(ValueRef::String(name)) => Language::named(&name).ok_or_else(|| {
                Error::new(17262, format!("language override unsupported: {name}"))
            })?,
            Some(_) => fail!(17261, "the language override '{language_field}' must be a string"),
        };
        let parent_len = self.path.len();
        for (name, value) in fields {
            self.context.charge_skip(&name, value)?;
            if self.other_weight.is_none() || name != *language_field {
                self.path.extend_from_slice(&name);
                self.value(value, language)?;
                self.path.truncate(parent_len);
            }
        }
        Ok(())
    }

    fn value(&mut self, value: ValueRef<'_>, language: Language) -> Result<()> {
        self.context.charge(4)?;
        match value {
            ValueRef::String(text) => {
                let weight = self.index.weights.get(&self.path).copied().or(self.other_weight);
                let Some(weight) = weight else { return Ok(()) };
                (self.visit)(Passage {
                    text: &text.to_str_lossy(),
                    language,
                    weight: weight.into(),
                })
            }
            ValueRef::Document(fields) => {
                self.path.push(b'.');
                if self.has_indexed_paths() {
                    self.fields(fields, language)?;
                }
                self.path.pop();
                Ok(())
            }
            ValueRef::Array(items) if self.has_indexed_paths() => {
                // A path does not lead into an array within an array.
                let enters_arrays = self.other_weight.is_some();
                items.iter().try_for_each(|item| match item {
                    ValueRef::Array(_) if !enters_arrays => self.context.charge(1),
                    _ => self.value(item, language),
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether any indexed path starts with the current one.
    fn has_indexed_paths(&self) -> bool {
        let mut later = self.index.weights.range::<Vec<u8>, _>(&self.path..);
        self.other_weight.is_some()
            || later.next().is_some_and(|(path, _)| path.starts_with(&self.path))
    }
}

fn prefix_value<'a>(
    document: &'a Document,
    path: &Path,
    context: &Context,
) -> Result<ValueRef<'a>> {
    let mut value = ValueRef::from(document);
    for name in path.parts() {
        value = context.field(value.as_document().unwrap_or_default(), name)?.unwrap_or_default();
        if value.as_array().is_some() {
            fail!(CANNOT_BUILD_INDEX_KEYS, "the field '{path}' of a text index contains an array");
        }
    }
    context.charge_for(value)?;
    Ok(value)
}

fn key_of(spec: &Document) -> DocumentRef<'_> {
    spec.get("key").and_then(ValueRef::as_document).unwrap_or_default()
}

/// Returns the listed form of a key pattern and its prefix, and gives each text field the weight 1.
fn parse_key(
    pattern: DocumentRef<'_>,
    weights: &mut BTreeMap<Vec<u8>, i32>,
) -> Result<(Document, Vec<Path>)> {
    let (mut key, mut prefix) = (DocumentBuilder::new(), Vec::new());
    let (mut has_text, mut has_suffix) = (false, false);
    for (name, kind) in pattern {
        if kind.as_str() == Some("text") {
            if has_suffix {
                return Err(invalid("needs its text fields next to each other"));
            } else if !std::mem::replace(&mut has_text, true) {
                key.append("_fts", "text").append("_ftsx", 1);
            }
            if name != "_fts" {
                weights.insert(name.to_vec(), 1);
            }
        } else if !matches!(kind.as_i32(), Some(1 | -1)) || name == "_fts" {
            return Err(invalid(format!("cannot have the field '{name}' of the kind {kind}")));
        } else if name != "_ftsx" {
            let path = Path::parse(name).map_err(|_| invalid(format!("cannot index '{name}'")))?;
            key.append(name, kind);
            has_suffix = has_text;
            prefix.extend((!has_text).then_some(path));
        }
    }
    Ok((key.finish(), prefix))
}

fn parse_weights(spec: Option<ValueRef<'_>>, weights: &mut BTreeMap<Vec<u8>, i32>) -> Result<()> {
    match spec {
        None => {}
        Some(ValueRef::Document(fields)) => {
            for (name, weight) in fields.iter().take(WEIGHTS_MAX + 1) {
                let Some(weight @ 1..=WEIGHT_MAX) =
                    weight.as_number().map(|it| it.saturate_to_i64())
                else {
                    return Err(invalid(format!("needs weights from 1 to {WEIGHT_MAX}")));
                };
                weights.insert(name.to_vec(), weight as i32);
            }
        }
        Some(ValueRef::String(name)) if name == WILDCARD => _ = weights.insert(name.to_vec(), 1),
        Some(ValueRef::String(_) | ValueRef::Array(_)) => {
            return Err(invalid("needs an object as 'weights'"));
        }
        Some(_) => return Err(Error::type_mismatch("'weights' must be an object")),
    }
    if !(1..=WEIGHTS_MAX).contains(&weights.len()) {
        return Err(invalid(format!("needs 1 to {WEIGHTS_MAX} fields")));
    }
    match weights.keys().find(|name| *name != WILDCARD.as_bytes() && Path::parse(name).is_err()) {
        Some(name) => Err(invalid(format!("cannot index '{}'", String::from_utf8_lossy(name)))),
        None => Ok(()),
    }
}

fn string(spec: &Document, name: &str, default: &'static str) -> Result<Str> {
    match spec.get(name) {
        None => Ok(Str::from_static(default)),
        Some(ValueRef::String(text)) => Ok(text.as_bytes().into()),
        Some(_) => fail!(Code::TYPE_MISMATCH, "'{name}' must be a string"),
    }
}

fn invalid(problem: impl std::fmt::Display) -> Error {
    Error::new(Code::CANNOT_CREATE_INDEX, format!("a text index {problem}"))
}
