//! Runs Python clients in a virtual environment that is created on demand.

use std::{
    io::{BufRead, BufReader, Read, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Output, Stdio},
    sync::Once,
    thread::{self, JoinHandle},
};

/// Pinned client versions. confluent-kafka bundles a current librdkafka.
const CLIENTS: [&str; 4] =
    ["confluent-kafka==2.16.1", "kafka-python==3.0.12", "aiokafka==0.14.0", "pymongo==4.17.0"];
/// Timeout of one program, in seconds, unless `CLIENT_TIMEOUT_SECS` sets another.
const TIMEOUT_SECS: &str = "180";

fn environment() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("kafka-clients")
}

pub(crate) fn assert_success(what: &str, output: Output) {
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{what}: {out}{err}");
}

fn install() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let made = Command::new("python3").args(["-m", "venv"]).arg(environment()).output();
        if !made.is_ok_and(|made| made.status.success()) {
            let script = "set -e; s=; [ \"$(id -u)\" -eq 0 ] || s=sudo; $s apt-get update -qq; \
                     DEBIAN_FRONTEND=noninteractive $s apt-get install -y -qq python3-venv";
            assert_success(
                "install python3-venv",
                Command::new("sh").args(["-c", script]).output().expect("a shell"),
            );
            assert_success(
                "make an environment",
                Command::new("python3")
                    .args(["-m", "venv"])
                    .arg(environment())
                    .output()
                    .expect("python3"),
            );
        }
        pip_install(&CLIENTS);
    });
}

/// Adds packages to the environment.
pub(crate) fn install_packages(packages: &[&str]) {
    install();
    pip_install(packages);
}

fn pip_install(packages: &[&str]) {
    let mut pip = Command::new(environment().join("bin/python"));
    pip.args(["-m", "pip", "install", "-q", "--disable-pip-version-check"]).args(packages);
    assert_success("install Python packages", pip.output().expect("it is there"));
}

/// Runs a program from `clients/` and asserts that it succeeds.
pub(crate) fn run(program: &str, args: &[&str]) {
    assert_success(program, command(program, args).output().expect("timeout is there"));
}

/// Like `run`, but calls `meanwhile` when the program prints a line and then lets the program
/// resume.
pub(crate) fn run_with(program: &str, args: &[&str], meanwhile: impl FnOnce(&str)) {
    run_command_with(program, &mut command(program, args), meanwhile);
}

/// Runs a command and calls `meanwhile` with its first line of output.
pub(crate) fn run_command_with(program: &str, command: &mut Command, meanwhile: impl FnOnce(&str)) {
    let mut running = Running::spawn(program, command);
    let stdout = running.read_line();
    if !stdout.is_empty() {
        meanwhile(&stdout);
        running.resume();
    }
    running.finish();
}

/// Starts a program in the background.
pub(crate) fn spawn(program: &str, args: &[&str]) -> Running {
    Running::spawn(program, &mut command(program, args))
}

/// A running program that is terminated on drop.
pub(crate) struct Running {
    name: String,
    child: Child,
    stdout: BufReader<ChildStdout>,
    /// Thread that drains stderr, so that the program never blocks on it.
    errors: Option<JoinHandle<String>>,
}

impl Running {
    pub(crate) fn spawn(name: &str, command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("timeout is there");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let mut stderr = child.stderr.take().expect("piped");
        let errors = thread::spawn(move || {
            let mut all = Vec::new();
            stderr.read_to_end(&mut all).expect("it can be read");
            String::from_utf8_lossy(&all).into_owned()
        });
        Self { name: name.to_owned(), child, stdout, errors: Some(errors) }
    }

    /// Returns the next line of output, or an empty string at EOF.
    pub(crate) fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("a line or EOF");
        line.trim().to_owned()
    }

    /// Signals the waiting program to resume.
    pub(crate) fn resume(&mut self) {
        // If the program has exited, `finish` reports the reason.
        let _ = self.child.stdin.as_mut().expect("piped").write_all(b"done\n");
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

    /// Waits for the program to exit and asserts that it succeeded.
    pub(crate) fn finish(mut self) {
        self.wait_for_exit();
    }

    fn wait_for_exit(&mut self) {
        let mut out = String::new();
        self.stdout.read_to_string(&mut out).expect("text");
        let status = self.child.wait().expect("it ends");
        let errors = self
            .errors
            .take()
            .map(|read| read.join().expect("it does not panic"))
            .unwrap_or_default();
        assert!(status.success(), "{}: {out}{errors}", self.name);
        println!("{}: {}", self.name, errors.lines().last().unwrap_or_default());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Normally the program has exited. Otherwise send SIGTERM, which `timeout` forwards to its
        // child.
        if self.child.try_wait().is_ok_and(|status| status.is_none()) {
            let _ = Command::new("kill").arg(self.child.id().to_string()).status();
            let _ = self.child.wait();
        }
    }
}

fn command(program: &str, args: &[&str]) -> Command {
    script("kafka", program, args)
}

/// Returns the command that runs a program from the `clients/` of a test module.
pub(crate) fn script(module: &str, program: &str, args: &[&str]) -> Command {
    install();
    let script = format!("{}/tests/{module}/clients/{program}", env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new("timeout");
    command
        .arg(std::env::var("CLIENT_TIMEOUT_SECS").as_deref().unwrap_or(TIMEOUT_SECS))
        .arg(environment().join("bin/python"))
        .arg("-B")
        .arg(script)
        .args(args);
    command
}
