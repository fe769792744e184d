//! The producer connection of the native protocol. Batches are prebuilt and restamped for each
//! send.

use super::{
    PartitionLocation,
    conn::{Conn, decode_reply, describe},
};
use crate::{
    args::Codec,
    batches::{STAMP_BYTES, Shape},
    system::{Ack, Acks, ProducerSpec},
};
use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use millpond_batch::{Builder, Compression, Header, builder::NO_HEADERS, header::seal};
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Acks as WireAcks, Code, Kind, Produce, ProduceBatch, ProduceReply},
};
use std::time::{Duration, Instant, SystemTime};

/// Offsets of the batch header fields that are patched for each send; see `millpond_batch`.
const BASE_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_AT: usize = 43;
/// Offset of the correlation id in a frame.
const CORRELATION_AT: usize = 8;

/// Per-partition state. The frame head is cached until the batch length changes, which happens only
/// with compression.
#[derive(Debug)]
struct PartitionState {
    location: PartitionLocation,
    /// Head and message for batches of `head_for` bytes.
    head: BytesMut,
    head_for: usize,
    sequence: u32,
}

/// A producer that sends raw produce frames over one connection.
#[derive(Debug)]
pub(crate) struct NativeProducer {
    conn: Conn,
    partitions: Vec<PartitionState>,
    pool: Vec<BytesMut>,
    next: usize,
    acks: WireAcks,
    id: Option<(u64, u32)>,
    records: u32,
    bytes: u64,
    stamp: Option<(Instant, usize)>,
    /// One instant on both the monotonic clock and the wall clock (in milliseconds).
    clock: (Instant, i64),
}

/// Returns the byte offset of the send timestamp in a batch: the start of the first value.
pub(crate) fn stamp_at(shape: &Shape) -> Result<usize> {
    ensure!(
        shape.supports_stamps(),
        "end-to-end latency requires values of at least {STAMP_BYTES} bytes and no producer \
         compression"
    );
    // Build two batches whose first values differ in every byte. The first difference after the
    // header is the start of that value.
    let build = |byte: u8| {
        let mut records = shape.batch(0);
        records[0].value.fill(byte);
        build_records(shape, &records)
    };
    let (a, b) = (build(0)?, build(0xFF)?);
    let body = 61..a.len();
    body.clone().find(|at| a[*at] != b[*at]).context("batches of different values are the same")
}

fn build_records(shape: &Shape, records: &[crate::batches::Record]) -> Result<BytesMut> {
    let codec = match shape.compression {
        Codec::None => Compression::None,
        Codec::Gzip => Compression::Gzip,
        Codec::Snappy => Compression::Snappy,
        Codec::Lz4 => Compression::Lz4,
        Codec::Zstd => Compression::Zstd,
    };
    let mut builder = Builder::new(codec, 128 + records.len() * (shape.value_bytes + 40));
    for record in records {
        builder.append(0, record.key.as_deref(), Some(&record.value), NO_HEADERS);
    }
    builder.build(None).context("building a batch")
}

impl NativeProducer {
    pub(crate) fn new(
        conn: Conn,
        locations: &[PartitionLocation],
        spec: &ProducerSpec,
        id: Option<(u64, u32)>,
    ) -> Result<Self> {
        let shape = &spec.shape;
        let first = (spec.index.number * shape.pool_size()) as u64;
        let pool = (0..shape.pool_size() as u64)
            .map(|n| build_records(shape, &shape.batch(first + n)))
            .collect::<Result<Vec<_>>>()?;
        let bytes = pool.iter().map(|batch| batch.len() as u64).sum::<u64>() / pool.len() as u64;
        let partition = |location: &PartitionLocation| PartitionState {
            location: location.clone(),
            head: BytesMut::new(),
            head_for: 0,
            sequence: 0,
        };
        let wall =
            SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Ok(Self {
            conn,
            partitions: locations.iter().map(partition).collect(),
            next: 0,
            acks: match spec.acks {
                Acks::Synced => WireAcks::All,
                Acks::Leader => WireAcks::Leader,
            },
            id,
            records: Header::parse(&pool[0])?.count,
            bytes,
            stamp: spec
                .stamp_since
                .map(|since| stamp_at(shape).map(|at| (since, at)))
                .transpose()?,
            clock: (Instant::now(), wall.as_millis() as i64),
            pool,
        })
    }

    fn acked(frame: &millpond_wire::frame::Frame) -> Result<Ack> {
        let slot = frame.correlation as usize;
        let reply: ProduceReply = decode_reply(frame)?;
        let [result] = &reply.results[..] else {
            bail!("{} results for one batch", reply.results.len())
        };
        match &result.failure {
            None => Ok(Ack { slot, accepted: true }),
            Some(failure) if failure.code == Code::Overloaded as i32 => {
                Ok(Ack { slot, accepted: false })
            }
            Some(failure) => bail!("the server refused a batch: {}", describe(failure)),
        }
    }

    /// Returns the number of partitions that this connection writes to; at least 1.
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Queues a batch for a partition. `slot` is returned with its ack; `intended` is its scheduled
    /// send time.
    pub(crate) fn put(&mut self, slot: usize, partition: usize, intended: Instant) -> Result<()> {
        self.next = if self.next + 1 < self.pool.len() { self.next + 1 } else { 0 };
        let (batch, partition) = (&mut self.pool[self.next], &mut self.partitions[partition]);
        let ms = self.clock.1 + intended.saturating_duration_since(self.clock.0).as_millis() as i64;
        batch[BASE_TIMESTAMP_AT..MAX_TIMESTAMP_AT].copy_from_slice(&ms.to_be_bytes());
        batch[MAX_TIMESTAMP_AT..PRODUCER_AT].copy_from_slice(&ms.to_be_bytes());
        if let Some((id, epoch)) = self.id {
            batch[PRODUCER_AT..PRODUCER_AT + 8].copy_from_slice(&id.to_be_bytes());
            batch[PRODUCER_AT + 8..PRODUCER_AT + 10].copy_from_slice(&(epoch as u16).to_be_bytes());
            batch[PRODUCER_AT + 10..PRODUCER_AT + 14]
                .copy_from_slice(&partition.sequence.to_be_bytes());
            // Sequence numbers wrap after 2^31 - 1, as in Kafka.
            partition.sequence = (partition.sequence + self.records) & 0x7FFF_FFFF;
        }
        if let Some((since, at)) = self.stamp {
            let ns = intended.saturating_duration_since(since).as_nanos() as u64;
            batch[at..at + STAMP_BYTES].copy_from_slice(&ns.to_be_bytes());
        }
        seal(batch);
        if partition.head_for != batch.len() {
            let location = ProduceBatch {
                topic: partition.location.topic.clone(),
                partition: partition.location.partition,
                len: u32::try_from(batch.len())?,
            };
            let message = Produce { batches: vec![location], acks: self.acks as i32 };
            partition.head = BytesMut::from(
                &encode(Kind::Produce, Flags::REQUEST, 0, &message, batch.len())[..],
            );
            partition.head_for = batch.len();
        }
        partition.head[CORRELATION_AT..CORRELATION_AT + 8]
            .copy_from_slice(&(slot as u64).to_le_bytes());
        self.conn.send(&partition.head, batch)
    }

    /// Sends queued batches, waits for at least one ack and appends the acks to `acks`.
    ///
    /// Waits forever if nothing is in flight. Cancel safe: dropping the future loses neither bytes
    /// nor acks.
    pub(crate) async fn receive_acks(&mut self, acks: &mut Vec<Ack>) -> Result<()> {
        let before = acks.len();
        loop {
            while let Some(frame) = self.conn.take()? {
                acks.push(Self::acked(&frame)?);
            }
            if acks.len() > before {
                return Ok(());
            }
            self.conn.receive().await?;
        }
    }

    /// Returns the number of records and bytes per batch.
    pub(crate) fn batch(&self) -> (u64, u64) {
        (u64::from(self.records), self.bytes)
    }
}
