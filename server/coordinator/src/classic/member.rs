//! One member of a classic group.

use super::requests::{DescribedMember, Join, Joined, JoinedMember, Protocol, Refused, Synced};
use bytes::Bytes;
use tokio::sync::oneshot::Sender;

/// Response channel of a pending request, if there is one.
pub(super) type Waiting<T> = Option<Sender<Result<T, Refused>>>;

/// Fixed memory overhead of a member, in bytes.
const MEMBER_BYTES: usize = 1_024;
/// Fixed memory overhead of a protocol, in bytes.
const PROTOCOL_BYTES: usize = 128;

/// State of one member of a classic group.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) session_timeout_ms: u32,
    pub(super) rebalance_timeout_ms: u32,
    pub(super) protocols: Vec<Protocol>,
    /// The member's assignment in the current generation.
    pub(super) assignment: Bytes,
    /// Session deadline. `None` for a restored member until the next tick.
    pub(super) deadline_ms: Option<u64>,
    /// The pending JoinGroup request.
    pub(super) joining: Waiting<Joined>,
    /// The pending SyncGroup request.
    pub(super) syncing: Waiting<Synced>,
    /// Whether the member has sent SyncGroup in this generation.
    pub(super) has_synced: bool,
    /// Whether the member is listed in the group's record.
    pub(super) is_written: bool,
}

impl Member {
    pub(super) fn new(join: &Join) -> Self {
        Self {
            instance: join.instance.clone(),
            client_id: join.client_id.clone(),
            host: join.host.clone(),
            session_timeout_ms: join.session_timeout_ms,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            protocols: join.protocols.clone(),
            assignment: Bytes::new(),
            deadline_ms: None,
            joining: None,
            syncing: None,
            has_synced: false,
            is_written: false,
        }
    }

    /// Updates the member from a JoinGroup request, which may come from a new process.
    pub(super) fn update(&mut self, join: &Join) {
        self.client_id.clone_from(&join.client_id);
        self.host.clone_from(&join.host);
        self.session_timeout_ms = join.session_timeout_ms;
        self.rebalance_timeout_ms = join.rebalance_timeout_ms;
        self.protocols.clone_from(&join.protocols);
    }

    /// Extends the member's session.
    pub(super) fn extend_session(&mut self, now_ms: u64) {
        self.deadline_ms = Some(now_ms.saturating_add(u64::from(self.session_timeout_ms)));
    }

    /// Returns whether the session has expired. A pending request keeps it alive, since a waiting
    /// member sends no heartbeats.
    pub(super) fn is_overdue(&mut self, now_ms: u64) -> bool {
        if self.joining.is_some() || self.syncing.is_some() {
            self.extend_session(now_ms);
            return false;
        }
        if self.deadline_ms.is_none() {
            self.extend_session(now_ms);
        }
        self.deadline_ms.is_some_and(|deadline| deadline <= now_ms)
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|p| p.name == protocol)
    }

    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|p| p.name == protocol)
            .map(|p| p.metadata.clone())
            .unwrap_or_default()
    }

    /// Returns the member's entry in the leader's JoinGroup response.
    pub(super) fn joined(&self, id: &str, protocol: &str) -> JoinedMember {
        JoinedMember {
            member: id.to_owned(),
            instance: self.instance.clone(),
            metadata: self.metadata(protocol),
        }
    }

    /// Returns the member's entry in a group description.
    pub(super) fn described(&self, id: &str, protocol: &str) -> DescribedMember {
        DescribedMember {
            member: id.to_owned(),
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            host: self.host.clone(),
            metadata: self.metadata(protocol),
            assignment: self.assignment.clone(),
        }
    }

    /// Returns the estimated memory use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        MEMBER_BYTES + protocols_bytes(&self.protocols) + self.assignment.len()
    }

    /// Fails the member's pending JoinGroup and SyncGroup requests.
    pub(super) fn refuse(&mut self, refused: &Refused) {
        respond(&mut self.joining, Err(refused.clone()));
        respond(&mut self.syncing, Err(refused.clone()));
    }
}

/// Responds to a pending request, if any. A closed receiver is harmless: the member retries or its
/// session expires.
pub(super) fn respond<T>(waiting: &mut Waiting<T>, with: Result<T, Refused>) {
    if let Some(waiting) = waiting.take() {
        let _receiver_closed = waiting.send(with);
    }
}

/// Returns the estimated memory use of a member's protocols, in bytes.
pub(super) fn protocols_bytes(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|p| PROTOCOL_BYTES + p.name.len() + p.metadata.len()).sum()
}
