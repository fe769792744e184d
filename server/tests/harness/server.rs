//! A server process of any kind, with a directory and a log of its own.

use super::wait::{holds, until};
use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, ExitStatus},
    thread,
};

/// Lines at the end of a log that are printed when a test fails.
const LOG_LINES: usize = 60;

/// Returns a temporary directory on a real disk: in-memory file systems lack O_DIRECT.
pub(crate) fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

/// Reserves `count` consecutive ports for this test, and returns the first.
pub(crate) fn ports(count: u16) -> u16 {
    millpond_bench::ports::reserve(count).expect("free ports")
}

/// Keeps `dir`, and prints the end of each `*.log` file in it or below it.
pub(crate) fn keep_and_print_logs(dir: &mut tempfile::TempDir) {
    dir.disable_cleanup(true);
    print_logs(dir.path());
}

fn print_logs(dir: &Path) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == "log") {
            let log = read(&path);
            let lines = Vec::from_iter(log.lines());
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            eprintln!("\nthe end of {}:\n{end}", path.display());
        } else if !path.is_symlink() {
            print_logs(&path);
        }
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Sends a signal, such as `TERM`, to a child that has not been waited for.
pub(crate) fn signal(child: &Child, name: &str) {
    let kill = format!("kill -{name} {}", child.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success(), "{kill}");
}

/// A server that can be started repeatedly.
///
/// Dropping it kills the process and removes the directory. If the test has failed, the directory
/// stays and the log is printed. A panic in the log fails the test.
pub(crate) struct Server {
    child: Option<Child>,
    dir: tempfile::TempDir,
}

impl Server {
    pub(crate) fn new() -> Self {
        Self { child: None, dir: directory() }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts `command`, and appends its output to the log.
    pub(crate) fn spawn(&mut self, command: &mut Command) {
        assert!(self.child.is_none(), "the server is already running");
        let log = File::options().create(true).append(true).open(self.dir().join("server.log"));
        let log = log.expect("a log file");
        command.stdout(log.try_clone().expect("a second handle")).stderr(log);
        self.child = Some(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")));
    }

    /// Returns the output of all starts so far.
    pub(crate) fn log(&self) -> String {
        read(&self.dir().join("server.log"))
    }

    /// Waits until the log contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        until("the log has the text", || holds(self.log().contains(text), text));
    }

    /// Returns whether the process was started, and its end has not been seen.
    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server is running").id()
    }

    pub(crate) fn signal(&self, name: &str) {
        signal(self.child.as_ref().expect("the server is running"), name);
    }

    /// Returns the exit status if the process has ended by itself.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut().expect("the server was started");
        let status = child.try_wait().expect("a child of this process")?;
        self.child = None;
        Some(status)
    }

    /// Waits until the process has ended by itself.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        until("the server exits", || self.try_wait().ok_or_else(String::new))
    }

    /// Sends SIGTERM, and asserts a clean exit.
    pub(crate) fn stop(&mut self) {
        self.signal("TERM");
        let status = self.wait_for_exit();
        assert!(status.success(), "the server stopped with {status}");
    }

    /// Kills the process, if it is running, as a crash would.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).expect("a child of this process");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            keep_and_print_logs(&mut self.dir);
        } else if let Some(line) = self.log().lines().find(|line| line.contains("panicked")) {
            keep_and_print_logs(&mut self.dir);
            panic!("the server panicked: {line}");
        }
    }
}
