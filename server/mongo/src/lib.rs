//! MongoDB's wire protocol: messages, commands and replies. No I/O.
//!
//! ```text
//!   bytes -> Frame -> Request -> Common + a typed command -> (frontend) -> reply -> bytes
//! ```
//!
//! - [`frame`], [`compression`]: message headers, `OP_MSG`, `OP_QUERY` and `OP_COMPRESSED`
//! - [`Request`]: a command document with its document sequences
//! - [`fields`]: the reader that checks the names and types of arguments
//! - [`Common`], [`concern`]: the arguments that every command accepts
//! - [`command`]: the typed commands
//! - [`reply`]: replies, errors and their labels
//! - [`md5`]: the hash of collections and files
//! - [`fail_point`]: injected failures, for the test suites of drivers
//!
//! Every error is a [`millpond_query::Error`] with the code that MongoDB returns.

pub mod bucket;
pub mod command;
mod common;
pub mod compression;
pub mod concern;
pub mod fail_point;
mod fields;
pub mod frame;
pub mod md5;
pub mod reply;
mod request;

pub use common::{Common, InTransaction, Trait};
pub use request::Request;

/// Maximum statements of one write command.
pub const STATEMENTS_MAX: usize = 100_000;
/// Maximum size of a command or a reply: the largest document and the fields around it.
pub const COMMAND_BYTES_MAX: usize = millpond_bson::DOCUMENT_BYTES_MAX + 16 * 1024;
/// The name of the index on `_id`, the only index of a collection.
pub const ID_INDEX: &str = millpond_query::index::ID_INDEX;

/// Returns from the function with an error of this code and message unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $code:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(millpond_query::Error::new($code, format!($($message)+)).into());
        }
    };
}

#[cfg(test)]
mod tests;
