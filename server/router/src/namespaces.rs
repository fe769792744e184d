//! Creates, alters, shards, renames and drops collections.
//!
//! - [`ddl`] has the commands, [`options`] checks and changes options, [`sharding`] adds shards
//! - the loss of a name: [`close`] prepares it, [`dropped`] keeps and purges
//! - [`staging`] makes the collections that replace others

pub(crate) mod close;
pub(crate) mod ddl;
pub(crate) mod dropped;
mod options;
mod sharding;
mod staging;

use crate::{
    indexes::Indexes, metadata::Metadata, op::component, parser::Parser, shards::Shards,
    statistics::Statistics,
};

component! {
    /// Creates, alters, shards, renames and drops collections.
    pub struct Namespaces uses {
        metadata: Metadata,
        shards: Shards,
        indexes: Indexes,
        statistics: Statistics,
        parser: Parser,
    }
}
