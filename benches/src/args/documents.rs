//! Arguments of `millpond bench documents`.

use super::ServerArgs;
use crate::units;
use clap::{Args, ValueEnum};
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

/// Arguments of the benchmark of documents.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Workloads: a 50 % updates, b 5 % updates, c only reads, d reads of the latest inserts,
e short scans, f read-modify-write. A started server has 2GiB of memory by default.

Examples:
  millpond bench documents --spawn
  millpond bench documents --spawn --postgres --markdown docs/results/documents.md")]
pub(crate) struct DocumentsArgs {
    /// Documents of about 1 KiB to load first
    #[arg(long, default_value = "100k", value_parser = units::positive, value_name = "N")]
    pub records: usize,
    /// Number of connections, each with one operation in flight
    #[arg(long, default_value = "32", value_parser = units::positive, value_name = "N")]
    pub connections: usize,
    /// Workloads to run, in this order
    #[arg(long, default_value = "a,b,c,f,d,e", value_delimiter = ',', value_name = "LIST")]
    #[arg(ignore_case = true, hide_possible_values = true)]
    pub workloads: Vec<Workload>,
    /// Measured time per workload
    #[arg(long, default_value = "10s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time per workload
    #[arg(long, default_value = "1s", value_parser = units::duration, value_name = "TIME")]
    pub warm_up: Duration,
    /// Also measure a temporary PostgreSQL server with JSONB, on the same CPUs and disk
    #[arg(long, requires = "spawn")]
    pub postgres: bool,
    /// Directory of `initdb` and `postgres` [default: the newest of Debian's, else PATH]
    #[arg(long, requires = "postgres", value_name = "DIR")]
    pub postgres_bin: Option<PathBuf>,
    /// Write the results and the method as a page
    #[arg(long, value_name = "FILE.md")]
    pub markdown: Option<PathBuf>,
    /// Server options.
    #[command(flatten)]
    pub server: ServerArgs,
}

/// A core workload of the Yahoo! Cloud Serving Benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
pub(crate) enum Workload {
    /// Update heavy.
    A,
    /// Read mostly.
    B,
    /// Read only.
    C,
    /// Read latest.
    D,
    /// Short ranges.
    E,
    /// Read-modify-write.
    F,
}
