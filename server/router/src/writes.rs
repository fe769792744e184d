//! Inserts, updates and deletes.
//!
//! - [`mod@write`] sends statements to a shard, and [`distribute`] to several
//! - [`ordered_insert`] inserts at several shards with one commit
//! - [`statement_ids`] numbers them, so that a shard recognises a retry
//! - [`predecessors`] recognises retries after a drop or a rename
//! - [`expiry`] deletes expired documents

mod distribute;
mod expiry;
mod ordered_insert;
mod predecessors;
mod recall;
mod route;
mod statement_ids;
pub(crate) mod write;

use crate::{
    indexes::Indexes, metadata::Metadata, namespaces::Namespaces, op::component, parser::Parser,
    shards::Shards, transactions::Transactions,
};

component! {
    /// Inserts, updates and deletes.
    pub struct Writes uses {
        metadata: Metadata,
        shards: Shards,
        indexes: Indexes,
        parser: Parser,
        namespaces: Namespaces,
        transactions: Transactions,
    }
}
