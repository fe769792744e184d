//! Conversion between a member of a classic group and its stored form.

use super::{member::Member, requests::Protocol};
use crate::records::classic::StoredMember;
use bytes::Bytes;

impl StoredMember {
    pub(super) fn new(id: &str, member: &Member, protocol: &str, assignment: Bytes) -> Self {
        Self {
            id: id.to_owned(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            protocol: protocol.to_owned(),
            metadata: member.metadata(protocol),
            assignment,
        }
    }

    /// Restores the member and returns it with its id.
    pub(super) fn restore(self) -> (String, Member) {
        let member = Member {
            instance: self.instance,
            client_id: self.client_id,
            host: self.host,
            session_timeout_ms: self.session_timeout_ms,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            protocols: vec![Protocol { name: self.protocol, metadata: self.metadata }],
            assignment: self.assignment,
            deadline_ms: None,
            joining: None,
            syncing: None,
            has_synced: true,
            is_written: true,
        };
        (self.id, member)
    }
}
