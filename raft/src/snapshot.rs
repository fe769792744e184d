//! State of snapshot transfers. `driver/snapshot_send.rs` and `driver/snapshot_receive.rs` describe
//! the protocol and do the I/O.

mod incoming;
mod outgoing;

pub(crate) use incoming::{Incoming, IncomingSnapshots};
pub(crate) use outgoing::OutgoingSnapshots;
