//! Size-limited regular expressions from Kafka clients. They use the syntax of the `regex` crate,
//! which is nearly the RE2 of Kafka's brokers.

use crate::classic::Refused;
use regex::{Regex, RegexBuilder};

/// Longest pattern, in bytes.
const BYTES_MAX: usize = 1_024;
/// Maximum size of a compiled pattern, in bytes.
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Compiles a pattern that must match the whole name.
///
/// # Errors
/// [`Refused::TooLong`] and [`Refused::Pattern`].
pub fn compile_anchored(pattern: &str) -> Result<Regex, Refused> {
    if pattern.len() > BYTES_MAX {
        return Err(Refused::TooLong { what: "a pattern", max: BYTES_MAX });
    }
    let compile = |pattern: &str| RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build();
    // The pattern must be valid by itself, or `a)|(b` would escape the anchors.
    let regex = compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")));
    regex.map_err(|error| Refused::Pattern { why: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_cannot_escape_the_anchors() {
        assert!(matches!(compile_anchored("a)|(b"), Err(Refused::Pattern { .. })));
        let regex = compile_anchored("a|ab").expect("valid pattern");
        assert!(regex.is_match("ab") && !regex.is_match("abc"));
    }
}
