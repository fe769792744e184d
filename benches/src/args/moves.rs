//! Command-line arguments of `millpond bench moves` and `millpond bench groups`.

use crate::units;
use clap::{Args, ValueEnum};
use std::{path::PathBuf, time::Duration};

/// A scenario of `millpond bench moves`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Move {
    /// Each node in turn is drained, stopped and started again.
    Drain,
    /// Two nodes join and the cluster is rebalanced.
    Grow,
    /// A node is killed and its disk lost; a new one takes its place.
    Replace,
    /// A node is removed.
    Decommission,
}

/// Arguments of the cluster reconfiguration benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct MovesArgs {
    /// Scenarios to run: drain, grow, replace, decommission [default: all]
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        hide_possible_values = true,
        value_name = "NAME"
    )]
    pub only: Vec<Move>,
    /// Number of partitions, each with a producer
    #[arg(long, default_value = "24", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// Number of producers that share the partitions
    #[arg(long, default_value = "4", value_parser = units::positive, value_name = "N")]
    pub producers: usize,
    /// Records per second, in all partitions together
    #[arg(long, default_value = "1200", value_parser = units::positive, value_name = "N")]
    pub rate: usize,
    /// Bytes to write before the test
    #[arg(long, default_value = "256MiB", value_parser = units::bytes, value_name = "SIZE")]
    pub load_bytes: u64,
    /// Duration of the baseline measurement
    #[arg(long, default_value = "20s", value_parser = units::duration, value_name = "TIME")]
    pub quiet_for: Duration,
    /// Time without changes after which a scenario ends
    #[arg(long, default_value = "4s", value_parser = units::duration, value_name = "TIME")]
    pub calm: Duration,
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

/// A part of `millpond bench groups`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum GroupsPart {
    /// The same load, alternating between many partitions and few.
    Active,
    /// A node of a cluster with many quiescent groups is killed and restarted.
    Storm,
}

/// Arguments of the benchmark with many Raft groups.
#[derive(Args, Clone, Debug)]
pub(crate) struct GroupsArgs {
    /// Parts to run: active, storm [default: both]
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        hide_possible_values = true,
        value_name = "NAME"
    )]
    pub only: Vec<GroupsPart>,
    /// Partitions of the run with many partitions
    #[arg(long, default_value = "1000", value_parser = units::positive, value_name = "N")]
    pub active: usize,
    /// Partitions of the run with few partitions
    #[arg(long, default_value = "10", value_parser = units::positive, value_name = "N")]
    pub few: usize,
    /// Idle partitions while a node is killed, each with three replicas
    #[arg(long, default_value = "3000", value_parser = units::positive, value_name = "N")]
    pub groups: usize,
    /// Runs of each load, and number of kills
    #[arg(long, default_value = "3", value_parser = units::positive, value_name = "N")]
    pub turns: usize,
    /// Measured time per run, and time before a kill
    #[arg(long, default_value = "5s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per run
    #[arg(long, default_value = "2s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
    /// Time without changes after which a failover ends
    #[arg(long, default_value = "5s", value_parser = units::duration, value_name = "TIME")]
    pub calm: Duration,
    /// Number of connections
    #[arg(long, default_value = "64", value_parser = units::positive, value_name = "N")]
    pub connections: usize,
    /// Requests in flight per connection
    #[arg(long, default_value = "4", value_parser = units::positive, value_name = "N")]
    pub in_flight: usize,
    /// Bytes per batch; each batch is a request
    #[arg(long, default_value = "4KiB", value_parser = units::bytes, value_name = "SIZE")]
    pub batch_bytes: u64,
    /// Bytes per record value
    #[arg(long, default_value = "1000", value_parser = units::bytes, value_name = "SIZE")]
    pub message_size: u64,
    /// Cores per server, see `millpond serve --cores`
    #[arg(long, default_value = "1", value_name = "N|CPUS")]
    pub server_cores: String,
    /// Empty directory for data [default: a new directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}
