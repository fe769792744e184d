//! Resolves a subscription to the topics that it names or whose whole names match its regular
//! expression.

use super::member::Member;
use crate::{Topics, pattern};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Cache of the topics that match each regular expression.
#[derive(Default)]
pub(super) struct Patterns(BTreeMap<String, BTreeSet<Arc<str>>>);

/// Returns the existing topics that a member subscribes to.
pub(super) fn resolve(member: &Member, topics: &Topics) -> BTreeSet<Arc<str>> {
    resolve_with(member, topics, &mut Patterns::default())
}

/// Like `resolve`, with a cache shared across members.
pub(super) fn resolve_with(
    member: &Member,
    topics: &Topics,
    patterns: &mut Patterns,
) -> BTreeSet<Arc<str>> {
    let mut wanted: BTreeSet<Arc<str>> =
        member.names.iter().filter(|name| topics.contains_key(*name)).cloned().collect();
    if let Some(regex) = &member.regex {
        let Patterns(known) = patterns;
        let matching = || {
            // The pattern was validated on receipt. If it no longer compiles, it matches nothing.
            pattern::compile_anchored(regex)
                .map(|regex| topics.keys().filter(|name| regex.is_match(name)).cloned().collect())
                .unwrap_or_default()
        };
        wanted.extend(known.entry(regex.clone()).or_insert_with(matching).iter().cloned());
    }
    wanted
}
