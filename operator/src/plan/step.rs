//! The results of planning.

use crate::state::{Instruction, NodeId, ObjectName, Ordinal};
use std::ops::ControlFlow::{self, Break};

/// What the operator does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Act(Action),
    /// The caller runs `can-stop` for the node, adds the result to the state, and plans again.
    CheckStop(NodeId),
    /// Nothing can be done yet. The text has the details for the user.
    Wait(Reason, String),
    /// The cluster is as the spec requests.
    Done,
}

/// One request to Kubernetes or to the cluster. The operator may be killed after each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    UpdateObject(ObjectName),
    CreateSet {
        replicas: u32,
        may_found: bool,
    },
    UpdateTemplate,
    Scale {
        replicas: u32,
    },
    /// Withdraws the permission to found a cluster.
    EndFounding,
    /// Records in the status that the cluster is founded, in case the StatefulSet is lost.
    RecordFounding,
    Instruct(Ordinal, Instruction),
    DeletePod(Ordinal),
    RetireClaim(Ordinal),
    KeepClaim(Ordinal),
    DeleteClaim(Ordinal),
    Drain(NodeId),
    Return(NodeId),
    Decommission(NodeId),
    Remove(NodeId),
    SetPassword,
    ConfigureScaling,
    EnableBackup,
    DisableBackup,
    Finalize,
}

/// Why the operator waits. The name of a variant is the reason of the condition `Ready`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Paused,
    Founding,
    Unreachable,
    VolumesLost,
    PodNotReady,
    Replicating,
    Shrinking,
    BelowReplicationFactor,
    Draining,
    CannotStop,
    UpgradeWaiting,
}

/// The result of one part of the plan: the step, or `Continue` if that part needs none.
pub(super) type Flow = ControlFlow<Step>;

pub(super) fn act(action: Action) -> Flow {
    Break(Step::Act(action))
}

pub(super) fn wait(reason: Reason, details: impl Into<String>) -> Flow {
    Break(Step::Wait(reason, details.into()))
}

impl Action {
    /// Returns the name of the variant, which is the reason of its Event.
    pub(crate) fn name(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }

    /// Describes the action on the cluster `name`.
    pub(crate) fn describe(&self, name: &str) -> String {
        match self {
            Self::UpdateObject(object) => format!("updating {}", object.0),
            Self::CreateSet { replicas, .. } => format!("creating {replicas} pod(s)"),
            Self::UpdateTemplate => "updating the template of the pods".into(),
            Self::Scale { replicas } => format!("scaling to {replicas} pod(s)"),
            Self::EndFounding => "withdrawing the permission to found a cluster".into(),
            Self::RecordFounding => "recording that the cluster is founded".into(),
            Self::Instruct(at, what) => {
                format!("instructing pod {name}-{at}: if its volume is empty, {what}")
            }
            Self::DeletePod(at) => format!("restarting pod {name}-{at} with the new template"),
            Self::RetireClaim(at) => format!("marking claim data-{name}-{at} for deletion"),
            Self::KeepClaim(at) => format!("keeping claim data-{name}-{at}: its node has joined"),
            Self::DeleteClaim(at) => format!("deleting claim data-{name}-{at}"),
            Self::Drain(node) => format!("draining node {node}"),
            Self::Return(node) => format!("returning node {node} to service"),
            Self::Decommission(node) => format!("moving the replicas of node {node} to others"),
            Self::Remove(node) => format!("removing node {node} from the cluster"),
            Self::SetPassword => "setting the password of the superuser".into(),
            Self::ConfigureScaling => "configuring autoscaling".into(),
            Self::EnableBackup => "turning the backup on".into(),
            Self::DisableBackup => "turning the backup off".into(),
            Self::Finalize => "finalizing the upgrade".into(),
        }
    }
}

impl Reason {
    /// Whether the wait usually lasts until the user does something.
    pub(crate) fn needs_attention(self) -> bool {
        matches!(self, Self::VolumesLost | Self::BelowReplicationFactor | Self::CannotStop)
    }
}
