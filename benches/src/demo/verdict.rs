//! The result of a part of the demo.

use serde::Serialize;

/// What was done, and whether each statement about it has held.
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) done: String,
    pub(super) checks: Vec<(&'static str, bool)>,
}

impl Verdict {
    /// Returns the number of failed checks.
    pub(super) fn differences(&self) -> u64 {
        self.checks.iter().filter(|(_, has_passed)| !has_passed).count() as u64
    }

    pub(super) fn text(&self) -> String {
        let line = |(check, has_passed): &(&str, bool)| {
            format!("    {}: {check}\n", if *has_passed { "ok" } else { "FAILED" })
        };
        format!("\n{}\n{}", self.done, self.checks.iter().map(line).collect::<String>())
    }
}
