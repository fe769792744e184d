//! Consumer load: tailing the log or reading it in bulk.

use super::{Measured, Window, Work, produce::record_arrivals, try_join_all, unshare};
use crate::{
    batches::Shape,
    system::{
        Chunk, ConnectionIndex, ConsumerSpec, ReadMode, Topic,
        native::{Native, consumer::NativeConsumer},
    },
};
use anyhow::Result;
use std::{
    cell::RefCell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

/// A consumer workload.
#[derive(Clone, Debug)]
pub(crate) struct Consume {
    /// The system under test.
    pub system: Native,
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
    /// The number of producer connections that are still sending. Tailing ends after the last.
    pub producing: Arc<AtomicUsize>,
}

impl Work for Consume {
    type Open = NativeConsumer;

    fn connections(&self) -> usize {
        self.connections
    }

    async fn open(&self, number: usize) -> Result<NativeConsumer> {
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

    async fn run(&self, open: Vec<(usize, NativeConsumer)>, window: Window) -> Result<Measured> {
        let measured = Rc::new(RefCell::new(Measured::new(&window, self.is_finite())));
        let read = |(_, consumer): (usize, NativeConsumer)| {
            read(consumer, self.clone(), window, Rc::clone(&measured))
        };
        try_join_all(open.into_iter().map(read).collect()).await?;
        unshare(measured)
    }

    fn is_finite(&self) -> bool {
        matches!(self.reading, ReadMode::Once { .. })
    }
}

async fn read(
    mut consumer: NativeConsumer,
    work: Consume,
    window: Window,
    measured: Rc<RefCell<Measured>>,
) -> Result<()> {
    let mut chunk = Chunk::default();
    loop {
        let is_all_sent = work.producing.load(Ordering::Acquire) == 0;
        if let ReadMode::Repeat { .. } = work.reading {
            match tokio::time::timeout_at(window.to.into(), consumer.fetch(&mut chunk)).await {
                Ok(fetched) => fetched?,
                Err(_) => return Ok(()),
            }
        } else {
            consumer.fetch(&mut chunk).await?;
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
        if let Some((_, since)) = work.stamps {
            record_arrivals(&mut measured, since, &window, &chunk.stamps);
        }
        let over = match work.reading {
            ReadMode::Once { .. } => false,
            ReadMode::Repeat { .. } => now >= window.to,
            // A fetch that was sent after the last ack has found nothing more.
            ReadMode::Tail => is_all_sent && chunk.bytes == 0,
        };
        if over || chunk.finished {
            return Ok(());
        }
    }
}
