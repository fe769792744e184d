//! Brings a request to the leader of a shard, and repeats it while that is safe.

use crate::{
    address::{Address, Replies, Routed},
    calls::Calls,
    concurrent::try_join_all,
    error::{DocumentError, Result},
    messages::Call,
    metadata::Metadata,
    op::component,
    retry::Retries,
    router::Router,
};
use millpond_calls::Destination;
use millpond_metadata::catalog::{Hosting, Partition};
use millpond_query::{Code, plan::PlanSummary};
use millpond_runtime::{GroupId, NodeId};
use millpond_shard::{
    CommitTime, Error as ShardError, ErrorKind, Malformed, Operation, ReadConcern, Request,
    Response, ShardCall, ShardId,
    call::Stats,
    transaction::{Command, Membership, Status, write_conflict},
};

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
            Routed::Split(parts) => Routed::Split(parts),
        })
    }

    /// Executes a call with a small reply at several shards concurrently, and at the parts of those
    /// that were split.
    pub(crate) async fn at_parts<C: ShardCall>(
        self,
        mut left: Vec<Address>,
        call: &C,
    ) -> Result<Replies<C::Reply>> {
        let (mut all, mut is_gone) = (Vec::new(), false);
        while !left.is_empty() {
            let routed =
                try_join_all(&self.router.rt, left.iter().map(|to| self.at_range(*to, call)))
                    .await?;
            for (to, routed) in std::mem::take(&mut left).into_iter().zip(routed) {
                match routed {
                    Routed::Reply(reply) => all.push((to, reply)),
                    Routed::Gone => is_gone = true,
                    Routed::Split(parts) => left.extend(parts),
                }
            }
        }
        Ok(Replies { all, is_gone })
    }

    /// Like [`Self::at_parts`], but returns only the replies; `None` if the collection is gone.
    pub(crate) async fn at_shards<C: ShardCall>(
        self,
        shards: impl IntoIterator<Item: Into<Address>>,
        call: &C,
    ) -> Result<Option<Vec<C::Reply>>> {
        let Replies { all, is_gone } =
            self.at_parts(shards.into_iter().map(Into::into).collect(), call).await?;
        Ok((!is_gone).then(|| all.into_iter().map(|(_, reply)| reply).collect()))
    }

    async fn attempt_until_served(
        self,
        address: Address,
        operation: &dyn Fn() -> Operation,
    ) -> Result<Routed<Response>> {
        let id = address.shard;
        let (mut retries, mut failed, mut hint) = (Retries::default(), Vec::new(), None);
        while let Some(to) = self.router.with_shard(id, |shard| Destination {
            node: hint.unwrap_or_else(|| self.likely_leader(shard, &mut failed)),
            log_dir: shard.log_dir.0,
        }) {
            let operation = operation();
            let is_retryable = match &operation {
                Operation::Write(write) => Some(write.retry_id.is_some()),
                _ => None,
            };
            let member = self.membership(id, &operation)?;
            let mut error = match self.attempt(to, address, operation, member.map(|it| it.1)).await
            {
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
                ErrorKind::StaleEpoch => {
                    let resolved = Box::pin(self.resolve_again(address)).await;
                    if let Some(parts) =
                        resolved.map_err(|it| it.or_applied(retries.maybe_applied()))?
                    {
                        return Ok(Routed::Split(parts));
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
        if retries.maybe_applied() {
            Err(DocumentError::collection_gone())
        } else {
            Ok(Routed::Gone)
        }
    }

    /// Returns the shards that now have the keys of a refused request; `None` if it is the shard's
    /// catalog that is behind, or if the collection is gone.
    async fn resolve_again(self, address: Address) -> Result<Option<Vec<Address>>> {
        self.metadata().catch_up().await?;
        let catalog = self.router.catalog.borrow();
        let collection =
            catalog.topic_by_id(address.shard.topic_id).and_then(|it| it.collection.as_ref());
        let Some(map) = collection.map(|it| it.shard_map()).filter(|map| !address.is_current(map))
        else {
            return Ok(None);
        };
        if self.caller.transaction.is_some() {
            return Err(write_conflict("a shard was split during the transaction").into());
        }
        let merged = || {
            DocumentError::failed(
                Code::QUERY_PLAN_KILLED,
                "the shards of the collection were merged",
            )
        };
        address.parts(map).map(Some).ok_or_else(merged)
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
            Operation::Write(_) | Operation::Transaction(_, Command::Join) => true,
            Operation::Scan(_) | Operation::Plan(_) => false,
            _ => return Ok(None),
        };
        let group = self.router.group_of(id).ok_or_else(DocumentError::collection_gone)?;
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
        let shard = self.router.with_shard(id, Partition::clone);
        if let Some(shard) =
            shard.filter(|s| s.hosting_on(self.this_node().0) == Hosting::Elsewhere)
        {
            self.cluster().query_leader(&shard);
        }
    }

    async fn attempt(
        self,
        to: Destination,
        Address { shard: id, epoch, .. }: Address,
        operation: Operation,
        membership: Option<Membership>,
    ) -> Result<Response, ShardError> {
        let left_ms =
            self.time_left().and_then(|left| u32::try_from(left.div_ceil(1_000_000)).ok());
        let mut request = Request {
            operation,
            epoch,
            timeout_ms: left_ms.unwrap_or(u32::MAX),
            cluster_time: self.cluster().cluster_time(),
            membership,
        };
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
            Response::Transaction(_) | Response::Offset(_) => CommitTime::default(),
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
        self.with_shard(id, |shard| shard.group)
    }

    /// Reads the placement of a shard, or of a partition of a plain topic.
    fn with_shard<T>(&self, id: ShardId, read: impl FnOnce(&Partition) -> T) -> Option<T> {
        let catalog = self.catalog.borrow();
        catalog.topic_by_id(id.topic_id)?.partitions.get(id.number as usize).map(read)
    }
}

fn unavailable(why: &dyn std::fmt::Display, maybe_applied: bool) -> ShardError {
    ShardError { kind: ErrorKind::Unavailable(why.to_string()), maybe_applied }
}
