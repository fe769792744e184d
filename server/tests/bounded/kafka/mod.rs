//! Abusive Kafka clients.
//!
//! - [`requests`]: valid requests
//! - [`client`]: a raw client
//! - [`frames`]: malformed requests
//! - [`many`]: requests with many elements
//! - [`stalled`]: connections that stall mid-request

mod client;
mod frames;
mod many;
mod requests;
mod seeds;
mod stalled;
