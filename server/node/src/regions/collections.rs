//! Merges the logs that a shard has in the other regions.
//!
//! The position in each of them is a document of [`PROGRESS`]. It is saved only from time to time,
//! because merging a change again has no effect.

use super::{
    conflicts::first_error,
    messages::{Result, caller, unavailable, unpack},
    worker::Worker,
};
use crate::{documents::concurrent::try_join_all, shard::merge::merge, shard_requests::begin};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{Namespace, regions::RegionId};
use millpond_runtime::{Nanos, Offset, Rt, SchedulingClass};
use millpond_shard::{Action, ErrorKind, Modify, Write, shipping::Shipped};
use std::{convert::Infallible, rc::Rc, time::Duration};

/// The collection with the position of each shard in the log of each other region. It is local.
pub const PROGRESS: &str = "config.regionProgress";
/// Interval at which a position that has changed is saved.
const SAVE_NS: Nanos = 2_000_000_000;
/// Interval at which a shard looks whether a region is reachable again.
const REACHABLE_POLL: Duration = Duration::from_millis(100);

/// The position in the log of one other region.
struct Cursor {
    source: RegionId,
    next: Offset,
    saved: Offset,
    saved_at: Nanos,
}

impl<R: Rt> Worker<R> {
    /// Plays the role of a shard. Returns once nothing is left to do in it.
    pub(super) async fn run_shard(&self) {
        if let Some(former) = self.former_home() {
            return self.take_over(former, async |source| self.follow(source).await).await;
        }
        if self.role.writes() {
            self.partition.regional.set_ready(self.term);
        }
        let follow = async |source: &RegionId| {
            self.follow(*source).await;
            Ok::<_, Infallible>(())
        };
        let Ok(_) = try_join_all(&self.core.rt, self.role.peers.iter().map(follow)).await;
    }

    /// Merges the log of a region, until the last page of a takeover.
    async fn follow(&self, source: RegionId) {
        let next = self.persist(async || self.load_position(source).await).await;
        let mut cursor = Cursor { source, next, saved: next, saved_at: self.core.rt.mono() };
        while !self.persist(async || self.merge_page(&mut cursor).await).await {
            let now = self.core.rt.mono();
            if cursor.next > cursor.saved && now >= cursor.saved_at + SAVE_NS {
                // A task of its own does not delay the next pull, and outlives this role.
                self.save_position(source, cursor.next);
                (cursor.saved, cursor.saved_at) = (cursor.next, now);
            }
        }
    }

    /// Merges one page. Returns whether it was the last of a takeover.
    async fn merge_page(&self, cursor: &mut Cursor) -> Result<bool> {
        // The status reports a region that is unreachable once, and not for each shard.
        while !self.core.contacts.get(cursor.source).is_reachable(self.core.rt.mono()) {
            self.core.rt.sleep(REACHABLE_POLL).await;
        }
        let (page, _memory) = self.pull(cursor.source, cursor.next).await?;
        let changes: Vec<Shipped> = unpack(&page.packed)?;
        if !changes.is_empty() {
            let policy = self.partition.regional.policy();
            let record = async |id: &Document, conflict| {
                let recorded = self.core.record_conflict(&self.role, &policy, id, conflict).await;
                recorded.map_err(|failure| ErrorKind::Unavailable(failure.message))
            };
            let shard = begin(&self.core, self.partition.group, None).await.map_err(unavailable)?;
            if !Box::pin(merge(&shard, &self.role, changes, record)).await.map_err(unavailable)? {
                return Err(unavailable("the home has not decided on a write of a former home"));
            }
        }
        self.check_current()?;
        cursor.next = page.next;
        self.partition.regional.note_merged(cursor.source, page.next);
        Ok(page.is_last)
    }

    /// The key of a position. A copy that is created again has another group, and starts over.
    fn position_id(&self, source: RegionId) -> Document {
        let (stream, group) = (self.role.stream, self.partition.group.0);
        doc! {"_id": format!("{}/{stream:x}/{group}/{source}", self.role.topic)}
    }

    async fn load_position(&self, source: RegionId) -> Result<Offset> {
        let (caller, namespace) = (caller(), Namespace::parse(PROGRESS).map_err(unavailable)?);
        let found = self.core.documents(&caller).read_stored(&namespace, self.position_id(source));
        let found = Box::pin(found).await.map_err(unavailable)?;
        let next = found.first().and_then(|it| it.get("next")?.as_i64());
        Ok(Offset(next.and_then(|next| u64::try_from(next).ok()).unwrap_or(0)))
    }

    fn save_position(&self, source: RegionId, next: Offset) {
        let (update, array_filters) = (doc! {"$max": {"next": next.0 as i64}}.into(), Vec::new());
        let action = Action::Update { update, array_filters, constants: None, upsert: true };
        let statements = vec![Modify::new(self.position_id(source), action).into()];
        let (core, write) = (Rc::clone(&self.core), Write { statements, ..<_>::default() });
        let save = async move {
            let (caller, namespace) = (caller(), Namespace::parse(PROGRESS).map_err(unavailable)?);
            let written = core.documents(&caller).write(&namespace, write, true).await;
            first_error(&written.map_err(unavailable)?).map_or(Ok(()), |it| Err(unavailable(it)))
        };
        self.core.rt.spawn("save a position", SchedulingClass::Background, async move {
            if let Err(failure) = Box::pin(save).await {
                tracing::debug!(failure = failure.message, "failed to save a replication position");
            }
        });
    }
}
