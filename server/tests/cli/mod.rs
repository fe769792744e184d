//! End-to-end tests of the `millpond` command: help, usage errors, exit codes, pipes, and every
//! command against a real server.

mod backup;
mod completion;
mod documents;
mod formats;
mod offline;
mod profiles;
mod runtime;
mod served;
mod top;
