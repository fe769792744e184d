//! The scenarios of `millpond bench`: each sets up servers, applies load and reports results.
//!
//! - [`bench`]: the server and a single measurement
//! - [`load`]: single-workload scenarios
//! - [`bulk`]: large batches against the raw disk
//! - [`suite`]: the benchmark suite
//! - [`groups`]: many partitions against few

mod bench;
mod bulk;
mod groups;
mod load;
mod suite;

use crate::{
    args::{
        BenchArgs, Common, CompareArgs, Compared, LimitArgs, LoadArgs, OtherSystem, OutArgs,
        Scenario,
    },
    chaos, command, compare, crash, documents,
    limit::{self, LimitSpec},
    machine::facts::Facts,
    moves, report, resources,
    results::Results,
};
use anyhow::{Context, Result};
use bench::Bench;
use indicatif::ProgressBar;
use std::{fs, path::Path, time::SystemTime};

/// Runs a scenario and prints its report.
pub(crate) fn run(args: &BenchArgs, common: &Common) -> Result<()> {
    let loaded = |args: &LoadArgs, scenario: fn(Bench, &LoadArgs) -> Result<Results>| {
        publish(&args.out, common, |progress| {
            scenario(Bench::of(&args.server, common, progress)?, args)
        })
    };
    let compared = |rival, args: &CompareArgs| {
        publish(&args.out, common, |bar| compare::run(rival, args, common, bar))
    };
    match &args.scenario {
        Scenario::Produce(args) => loaded(args, load::produce),
        Scenario::Consume(args) => loaded(args, load::consume),
        Scenario::EndToEnd(args) => loaded(args, load::end_to_end),
        Scenario::Replay(args) => loaded(args, load::replay),
        Scenario::Bulk(args) => publish(&args.out, common, |bar| bulk::run(args, bar)),
        Scenario::Limit(args) => publish(&args.out, common, |bar| run_limit(args, bar)),
        Scenario::Suite(args) => publish(&args.out, common, |bar| suite::run(args, common, bar)),
        Scenario::Compare(Compared::Kafka(args)) => compared(OtherSystem::Kafka, args),
        Scenario::Compare(Compared::Nats(args)) => compared(OtherSystem::Nats, args),
        Scenario::Compare(Compared::Mongodb(args)) => compare::mongodb::run(args, common),
        Scenario::Crash(args) => crash::run(args, common),
        Scenario::Chaos(args) => chaos::run(args, common),
        Scenario::Moves(args) => moves::run(args, common),
        Scenario::Groups(args) => groups::run(args, common, &spinner(common)),
        Scenario::Documents(args) => documents::run(args, common, &spinner(common)),
        Scenario::Resources(args) => resources::run(args, common, &spinner(common)),
    }
}

/// Runs `measure`, writes its results to the requested files and prints them.
fn publish(
    out: &OutArgs,
    common: &Common,
    measure: impl FnOnce(&ProgressBar) -> Result<Results>,
) -> Result<()> {
    let progress = spinner(common);
    let results = measure(&progress)?;
    progress.finish_and_clear();
    write(&results, out)?;
    command::print(&results, common.json, report::table::text)
}

fn spinner(common: &Common) -> ProgressBar {
    let progress = if common.quiet { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    progress.enable_steady_tick(std::time::Duration::from_millis(120));
    progress
}

fn run_limit(args: &LimitArgs, progress: &ProgressBar) -> Result<Results> {
    fs::create_dir_all(&args.dir).with_context(|| format!("creating {}", args.dir.display()))?;
    let facts = facts(&args.dir);
    let limit = limit::run(&LimitSpec::of(args)?, |what| progress.set_message(what.to_owned()))?;
    Ok(Results { facts, system: "raw io_uring".into(), limits: vec![limit], ..Results::default() })
}

fn facts(data: &Path) -> Facts {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Facts::read(data, since.as_millis() as u64)
}

fn write(results: &Results, out: &OutArgs) -> Result<()> {
    if let Some(path) = &out.results {
        let json = serde_json::to_string(results).context("writing results as JSON")?;
        fs::write(path, json).with_context(|| format!("writing {}", path.display()))?;
    }
    if let Some(path) = &out.report {
        fs::write(path, report::html::page(results))
            .with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
