//! Reports changes of replicas to the catalog.

use crate::{Core, meta::Change};
use millpond_metadata::catalog::{META_GROUP, Replica};
use millpond_runtime::GroupId;
use millpond_wire::messages::{Done, Kind, Moved, MovedGroup, ReplicaInfo};
use std::rc::Rc;

/// Reports completed moves or broken replicas to the leader of the meta group. Callers repeat
/// the report until the catalog reflects it.
pub(super) async fn report_to_meta_leader(core: &Rc<Core>, change: Change, what: &str) {
    let (groups, message) = match &change {
        Change::Moved(groups) => (
            groups.len(),
            Moved {
                groups: groups.iter().map(|(group, all)| moved_group(*group, all)).collect(),
                ..Moved::default()
            },
        ),
        Change::Rebuild(broken) => (
            broken.len(),
            Moved {
                broken: broken.iter().map(|(group, one)| moved_group(*group, &[*one])).collect(),
                ..Moved::default()
            },
        ),
        _ => return,
    };
    let done = match core.leaders.leader_of(META_GROUP) {
        Some(node) if node.0 != core.identity.node_id => {
            core.peers.call::<Done>(node, Kind::Moved, &message).await.map(drop)
        }
        _ => core.change(change).await.map(drop),
    };
    match done {
        Ok(()) => tracing::info!(groups, "reported {what} to the catalog"),
        Err(failure) => tracing::debug!(
            groups,
            failure = failure.message,
            "failed to report {what} to the catalog"
        ),
    }
}

fn moved_group(group: GroupId, replicas: &[Replica]) -> MovedGroup {
    MovedGroup {
        group: group.0,
        replicas: replicas.iter().map(|r| ReplicaInfo { id: r.id, node_id: r.node }).collect(),
    }
}
