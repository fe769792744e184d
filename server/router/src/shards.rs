//! Brings a request to the leader of a shard, and repeats it while that is safe.

use crate::{
    address::{Address, Routed},
    calls::Calls,
    concurrent::try_join_all,
    error::{DocumentError, Result},
    messages::Call,
    metadata::Metadata,
    op::component,
    retry::Retries,
    router::Router,
    target::Target,
};
use millpond_calls::Destination;
use millpond_metadata::catalog::{Hosting, Keys, Partition, Topic};
use millpond_query::{KeyRange, plan::PlanSummary};
use millpond_runtime::{GroupId, NodeId, rt::timeout};
use millpond_shard::{
    CommitTime, Error as ShardError, ErrorKind, Malformed, Operation, ReadConcern, Request,
    Response, ShardCall, ShardId,
    call::Stats,
    transaction::{Command, Membership, Status, write_conflict},
    unique::{KeyUses, ProbeKeys},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long a follower has for a read, before the leader gets that.
const FOLLOWER_WAIT: Duration = Duration::from_secs(2);

component! {
    /// The leaders of shards, wherever they are.
    pub struct Shards uses { calls: Calls, metadata: Metadata }
}

impl Shards<'_> {
    /// Executes a call at the leader of a shard or of a partition, whichever keys that owns. Returns
    /// `None` if the collection was dropped or renamed before the call had any effect.
    ///
    /// The caller accounts for the memory of the reply before its next await.
    pub async fn at_shard<C: ShardCall>(self, id: ShardId, call: &C) -> Result<Option<C::Reply>> {
        Ok(if let Routed::Reply(reply) = self.at_range(id.into(), call).await? {
            Some(reply)
        } else {
            None
        })
    }

    /// Executes a call at the leader of the shard that owns a range of keys.
    pub(crate) async fn at_range<C: ShardCall>(
        self,
        to: Address,
        call: &C,
    ) -> Result<Routed<C::Reply>> {
        let operation = || call.operation();
        Ok(match self.until_deadline(self.attempt_until_served(to, &operation)).await? {
            Routed::Reply(response) => Routed::Reply(C::reply(response)?),
            Routed::Gone => Routed::Gone,
            Routed::Moved => Routed::Moved,
        })
    }

    /// Executes an idempotent call with a small reply at several shards concurrently. After a handover,
    /// repeats it at those that have their keys now. Returns `None` if the collection is gone.
    pub(crate) async fn at_shards<C: ShardCall>(
        self,
        shards: impl IntoIterator<Item: Into<Address>>,
        call: &C,
    ) -> Result<Option<Vec<C::Reply>>> {
        let mut shards = Vec::from_iter(shards.into_iter().map(Into::into));
        'again: loop {
            let calls = shards.iter().map(|to| self.at_range(*to, call));
            let mut replies = Vec::with_capacity(shards.len());
            for routed in try_join_all(&self.router.rt, calls).await? {
                match routed {
                    Routed::Reply(reply) => replies.push(reply),
                    Routed::Gone => return Ok(None),
                    Routed::Moved => {
                        shards = self.router.successors(&shards, ReadConcern::Committed)?;
                        continue 'again;
                    }
                }
            }
            return Ok(Some(replies));
        }
    }

    /// Sends the probe of a shard to all other shards of its collection.
    pub async fn probe_others(
        self,
        group: GroupId,
        probe: ProbeKeys,
    ) -> Result<Vec<KeyUses>, ErrorKind> {
        let (others, beside) = {
            let catalog = self.router.catalog.borrow();
            let (topic, own) = catalog.shard_of(group).ok_or(ErrorKind::UnknownShard)?;
            let others = topic.serving_shards().filter(|(it, _)| it.number != own.number);
            let others = others.map(|(it, _)| Address::of_owner(topic.topic_id, it.number));
            let is_source = topic
                .shards()
                .and_then(|it| it.handover())
                .is_some_and(|it| it.sources.contains(&own.number));
            (Vec::from_iter(others), is_source.then(|| topic.generation()))
        };
        match self.at_shards(others, &ProbeKeys { beside, ..probe }).await {
            Ok(uses) => uses.ok_or(ErrorKind::UnknownShard),
            Err(DocumentError::Failed(error)) => Err(error.into()),
            Err(error) => Err(ErrorKind::Unavailable(error.to_string())),
        }
    }

    /// Returns the response of a follower, if the caller accepts one and that serves the operation.
    async fn attempt_at_follower(self, id: ShardId, operation: Operation) -> Option<Response> {
        let preference = operation.follower_concern().and(self.caller.read_preference)?;
        let to = self.router.with_shard(id, |shard, _| {
            Some(Destination {
                node: self.router.follower_of(shard, preference)?,
                log_dir: shard.log_dir.0,
            })
        })??;
        let request = Request {
            stale_ms_max: Some(preference.stale_ms_max),
            ..self.request(operation, None, false)
        };
        let response = timeout(&self.router.rt, FOLLOWER_WAIT, self.attempt(to, id, request)).await;
        if matches!(response, Err(_) | Ok(Err(ShardError { kind: ErrorKind::Unavailable(_), .. })))
        {
            self.router.avoid_follower(to.node);
        }
        response.ok()?.ok()
    }

    async fn attempt_until_served(
        self,
        address: Address,
        operation: &dyn Fn() -> Operation,
    ) -> Result<Routed<Response>> {
        let id = address.shard;
        if self.caller.read_preference.is_some()
            && let Some(response) = Box::pin(self.attempt_at_follower(id, operation())).await
        {
            return Ok(Routed::Reply(response));
        }
        let (mut retries, mut failed, mut hint) = (Retries::default(), Vec::new(), None);
        while let Some((to, is_sealed)) = self.router.with_shard(id, |shard, is_sealed| {
            let node = hint.unwrap_or_else(|| self.likely_leader(shard, &mut failed));
            (Destination { node, log_dir: shard.log_dir.0 }, is_sealed)
        }) {
            let operation = operation();
            let is_retryable = match &operation {
                Operation::Write(write) => Some(write.retry_id.is_some()),
                _ => None,
            };
            let member = self.membership(id, &operation)?;
            let request =
                self.request(operation, member.map(|it| it.1), is_sealed && !address.is_for_owner);
            let knows_seal = request.knows_seal;
            let mut error = match self.attempt(to, id, request).await {
                Ok(response) => {
                    if let (Some((group, _)), Some(transaction), Response::Written(written)) =
                        (member, &self.caller.transaction, &response)
                    {
                        transaction.note_write(
                            group,
                            written.joined.ok_or(Malformed("write in a transaction"))?,
                        )?;
                    }
                    if hint.is_some() || !failed.is_empty() {
                        self.refresh_leader(id);
                    }
                    return Ok(Routed::Reply(response));
                }
                Err(error) => error,
            };
            error.maybe_applied &= is_retryable.is_some();
            if error.maybe_applied && is_retryable == Some(false) {
                return Err(error.into());
            }
            match error.kind {
                ErrorKind::Closed(fence) => {
                    Box::pin(self.metadata().reopen_if_abandoned(id.topic_id, fence)).await?
                }
                ErrorKind::Moved => {
                    let known = Box::pin(self.metadata().catch_up()).await;
                    known.map_err(|it| it.or_applied(retries.maybe_applied()))?;
                    if address.is_for_owner || knows_seal {
                        return Ok(Routed::Moved);
                    }
                }
                _ => failed.push(to.node),
            }
            hint = match error.kind {
                ErrorKind::NotLeader(leader) => leader.filter(|node| !failed.contains(node)),
                _ => None,
            };
            retries.pause(self.router, error.into()).await?;
        }
        if address.is_for_owner && self.router.is_retired(id) {
            Ok(Routed::Moved)
        } else if retries.maybe_applied() {
            Err(DocumentError::collection_gone())
        } else {
            Ok(Routed::Gone)
        }
    }

    /// Returns a shard's group and what it needs to know of the caller's transaction, if the
    /// operation takes part in that.
    fn membership(
        self,
        id: ShardId,
        operation: &Operation,
    ) -> Result<Option<(GroupId, Membership)>> {
        let Some(transaction) = &self.caller.transaction else { return Ok(None) };
        let is_write = match operation {
            Operation::Write(_)
            | Operation::Replay(_)
            | Operation::Transaction(_, Command::Join) => true,
            Operation::Scan(_) | Operation::Plan(_) => false,
            _ => return Ok(None),
        };
        let group = self.router.group_of(id).ok_or_else(DocumentError::collection_gone)?;
        // The new owners of those keys know nothing of the transaction, and would show it old versions.
        let catalog = self.router.catalog.borrow();
        let is_sealed = |group| catalog.shard_of(group).is_some_and(|(_, it)| it.seal.is_some());
        if transaction.has_lost_a_shard(is_sealed) {
            return Err(
                write_conflict("the shards have changed since the transaction began").into()
            );
        }
        Ok(Some((group, transaction.membership(self.this_node(), group, is_write)?)))
    }

    /// Returns the last known leader or, if that has failed, each other replica in turn.
    fn likely_leader(self, shard: &Partition, failed: &mut Vec<NodeId>) -> NodeId {
        let known = self.cluster().leader_or_preferred(shard);
        if !failed.contains(&known) {
            return known;
        }
        let untried = shard.nodes().into_iter().map(NodeId).find(|node| !failed.contains(node));
        untried.unwrap_or_else(|| {
            failed.clear();
            known
        })
    }

    /// Corrects the leader cache of a node without a replica, which can miss an election.
    fn refresh_leader(self, id: ShardId) {
        let shard = self.router.with_shard(id, |shard, _| shard.clone());
        if let Some(shard) =
            shard.filter(|s| s.hosting_on(self.this_node().0) == Hosting::Elsewhere)
        {
            self.cluster().query_leader(&shard);
        }
    }

    fn request(
        self,
        operation: Operation,
        membership: Option<Membership>,
        knows_seal: bool,
    ) -> Request {
        let left_ms =
            self.time_left().and_then(|left| u32::try_from(left.div_ceil(1_000_000)).ok());
        let (timeout_ms, cluster_time) =
            (left_ms.unwrap_or(u32::MAX), self.cluster().cluster_time());
        Request { operation, timeout_ms, cluster_time, membership, knows_seal, stale_ms_max: None }
    }

    async fn attempt(
        self,
        to: Destination,
        id: ShardId,
        mut request: Request,
    ) -> Result<Response, ShardError> {
        if let Operation::Scan(scan) = &request.operation
            && scan.index.is_none()
        {
            // A query by `_id` requests no plan.
            let plan = &mut self.caller.examined.borrow_mut().plan;
            plan.get_or_insert_with(|| PlanSummary::of_ids(&scan.ranges));
        }
        let is_write = matches!(request.operation, Operation::Write(_));
        let response = if is_write && self.cluster().has_foreign_home(id) {
            self.cluster().write_at_home(id, request).await?
        } else if to.node == self.this_node() {
            self.cluster().execute_on_this_node(id, request).await?
        } else {
            if let Operation::Changes(read) = &mut request.operation {
                // A waiting call would hold memory that the other node needs for reads.
                read.wait_ms = 0;
            }
            let called =
                self.calls().call::<Result<_, ShardError>>(to, Call::Shard(id, request)).await;
            called.map_err(|error| unavailable(&error, error.was_sent))??
        };
        self.cluster().observe_cluster_time(match &response {
            Response::Written(written) => written.time,
            Response::Scanned(page) => page.time,
            Response::Stats(_, time) => *time,
            Response::Planned(plan) => plan.time,
            Response::Indexes(list) => list.time,
            Response::Changes(page) => page.closed,
            Response::Transaction(Status::Prepared(time, _) | Status::Committed(time)) => *time,
            Response::LogEnd(end) => end.time,
            Response::Transaction(_)
            | Response::Offset(_)
            | Response::Statement(_)
            | Response::Log(_)
            | Response::KeyUses(_)
            | Response::Times(_) => CommitTime::default(),
        });
        self.count_reads(&response);
        Ok(response)
    }

    fn count_reads(self, response: &Response) {
        let mut examined = self.caller.examined.borrow_mut();
        match response {
            Response::Scanned(page) => {
                let matches = page.stage_counts.first().copied();
                let matches = matches.unwrap_or(page.documents.len() as u64);
                examined.matches = examined.matches.saturating_add(matches);
                examined.count(page.keys, page.examined);
            }
            Response::Written(written) => written.examined.iter().for_each(|it| examined.add(it)),
            Response::Planned(planned) => {
                examined.plan.get_or_insert_with(|| PlanSummary::of(&planned.access));
            }
            _ => {}
        }
    }

    /// Returns a time that follows every acknowledged write to these shards.
    pub(crate) async fn common_time(
        self,
        shards: impl IntoIterator<Item: Into<Address>>,
    ) -> Result<CommitTime> {
        let replies = self.at_shards(shards, &Stats(ReadConcern::Linearizable)).await?;
        let times = replies.into_iter().flatten().map(|(_, time)| time);
        Ok(times.fold(self.cluster().cluster_time(), CommitTime::max))
    }
}

impl Router {
    /// Returns the group of a shard, or of a partition of a plain topic.
    #[must_use]
    pub fn group_of(&self, id: ShardId) -> Option<GroupId> {
        self.with_shard(id, |shard, _| shard.group)
    }

    /// Reads the placement of a shard, or of a partition of a plain topic, and whether it is sealed.
    fn with_shard<T>(&self, id: ShardId, read: impl FnOnce(&Partition, bool) -> T) -> Option<T> {
        let catalog = self.catalog.borrow();
        let topic = catalog.topic_by_id(id.topic_id)?;
        let seal = topic.shards().and_then(|map| map.get(id.number)?.seal);
        Some(read(topic.shard(id.number)?, seal.is_some()))
    }

    /// Whether a shard has left the map of a collection that still has its name.
    fn is_retired(&self, id: ShardId) -> bool {
        let catalog = self.catalog.borrow();
        let map = catalog.topic_by_id(id.topic_id).and_then(Topic::shards);
        map.is_some_and(|map| id.number < map.next_number())
    }

    /// Returns a collection with the shard map of the local catalog, unless it has lost its name.
    pub(crate) fn with_current_shards(&self, target: &Target) -> Target {
        let mut target = target.clone();
        let current = self.catalog.borrow().topic_by_id(target.topic_id).and_then(Target::of);
        if let Some(Target { collection: now, .. }) = current
            && !Arc::ptr_eq(&now.shards, &target.collection.shards)
        {
            let known = Arc::make_mut(&mut target.collection);
            (known.shards, known.sharding) = (Arc::clone(&now.shards), now.sharding.clone());
        }
        target
    }

    /// Returns the shards that have the keys of some owners for a read, each once. Other addresses
    /// stay, and so do those of a collection that is gone.
    pub(crate) fn successors(&self, of: &[Address], concern: ReadConcern) -> Result<Vec<Address>> {
        let (catalog, mut all, mut seen) = (self.catalog.borrow(), Vec::new(), BTreeSet::new());
        for address in of {
            let found = catalog.topic_by_id(address.shard.topic_id).and_then(Target::of);
            let Some(target) = found.filter(|_| address.is_for_owner) else {
                all.push(*address);
                continue;
            };
            let Keys { start, end } = target.collection.shards.keys_of(address.shard.number);
            let keys = KeyRange { start: start.into(), end: end.into() };
            let owners = target.for_read(concern)?.owners_of(&[keys]).into_iter();
            all.extend(owners.filter(|it| seen.insert((it.shard.topic_id, it.shard.number))));
        }
        Ok(all)
    }
}

fn unavailable(why: &dyn std::fmt::Display, maybe_applied: bool) -> ShardError {
    ShardError { kind: ErrorKind::Unavailable(why.to_string()), maybe_applied }
}
