//! `getMore`, `killCursors` and the `cursor` argument of other commands.

use crate::{
    Request,
    common::Milliseconds,
    fields::{Argument, Field, read_fields},
};
use millpond_bson::ValueRef;
use millpond_query::Result;

/// The options of a new cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Maximum documents of the first batch.
    pub batch_size: Option<u64>,
    /// Whether the cursor is closed after the first batch.
    pub single_batch: bool,
    /// Whether the cursor is exempt from the idle timeout.
    pub no_timeout: bool,
    /// Whether the cursor stays open at the end of a capped collection.
    pub is_tailable: bool,
    /// Whether a `getMore` there waits for new documents.
    pub awaits_data: bool,
}

impl<'a> Argument<'a> for Cursor {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, { "batchSize" => batch_size: Option<u64> });
        Ok(Self { batch_size, ..Self::default() })
    }

    fn absent(_: Field<'a>) -> Result<Self> {
        Ok(Self::default())
    }
}

/// A request for the next batch of a cursor.
#[derive(Debug)]
pub struct GetMore<'a> {
    /// The cursor.
    pub id: i64,
    /// The cursor's namespace without the database.
    pub collection: &'a str,
    /// Maximum documents of the batch; never 0.
    pub batch_size: Option<u64>,
    /// How long a cursor with `awaitData` waits for documents.
    pub wait_ms: Option<u64>,
}

/// Parses `getMore`.
pub fn get_more(request: &Request) -> Result<GetMore<'_>> {
    read_fields!(request.arguments(), {
        "getMore" => id: i64,
        "collection" => collection: &str,
        "batchSize" => batch_size: Option<u64>,
        // Replication sends it when it reads an oplog. It has no effect on other cursors.
        "term" => _: Option<i64>,
        "maxTimeMS" => wait: Option<Milliseconds>,
    });
    let wait_ms = wait.map(|wait| wait.0).filter(|ms| *ms > 0);
    Ok(GetMore { id, collection, batch_size: batch_size.filter(|size| *size > 0), wait_ms })
}

/// Parses `killCursors`, and returns the ids.
pub fn kill_cursors(request: &Request) -> Result<Vec<i64>> {
    request.collection()?;
    read_fields!(request.arguments(), { "cursors" => ids: Vec<Option<i64>> });
    Ok(ids.into_iter().flatten().collect())
}
