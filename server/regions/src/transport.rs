//! Carries a call to a region, and there to the node and the core that can execute it.
//!
//! Each call is attempted once. A failure with the code `MaybeDone` may have taken effect.

use crate::{
    Regions,
    messages::{Call, Envelope, Reply, Result, unavailable},
};
use bytes::Bytes;
use millpond_calls::{CallClass, CallError, Destination, Message};
use millpond_coordinator::partition_of;
use millpond_metadata::{
    catalog::{LogDirId, META, OFFSETS, Partition, regions::RegionId},
    security::fingerprint,
};
use millpond_resources::MemoryPermit;
use millpond_runtime::{NodeId, Rt};
use millpond_shard::proto;
use millpond_wire::messages::{Code, Failure};
use prost::Message as _;
use std::net::SocketAddr;

/// The nodes that are tried for one call: the cached leader, and those that it names.
const HOPS_MAX: usize = 3;

impl Regions {
    /// Calls a region, which may be this one.
    pub(crate) async fn call_region(&self, to: RegionId, call: Call) -> Result<Reply> {
        let to_cluster =
            self.core.catalog.borrow().regions().map.regions.get(&to).map(|it| it.cluster);
        let envelope = Envelope { to_cluster, ..self.envelope(call) };
        if self.core.this_region() == Some(to) {
            return Box::pin(self.deliver(envelope)).await;
        }
        let turn = self.contacts.get(to).address;
        let all = self.core.catalog.borrow().regions().map.regions.get(&to).map(|region| {
            Vec::from_iter(
                region.addresses.iter().flat_map(|it| self.core.shared.region_hosts.find(it)),
            )
        });
        let all = all.ok_or_else(|| unavailable("the region was removed"))?;
        let address = turn.checked_rem(all.len()).map(|at| all[at]);
        let address =
            address.ok_or_else(|| unavailable("no host name of the region is resolved"))?;
        let delay = self.core.config.region_delay / 2 * u32::from(to.abs_diff(envelope.from));
        let travel = async || {
            if !delay.is_zero() {
                self.core.rt.sleep(delay).await;
            }
        };
        travel().await;
        let response = self.send_abroad(address, &envelope).await;
        travel().await;
        self.contacts.update(to, |peer| match &response {
            Ok(message) => peer.received_bytes += message.body.len() as u64,
            Err(_) if peer.address == turn => peer.address += 1,
            Err(_) => {}
        });
        reply_of(response, &address)
    }

    /// Calls the cluster at an address, which need not be a region yet.
    pub(crate) async fn call_address(&self, address: SocketAddr, call: Call) -> Result<Reply> {
        reply_of(self.send_abroad(address, &self.envelope(call)).await, &address)
    }

    /// Calls this cluster, which need not be a region.
    pub(crate) async fn call_here(&self, call: Call) -> Result<Reply> {
        Box::pin(self.deliver(self.envelope(call))).await
    }

    fn envelope(&self, call: Call) -> Envelope {
        let map_id = self.core.catalog.borrow().regions().map.id;
        Envelope {
            map_id,
            from: self.core.this_region().unwrap_or(RegionId::MAX),
            to_cluster: None,
            call,
        }
    }

    async fn send_abroad(&self, at: SocketAddr, envelope: &Envelope) -> Result<Message, CallError> {
        let node = NodeId(u64::from_le_bytes(fingerprint(&at.to_string())));
        let (to, class) = (Destination { node, log_dir: 0 }, envelope.call.classes().0);
        self.contacts
            .links
            .call(&self.core.rt, to, class, || Some(at), proto::encode(envelope))
            .await
    }

    /// Returns the encoded response to a call of a class for regions, and its memory.
    pub(crate) async fn respond(
        &self,
        class: CallClass,
        request: Bytes,
    ) -> (Bytes, Option<MemoryPermit>) {
        let reply = match proto::decode(&request) {
            Ok(envelope @ Envelope { from, .. }) if class.is_between_regions() => {
                self.contacts.update(from, |peer| peer.received_bytes += request.len() as u64);
                self.deliver(envelope).await
            }
            Ok(envelope) => self.execute_at_owner(envelope).await,
            Err(error) => Err(unavailable(error)),
        };
        let (result, permit) = match reply {
            Ok(Reply { body, permit }) => (Ok(body), permit),
            Err(failure) => (Err(Bytes::from(failure.encode_to_vec())), None),
        };
        (proto::encode(&result), permit)
    }

    /// Executes a call in this cluster: at the leader of its partition, if it has one.
    async fn deliver(&self, envelope: Envelope) -> Result<Reply> {
        let Some(place) = self.place_of(&envelope.call)? else {
            return self.execute_for_region(envelope).await;
        };
        let mut node = self.core.leaders.leader_or_preferred(&place);
        let mut result = self.relay(node, place.log_dir, &envelope).await;
        for _ in 1..HOPS_MAX {
            match &result {
                Err(it) if it.code() == Code::NotOwner && ![0, node.0].contains(&it.node_id) => {
                    node = NodeId(it.node_id);
                    self.core.query_leaders([(place.group, place.nodes())].into());
                    result = self.relay(node, place.log_dir, &envelope).await;
                }
                _ => break,
            }
        }
        result.map_err(|failure| {
            self.core.query_leaders([(place.group, place.nodes())].into());
            // The number of a node means nothing to another region.
            if failure.code() == Code::NotOwner { unavailable(failure.message) } else { failure }
        })
    }

    /// Calls a node of this cluster.
    pub(crate) async fn call_node(
        &self,
        node: NodeId,
        log_dir: LogDirId,
        call: Call,
    ) -> Result<Reply> {
        Box::pin(self.relay(node, log_dir, &self.envelope(call))).await
    }

    async fn relay(&self, node: NodeId, log_dir: LogDirId, envelope: &Envelope) -> Result<Reply> {
        if node.0 == self.core.identity.node_id {
            return self.execute_at_owner(envelope.clone()).await;
        }
        let (to, class) = (Destination { node, log_dir: log_dir.0 }, envelope.call.classes().1);
        let address = || self.core.peers.address_of(node, to.log_dir);
        let body = proto::encode(envelope);
        let response = self.contacts.relays.call(&self.core.rt, to, class, address, body);
        reply_of(response.await, &format_args!("node {node}"))
    }

    async fn execute_at_owner(&self, envelope: Envelope) -> Result<Reply> {
        let owner =
            self.place_of(&envelope.call)?.map_or(self.core.id(), |it| self.core.owner(it.log_dir));
        self.core
            .watch_at(
                owner,
                |core| async move { Self::of(&core).execute_for_region(envelope).await },
            )
            .await?
    }

    /// Returns the partition whose leader executes a call; `None` if any core can.
    fn place_of(&self, call: &Call) -> Result<Option<Partition>> {
        let catalog = self.core.catalog.borrow();
        let (name, number) = match call {
            Call::Identify
            | Call::Heartbeat { .. }
            | Call::FindTopic(_)
            | Call::FindProjection(_)
            | Call::AccessDigest
            | Call::Access(_)
            | Call::Indexes(_)
            | Call::Round(..) => {
                return Ok(None);
            }
            Call::Vote(_) => (META, 0),
            Call::Log(group, _) => {
                catalog.partition_of(*group).map_or(("", 0), |(it, n)| (it.name.as_str(), n))
            }
            Call::ImportOffsets(group, _) | Call::ResetOffsets(group, _) => {
                let count = catalog.topic(OFFSETS).map_or(1, |topic| topic.partitions.len());
                (OFFSETS, partition_of(group, count as u32))
            }
            Call::Partition(address, _) => (address.topic.as_str(), address.number),
        };
        let found = catalog.topic(name).and_then(|topic| topic.partitions.get(number as usize));
        let missing = || unavailable("the region does not have the partition yet");
        found.cloned().ok_or_else(missing).map(Some)
    }
}

fn reply_of(response: Result<Message, CallError>, from: &dyn std::fmt::Display) -> Result<Reply> {
    let maybe_done = |why: String| Failure { code: Code::MaybeDone as i32, ..unavailable(why) };
    let Message { body, permit, .. } = response.map_err(|error| {
        let why = format!("no response from {from}: {}", error.why);
        if error.was_sent { maybe_done(why) } else { unavailable(why) }
    })?;
    match proto::decode::<Result<Bytes, Bytes>>(&body)
        .map_err(|error| maybe_done(error.to_string()))?
    {
        Ok(body) => Ok(Reply { body, permit }),
        Err(failure) => {
            Err(Failure::decode(failure).map_err(|error| maybe_done(error.to_string()))?)
        }
    }
}
