//! Reports a node's history and present activity, as far as the client may see them.

use super::proposals;
use crate::{Frontend, conn::Conn};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::{
        Operation::{Describe, Read},
        ResourceType::{Group, Topic, TransactionalId},
    },
};
use millpond_telemetry::logging::SlowCommands;
use millpond_wire::messages::{
    Failure, NodeActivity, NodeActivityReply, OpenTransaction, SlowCommand, TopicRate,
};

/// Topics that are listed.
const TOPICS_MAX: usize = 100;
/// Memory of the largest response, decoded and encoded, in bytes.
pub(super) const RESPONSE_BYTES: usize = 3 << 20;

pub(super) async fn activity(
    frontend: &Frontend,
    conn: &Conn,
    request: NodeActivity,
) -> Result<NodeActivityReply, Failure> {
    let mut reply =
        NodeActivityReply { slow_ms: SlowCommands::get().threshold_ms, ..<_>::default() };
    if request.transactions {
        reply.transactions = transactions(frontend, conn).await?;
    }
    add_history(frontend, conn, &request, &mut reply);
    if request.proposals {
        Box::pin(proposals::add(frontend, &mut reply.slow_commands)).await;
    }
    Ok(reply)
}

fn add_history(
    frontend: &Frontend,
    conn: &Conn,
    request: &NodeActivity,
    reply: &mut NodeActivityReply,
) {
    let history = frontend.core.shared.history();
    let group = Some(request.group.as_str()).filter(|name| !name.is_empty());
    (reply.interval_ms, reply.samples) = history.samples(request.history_s, group);
    if request.topics {
        reply.topics = busiest(frontend, conn, history.topic_rates());
    }
    if request.lags {
        reply.lags = history.lags().to_vec();
        frontend.remove_unauthorized(conn, (Describe, Group), &mut reply.lags, |it| &it.group);
    }
    if request.slow_commands {
        reply.slow_commands =
            history.slow_commands().map(|it| redact(frontend, conn, it)).collect();
    }
}

async fn transactions(frontend: &Frontend, conn: &Conn) -> Result<Vec<OpenTransaction>, Failure> {
    let mut all = frontend.core.open_transactions().await?;
    all.retain(|it| !it.is_kafka || frontend.may(conn, Describe, TransactionalId, &it.id));
    for transaction in &mut all {
        transaction.topics.retain(|topic| frontend.may(conn, Describe, Topic, topic));
    }
    Ok(all)
}

fn busiest<'a>(
    frontend: &Frontend,
    conn: &Conn,
    rates: impl Iterator<Item = (&'a str, f32)>,
) -> Vec<TopicRate> {
    let share = |(name, rate): (&str, f32)| {
        let catalog = frontend.core.catalog.borrow();
        let topic = catalog.topic(name).filter(|topic| !topic.internal)?;
        let records_per_s = rate / topic.partitions.first()?.replication() as f32;
        Some(TopicRate { topic: name.into(), records_per_s })
    };
    let mut topics = Vec::from_iter(rates.filter_map(share));
    topics.sort_by(|a, b| b.records_per_s.total_cmp(&a.records_per_s));
    topics.truncate(TOPICS_MAX);
    frontend.remove_unauthorized(conn, (Describe, Topic), &mut topics, |it| &it.topic);
    topics
}

/// Removes the arguments of another user's command, unless the client may read its collection, and
/// the shape and the plan, unless it may describe that.
fn redact(frontend: &Frontend, conn: &Conn, slow: &SlowCommand) -> SlowCommand {
    let topic = Namespace::parse(&slow.namespace).ok().map(|it| it.topic().into_owned());
    let may = |operation| topic.as_ref().is_some_and(|it| frontend.may(conn, operation, Topic, it));
    let mut shown = slow.clone();
    if *slow.user != **conn.principal.borrow() && !may(Read) {
        shown.command.clear();
        if !may(Describe) {
            shown.shape.clear();
            shown.plan.clear();
        }
    }
    shown
}
