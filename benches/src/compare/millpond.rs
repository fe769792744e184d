//! Millpond as a system under comparison, accessed through the Kafka protocol.

use super::{
    driver::Driver,
    system::{Instance, System},
};
use anyhow::Result;
use std::path::PathBuf;
use tokio::process::Command;

/// A single-node Millpond server under comparison.
pub(super) struct Millpond {
    pub(super) program: PathBuf,
    /// CPU affinity; empty for all CPUs, the server's default.
    pub(super) cpus: Vec<usize>,
    /// CPUs of the machine.
    pub(super) cpus_max: usize,
    /// Value of `millpond serve --memory`.
    pub(super) memory: Option<String>,
    pub(super) drivers: Vec<Driver>,
}

impl Millpond {
    fn args(&self) -> Vec<String> {
        let mut args = Vec::new();
        if !self.cpus.is_empty() {
            args.extend(["--cores".to_owned(), crate::cpus::as_cores(&self.cpus)]);
        }
        if let Some(memory) = &self.memory {
            args.extend(["--memory".to_owned(), memory.clone()]);
        }
        args
    }
}

impl System for Millpond {
    fn name(&self) -> String {
        "millpond".into()
    }

    fn describe(&self) -> Vec<(String, String)> {
        let args = self.args().join(" ");
        vec![
            ("version".into(), env!("CARGO_PKG_VERSION").into()),
            ("syncs".into(), "before each ack".into()),
            ("settings".into(), if args.is_empty() { "none".into() } else { args }),
        ]
    }

    /// One shared port and one per core.
    fn ports(&self) -> u16 {
        u16::try_from(self.cpus_max + 1).unwrap_or(u16::MAX)
    }

    fn prepare(&self, _instance: &Instance) -> Result<Option<Command>> {
        Ok(None)
    }

    fn command(&self, instance: &Instance) -> Result<Command> {
        let mut command = Command::new(&self.program);
        for name in crate::program::foreign_settings() {
            command.env_remove(name);
        }
        command
            .args(["serve", "--http", "off", "--listen"])
            .arg(instance.address().to_string())
            .arg("--data")
            .arg(instance.data())
            .args(self.args());
        Ok(command)
    }

    fn drivers(&self) -> Vec<Driver> {
        self.drivers.clone()
    }
}
