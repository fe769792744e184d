//! The languages of text search, with their stemmers and stop words.

use std::{borrow::Cow, collections::BTreeSet, sync::OnceLock};

use rust_stemmers::{Algorithm, Stemmer};

/// A longer word is not one of a language, and is left as it is.
const STEMMED_BYTES_MAX: usize = 128;

/// The name, the ISO 639-1 code and the Snowball stemmer of each language.
const LANGUAGES: [(&str, &str, Option<Algorithm>); 16] = [
    ("english", "en", Some(Algorithm::English)),
    ("none", "none", None),
    ("danish", "da", Some(Algorithm::Danish)),
    ("dutch", "nl", Some(Algorithm::Dutch)),
    ("finnish", "fi", Some(Algorithm::Finnish)),
    ("french", "fr", Some(Algorithm::French)),
    ("german", "de", Some(Algorithm::German)),
    ("hungarian", "hu", Some(Algorithm::Hungarian)),
    ("italian", "it", Some(Algorithm::Italian)),
    ("norwegian", "nb", Some(Algorithm::Norwegian)),
    ("portuguese", "pt", Some(Algorithm::Portuguese)),
    ("romanian", "ro", Some(Algorithm::Romanian)),
    ("russian", "ru", Some(Algorithm::Russian)),
    ("spanish", "es", Some(Algorithm::Spanish)),
    ("swedish", "sv", Some(Algorithm::Swedish)),
    ("turkish", "tr", Some(Algorithm::Turkish)),
];

static STOP_WORDS: [OnceLock<BTreeSet<&str>>; LANGUAGES.len()] =
    [const { OnceLock::new() }; LANGUAGES.len()];

/// A language of text search. The default is English.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Language(usize);

impl Language {
    /// Returns the language with a name or a code, in any case.
    pub(super) fn named(name: &[u8]) -> Option<Self> {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        LANGUAGES.iter().position(|(name, code, _)| is(name) || is(code)).map(Self)
    }

    /// Returns whether an apostrophe is part of a word, which the stemmer then handles.
    pub(super) fn keeps_apostrophes(self) -> bool {
        self.code() == "en"
    }

    /// Returns whether `I` and `İ` are different letters.
    pub(super) fn has_dotless_i(self) -> bool {
        self.code() == "tr"
    }

    /// Returns whether a word in lower case is too common to be searched for.
    pub(super) fn is_stop_word(self, word: &str) -> bool {
        let list = || {
            let code = if self.code() == "nb" { "no" } else { self.code() };
            // NLTK lists these as halves of contractions, or as auxiliaries.
            let words = ["can", "don", "haven", "just", "ma", "now", "will", "won"];
            let all = stop_words::lookup(code).unwrap_or_default().iter().copied();
            all.filter(|word| code != "en" || !words.contains(word)).collect()
        };
        STOP_WORDS[self.0].get_or_init(list).contains(word)
    }

    pub(super) fn stem(self, word: &str) -> Cow<'_, str> {
        match LANGUAGES[self.0].2 {
            Some(rules) if word.len() <= STEMMED_BYTES_MAX => Stemmer::create(rules).stem(word),
            _ => word.into(),
        }
    }

    fn code(self) -> &'static str {
        LANGUAGES[self.0].1
    }
}
