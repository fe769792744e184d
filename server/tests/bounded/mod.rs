//! Resource limit tests against a real server.
//!
//! With abusive clients or a full disk, memory must stay within the budget, other clients must be
//! served, errors must name the cause, and no acknowledged record may be lost.
//!
//! Each test starts its own server with a small `--memory`, fills its caches, abuses it while an
//! honest client writes and reads, and then checks the peak RSS. The bound is exactly the budget
//! plus the baseline measured after startup (binary, rings, thread stacks).
//!
//! - [`node`]: the node and its measurements
//! - [`wire`]: raw clients, single and in bulk
//! - [`honest`]: the client that must be served
//! - other modules: one per kind of abuse

mod bombs;
mod disk;
mod frames;
mod honest;
mod idle;
mod kafka;
mod node;
mod open_files;
mod slow;
mod waits;
pub(crate) mod wire;
