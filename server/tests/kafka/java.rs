//! Runs Apache Kafka's Java client and command line tools, built with Maven. Installs Java and
//! Maven if they are missing.

use crate::kafka::python::{Running, assert_success, run_command_with};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
};

/// Timeout of one program, in seconds.
const TIMEOUT_SECS: &str = "180";

/// A set of Java programs in one subdirectory of `clients`.
#[derive(Clone, Copy)]
pub(crate) struct Programs(&'static str);

/// Programs that need only the client library.
pub(crate) const CLIENT: Programs = Programs("java");
/// Programs that need Kafka Streams.
pub(crate) const STREAMS: Programs = Programs("streams");
/// Programs that need Kafka's tools.
pub(crate) const TOOLS: Programs = Programs("tools");

impl Programs {
    fn built(self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("kafka-clients-{}", self.0))
    }

    fn build(self) {
        static BUILT: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
        let mut built = BUILT.lock().expect("no earlier build failed");
        if built.contains(self.0) {
            return;
        }
        let is_there = |name: &str| {
            Command::new(name).arg("-version").output().is_ok_and(|output| output.status.success())
        };
        if !is_there("javac") || !is_there("mvn") {
            let script = "set -e; s=; [ \"$(id -u)\" -eq 0 ] || s=sudo; $s apt-get update -qq; \
                     DEBIAN_FRONTEND=noninteractive $s apt-get install -y -qq \
                     default-jdk-headless maven";
            assert_success(
                "install Java and Maven",
                Command::new("sh").args(["-c", script]).output().expect("a shell"),
            );
        }
        let pom = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/kafka/clients")
            .join(self.0)
            .join("pom.xml");
        let mut maven = Command::new("mvn");
        maven.args(["-q", "-B", "-f"]).arg(pom).arg(format!("-Dout={}", self.built().display()));
        maven
            .args(["package", "dependency:copy-dependencies"])
            .arg(format!("-DoutputDirectory={}", self.built().join("lib").display()));
        assert_success("compile the programs in Java", maven.output().expect("it is there"));
        built.insert(self.0);
    }

    /// Runs a program and asserts that it succeeds.
    pub(crate) fn run(self, class: &str, args: &[&str]) {
        assert_success(class, self.command(class, args).output().expect("timeout is there"));
    }

    /// Like `run`, but calls `meanwhile` when the program prints a line and then lets the program
    /// resume.
    pub(crate) fn run_with(self, class: &str, args: &[&str], meanwhile: impl FnOnce(&str)) {
        run_command_with(class, &mut self.command(class, args), meanwhile);
    }

    /// Starts a program in the background.
    pub(crate) fn spawn(self, class: &str, args: &[&str]) -> Running {
        Running::spawn(class, &mut self.command(class, args))
    }

    fn command(self, class: &str, args: &[&str]) -> Command {
        self.build();
        let path = format!("{0}/classes:{0}/lib/*", self.built().display());
        let mut command = Command::new("timeout");
        // The programs are short, so the optimising compiler would only take CPU time.
        command.args([TIMEOUT_SECS, "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        command.args(["-cp", &path, class]).args(args);
        command
    }
}
