//! The catalog: finds collections under a lease, and commits changes.
//!
//! - [`resolve`] finds collections
//! - [`changes`] commits changes of the catalog, and [`accounts`] those of users

mod accounts;
mod changes;
mod resolve;

use crate::{calls::Calls, op::component};

component! {
    /// The catalog: finds collections under a lease, and commits changes.
    pub struct Metadata uses { calls: Calls }
}
