//! Splits text into words, and turns each into a term: its stem without case and diacritics.

use std::borrow::Cow;

use icu_normalizer::DecomposingNormalizerBorrowed;
use icu_properties::{
    CodePointSetData,
    props::{Dash, Diacritic, PatternSyntax, QuotationMark, TerminalPunctuation},
};

use super::language::Language;
use crate::{Context, Result};

/// The work of looking up and stemming one word.
const WORD_STEPS: usize = 40;

/// The differences between letters that a search respects. An index respects none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sensitivity {
    pub(super) case: bool,
    pub(super) diacritics: bool,
}

/// The rules by which text becomes terms.
#[derive(Clone, Copy, Debug)]
pub(super) struct Analyzer {
    pub(super) language: Language,
    pub(super) sensitivity: Sensitivity,
}

impl Analyzer {
    /// Returns the analyzer for the keys of an index.
    pub(super) fn insensitive(language: Language) -> Self {
        Self { language, sensitivity: Sensitivity::default() }
    }

    /// Visits the term of each word that is not a stop word.
    pub(super) fn terms(
        self,
        text: &str,
        context: &Context,
        mut visit: impl FnMut(&str) -> Result<()>,
    ) -> Result<()> {
        charge_pass(text, context)?;
        for word in text.split(|letter| self.is_delimiter(letter)).filter(|word| !word.is_empty()) {
            context.charge(WORD_STEPS)?;
            let word = if word.contains('’') {
                word.replace('’', "'").into()
            } else {
                Cow::from(word)
            };
            let word = word.trim_matches('\'');
            let lower = self.lower_case(word);
            if self.language.is_stop_word(&lower) {
                continue;
            }
            let stem = self.language.stem(if self.sensitivity.case { word } else { &lower });
            let term = self.without_diacritics(stem);
            if !term.is_empty() {
                visit(&term)?;
            }
        }
        Ok(())
    }

    /// Returns the form in which phrases are compared.
    pub(super) fn fold<'a>(self, text: &'a str, context: &Context) -> Result<Cow<'a, str>> {
        charge_pass(text, context)?;
        let text = if self.sensitivity.case { text.into() } else { self.lower_case(text) };
        Ok(self.without_diacritics(text))
    }

    fn is_delimiter(self, letter: char) -> bool {
        match letter {
            '\'' | '’' => !self.language.keeps_apostrophes(),
            _ if letter.is_ascii() => !letter.is_ascii_alphanumeric() && letter != '_',
            _ => {
                letter.is_whitespace()
                    || CodePointSetData::new::<PatternSyntax>().contains(letter)
                    || CodePointSetData::new::<TerminalPunctuation>().contains(letter)
                    || CodePointSetData::new::<QuotationMark>().contains(letter)
                    || CodePointSetData::new::<Dash>().contains(letter)
            }
        }
    }

    fn lower_case(self, text: &str) -> Cow<'_, str> {
        if text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
            return text.into();
        }
        let simplify = |letter| match letter {
            'I' if self.language.has_dotless_i() => 'ı',
            'İ' => 'i',
            'ς' => 'σ',
            _ => letter,
        };
        text.chars().map(simplify).flat_map(char::to_lowercase).collect()
    }

    fn without_diacritics(self, text: Cow<'_, str>) -> Cow<'_, str> {
        if self.sensitivity.diacritics || text.is_ascii() {
            return text;
        }
        let diacritics = CodePointSetData::new::<Diacritic>();
        let letters = DecomposingNormalizerBorrowed::new_nfd().normalize_iter(text.chars());
        letters.filter(|letter| letter.is_ascii() || !diacritics.contains(*letter)).collect()
    }
}

/// Counts the work of one pass over `text`, which needs Unicode's tables unless it is ASCII.
fn charge_pass(text: &str, context: &Context) -> Result<()> {
    context.charge(1 + if text.is_ascii() { text.len() / 2 } else { 2 * text.len() })
}
