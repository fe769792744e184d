//! The measured servers behind one interface: install, start, connect and stop.

use crate::{
    args::{ResourcesArgs, Subject},
    batches::Shape,
    compare::broker::{Broker, Installed, Producer},
    documents::inserts::{MillpondCollection, PostgresSpec, PostgresTable},
};
use anyhow::Result;
use std::path::Path;

/// Size of a record's value.
pub(super) const VALUE_BYTES: usize = 1024;
/// PostgreSQL's default for `shared_buffers`.
pub(super) const SHARED_BUFFERS_BYTES: u64 = 128 << 20;

/// A connection that writes one new record per call and blocks until its ack.
pub(super) type Writer = Box<dyn FnMut() -> Result<()> + Send>;

/// A server that can be started.
#[expect(clippy::large_enum_variant, reason = "there is one value per system")]
pub(super) enum Stopped {
    Topic(Installed),
    Collection(Installed),
    Table(PostgresTable),
}

/// A running server and what is written to. The server is killed on drop.
#[expect(clippy::large_enum_variant, reason = "there is one value per system")]
pub(super) enum Started {
    Topic(Broker),
    Collection(Broker, MillpondCollection),
    Table(PostgresTable),
}

/// The location of a server.
pub(super) struct Place<'a> {
    /// A directory to create for its data and its log.
    pub(super) dir: &'a Path,
    pub(super) cpus: &'a [usize],
}

/// Fetches what `subject` needs. Returns its name in the results, and its server.
pub(super) async fn install(
    subject: Subject,
    args: &ResourcesArgs,
    place: &Place<'_>,
) -> Result<(String, Stopped)> {
    let ResourcesArgs { kafka_version, nats_version, cache, .. } = args;
    let millpond = || Installed::millpond(&args.server, place.cpus);
    Ok(match subject {
        Subject::MillpondKafka => ("Millpond, Kafka protocol".into(), Stopped::Topic(millpond())),
        Subject::MillpondMongodb => {
            ("Millpond, MongoDB protocol".into(), Stopped::Collection(millpond()))
        }
        Subject::Kafka => {
            let kafka = Installed::kafka(kafka_version, cache.as_deref()).await?;
            (format!("Kafka {kafka_version}"), Stopped::Topic(kafka))
        }
        Subject::Nats => {
            let nats = Installed::nats(nats_version, cache.as_deref()).await?;
            (format!("NATS {nats_version}"), Stopped::Topic(nats))
        }
        Subject::Postgres => {
            let table = PostgresTable::create(postgres_spec(args, place)).await?;
            (table.name(), Stopped::Table(table))
        }
    })
}

fn postgres_spec(args: &ResourcesArgs, place: &Place<'_>) -> PostgresSpec {
    PostgresSpec {
        programs: args.postgres_bin.clone(),
        dir: place.dir.to_owned(),
        cpus: place.cpus.to_vec(),
        shared_buffers_bytes: SHARED_BUFFERS_BYTES,
        // The backends of closed connections may still be exiting when the next ones are opened.
        connections: 2 * args.connections.iter().max().unwrap_or(&1),
    }
}

impl Stopped {
    /// Starts the server and waits until it accepts writes.
    pub(super) async fn start(self, place: &Place<'_>) -> Result<Started> {
        match self {
            Self::Topic(installed) => {
                let mut broker = installed.start(place.dir, place.cpus).await?;
                broker.create_topic().await?;
                Ok(Started::Topic(broker))
            }
            Self::Collection(installed) => {
                let broker = installed.start(place.dir, place.cpus).await?;
                let collection = MillpondCollection::create(broker.address()).await?;
                Ok(Started::Collection(broker, collection))
            }
            Self::Table(mut table) => {
                table.start().await?;
                Ok(Started::Table(table))
            }
        }
    }
}

impl Started {
    /// Returns the id of the server's main process.
    pub(super) fn pid(&self) -> Result<u32> {
        match self {
            Self::Topic(broker) | Self::Collection(broker, _) => broker.pid(),
            Self::Table(table) => table.pid(),
        }
    }

    /// Opens a connection. No two connections of a server may have the same number.
    pub(super) async fn connect(&self, number: usize) -> Result<Writer> {
        match self {
            Self::Topic(broker) => Ok(event_writer(broker.producer(number)?, number)),
            Self::Collection(_, collection) => collection.inserter(number).await,
            Self::Table(table) => table.inserter(number).await,
        }
    }

    /// Stops the server gracefully. No connection may be open.
    pub(super) async fn stop(self) -> Result<()> {
        match self {
            Self::Topic(broker) | Self::Collection(broker, _) => broker.stop().await,
            Self::Table(table) => table.stop().await,
        }
    }
}

/// Returns a writer of JSON values that never repeat.
fn event_writer(mut producer: Producer, number: usize) -> Writer {
    let shape = Shape::single(VALUE_BYTES);
    let mut batch_number = (number as u64) << 32;
    Box::new(move || {
        batch_number += 1;
        producer(&shape.batch(batch_number)[0].value)
    })
}
