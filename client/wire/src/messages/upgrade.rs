//! Rolling restarts and upgrades.

use prost::Message;

/// Requests whether every partition on a node keeps a current majority without that node.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CanStop {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
}

/// Response to [`CanStop`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CanStopReply {
    /// The partitions that need the node, by reason. Empty if it can stop.
    #[prost(message, repeated, tag = "1")]
    pub obstacles: Vec<Obstacle>,
    /// Why the replicas of other nodes do not count, as sentences such as `node 2 is drained`.
    #[prost(string, repeated, tag = "2")]
    pub absences: Vec<String>,
}

/// The partitions that need a node for one reason.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Obstacle {
    /// The reason.
    #[prost(enumeration = "Hindrance", tag = "1")]
    pub hindrance: i32,
    /// The number of partitions.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// The first few of them, such as `orders-0`.
    #[prost(string, repeated, tag = "3")]
    pub partitions: Vec<String>,
}

/// Why a partition needs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Hindrance {
    /// Too few of its other replicas are up, vote, and have all committed entries.
    NoMajority = 0,
    /// No leader has reported on its replicas.
    NoLeader = 1,
    /// It has one or two replicas, so waiting does not help.
    TooFewReplicas = 2,
}

/// The voters of a Raft group, as its leader sees them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Quorum {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The index of the last committed entry.
    #[prost(uint64, tag = "2")]
    pub committed: u64,
    /// The voters.
    #[prost(message, repeated, tag = "3")]
    pub voters: Vec<Voter>,
    /// During a change of the membership: the earlier voters, of which a majority is needed too.
    #[prost(message, repeated, tag = "4")]
    pub outgoing: Vec<Voter>,
}

/// A voter of a [`Quorum`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Voter {
    /// Its node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The index of the last entry that it has confirmed; absent if the leader does not reach it.
    #[prost(uint64, optional, tag = "2")]
    pub matched: Option<u64>,
}

/// Raises the cluster version to the newest that the nodes know. Fails unless all of them know it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FinalizeUpgrade {}

/// Response to [`FinalizeUpgrade`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FinalizeUpgradeReply {
    /// The cluster version after the request.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// Whether this request has raised it.
    #[prost(bool, tag = "2")]
    pub changed: bool,
}
