//! Command failures: error messages and exit codes.

use crate::text::printable;
use millpond_client::Code;
use serde_json::json;
use std::{
    fmt,
    io::{self, Write},
    process::ExitCode,
};

/// The end of `millpond --help` and of the manual page.
pub(crate) const AFTER_HELP: &str = "\
Examples:
  millpond serve
  millpond topic create events
  echo hello | millpond produce events
  millpond consume events --from-beginning

Environment variables:
  MILLPOND_SERVER, MILLPOND_PROFILE, MILLPOND_TLS_CA, MILLPOND_TLS_IDENTITY,
  MILLPOND_USERNAME, MILLPOND_PASSWORD_FILE and MILLPOND_CLIENT_ID are the
  defaults of the common options. They take precedence over a profile.

Exit codes:
  0   Success
  1   Failure; the message gives the reason and what to do
  2   Invalid command line
  69  No server could be reached
  70  Internal error";

/// The classes of exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The operation was rejected or failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// No server could be reached.
    Unreachable = 69,
    /// An internal error.
    Internal = 70,
    /// The output pipe was closed. This is not an error, and nothing is printed.
    Quiet = 0,
}

/// A failed command.
#[derive(Debug)]
pub struct Fail {
    /// The class of the exit code.
    pub exit: Exit,
    /// What went wrong.
    pub message: String,
    /// Advice on how to recover; may be empty.
    pub advice: String,
    /// The server's error code, if the server rejected the request.
    pub(crate) code: Option<Code>,
}

/// Shorthand for commands.
pub type Result<T = (), E = Fail> = std::result::Result<T, E>;

impl Fail {
    /// Returns the failure of an operation, with advice that may be empty.
    pub fn new(message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { exit: Exit::Failed, message: message.into(), advice: advice.into(), code: None }
    }

    /// Returns the failure for an invalid command line.
    pub fn usage(message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, ..Self::new(message, advice) }
    }

    /// Wraps an I/O error with the failed action, such as "read flights.ndjson". A broken pipe
    /// exits quietly.
    pub fn io(doing: impl fmt::Display, source: &io::Error) -> Self {
        if source.kind() == io::ErrorKind::BrokenPipe {
            return Self { exit: Exit::Quiet, ..Self::new("", "") };
        }
        let advice = match source.kind() {
            io::ErrorKind::NotFound => "check the path",
            io::ErrorKind::PermissionDenied => "check the file permissions",
            io::ErrorKind::AddrInUse => {
                "another process listens there: stop it, or choose another address"
            }
            io::ErrorKind::StorageFull => "free some disk space",
            _ => "",
        };
        Self::new(format!("cannot {doing}: {source}"), advice)
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(self.exit as u8)
    }

    /// Prints the failure to stderr, as text or as one JSON object.
    pub(crate) fn report(&self, json: bool) {
        if self.exit == Exit::Quiet {
            return;
        }
        let mut stderr = io::stderr().lock();
        // A failed write to stderr cannot be reported.
        let _ = if json {
            let code = self.code.map(|c| format!("{c:?}"));
            let body = json!({
                "error": self.message,
                "advice": self.advice,
                "code": code,
                "exit": self.exit as u8,
            });
            writeln!(stderr, "{body}")
        } else if self.advice.is_empty() {
            writeln!(stderr, "error: {}", printable(&self.message))
        } else {
            writeln!(
                stderr,
                "error: {}\n  try: {}",
                printable(&self.message),
                printable(&self.advice)
            )
        };
    }
}
