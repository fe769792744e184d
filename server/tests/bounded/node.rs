//! A node with a memory budget, and measurements of its process.

use crate::harness::Node;
use std::{
    fmt, fs,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    time::Duration,
};

/// Smallest memory budget that a two-core server accepts.
pub(crate) const MEMORY: Bytes = Bytes::mib(128);

/// A number of bytes, shown in MiB.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bytes(pub(crate) u64);

impl Bytes {
    pub(crate) const fn mib(n: u64) -> Self {
        Self(n << 20)
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} MiB", self.0 as f64 / (1 << 20) as f64)
    }
}

/// A node whose use of memory and CPU is measured.
pub(crate) struct Measured {
    node: Node,
    memory: Bytes,
    /// RSS right after startup.
    base: Bytes,
}

impl Measured {
    /// Starts a node with the smallest memory budget.
    pub(crate) fn start() -> Self {
        Self::with(MEMORY)
    }

    /// Starts a node with the given budget.
    pub(crate) fn with(memory: Bytes) -> Self {
        let mut measured = Self { node: Node::new(), memory, base: Bytes(0) };
        measured.node.memory = memory.0.to_string();
        measured.serve();
        measured
    }

    /// Starts the process again, and measures its RSS.
    pub(crate) fn serve(&mut self) {
        self.node.serve();
        self.base = self.resident();
    }

    fn proc(&self, file: &str) -> PathBuf {
        format!("/proc/{}/{file}", self.pid()).into()
    }

    /// Returns a memory field of the process, which a dead process does not have.
    fn memory_field(&self, field: &str) -> Bytes {
        Bytes(status_field(&self.proc(""), field).expect("the server is alive") << 10)
    }

    /// Returns how often the current threads have gone to sleep.
    pub(crate) fn wakeups(&self) -> u64 {
        let threads = fs::read_dir(self.proc("task")).expect("the server is alive").flatten();
        threads.filter_map(|thread| status_field(&thread.path(), "voluntary_ctxt_switches:")).sum()
    }

    /// Returns the current RSS.
    pub(crate) fn resident(&self) -> Bytes {
        self.memory_field("VmRSS:")
    }

    /// Returns the peak RSS.
    pub(crate) fn peak(&self) -> Bytes {
        self.memory_field("VmHWM:")
    }

    /// Returns the RSS right after startup.
    pub(crate) fn base(&self) -> Bytes {
        self.base
    }

    /// Returns the memory limit: the budget plus the RSS after startup.
    pub(crate) fn bound(&self) -> Bytes {
        Bytes(self.memory.0 + self.base.0)
    }

    /// Returns the CPU time used, user plus system.
    pub(crate) fn cpu(&self) -> Duration {
        let stat = fs::read_to_string(self.proc("stat")).expect("the server is alive");
        // Skip the name, which may contain any character. The state is field 3; the times are
        // fields 14 and 15.
        let rest = stat.rsplit_once(')').expect("a name in parentheses").1;
        let ticks: u64 = rest
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(|n| n.parse::<u64>().expect("a number"))
            .sum();
        // USER_HZ is 100 on every architecture that we run on.
        Duration::from_millis(ticks * 10)
    }

    /// Panics if the peak RSS exceeded the limit.
    pub(crate) fn check_memory(&self) {
        let (peak, bound) = (self.peak(), self.bound());
        println!("memory: at most {peak} of {} and {} before serving", self.memory, self.base);
        assert!(
            peak <= bound,
            "peak RSS {peak} exceeds the budget of {} plus the baseline of {}",
            self.memory,
            self.base
        );
    }
}

/// Returns the number in a field of the `status` file of a process or thread.
fn status_field(dir: &Path, field: &str) -> Option<u64> {
    let status = fs::read_to_string(dir.join("status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix(field))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

impl Deref for Measured {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Measured {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}
