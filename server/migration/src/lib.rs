//! What the parts of a migration share. No I/O.
//!
//! `millpond migrate` passes a [`Job`] to the program `millpond-tools`, which moves the data. That
//! *runner* keeps a [`Migration`] in the collection [`MIGRATIONS`] of the cluster. The command line,
//! the console and the metrics read it, and operators put their [`Requests`] into it.

mod job;
mod record;

pub use job::{Cluster, JOB_VARIABLE, Job, Selection, Source};
pub use record::{
    CHECKPOINTS, Cutover, Finding, MIGRATIONS, Migration, Phase, Requests, SILENCE_MS_MAX, Status,
};
