//! Runs Debian's kcat.

use super::command::CommandOutput;
use std::{
    collections::BTreeMap,
    io::Write,
    process::{Command, Stdio},
};

/// Timeout of one command, in seconds.
const TIMEOUT_SECS: &str = "120";

pub(crate) struct Kcat {
    server: String,
}

impl Kcat {
    pub(crate) fn new(server: &str) -> Self {
        Self { server: server.to_owned() }
    }

    pub(crate) fn command(&self, mode: &str, args: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command.args([TIMEOUT_SECS, "kcat", "-b", &self.server, mode]).args(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Produces lines.
    pub(crate) fn produce(&self, args: &[&str], lines: &str) {
        let mut child = self.command("-P", args).spawn().expect("it is installed");
        child.stdin.take().expect("piped").write_all(lines.as_bytes()).expect("it reads");
        CommandOutput::from(child.wait_with_output().expect("it ends")).ok();
    }

    /// Consumes to the end, from the beginning unless `args` gives an offset.
    pub(crate) fn consume(&self, args: &[&str]) -> String {
        CommandOutput::of(&mut self.command("-C", &[&["-e", "-q"], args].concat())).ok().out
    }

    /// Consumes to the end as a member of `group`.
    pub(crate) fn group(&self, group: &str, topics: &[&str]) -> String {
        let args =
            ["-e", "-q", "-X", "auto.offset.reset=earliest", "-X", "session.timeout.ms=6000"];
        CommandOutput::of(&mut self.command("-G", &[&[group], topics, &args].concat())).ok().out
    }

    /// Offsets by time: `topic:partition:time`.
    pub(crate) fn query(&self, what: &str) -> String {
        CommandOutput::of(&mut self.command("-Q", &["-t", what])).ok().out
    }

    /// Returns the cluster metadata listing.
    pub(crate) fn list(&self) -> String {
        CommandOutput::of(&mut self.command("-L", &[])).ok().out
    }
}

/// Parses a metadata listing into partition counts by topic.
pub(crate) fn listed(list: &str) -> BTreeMap<String, usize> {
    let topic = |line: &str| {
        let (name, rest) = line.trim().strip_prefix("topic \"")?.split_once("\" with ")?;
        Some((name.to_owned(), rest.split(' ').next()?.parse().ok()?))
    };
    list.lines().filter_map(topic).collect()
}
