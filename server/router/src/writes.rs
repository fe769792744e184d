//! Inserts, updates and deletes.
//!
//! - [`mod@write`] sends statements to a shard, and [`distribute`] to several
//! - [`predecessors`] recognises retries after a drop or a rename
//! - [`expiry`] deletes expired documents

mod distribute;
mod expiry;
mod predecessors;
pub(crate) mod write;

use crate::{
    indexes::Indexes, metadata::Metadata, namespaces::Namespaces, op::component, parser::Parser,
    shards::Shards,
};

component! {
    /// Inserts, updates and deletes.
    pub struct Writes uses {
        metadata: Metadata,
        shards: Shards,
        indexes: Indexes,
        parser: Parser,
        namespaces: Namespaces,
    }
}
