//! The databases for other benchmarks: connections that insert one new record per request.

pub(crate) use super::{
    postgres::{SETTINGS as POSTGRES_SETTINGS, Spec as PostgresSpec},
    workload::RECORD_BYTES,
};

use super::{
    database::{Connection, Database},
    millpond::Millpond,
    postgres::Postgres,
    workload::{Generator, Numbers},
};
use anyhow::{Context, Result};
use std::net::SocketAddr;
use tokio::runtime::Handle;

/// A connection that inserts one record per call and blocks until its ack. It must be called on a
/// thread that may block.
pub(crate) type Inserter = Box<dyn FnMut() -> Result<()> + Send>;

/// A collection on a running Millpond.
pub(crate) struct MillpondCollection(Millpond);

impl MillpondCollection {
    pub(crate) async fn create(address: SocketAddr) -> Result<Self> {
        Millpond::create(None, &[address.to_string()]).await.map(Self)
    }

    /// Opens a connection. Connections with different numbers insert different keys.
    pub(crate) async fn inserter(&self, number: usize) -> Result<Inserter> {
        inserter(&self.0, number).await
    }
}

/// A table on a temporary PostgreSQL server, which is killed on drop.
pub(crate) struct PostgresTable(Postgres);

impl PostgresTable {
    /// Creates the data directory and the table, and leaves the server stopped.
    pub(crate) async fn create(spec: PostgresSpec) -> Result<Self> {
        Postgres::create(spec).await.map(Self)
    }

    pub(crate) async fn start(&mut self) -> Result<()> {
        self.0.start().await
    }

    /// Returns the product and its version.
    pub(crate) fn name(&self) -> String {
        self.0.name()
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        self.0.pid().context("PostgreSQL is not running")
    }

    /// Opens a connection. Connections with different numbers insert different keys.
    pub(crate) async fn inserter(&self, number: usize) -> Result<Inserter> {
        inserter(&self.0, number).await
    }

    /// Shuts the server down. No connection may be open.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.0.stop().await
    }
}

async fn inserter(database: &impl Database, number: usize) -> Result<Inserter> {
    let (mut connection, runtime) = (database.connect().await?, Handle::current());
    let mut generator = Generator::new(number as u64, &Numbers::new(1));
    let mut record_number = (number as u64) << 32;
    Ok(Box::new(move || {
        record_number += 1;
        runtime.block_on(connection.insert(&[generator.record(record_number)]))
    }))
}
