//! Waiting for a state, in simulated time.

use crate::{
    nodes::{Nodes, RECOVERY_TIMEOUT},
    schedule::Fault,
};
use std::{fmt::Debug, time::Duration};

/// Time between two attempts.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// A simulated cluster on which a test can wait.
pub(crate) trait Wait {
    /// Time within which anything that is awaited must happen.
    const TIMEOUT: Duration = RECOVERY_TIMEOUT;

    fn nodes(&self) -> &Nodes;

    /// Starts the nodes that are down, and lets time pass.
    fn between_attempts(&self) {
        self.nodes().perform(&Fault::UpAll);
        self.nodes().run_for(POLL);
    }

    /// Repeats an attempt until it succeeds. A timeout shows its last error.
    fn until<A: Attempt>(&self, what: &str, mut attempt: impl FnMut() -> A) -> A::Output {
        let nodes = self.nodes();
        let end = nodes.sim.elapsed() + Self::TIMEOUT;
        loop {
            match attempt().into_result() {
                Ok(output) => return output,
                Err(last) => assert!(
                    nodes.sim.elapsed() < end,
                    "timed out waiting until {what}: {last:?}; halted: {:?}; {:?}",
                    nodes.halt_reasons(),
                    nodes.history.marks.borrow()
                ),
            }
            self.between_attempts();
        }
    }
}

impl Wait for Nodes {
    fn nodes(&self) -> &Nodes {
        self
    }
}

/// Result of one attempt: a `bool`, an `Option`, or a `Result` with the reason for a failure.
pub(crate) trait Attempt {
    type Output;

    fn into_result(self) -> Result<Self::Output, impl Debug>;
}

impl Attempt for bool {
    type Output = ();

    fn into_result(self) -> Result<(), impl Debug> {
        self.then_some(()).ok_or(self)
    }
}

impl<T> Attempt for Option<T> {
    type Output = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self.ok_or("no result")
    }
}

impl<T, E: Debug> Attempt for Result<T, E> {
    type Output = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self
    }
}
