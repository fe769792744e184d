//! The native protocol: frames and messages.
//!
//! This crate is the only interface between the client and the server. [`frame`] defines the frame
//! layout and its codec, and [`messages`] defines the requests and replies.

/// The protocol version that this build implements.
pub const VERSION: u32 = 1;

pub mod frame;
pub mod messages;
