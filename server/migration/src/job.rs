//! The arguments of a runner.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The environment variable with the [`Job`] as JSON. Arguments would show passwords to all users.
pub const JOB_VARIABLE: &str = "MILLPOND_MIGRATION";

/// One run of a migration. It has no `Debug`, because it holds passwords.
#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The name of the migration.
    pub name: String,
    /// The other system.
    pub source: Source,
    /// The Millpond cluster.
    pub cluster: Cluster,
    /// What moves.
    pub selection: Selection,
    /// Whether to stop after the check.
    pub only_checks: bool,
    /// Whether progress and errors are printed as JSON.
    pub json: bool,
    /// Whether no progress is printed.
    pub quiet: bool,
}

/// The system that the data comes from.
#[derive(Serialize, Deserialize)]
pub enum Source {
    /// A replica set or a sharded cluster.
    MongoDb {
        /// Its connection string.
        uri: String,
        /// Whether the changes go back to it, after a cut-over.
        is_reverse: bool,
        /// Whether to copy everything again.
        restarts: bool,
    },
    /// A Kafka cluster.
    Kafka {
        /// `HOST:PORT` of some of its brokers.
        brokers: Vec<String>,
        /// A file with the properties of the connection.
        config: Option<PathBuf>,
    },
}

/// How to connect to a Millpond cluster.
#[derive(Serialize, Deserialize)]
pub struct Cluster {
    /// `HOST:PORT` of some of its nodes.
    pub servers: Vec<String>,
    /// The authority of their certificates, if they use TLS.
    pub tls_ca: Option<PathBuf>,
    /// The client's certificate and its key.
    pub tls_identity: Option<(PathBuf, PathBuf)>,
    /// A user and its password.
    pub login: Option<(String, String)>,
}

/// What a migration moves. In a pattern, `*` stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Selection {
    /// Patterns of names; empty for all.
    pub include: Vec<String>,
    /// Patterns of names that are left out.
    pub exclude: Vec<String>,
    /// Whether MongoDB's users and Kafka's ACLs are left out.
    pub skips_access: bool,
}

impl Selection {
    /// Whether something moves that has these names, such as a collection and its database.
    #[must_use]
    pub fn contains(&self, names: &[&str]) -> bool {
        let is_named = |pattern: &String| names.iter().any(|name| matches(pattern, name));
        (self.include.is_empty() || self.include.iter().any(is_named))
            && !self.exclude.iter().any(is_named)
    }

    /// Returns the patterns that match none of these names.
    pub fn idle_patterns(&self, names: &[&str]) -> impl Iterator<Item = &String> {
        let all = self.include.iter().chain(&self.exclude);
        all.filter(|pattern| !names.iter().any(|name| matches(pattern, name)))
    }

    /// Returns the selection of a migration that is continued with the flags `given`; `None` if they
    /// leave out what it has included.
    #[must_use]
    pub fn continued(&self, given: &Self) -> Option<Self> {
        let or = |new: &[String], old: &[String]| if new.is_empty() { old } else { new }.to_vec();
        let (include, exclude) =
            (or(&given.include, &self.include), or(&given.exclude, &self.exclude));
        let is_kept = include.is_empty() == self.include.is_empty()
            && self.include.iter().all(|it| include.contains(it));
        is_kept.then_some(Self {
            include,
            exclude,
            skips_access: self.skips_access || given.skips_access,
        })
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((inner, last)) = pattern.rsplit_once('*') else { return pattern == name };
    let mut parts = inner.split('*');
    let rest = name.strip_suffix(last).zip(parts.next());
    let rest = rest.and_then(|(rest, first)| rest.strip_prefix(first));
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continued_selection_keeps_what_is_not_given() {
        let of = |include: &str, exclude: &str| {
            let [include, exclude] =
                [include, exclude].map(|it| it.split_whitespace().map(Into::into).collect());
            Selection { include, exclude, skips_access: false }
        };
        assert_eq!(of("a", "").continued(&of("", "a.x")), Some(of("a", "a.x")));
        assert_eq!(of("a", "a.x").continued(&of("a b", "")), Some(of("a b", "a.x")));
        assert_eq!(of("a", "").continued(&of("b", "")), None);
        assert_eq!(of("", "").continued(&of("b", "")), None);
    }

    #[test]
    fn star_stands_for_any_text() {
        for (pattern, name, expected) in [
            ("shop", "shop", true),
            ("shop", "shop2", false),
            ("shop.*", "shop.", true),
            ("*", "", true),
            ("a*a", "a", false),
            ("*.log*_v*2", "db.logs_v12", true),
            ("*b*a*", "ab", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} and {name}");
        }
    }

    #[test]
    fn exclusion_takes_precedence() {
        let (include, exclude) = (vec!["shop".into()], vec!["*.log".into()]);
        let selection = Selection { include, exclude, skips_access: false };
        assert!(selection.contains(&["shop", "shop.orders"]));
        assert!(!selection.contains(&["shop", "shop.log"]));
        assert!(!selection.contains(&["blog", "blog.posts"]));
    }
}
