//! Cluster-specific helpers for test nodes.

use super::node::Node;
use std::process::Command;

impl Node {
    /// Starts a node and waits until it has joined the cluster of `seed`.
    pub(crate) fn join(seed: &Self) -> Self {
        Self::start_with_seed(Some(seed.address()))
    }

    /// Creates, without starting it, a node that replaces the node `lost`.
    pub(crate) fn replacing(seed: &Self, lost: u64) -> Self {
        Self::new(Some(seed.address()), Some(lost))
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub(crate) fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let signalled = Command::new("kill").args(["-TERM", &child.id().to_string()]).status();
            assert!(signalled.expect("kill is there").success());
            assert!(child.wait().expect("it was started").success(), "clean shutdown");
        }
    }

    /// Returns the node's log output.
    pub(crate) fn log_output(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap_or_default()
    }
}
