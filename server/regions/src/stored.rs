//! Positions that outlast a leader, as documents of [`PROGRESS`].
//!
//! They are saved only from time to time: reading a part of a log again must have no effect.

use crate::{
    Regions,
    messages::{Result, caller, unavailable},
    worker::Worker,
};
use bytes::Bytes;
use millpond_bson::{Document, Value, doc};
use millpond_metadata::catalog::{Namespace, regions::RegionId};
use millpond_query::{Code, Error};
use millpond_router::Written;
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{
    Action, Modify, Statement, Write,
    proto::{self, Field},
};

/// The collection with the position of each partition in the logs that it reads. It is local.
pub const PROGRESS: &str = "config.regionProgress";
/// Interval at which a position that has changed is saved.
const SAVE_NS: Nanos = 2_000_000_000;

/// The position in the log that a partition has in one region.
pub(crate) struct Cursor {
    pub(crate) next: Offset,
    saved: Offset,
    saved_at: Nanos,
}

impl Worker {
    pub(crate) async fn load_cursor(&self, source: RegionId) -> Cursor {
        let found = self.persist(async || self.load(source).await).await;
        let next = Offset(found.and_then(|it| it.get("next")?.as_i64()).unwrap_or(0) as u64);
        Cursor { next, saved: next, saved_at: self.core.rt.mono() }
    }

    /// Saves a position if that is due. After a failure, the next call does.
    pub(crate) async fn save_cursor(&self, source: RegionId, cursor: &mut Cursor) {
        let now = self.core.rt.mono();
        if cursor.next > cursor.saved && now >= cursor.saved_at + SAVE_NS {
            cursor.saved_at = now;
            if self.save_position(source, cursor.next).await.is_ok() {
                cursor.saved = cursor.next;
            }
        }
    }

    pub(crate) async fn save_position(&self, source: RegionId, next: Offset) -> Result<()> {
        self.save(source, next, doc! {}).await
    }

    /// Returns what [`Worker::save_checkpoint`] has saved with the highest offset.
    pub(crate) async fn load_checkpoint<T: Field>(&self) -> Result<Option<T>> {
        let found = self.load(self.role.me).await?;
        let bytes = found.as_ref().and_then(|it| it.get("state")?.as_binary());
        bytes.map(|it| proto::decode(&Bytes::copy_from_slice(it)).map_err(unavailable)).transpose()
    }

    pub(crate) async fn save_checkpoint(&self, at: Offset, state: &impl Field) -> Result<()> {
        self.save(self.role.me, at, doc! {"state": Value::binary(0, proto::encode(state))}).await
    }

    /// The key of a position. A copy that is created again has another group, and starts over.
    fn position_id(&self, source: RegionId) -> String {
        let (stream, group) = (self.role.stream, self.partition.group.0);
        format!("{}/{stream:x}/{group}/{source}", self.role.topic)
    }

    async fn load(&self, source: RegionId) -> Result<Option<Document>> {
        let (caller, namespace) =
            (self.regions.patient_caller(), Namespace::parse(PROGRESS).map_err(unavailable)?);
        let filter = doc! {"_id": self.position_id(source)};
        let found =
            Box::pin(self.core.documents(&caller).queries().read_stored(&namespace, filter));
        Ok(found.await.map_err(unavailable)?.pop())
    }

    /// Saves a position with further fields, unless a later one is saved.
    async fn save(&self, source: RegionId, next: Offset, fields: Document) -> Result<()> {
        let filter = doc! {"_id": self.position_id(source), "next": {"$lt": next.0 as i64}};
        let update = doc! {"$set": fields, "$max": {"next": next.0 as i64}};
        self.regions.write_local(PROGRESS, vec![upsert(filter, update)]).await.map(drop)
    }
}

impl Regions {
    /// Executes statements. An insert may find its document to exist. Returns the number of
    /// changes.
    pub(crate) async fn write_local(&self, name: &str, statements: Vec<Statement>) -> Result<u64> {
        let (caller, namespace) =
            (self.patient_caller(), Namespace::parse(name).map_err(unavailable)?);
        let (documents, write) =
            (self.core.documents(&caller), Write { statements, ..<_>::default() });
        // Only the map creates the collection of conflicts.
        let may_create = name != millpond_metadata::catalog::CONFLICTS;
        let failed = |why: &dyn std::fmt::Display| {
            unavailable(format_args!("cannot write to {name}: {why}"))
        };
        let written = Box::pin(documents.writes().write(&namespace, write, may_create)).await;
        let written = written.map_err(|error| failed(&error))?;
        first_error(&written).map_or(Ok(()), |error| Err(failed(error)))?;
        Ok(written.outcomes.iter().map(|outcome| outcome.count).sum())
    }

    /// Returns a caller that gives up after a while, so that a lasting failure is reported.
    pub(crate) fn patient_caller(&self) -> millpond_router::Caller {
        millpond_router::Caller { deadline: Some(self.core.rt.mono() + 15 * SAVE_NS), ..caller() }
    }
}

/// Returns the statement that updates or replaces a document, or inserts it.
pub(crate) fn upsert(filter: Document, update: Document) -> Statement {
    let (update, array_filters) = (update.into(), Vec::new());
    Modify::new(filter, Action::Update { update, array_filters, constants: None, upsert: true })
        .into()
}

/// Returns the first error of a statement, unless that has only found its document to exist.
fn first_error(written: &Written) -> Option<&Error> {
    let mut errors = written.outcomes.iter().filter_map(|outcome| outcome.error.as_deref());
    errors.find(|error| error.code != Code::DUPLICATE_KEY)
}
