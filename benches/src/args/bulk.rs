//! Arguments of `millpond bench bulk`.

use super::{OutArgs, ServerArgs};
use crate::units;
use clap::Args;
use std::time::Duration;

/// Arguments of the benchmark of bulk writes.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Starts a server on a new directory, then measures: the raw disk, light traffic, JSON
batches at full speed, light traffic again, and the flush to segments. Finally it reads
all records back. Device bytes include those of other processes. The exit code is 1 if a
record is missing, not if a target is missed.")]
pub(crate) struct BulkArgs {
    /// Duration of the load at full speed
    #[arg(long, default_value = "20s", value_parser = units::duration, value_name = "TIME")]
    pub duration: Duration,
    /// Maximum bytes per batch, at least 256KiB
    #[arg(long, default_value = "1MiB", value_parser = units::bytes, value_name = "SIZE")]
    pub batch_bytes: u64,
    /// Number of connections
    #[arg(long, default_value = "16", value_parser = units::positive, value_name = "N")]
    pub connections: usize,
    /// Batches in flight per connection
    #[arg(long, default_value = "1", value_parser = units::positive, value_name = "N")]
    pub in_flight: usize,
    /// Number of partitions
    #[arg(long, default_value = "16", value_parser = units::positive, value_name = "N")]
    pub partitions: usize,
    /// `retention.bytes` of each partition; sets `segment.bytes` to a quarter [default: no limit]
    #[arg(long, value_parser = units::bytes, value_name = "SIZE")]
    pub retention_bytes: Option<u64>,
    /// Duration of the light traffic, before and after the load
    #[arg(long, default_value = "5s", value_parser = units::duration, value_name = "TIME")]
    pub light_duration: Duration,
    /// Longest wait for the flush to segments
    #[arg(long, default_value = "5m", value_parser = units::duration, value_name = "TIME")]
    pub flush_timeout: Duration,
    /// Server options. The scenario always starts its own server.
    #[command(flatten)]
    pub server: ServerArgs,
    /// Output options.
    #[command(flatten)]
    pub out: OutArgs,
}
