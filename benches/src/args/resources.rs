//! Arguments of `millpond bench resources`.

use super::{
    ServerArgs,
    compare::{KAFKA_VERSION, NATS_VERSION},
};
use crate::units;
use clap::{Args, ValueEnum};
use std::{path::PathBuf, time::Duration};

/// Arguments of the benchmark of resource usage.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Prints a Markdown page. Kafka needs a JDK (17 or newer) and Maven, NATS needs Go, and
PostgreSQL must be installed. Counting system calls needs perf and, usually, root.")]
pub(crate) struct ResourcesArgs {
    /// Systems to measure, in this order
    #[arg(long, value_delimiter = ',', value_name = "LIST", hide_possible_values = true)]
    #[arg(default_value = "millpond-kafka,millpond-mongodb,kafka,nats,postgres")]
    pub systems: Vec<Subject>,
    /// Numbers of connections, each with one request in flight
    #[arg(long, default_value = "1,16", value_delimiter = ',', value_name = "LIST")]
    #[arg(value_parser = units::positive)]
    pub connections: Vec<usize>,
    /// Measured time per number of connections; system calls are counted for half as long again
    #[arg(long, default_value = "10s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per system
    #[arg(long, default_value = "30s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
    /// Do not count system calls
    #[arg(long)]
    pub no_syscalls: bool,
    /// Also write the page to a file
    #[arg(long, value_name = "FILE.md")]
    pub markdown: Option<PathBuf>,
    /// Directory for downloads [default: millpond in the user's cache directory]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    /// Version of Apache Kafka
    #[arg(long, default_value = KAFKA_VERSION, value_name = "VERSION")]
    pub kafka_version: String,
    /// Version of the NATS server
    #[arg(long, default_value = NATS_VERSION, value_name = "VERSION")]
    pub nats_version: String,
    /// Directory of `initdb` and `postgres` [default: the newest of Debian's, else PATH]
    #[arg(long, value_name = "DIR")]
    pub postgres_bin: Option<PathBuf>,
    /// Server options. The CPUs apply to all systems, the memory only to Millpond.
    #[command(flatten)]
    pub server: ServerArgs,
}

/// A server and the protocol through which it receives writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Subject {
    /// Millpond through Kafka's protocol.
    MillpondKafka,
    /// Millpond through MongoDB's protocol.
    MillpondMongodb,
    /// Apache Kafka.
    Kafka,
    /// NATS with JetStream.
    Nats,
    /// PostgreSQL.
    Postgres,
}
