//! Typed commands. Each parser checks the arguments of a [`crate::Request`] other than the common
//! ones and the collection's name. Filters, updates and pipelines stay BSON.

pub mod backup;
pub mod coll_mod;
pub mod collection;
pub mod connection;
pub mod create;
pub mod cursor;
pub mod diagnostic;
pub mod explain;
mod hint;
pub mod index;
pub mod maintenance;
pub mod operation;
pub mod oplog;
pub mod options;
pub mod parameter;
pub mod plan_cache;
pub mod projection;
pub mod read;
pub mod region;
pub mod scaling;
pub mod search_index;
pub mod session;
pub mod sharding;
mod time_series;
pub mod transaction;
pub mod user;
pub mod write;
