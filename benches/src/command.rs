//! What all commands share: the runtime, interruption by signals, and the final report.

use anyhow::{Context, Result, bail};
use serde::Serialize;
use std::io::{self, Write};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Runs `work` on a new runtime with `threads` workers. Must not be called from within a runtime.
///
/// A signal drops `work`, which kills its servers and removes its directory.
pub(crate) fn run<T>(threads: usize, work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .context("starting a runtime")?;
    let done = runtime.block_on(unless_interrupted(Box::pin(work)));
    // After a failure, a blocking task may still be waiting for a response.
    runtime.shutdown_background();
    done
}

/// Runs `work` until it ends or the process receives SIGINT, SIGTERM or SIGHUP.
pub(crate) async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        // The handlers are installed before `work` starts a process.
        biased;
        why = interrupted() => bail!("{why}"),
        done = work => done,
    }
}

/// Waits for a signal and returns its description.
async fn interrupted() -> &'static str {
    async fn received(signal: io::Result<Signal>) {
        match signal {
            Ok(mut signal) => drop(signal.recv().await),
            // Without a handler, the signal's default action terminates the process.
            Err(_) => std::future::pending().await,
        }
    }
    tokio::select! {
        () = received(signal(SignalKind::interrupt())) => "interrupted",
        () = received(signal(SignalKind::terminate())) => "received SIGTERM",
        () = received(signal(SignalKind::hangup())) => "received SIGHUP",
    }
}

/// Prints `report` to standard output as JSON if `json` is set, and otherwise as `text` formats it.
pub(crate) fn print<T: Serialize>(
    report: &T,
    json: bool,
    text: impl FnOnce(&T) -> String,
) -> Result<()> {
    let text = if json {
        serde_json::to_string(report).context("writing results as JSON")?
    } else {
        text(report)
    };
    match writeln!(io::stdout().lock(), "{}", text.trim_end()) {
        // The reader of stdout has exited.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done.context("writing to standard output"),
    }
}

/// Returns the seed of `--seed`, or else one from the clock.
pub(crate) fn seed(given: Option<u64>) -> u64 {
    given.unwrap_or_else(|| jiff::Timestamp::now().as_microsecond() as u64)
}
