//! Consumer load: tailing the log or reading it in bulk.

use super::{Measured, Window, Work, produce::record_arrivals, try_join_all, unshare};
use crate::{
    batches::Shape,
    system::{Chunk, ConnectionIndex, Consumer, ConsumerSpec, ReadMode, System, Topic},
};
use anyhow::Result;
use std::{
    cell::RefCell,
    rc::Rc,
    time::{Duration, Instant},
};

/// Maximum time that tailing consumers keep reading after the window, to receive the records sent
/// within it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A consumer workload.
#[derive(Clone, Debug)]
pub struct Consume<S> {
    /// The system under test.
    pub system: S,
    /// The topics to read.
    pub topics: Vec<Topic>,
    /// Total number of connections.
    pub connections: usize,
    /// The read mode.
    pub reading: ReadMode,
    /// Bytes per fetch.
    pub fetch_bytes: usize,
    /// Check checksums.
    pub verify: bool,
    /// For tailing consumers: the shape of the batches and the origin of their timestamps.
    pub stamps: Option<(Shape, Instant)>,
}

impl<S: System> Work for Consume<S> {
    type Open = S::Consumer;

    fn connections(&self) -> usize {
        self.connections
    }

    async fn open(&self, number: usize) -> Result<S::Consumer> {
        let spec = ConsumerSpec {
            index: ConnectionIndex { number, total: self.connections },
            topics: self.topics.clone(),
            reading: self.reading,
            fetch_bytes: self.fetch_bytes,
            verify: self.verify,
            stamps_of: self.stamps.as_ref().map(|(shape, _)| Rc::new(shape.clone())),
        };
        self.system.consumer(spec).await
    }

    async fn run(&self, open: Vec<(usize, S::Consumer)>, window: Window) -> Result<Measured> {
        let measured = Rc::new(RefCell::new(Measured::new(&window, self.is_finite())));
        let since = self.stamps.as_ref().map(|(_, since)| *since);
        let read = |(_, consumer): (usize, S::Consumer)| {
            read(consumer, self.reading, since, window, Rc::clone(&measured))
        };
        try_join_all(open.into_iter().map(read).collect()).await?;
        unshare(measured)
    }

    fn is_finite(&self) -> bool {
        matches!(self.reading, ReadMode::Once { .. })
    }
}

async fn read(
    mut consumer: impl Consumer,
    reading: ReadMode,
    since: Option<Instant>,
    window: Window,
    measured: Rc<RefCell<Measured>>,
) -> Result<()> {
    let mut chunk = Chunk::default();
    let end = if reading == ReadMode::Tail { window.to + DRAIN_TIMEOUT } else { window.to };
    loop {
        match reading {
            ReadMode::Once { .. } => consumer.next(&mut chunk).await?,
            ReadMode::Tail | ReadMode::Repeat { .. } => {
                match tokio::time::timeout_at(end.into(), consumer.next(&mut chunk)).await {
                    Ok(read) => read?,
                    Err(_) => return Ok(()),
                }
            }
        }
        let now = Instant::now();
        let mut measured = measured.borrow_mut();
        if let Some(requested_at) = chunk.requested_at
            && chunk.bytes > 0
        {
            measured.requests.record_completion(
                now,
                now - requested_at,
                chunk.records,
                chunk.bytes,
            );
            measured.requests.record_latency(requested_at, now - requested_at);
            measured.ended = measured.ended.max(now);
        }
        if let Some(since) = since {
            record_arrivals(&mut measured, since, &window, &chunk.stamps);
        }
        let over = match reading {
            ReadMode::Once { .. } => false,
            ReadMode::Repeat { .. } => now >= end,
            // Stop only once all records sent in the window must have arrived.
            ReadMode::Tail => now >= end || (now >= window.to && chunk.bytes == 0),
        };
        if over || chunk.finished {
            return Ok(());
        }
    }
}
