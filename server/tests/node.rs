//! A `millpond serve` process with a data directory of its own.

use crate::ports::free_ports;
use std::{
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

const CORES: u16 = 2;
/// Startup timeout.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A server process. Dropping it kills the process and removes its data.
pub(crate) struct Node {
    pub(crate) child: Option<Child>,
    data: tempfile::TempDir,
    /// Listen address.
    pub(crate) ip: &'static str,
    port: u16,
    join: Option<String>,
    rack: String,
    replace: Option<u64>,
    /// The value of `--memory`.
    pub(crate) memory: &'static str,
    /// The value of `--http`.
    pub(crate) http: String,
    /// Extra arguments for `serve`.
    pub(crate) extra_args: Vec<String>,
    /// Soft and hard limit of open files; inherited if `None`.
    pub(crate) open_files_max: Option<usize>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Node {
    /// Starts a node and waits until it serves.
    pub(crate) fn start() -> Self {
        // The data is on a real disk: in-memory file systems do not support O_DIRECT.
        Self::start_with_seed(None)
    }

    pub(crate) fn start_with_seed(join: Option<String>) -> Self {
        Self::start_in_rack("", join)
    }

    /// Starts a node in `rack` (none if empty) and waits until it serves.
    pub(crate) fn start_in_rack(rack: &str, join: Option<String>) -> Self {
        let mut node = Self::new(join, None);
        node.rack = rack.into();
        node.serve();
        node
    }

    /// Creates a node without starting it.
    pub(crate) fn new(join: Option<String>, replace: Option<u64>) -> Self {
        let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
        Self {
            child: None,
            data,
            ip: "127.0.0.1",
            port: free_ports(CORES + 1),
            join,
            rack: String::new(),
            replace,
            memory: "256MiB",
            http: "off".into(),
            extra_args: Vec::new(),
            open_files_max: None,
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    /// Returns the address of one core.
    pub(crate) fn core_address(&self, core: u16) -> String {
        format!("{}:{}", self.ip, self.port + 1 + core)
    }

    /// Returns the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.data.path().join("data")
    }

    /// Kills the process to simulate a crash.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("it is ours");
            child.wait().expect("it was started");
        }
    }

    /// Starts the process with the same data directory and ports, and waits until it serves.
    pub(crate) fn serve(&mut self) {
        let ready = self.launch();
        let line = ready.recv_timeout(START_TIMEOUT).unwrap_or_else(|_| "timed out".into());
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        assert!(line.contains("listen"), "server failed to start: {line}\n{log}");
    }

    fn program(&self) -> Command {
        let program = env!("CARGO_BIN_EXE_millpond");
        let Some(max) = self.open_files_max else { return Command::new(program) };
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#"ulimit -n {max} && exec "$0" "$@""#), program]);
        shell
    }

    /// Starts the process without waiting. The returned channel receives its ready line.
    pub(crate) fn launch(&mut self) -> mpsc::Receiver<String> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("a log file");
        let mut child = self
            .program()
            .args(["serve", "--http", &self.http, "--no-pin", "--memory", self.memory, "--json"])
            .args(["--cores", &CORES.to_string(), "--listen", &self.address()])
            .arg("--data")
            .arg(self.data())
            .args(["--rack", &self.rack].iter().filter(|_| !self.rack.is_empty()))
            .args(self.join.iter().flat_map(|seed| ["--join", seed]))
            .args(self.replace.iter().flat_map(|node| ["--replace".to_owned(), node.to_string()]))
            .args(&self.extra_args)
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("the program was built");
        let stdout = child.stdout.take().expect("piped");
        self.child = Some(child);
        let (sender, ready) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            // After a read error the ready line is missing, which callers treat as a failed start.
            let _ = BufReader::new(stdout).read_line(&mut line);
            let _ = sender.send(line);
        });
        ready
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.data.path().join("log")
    }
}
