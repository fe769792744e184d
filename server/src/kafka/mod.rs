//! Kafka protocol support. [`wire`] encodes and decodes the messages without acting on them.

pub mod wire;
