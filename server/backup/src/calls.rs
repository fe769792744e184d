//! Sends a step to the cores of this node and of others.

use crate::{
    fill,
    messages::{Call, Reply, Step},
    round, upload,
};
use millpond_node::Core;
use millpond_partition::failure::internal;
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{NodeId, rt::timeout};
use millpond_shard::proto;
use millpond_wire::messages::{Failure, Kind, Opaque};
use std::{collections::BTreeMap, convert::Infallible, rc::Rc, time::Duration};

/// Returns all nodes.
pub(crate) fn nodes(core: &Core) -> Vec<NodeId> {
    core.peers.ids().into_iter().chain([NodeId(core.identity.node_id)]).collect()
}

/// Executes a step on all cores of this node.
pub(crate) async fn on_cores(core: &Rc<Core>, step: &Step) -> Result<Reply, Failure> {
    let on_core = |id| {
        let step = step.clone();
        core.at(id, move |core| Box::pin(execute(core, step)))
    };
    let replies = try_join_all(&core.rt, core.core_ids().map(on_core)).await?;
    Ok(replies.into_iter().fold(Reply::default(), Reply::add))
}

async fn execute(core: Rc<Core>, step: Step) -> Reply {
    match step {
        Step::Close(time_ms) => round::close(&core, time_ms).await,
        Step::Settle(time_ms) => round::settle(&core, time_ms).await,
        Step::Mark => round::mark(&core),
        Step::Confirm(time_ms, silent) => round::confirm(&core, time_ms, &silent).await,
        Step::Upload { id, session, cut, tasks } => {
            upload::poll(&core, id, (session, cut), tasks).await
        }
        Step::Release(pins) => round::release(&core, pins).await,
        Step::Fill(job, logs) => fill::poll(&core, job, logs),
    }
}

/// Sends a call to another node.
pub(crate) async fn send(core: &Core, node: NodeId, call: &Call) -> Result<Reply, Failure> {
    let reply: Opaque =
        core.peers.call(node, Kind::Backup, &Opaque { body: proto::encode(call) }).await?;
    proto::decode(&reply.body).map_err(internal)
}

/// Executes a step on each of these nodes at once. Returns the replies that arrive in time.
pub(crate) async fn on_nodes(
    core: &Rc<Core>,
    steps: impl IntoIterator<Item = (NodeId, Step)>,
    within: Duration,
) -> BTreeMap<NodeId, Reply> {
    let on_node = async |(node, step): (NodeId, Step)| {
        let reply = async {
            match node.0 == core.identity.node_id {
                true => on_cores(core, &step).await,
                false => send(core, node, &Call::Cores(step)).await,
            }
        };
        let reply = timeout(&core.rt, within, reply).await.ok().and_then(Result::ok);
        Ok::<_, Infallible>(reply.map(|reply| (node, reply)))
    };
    let Ok(replies) = try_join_all(&core.rt, steps.into_iter().map(on_node)).await;
    replies.into_iter().flatten().collect()
}

/// As [`on_nodes`], with the same step for each.
pub(crate) async fn broadcast(
    core: &Rc<Core>,
    nodes: impl IntoIterator<Item = NodeId>,
    step: Step,
    within: Duration,
) -> BTreeMap<NodeId, Reply> {
    on_nodes(core, Vec::from_iter(nodes.into_iter().map(|node| (node, step.clone()))), within).await
}
