//! Executes a call on the core that [`crate::transport`] has brought it to.

use crate::{
    Regions,
    copies::source_of,
    logs,
    messages::{
        Address, Appended, Beat, Call, Envelope, LogCall, PartitionCall, Reply, Result, caller,
        refused, unavailable, within,
    },
    worker::Worker,
};
use bytes::Bytes;
use millpond_batch::{Header, Marker};
use millpond_metadata::{
    catalog::{
        Topic,
        regions::{self, RegionId, journal_owner},
    },
    keyed::Record,
};
use millpond_node::meta::Change;
use millpond_partition::{Partition, Produced, failure::not_owner};
use millpond_runtime::{GroupId, Offset, Rt};
use millpond_shard::{CommitTime, ErrorKind, Operation, Request};
use std::{rc::Rc, time::Duration};

/// How long a forwarded write waits for the cut that brings it to its own region.
const CUT_WAIT: Duration = Duration::from_secs(1);
/// How long a call waits for a cut or for the applier. Its caller has left by then.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Regions {
    pub(crate) async fn execute_for_region(&self, envelope: Envelope) -> Result<Reply> {
        let Envelope { map_id, from, to_cluster, call } = envelope;
        if to_cluster.is_some_and(|cluster| cluster != self.core.identity.cluster_id) {
            return Err(unavailable("another cluster has the address of the region"));
        }
        let (caller, own_map_id) =
            (caller(), self.core.this_region().map(|_| self.region_map_id()));
        let documents = self.core.documents(&caller);
        match call {
            Call::Identify => Ok(Reply::of(&(self.core.identity.cluster_id, own_map_id))),
            Call::Vote(vote) => {
                self.core.change(Change::Vote(regions::decode(&vote).map_err(refused)?)).await?;
                Ok(Reply::of(&regions::encode(self.core.catalog.borrow().regions())))
            }
            Call::Heartbeat { version, wants_map } => {
                // A node that is cut off from its cluster does not speak for the region.
                documents.metadata().hold_lease().await.map_err(unavailable)?;
                Ok(Reply::of(&self.beat(map_id, wants_map.then_some(version))))
            }
            Call::FindTopic(pattern) => {
                documents.metadata().catch_up().await.map_err(unavailable)?;
                Ok(Reply::of(&self.local_topics(&pattern).pop().map(|topic| topic.name)))
            }
            _ if !self.is_fellow(map_id, from) => Err(unavailable("the sender is not a region")),
            Call::FindProjection(source) => {
                documents.metadata().catch_up().await.map_err(unavailable)?;
                let catalog = self.core.catalog.borrow();
                let reads_it = |it: &&Topic| {
                    source_of(&catalog, it).is_some_and(|of| of.name == source && it.name != source)
                };
                Ok(Reply::of(&catalog.topics().find(reads_it).map(|it| it.name.clone())))
            }
            Call::AccessDigest => Ok(Reply::of(&self.access_digest())),
            Call::Access(digests) => self.serve_access(&digests).await,
            Call::Indexes(topic) if self.core.route(&topic).is_none() => {
                Err(unavailable("no such topic"))
            }
            Call::Indexes(topic) => Ok(Reply::of(&self.index_specs(&topic).await?)),
            Call::Round(version, step) => Ok(Reply::of(&self.serve_round(version, step).await?)),
            Call::Log(group, call) => Box::pin(self.execute_at_log(group, call)).await,
            Call::ResetOffsets(group, records) => {
                let records =
                    records.into_iter().map(|(key, value)| Record { key, value }).collect();
                self.core.reset_offsets(&group, records).await.map(|()| Reply::of(&true))
            }
            Call::ImportOffsets(group, positions) => {
                let offsets = positions.into_iter().map(Into::into).collect();
                self.core.import_offsets(&group, offsets).await.map(|done| Reply::of(&done))
            }
            Call::Partition(address, call) => {
                Box::pin(self.execute_at_partition(from, &address, *call)).await
            }
        }
    }

    fn region_map_id(&self) -> u64 {
        self.core.catalog.borrow().regions().map.id
    }

    /// Whether a sender is a member of this cluster's set of regions.
    fn is_fellow(&self, map_id: u64, from: RegionId) -> bool {
        self.region_map_id() == map_id
            && self.core.catalog.borrow().regions().map.regions.contains_key(&from)
    }

    /// Returns the response to a heartbeat, with the map if that is newer than `known`.
    fn beat(&self, map_id: u64, known: Option<u64>) -> Beat {
        let catalog = self.core.catalog.borrow();
        let map = &catalog.regions().map;
        let version = if map.id == map_id { map.version } else { 0 };
        let map = known.filter(|known| *known < version).map(|_| regions::encode(map));
        Beat { version, suspects: self.contacts.suspects(self.core.rt.mono()), map }
    }

    async fn execute_at_partition(
        &self,
        from: RegionId,
        address: &Address,
        call: PartitionCall,
    ) -> Result<Reply> {
        let (partition, rt) = (self.led_partition(address)?, &self.core.rt);
        let is_collection = partition.log.is_collection(partition.group);
        let call = match call {
            PartitionCall::Append { batch, synced, may_skip }
                if !is_collection && journal_owner(&address.topic).is_none() =>
            {
                return Ok(Reply::of(
                    &self.append_for_region(&partition, batch, synced, may_skip).await?,
                ));
            }
            PartitionCall::Write(request @ Request { operation: Operation::Write(_), .. }) => {
                return Box::pin(self.write_for_region(partition.group, request)).await;
            }
            call => call,
        };
        let state = self.contacts.states.borrow().get(&partition.group).cloned();
        let worker = Worker::new(
            self,
            partition,
            state.ok_or_else(|| unavailable("its leader is starting"))?,
        );
        if !matches!(call, PartitionCall::Progress) {
            within(rt, CUT_WAIT, worker.state.until(|| worker.state.is_ready.get())).await?;
        }
        worker.check_current()?;
        let done = |()| Reply::of(&true);
        match (call, journal_owner(&address.topic)) {
            (PartitionCall::Pull(pull), _) => Box::pin(worker.serve_pull(from, pull)).await,
            (PartitionCall::Progress, _) => Ok(Reply::of(&worker.progress())),
            (PartitionCall::End, _) => {
                let settled =
                    self.core.shards.settle(&*self.core, worker.partition.group, CommitTime::END);
                settled.await.map_err(unavailable)?;
                let end = worker.committed_end().await?;
                worker.partition.confirm_in(worker.state.term).await?;
                Ok(Reply::of(&(worker.role.revision, end)))
            }
            (PartitionCall::ConfirmedEnd, None) if worker.role.writes() => {
                let (role, end) = (&worker.role, worker.committed_end().await?);
                worker.partition.confirm_in(worker.state.term).await?;
                let cut =
                    within(rt, WAIT_MAX, self.request_cut(role.me, role.tenure, true)).await?;
                Ok(Reply::of(&(end, cut.end)))
            }
            (PartitionCall::Copy(piece), None) if !is_collection => {
                worker.copy(&piece).await.map(done)
            }
            (PartitionCall::Push(push), Some(owner)) if owner == from => {
                Ok(Reply::of(&worker.receive(push).await?))
            }
            (PartitionCall::AwaitApplied { end, saved }, Some(owner)) => {
                within(rt, WAIT_MAX, worker.serve_await_applied(owner, end, saved)).await.map(done)
            }
            (PartitionCall::Changed, Some(_)) => {
                worker.state.own.is_due.set(true);
                worker.state.notify();
                Ok(done(()))
            }
            (PartitionCall::Cut(demand), Some(_)) => {
                Ok(Reply::of(&within(rt, WAIT_MAX, worker.await_cut(demand)).await?))
            }
            _ => Err(unavailable("the call does not fit the role of the partition")),
        }
    }

    async fn write_for_region(&self, group: GroupId, request: Request) -> Result<Reply> {
        let (mut result, mut end) = (self.core.execute_on_shard(group, request).await, Offset(0));
        if let Err(error) = &mut result
            && matches!(error.kind, ErrorKind::NotLeader(_))
        {
            error.kind = ErrorKind::NotLeader(None);
        }
        if let Some(me) = self.core.this_region().filter(|_| result.is_ok()) {
            let tenure = self.core.catalog.borrow().tenure();
            let cut = self.request_cut(me, tenure, false);
            end = within(&self.core.rt, CUT_WAIT, cut).await.map_or(end, |cut| cut.end);
        }
        Ok(Reply::of(&(result, end)))
    }

    async fn execute_at_log(&self, group: GroupId, call: LogCall) -> Result<Reply> {
        let partition = self.core.partition(group).ok_or_else(|| not_owner(None))?;
        partition.serves()?;
        match call {
            LogCall::Read(from, end) => {
                return Ok(Reply::of(&logs::read(&partition, from, end).await?));
            }
            LogCall::Fence(ids) => {
                let number = self.core.catalog.borrow().partition_of(group).map_or(0, |it| it.1);
                self.core.fence_producers(number, &ids).await?;
            }
            LogCall::Revoke(all) => {
                for (id, first) in all {
                    revoke(&partition, id as i64, first).await?;
                }
            }
        }
        Ok(Reply::of(&true))
    }

    /// Returns a partition that this core leads, if it is the region's copy of the addressed one.
    fn led_partition(&self, address: &Address) -> Result<Rc<Partition>> {
        let route = self.core.route(&address.topic);
        let place = route.as_ref().and_then(|route| route.partitions.get(address.number as usize));
        let partition =
            place.and_then(|place| place.here.clone()).ok_or_else(|| not_owner(None))?;
        partition.serves()?;
        let role = partition.regional.role().filter(|role| role.stream == address.stream);
        let missing = || unavailable(format_args!("the region has no copy of {}", address.topic));
        role.map(|_| partition).ok_or_else(missing)
    }

    /// Appends a batch that another node has validated.
    async fn append_for_region(
        &self,
        partition: &Partition,
        batch: Bytes,
        synced: bool,
        may_skip: bool,
    ) -> Result<Appended> {
        let header = millpond_batch::check(&batch).map_err(unavailable)?;
        if header.is_control() || header.is_transactional() {
            return Err(refused("a transaction cannot be forwarded to another region"));
        }
        if let Some(base_offset) = partition.find_published(&header).await? {
            let start_offset = partition.state()?.start_offset;
            return Ok(Appended {
                base_offset,
                duplicate: true,
                append_time_ms: None,
                start_offset,
            });
        }
        let Produced { base_offset, duplicate, append_time_ms, start_offset } = self
            .core
            .accept_regional_append(partition.group, batch[..].into(), header, synced, may_skip)
            .await?;
        Ok(Appended { base_offset, duplicate, append_time_ms, start_offset })
    }
}

/// Aborts a committed transaction that began before the gap in which its partition ends.
async fn revoke(partition: &Partition, id: i64, first: Offset) -> Result<()> {
    let (end, now_ms) = (partition.state()?.end_offset, partition.rt().wall_ms());
    if !partition.regional.role().is_some_and(|role| role.is_voided)
        || !partition.regional.hides(end)
    {
        return Err(unavailable("the partition does not end in a gap"));
    }
    let epoch = partition.log.producer(partition.group, id).map_or(0, |view| view.epoch);
    let marker = Marker::revocation(end.0.saturating_sub(first.0))
        .batch(id, epoch, now_ms)
        .map_err(unavailable)?;
    let header = Header::parse(&marker).map_err(unavailable)?;
    Ok(partition.append(marker, header, now_ms)?.wait_durable(&partition.log).await?)
}
