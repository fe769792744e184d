//! Opens a change stream in a cluster that is a region, also with the token of another region.

use super::ChangeStreams;
use crate::{
    concurrent::try_join_all,
    cursors::{Coverage, SharedShard, Tracker, check_shards},
    error::Result,
};
use millpond_metadata::catalog::Catalog;
use millpond_query::{Code, Error, ResumeToken, TokenKind, pipeline::ChangeStream};
use millpond_shard::{Changes, CommitTime, Malformed, ReadChanges, ShardId, authors::Authors};

/// What a replicated shard reports about its log.
struct Summary {
    shard: SharedShard,
    authors: Authors,
    /// All further changes are later than this.
    closed: CommitTime,
}

impl ChangeStreams<'_> {
    /// Returns the tracker of a stream that is being opened; `None` unless the cluster is a region.
    /// If another region has issued the start in `options`, a local position replaces it.
    pub(super) async fn track_regions(
        self,
        options: &mut ChangeStream,
        coverage: &Coverage,
    ) -> Result<Option<Tracker>> {
        let (set, me) = {
            let catalog = self.router.catalog.borrow();
            (catalog.regions().map.id, catalog.regions().me())
        };
        let Some(me) = me else { return Ok(None) };
        let progress = options.progress.take().filter(|progress| progress.set == set);
        let mut tracker = match (options.start, progress) {
            (Some(token), Some(progress)) if progress.region != me => {
                let tracker = Tracker::moved(&token, *progress, me)?;
                options.start = Some(self.local_position(&token, &tracker, coverage).await?);
                return Ok(Some(tracker));
            }
            (_, Some(progress)) if !progress.lacks_shards => {
                return Ok(Some(Tracker::resumed(*progress)));
            }
            (_, Some(progress)) => Tracker::resumed(*progress),
            (_, None) => Tracker::new(set, me),
        };
        let passed = options.start.map_or(CommitTime::END, |it| CommitTime(it.passed_time()));
        for Summary { shard, authors, .. } in self.summaries(coverage, None).await? {
            tracker.begin_after(shard, &authors, passed);
        }
        Ok(Some(tracker))
    }

    /// Returns a position before all changes that follow the token of another region.
    async fn local_position(
        self,
        token: &ResumeToken,
        tracker: &Tracker,
        coverage: &Coverage,
    ) -> Result<ResumeToken> {
        let uuid = token.existing_collection().filter(|_| coverage.is_one_collection());
        if let Some(uuid) = uuid {
            check_replicated(&self.router.catalog.borrow(), coverage, uuid)?;
        } else if coverage.is_one_collection() && token.kind == TokenKind::Removal {
            // Only the event `invalidate` is left.
            return Ok(*token);
        }
        let now = self.cluster().cluster_time();
        let summaries = self.summaries(coverage, Some(now)).await?;
        let starts = summaries.iter().flat_map(|Summary { shard, authors, closed }| {
            tracker.before_unseen(*shard, authors, token).into_iter().chain([*closed])
        });
        let start = starts.fold(now, CommitTime::min);
        Ok(ResumeToken::new(start.0, TokenKind::Mark, uuid.unwrap_or_default()))
    }

    async fn summaries(
        self,
        coverage: &Coverage,
        close: Option<CommitTime>,
    ) -> Result<Vec<Summary>> {
        let shards = replicated_shards(&self.router.catalog.borrow(), coverage);
        check_shards(shards.len())?;
        let request = ReadChanges { close, wants_authors: true, ..ReadChanges::default() };
        let read = async |(id, shard)| -> Result<_> {
            // The collection may have been dropped.
            let Some(Changes { authors, closed, .. }) =
                self.shards().at_shard(id, &request).await?
            else {
                return Ok(None);
            };
            Ok(Some(Summary {
                shard,
                authors: authors.ok_or(Malformed("summary of authors"))?,
                closed,
            }))
        };
        let found = try_join_all(&self.router.rt, shards.into_iter().map(read)).await?;
        Ok(found.into_iter().flatten().collect())
    }
}

fn replicated_shards(catalog: &Catalog, coverage: &Coverage) -> Vec<(ShardId, SharedShard)> {
    let name = |id: ShardId| {
        let topic =
            catalog.topic_by_id(id.topic_id).filter(|it| catalog.stream_of(it).is_some())?;
        Some((id, SharedShard::new(topic.collection.as_ref()?.uuid, id.number)))
    };
    coverage.shards(catalog).into_iter().filter_map(|it| name(it.shard)).collect()
}

/// Fails unless the one collection of a stream is replicated, and has the UUID of its token.
fn check_replicated(catalog: &Catalog, coverage: &Coverage, uuid: [u8; 16]) -> Result<()> {
    let first = SharedShard::new(uuid, 0);
    if replicated_shards(catalog, coverage).iter().any(|(_, shard)| *shard == first) {
        return Ok(());
    }
    let message = "the resume token is from another region, and its collection is not replicated \
                   to this region";
    Err(Error::new(Code::CHANGE_STREAM_FATAL_ERROR, message).into())
}
