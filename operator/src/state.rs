//! The observed state of one cluster, as plain values: the input of [`crate::plan`].

use crate::spec::{Autoscale, Spec};
use std::{collections::BTreeMap, fmt};

/// The number at the end of the name of a pod and of its claim.
pub(crate) type Ordinal = u32;

/// The id of a member of a cluster. An ordinal gets a new one with each new volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId(pub(crate) u64);

/// All that the operator knows of a cluster. Nothing is remembered from one pass to the next.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) spec: Spec,
    /// Whether the status of the resource records that the cluster was founded.
    pub(crate) was_founded: bool,
    /// The Secrets, Services and other supporting objects that differ from what the spec needs.
    pub(crate) outdated_objects: Vec<ObjectName>,
    pub(crate) set: Option<StatefulSet>,
    pub(crate) pods: BTreeMap<Ordinal, Pod>,
    pub(crate) claims: BTreeMap<Ordinal, Claim>,
    /// The response of the nodes, or why there is none.
    pub(crate) cluster: Result<Cluster, String>,
}

/// The kind and the name of an object, such as `Service/db`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectName(pub(crate) String);

#[derive(Clone, Copy, Debug)]
pub(crate) struct StatefulSet {
    pub(crate) replicas: u32,
    /// Whether its pod template is the one of the spec.
    pub(crate) is_current: bool,
    /// The permission to found a cluster. It is given only at the creation of the StatefulSet.
    pub(crate) may_found: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pod {
    pub(crate) phase: Phase,
    /// Whether it was made from the pod template of the spec.
    pub(crate) is_current: bool,
    pub(crate) has_restarted: bool,
    /// Whether its volume is known to belong to a cluster.
    pub(crate) has_identity: bool,
    pub(crate) instruction: Option<Instruction>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The container does not run: it has no machine or no image yet, or has crashed.
    Stopped,
    /// The container runs, and the node does not serve clients.
    Starting,
    Ready,
    Terminating,
}

/// What a pod does if its volume is empty. `start.sh` reads this from an annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// Runs `millpond init`, and serves only once it has another instruction.
    Found,
    Wait,
    Join,
    Replace(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    InUse,
    /// Its node has no replicas and is being removed. A pod could not start with it again.
    Retired,
    /// Retired, and its deletion has been requested.
    Deleting,
}

/// The cluster, as its nodes report it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    /// Ascending by id.
    pub(crate) members: Vec<Member>,
    /// The highest replication factor of any topic or collection.
    pub(crate) replication_max: u32,
    /// A topic with a partition that has no leader.
    pub(crate) leaderless: Option<String>,
    /// A topic with a replica that is missing, lagging or being moved.
    pub(crate) under_replicated: Option<String>,
    /// Whether all nodes know a cluster version above the current one.
    pub(crate) can_finalize: bool,
    /// Whether the superuser's password is refused.
    pub(crate) lacks_password: bool,
    /// Only if the operator manages the backup, and it is on.
    pub(crate) backup: Option<BackupStatus>,
    /// Only if the spec has `autoscale`. The error is the server's.
    pub(crate) scaling: Option<Result<Scaling, String>>,
    /// The results of `can-stop` that the plan has requested. An error names the obstacle.
    pub(crate) stop_checks: BTreeMap<NodeId, Result<(), String>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// The pod whose name it advertises; `None` for a node that runs elsewhere.
    pub(crate) ordinal: Option<Ordinal>,
    pub(crate) state: MemberState,
    pub(crate) is_up: bool,
    pub(crate) replicas: u64,
    /// The number of its groups that another node could lead.
    pub(crate) leads: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    In,
    Drained,
    Leaving,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupStatus {
    pub(crate) url: String,
    pub(crate) keep_ms: i64,
}

#[derive(Clone, Debug)]
pub(crate) struct Scaling {
    /// The server's settings; `None` if they have no limits yet.
    pub(crate) settings: Option<Autoscale>,
    pub(crate) nodes_wanted: Option<u32>,
    pub(crate) reason: String,
}

impl State {
    pub(crate) fn scaling(&self) -> Option<&Scaling> {
        self.cluster.as_ref().ok()?.scaling.as_ref()?.as_ref().ok()
    }
}

impl Cluster {
    /// Whether all replicas are current, and no node is about to stop.
    pub(crate) fn can_spare_a_node(&self) -> bool {
        let serves = |it: &Member| it.is_up && it.state != MemberState::Drained;
        self.leaderless.is_none()
            && self.under_replicated.is_none()
            && self.members.iter().all(serves)
    }

    /// Returns the member that runs in a pod: the one that is up, or else the newest.
    pub(crate) fn member_at(&self, ordinal: Ordinal) -> Option<&Member> {
        let there = self.members.iter().filter(|it| it.ordinal == Some(ordinal));
        there.max_by_key(|it| (it.is_up, it.id))
    }
}

impl Instruction {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "found" => Some(Self::Found),
            "wait" => Some(Self::Wait),
            "join" => Some(Self::Join),
            _ => Some(Self::Replace(NodeId(text.strip_prefix("replace ")?.parse().ok()?))),
        }
    }
}

impl fmt::Display for Instruction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found => f.write_str("found"),
            Self::Wait => f.write_str("wait"),
            Self::Join => f.write_str("join"),
            Self::Replace(node) => write!(f, "replace {node}"),
        }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
