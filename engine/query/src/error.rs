//! The error of the query language.

use std::fmt::Display;

use millpond_bson::Document;

use crate::Code;

/// Messages quote the client's input, so they are cut at this length.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The code of [`Error::deferred`]. It is not one of MongoDB's, and no client receives it.
const DEFERRED: Code = Code(-1);

/// The result of parsing or evaluation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error as a MongoDB driver receives it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The code on which drivers and applications act.
    pub code: Code,
    /// The description for people.
    pub message: String,
    /// Further fields of the reply, such as `keyValue`.
    pub details: Option<Document>,
}

impl Error {
    /// Creates an error. The message is cut at 4 KiB.
    #[cold]
    pub fn new(code: impl Into<Code>, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message = format!("{}...", &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        }
        Self { code: code.into(), message, details: None }
    }

    pub(crate) fn deferred() -> Self {
        Self::new(DEFERRED, "the evaluation needs more than a brief effort")
    }

    /// Returns whether the call exceeded a brief effort, and should be repeated with the full one.
    pub fn is_deferred(&self) -> bool {
        self.code == DEFERRED
    }

    /// Adds further fields for the reply.
    pub fn with_details(self, details: Document) -> Self {
        Self { details: Some(details), ..self }
    }

    /// Creates an error with the code `BadValue`.
    pub fn bad_value(message: impl Into<String>) -> Self {
        Self::new(Code::BAD_VALUE, message)
    }

    /// Creates an error with the code `FailedToParse`.
    pub fn failed_to_parse(message: impl Into<String>) -> Self {
        Self::new(Code::FAILED_TO_PARSE, message)
    }

    /// Creates an error with the code `TypeMismatch`.
    pub fn type_mismatch(message: impl Into<String>) -> Self {
        Self::new(Code::TYPE_MISMATCH, message)
    }

    /// Creates the error for a feature that MongoDB has and Millpond lacks.
    pub fn unsupported(feature: impl Display) -> Self {
        Self::new(Code::COMMAND_NOT_SUPPORTED, format!("{feature} is not supported"))
    }
}

impl From<millpond_bson::Error> for Error {
    fn from(error: millpond_bson::Error) -> Self {
        let code = match error {
            millpond_bson::Error::Malformed { .. } => Code::INVALID_BSON,
            millpond_bson::Error::TooDeep { .. } => Code::OVERFLOW,
            _ => Code::BAD_VALUE,
        };
        Self::new(code, error.to_string())
    }
}

/// Returns from the function with an error of the given code and formatted message.
macro_rules! fail {
    ($code:expr, $($message:tt)+) => {
        return Err($crate::Error::new($code, format!($($message)+)))
    };
}
pub(crate) use fail;
