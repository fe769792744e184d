//! `run_write`, for tools that encode their own batches.

use super::{Collection, command::Access, reply::Written};
use crate::error::{Result, WriteError};
use bson::RawDocumentBuf;

/// The result of [`Collection::run_write`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteResult {
    /// Documents that were inserted, matched, upserted or deleted.
    pub count: u64,
    /// Matched documents that changed.
    pub modified_count: u64,
    /// Documents that upserts inserted.
    pub upserted_count: u64,
    /// The statements that were refused, by their position in the command.
    pub write_errors: Vec<WriteError>,
}

impl<T> Collection<T> {
    /// Runs an encoded `insert`, `update` or `delete` command in the collection's database.
    ///
    /// Each statement must write at most one document. The command is retried after a lost reply,
    /// and takes effect once.
    ///
    /// # Errors
    /// If the command fails as a whole. Refused statements are part of the result.
    pub async fn run_write(&self, command: RawDocumentBuf) -> Result<WriteResult> {
        let Written { n, n_modified, upserted, write_errors } =
            self.target.run_raw(Access::WriteBatch, command).await?.fields()?;
        let upserted_count = upserted.len() as u64;
        Ok(WriteResult { count: n, modified_count: n_modified, upserted_count, write_errors })
    }
}
