//! End-to-end tests of the `millpond` command: help, usage errors, exit codes, pipes, and every
//! command against a real server.

mod command;
mod documents;
mod offline;
mod runtime;
mod served;
