//! The position of a worker in a log that it reads.
//!
//! It is a document of [`PROGRESS`], and is saved only from time to time: reading a part of the log
//! again must have no effect.

use crate::{
    conflicts::first_error,
    messages::{Result, caller, unavailable},
    worker::Worker,
};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{Namespace, regions::RegionId};
use millpond_runtime::{Nanos, Offset, Rt, SchedulingClass};
use millpond_shard::{Action, Modify, Write};
use std::rc::Rc;

/// The collection with the position of each partition in the logs that it reads. It is local.
pub const PROGRESS: &str = "config.regionProgress";
/// Interval at which a position that has changed is saved.
const SAVE_NS: Nanos = 2_000_000_000;

/// The position in the log that a partition has in one region.
pub(crate) struct Cursor {
    pub(crate) source: RegionId,
    pub(crate) next: Offset,
    saved: Offset,
    saved_at: Nanos,
}

impl Worker {
    pub(crate) async fn load_cursor(&self, source: RegionId) -> Cursor {
        let next = self.persist(async || self.load_position(source).await).await;
        Cursor { source, next, saved: next, saved_at: self.core.rt.mono() }
    }

    /// Saves a position if that is due.
    pub(crate) fn save_cursor(&self, cursor: &mut Cursor) {
        let now = self.core.rt.mono();
        if cursor.next > cursor.saved && now >= cursor.saved_at + SAVE_NS {
            // A task of its own does not delay the next read, and outlives this role.
            self.save_position(cursor.source, cursor.next);
            (cursor.saved, cursor.saved_at) = (cursor.next, now);
        }
    }

    /// The key of a position. A copy that is created again has another group, and starts over.
    fn position_id(&self, source: RegionId) -> Document {
        let (stream, group) = (self.role.stream, self.partition.group.0);
        doc! {"_id": format!("{}/{stream:x}/{group}/{source}", self.role.topic)}
    }

    async fn load_position(&self, source: RegionId) -> Result<Offset> {
        let (caller, namespace) = (caller(), Namespace::parse(PROGRESS).map_err(unavailable)?);
        let found = self
            .core
            .documents(&caller)
            .queries()
            .read_stored(&namespace, self.position_id(source));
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
            let written = core.documents(&caller).writes().write(&namespace, write, true).await;
            first_error(&written.map_err(unavailable)?).map_or(Ok(()), |it| Err(unavailable(it)))
        };
        self.core.rt.spawn("save a position", SchedulingClass::Background, async move {
            if let Err(failure) = Box::pin(save).await {
                tracing::debug!(failure = failure.message, "failed to save a replication position");
            }
        });
    }
}
