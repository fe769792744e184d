//! A `$text` query on one index: its terms and phrases, and the score of a document.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{DocumentRef, ValueRef};

use super::{
    analyzer::{Analyzer, Sensitivity},
    index::{KEY_TERM_BYTES_MAX, Passage, TextIndex, term_key},
    query::{Query, clauses},
};
use crate::{Code, Context, Result, error::fail};

/// The memory of a term or a phrase, besides its bytes.
const TERM_OVERHEAD_BYTES: usize = 64;

/// A `$text` query on the collection's text index.
#[derive(Debug)]
pub struct TextSearch {
    index: TextIndex,
    sensitivity: Sensitivity,
    /// The terms that select and score documents, as the index has them.
    terms: BTreeSet<String>,
    /// With the query's sensitivity: a match has one of these terms, and none of the excluded.
    wanted: BTreeSet<String>,
    excluded: BTreeSet<String>,
    /// A match has all of these phrases, and none of the excluded.
    phrases: Vec<String>,
    excluded_phrases: Vec<String>,
}

/// What the strings of a document have shown so far.
#[derive(Default)]
struct Findings {
    score: f64,
    has_wanted: bool,
    has_excluded: bool,
    phrases: BTreeSet<usize>,
}

impl TextSearch {
    /// Parses the argument of `$text`. Fails with `IndexNotFound` if the context has no text index.
    pub(crate) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let query = Query::parse(spec)?;
        let mut indexes = context.search_indexes().unwrap_or_default().iter();
        let Some(index) = indexes.find(|spec| TextIndex::is_described_by(spec)) else {
            fail!(Code::INDEX_NOT_FOUND, "text index required for $text query");
        };
        context.charge(index.byte_len())?;
        context.reserve(8 * index.byte_len())?;
        Self::new(&query, TextIndex::parse(index)?, context)
    }

    fn new(query: &Query, index: TextIndex, context: &Context) -> Result<Self> {
        let (language, sensitivity) =
            (query.language.unwrap_or(index.language()), query.sensitivity);
        let analyzer = Analyzer { language, sensitivity };
        let [mut terms, mut wanted, mut excluded] = [const { BTreeSet::new() }; 3];
        let (mut phrases, mut excluded_phrases) = (Vec::new(), Vec::new());
        let collect = |analyzer: Analyzer, text, set: &mut BTreeSet<String>| {
            analyzer.terms(text, context, |term| {
                set.insert(term.into());
                context.reserve(TERM_OVERHEAD_BYTES + term.len())
            })
        };
        context.charge(query.search.len() / 4)?;
        let search = query.search.to_str_lossy();
        for clause in clauses(&search) {
            if clause.is_phrase {
                context.reserve(TERM_OVERHEAD_BYTES + clause.text.len())?;
                let list = if clause.is_negated { &mut excluded_phrases } else { &mut phrases };
                list.push(analyzer.fold(clause.text, context)?.into_owned());
            }
            if !clause.is_negated {
                collect(Analyzer::insensitive(language), clause.text, &mut terms)?;
                collect(analyzer, clause.text, &mut wanted)?;
            } else if !clause.is_phrase {
                collect(analyzer, clause.text, &mut excluded)?;
            }
        }
        excluded_phrases.retain(|phrase| !phrase.is_empty());
        Ok(Self { index, sensitivity, terms, wanted, excluded, phrases, excluded_phrases })
    }

    /// Returns the keys after `prefix`, of which each match has at least one.
    pub(crate) fn keys(&self, prefix: &[u8], context: &Context) -> Result<BTreeSet<Vec<u8>>> {
        context.reserve(self.terms.len().saturating_mul(TERM_OVERHEAD_BYTES + prefix.len()))?;
        Ok(self.terms.iter().map(|term| term_key(prefix, term)).collect())
    }

    /// Returns whether each document that has one of the [keys](Self::keys) matches.
    pub(crate) fn is_decided_by_keys(&self) -> bool {
        self.sensitivity == Sensitivity::default()
            && self.excluded.is_empty()
            && self.phrases.is_empty()
            && self.excluded_phrases.is_empty()
            && self.terms.iter().all(|term| term.len() + char::MAX_LEN_UTF8 <= KEY_TERM_BYTES_MAX)
    }

    /// Returns the score of a document, or `None` if it does not match.
    pub(crate) fn score(
        &self,
        document: DocumentRef<'_>,
        context: &Context,
    ) -> Result<Option<f64>> {
        let mut found = Findings::default();
        self.index.passages(document, context, &mut |passage| {
            self.read_terms(&passage, &mut found, context)?;
            self.read_phrases(&passage, &mut found, context)
        })?;
        let has_all = found.has_wanted && found.phrases.len() == self.phrases.len();
        Ok((has_all && !found.has_excluded && found.score > 0.0).then_some(found.score))
    }

    fn read_terms(
        &self,
        passage: &Passage<'_>,
        found: &mut Findings,
        context: &Context,
    ) -> Result<()> {
        let mut check = |term: &str| {
            found.has_wanted |= self.wanted.contains(term);
            found.has_excluded |= self.excluded.contains(term);
            Ok(())
        };
        let is_sensitive = self.sensitivity != Sensitivity::default();
        if is_sensitive {
            self.analyzer(passage).terms(passage.text, context, &mut check)?;
        }
        let (mut counts, mut total) = (BTreeMap::<&str, i32>::new(), 0);
        Analyzer::insensitive(passage.language).terms(passage.text, context, |term| {
            total += 1;
            if let Some(term) = self.terms.get(term) {
                *counts.entry(term).or_default() += 1;
            }
            if is_sensitive { Ok(()) } else { check(term) }
        })?;
        for (term, count) in counts {
            found.score += passage.score(term, count, total);
        }
        Ok(())
    }

    fn read_phrases(
        &self,
        passage: &Passage<'_>,
        found: &mut Findings,
        context: &Context,
    ) -> Result<()> {
        if self.phrases.is_empty() && self.excluded_phrases.is_empty() {
            return Ok(());
        }
        let text = self.analyzer(passage).fold(passage.text, context)?;
        let has = |phrase: &str| {
            context.charge(2 + (text.len() + phrase.len()) / 8).map(|()| text.contains(phrase))
        };
        for (position, phrase) in self.phrases.iter().enumerate() {
            found.phrases.extend(has(phrase)?.then_some(position));
        }
        for phrase in &self.excluded_phrases {
            found.has_excluded |= has(phrase)?;
        }
        Ok(())
    }

    fn analyzer(&self, passage: &Passage<'_>) -> Analyzer {
        Analyzer { language: passage.language, sensitivity: self.sensitivity }
    }
}
