//! Regular expressions with the syntax and options of PCRE.
//!
//! Most patterns run on `regex`, in linear time. Those with look-around, back-references or atomic
//! groups run on `fancy-regex`. Neither reports its memory or work, but both accept limits. So a
//! pattern is tried under growing limits, and each attempt is charged as if it had reached its own.

mod translate;

use std::{ops::Range, sync::OnceLock};

use fancy_regex::BytesMode;

use self::translate::{Engine, Translation, invalid, translate};
use crate::{Code, Context, Result, error::fail};

const PATTERN_BYTES_MAX: usize = 16 << 10;
const AUTOMATON_BYTES_LIMITS: [usize; 5] = [16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];
const BACKTRACK_LIMITS: [usize; 4] = [1 << 8, 1 << 12, 1 << 16, 1 << 20];

/// The byte ranges of a match and of its groups.
type Captures = Vec<Option<Range<usize>>>;

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub struct Pattern {
    translation: Box<Translation>,
    linear: Option<regex::bytes::Regex>,
    /// One program for each of [`BACKTRACK_LIMITS`], compiled on first use.
    backtracking: [OnceLock<Box<fancy_regex::Regex>>; BACKTRACK_LIMITS.len()],
    automaton_bytes: usize,
}

impl Pattern {
    /// Compiles a pattern of at most 16 KiB with options out of `imsux`.
    ///
    /// Fails with code 51091 for an invalid or too large pattern, and 51108 for an unknown option.
    pub fn new(pattern: &[u8], options: &[u8], context: &Context) -> Result<Self> {
        if pattern.contains(&0) {
            fail!(Code::BAD_VALUE, "a regular expression must not contain a null byte");
        } else if let Some(option) = options.iter().find(|option| !b"imsux".contains(option)) {
            fail!(51108, "invalid flag in regex options: {}", option.escape_ascii());
        } else if pattern.len() > PATTERN_BYTES_MAX {
            return Err(invalid("the pattern is longer than 16 KiB"));
        }
        context.charge(options.len() + 16 * pattern.len())?;
        let pattern = str::from_utf8(pattern).map_err(invalid)?;
        let mut compiled = Self {
            translation: Box::new(translate(pattern, options, Engine::Backtracking)?),
            linear: None,
            backtracking: Default::default(),
            automaton_bytes: 0,
        };
        let linear = translate(pattern, options, Engine::Linear)?.source;
        let mut result = Ok(());
        for automaton_bytes in AUTOMATON_BYTES_LIMITS {
            compiled.automaton_bytes = automaton_bytes;
            result = compiled.compile(&linear, context);
            if result.is_ok() {
                break;
            }
        }
        result.map(|()| compiled)
    }

    /// Returns an estimate of the memory of the pattern and its caches.
    pub fn memory_bytes(&self) -> usize {
        let automata = if self.linear.is_some() { 1 } else { self.translation.pieces };
        (3 + automata + self.translation.captures) * self.automaton_bytes
    }

    /// Returns whether the pattern occurs in `text`. Fails if the search takes too much work.
    pub fn is_match(&self, text: &[u8], context: &Context) -> Result<bool> {
        context.charge(self.scan_steps(text.len()))?;
        match self.linear_for(text) {
            Some(regex) => Ok(regex.is_match(text)),
            None => self.backtrack(text.len(), context, |regex| regex.is_match(text).ok()),
        }
    }

    /// Returns the byte ranges of the first match at or after `start`, and then of its groups.
    pub fn captures_at(
        &self,
        text: &[u8],
        start: usize,
        context: &Context,
    ) -> Result<Option<Captures>> {
        let Some(rest) = text.len().checked_sub(start) else { return Ok(None) };
        context.afford(self.scan_steps(rest))?;
        let found: Option<Captures> = match self.linear_for(text) {
            Some(regex) => regex
                .captures_at(text, start)
                .map(|groups| groups.iter().map(|group| Some(group?.range())).collect()),
            None => self.backtrack(rest, context, |regex| {
                let found = regex.captures_from_pos(text, start).ok()?;
                Some(found.map(|groups| groups.iter().map(|group| Some(group?.range())).collect()))
            })?,
        };
        let whole = found.as_ref().and_then(|groups| groups.first()?.clone());
        let scanned = whole.map_or(rest, |whole| whole.end.saturating_sub(start));
        context.charge(self.scan_steps(scanned + 1) + self.overrun_steps(rest))?;
        Ok(found)
    }

    fn compile(&mut self, linear: &str, context: &Context) -> Result<()> {
        if self.translation.needs_backtracking {
            return self.program(0, context).map(drop);
        }
        context.charge(self.compile_steps(1))?;
        let mut builder = regex::bytes::RegexBuilder::new(linear);
        builder.size_limit(self.automaton_bytes).dfa_size_limit(2 * self.automaton_bytes);
        // The lines before the last one quote the translation, which the client has not seen.
        let reason = |error: regex::Error| invalid(error.to_string().lines().last().unwrap_or(""));
        self.linear = Some(builder.build().map_err(reason)?);
        Ok(())
    }

    /// Returns the linear program if it is exact for `text`: its `$` ignores a final newline.
    fn linear_for(&self, text: &[u8]) -> Option<&regex::bytes::Regex> {
        self.linear.as_ref().filter(|_| !(self.translation.has_soft_end && text.ends_with(b"\n")))
    }

    fn program(&self, attempt: usize, context: &Context) -> Result<&fancy_regex::Regex> {
        if let Some(regex) = self.backtracking[attempt].get() {
            return Ok(regex);
        }
        context.charge(self.compile_steps(self.translation.pieces))?;
        let regex = fancy_regex::RegexBuilder::new(&self.translation.source)
            .bytes_mode(BytesMode::UnicodeBytes)
            .backtrack_limit(BACKTRACK_LIMITS[attempt])
            .delegate_size_limit(2 * self.automaton_bytes)
            .delegate_dfa_size_limit(self.automaton_bytes)
            .build()
            .map_err(invalid)?;
        Ok(self.backtracking[attempt].get_or_init(|| Box::new(regex)))
    }

    /// Runs `search`, which returns `None` when it reaches the limit, under growing limits.
    fn backtrack<T>(
        &self,
        text_bytes: usize,
        context: &Context,
        search: impl Fn(&fancy_regex::Regex) -> Option<T>,
    ) -> Result<T> {
        for (attempt, limit) in BACKTRACK_LIMITS.into_iter().enumerate() {
            let steps = self.scan_steps(1) + self.overrun_steps(text_bytes);
            context.charge(limit.saturating_mul(steps))?;
            if let Some(found) = search(self.program(attempt, context)?) {
                return Ok(found);
            }
        }
        fail!(51156, "the regular expression exceeds the limit of backtracking")
    }

    fn compile_steps(&self, automata: usize) -> usize {
        let Translation { captures, ignores_case, class_chars, .. } = *self.translation;
        let folded_chars = if ignores_case { class_chars } else { 0 };
        (self.automaton_bytes * (automata + captures) + folded_chars) / 2
    }

    /// Estimates one pass over a text.
    fn scan_steps(&self, text_bytes: usize) -> usize {
        2 + text_bytes.saturating_mul(self.translation.atoms) / 8
    }

    /// Estimates how far a repetition can read before what follows it fails to match.
    fn overrun_steps(&self, text_bytes: usize) -> usize {
        if self.translation.can_overrun { text_bytes / 128 } else { 0 }
    }
}
