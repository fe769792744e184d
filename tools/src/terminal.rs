//! Progress, findings and errors for the user. A closed pipe is no reason to stop a migration.

use crate::error::Error;
use millpond_migration::{Finding, Job, Phase, Status};
use serde_json::json;
use std::{
    cell::{Cell, RefCell},
    io::{IsTerminal, Write, stderr, stdout},
    process::ExitCode,
    time::{Duration, Instant},
};

/// The interval of lines of progress where they cannot overwrite each other.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Returns to the start of the line, and clears it.
const CLEAR_LINE: &str = "\r\x1b[2K";
/// The exit code of `millpond` for a server that cannot be reached.
const UNREACHABLE: u8 = 69;

pub(crate) struct Terminal {
    json: bool,
    quiet: bool,
    /// The phase and the problem in the last line of progress, and when that was printed.
    shown: RefCell<Option<(Phase, Option<String>)>>,
    shown_at: Cell<Instant>,
}

impl Terminal {
    pub(crate) fn new(job: &Job) -> Self {
        let (shown, shown_at) = (RefCell::default(), Cell::new(Instant::now()));
        Self { json: job.json, quiet: job.quiet, shown, shown_at }
    }

    pub(crate) fn note(&self, text: &str) {
        if !self.quiet {
            error_line(text);
        }
    }

    /// Prints a finding whose `severity` is `error` or `warning`.
    pub(crate) fn finding(&self, severity: &str, finding: &Finding) {
        let _ = if self.json {
            let Finding { subject, text } = finding;
            writeln!(
                stdout(),
                "{}",
                json!({"severity": severity, "subject": subject, "text": text})
            )
        } else {
            writeln!(stdout(), "{severity}: {}", printable(&finding.to_string()))
        };
    }

    pub(crate) fn progress(&self, status: &Status) {
        let state = Some((status.phase, status.problem.clone()));
        let is_new = self.shown.replace(state.clone()) != state;
        let summary = printable(&status.summary(status.time_ms));
        if self.quiet {
        } else if stderr().is_terminal() && !self.json {
            // A line that wraps could not be overwritten.
            let (end, width) = if is_new { ("\n", usize::MAX) } else { ("", 79) };
            let line: String = summary.chars().take(width).collect();
            let _ = write!(stderr(), "{CLEAR_LINE}{line}{end}");
        } else if is_new || self.shown_at.get().elapsed() >= LINE_INTERVAL {
            self.shown_at.set(Instant::now());
            let Status { phase, done, total, problem, time_ms, .. } = status;
            let fields = json!({
                "phase": phase, "done": done, "total": total,
                "lag_ms": status.lag_ms(*time_ms), "problem": problem,
            });
            let _ = if self.json {
                writeln!(stdout(), "{fields}")
            } else {
                writeln!(stderr(), "{summary}")
            };
        }
    }
}

/// Prints an error as `millpond` does, and returns the exit code.
pub(crate) fn fail(Error { message, advice, is_transient, .. }: &Error, json: bool) -> ExitCode {
    let exit = if *is_transient { UNREACHABLE } else { 1 };
    if json {
        error_line(&json!({"error": message, "advice": advice, "exit": exit}).to_string());
    } else {
        error_line(&format!("error: {message}"));
        advice.lines().for_each(|line| error_line(&format!("  try: {line}")));
    }
    ExitCode::from(exit)
}

fn error_line(text: &str) {
    let clear = if stderr().is_terminal() { CLEAR_LINE } else { "" };
    let _ = writeln!(stderr(), "{clear}{}", printable(text));
}

/// Replaces control characters, because clients of the source have chosen the names in a text.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
