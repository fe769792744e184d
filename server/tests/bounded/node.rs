//! A `millpond serve` process with memory and CPU monitoring.

use crate::ports::free_ports;
use std::{
    fmt,
    fs::{self, File},
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, mpsc},
    time::{Duration, Instant},
};

pub(crate) const CORES: u16 = 2;
/// Smallest memory budget that a two-core server accepts.
pub(crate) const MEMORY: Bytes = Bytes::mib(128);
/// Timeout for operations whose duration depends mainly on the machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Lines of the server's log that are shown when a test fails.
const LOG_LINES: usize = 60;

/// Lock that tests hold exclusively while they measure CPU time.
static MACHINE: RwLock<()> = RwLock::new(());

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

enum MachineGuard {
    Shared { _held: RwLockReadGuard<'static, ()> },
    Exclusive { _held: RwLockWriteGuard<'static, ()> },
}

/// A server process. Dropping it kills the process and removes its data.
pub(crate) struct Node {
    child: Option<Child>,
    data: tempfile::TempDir,
    port: u16,
    memory: Bytes,
    extra_args: Vec<String>,
    /// RSS right after startup.
    base: Bytes,
    _guard: MachineGuard,
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let last: Vec<&str> = log.lines().rev().take(LOG_LINES).collect();
            eprintln!("the end of the server's log:");
            last.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        self.kill();
    }
}

impl Node {
    /// Starts a server with the smallest memory budget.
    pub(crate) fn start() -> Self {
        Self::with(MEMORY, &[])
    }

    /// Starts a server with the given budget and extra arguments.
    pub(crate) fn with(memory: Bytes, extra_args: &[&str]) -> Self {
        // Ignore poisoning, so that one failed test does not fail the others.
        let held = MACHINE.read().unwrap_or_else(std::sync::PoisonError::into_inner);
        Self::begin(memory, extra_args, MachineGuard::Shared { _held: held })
    }

    /// Like `start`, but excludes all other tests of this target.
    pub(crate) fn start_exclusive() -> Self {
        let held = MACHINE.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        Self::begin(MEMORY, &[], MachineGuard::Exclusive { _held: held })
    }

    fn begin(memory: Bytes, extra_args: &[&str], guard: MachineGuard) -> Self {
        // Use a real disk: in-memory file systems do not support O_DIRECT.
        let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
        let extra_args = extra_args.iter().map(|&option| option.to_owned()).collect();
        let mut node = Self {
            child: None,
            data,
            port: free_ports(CORES + 1),
            memory,
            extra_args,
            base: Bytes(0),
            _guard: guard,
        };
        node.serve();
        node
    }

    /// Starts the process with the same data directory and ports.
    pub(crate) fn serve(&mut self) {
        let log =
            File::options().create(true).append(true).open(self.log_path()).expect("a log file");
        let mut child = Command::new(env!("CARGO_BIN_EXE_millpond"))
            .args([
                "serve",
                "--http",
                "off",
                "--no-pin",
                "--json",
                "--memory",
                &self.memory.0.to_string(),
            ])
            .args(["--cores", &CORES.to_string(), "--listen", &self.address()])
            .args(&self.extra_args)
            .arg("--data")
            .arg(self.data.path().join("data"))
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("the program was built");
        let stdout = child.stdout.take().expect("piped");
        self.child = Some(child);
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            // After a read error, the assertion below fails.
            let _ = BufReader::new(stdout).read_line(&mut line);
            let _ = sender.send(line);
        });
        let line = receiver.recv_timeout(TIMEOUT).unwrap_or_else(|_| "timed out".into());
        assert!(line.contains("listen"), "server failed to start: {line}\n{}", self.log());
        self.base = self.resident();
    }

    /// Kills the process to simulate a crash.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("it is ours");
            child.wait().expect("it was started");
        }
    }

    /// Sets the extra arguments for later starts.
    pub(crate) fn set_options(&mut self, extra_args: &[&str]) {
        self.extra_args = extra_args.iter().map(|&option| option.to_owned()).collect();
    }

    /// Returns the address shared by all cores.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the address of one core.
    pub(crate) fn core(&self, core: u16) -> String {
        format!("127.0.0.1:{}", self.port + 1 + core)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.data.path().into()
    }

    fn log_path(&self) -> PathBuf {
        self.data.path().join("log")
    }

    /// Returns the server's log.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn proc(&self, file: &str) -> String {
        let pid = self.child.as_ref().expect("it runs").id();
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).unwrap_or_else(|e| panic!("{path}: {e}\n{}", self.log()))
    }

    fn status(&self, field: &str) -> Bytes {
        let status = self.proc("status");
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.and_then(|rest| {
            rest.trim_start_matches(':').trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
        });
        // The status of a dead process has no memory fields.
        Bytes(
            kib.unwrap_or_else(|| panic!("no {field} of the server: has it died?\n{}", self.log()))
                * 1024,
        )
    }

    /// Returns the current RSS.
    pub(crate) fn resident(&self) -> Bytes {
        self.status("VmRSS")
    }

    /// Returns the peak RSS.
    pub(crate) fn peak(&self) -> Bytes {
        self.status("VmHWM")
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
        let stat = self.proc("stat");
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

/// Polls until `done` returns true. Panics on timeout.
pub(crate) fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !done() {
        assert!(Instant::now() < until, "{what}: timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}
