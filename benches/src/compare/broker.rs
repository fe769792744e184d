//! The compared systems for other benchmarks: one server that syncs before each ack, without the
//! external load generators.

pub(crate) use super::system::Producer;

use super::{
    driver::Server,
    kafka::{self, Kafka},
    millpond::Millpond,
    nats::{self, NatsServer},
    system::{Instance, Running, System, Topic},
    tools::{self, Jars},
};
use crate::{args::ServerArgs, program};
use anyhow::Result;
use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

/// Time allowed for an ack.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);

/// A system whose programs are available.
pub(crate) struct Installed(Arc<dyn System>);

impl Installed {
    /// Returns Millpond with one core for each of `cpus`.
    pub(crate) fn millpond(args: &ServerArgs, cpus: &[usize]) -> Self {
        Self(Arc::new(Millpond {
            program: program::locate(args.program.as_deref()),
            cpus: cpus.to_vec(),
            cpus_max: cpus.len(),
            memory: args.server_memory.clone(),
            drivers: Vec::new(),
        }))
    }

    /// Returns Apache Kafka, after downloading it if it is not cached.
    pub(crate) async fn kafka(version: &str, cache: Option<&Path>) -> Result<Self> {
        let jars = Jars::of(&tools::KAFKA, version, &tools::cache_or_default(cache)?).await?;
        Ok(Self(Arc::new(Kafka { jars, syncs: kafka::SyncPolicy::EachAck, drivers: Vec::new() })))
    }

    /// Returns NATS, after building it if it is not cached.
    pub(crate) async fn nats(version: &str, cache: Option<&Path>) -> Result<Self> {
        Ok(Self(Arc::new(NatsServer {
            program: tools::nats_server(version, &tools::cache_or_default(cache)?).await?,
            version: version.to_owned(),
            syncs: nats::SyncPolicy::Always,
            drivers: Vec::new(),
        })))
    }

    /// Starts a server on `cpus` in the new directory `dir`, and waits until it responds.
    pub(crate) async fn start(self, dir: &Path, cpus: &[usize]) -> Result<Broker> {
        let Self(system) = self;
        let instance = Instance::new(&std::path::absolute(dir)?, system.ports())?;
        Running::prepare(&system, &instance).await?;
        let mut running = Running::start(&system, &instance, cpus)?;
        running.wait_ready().await?;
        let topic = Topic { name: "events".into(), partitions: cpus.len().max(1) };
        Ok(Broker { system, running, topic })
    }
}

/// A running server, killed on drop.
pub(crate) struct Broker {
    system: Arc<dyn System>,
    running: Running,
    topic: Topic,
}

impl Broker {
    /// Creates the topic, with one partition per CPU, and waits until it accepts a record.
    pub(crate) async fn create_topic(&mut self) -> Result<()> {
        self.running.create(&self.topic).await?;
        self.running.wait_first_ack(&self.topic).await.map(drop)
    }

    /// Opens connection `number`. The connections are spread over the partitions. Blocks.
    pub(crate) fn producer(&self, number: usize) -> Result<Producer> {
        let partition = number % self.topic.partitions;
        self.system.producer(self.address(), self.topic.clone(), partition, ACK_TIMEOUT)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.running.address()
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        self.running.pid()
    }

    /// Stops the server gracefully.
    pub(crate) async fn stop(self) -> Result<()> {
        self.running.stop().await
    }
}
