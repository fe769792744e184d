//! CPU time and memory of processes, from /proc.

use serde::Serialize;
use std::{collections::BTreeMap, fs, io};

/// Clock ticks per second in /proc; fixed in the kernel's interface on every architecture that
/// Rust's std runs on.
pub(super) const TICKS_PER_S: f64 = 100.0;

/// CPU time, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Cpu {
    /// User time.
    pub user_s: f64,
    /// System time.
    pub system_s: f64,
}

impl Cpu {
    /// Returns user plus system time.
    #[must_use]
    pub(crate) fn total_s(self) -> f64 {
        self.user_s + self.system_s
    }

    /// Returns the CPU time used since `before`.
    #[must_use]
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            user_s: (self.user_s - before.user_s).max(0.0),
            system_s: (self.system_s - before.system_s).max(0.0),
        }
    }
}

/// A sample of a process's resource usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Process {
    /// CPU time of all threads.
    pub cpu: Cpu,
    /// CPU time summed by thread name.
    pub threads: BTreeMap<String, Cpu>,
    /// Resident set size in bytes.
    pub rss_bytes: u64,
    /// Peak resident set size in bytes.
    pub rss_peak_bytes: u64,
}

/// Parses the name and CPU time from a `stat` line. The name is in parentheses and may contain more
/// of them.
fn stat(line: &str) -> Option<(String, Cpu)> {
    let (head, tail) = line.rsplit_once(')')?;
    let name = head.split_once('(')?.1;
    let mut fields = tail.split_ascii_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok().map(|ticks| ticks / TICKS_PER_S);
    Some((name.to_owned(), Cpu { user_s: ticks()?, system_s: ticks()? }))
}

pub(super) fn status_bytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

impl Process {
    /// Samples the resource usage of process `pid`.
    pub(crate) fn sample(pid: u32) -> io::Result<Self> {
        let bad =
            || io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse /proc/{pid}/stat"));
        let (_, cpu) = stat(&fs::read_to_string(format!("/proc/{pid}/stat"))?).ok_or_else(bad)?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let mut threads: BTreeMap<String, Cpu> = BTreeMap::new();
        for task in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            // A thread may have ended since the directory was read.
            let Some((name, cpu)) =
                fs::read_to_string(task.path().join("stat")).ok().as_deref().and_then(stat)
            else {
                continue;
            };
            // Kernel worker thread names end in the pid of their owner.
            let name = name.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned();
            let sum = threads.entry(name).or_default();
            sum.user_s += cpu.user_s;
            sum.system_s += cpu.system_s;
        }
        Ok(Self {
            cpu,
            threads,
            rss_bytes: status_bytes(&status, "VmRSS"),
            rss_peak_bytes: status_bytes(&status, "VmHWM"),
        })
    }
}

/// Returns the bytes that process `pid` has sent to block devices, if the kernel counts them.
#[must_use]
pub(crate) fn written_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
}

/// Returns the total busy time of `cpus` in seconds, excluding iowait and steal time.
pub(crate) fn busy_s(cpus: &[usize]) -> io::Result<f64> {
    let text = fs::read_to_string("/proc/stat")?;
    let busy = |line: &str| -> Option<f64> {
        let (name, ticks) = line.strip_prefix("cpu")?.split_once(' ')?;
        let ticks: Vec<f64> =
            ticks.split_ascii_whitespace().filter_map(|n| n.parse().ok()).collect();
        // user, nice, system, (idle, iowait), irq, softirq
        let busy = [0, 1, 2, 5, 6].iter().filter_map(|at| ticks.get(*at)).sum::<f64>();
        cpus.contains(&name.parse().ok()?).then_some(busy / TICKS_PER_S)
    };
    Ok(text.lines().filter_map(busy).sum())
}

#[cfg(test)]
mod tests;
