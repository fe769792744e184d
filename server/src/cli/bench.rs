//! `millpond bench` and `millpond demo`: entry points to the benchmark crate.

use super::{
    Global,
    fail::{Fail, Result},
};
use millpond_bench::{BenchArgs, Common, DemoArgs};

fn common(global: &Global) -> Common {
    Common { servers: global.server.clone(), json: global.json, quiet: global.quiet }
}

pub(super) fn bench(args: &BenchArgs, global: &Global) -> Result {
    millpond_bench::run(args, &common(global)).map_err(|e| failed(&e))
}

pub(super) fn demo(args: &DemoArgs, global: &Global) -> Result {
    millpond_bench::demo(args, &common(global)).map_err(|e| failed(&e))
}

/// Converts an error into a failure that shows its whole cause chain on one line.
fn failed(error: &anyhow::Error) -> Fail {
    Fail::new(format!("{error:#}"), "")
}
