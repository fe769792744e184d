//! Collation: the order of strings in a language.
//!
//! Sort keys change with the version of ICU4X, so they never go into a log.

mod locale;

use std::{cmp::Ordering, fmt, sync::Arc};

use icu_collator::{
    CollatorBorrowed,
    options::{AlternateHandling, CaseLevel, CollatorOptions, MaxVariable, Strength},
    preferences::{CollationCaseFirst as CaseFirst, CollationNumericOrdering as Numeric},
};
use millpond_bson::{Document, StrRef, ValueRef, doc};

use crate::{Code, Error, Result, argument::lenient_integer, error::fail};

/// The version in MongoDB's collation documents, and so in dumps.
const VERSION: &str = "57.1";

const STRENGTHS: &[(i32, Strength)] = &[
    (1, Strength::Primary),
    (2, Strength::Secondary),
    (3, Strength::Tertiary),
    (4, Strength::Quaternary),
    (5, Strength::Identical),
];
const CASE_LEVELS: &[(bool, CaseLevel)] = &[(false, CaseLevel::Off), (true, CaseLevel::On)];
const NUMERICS: &[(bool, Numeric)] = &[(false, Numeric::False), (true, Numeric::True)];
const CASE_FIRSTS: &[(&str, CaseFirst)] =
    &[("off", CaseFirst::False), ("upper", CaseFirst::Upper), ("lower", CaseFirst::Lower)];
const ALTERNATES: &[(&str, AlternateHandling)] =
    &[("non-ignorable", AlternateHandling::NonIgnorable), ("shifted", AlternateHandling::Shifted)];
const MAX_VARIABLES: &[(&str, MaxVariable)] =
    &[("punct", MaxVariable::Punctuation), ("space", MaxVariable::Space)];

/// A parsed collation. Clones are cheap.
#[derive(Clone)]
pub struct Collator {
    icu: Arc<CollatorBorrowed<'static>>,
    spec: Document,
}

impl Collator {
    /// Parses a collation document. Returns `None` if it is empty or its locale is `simple`.
    ///
    /// Fails for unknown fields, wrong types, unknown locales and options that contradict.
    pub fn parse(spec: &Document) -> Result<Option<Self>> {
        let mut settings = Settings::default();
        spec.iter().try_for_each(|(name, value)| settings.set(Setting { name, value }))?;
        match settings.locale {
            None if spec.is_empty() => Ok(None),
            None => fail!(Code::IDL_FAILED_TO_PARSE, "the field 'collation.locale' is required"),
            Some("simple") => Ok(None),
            Some(locale) => settings.build(locale).map(Some),
        }
    }

    /// Returns the collation document with all defaults filled in.
    pub fn spec(&self) -> &Document {
        &self.spec
    }
}

impl millpond_bson::Collator for Collator {
    fn compare(&self, a: &[u8], b: &[u8]) -> Ordering {
        self.icu.compare_utf8(a, b)
    }

    fn write_sort_key(&self, text: &[u8], out: &mut Vec<u8>) {
        let Ok(()) = self.icu.write_sort_key_utf8_to(text, out);
    }
}

impl PartialEq for Collator {
    fn eq(&self, other: &Self) -> bool {
        self.spec == other.spec
    }
}

impl fmt::Debug for Collator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Collator({})", self.spec)
    }
}

/// The fields of a collation document. The locale has defaults for the absent ones.
#[derive(Default)]
struct Settings<'a> {
    locale: Option<&'a str>,
    options: CollatorOptions,
    case_first: Option<CaseFirst>,
    numeric: Option<Numeric>,
    backwards: Option<bool>,
    /// Only reported: ICU4X always normalizes.
    normalization: Option<bool>,
    version: Option<&'a str>,
}

impl<'a> Settings<'a> {
    fn set(&mut self, field: Setting<'a>) -> Result<()> {
        let (text, flag) = (ValueRef::as_str, ValueRef::as_bool);
        let number = |value| lenient_integer(value).map(|n| i32::try_from(n).unwrap_or(0));
        match field.name.as_bytes() {
            b"locale" => self.locale = field.optional(text)?,
            b"strength" => self.options.strength = field.choice(number, STRENGTHS)?,
            b"caseLevel" => self.options.case_level = field.choice(flag, CASE_LEVELS)?,
            b"alternate" => self.options.alternate_handling = field.choice(text, ALTERNATES)?,
            b"maxVariable" => self.options.max_variable = field.choice(text, MAX_VARIABLES)?,
            b"caseFirst" => self.case_first = field.choice(text, CASE_FIRSTS)?,
            b"numericOrdering" => self.numeric = field.choice(flag, NUMERICS)?,
            b"backwards" => self.backwards = Some(field.read(flag)?),
            b"normalization" => self.normalization = field.optional(flag)?,
            b"version" => self.version = field.optional(text)?,
            _ => fail!(Code::IDL_UNKNOWN_FIELD, "the field 'collation.{}' is unknown", field.name),
        }
        Ok(())
    }

    fn build(&self, locale: &str) -> Result<Collator> {
        let backwards = self.backwards.unwrap_or(locale == "fr_CA");
        let mut preferences = locale::preferences(locale, backwards)?;
        preferences.case_first = self.case_first;
        preferences.numeric_ordering = self.numeric;
        let icu = CollatorBorrowed::try_new(preferences, self.options)
            .map_err(|error| Error::bad_value(format!("cannot load locale '{locale}': {error}")))?;
        let options = icu.resolved_options();
        let sees_case =
            options.strength > Strength::Secondary || options.case_level == CaseLevel::On;
        if self.version.is_some_and(|version| version != VERSION) {
            fail!(Code::INCOMPATIBLE_COLLATION_VERSION, "the collation version must be {VERSION}");
        } else if backwards && options.strength == Strength::Primary {
            fail!(Code::BAD_VALUE, "'backwards' needs a collation strength above 1");
        } else if options.case_first != CaseFirst::False && !sees_case {
            fail!(Code::BAD_VALUE, "'caseFirst' needs 'caseLevel' or a collation strength above 2");
        }
        let spec = doc! {
            "locale": locale,
            "caseLevel": name_of(options.case_level, CASE_LEVELS),
            "caseFirst": name_of(options.case_first, CASE_FIRSTS),
            "strength": name_of(options.strength, STRENGTHS),
            "numericOrdering": name_of(options.numeric, NUMERICS),
            "alternate": name_of(options.alternate_handling, ALTERNATES),
            "maxVariable": name_of(options.max_variable, MAX_VARIABLES),
            "normalization": self.normalization.unwrap_or(false),
            "backwards": backwards,
            "version": VERSION,
        };
        Ok(Collator { icu: Arc::new(icu), spec })
    }
}

fn name_of<N: Copy, T: PartialEq>(value: T, choices: &[(N, T)]) -> Option<N> {
    choices.iter().find(|(_, choice)| *choice == value).map(|(name, _)| *name)
}

/// One field of a collation document.
struct Setting<'a> {
    name: StrRef<'a>,
    value: ValueRef<'a>,
}

impl<'a> Setting<'a> {
    fn read<T>(&self, convert: fn(ValueRef<'a>) -> Option<T>) -> Result<T> {
        let Self { name, value } = *self;
        convert(value).ok_or_else(|| {
            Error::type_mismatch(format!("'collation.{name}' cannot be of type {}", value.kind()))
        })
    }

    fn optional<T>(&self, convert: fn(ValueRef<'a>) -> Option<T>) -> Result<Option<T>> {
        if self.value.is_nullish() { Ok(None) } else { self.read(convert).map(Some) }
    }

    fn choice<N: PartialEq, T: Copy>(
        &self,
        convert: fn(ValueRef<'a>) -> Option<N>,
        choices: &[(N, T)],
    ) -> Result<Option<T>> {
        let Some(given) = self.optional(convert)? else { return Ok(None) };
        match choices.iter().find(|(name, _)| *name == given) {
            Some((_, choice)) => Ok(Some(*choice)),
            None => fail!(Code::BAD_VALUE, "'collation.{}' cannot be {}", self.name, self.value),
        }
    }
}
