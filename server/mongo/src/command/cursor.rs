//! `getMore`, `killCursors` and the `cursor` argument of other commands.

use crate::{
    Request, ensure,
    fields::{Argument, Field, Ignored, read_fields},
};
use millpond_bson::ValueRef;
use millpond_query::{Code, Result};

/// The options of a new cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Maximum documents of the first batch.
    pub batch_size: Option<u64>,
    /// Whether the cursor is closed after the first batch.
    pub single_batch: bool,
    /// Whether the cursor is exempt from the idle timeout.
    pub no_timeout: bool,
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
}

/// Parses `getMore`.
pub fn get_more(request: &Request) -> Result<GetMore<'_>> {
    read_fields!(request.arguments(), {
        "getMore" => id: i64,
        "collection" => collection: &str,
        "batchSize" => batch_size: Option<u64>,
        "maxTimeMS" => wait: Ignored<'_>,
    });
    ensure!(wait.is_none(), Code::BAD_VALUE, "maxTimeMS of a getMore requires a tailable cursor");
    Ok(GetMore { id, collection, batch_size: batch_size.filter(|size| *size > 0) })
}

/// Parses `killCursors`, and returns the ids.
pub fn kill_cursors(request: &Request) -> Result<Vec<i64>> {
    request.collection()?;
    read_fields!(request.arguments(), { "cursors" => ids: Vec<Option<i64>> });
    Ok(ids.into_iter().flatten().collect())
}
