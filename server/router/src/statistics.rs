//! The sizes and the use of collections.
//!
//! - [`sizes`] describes collections and indexes
//! - [`inspect`] lists cursors, links and transactions

pub(crate) mod inspect;
mod sizes;

use crate::{indexes::Indexes, metadata::Metadata, op::component, shards::Shards};

component! {
    /// The sizes and the use of collections.
    pub struct Statistics uses { metadata: Metadata, shards: Shards, indexes: Indexes }
}
