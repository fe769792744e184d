//! MongoDB's Extended JSON, version 2.

mod parser;
mod wrappers;
mod writer;

pub use parser::{parse, parse_document};
pub use writer::{Mode, to_string, write};
