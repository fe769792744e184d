//! The indexes of collections.
//!
//! - [`commands`] lists and changes them
//! - [`search`] serves text and vector searches

pub(crate) mod commands;
mod search;

use crate::{metadata::Metadata, op::component, shards::Shards};

component! {
    /// The indexes of collections.
    pub struct Indexes uses { metadata: Metadata, shards: Shards }
}
