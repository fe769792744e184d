//! The entry to the components of the router.

use crate::{
    indexes::Indexes,
    metadata::Metadata,
    namespaces::Namespaces,
    namespaces::dropped,
    op::{Caller, component},
    parser::Parser,
    queries::Queries,
    router::Router,
    shards::Shards,
    statistics::Statistics,
    transactions::Transactions,
    writes::Writes,
};
use millpond_runtime::LocalBoxFuture;
use std::rc::Rc;

component! {
    /// The documents of the cluster, as one caller uses them.
    ///
    /// Operations wait through elections. Their futures may be dropped; a change may then still
    /// happen. The caller checks permissions.
    pub struct Documents uses {
        /// The catalog: finds collections under a lease, and commits changes.
        pub metadata: Metadata,
        /// The leaders of shards, wherever they are.
        pub shards: Shards,
        /// The indexes of collections.
        pub indexes: Indexes,
        /// The sizes and the use of collections.
        pub statistics: Statistics,
        /// The parser of filters, pipelines and other specifications.
        pub parser: Parser,
        /// Creates, alters, shards, renames and drops collections.
        pub namespaces: Namespaces,
        /// Inserts, updates and deletes.
        pub writes: Writes,
        /// Transactions on documents, with their events and offsets.
        pub transactions: Transactions,
        /// Finds, aggregations and their cursors.
        pub queries: Queries,
    }
}

impl Router {
    /// Returns the operations on documents for a caller.
    pub fn documents<'a>(self: &'a Rc<Self>, caller: &'a Caller) -> Documents<'a> {
        Documents::new(self, caller)
    }

    /// Removes what an earlier run has left, and starts the tasks that expire documents and purge
    /// dropped collections. Call it on one core of the node, before that serves clients.
    pub fn start_for_node(self: &Rc<Self>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            self.drop_abandoned_staging();
            self.remove_spill_files().await;
            self.expire_collections();
            dropped::start_purging(self);
        })
    }

    /// The number of open cursors on this core.
    #[must_use]
    pub fn open_cursors(&self) -> usize {
        self.cursors.count()
    }
}
