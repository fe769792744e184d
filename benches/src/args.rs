//! Command-line arguments of `millpond bench` and `millpond demo`.

mod bulk;
mod compare;
mod documents;
mod mongodb;
mod moves;
mod resources;

pub(crate) use bulk::BulkArgs;
pub(crate) use compare::{Client, CompareArgs, OtherSystem};
pub(crate) use documents::{DocumentsArgs, Workload};
pub(crate) use mongodb::MongodbArgs;
pub(crate) use moves::{GroupsArgs, GroupsPart, Move, MovesArgs};
pub(crate) use resources::{ResourcesArgs, Subject};

use crate::units;
use clap::{Args, Subcommand, ValueEnum};
use std::{path::PathBuf, str::FromStr, time::Duration};

/// Options that the scenarios share.
#[derive(Clone, Debug)]
pub(crate) struct Common {
    /// Servers as `host:port`; the first is used unless the benchmark starts its own.
    pub servers: Vec<String>,
    /// Results as JSON on standard output instead of a table.
    pub json: bool,
    /// No progress on stderr.
    pub quiet: bool,
}

/// Benchmark a server, a cluster or a disk
#[derive(Args, Clone, Debug)]
#[command(
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "\
Examples:
  millpond bench produce --spawn
  millpond bench produce --spawn --rate 10k,20k,40k
  millpond bench limit --dir ./data
  millpond bench suite --report bench.html"
)]
pub(crate) struct BenchArgs {
    /// The scenario to run.
    #[command(subcommand)]
    pub scenario: Scenario,
}

/// The scenarios.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Scenario {
    /// Measure producing, at full speed or at given rates
    Produce(LoadArgs),
    /// Measure consuming from memory
    Consume(LoadArgs),
    /// Measure the latency from the intended send time to the consumer
    EndToEnd(LoadArgs),
    /// Measure reading from disk; a server started with --spawn is restarted first
    Replay(LoadArgs),
    /// Measure large batches against the raw disk, device bytes per byte, and latency after a burst
    Bulk(BulkArgs),
    /// Run the YCSB workloads A to F through MongoDB's protocol, optionally also on PostgreSQL
    Documents(DocumentsArgs),
    /// Measure the disk with io_uring, without a server
    Limit(LimitArgs),
    /// Run the benchmarks of the README, alternating between the raw disk and the server
    Suite(SuiteArgs),
    /// Kill a server under load, and check that no acknowledged record is lost
    Crash(CrashArgs),
    /// Inject faults into a cluster under load, and check that no acknowledged record is lost
    Chaos(ChaosArgs),
    /// Measure the effect of restarting, adding, replacing and removing nodes
    Moves(MovesArgs),
    /// Measure the effect of many partitions on load and failover
    Groups(GroupsArgs),
    /// Compare Millpond with another system on the same disk, with the same clients
    #[command(long_flag = "compare", subcommand)]
    Compare(Compared),
    /// Measure memory, CPU time and system calls per write, beside Kafka, NATS and PostgreSQL
    Resources(ResourcesArgs),
}

/// The comparisons.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Compared {
    /// Compare with Apache Kafka, with a sync before each ack and with its defaults
    Kafka(CompareArgs),
    /// Compare with NATS, with a sync before each ack and with its defaults
    Nats(CompareArgs),
    /// Compare with MongoDB: loads, scans, joins, indexes, writes, transactions and a queue
    Mongodb(MongodbArgs),
}

/// A scenario that puts load on a server.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Server options.
    #[command(flatten)]
    pub server: ServerArgs,
    /// Workload options.
    #[command(flatten)]
    pub work: WorkArgs,
    /// Rate and duration options.
    #[command(flatten)]
    pub pace: RateArgs,
    /// Output options.
    #[command(flatten)]
    pub out: OutArgs,
}

/// Options that select the server under test and the CPUs.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct ServerArgs {
    /// Start a server for the measurement and stop it afterwards
    #[arg(long)]
    pub spawn: bool,
    /// Data directory of the started server; removed afterwards if it did not exist [default: a new
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// CPUs of the started server, see `millpond serve --cores` [default: one]
    #[arg(long, value_name = "CPUS")]
    pub server_cpus: Option<String>,
    /// CPUs of the load generator, such as 1 or 1,3; one thread each [default: the others]
    #[arg(long, value_name = "CPUS", value_delimiter = ',')]
    pub client_cpus: Vec<usize>,
    /// Memory of the started server
    #[arg(long, value_name = "SIZE")]
    pub server_memory: Option<String>,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

/// Workload options.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Load")]
pub(crate) struct WorkArgs {
    /// Number of connections
    #[arg(long, default_value = "64", value_parser = units::positive, value_name = "N")]
    pub connections: usize,
    /// Partitions per topic
    #[arg(long, default_value = "16", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Number of topics
    #[arg(long, default_value = "1", value_parser = units::positive, value_name = "N")]
    pub topics: usize,
    /// Bytes per record value
    #[arg(long, default_value = "1000", value_parser = units::bytes, value_name = "SIZE")]
    pub message_size: u64,
    /// Records per batch
    #[arg(long, value_parser = units::positive, value_name = "N", conflicts_with = "batch_bytes")]
    pub batch_records: Option<usize>,
    /// Bytes per batch
    #[arg(long, default_value = "16KiB", value_parser = units::bytes, value_name = "SIZE")]
    pub batch_bytes: u64,
    /// Number of distinct keys; 0 for records without keys
    #[arg(long, default_value = "0", value_parser = units::count, value_name = "N")]
    pub keys: f64,
    /// Distribution of the keys
    #[arg(long, default_value = "uniform", value_enum, value_name = "HOW")]
    pub key_distribution: Distribution,
    /// Requests in flight per connection
    #[arg(long, default_value = "1", value_parser = units::positive, value_name = "N")]
    pub in_flight: usize,
    /// Acks to wait for
    #[arg(long, default_value = "all", value_enum, value_name = "WHO")]
    pub acks: AcksArg,
    /// Compression of batches by the producer
    #[arg(long, default_value = "none", value_enum, value_name = "CODEC")]
    pub compression: Codec,
    /// Kind of values
    #[arg(long, default_value = "realistic", value_enum, value_name = "KIND")]
    pub payload: Payload,
    /// Use idempotent producers
    #[arg(long)]
    pub idempotent: bool,
    /// Bytes per fetch
    #[arg(long, default_value = "4MiB", value_parser = units::bytes, value_name = "SIZE")]
    pub fetch_bytes: u64,
    /// Bytes to write before reading them
    #[arg(long, default_value = "2GiB", value_parser = units::bytes, value_name = "SIZE")]
    pub load_bytes: u64,
    /// Check the CRC of every batch read
    #[arg(long)]
    pub verify: bool,
    /// Seed of the random keys and values
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
    /// Keep the topics
    #[arg(long)]
    pub keep: bool,
}

/// Rate and duration options.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Pace")]
pub(crate) struct RateArgs {
    /// Batches per second, one step per value; `70%` is relative to full speed [default: full
    /// speed]
    #[arg(long, value_delimiter = ',', value_name = "RATE")]
    pub rate: Vec<Rate>,
    /// Distribution of the send times
    #[arg(long, default_value = "even", value_enum, value_name = "HOW")]
    pub arrivals: Arrivals,
    /// Measured time per step
    #[arg(long, default_value = "10s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per step
    #[arg(long, default_value = "2s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
}

/// Output options.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Results")]
pub(crate) struct OutArgs {
    /// Write an HTML report with tables and plots
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
    /// Write the results as JSON
    #[arg(long, value_name = "FILE.json")]
    pub results: Option<PathBuf>,
}

/// Arguments of the raw disk benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct LimitArgs {
    /// Directory on the disk to measure, for a temporary file
    #[arg(long, default_value = ".", value_name = "DIR")]
    pub dir: PathBuf,
    /// Bytes per write
    #[arg(long, default_value = "16KiB", value_parser = units::bytes, value_name = "SIZE")]
    pub write_bytes: u64,
    /// Writers that share a sync
    #[arg(long, default_value = "64", value_parser = units::positive, value_name = "N")]
    pub writers: usize,
    /// Size of the temporary file
    #[arg(long, default_value = "1GiB", value_parser = units::bytes, value_name = "SIZE")]
    pub file_bytes: u64,
    /// Duration of each measurement
    #[arg(long, default_value = "3s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// CPU to run on
    #[arg(long, value_name = "CPU")]
    pub cpu: Option<usize>,
    /// Output options.
    #[command(flatten)]
    pub out: OutArgs,
}

/// Arguments of the benchmark suite.
#[derive(Args, Clone, Debug)]
pub(crate) struct SuiteArgs {
    /// Server options. The suite always starts its own server.
    #[command(flatten)]
    pub server: ServerArgs,
    /// Benchmarks to run [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    pub only: Vec<String>,
    /// Runs per benchmark
    #[arg(long, default_value = "3", value_parser = units::positive, value_name = "N")]
    pub turns: usize,
    /// Measured time per run
    #[arg(long, default_value = "5s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per run
    #[arg(long, default_value = "1s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
    /// Bytes to write before reading them
    #[arg(long, default_value = "2GiB", value_parser = units::bytes, value_name = "SIZE")]
    pub load_bytes: u64,
    /// Output options.
    #[command(flatten)]
    pub out: OutArgs,
}

/// Arguments of the crash test.
#[derive(Args, Clone, Debug)]
pub(crate) struct CrashArgs {
    /// Number of rounds, each with at least one kill
    #[arg(
        long,
        short = 'n',
        visible_alias = "kills",
        default_value = "20",
        value_parser = units::positive,
        value_name = "N"
    )]
    pub rounds: usize,
    /// Seed of the random choices [default: from the clock]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Partitions of the topic that a consumer group reads
    #[arg(long, default_value = "6", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Number of idempotent producers, besides those of other kinds
    #[arg(long, default_value = "4", value_parser = units::positive, value_name = "N")]
    pub producers: usize,
    /// Cores of the server, see `millpond serve --cores` [default: all]
    #[arg(long, value_name = "N|CPUS")]
    pub server_cpus: Option<String>,
    /// Empty directory for data, kept if a check fails [default: a new directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the data
    #[arg(long)]
    pub keep: bool,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

/// Arguments of the chaos test.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChaosArgs {
    /// Total time with faults, without the checks in between
    #[arg(long, default_value = "60s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Seed of the random choices [default: from the clock]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Number of nodes
    #[arg(long, default_value = "3", value_parser = units::positive, value_name = "N")]
    pub nodes: usize,
    /// Do not use network namespaces: needs no root, and injects no network faults
    #[arg(long)]
    pub no_netns: bool,
    /// Use small disks that fill up; needs root
    #[arg(long)]
    pub full_disks: bool,
    /// Do not delete old records during the test
    #[arg(long)]
    pub no_trims: bool,
    /// Partitions of the topic that a consumer group reads
    #[arg(long, default_value = "6", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Number of idempotent producers, besides those of other kinds
    #[arg(long, default_value = "4", value_parser = units::positive, value_name = "N")]
    pub producers: usize,
    /// Cores per server, see `millpond serve --cores` [default: all, not pinned]
    #[arg(long, value_name = "N|CPUS")]
    pub server_cpus: Option<String>,
    /// Empty directory for data, kept if a check fails [default: a new directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the data
    #[arg(long)]
    pub keep: bool,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

/// Load real data, kill and restart the server, and check that no record is lost
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The default for --flights is ../shared/data/flights.ndjson.zst if that file
exists, else a sample that is part of this program.")]
pub(crate) struct DemoArgs {
    /// Flights as ndjson, plain or zstd-compressed: objects with `ts` and `key`
    #[arg(long, visible_alias = "data", value_name = "FILE")]
    pub flights: Option<PathBuf>,
    /// Maximum number of records to load
    #[arg(long, value_parser = units::positive, value_name = "N")]
    pub records: Option<usize>,
    /// Partitions of the topic
    #[arg(long, default_value = "4", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Number of nodes; with several, a leader is killed and the others continue
    #[arg(long, default_value = "1", value_parser = units::positive, value_name = "N")]
    pub nodes: usize,
    /// Data directory; must be empty or missing [default: a new directory under the current one]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Leave the server's data in place afterwards
    #[arg(long)]
    pub keep: bool,
    /// Cores per server, see `millpond serve --cores` [default: all; one per node in a cluster]
    #[arg(long, value_name = "N|CPUS")]
    pub server_cpus: Option<String>,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

/// A rate in batches per second, or a fraction of the closed-loop rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Rate {
    /// Batches per second, all connections together.
    PerSecond(f64),
    /// Fraction of the closed-loop rate, where 1 is 100%.
    OfMax(f64),
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("invalid rate `{text}`; try 20k, 500 or 70%");
        let (rate, ok) = match text.strip_suffix('%') {
            Some(percent) => {
                let share = percent.parse::<f64>().map_err(|_| bad())? / 100.0;
                (Self::OfMax(share), share > 0.0 && share <= 2.0)
            }
            None => {
                let rate = units::count(text).map_err(|_| bad())?;
                (Self::PerSecond(rate), rate > 0.0)
            }
        };
        if ok { Ok(rate) } else { Err(bad()) }
    }
}

/// Key distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// Skewed towards the first keys (Zipf, exponent 1).
    Zipf,
    /// Keys in sequence.
    Sequential,
}

/// Acknowledgement level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// Synced.
    All,
    /// In the server's memory.
    Leader,
}

/// Compression of batches by the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Codec {
    /// None.
    None,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// Kind of record values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Payload {
    /// JSON events with names, numbers and times; zstd compresses them to about a third.
    Realistic,
    /// Random bytes.
    Incompressible,
    /// One repeated line.
    Compressible,
}

/// Spacing of intended send times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Arrivals {
    /// Evenly.
    Even,
    /// At random, as from many independent senders.
    Poisson,
}

#[cfg(test)]
mod tests;
