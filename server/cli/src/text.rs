//! Escaping of client-supplied text for terminals and logs.

use std::borrow::Cow;

/// Escapes control characters other than newline and tab, so that the text cannot manipulate a
/// terminal.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_harmful(c) && c != '\n' && c != '\t')
}

/// Like `printable`, but also escapes newlines and tabs.
#[must_use]
pub fn printable_name(name: &str) -> Cow<'_, str> {
    escaped(name, is_harmful)
}

/// Returns whether `c` is a control, bidirectional or zero-width character.
fn is_harmful(c: char) -> bool {
    let is_format = matches!(
        c,
        '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    c.is_control() || is_format
}

fn escaped(text: &str, is_harmful: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_harmful) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_harmful(c) { escaped.extend(c.escape_unicode()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(printable("a\u{1b}[2Jb\u{9b}c\r"), "a\\u{1b}[2Jb\\u{9b}c\\u{d}");
        assert_eq!(printable("näme\tx\ny"), "näme\tx\ny");
        assert_eq!(printable_name("a\nb\u{202e}c"), "a\\u{a}b\\u{202e}c");
    }
}
