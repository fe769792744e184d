//! Versions of replicated documents, and how the states of two regions merge.
//!
//! Replication is state based: a region sends every state that it stores, also the result of a
//! merge, to all other regions. The leader of a shard calls [`Policy::written`] for a local write
//! and [`Policy::merge`] for a state that it receives.
//!
//! All regions converge under any policy. A merge of concurrent states has a larger version vector
//! than both, and a total order decides between different states with equal vectors.
//!
//! ```text
//!   version: | stamp | regions: u32 | (region: u8, time: u64) ... | has marks: u8 | marks |
//!   stamp:   | epoch: u32 | time: u64 | region: u8 |
//! ```
//!
//! Modules, in reading order:
//! - `stamp`: stamps and version vectors
//! - `state`: a version, and a document with its version
//! - `policy`: the policies, and the decisions that they share
//! - `marks`, `fields`, `counter`: the policy `fields`
//! - `rule`: the policy `rule`

mod counter;
mod fields;
mod marks;
mod policy;
mod rule;
mod stamp;
mod state;

pub use policy::{Conflict, Merge, Policy};
pub use stamp::Stamp;
pub use state::{Version, Versioned};

#[cfg(test)]
mod tests;
