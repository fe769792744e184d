//! Hand-encoded Kafka requests, so that every Kafka-compatible server gets the same probe, free of
//! client warm-up and hidden retries.
//!
//! ```text
//! frame     | len i32 | key i16 | version i16 | number i32 | client id: len i16, bytes | body |
//! response  | len i32 | number i32 | body ... |                  integers are big-endian
//! ```
//!
//! The versions have no tagged fields and are supported by all current brokers: Metadata 1,
//! CreateTopics 4, Produce 7.

use anyhow::{Context, Result, bail, ensure};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, SystemTime},
};

/// The client id sent to brokers.
const CLIENT: &str = "millpond-bench";
/// Capacity for a batch of one record, beyond its value.
const OVERHEAD_BYTES: usize = 256;
/// Maximum response size. Topic metadata takes tens of bytes per partition.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// APIs and their versions.
const PRODUCE: (i16, i16) = (0, 7);
const METADATA: (i16, i16) = (3, 1);
const CREATE_TOPICS: (i16, i16) = (19, 4);

/// The topic that is written to.
#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) partitions: usize,
}

/// Opens a connection with `timeout` for connecting, reading and writing.
pub(super) fn connect(at: SocketAddr, timeout: Duration) -> Result<TcpStream> {
    let stream =
        TcpStream::connect_timeout(&at, timeout).with_context(|| format!("connecting to {at}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Checks that the server returns metadata with at least one broker.
///
/// # Errors
/// If the request fails or times out, or no broker is listed.
pub(super) fn ping(at: SocketAddr, timeout: Duration) -> Result<()> {
    let mut body = Body::default();
    body.count(0);
    let response = send_request(at, timeout, METADATA, &body.0)?;
    let brokers = Response(&response).brokers()?;
    ensure!(brokers > 0, "no broker is known yet");
    Ok(())
}

/// Creates a topic with replication factor 1, unless it exists.
///
/// # Errors
/// If the request fails or is rejected.
pub(super) fn create(at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
    let mut body = Body::default();
    body.count(1).text(&topic.name).int(i32::try_from(topic.partitions)?).short(1);
    // No replica assignments, no configs, the timeout, and `validate_only` off.
    body.count(0).count(0).int(i32::try_from(timeout.as_millis())?).byte(0);
    let response = send_request(at, timeout, CREATE_TOPICS, &body.0)?;
    let mut response = Response(&response);
    // The throttle time, and how many topics.
    let (_, topics) = (response.int()?, response.int()?);
    ensure!(topics == 1, "expected one topic in the response, got {topics}");
    let (name, code) = (response.text()?, response.short()?);
    ensure!(
        code == 0 || code == TOPIC_ALREADY_EXISTS,
        "creating topic {name} failed with error {code}"
    );
    Ok(())
}

/// Kafka's error code for an existing topic.
const TOPIC_ALREADY_EXISTS: i16 = 36;

/// Checks that every partition has a leader.
///
/// # Errors
/// If the request fails or a partition has no leader.
pub(super) fn check_leaders(at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
    let mut body = Body::default();
    body.count(1).text(&topic.name);
    let response = send_request(at, timeout, METADATA, &body.0)?;
    let led = Response(&response).leader_count()?;
    ensure!(led == topic.partitions, "{led} of {} partitions have a leader", topic.partitions);
    Ok(())
}

/// Writes one record to partition 0, acknowledged by all replicas.
///
/// # Errors
/// If it is not acknowledged.
pub(super) fn produce_one(at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
    produce(&mut connect(at, timeout)?, topic, 0, b"is anybody there?", timeout)
}

/// Writes one record on an open connection, acknowledged by all replicas.
///
/// # Errors
/// If it is not acknowledged.
pub(super) fn produce(
    stream: &mut TcpStream,
    topic: &Topic,
    partition: usize,
    value: &[u8],
    timeout: Duration,
) -> Result<()> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let mut batch = Builder::new(Compression::None, OVERHEAD_BYTES + value.len());
    batch.append(now.as_millis() as i64, None, Some(value), NO_HEADERS);
    let batch = batch.build(None).context("building a batch")?;
    let mut body = Body::default();
    // No transactional id, acks=all, and the timeout.
    body.short(-1).short(-1).int(i32::try_from(timeout.as_millis())?);
    body.count(1).text(&topic.name).count(1).int(i32::try_from(partition)?);
    body.int(i32::try_from(batch.len())?);
    body.0.extend_from_slice(&batch);
    let response = exchange(stream, PRODUCE, &body.0)?;
    let code = Response(&response).produce_error_code()?;
    ensure!(code == 0, "produce failed with error {code}");
    Ok(())
}

fn send_request(
    at: SocketAddr,
    timeout: Duration,
    api: (i16, i16),
    body: &[u8],
) -> Result<Vec<u8>> {
    exchange(&mut connect(at, timeout)?, api, body)
}

fn exchange(stream: &mut TcpStream, (key, version): (i16, i16), body: &[u8]) -> Result<Vec<u8>> {
    stream.write_all(&frame(key, version, body)).context("sending a request")?;
    let mut head = [0; 8];
    stream.read_exact(&mut head).context("waiting for a response")?;
    let (len, _number) = head.split_at(4);
    let len = u32::from_be_bytes(len.try_into().unwrap_or_default()) as usize;
    ensure!((4..=RESPONSE_BYTES_MAX).contains(&len), "invalid response length: {len} bytes");
    let mut response = vec![0; len - 4];
    stream.read_exact(&mut response).context("reading a response")?;
    Ok(response)
}

fn frame(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut frame = Body::default();
    frame.short(key).short(version).int(1).text(CLIENT);
    frame.0.extend_from_slice(body);
    let len = u32::try_from(frame.0.len()).unwrap_or(u32::MAX);
    [&len.to_be_bytes()[..], &frame.0].concat()
}

/// Encoder of a request body.
#[derive(Default)]
struct Body(Vec<u8>);

impl Body {
    fn byte(&mut self, n: u8) -> &mut Self {
        self.0.push(n);
        self
    }

    fn short(&mut self, n: i16) -> &mut Self {
        self.0.extend(n.to_be_bytes());
        self
    }

    fn int(&mut self, n: i32) -> &mut Self {
        self.0.extend(n.to_be_bytes());
        self
    }

    /// Writes an array length.
    fn count(&mut self, n: i32) -> &mut Self {
        self.int(n)
    }

    /// Writes a string, truncated to `i16::MAX` bytes.
    fn text(&mut self, text: &str) -> &mut Self {
        let len = i16::try_from(text.len()).unwrap_or(i16::MAX);
        self.short(len);
        self.0.extend(&text.as_bytes()[..len as usize]);
        self
    }
}

/// Decoder over the unread part of a response.
struct Response<'a>(&'a [u8]);

impl<'a> Response<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let Some((taken, rest)) = self.0.split_at_checked(len) else {
            bail!("response is truncated")
        };
        self.0 = rest;
        Ok(taken)
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn short(&mut self) -> Result<i16> {
        Ok(i16::from_be_bytes(self.take(2)?.try_into()?))
    }

    fn int(&mut self) -> Result<i32> {
        Ok(i32::from_be_bytes(self.take(4)?.try_into()?))
    }

    /// Reads a nullable string; null is returned as empty.
    fn text(&mut self) -> Result<&'a str> {
        let len = usize::try_from(self.short()?).unwrap_or(0);
        std::str::from_utf8(self.take(len)?).context("response contains invalid UTF-8")
    }

    /// Skips an array of 32-bit integers.
    fn ints(&mut self) -> Result<()> {
        let count = usize::try_from(self.int()?).unwrap_or(0);
        self.take(count.saturating_mul(4)).map(drop)
    }

    /// Consumes the broker list of a Metadata response and returns its length.
    fn brokers(&mut self) -> Result<usize> {
        let count = usize::try_from(self.int()?).unwrap_or(0);
        for _ in 0..count {
            // Its id, host, port and rack.
            let _ = (self.int()?, self.text()?, self.int()?, self.text()?);
        }
        Ok(count)
    }

    /// Counts the partitions with a leader in a single-topic Metadata response.
    fn leader_count(&mut self) -> Result<usize> {
        self.brokers()?;
        // The controller, and how many topics.
        let (_, topics) = (self.int()?, self.int()?);
        ensure!(topics == 1, "expected one topic in the response, got {topics}");
        let (code, name, _is_internal) = (self.short()?, self.text()?, self.byte()?);
        ensure!(code == 0, "topic {name} has error {code}");
        let mut led = 0;
        for _ in 0..self.int()? {
            let (_code, _partition, leader) = (self.short()?, self.int()?, self.int()?);
            // Replicas and in-sync replicas.
            self.ints()?;
            self.ints()?;
            led += usize::from(leader >= 0);
        }
        Ok(led)
    }

    /// Returns the error code of a single-partition Produce response; 0 means success.
    fn produce_error_code(&mut self) -> Result<i16> {
        let topics = self.int()?;
        self.text()?;
        let partitions = self.int()?;
        ensure!(
            topics == 1 && partitions == 1,
            "expected one partition in the produce response, got {topics} topics and \
             {partitions} partitions"
        );
        self.int()?;
        self.short()
    }
}

#[cfg(test)]
mod tests;
