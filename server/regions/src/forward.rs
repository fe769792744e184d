//! Brings a client's write to the region, and the node, that accepts it.

use crate::{
    Regions,
    messages::{Address, Appended, PartitionCall},
};
use bytes::Bytes;
use millpond_metadata::catalog::regions::RegionId;
use millpond_node::{Core, RegionalAppend};
use millpond_partition::{NodeError, Produced, regional::Role};
use millpond_query::{Code, Error as QueryError};
use millpond_runtime::{Offset, rt::timeout};
use millpond_shard::{Error, ErrorKind, Request, Response, ShardId};
use millpond_wire::messages::{Code as NativeCode, Failure};
use std::time::Duration;

/// How long a forwarded write waits until its own region shows it.
const APPLIED_WAIT: Duration = Duration::from_secs(2);

impl Regions {
    /// Appends a validated batch at the leader of its partition.
    pub(crate) async fn append_in_region(
        &self,
        append: RegionalAppend,
    ) -> Result<Produced, NodeError> {
        let RegionalAppend { region, topic, stream, number, batch, synced, may_skip } = append;
        let append = PartitionCall::Append { batch, synced, may_skip };
        let call = Address { topic, stream, number }.call(append);
        let appended = self.call_region(region, call).await.and_then(|reply| reply.decode());
        let Appended { base_offset, duplicate, append_time_ms, start_offset } =
            appended.map_err(|failure| NodeError::Forwarded(Box::new(failure)))?;
        Ok(Produced { base_offset, duplicate, append_time_ms, start_offset })
    }

    /// Appends the events of a transaction in the home of their topic; `None` if that is this
    /// region, or was when the transaction committed.
    pub(crate) async fn publish_at_home(
        &self,
        partition: ShardId,
        batch: Bytes,
    ) -> Option<Result<(), String>> {
        let append = {
            let catalog = self.core.catalog.borrow();
            let topic = catalog.topic_by_id(partition.topic_id)?;
            let role = Role::of(&catalog, topic, partition.number)?;
            let stream = catalog.stream_of(topic).filter(|_| !role.ends_transactions())?;
            RegionalAppend {
                region: stream.home,
                topic: topic.name.clone(),
                stream: stream.id,
                number: partition.number,
                batch,
                synced: true,
                may_skip: true,
            }
        };
        Some(match self.append_in_region(append).await {
            // A later transaction of the publisher shows that these events have arrived.
            Err(NodeError::Forwarded(it)) if it.code() == NativeCode::ProducerFenced => Ok(()),
            appended => appended.map(drop).map_err(|error| error.to_string()),
        })
    }

    /// Executes a write at the home, and waits briefly until this region's copy shows it.
    pub(crate) async fn write_at_home(
        &self,
        shard: ShardId,
        request: Request,
    ) -> Result<Response, Error> {
        let (home, address) = foreign_home(&self.core, shard).ok_or(ErrorKind::UnknownShard)?;
        if request.membership.is_some() {
            let (home, topic) =
                (self.core.catalog.borrow().regions().map.name_of(home), address.topic);
            let message =
                format!("a transaction writes to {topic} only in its home region, {home}");
            let error = QueryError::new(Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION, message);
            return Err(ErrorKind::Failed(error).into());
        }
        let failed = |failure: Failure, maybe_applied| Error {
            maybe_applied: maybe_applied || failure.code() == NativeCode::MaybeDone,
            kind: ErrorKind::Unavailable(failure.message),
        };
        let reply = self.call_region(home, address.call(PartitionCall::Write(request)));
        let reply = reply.await.map_err(|failure| failed(failure, false))?;
        let (mut result, end): (Result<Response, Error>, Offset) =
            reply.decode().map_err(|failure| failed(failure, true))?;
        if result.is_ok() {
            // The write has succeeded whether or not the copy follows in time.
            let _ =
                timeout(&self.core.rt, APPLIED_WAIT, self.await_applied(home, end, false)).await;
        }
        if let Ok(Response::Written(written)) = &mut result {
            // The client's next read would wait for a time of the home's clock, if that is ahead.
            written.time = written.time.min(self.core.cluster_time());
        }
        result
    }
}

/// Returns the home of a shard and its address there, if that is another region.
pub(crate) fn foreign_home(core: &Core, shard: ShardId) -> Option<(RegionId, Address)> {
    let (me, catalog) = (core.this_region()?, core.catalog.borrow());
    let topic = catalog.topic_by_id(shard.topic_id)?;
    let stream = catalog.stream_of(topic)?;
    let home = stream.writer_of(shard.number).filter(|home| *home != me)?;
    Some((home, Address { topic: topic.name.clone(), stream: stream.id, number: shard.number }))
}
