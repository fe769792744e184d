//! Runs a command of the user that starts, stops or restarts machines.

use crate::fail::{Fail, Result};
use millpond_wire::messages::NodeInfo;
use std::process::Stdio;

/// Runs `command` in `sh` with these variables, and waits for it. Its output goes to standard
/// error.
pub(crate) async fn run(command: &str, variables: &[(&str, String)]) -> Result {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", command]).envs(variables.iter().cloned());
    let status = shell.stdin(Stdio::null()).stdout(std::io::stderr()).status().await;
    match status.map_err(|e| Fail::io("start sh", &e))? {
        status if status.success() => Ok(()),
        status => {
            Err(Fail::new(format!("`{command}` failed with {status}"), "see its output above"))
        }
    }
}

/// Returns the variables that name a node.
pub(crate) fn variables_of(node: &NodeInfo) -> Vec<(&'static str, String)> {
    vec![
        ("NODE_ID", node.node_id.to_string()),
        ("NODE_HOST", node.host.clone()),
        ("NODE_PORT", node.port.to_string()),
    ]
}
