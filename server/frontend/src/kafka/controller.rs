//! Catalog changes, forwarded to the catalog's leader (Kafka's controller) and retried.

use crate::{Frontend, catalog::refresh_catalog};
use millpond_node::meta::{Change, Changed};
use millpond_router::Caller;
use millpond_runtime::{Nanos, Rt};
use millpond_wire::messages::{
    AlterTopic, Code, CreateTopic, DeleteTopic, Done, Failure, Kind, PartitionInfo, ReplicaInfo,
    TopicInfo, TopicReply,
};
use prost::Message;
use std::{rc::Rc, time::Duration};

/// Maximum time to retry a catalog change, regardless of the client's timeout.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(5);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns the client's timeout, capped at the server's maximum.
pub(super) fn change_timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(CHANGE_MAX)
}

/// Retry state of a catalog change.
struct Retry {
    until: Nanos,
    /// Whether the outcome of an earlier attempt is unknown.
    in_doubt: bool,
}

impl Retry {
    fn within(frontend: &Frontend, timeout: Duration) -> Self {
        Self {
            until: frontend.core.rt.mono().saturating_add(timeout.as_nanos() as u64),
            in_doubt: false,
        }
    }

    /// Decides whether to retry after a failure, and backs off if so.
    ///
    /// Retriable failures are a missing leader, an unknown outcome and a stale local catalog, which
    /// is refreshed first.
    async fn should_retry(&mut self, frontend: &Rc<Frontend>, failure: &Failure) -> bool {
        let core = &frontend.core;
        self.in_doubt |= failure.code() == Code::MaybeDone;
        let is_retriable = matches!(
            failure.code(),
            Code::NotOwner | Code::Unavailable | Code::MaybeDone | Code::Outdated
        );
        if !is_retriable || core.rt.mono() >= self.until || core.lifecycle.is_stopping() {
            return false;
        }
        core.rt.sleep(RETRY_DELAY).await;
        if failure.code() == Code::Outdated {
            refresh_catalog(frontend).await;
        }
        true
    }
}

/// Makes a catalog change, forwarding it to the catalog's leader as Kafka's brokers do.
///
/// Retries within `timeout` while there is no leader or no response, so the change must be
/// idempotent. The argument of `request` is true if an earlier attempt may have succeeded. Returns
/// the native response.
pub(super) async fn change<Q: Message + Clone, M: Message + Default>(
    frontend: &Rc<Frontend>,
    (kind, request): (Kind, impl Fn(bool) -> Q),
    (change, to_reply): (impl Fn(Q) -> Change, impl Fn(Changed) -> M),
    timeout: Duration,
) -> Result<M, Failure> {
    let mut tries = Retry::within(frontend, timeout);
    loop {
        let req = request(tries.in_doubt);
        let here = frontend.core.change(change(req.clone())).await.map(&to_reply);
        match frontend.core.peers.or_forward(kind, &req, here).await {
            Err(failure) if tries.should_retry(frontend, &failure).await => {}
            done => return done,
        }
    }
}

/// Creates a topic through the catalog's leader. Returns its id, settings, partitions and replicas.
pub(super) async fn create_topic(
    frontend: &Rc<Frontend>,
    request: CreateTopic,
    timeout: Duration,
) -> Result<TopicInfo, Failure> {
    let partition = |p: &millpond_metadata::catalog::Partition| PartitionInfo {
        replicas: p.nodes().into_iter().map(|node_id| ReplicaInfo { id: 0, node_id }).collect(),
        ..PartitionInfo::default()
    };
    let info = |topic: millpond_metadata::catalog::Topic| TopicInfo {
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(partition).collect(),
        settings: topic.settings.to_wire(),
        ..TopicInfo::default()
    };
    let to_reply =
        |changed: Changed| TopicReply { topic: changed.topic.map(info), changed: changed.changed };
    // `attempt` distinguishes a topic created by an earlier attempt from an existing one. `as_of`
    // keeps a delayed request from recreating a deleted topic.
    let attempt = frontend.core.rt.rand().max(1);
    let req = |_| CreateTopic {
        attempt,
        as_of: frontend.core.catalog.borrow().epoch(),
        ..request.clone()
    };
    let made =
        change(frontend, (Kind::CreateTopic, req), (Change::Create, to_reply), timeout).await?;
    Ok(made.topic.unwrap_or_default())
}

/// Alters a topic through the catalog's leader.
pub(super) async fn alter_topic(
    frontend: &Rc<Frontend>,
    request: AlterTopic,
    timeout: Duration,
) -> Result<(), Failure> {
    let alter =
        (Change::Alter, |changed: Changed| TopicReply { topic: None, changed: changed.changed });
    let req = |_| AlterTopic { as_of: frontend.core.catalog.borrow().epoch(), ..request.clone() };
    change(frontend, (Kind::AlterTopic, req), alter, timeout).await.map(drop)
}

/// Deletes a topic through the catalog's leader. If `number` is given, the topic's id must match.
pub(super) async fn delete_topic(
    frontend: &Rc<Frontend>,
    name: &str,
    number: Option<u64>,
    timeout: Duration,
) -> Result<(), Failure> {
    let known = || {
        number.unwrap_or_else(|| {
            frontend.core.catalog.borrow().topic(name).map_or(0, |topic| topic.topic_id)
        })
    };
    let (mut tries, mut id) = (Retry::within(frontend, timeout), known());
    loop {
        let request =
            DeleteTopic { name: name.to_owned(), topic_id: Some(id), ..DeleteTopic::default() };
        let caller = Caller::default();
        let here = frontend
            .core
            .documents(&caller)
            .namespaces()
            .delete_topic(request.clone())
            .await
            .map(|()| Done {});
        let Err(failure) = frontend.core.peers.or_forward(Kind::DeleteTopic, &request, here).await
        else {
            return Ok(());
        };
        if tries.in_doubt
            && id != 0
            && matches!(failure.code(), Code::UnknownTopic | Code::Outdated)
        {
            // The topic was deleted by an earlier attempt or by another client.
            return Ok(());
        }
        if !tries.should_retry(frontend, &failure).await {
            return Err(failure);
        }
        // An attempt without a known topic id cannot have deleted anything.
        tries.in_doubt &= id != 0;
        if !tries.in_doubt {
            id = known();
        }
    }
}
