//! Finds, aggregations and their cursors.
//!
//! A query runs on the caller's core, which reads pages from the shards.
//!
//! - [`query`] and [`planning`] plan, [`batch`] executes, [`cursor`] continues
//! - [`gather`] reads several shards, [`summaries`] counts and explains
//! - [`subquery`] and [`spill`] serve the requests of stages
//! - [`views`], [`capped`]: collections with options; [`output`], [`merge_key`]: `$out` and `$merge`

mod batch;
mod capped;
pub(crate) mod cursor;
mod gather;
mod merge_key;
mod output;
mod planning;
pub(crate) mod query;
mod spill;
mod subquery;
pub(crate) mod summaries;
mod views;

use crate::{
    calls::Calls, change_streams::ChangeStreams, indexes::Indexes, metadata::Metadata,
    namespaces::Namespaces, op::component, parser::Parser, shards::Shards, statistics::Statistics,
    transactions::Transactions, writes::Writes,
};

component! {
    /// Finds, aggregations and their cursors.
    pub struct Queries uses {
        calls: Calls,
        metadata: Metadata,
        shards: Shards,
        indexes: Indexes,
        statistics: Statistics,
        parser: Parser,
        namespaces: Namespaces,
        writes: Writes,
        transactions: Transactions,
        change_streams: ChangeStreams,
    }
}
