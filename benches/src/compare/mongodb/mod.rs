//! `millpond bench compare mongodb`: the same work on Millpond and on MongoDB, through PyMongo.
//!
//! This module prepares the data and a plan. The Python program in `client` starts the servers, one
//! system after the other, measures them and compares their results. [`summary`] is the output.

mod summary;

use super::tools;
use crate::{
    args::{Common, MongodbArgs},
    command,
    flights::Source,
    machine::facts::Facts,
    ports,
    process::Process,
    program,
    scratch::Scratch,
    server::Placement,
    sys,
};
use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;
use std::{fs, path::Path, process::Stdio, time::Duration};
use summary::{Inputs, Measured, Summary};
use tokio::process::Command;

/// The files of the Python program.
const CLIENT: [(&str, &str); 5] = [
    ("main.py", include_str!("client/main.py")),
    ("data.py", include_str!("client/data.py")),
    ("meter.py", include_str!("client/meter.py")),
    ("servers.py", include_str!("client/servers.py")),
    ("works.py", include_str!("client/works.py")),
];
/// File name of the movies, which are used if they are in the directory of the flights.
const MOVIES: &str = "movies.ndjson.zst";
const RUN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the comparison. The servers and their data are removed, and their logs kept on failure.
pub(crate) fn run(args: &MongodbArgs, common: &Common) -> Result<()> {
    ensure!(args.scale > 0.0, "--scale must be above zero");
    ensure!(args.nodes.iter().all(|count| *count <= 7), "--nodes must be at most 7");
    if let Some(path) = &args.markdown {
        let opened = fs::OpenOptions::new().append(true).create(true).open(path);
        opened.with_context(|| format!("writing {}", path.display()))?;
    }
    let allowed = sys::cpus_allowed().context("reading the CPU affinity")?;
    let placement = Placement::on(args.server_cpus.as_deref(), &args.client_cpus, &allowed)?;
    let mut scratch = Scratch::inside(args.dir.as_deref(), "compare")?;
    let dir = scratch.path().to_owned();
    let facts = Facts::read(&dir, jiff::Timestamp::now().as_millisecond() as u64);
    let inputs = write_inputs(args, &dir)?;
    let plan = plan(args, common, &dir, &placement.server)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let measured = runtime.block_on(measure(args, &dir, &plan, &placement.client));
    let done = measured.and_then(|measured| {
        let summary = Summary { facts, placement, inputs, measured };
        let page = summary.markdown(args);
        command::print(&summary, common.json, |_| page.clone())?;
        if let Some(path) = &args.markdown {
            fs::write(path, page).with_context(|| format!("writing {}", path.display()))?;
        }
        summary.check()
    });
    if done.is_err() && remove_all_but_logs(&dir) {
        scratch.keep();
        return done.map_err(|why| anyhow!("{why:#}; the servers' logs are in {}", dir.display()));
    }
    done
}

/// Removes the files of [`write_inputs`]. Returns whether any directory of a system remains.
fn remove_all_but_logs(dir: &Path) -> bool {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| fs::remove_file(entry.path()).is_err()).count() > 0
}

/// Writes the program and the uncompressed data to `dir`.
fn write_inputs(args: &MongodbArgs, dir: &Path) -> Result<Inputs> {
    let write = |name: &str, bytes: &[u8]| {
        fs::write(dir.join(name), bytes).with_context(|| format!("writing {name}"))
    };
    for (name, text) in CLIENT {
        write(name, text.as_bytes())?;
    }
    let source = Source::find(args.flights.as_deref());
    let flights = source.load(usize::MAX)?;
    let lines = Vec::from_iter(flights.iter().map(|flight| &*flight.line));
    write("flights.ndjson", lines.join("\n").as_bytes())?;
    let movies = match source {
        Source::File(path) => fs::File::open(path.with_file_name(MOVIES)).ok(),
        Source::Sample => None,
    };
    if let Some(file) = &movies {
        write("movies.ndjson", &zstd::decode_all(file).context("reading the movies")?)?;
    }
    Ok(Inputs { flights: flights.len(), has_movies: movies.is_some() })
}

/// Returns the argument of the Python program. Millpond is the first system, MongoDB the last.
fn plan(args: &MongodbArgs, common: &Common, dir: &Path, cpus: &[usize]) -> Result<String> {
    let millpond = program::locate(args.program.as_deref());
    let baseline = args.baseline.as_ref().map(|program| ("baseline", program));
    let systems = [Some(("Millpond", &millpond)), baseline, Some(("MongoDB", &args.mongod))];
    let systems = systems.into_iter().flatten().map(|(name, path)| (name, path.to_string_lossy()));
    // A node of Millpond has one shared port and one for each core.
    let ports_each = u16::try_from(cpus.len() + 1).context("too many CPUs")?;
    let nodes_max = args.nodes.iter().copied().max().unwrap_or(1);
    let ports = (0..nodes_max).map(|_| ports::reserve(ports_each));
    let plan = json!({
        "systems": Vec::from_iter(systems),
        "ports": ports.collect::<Result<Vec<_>, _>>()?,
        "dir": dir.to_string_lossy(),
        "cpus": cpus,
        "nodes": args.nodes,
        "data_sets": args.data,
        "works": args.work,
        "scale": args.scale,
        "memory_bytes": args.server_memory,
        "limit_bytes": args.memory_limit,
        "quiet": common.quiet,
    });
    Ok(plan.to_string())
}

async fn measure(args: &MongodbArgs, dir: &Path, plan: &str, cpus: &[usize]) -> Result<Measured> {
    let python = if let Some(python) = &args.python {
        python.clone()
    } else {
        let cache = tools::cache_or_default(args.cache.as_deref())?;
        command::unless_interrupted(tools::python(&tools::PYMONGO, &cache)).await?
    };
    let mut command = Command::new(&python);
    command.arg("-B").arg(dir.join("main.py")).arg(plan);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    for name in program::foreign_settings() {
        command.env_remove(name);
    }
    let mut client =
        Process::spawn(command, cpus).with_context(|| format!("starting {}", python.display()))?;
    match command::unless_interrupted(tools::read_stdout(&mut client, RUN_TIMEOUT)).await {
        Ok(output) => {
            let status = client.wait(EXIT_TIMEOUT).await?;
            ensure!(status.success(), "the client ended with {status}");
            serde_json::from_str(&output).context("reading the client's results")
        }
        Err(error) => {
            // On SIGTERM the client removes its servers and their cgroups.
            client.stop().await?;
            Err(error)
        }
    }
}
