//! Opens change streams, and reads their shards in rounds. [`crate::cursors::Stream`] decides what
//! to read and in which order to deliver it.

mod regional;

use crate::{
    concurrent::try_join_all,
    cursors::{Coverage, Stream, check_shards},
    error::Result,
    metadata::Metadata,
    op::component,
    shards::Shards,
};
use millpond_query::pipeline::{ChangeStream, OplogEnd};
use millpond_resources::Activity;
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{Changed, CommitTime, ReadChanges, ShardId};
use std::{cell::RefCell, time::Duration};

const MILLISECOND: Nanos = 1_000_000;
/// The longest wait at a shard. A rename or a killed cursor is noticed after it.
const SHARD_WAIT_NS_MAX: Nanos = 250 * MILLISECOND;
/// Bounds of the time between two rounds that find nothing. It grows with the time waited, and is
/// at least a millisecond for every four shards.
const POLL_NS_MIN: Nanos = 2 * MILLISECOND;
const POLL_NS_MAX: Nanos = 50 * MILLISECOND;

/// How long a batch of a change stream has waited, and may wait, for its first event.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) waited: Nanos,
    pub(crate) left: Nanos,
}

/// Whether a batch may go on after a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    Continues,
    /// The stream covers a further collection. The caller checks the right to read it first.
    NeedsAuthorization,
}

component! {
    /// The reads of change streams.
    pub(crate) struct ChangeStreams uses { metadata: Metadata, shards: Shards }
}

impl ChangeStreams<'_> {
    /// Opens a stream. One that begins at the present reports every write that starts after this
    /// call, and none that was acknowledged before it.
    pub(crate) async fn open_stream(
        self,
        mut options: ChangeStream,
        coverage: Coverage,
    ) -> Result<Stream> {
        self.metadata().catch_up().await?;
        let mut now = CommitTime::default();
        let mut is_closed = options.start.is_some() && options.oplog != Some(OplogEnd::Present);
        // Each further round follows a drop or a rename.
        while !is_closed {
            let shards = coverage.shards(&self.router.catalog.borrow());
            check_shards(shards.len())?;
            now = self.shards().common_time(shards.iter().copied()).await?.next();
            let only_close =
                ReadChanges { from: Some(Offset(0)), close: Some(now), ..ReadChanges::default() };
            is_closed = self.shards().at_shards(shards, &only_close).await?.is_some();
            self.pass(now).await;
        }
        let tracker = Box::pin(self.track_regions(&mut options, &coverage)).await?;
        let catalog = &self.router.catalog;
        Ok(Stream::open(
            options,
            coverage,
            now,
            tracker,
            &catalog.borrow(),
            self.cluster().catalog_version(),
        )?)
    }

    /// Reads the shards of a stream once, and releases the events whose order is final. If there is
    /// nothing to read, waits for a while.
    pub(crate) async fn read_round(self, stream: &mut Stream, patience: Patience) -> Result<Round> {
        let (rt, began) = (&self.router.rt, self.router.rt.mono());
        self.metadata().hold_lease().await?;
        if self.follow_catalog(stream)? == Round::NeedsAuthorization {
            return Ok(Round::NeedsAuthorization);
        }
        stream.note_time(self.cluster().cluster_time());
        let wait_ms = patience.left.min(SHARD_WAIT_NS_MAX).div_ceil(MILLISECOND) as u32;
        self.read_shards(stream, wait_ms).await?;
        let limit = self.release_limit(stream).await?;
        let round = self.follow_catalog(stream)?;
        if let Some(limit) = limit {
            stream.release(limit);
        }
        if round == Round::Continues && !stream.has_event() && !stream.is_behind() {
            let interval = (patience.waited / 4).clamp(POLL_NS_MIN, POLL_NS_MAX);
            let interval = interval.max(stream.shards() as Nanos * MILLISECOND / 4);
            let pause = interval.min(patience.left).saturating_sub(rt.mono() - began);
            if pause > 0 {
                rt.sleep(Duration::from_nanos(pause)).await;
            }
        }
        Ok(round)
    }

    /// Returns a time up to which no collection that the local catalog lacks has a change to report;
    /// `None` if the stream has nothing to release.
    async fn release_limit(self, stream: &Stream) -> Result<Option<CommitTime>> {
        if stream.is_one_collection() && stream.shards() > 0 {
            return Ok(Some(CommitTime::END));
        }
        let Some(time) = stream.releasable() else { return Ok(None) };
        self.pass(time).await;
        self.metadata().catch_up().await.map(|()| Some(time))
    }

    async fn read_shards(self, stream: &mut Stream, wait_ms: u32) -> Result<()> {
        let memory = RefCell::new((self.charge(), 0));
        let read = async |(index, shard, request): (usize, ShardId, ReadChanges)| -> Result<_> {
            // If the collection is gone or the shard is retired, the catalog shows what has become of it.
            let Some(page) = self.shards().at_shard(shard, &request).await? else {
                return Ok(None);
            };
            let (charge, bytes) = &mut *memory.borrow_mut();
            *bytes += page.changes.iter().map(Changed::memory_bytes).sum::<usize>();
            charge.resize(*bytes, Activity::Running)?;
            Ok(Some((index, page)))
        };
        let reads = stream.requests(wait_ms).into_iter().map(read);
        for (index, page) in try_join_all(&self.router.rt, reads).await?.into_iter().flatten() {
            stream.push(index, page);
            self.router.rt.yield_if_needed().await;
        }
        Ok(())
    }

    fn follow_catalog(self, stream: &mut Stream) -> Result<Round> {
        let catalog = &self.router.catalog;
        let is_changed = stream.catalog_version != self.cluster().catalog_version();
        stream.catalog_version = self.cluster().catalog_version();
        let has_grown = is_changed && stream.follow(&catalog.borrow())?;
        let is_checked = self.router.config.authorizes && !stream.is_one_collection();
        Ok(if has_grown && is_checked { Round::NeedsAuthorization } else { Round::Continues })
    }
}
