//! Arguments of `millpond bench compare mongodb`.

use crate::units;
use clap::{Args, ValueEnum};
use serde::Serialize;
use std::path::PathBuf;

/// Arguments of the comparison with MongoDB.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Prints a Markdown page. Needs mongod 8 (conda-forge: mongodb) and Python with venv.
The large data set needs a cgroup: systemd, or root. The exit code is 1 if a work
fails or the results differ, not if Millpond is slower.")]
pub(crate) struct MongodbArgs {
    /// Numbers of nodes, such as 1,3; each has its own table
    #[arg(long, default_value = "1", value_delimiter = ',', value_name = "LIST")]
    #[arg(value_parser = units::positive)]
    pub nodes: Vec<usize>,
    /// Data sets: small fits into memory, large is ten times --memory-limit
    #[arg(long, default_value = "small", value_delimiter = ',', value_name = "LIST")]
    #[arg(hide_possible_values = true)]
    pub data: Vec<DataSet>,
    /// Run only the work whose name contains this text, such as scan; can be repeated
    #[arg(long, value_name = "NAME")]
    pub work: Vec<String>,
    /// Factor for the numbers of documents and operations
    #[arg(long, default_value = "1", value_parser = units::count, value_name = "FACTOR")]
    pub scale: f64,
    /// Also write the page to a file
    #[arg(long, value_name = "FILE.md")]
    pub markdown: Option<PathBuf>,
    /// Program to start as the server [default: millpond]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// Another build of millpond, which gets columns of its own
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// MongoDB's server
    #[arg(long, default_value = "mongod", value_name = "FILE")]
    pub mongod: PathBuf,
    /// Python that has PyMongo [default: one that is installed into --cache]
    #[arg(long, value_name = "FILE")]
    pub python: Option<PathBuf>,
    /// Flights, one JSON object per line [default: those of `millpond demo`]
    #[arg(long, value_name = "FILE")]
    pub flights: Option<PathBuf>,
    /// CPUs that all nodes share, see `millpond serve --cores` [default: one]
    #[arg(long, value_name = "CPUS")]
    pub server_cpus: Option<String>,
    /// CPUs of the client, such as 1 or 1,3 [default: the others]
    #[arg(long, value_name = "CPUS", value_delimiter = ',')]
    pub client_cpus: Vec<usize>,
    /// Millpond's memory and MongoDB's cache, for each node with the small data set
    #[arg(long, default_value = "2GiB", value_parser = units::bytes, value_name = "SIZE")]
    pub server_memory: u64,
    /// Memory of each node with the large data set, including its page cache
    #[arg(long, default_value = "512MiB", value_parser = units::bytes, value_name = "SIZE")]
    pub memory_limit: u64,
    /// Directory for data; the logs are kept after a failure [default: a new directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Directory for downloads [default: millpond in the user's cache directory]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
}

/// The documents of one table of the comparison.
#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DataSet {
    /// The flights and the movies.
    Small,
    /// Generated documents, ten times the memory.
    Large,
}
