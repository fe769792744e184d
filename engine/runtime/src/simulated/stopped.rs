//! Why a simulation ended early.

use crate::NodeId;
use std::{fmt, time::Duration};

/// Reason why a run ended unexpectedly. Each variant includes the seed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// A task panicked.
    #[error("seed {seed}: task {task} panicked: {message}")]
    Panicked {
        /// The seed of the run.
        seed: u64,
        /// Node, core and name of the task.
        task: String,
        /// The panic's message.
        message: String,
    },
    /// No task is runnable, no timer is pending, and the awaited condition is still false.
    #[error("seed {seed}: deadlock; waiting: {}", Names(tasks))]
    Deadlock {
        /// The seed of the run.
        seed: u64,
        /// Node, core and name of every task.
        tasks: Vec<String>,
    },
    /// The virtual time that the test allowed is over.
    #[error("seed {seed}: not done within {limit:?}; running: {}", Names(tasks))]
    OutOfTime {
        /// The seed of the run.
        seed: u64,
        /// Virtual time allowed.
        limit: Duration,
        /// Node, core and name of every task.
        tasks: Vec<String>,
    },
    /// The node died under a [`crate::sim::Sim::block_on`].
    #[error(
        "seed {seed}: node {node} went down{}",
        halted.as_ref().map_or(String::new(), |why| format!(": {why}"))
    )]
    NodeDown {
        /// The seed of the run.
        seed: u64,
        /// The node.
        node: NodeId,
        /// The halt message, if the node halted.
        halted: Option<String>,
    },
    /// Tasks wake each other for ever.
    #[error("seed {seed}: livelock, poll limit exceeded; running: {}", Names(tasks))]
    Livelock {
        /// The seed of the run.
        seed: u64,
        /// Node, core and name of every task.
        tasks: Vec<String>,
    },
}

struct Names<'a>(&'a [String]);

impl fmt::Display for Names<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            f.write_str("no task at all")
        } else {
            f.write_str(&self.0.join(", "))
        }
    }
}
