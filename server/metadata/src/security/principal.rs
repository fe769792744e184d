//! Mapping of a certificate's distinguished name to a user, as by Kafka's
//! `ssl.principal.mapping.rules` (KIP-371).

use regex::Regex;
use std::str::FromStr;

/// Maximum length of a mapped user name, in bytes. Each connection stores one.
const NAME_BYTES_MAX: usize = 1024;

/// Ordered mapping rules; the first match wins. Without rules, the distinguished name is the user
/// name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrincipalRules(pub Vec<Rule>);

/// One mapping rule: `DEFAULT`, or `RULE:pattern/replacement/` optionally followed by `L` or `U`
/// for lower or upper case.
///
/// The pattern uses the syntax of the `regex` crate and must match the whole name. `$1` refers to
/// its first capture group.
#[derive(Clone, Debug)]
pub struct Rule {
    text: String,
    /// `None` leaves the name unchanged.
    change: Option<(Regex, String, Case)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Kept,
    Lower,
    Upper,
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Rule {}

impl PrincipalRules {
    /// Maps a distinguished name (RFC 2253) to a user. Returns `None` if no rule matches, or if the
    /// result is empty or longer than [`NAME_BYTES_MAX`].
    #[must_use]
    pub fn user(&self, name: &str) -> Option<String> {
        let user = if self.0.is_empty() {
            Some(name.to_owned())
        } else {
            self.0.iter().find_map(|rule| rule.apply(name))
        };
        user.filter(|user| (1..=NAME_BYTES_MAX).contains(&user.len()))
    }
}

impl Rule {
    fn apply(&self, name: &str) -> Option<String> {
        let Some((pattern, with, case)) = &self.change else { return Some(name.to_owned()) };
        let found = pattern.captures(name)?;
        let mut user = String::new();
        found.expand(with, &mut user);
        Some(match case {
            Case::Kept => user,
            Case::Lower => user.to_lowercase(),
            Case::Upper => user.to_uppercase(),
        })
    }
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "DEFAULT" {
            return Ok(Self { text: text.to_owned(), change: None });
        }
        let wrong = || {
            format!(
                "invalid rule `{text}`: expected DEFAULT, or RULE:pattern/replacement/ \
                 optionally followed by L or U for lower or upper case"
            )
        };
        let parts = split(text.strip_prefix("RULE:").ok_or_else(wrong)?);
        let [pattern, with, case] = &parts[..] else { return Err(wrong()) };
        let case = match case.as_str() {
            "" => Case::Kept,
            "L" => Case::Lower,
            "U" => Case::Upper,
            _ => return Err(wrong()),
        };
        let pattern =
            Regex::new(&format!("^(?:{pattern})$")).map_err(|e| format!("`{text}`: {e}"))?;
        Ok(Self { text: text.to_owned(), change: Some((pattern, groups(with), case)) })
    }
}

/// Splits `text` at slashes that are not escaped by a backslash.
fn split(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let part = parts.last_mut().expect("parts is never empty");
        match c {
            '/' => parts.push(String::new()),
            '\\' => match chars.next() {
                Some('/') => part.push('/'),
                other => part.extend(std::iter::once('\\').chain(other)),
            },
            c => part.push(c),
        }
    }
    parts
}

/// Converts a replacement to `regex` syntax (`$1` to `${1}`), so that a group reference ends at its
/// last digit.
fn groups(with: &str) -> String {
    let mut out = String::with_capacity(with.len() + 4);
    let mut rest = with;
    while let Some((before, after)) = rest.split_once('$') {
        let digits = after.len() - after.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        out.push_str(before);
        out.push_str(&if digits > 0 { format!("${{{}}}", &after[..digits]) } else { "$$".into() });
        rest = &after[digits..];
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(texts: &[&str]) -> PrincipalRules {
        PrincipalRules(texts.iter().map(|text| text.parse().expect("a rule")).collect())
    }

    /// Covers the examples in Kafka's documentation and names that match no rule.
    #[test]
    fn first_matching_rule_wins() {
        let name = "CN=serviceuser,OU=ServiceUsers,O=Unknown,L=Unknown,ST=Unknown,C=Unknown";
        assert_eq!(rules(&[]).user(name).as_deref(), Some(name));
        assert_eq!(
            rules(&[]).user(&"x".repeat(NAME_BYTES_MAX)).map(|user| user.len()),
            Some(NAME_BYTES_MAX)
        );
        assert_eq!(rules(&[]).user(&"x".repeat(NAME_BYTES_MAX + 1)), None);
        let some = rules(&[
            "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/",
            "RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L",
            "DEFAULT",
        ]);
        assert_eq!(some.user(name).as_deref(), Some("serviceuser"));
        assert_eq!(some.user("CN=Admin,OU=Admin,O=U,L=U,ST=U,C=U").as_deref(), Some("admin@admin"));
        assert_eq!(some.user("CN=other").as_deref(), Some("CN=other"));
        assert_eq!(rules(&["RULE:^CN=(.*?),.*$/$1/U"]).user("CN=ann,O=x").as_deref(), Some("ANN"));
        let strict = rules(&["RULE:CN=([a-z]+),O=x/$1x_$2$/"]);
        assert_eq!(
            strict.user("CN=ann,O=x").as_deref(),
            Some("annx_$"),
            "a group reference ends at its last digit; a missing group is empty"
        );
        for unmatched in ["CN=ann,O=xy", "O=x,CN=ann,O=x", "CN=ann", ""] {
            assert_eq!(strict.user(unmatched), None, "{unmatched}");
        }
        assert_eq!(rules(&["RULE:CN=(a\\/b)/$1\\/c/"]).user("CN=a/b").as_deref(), Some("a/b/c"));
        assert_eq!(
            rules(&["RULE:CN=(.*)/$2/"]).user("CN=a"),
            None,
            "an empty user name is rejected"
        );
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for text in
            ["", "default", "RULE:", "RULE:a/b", "RULE:a/b/X", "RULE:a/b/L/", "RULE:(/b/", "CN=a"]
        {
            assert!(text.parse::<Rule>().is_err(), "{text}");
        }
    }
}
