//! The conflict policy of a collection: the version of a local write, and the result of a merge.

use super::{
    fields::{self, Kind, Layout},
    marks::Mark,
    rule::Rule,
    stamp::Stamp,
    state::{Version, Versioned},
};
use millpond_bson::{Document, ValueRef};
use millpond_query::Error;
use std::sync::Arc;

/// How concurrent writes of one document are merged. The default is `lww`, last write wins.
#[derive(Clone, Debug, Default)]
pub struct Policy(Method);

#[derive(Clone, Debug, Default)]
enum Method {
    #[default]
    Lww,
    Fields(Arc<Layout>),
    Rule(Arc<Rule>),
}

/// What a region does with a state that it receives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is matched at once, never stored")]
pub enum Merge {
    /// The local state stays.
    Keep,
    /// The remote state replaces the local one.
    Adopt,
    /// The states are concurrent. The region stores the result, and sends it to the others.
    Combine {
        /// The new state. Its version covers both.
        result: Versioned,
        /// Present if the merge discarded something that was written.
        conflict: Option<Conflict>,
    },
}

/// Two concurrent states, as they were before a merge that discarded something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The state with the higher stamp, the one that a rule chose, or the update that undid a delete.
    pub winner: Versioned,
    /// The other state.
    pub loser: Versioned,
    /// The first 100 paths with different values, under the policy `fields`. Each keeps its later
    /// value, which can be that of `loser`. Empty if the conflict concerns the whole document.
    pub fields: Vec<String>,
}

impl Policy {
    /// Parses `{policy: "lww"}`, `{policy: "fields", counters: [..], sets: [..]}` or
    /// `{policy: "rule", rule: <expression>}`. The empty document means `lww`.
    pub fn parse(spec: &Document) -> Result<Self, Error> {
        let name = spec.get("policy").map_or(Some("lww"), |name| name.as_str());
        let options: &[&str] = match name {
            Some("lww") => &["policy"],
            Some("fields") => &["policy", "counters", "sets"],
            Some("rule") => &["policy", "rule"],
            _ => return Err(Error::bad_value("the conflict policy must be lww, fields or rule")),
        };
        let mut unused = options.to_vec();
        for (option, _) in spec {
            let Some(position) = unused.iter().position(|known| option == *known) else {
                let name = name.unwrap_or_default();
                return Err(Error::bad_value(format!(
                    "the option '{option}' is repeated or unknown to the conflict policy {name}"
                )));
            };
            unused.swap_remove(position);
        }
        Ok(Self(match (name, spec.get("rule")) {
            (Some("fields"), _) => Method::Fields(Arc::new(parse_layout(spec)?)),
            (Some("rule"), Some(rule)) => Method::Rule(Arc::new(Rule::parse(rule)?)),
            (Some("rule"), None) => {
                return Err(Error::bad_value("the conflict policy rule needs the option 'rule'"));
            }
            _ => Method::Lww,
        }))
    }

    /// Returns `lww`, `fields` or `rule`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self.0 {
            Method::Lww => "lww",
            Method::Fields(_) => "fields",
            Method::Rule(_) => "rule",
        }
    }

    /// Whether the result of a conflict is always the document of its winner.
    #[must_use]
    pub fn keeps_winner(&self) -> bool {
        matches!(self.0, Method::Lww)
    }

    /// Returns the version after a local write. Its time is raised above every time in `before`.
    #[must_use]
    pub fn written(
        &self,
        before: Option<&Versioned>,
        after: Option<&Document>,
        stamp: Stamp,
    ) -> Version {
        let seen = before.map(|before| before.version.vector.clone()).unwrap_or_default();
        let mut version = Version::following(seen, stamp);
        if let Method::Fields(layout) = &self.0
            && let Some(Versioned { version: old, document: Some(before) }) = before
            && let Some(after) = after
        {
            version.marks =
                fields::written(layout, before, old, after, version.stamp).map(Box::new);
        }
        version
    }

    /// Decides what a region that has `local` does with `remote`.
    #[must_use]
    pub fn merge(&self, local: Option<&Versioned>, remote: &Versioned) -> Merge {
        let Some(local) = local else { return Merge::Adopt };
        match (local.version.covers(&remote.version), remote.version.covers(&local.version)) {
            (true, false) => Merge::Keep,
            (false, true) => Merge::Adopt,
            (true, true) if local.rank(remote).is_ge() => Merge::Keep,
            (true, true) => Merge::Adopt,
            (false, false) if local.rank(remote).is_ge() => self.combine(local, remote),
            (false, false) => self.combine(remote, local),
        }
    }

    fn combine(&self, newer: &Versioned, older: &Versioned) -> Merge {
        let conflict = |winner: &Versioned, loser: &Versioned, fields| {
            Some(Conflict { winner: winner.clone(), loser: loser.clone(), fields })
        };
        let combined = |document, marks: Option<Mark>, conflict| {
            let vector = newer.version.vector.join(&older.version.vector);
            let version =
                Version { stamp: newer.version.stamp, vector, marks: marks.map(Box::new) };
            Merge::Combine { result: Versioned { version, document }, conflict }
        };
        let mut is_conflict = newer.document != older.document;
        match &self.0 {
            Method::Lww => is_conflict &= !newer.version.vector.contains(older.version.stamp),
            Method::Fields(layout) => {
                if let Some(mut merged) = fields::merge(layout, [newer, older]) {
                    let is_conflict = merged.undoes_delete || !merged.fields.is_empty();
                    merged.fields.retain(|path| !path.is_empty());
                    let conflict = match newer.document {
                        _ if !is_conflict => None,
                        Some(_) => conflict(newer, older, merged.fields),
                        None => conflict(older, newer, merged.fields),
                    };
                    return combined(merged.document, merged.marks, conflict);
                }
                // Equal documents can also lose something here: increments of a counter.
                is_conflict = true;
            }
            Method::Rule(rule) if is_conflict => {
                if let Ok(document) = rule.apply(older.document.as_ref(), newer.document.as_ref()) {
                    let (winner, loser) =
                        if document == older.document { (older, newer) } else { (newer, older) };
                    return combined(document, None, conflict(winner, loser, Vec::new()));
                }
            }
            Method::Rule(_) => {}
        }
        let conflict = if is_conflict { conflict(newer, older, Vec::new()) } else { None };
        combined(newer.document.clone(), newer.version.marks.as_deref().cloned(), conflict)
    }
}

fn parse_layout(spec: &Document) -> Result<Layout, Error> {
    let mut layout = Layout::default();
    for (option, kind) in [("counters", Kind::Counter), ("sets", Kind::Set)] {
        let invalid = || Error::bad_value(format!("'{option}' must be an array of field paths"));
        match spec.get(option) {
            Some(ValueRef::Array(paths)) => {
                for path in paths {
                    layout.declare(path.as_str().ok_or_else(invalid)?, kind)?;
                }
            }
            Some(_) => return Err(invalid()),
            None => {}
        }
    }
    Ok(layout)
}
