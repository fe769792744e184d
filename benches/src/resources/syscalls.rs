//! Counts the system calls of running processes with `perf stat`.
//!
//! The count covers all threads, and the threads and processes that they start meanwhile. Unlike
//! `strace`, the tracepoint does not stop the process, so the server batches requests as usual.

use anyhow::{Context, Result, bail, ensure};
use std::process::Stdio;
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
};

const EVENT: &str = "raw_syscalls:sys_enter";
const ADVICE: &str = "counting system calls: install perf (Debian: linux-perf) and run as root, \
                      or give --no-syscalls";

/// A running `perf stat`, killed on drop.
pub(super) struct Counter(Child);

impl Counter {
    /// Fails with advice unless system calls can be counted.
    pub(super) async fn check() -> Result<()> {
        let count = async { Self::start(&[std::process::id()]).await?.stop().await };
        count.await.map(drop).context(ADVICE)
    }

    /// Returns once the system calls of `pids` are being counted.
    pub(super) async fn start(pids: &[u32]) -> Result<Self> {
        let pids = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x", ",", "-e", EVENT, "-p", &pids]).env("LC_ALL", "C");
        // perf starts this command after the counters, and stops them when its input is closed.
        perf.args(["--", "sh", "-c", "echo; exec cat"]);
        perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = perf.kill_on_drop(true).spawn().context("starting perf")?;
        let stdout = child.stdout.as_mut().context("stdout is not a pipe")?;
        if stdout.read_u8().await.is_err() {
            let output = child.wait_with_output().await.context("waiting for perf")?;
            bail!("perf did not start: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(Self(child))
    }

    /// Stops counting and returns the number of system calls.
    pub(super) async fn stop(mut self) -> Result<u64> {
        drop(self.0.stdin.take());
        let output = self.0.wait_with_output().await.context("waiting for perf")?;
        let report = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "perf ended with {}: {}", output.status, report.trim());
        parse(&report).with_context(|| format!("perf reported no count: {}", report.trim()))
    }
}

/// Parses the count from the CSV output of `perf stat`.
fn parse(report: &str) -> Option<u64> {
    let mut lines = report.lines().map(|line| Vec::from_iter(line.split(',')));
    lines.find(|fields| fields.get(2) == Some(&EVENT))?[0].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_count_is_not_reported_as_zero() {
        assert_eq!(parse("a warning\n29,,raw_syscalls:sys_enter,975927,100.00,,\n"), Some(29));
        assert_eq!(parse("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        assert_eq!(parse(""), None);
    }
}
