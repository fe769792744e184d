//! Transactions on documents, with their events and offsets.
//!
//! - [`start`] starts and aborts, [`events`] and [`offsets`] add to one, [`commit`] commits

mod commit;
pub(crate) mod events;
pub(crate) mod offsets;
pub(crate) mod start;

use crate::{
    calls::Calls, metadata::Metadata, namespaces::Namespaces, op::component, shards::Shards,
};

component! {
    /// Transactions on documents, with their events and offsets.
    pub struct Transactions uses {
        calls: Calls,
        metadata: Metadata,
        shards: Shards,
        namespaces: Namespaces,
    }
}
