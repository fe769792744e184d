//! Apache Kafka as a single KRaft node (broker and controller in one process), run from the
//! official jars.
//!
//! It uses Kafka's shipped configuration and defaults, and the JVM flags of Kafka's scripts.
//! `SyncPolicy::EachAck` changes one setting, to sync before each ack.

use super::{
    driver::Driver,
    system::{Instance, System},
    tools::Jars,
};
use anyhow::{Context, Result};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::fs;
use tokio::process::Command;

/// What `bin/kafka-server-start.sh` and `bin/kafka-run-class.sh` give to the JVM.
const JVM: [&str; 8] = [
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];
/// Logging configuration like Kafka's default: INFO level to the console.
const LOG4J: &str = "\
rootLogger.level=INFO
rootLogger.appenderRef.out.ref=out
appender.out.type=Console
appender.out.name=out
appender.out.layout.type=PatternLayout
appender.out.layout.pattern=[%d] %p %m (%c)%n
";
/// Alphabet for a Kafka cluster id, which is 128 bits in base64 without padding.
const ID_CHARS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
const ID_LEN: usize = 22;

/// Kafka's fsync policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncPolicy {
    /// Left to the operating system: Kafka's default.
    Never,
    /// Before each ack.
    EachAck,
}

/// A single-node Apache Kafka server under comparison.
pub(super) struct Kafka {
    pub(super) jars: Jars,
    pub(super) syncs: SyncPolicy,
    pub(super) drivers: Vec<Driver>,
}

impl Kafka {
    /// Returns the contents of `server.properties`.
    fn settings(&self, instance: &Instance) -> String {
        let (broker, controller) = (instance.port(0), instance.port(1));
        let mut out = format!(
            "process.roles=broker,controller\n\
             node.id=1\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{broker}\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
             log.dirs={}\n\
             offsets.topic.replication.factor=1\n\
             transaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\n",
            instance.data().display()
        );
        if self.syncs == SyncPolicy::EachAck {
            out += "log.flush.interval.messages=1\n";
        }
        out
    }

    /// Returns a command that runs a Kafka main class with the given JVM flags.
    fn java(&self, instance: &Instance, class: &str, jvm: &[&str]) -> Command {
        let mut command = Command::new("java");
        command.args(jvm).arg(format!(
            "-Dlog4j2.configurationFile={}",
            instance.file("log4j2.properties").display()
        ));
        command.arg("-cp").arg(self.jars.class_path()).arg(class);
        command
    }
}

impl System for Kafka {
    fn name(&self) -> String {
        match self.syncs {
            SyncPolicy::Never => "kafka, defaults".into(),
            SyncPolicy::EachAck => "kafka, synced".into(),
        }
    }

    fn describe(&self) -> Vec<(String, String)> {
        let syncs = match self.syncs {
            SyncPolicy::Never => "never by itself (its default)",
            SyncPolicy::EachAck => "before each ack (log.flush.interval.messages=1)",
        };
        vec![
            ("version".into(), self.jars.version.clone()),
            ("syncs".into(), syncs.into()),
            ("JVM".into(), format!("{} {}", self.jars.java, JVM.join(" "))),
        ]
    }

    /// One port for the broker and one for the controller.
    fn ports(&self) -> u16 {
        2
    }

    fn prepare(&self, instance: &Instance) -> Result<Option<Command>> {
        let write = |name: &str, text: &str| {
            let path = instance.file(name);
            fs::write(&path, text)
                .with_context(|| format!("writing {}", path.display()))
                .map(|()| path)
        };
        write("log4j2.properties", LOG4J)?;
        let settings = write("server.properties", &self.settings(instance))?;
        let mut command = self.java(instance, "kafka.tools.StorageTool", &["-Xmx256M"]);
        command
            .args(["format", "--cluster-id", &id(&mut SmallRng::from_os_rng()), "--config"])
            .arg(settings);
        Ok(Some(command))
    }

    fn command(&self, instance: &Instance) -> Result<Command> {
        let mut command = self.java(instance, "kafka.Kafka", &JVM);
        command.arg(instance.file("server.properties"));
        Ok(command)
    }

    fn drivers(&self) -> Vec<Driver> {
        self.drivers.clone()
    }
}

/// Generates a random cluster id.
fn id(rng: &mut SmallRng) -> String {
    let mut id: Vec<u8> =
        (0..ID_LEN - 1).map(|_| ID_CHARS[rng.random_range(0..ID_CHARS.len())]).collect();
    // The last character has two bits of the id, and four that are zero.
    id.push(b'A');
    String::from_utf8_lossy(&id).into_owned()
}

#[cfg(test)]
mod tests;
