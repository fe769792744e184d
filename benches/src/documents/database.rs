//! The interface of a database under test.

use super::workload::Record;
use anyhow::Result;

/// A server with one table of records.
pub(super) trait Database {
    type Connection: Connection;

    /// Returns the product and its version.
    fn name(&self) -> String;

    async fn connect(&self) -> Result<Self::Connection>;

    /// Shuts the server down cleanly, if the benchmark started it. No connection may be open.
    async fn stop(&mut self) -> Result<()>;

    /// Starts the stopped server, and waits until it is ready.
    async fn start(&mut self) -> Result<()>;
}

/// A connection. Each write is synced before it returns, and fails if it misses a record.
pub(super) trait Connection: Send + 'static {
    fn insert(&mut self, records: &[Record]) -> impl Future<Output = Result<()>> + Send;

    fn update(
        &mut self,
        key: &str,
        field: &str,
        value: &str,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Reads a whole record, and returns the number of records found.
    fn read(&mut self, key: &str) -> impl Future<Output = Result<usize>> + Send;

    /// Reads up to `limit` whole records in key order, and returns their number.
    fn scan(&mut self, from: &str, limit: usize) -> impl Future<Output = Result<usize>> + Send;
}
