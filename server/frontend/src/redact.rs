//! Removes the topics that a client may not describe from responses about consumer groups.
//!
//! The coordinator resolves patterns against all topics, so access to a group must not imply access
//! to the names in it.

use crate::{Frontend, conn::Conn};
use millpond_coordinator::classic::Described;
use millpond_kafka::consumer;
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_wire::messages::{DescribeGroupReply, FetchOffsetsReply, GroupHeartbeatReply};

/// A response that can name topics which the request did not.
pub(crate) trait NamesTopics {
    /// Keeps only the entries of visible topics.
    fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool);
}

/// Returns `response` without the topics that the client may not describe.
pub(crate) fn redact<M: NamesTopics>(frontend: &Frontend, conn: &Conn, mut response: M) -> M {
    response
        .retain_topics(|topic| frontend.may(conn, Operation::Describe, ResourceType::Topic, topic));
    response
}

impl NamesTopics for FetchOffsetsReply {
    fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        self.offsets.retain(|offset| is_visible(&offset.topic));
    }
}

impl NamesTopics for GroupHeartbeatReply {
    fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        self.assigned.retain(|partitions| is_visible(&partitions.topic));
    }
}

impl NamesTopics for DescribeGroupReply {
    fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        for member in &mut self.members {
            member.owned.retain(|partitions| is_visible(&partitions.topic));
            member.assigned.retain(|partitions| is_visible(&partitions.topic));
        }
        self.offsets.retain(|offset| offset.position.iter().all(|at| is_visible(&at.topic)));
    }
}

impl NamesTopics for Described {
    /// A member with a hidden topic also loses its user data and its owned partitions, which can
    /// name the topic too. The bytes of other protocols than the consumers' are opaque.
    fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        for member in
            self.members.iter_mut().filter(|_| self.protocol_type == consumer::PROTOCOL_TYPE)
        {
            let mut topics = consumer::subscribed(&member.metadata).unwrap_or_default();
            let mut assigned = consumer::assigned(&member.assignment).unwrap_or_default();
            let count = topics.len() + assigned.len();
            topics.retain(|topic| is_visible(topic));
            assigned.retain(|partitions| is_visible(&partitions.topic));
            if topics.len() + assigned.len() < count {
                member.metadata = consumer::subscription(&topics);
                member.assignment = consumer::assignment(&assigned);
            }
        }
    }
}
