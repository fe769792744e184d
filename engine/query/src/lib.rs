//! Filters, updates, expressions and aggregation stages. No I/O.
//!
//! A specification is parsed once and then evaluated on raw BSON, both times with the [`Context`]
//! of its statement. Results and error codes are those of MongoDB 8. Time and randomness come only
//! from the context, which also bounds work and memory.
//!
//! A module uses only those in the rows above it.
//!
//! | modules | job |
//! |---|---|
//! | `code`, `error`, `argument` | errors, and the reading of arguments |
//! | `request` | the subqueries and temporary blocks that stages request from their caller |
//! | `resume_token` | positions in change streams |
//! | `metadata` | the scores of the current document, which `$meta` reads |
//! | `path`, `dependencies` | dotted paths; the fields and the state that a specification reads |
//! | `collation`, `context`, `pattern` | string order, budgets, regexes |
//! | `sort`, `distinct`, `storage` | sort keys, distinct values, the rules for stored documents |
//! | `expression` | aggregation expressions |
//! | `text` | text indexes and `$text` |
//! | `geo` | geospatial conditions, distances and cells |
//! | `filter` | query operators, and the `_id` ranges that they imply |
//! | `batch` | the fields of many documents as columns; filters and top-k on them |
//! | `projection` | projections of `find`; `$project`, `$addFields`, `$unset` |
//! | `vector` | vector indexes and `$vectorSearch` |
//! | `index` | specifications of indexes, and the keys of a document |
//! | `plan` | the indexes and keys that a query can read |
//! | `shape` | a command without its values, and the index that would serve it |
//! | `pipeline` | aggregation stages; the plan of a query, and its rules |
//! | `update` | replacements, update operators, pipeline updates, upserts |

mod argument;
pub mod batch;
mod code;
mod collation;
mod context;
mod dependencies;
mod distinct;
mod error;
mod expression;
mod fallible;
pub mod filter;
pub mod geo;
pub mod index;
mod metadata;
mod path;
mod pattern;
pub mod pipeline;
pub mod plan;
mod projection;
pub mod request;
mod resume_token;
pub mod shape;
mod sort;
mod storage;
#[cfg(test)]
mod tests;
pub mod text;
mod update;
pub mod vector;

pub use code::Code;
pub use collation::Collator;
pub use context::{Context, Effort};
pub use dependencies::Fields;
pub use distinct::Distinct;
pub use error::{Error, Result};
pub use expression::{Expression, bind_variables};
pub use filter::{Filter, KeyRange};
pub use path::Path;
pub use pattern::Pattern;
pub use pipeline::Pipeline;
pub use projection::Projection;
pub use resume_token::{Progress, ResumeToken, TokenKind};
pub use sort::Sort;
pub use storage::{STORED_DEPTH_MAX, prepare_insert};
pub use update::{Update, Updated, complete_description};
