//! Requests and responses of the classic group protocol, and the errors that it shares with the
//! consumer protocol (KIP-848).

use bytes::Bytes;

/// An assignment protocol that a member supports, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Such as `range` or `cooperative-sticky`.
    pub name: String,
    /// The member's subscription and user data, intended for the group leader.
    pub metadata: Bytes,
}

/// A JoinGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The group.
    pub group: String,
    /// The member id; empty for a new member.
    pub member: String,
    /// The group instance id of a static member (KIP-345).
    pub instance: Option<String>,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Supported protocols, in order of preference.
    pub protocols: Vec<Protocol>,
    /// Time without a heartbeat after which the member is removed, in ms.
    pub session_timeout_ms: u32,
    /// Time allowed for JoinGroup and for SyncGroup during a rebalance, in ms.
    pub rebalance_timeout_ms: u32,
    /// The client id.
    pub client_id: String,
    /// The client host, for display.
    pub host: String,
    /// Whether the client supports receiving a member id first and then rejoining with it
    /// (KIP-394).
    pub requires_member_id: bool,
    /// Whether the client, as a returning static leader, supports skipping the assignment
    /// (KIP-814).
    pub may_skip: bool,
}

/// A JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The generation id.
    pub generation: i32,
    /// The protocol type.
    pub protocol_type: String,
    /// The selected protocol, which all members support.
    pub protocol: String,
    /// Member id of the leader, which computes the assignment.
    pub leader: String,
    /// Member id of the recipient.
    pub member: String,
    /// Whether the leader should skip the assignment because the current one remains valid.
    pub skip_assignment: bool,
    /// All members. Empty unless the recipient is the leader.
    pub members: Vec<JoinedMember>,
}

/// A member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member: String,
    /// The group instance id.
    pub instance: Option<String>,
    /// The member's protocol metadata.
    pub metadata: Bytes,
}

/// Identity of the member that sends a request after joining.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRef {
    /// The group.
    pub group: String,
    /// The member id.
    pub member: String,
    /// The group instance id.
    pub instance: Option<String>,
    /// The member's generation; -1 for none.
    pub generation: i32,
}

/// A SyncGroup request. It fetches the member's assignment; the leader's also carries all
/// assignments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sync {
    /// The sender.
    pub identity: MemberRef,
    /// The protocol type that the member expects, if specified.
    pub protocol_type: Option<String>,
    /// The protocol that the member expects, if specified.
    pub protocol: Option<String>,
    /// Assignments by member id, sent by the leader.
    pub assignments: Vec<(String, Bytes)>,
}

/// A SyncGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The protocol type.
    pub protocol_type: String,
    /// The selected protocol.
    pub protocol: String,
    /// The member's assignment, as encoded by the leader.
    pub assignment: Bytes,
}

/// A leaving member, identified by member id, group instance id, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member id; empty if the caller does not know it.
    pub member: String,
    /// The group instance id.
    pub instance: Option<String>,
}

/// Description of a classic group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// `empty`, `preparing-rebalance`, `completing-rebalance` or `stable`.
    pub state: &'static str,
    /// The current generation.
    pub generation: i32,
    /// The protocol type.
    pub protocol_type: String,
    /// The selected protocol; empty during a rebalance.
    pub protocol: String,
    /// Its members.
    pub members: Vec<DescribedMember>,
}

/// Description of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub member: String,
    /// The group instance id.
    pub instance: Option<String>,
    /// The client id.
    pub client_id: String,
    /// The client host.
    pub host: String,
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
    /// The member's assignment, as encoded by the leader.
    pub assignment: Bytes,
}

/// Reason why a Kafka group request was rejected. Nothing took effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The group id is empty or too long.
    #[error("the group id must be 1 to {} bytes long", super::super::NAME_BYTES_MAX)]
    GroupName,
    /// The member is unknown: its session expired, it left, or it never joined.
    #[error("unknown member {member}: rejoin as a new member")]
    UnknownMember {
        /// Its id.
        member: String,
    },
    /// There is no such group.
    #[error("there is no group {group}")]
    UnknownGroup {
        /// Its name.
        group: String,
    },
    /// The request's generation is not the current one.
    #[error(
        "illegal generation {received}, the group is in generation {current}: rejoin the group"
    )]
    Generation {
        /// The current generation.
        current: i32,
        /// The generation in the request.
        received: i32,
    },
    /// A rebalance is in progress.
    #[error("rebalance in progress: rejoin the group")]
    Rebalance,
    /// Another member has taken over the group instance id.
    #[error("fenced by another member with instance id {instance}")]
    Fenced {
        /// The group instance id.
        instance: String,
    },
    /// The member's protocol type or protocols are incompatible with the group.
    #[error(
        "inconsistent group protocol: the member needs protocol type {protocol_type:?} and a \
         protocol that all other members support"
    )]
    Inconsistent {
        /// The group's protocol type.
        protocol_type: String,
    },
    /// The member must rejoin with the assigned member id (KIP-394).
    #[error("join again as member {member}")]
    MemberIdRequired {
        /// The assigned member id.
        member: String,
    },
    /// The session timeout is out of range.
    #[error(
        "the session timeout must be from {} to {} ms, got {requested}",
        super::super::SESSION_MS_MIN,
        super::super::SESSION_MS_MAX
    )]
    SessionTimeout {
        /// The requested timeout, in ms.
        requested: u32,
    },
    /// A field is too long.
    #[error("{what} has more than {max} bytes")]
    TooLong {
        /// The field.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// A KIP-848 heartbeat carries the wrong member epoch.
    #[error(
        "fenced member epoch {received}, the current epoch is {current}: revoke all partitions \
         and rejoin"
    )]
    FencedEpoch {
        /// The current member epoch.
        current: i32,
        /// The epoch in the request.
        received: i32,
    },
    /// A KIP-848 member commits or fetches offsets with a past or future epoch.
    #[error(
        "stale member epoch {received}, the current epoch is {current}: retry after the next \
         heartbeat"
    )]
    StaleEpoch {
        /// The current member epoch.
        current: i32,
        /// The epoch in the request.
        received: i32,
    },
    /// The group instance id belongs to an active member.
    #[error("instance id {instance} is still in use by another member")]
    Unreleased {
        /// The group instance id.
        instance: String,
    },
    /// The server-side assignor is not supported.
    #[error("unsupported assignor {requested}: expected uniform or range")]
    Assignor {
        /// The requested assignor.
        requested: String,
    },
    /// The subscription's regular expression is invalid.
    #[error("invalid topic regular expression: {why}")]
    Pattern {
        /// The parser's error message.
        why: String,
    },
    /// A field is invalid.
    #[error("{what}")]
    Invalid {
        /// The violated rule.
        what: &'static str,
    },
    /// A limit of the group or the coordinator has been reached.
    #[error("the limit of {max} {what} has been reached")]
    Full {
        /// The kind of object that is limited.
        what: &'static str,
        /// The limit.
        max: usize,
    },
}
