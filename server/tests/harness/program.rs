//! Runs the test programs in Python and Java.
//!
//! A program that needs a node killed or restarted prints a line, and continues after it has read
//! one.

use super::{
    Node,
    command::{CommandOutput, MILLPOND},
    server::signal,
};
use std::{
    io::{BufRead, BufReader, Read, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    thread::{self, JoinHandle},
};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
/// Timeout of one program, in seconds, unless `CLIENT_TIMEOUT_SECS` sets another.
const TIMEOUT_SECS: &str = "300";

/// Returns the path of something that `make setup` installs, and panics if it is missing.
pub(crate) fn tool(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools").join(name);
    assert!(path.exists(), "{} is missing: `make setup` installs it", path.display());
    path
}

/// A test program that has not been started.
pub(crate) struct Program {
    name: String,
    command: Command,
}

impl Program {
    fn new(name: &str) -> Self {
        let mut command = Command::new("timeout");
        command.arg(std::env::var("CLIENT_TIMEOUT_SECS").as_deref().unwrap_or(TIMEOUT_SECS));
        Self { name: name.to_owned(), command }
    }

    /// Returns a script in the `clients` directory of a test module.
    pub(crate) fn python(module: &str, script: &str, args: &[&str]) -> Self {
        let mut program = Self::new(script);
        let path = format!("{TESTS}/{module}/clients/{script}");
        program.command.arg(tool("python/bin/python")).args(["-B", &path]).args(args);
        let modules = format!("{TESTS}/harness/python:{TESTS}/mongo/clients");
        program.env("PYTHONPATH", &modules).env("PROGRAM", MILLPOND)
    }

    /// Returns a class of a Maven project in `kafka/clients`.
    pub(crate) fn java(project: &str, class: &str, args: &[&str]) -> Self {
        let mut program = Self::new(class);
        let path = format!("{0}/classes:{0}/lib/*", tool(&format!("java/{project}")).display());
        // The programs are short, so the optimising compiler would only take CPU time.
        program.command.args(["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        program.command.args(["-cp", &path, class]).args(args);
        program
    }

    pub(crate) fn env(mut self, name: &str, value: &str) -> Self {
        self.command.env(name, value);
        self
    }

    /// Runs the program, and asserts that it succeeds.
    #[track_caller]
    pub(crate) fn run(mut self) {
        println!("running {}", self.name);
        CommandOutput::of(&mut self.command).ok();
    }

    /// The same as [`Program::run`], but calls `meanwhile` with the first line that it prints.
    pub(crate) fn run_with(self, meanwhile: impl FnOnce(&str)) {
        let mut running = self.spawn();
        let line = running.read_line();
        if !line.is_empty() {
            meanwhile(&line);
            running.resume();
        }
        running.finish();
    }

    /// Runs the program with `ADDRESS:PID` of each node as further arguments, and performs the
    /// actions that it prints: `kill`, `launch` or `start`, followed by the number of a node.
    pub(crate) fn drive(mut self, nodes: &mut [Node]) {
        self.command.args(nodes.iter().map(|node| format!("{}:{}", node.address(), node.pid())));
        let mut running = self.spawn();
        while let Some((action, id)) = running.read_line().split_once(' ') {
            let node = &mut nodes[id.parse::<usize>().expect("the number of a node") - 1];
            match action {
                "kill" => node.kill(),
                "launch" => node.launch(),
                "start" => node.serve(),
                _ => panic!("unknown action {action}"),
            }
            running.resume();
        }
        running.finish();
    }

    /// Starts the program in the background.
    pub(crate) fn spawn(mut self) -> Running {
        self.command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.command.spawn().expect("timeout is installed");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let mut stderr = child.stderr.take().expect("piped");
        let errors = thread::spawn(move || {
            let mut all = Vec::new();
            stderr.read_to_end(&mut all).expect("a readable pipe");
            String::from_utf8_lossy(&all).into_owned()
        });
        Running { name: self.name, child: Terminated(child), stdout, errors: Some(errors) }
    }
}

/// A child that gets SIGTERM on drop, which `timeout` forwards to its own child.
pub(crate) struct Terminated(pub(crate) Child);

impl Drop for Terminated {
    fn drop(&mut self) {
        if self.0.try_wait().is_ok_and(|status| status.is_none()) {
            signal(&self.0, "TERM");
            let _ = self.0.wait();
        }
    }
}

/// A running program that is terminated on drop.
pub(crate) struct Running {
    name: String,
    child: Terminated,
    stdout: BufReader<ChildStdout>,
    /// Thread that drains stderr, so that the program never blocks on it.
    errors: Option<JoinHandle<String>>,
}

impl Running {
    /// Returns the next line of output, or an empty string at EOF.
    pub(crate) fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("a line or EOF");
        line.trim().to_owned()
    }

    /// Signals the waiting program to resume.
    pub(crate) fn resume(&mut self) {
        // If the program has exited, `finish` reports the reason.
        let _ = self.child.0.stdin.as_mut().expect("piped").write_all(b"done\n");
    }

    /// Asserts that the next line of output is `line`. If the program fails instead, panics with
    /// its output.
    pub(crate) fn expect_line(&mut self, line: &str) {
        let stdout = self.read_line();
        if stdout != line {
            self.wait_for_exit();
            panic!("{} printed {stdout:?}, expected {line:?}", self.name);
        }
    }

    /// Closes the program's input, waits for it to exit, and asserts that it succeeded.
    pub(crate) fn finish(mut self) {
        drop(self.child.0.stdin.take());
        self.wait_for_exit();
    }

    fn wait_for_exit(&mut self) {
        let mut out = String::new();
        self.stdout.read_to_string(&mut out).expect("text");
        let status = self.child.0.wait().expect("it ends");
        let errors = self
            .errors
            .take()
            .map(|read| read.join().expect("it does not panic"))
            .unwrap_or_default();
        assert!(status.success(), "{} ended with {status}: {out}{errors}", self.name);
        println!("{}: {}", self.name, errors.lines().last().unwrap_or_default());
    }
}
