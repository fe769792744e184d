//! Child processes that never outlive their handle.

use crate::sys;
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::Path,
    process::ExitStatus,
    time::{Duration, Instant},
};
use tokio::{
    process::{Child, ChildStdout, Command},
    runtime::Handle,
    time::timeout,
};

/// Time allowed for a server to become ready, including a long recovery.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for a graceful shutdown before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of log lines shown when a process fails.
const LOG_LINES: usize = 20;
/// Time allowed for a killed process to exit.
const REAP_TIMEOUT: Duration = Duration::from_secs(10);

/// A child process, killed and reaped on drop.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    /// Spawns a child in its own process group, so that Ctrl-C reaches only the harness.
    ///
    /// Unless `cpus` is empty, the child is spawned from a pinned thread and inherits its affinity.
    /// Must be called within a Tokio runtime.
    pub(crate) fn spawn(mut command: Command, cpus: &[usize]) -> std::io::Result<Self> {
        command.process_group(0);
        Self::spawn_attached(command, cpus)
    }

    /// Like [`Self::spawn`], but in the harness's process group, so that Ctrl-C ends the child too.
    /// For commands that do not handle signals.
    pub(crate) fn spawn_attached(mut command: Command, cpus: &[usize]) -> std::io::Result<Self> {
        command.kill_on_drop(true);
        if cpus.is_empty() {
            return command.spawn().map(Self);
        }
        let (runtime, cpus) = (Handle::current(), cpus.to_vec());
        let start = move || {
            let _within = runtime.enter();
            sys::pin_thread(&cpus)?;
            command.spawn().map(Self)
        };
        std::thread::spawn(start)
            .join()
            .unwrap_or_else(|_| Err(std::io::Error::other("the spawning thread panicked")))
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> Result<u32> {
        self.0.id().context("the process has already exited")
    }

    /// Takes the child's stdout, if it is piped and has not been taken yet.
    pub(crate) fn stdout(&mut self) -> Option<ChildStdout> {
        self.0.stdout.take()
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> std::io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    /// Waits up to `at_most` for the process to exit.
    pub(crate) async fn wait(&mut self, at_most: Duration) -> Result<ExitStatus> {
        let ended = timeout(at_most, self.0.wait()).await;
        ended
            .with_context(|| format!("the process did not exit within {at_most:?}"))?
            .context("waiting for a process")
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) async fn stop(mut self) -> Result<ExitStatus> {
        sys::terminate(self.pid()?).context("sending SIGTERM")?;
        self.wait(STOP_TIMEOUT).await
    }

    /// Lists each thread's name, state (R running, S sleeping, D disk wait) and kernel wait
    /// channel, to diagnose a hang.
    pub(crate) fn threads(&self) -> String {
        let Some(pid) = self.0.id() else { return "gone".into() };
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let line = |task: fs::DirEntry| {
            let read = |name| {
                fs::read_to_string(task.path().join(name)).unwrap_or_default().trim().to_owned()
            };
            let stat = read("stat");
            let state =
                stat.rsplit(") ").next().and_then(|rest| rest.chars().next()).unwrap_or('?');
            format!("{} {state} {}", read("comm"), read("wchan"))
        };
        tasks.map(line).collect::<Vec<_>>().join(", ")
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) -> Result<()> {
        if self.0.try_wait().context("checking the process status")?.is_none() {
            self.0.start_kill().context("killing a process")?;
        }
        let until = Instant::now() + REAP_TIMEOUT;
        // Files and ports are released on exit, which usually takes well under a millisecond.
        while self.0.try_wait().context("waiting for a process")?.is_none() {
            ensure!(Instant::now() < until, "a process did not exit after SIGKILL");
            std::thread::sleep(Duration::from_micros(200));
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::warn!(%error, "failed to kill child process");
        }
    }
}

/// Returns the last lines of a process's log, for an error message.
pub(crate) fn tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

#[cfg(test)]
mod tests;
