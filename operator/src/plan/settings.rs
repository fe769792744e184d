//! The settings that the cluster keeps itself: the password, autoscaling and the backup.

use super::step::{Action, Flow, act};
use crate::{
    spec::REPLICATION_DEFAULT,
    state::{BackupStatus, Cluster, State},
};
use std::ops::ControlFlow::Continue;

pub(super) fn apply(state: &State, cluster: &Cluster, target: u32) -> Flow {
    let spec = &state.spec;
    // The first client should not write to a founder that is still alone.
    if cluster.members.len() < target.min(REPLICATION_DEFAULT) as usize {
        return Continue(());
    }
    if cluster.lacks_password {
        return act(Action::SetPassword);
    }
    if let Some(Ok(scaling)) = &cluster.scaling
        && scaling.settings != spec.autoscale
    {
        return act(Action::ConfigureScaling);
    }
    let wanted =
        spec.backup.as_ref().map(|it| BackupStatus { url: it.url.clone(), keep_ms: it.keep_ms() });
    match wanted {
        _ if wanted == cluster.backup => Continue(()),
        // An outdated pod may lack the credentials or the volume of the repository.
        Some(_) if state.pods.values().any(|pod| !pod.is_current) => Continue(()),
        Some(_) => act(Action::EnableBackup),
        None => act(Action::DisableBackup),
    }
}
