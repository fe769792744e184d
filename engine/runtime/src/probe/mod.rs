//! The checks of `millpond doctor`: whether this machine can run a node, how well, and what to fix.
//!
//! Each check reads a value and evaluates it with a pure function, so tests can cover other
//! machines. /proc and /sys are read through [`Root`], which tests point at fake trees.
//!
//! The only side effect is a 256 KiB file in the data directory that is written, synced and
//! removed. Checks do not panic: a read error is reported as a finding.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "inspects the real machine and does not run on a core"
)]

mod clock;
mod disk;
mod kernel;
mod limits;
mod machine;

use crate::{pool::panic_message, topology::Topology};
use serde::Serialize;
use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

/// Outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// No problem found.
    Ok,
    /// A node runs, but slower, or less safely than it should.
    Warn,
    /// A node does not run, or would lose data.
    Fail,
}

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Name of the check.
    pub name: &'static str,
    /// Outcome of the check.
    pub status: Status,
    /// Human-readable finding, with figures and units.
    pub found: String,
    /// Advice for the operator. Always present for a failure; with [`Status::Ok`], an optional
    /// improvement.
    pub advice: Option<String>,
}

impl Check {
    fn ok(name: &'static str, found: impl Into<String>) -> Self {
        Self { name, status: Status::Ok, found: found.into(), advice: None }
    }

    fn hint(name: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { name, status: Status::Ok, found: found.into(), advice: Some(advice.into()) }
    }

    fn warn(name: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { name, status: Status::Warn, found: found.into(), advice: Some(advice.into()) }
    }

    fn fail(name: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { name, status: Status::Fail, found: found.into(), advice: Some(advice.into()) }
    }
}

/// Where /proc and /sys are: `/`, or a made-up tree.
#[derive(Clone, Debug)]
struct Root(PathBuf);

impl Root {
    fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// Returns the trimmed contents of a file, or `None` if it cannot be read.
    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok().map(|text| text.trim().to_owned())
    }
}

/// Checks this machine and the disk of `dir`, which need not exist yet. Takes about a second,
/// longer if syncs are slow.
#[must_use]
pub fn doctor(dir: &Path) -> Vec<Check> {
    let root = Root("/".into());
    let topology = Topology::read();
    let mut checks = Vec::new();
    let mut run = |name, part: &dyn Fn() -> Vec<Check>| checks.extend(guarded(name, part));
    run("kernel", &|| kernel::checks(&root));
    run("limits", &|| limits::checks(&topology));
    run("clock", &|| clock::checks(&root));
    run("disk", &|| disk::checks(&root, dir));
    run("machine", &|| machine::checks(&root, &topology));
    checks
}

/// Checks only whether the file system of `dir` makes synced data durable.
#[must_use]
pub fn file_system(dir: &Path) -> Check {
    disk::file_system_of(&Root("/".into()), dir)
}

/// Runs a group of checks and reports a panic as a failed check, so that the other groups still
/// run.
fn guarded(name: &'static str, part: &dyn Fn() -> Vec<Check>) -> Vec<Check> {
    catch_unwind(AssertUnwindSafe(part)).unwrap_or_else(|panic| {
        vec![Check::fail(
            name,
            format!("the check itself failed: {}", panic_message(&*panic)),
            "report this as a bug",
        )]
    })
}

/// Formats a byte count in the largest binary unit that fits.
fn bytes_text(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    let (mut size, mut unit) = (bytes as f64, "B");
    for next in UNITS {
        if size < 1024.0 {
            break;
        }
        (size, unit) = (size / 1024.0, next);
    }
    if unit == "B" || size.fract() == 0.0 {
        format!("{size:.0} {unit}")
    } else {
        format!("{size:.1} {unit}")
    }
}

#[cfg(test)]
mod tests;
