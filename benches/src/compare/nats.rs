//! NATS with JetStream: one server and one file-backed stream with a subject per partition.
//!
//! Like those in [`super::wire`], the probes use the protocol directly on a socket:
//!
//! ```text
//! < INFO {...}
//! > CONNECT {...}   SUB inbox 1   PUB subject inbox length, payload
//! < MSG inbox 1 length, payload            or HMSG with status 503: no responders
//! ```

use super::{
    driver::Driver,
    system::{Instance, Producer, System, Topic},
    wire::connect,
};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    time::Duration,
};
use tokio::process::Command;

/// Maximum response size.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of protocol lines read while waiting for the response.
const LINES_MAX: usize = 100;

/// JetStream's fsync policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncPolicy {
    /// Every two minutes: NATS's default.
    Rarely,
    /// Before each ack.
    Always,
}

/// A single NATS server under comparison.
pub(super) struct NatsServer {
    pub(super) program: PathBuf,
    pub(super) version: String,
    pub(super) syncs: SyncPolicy,
    pub(super) drivers: Vec<Driver>,
}

impl NatsServer {
    fn settings(&self, instance: &Instance) -> String {
        let sync = if self.syncs == SyncPolicy::Always { "  sync_interval: always\n" } else { "" };
        format!(
            "listen: {}\njetstream {{\n  store_dir: {:?}\n{sync}}}\n",
            instance.address(),
            instance.data().display().to_string()
        )
    }
}

impl System for NatsServer {
    fn name(&self) -> String {
        match self.syncs {
            SyncPolicy::Rarely => "nats, defaults".into(),
            SyncPolicy::Always => "nats, synced".into(),
        }
    }

    fn describe(&self) -> Vec<(String, String)> {
        let syncs = match self.syncs {
            SyncPolicy::Rarely => "every two minutes (its default)",
            SyncPolicy::Always => "before each ack (sync_interval: always)",
        };
        let stream = "one stream in files, of one replica, with a subject for each partition";
        vec![
            ("version".into(), self.version.clone()),
            ("syncs".into(), syncs.into()),
            ("topic".into(), stream.into()),
        ]
    }

    fn ports(&self) -> u16 {
        1
    }

    fn prepare(&self, instance: &Instance) -> Result<Option<Command>> {
        let path = instance.file("nats.conf");
        fs::write(&path, self.settings(instance))
            .with_context(|| format!("writing {}", path.display()))?;
        Ok(None)
    }

    fn command(&self, instance: &Instance) -> Result<Command> {
        let mut command = Command::new(&self.program);
        command.arg("--config").arg(instance.file("nats.conf"));
        Ok(command)
    }

    fn ping(&self, at: SocketAddr, timeout: Duration) -> Result<()> {
        send_request(at, timeout, "$JS.API.INFO", b"").map(drop)
    }

    fn create(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        let stream = json!({
            "name": topic.name,
            "subjects": [format!("{}.*", topic.name)],
            "storage": "file",
            "retention": "limits",
            "num_replicas": 1,
        });
        send_request(
            at,
            timeout,
            &format!("$JS.API.STREAM.CREATE.{}", topic.name),
            stream.to_string().as_bytes(),
        )
        .map(drop)
    }

    fn is_ready(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        send_request(at, timeout, &format!("$JS.API.STREAM.INFO.{}", topic.name), b"").map(drop)
    }

    fn produce_one(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        self.producer(at, topic.clone(), 0, timeout)?(b"is anybody there?")
    }

    fn producer(
        &self,
        at: SocketAddr,
        topic: Topic,
        partition: usize,
        timeout: Duration,
    ) -> Result<Producer> {
        let mut connection = Connection::open(at, timeout)?;
        let subject = format!("{}.{partition}", topic.name);
        Ok(Box::new(move |value| {
            let ack = connection.request(&subject, value)?;
            ensure!(ack["seq"].as_u64().is_some(), "unexpected publish response: {ack}");
            Ok(())
        }))
    }

    fn drivers(&self) -> Vec<Driver> {
        self.drivers.clone()
    }
}

/// Sends a request and returns the JSON response. Fails if the response is an error.
fn send_request(at: SocketAddr, timeout: Duration, subject: &str, payload: &[u8]) -> Result<Value> {
    Connection::open(at, timeout)?.request(subject, payload)
}

/// A connection with at most one request in flight.
struct Connection {
    stream: BufReader<TcpStream>,
    /// The reply subject. It is unique, because every subscriber of a subject receives its replies.
    inbox: String,
}

impl Connection {
    fn open(at: SocketAddr, timeout: Duration) -> Result<Self> {
        let mut stream = connect(at, timeout)?;
        let inbox = format!("_INBOX.{}", stream.local_addr()?.port());
        let options = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
        let handshake = format!("CONNECT {options}\r\nSUB {inbox} 1\r\n");
        stream.write_all(handshake.as_bytes()).context("sending the handshake")?;
        Ok(Self { stream: BufReader::new(stream), inbox })
    }

    fn request(&mut self, subject: &str, payload: &[u8]) -> Result<Value> {
        let head = format!("PUB {subject} {} {}\r\n", self.inbox, payload.len());
        let request = [head.as_bytes(), payload, b"\r\n"].concat();
        self.stream.get_mut().write_all(&request).context("sending a request")?;
        read_response(&mut self.stream)
    }
}

/// Reads server output up to the response and parses it.
fn read_response(reader: &mut impl BufRead) -> Result<Value> {
    for _ in 0..LINES_MAX {
        let mut line = String::new();
        let read = reader
            .by_ref()
            .take(RESPONSE_BYTES_MAX as u64)
            .read_line(&mut line)
            .context("waiting for a response")?;
        ensure!(read > 0, "connection closed before a response arrived");
        let line = line.trim_end();
        match line.split(' ').next().unwrap_or_default() {
            "MSG" => {
                let len: usize = line
                    .rsplit(' ')
                    .next()
                    .unwrap_or_default()
                    .parse()
                    .with_context(|| format!("reading `{line}`"))?;
                ensure!(len <= RESPONSE_BYTES_MAX, "response too large: {len} bytes");
                let mut payload = vec![0; len];
                reader.read_exact(&mut payload).context("reading a response")?;
                let value: Value =
                    serde_json::from_slice(&payload).context("response is not valid JSON")?;
                ensure!(value.get("error").is_none(), "error response: {}", value["error"]);
                return Ok(value);
            }
            "HMSG" => bail!("no responders yet"),
            "-ERR" => bail!("server error: {line}"),
            _ => {}
        }
    }
    bail!("no response within {LINES_MAX} lines")
}

#[cfg(test)]
mod tests;
