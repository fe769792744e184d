//! The consumer connection of the native protocol.
//!
//! Bulk reads keep two fetches of different partitions in flight, so that the server reads one
//! while the other is transferred. Tailing uses a single long-polling fetch of all partitions.

use super::{
    PartitionLocation,
    conn::{Conn, decode_reply, describe},
    producer::stamp_at,
};
use crate::{
    batches::STAMP_BYTES,
    system::{Chunk, ConsumerSpec, ReadMode},
};
use anyhow::{Context, Result, bail, ensure};
use millpond_batch::{check, split};
use millpond_wire::{
    frame::{Flags, Frame, encode},
    messages::{Fetch, FetchPartition, FetchReply, Kind},
};
use std::{collections::VecDeque, time::Instant};

/// Fetches in flight during bulk reads.
const DEPTH: usize = 2;
/// Long-poll time of a fetch in milliseconds.
const WAIT_MS: u32 = 1_000;
/// Number of consecutive empty responses at which a bulk read fails.
const EMPTY_MAX: u32 = 1_000;

#[derive(Debug)]
struct Part {
    location: PartitionLocation,
    start: u64,
    next: u64,
    end: u64,
}

/// A consumer that sends raw fetch frames over one connection.
#[derive(Debug)]
pub(crate) struct NativeConsumer {
    conn: Conn,
    parts: Vec<Part>,
    reading: ReadMode,
    fetch_bytes: u32,
    verify: bool,
    stamp_at: Option<usize>,
    /// Partitions that have unread data and no fetch in flight.
    idle: VecDeque<usize>,
    /// Fetches in flight, oldest first: the send time and the partition (`None` for all, when
    /// tailing).
    in_flight: VecDeque<(Instant, Option<usize>)>,
    empty: u32,
}

impl NativeConsumer {
    pub(crate) fn new(
        conn: Conn,
        locations: Vec<PartitionLocation>,
        bounds: &[(u64, u64)],
        spec: &ConsumerSpec,
    ) -> Self {
        let mut conn = conn;
        conn.set_read_bytes(spec.fetch_bytes);
        let is_tailing = spec.reading == ReadMode::Tail;
        let part = |(location, (start, end)): (PartitionLocation, &(u64, u64))| Part {
            location,
            start: *start,
            next: if is_tailing { *end } else { *start },
            end: *end,
        };
        let parts: Vec<Part> = locations.into_iter().zip(bounds).map(part).collect();
        let idle = if is_tailing {
            VecDeque::new()
        } else {
            (0..parts.len()).filter(|n| parts[*n].next < parts[*n].end).collect()
        };
        Self {
            conn,
            parts,
            reading: spec.reading,
            fetch_bytes: u32::try_from(spec.fetch_bytes).unwrap_or(u32::MAX),
            verify: spec.verify,
            stamp_at: spec.stamps_of.as_ref().and_then(|shape| stamp_at(shape).ok()),
            idle,
            in_flight: VecDeque::new(),
            empty: 0,
        }
    }

    fn send_fetch(&mut self, part: Option<usize>) -> Result<()> {
        let requested: Vec<&Part> =
            part.map_or_else(|| self.parts.iter().collect(), |n| vec![&self.parts[n]]);
        let partition = |part: &&Part| FetchPartition {
            topic: part.location.topic.clone(),
            partition: part.location.partition,
            offset: part.next,
            bytes_max: 0,
            ..FetchPartition::default()
        };
        let fetch = Fetch {
            partitions: requested.iter().map(partition).collect(),
            bytes_min: 1,
            bytes_max: self.fetch_bytes,
            wait_ms_max: WAIT_MS,
            records_max: 0,
            replay: matches!(
                self.reading,
                ReadMode::Once { background: true } | ReadMode::Repeat { background: true }
            ),
            any_replica: false,
            committed: false,
        };
        self.conn.send(&encode(Kind::Fetch, Flags::REQUEST, 0, &fetch, 0), &[])?;
        self.in_flight.push_back((Instant::now(), part));
        Ok(())
    }

    fn fill_pipeline(&mut self) -> Result<()> {
        if self.reading == ReadMode::Tail {
            return if self.in_flight.is_empty() && !self.parts.is_empty() {
                self.send_fetch(None)
            } else {
                Ok(())
            };
        }
        while self.in_flight.len() < DEPTH {
            let Some(part) = self.idle.pop_front() else { break };
            self.send_fetch(Some(part))?;
        }
        Ok(())
    }

    fn handle_response(&mut self, frame: &Frame, chunk: &mut Chunk) -> Result<()> {
        let (requested, part) =
            self.in_flight.pop_front().context("received a response with no fetch in flight")?;
        let reply: FetchReply = decode_reply(frame)?;
        let parts = part.map_or(0..self.parts.len(), |n| n..n + 1);
        ensure!(
            reply.partitions.len() == parts.len(),
            "fetch response has {} partitions, expected {}",
            reply.partitions.len(),
            parts.len()
        );
        let mut rest = &frame.payload[..];
        for (n, fetched) in parts.zip(&reply.partitions) {
            let part = &mut self.parts[n];
            if let Some(failure) = &fetched.failure {
                bail!(
                    "reading partition {} of {}: {}",
                    part.location.partition,
                    part.location.topic,
                    describe(failure)
                );
            }
            let (bytes, behind) = rest
                .split_at_checked(fetched.len as usize)
                .context("fetch payload is shorter than its declared length")?;
            rest = behind;
            part.next = part.next.max(fetched.next_offset);
            for batch in split(bytes) {
                let (header, batch) = batch.context("parsing a fetched batch")?;
                if self.verify {
                    check(batch).context("verifying a fetched batch")?;
                }
                chunk.records += u64::from(header.count);
                let stamp =
                    self.stamp_at.and_then(|at| batch.get(at..at + STAMP_BYTES)?.try_into().ok());
                chunk.stamps.extend(stamp.map(u64::from_be_bytes));
            }
        }
        chunk.bytes += frame.payload.len() as u64;
        chunk.requested_at = Some(requested);
        self.empty = if frame.payload.is_empty() { self.empty + 1 } else { 0 };
        ensure!(
            self.reading == ReadMode::Tail || self.empty < EMPTY_MAX,
            "the server keeps returning empty fetch responses before the end offset"
        );
        if let Some(n) = part {
            let part = &mut self.parts[n];
            if part.next >= part.end && matches!(self.reading, ReadMode::Repeat { .. }) {
                part.next = part.start;
            }
            if part.next < part.end {
                self.idle.push_back(n);
            }
        }
        Ok(())
    }

    /// Fetches the next data into `chunk`.
    pub(crate) async fn fetch(&mut self, chunk: &mut Chunk) -> Result<()> {
        *chunk = Chunk { stamps: std::mem::take(&mut chunk.stamps), ..Chunk::default() };
        chunk.stamps.clear();
        self.fill_pipeline()?;
        if self.in_flight.is_empty() {
            chunk.finished = true;
            return Ok(());
        }
        let frame = self.conn.frame().await?;
        self.handle_response(&frame, chunk)
    }
}
