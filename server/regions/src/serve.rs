//! Executes a call on the core that [`crate::transport`] has brought it to.

use crate::{
    Regions,
    messages::{
        Address, Appended, Beat, Call, Envelope, PartitionCall, Reply, Result, caller, refused,
        unavailable,
    },
    source,
};
use bytes::Bytes;
use millpond_metadata::catalog::{
    Namespace,
    regions::{self, RegionId},
};
use millpond_node::meta::Change;
use millpond_partition::{Partition, Produced, failure::not_owner, regional::Role};
use millpond_runtime::{Rt, rt::timeout};
use millpond_shard::{ErrorKind, Operation, Request};
use std::{rc::Rc, time::Duration};

/// How long a forwarded write waits until its own region shows it.
const MERGED_WAIT: Duration = Duration::from_secs(2);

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
            Call::HasTopic(name) => {
                documents.metadata().catch_up().await.map_err(unavailable)?;
                Ok(Reply::of(&self.core.route(&name).is_some_and(|route| !route.provisional)))
            }
            _ if !self.is_fellow(map_id, from) => Err(unavailable("the sender is not a region")),
            Call::Indexes(name) => {
                let namespace = Namespace::parse(&name).map_err(refused)?;
                Ok(Reply::of(
                    &documents.indexes().index_specs(&namespace).await.map_err(unavailable)?,
                ))
            }
            Call::ReadOffsets { number, from, version } => {
                self.read_group_page(number, from, version).await.map(|page| Reply::of(&page))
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
        let (partition, role) = self.led_partition(address)?;
        match call {
            PartitionCall::Pull(pull) => source::read(self, &partition, &role, from, pull).await,
            PartitionCall::Append { batch, synced, may_skip } if !role.is_collection => {
                Ok(Reply::of(&self.append_for_region(&partition, batch, synced, may_skip).await?))
            }
            PartitionCall::Write(request @ Request { operation: Operation::Write(_), .. }) => {
                let mut result = self.core.execute_on_shard(partition.group, request).await;
                if let Err(error) = &mut result
                    && matches!(error.kind, ErrorKind::NotLeader(_))
                {
                    error.kind = ErrorKind::NotLeader(None);
                }
                let end = partition.state().map(|state| state.high_watermark).unwrap_or_default();
                Ok(Reply::of(&(result, end)))
            }
            PartitionCall::AwaitMerged(source, end) => {
                let merged = partition.regional.await_merged(&role, source, end);
                Ok(Reply::of(&timeout(&self.core.rt, MERGED_WAIT, merged).await.is_ok()))
            }
            PartitionCall::Progress => Ok(Reply::of(&self.progress_of(&partition, &role))),
            _ => Err(refused("the call does not fit the kind of topic")),
        }
    }

    /// Returns a partition that this core leads, if it is the region's copy of the addressed one.
    fn led_partition(&self, address: &Address) -> Result<(Rc<Partition>, Rc<Role>)> {
        let route = self.core.route(&address.topic);
        let place = route.as_ref().and_then(|route| route.partitions.get(address.number as usize));
        let partition =
            place.and_then(|place| place.here.clone()).ok_or_else(|| not_owner(None))?;
        partition.serves()?;
        let role = partition.regional.role().filter(|role| role.stream == address.stream);
        let missing = || unavailable(format_args!("the region has no copy of {}", address.topic));
        Ok((partition, role.ok_or_else(missing)?))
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
