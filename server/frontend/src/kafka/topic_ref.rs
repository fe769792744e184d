//! Resolves topics that a request references by name or by id (KIP-516).

use super::{codes, metadata::topic_number};
use crate::Frontend;
use millpond_kafka::{StrBytes, TopicId, TopicKey};
use std::collections::BTreeSet;

/// A topic reference from a request and its resolved name, which is `None` for an unknown id.
#[derive(Clone)]
pub(super) struct TopicRef {
    pub(super) key: TopicKey,
    name: Option<StrBytes>,
}

impl TopicRef {
    pub(super) fn look_up(frontend: &Frontend, key: TopicKey) -> Self {
        let name = match &key {
            TopicKey::Name(name) => Some(StrBytes::clone(name)),
            TopicKey::Id(id) => {
                name_now(frontend, *id, |name| StrBytes::from_string(name.to_owned()))
            }
        };
        Self { key, name }
    }

    /// Its name, if it is known.
    pub(super) fn known(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the name, or an empty string, which matches no topic, if it is unknown.
    pub(super) fn name(&self) -> &str {
        self.known().unwrap_or_default()
    }

    /// Returns the error code if the id is unknown or the name is in `denied`.
    pub(super) fn refusal(&self, denied: &BTreeSet<String>) -> Option<i16> {
        match self.known() {
            None => Some(codes::UNKNOWN_TOPIC_ID),
            Some(name) => denied.contains(name).then_some(codes::TOPIC_AUTHORIZATION_FAILED),
        }
    }

    /// Whether the reference still resolves as before; the topic may have been recreated since.
    pub(super) fn is_current(&self, frontend: &Frontend) -> bool {
        match &self.key {
            TopicKey::Name(_) => true,
            TopicKey::Id(id) => name_now(frontend, *id, |name| self.known() == Some(name))
                .unwrap_or(self.name.is_none()),
        }
    }

    /// Returns a copy that does not pin the request buffer.
    pub(super) fn detached(&self) -> Self {
        Self {
            key: self.key.detached(),
            name: self.known().map(|name| StrBytes::from_string(name.to_owned())),
        }
    }
}

/// Applies `with` to the current name of the topic with this id.
fn name_now<T>(frontend: &Frontend, id: TopicId, with: impl FnOnce(&str) -> T) -> Option<T> {
    let catalog = frontend.core.catalog.borrow();
    topic_number(frontend, id)
        .and_then(|number| catalog.topic_by_id(number))
        .map(|topic| with(&topic.name))
}
