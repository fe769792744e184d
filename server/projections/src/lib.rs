//! Projections: collections that the server derives from a topic or from another collection.
//!
//! ```text
//!   source partition -> inputs -> stages -> one transaction: results, events, source offset
//! ```
//!
//! Each *version* of a projection is a collection `<name>.v<N>`, whose options hold its definition.
//! `<name>` is a view of the active version. The core that leads a partition of the source processes
//! it. Decision 0036 gives the reasons.
//!
//! - [`definition`]: what a user declares, and the stages that follow from it
//! - [`version`]: a definition in the catalog, and its progress
//! - [`input`]: how records become documents
//! - [`worker`]: the task for one partition
//! - [`manage`]: creates, lists, changes and drops projections

mod definition;
mod input;
mod manage;
mod version;
mod worker;

pub use definition::Definition;
pub use manage::ProjectionChange;
pub use version::{PROGRESS as PROJECTION_PROGRESS, restored_options};
pub use worker::start;

use millpond_node::Core;
use millpond_router::{Caller, Documents};
use std::rc::Rc;

/// The projections of the cluster, as one caller uses them.
#[derive(Clone, Copy)]
pub struct Projections<'a> {
    core: &'a Rc<Core>,
    documents: Documents<'a>,
}

impl<'a> Projections<'a> {
    /// Returns the operations on projections for a caller.
    #[must_use]
    pub fn new(core: &'a Rc<Core>, caller: &'a Caller) -> Self {
        Self { core, documents: core.documents(caller) }
    }
}
