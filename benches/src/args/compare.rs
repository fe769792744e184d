//! Command-line arguments of `millpond bench compare kafka` and `nats`.

use super::OutArgs;
use crate::units;
use clap::{Args, ValueEnum};
use std::{path::PathBuf, time::Duration};

/// Default version of Apache Kafka.
pub(super) const KAFKA_VERSION: &str = "4.1.1";
/// Default version of the NATS server.
pub(super) const NATS_VERSION: &str = "2.15.2";

/// A broker that Millpond is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherSystem {
    /// Apache Kafka: with a sync before each ack, and at its defaults.
    Kafka,
    /// NATS with JetStream: the same two modes, each system with its own client.
    Nats,
}

/// A client library that generates the same load on each system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Client {
    /// The other system's official Java client.
    Java,
    /// librdkafka, through Confluent's Python client.
    Librdkafka,
}

impl Client {
    /// Returns the name used on the command line.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Java => "java",
            Self::Librdkafka => "librdkafka",
        }
    }
}

/// Arguments of the comparison with another broker.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Needs a JDK (17 or newer) and Maven; librdkafka also needs Python with venv, and
NATS needs Go. Downloads are kept. The exit code is 1 if a run fails, not if
Millpond is slower.")]
pub(crate) struct CompareArgs {
    /// Number of rounds, each with one run of every system
    #[arg(long, default_value = "3", value_parser = units::positive, value_name = "N")]
    pub rounds: usize,
    /// Clients: java, librdkafka [default: all that the system supports]
    #[arg(
        long,
        value_enum,
        hide_possible_values = true,
        value_delimiter = ',',
        value_name = "CLIENT"
    )]
    pub clients: Vec<Client>,
    /// Measured time per load
    #[arg(long, default_value = "10s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per load
    #[arg(long, default_value = "10s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
    /// Bytes per record value
    #[arg(long, default_value = "1KiB", value_parser = units::bytes, value_name = "SIZE")]
    pub record_size: u64,
    /// Number of partitions
    #[arg(long, default_value = "100", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Records per second in the latency measurement
    #[arg(long, default_value = "500", value_parser = units::positive, value_name = "N")]
    pub rate: usize,
    /// Linger time of the clients in the latency measurement
    #[arg(long, default_value = "0ms", value_parser = units::duration, value_name = "TIME")]
    pub linger: Duration,
    /// CPUs of the servers, such as 0 or 0,2-3 [default: all]
    #[arg(long, value_name = "CPUS")]
    pub server_cpus: Option<String>,
    /// CPUs of the clients [default: all]
    #[arg(long, value_name = "CPUS")]
    pub client_cpus: Option<String>,
    /// Memory of Millpond, see `millpond serve --memory` [default: that of the server]
    #[arg(long, value_name = "SIZE")]
    pub server_memory: Option<String>,
    /// Empty directory for data, kept after a failure [default: a new directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Directory for downloads [default: millpond in the user's cache directory]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    /// Version of Apache Kafka
    #[arg(long, default_value = KAFKA_VERSION, value_name = "VERSION")]
    pub kafka_version: String,
    /// Version of the NATS server
    #[arg(long, default_value = NATS_VERSION, value_name = "VERSION")]
    pub nats_version: String,
    /// Version of the NATS client
    #[arg(long, default_value = "2.20.6", value_name = "VERSION")]
    pub nats_client_version: String,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// Output options.
    #[command(flatten)]
    pub out: OutArgs,
}
