//! Errors of the group coordinator.

use millpond_wire::messages::{Code, Failure};

/// A refused request. Nothing took effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The group does not know this member: it was expired, or the coordinator was restarted.
    #[error("group {group} does not know member {member}")]
    UnknownMember {
        /// Consumer group.
        group: String,
        /// Member.
        member: String,
    },
    /// The request's member epoch is stale or was never issued.
    #[error(
        "member {member} of group {group} has epoch {current}, but the request has epoch {received}"
    )]
    FencedMember {
        /// Consumer group.
        group: String,
        /// Member.
        member: String,
        /// The current member epoch.
        current: i64,
        /// The epoch in the request.
        received: i64,
    },
    /// A newer commit of the same member came first.
    #[error("this member has already committed a newer offset for {topic}-{partition}")]
    Superseded {
        /// Its topic.
        topic: String,
        /// Its partition.
        partition: u32,
    },
    /// The offset is for a partition that another member may now own.
    #[error("{topic}-{partition} is not, or no longer, assigned to member {member}")]
    NotAssigned {
        /// Topic.
        topic: String,
        /// Partition.
        partition: u32,
        /// Member.
        member: String,
    },
    /// There is no such topic or partition to commit for.
    #[error("there is no partition {topic}-{partition}")]
    UnknownPartition {
        /// Topic.
        topic: String,
        /// Partition.
        partition: u32,
    },
    /// No such group.
    #[error("there is no consumer group {group}")]
    UnknownGroup {
        /// Its name.
        group: String,
    },
    /// The operation requires a group without members.
    #[error("group {group} has {members} members")]
    NotEmpty {
        /// Consumer group.
        group: String,
        /// The number of members.
        members: usize,
    },
    /// The group's members use one of Kafka's group protocols.
    #[error("group {group} has members that use a Kafka group protocol")]
    WrongGroupType {
        /// Consumer group.
        group: String,
    },
    /// A field is invalid.
    #[error("{what} must be {must}, but is {actual}")]
    Invalid {
        /// The field.
        what: &'static str,
        /// The rule.
        must: String,
        /// The value received.
        actual: String,
    },
    /// A coordinator limit has been reached.
    #[error("the limit of {max} {what} has been reached")]
    Full {
        /// The kind of object that is limited.
        what: &'static str,
        /// The limit.
        max: usize,
    },
}

impl Refused {
    /// Returns the machine-readable error code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::UnknownMember { .. } => Code::UnknownMember,
            Self::FencedMember { .. } | Self::NotAssigned { .. } | Self::Superseded { .. } => {
                Code::FencedMember
            }
            Self::UnknownPartition { .. } => Code::UnknownTopic,
            Self::UnknownGroup { .. } => Code::UnknownGroup,
            Self::NotEmpty { .. } | Self::WrongGroupType { .. } => Code::GroupNotEmpty,
            Self::Invalid { .. } => Code::InvalidArgument,
            Self::Full { .. } => Code::Overloaded,
        }
    }

    /// Returns advice on how to resolve the error.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::UnknownMember { .. } | Self::FencedMember { .. } => {
                "stop reading what was assigned, and join again with epoch 0"
            }
            Self::Superseded { .. } => "the newer offset stays committed; no action is needed",
            Self::NotAssigned { .. } => {
                "the new owner resumes from the last committed offset; no action is needed"
            }
            Self::UnknownPartition { .. } => "fetch metadata; the topic may have been deleted",
            Self::UnknownGroup { .. } => {
                "list the groups; a group exists while it has members or committed offsets"
            }
            Self::NotEmpty { .. } => "stop its consumers first",
            Self::WrongGroupType { .. } => "stop those consumers first, or use another group",
            Self::Invalid { .. } => "correct the request",
            Self::Full { .. } => "delete groups that are no longer needed",
        }
    }

    /// Converts the error to the failure returned to clients.
    #[must_use]
    pub fn failure(&self) -> Failure {
        let retry_after_ms = if matches!(self, Self::Full { .. }) { 1_000 } else { 0 };
        Failure::new(self.code(), self.to_string(), self.advice()).retry_after(retry_after_ms)
    }
}
