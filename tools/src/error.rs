//! Failures, and whether another attempt may succeed.

use std::fmt;

pub(crate) type Result<T = (), E = Error> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) message: String,
    /// What the user can do; may be empty.
    pub(crate) advice: String,
    /// Whether a running migration tries again.
    pub(crate) is_transient: bool,
    /// MongoDB's or Kafka's code, if the server has sent one.
    pub(crate) code: Option<i32>,
}

impl Error {
    pub(crate) fn fatal(message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { message: message.into(), advice: advice.into(), is_transient: false, code: None }
    }

    pub(crate) fn transient(message: impl Into<String>) -> Self {
        Self { is_transient: true, ..Self::fatal(message, "") }
    }

    /// Returns the error for data that a server should not have sent.
    pub(crate) fn malformed(why: impl fmt::Display) -> Self {
        Self::fatal(format!("a reply cannot be read: {why}"), "")
    }

    /// Names what the failure concerns.
    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    pub(crate) fn advise(self, advice: &str) -> Self {
        Self { advice: advice.into(), ..self }
    }

    pub(crate) fn is(&self, code: i32) -> bool {
        self.code == Some(code)
    }
}

/// Turns a refusal into `None`, and keeps a failure that another attempt may cure.
pub(crate) fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    result.map(Some).or_else(|error| if error.is_transient { Err(error) } else { Ok(None) })
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.advice.as_str() {
            "" => f.write_str(&self.message),
            advice => write!(f, "{}; {advice}", self.message),
        }
    }
}

impl From<millpond_client::Error> for Error {
    fn from(error: millpond_client::Error) -> Self {
        let is_transient =
            error.is_retryable() || matches!(error, millpond_client::Error::Timeout { .. });
        Self { is_transient, ..Self::fatal(format!("Millpond: {error}"), error.advice()) }
    }
}

impl From<bson::error::Error> for Error {
    fn from(error: bson::error::Error) -> Self {
        Self::malformed(error)
    }
}
