//! Producer load, in a closed loop (a fixed number of requests in flight) or an open loop
//! (scheduled send times, independent of the responses).

use super::{
    Measured, Window, Work,
    schedule::{DueQueue, Gaps, dispatch},
    try_join_all, unshare,
};
use crate::{
    args::{Arrivals, Distribution},
    batches::{Picker, Shape},
    measure::{Totals, record},
    system::{
        Acks, ConnectionIndex, ProducerSpec, Topic,
        native::{Native, producer::NativeProducer},
    },
};
use anyhow::{Result, ensure};
use std::{cell::RefCell, rc::Rc, time::Instant};

/// Maximum requests in flight per connection in an open loop, far more than a system that keeps up
/// needs.
///
/// Further sends queue in the generator; their latency still counts from the intended time.
const OPEN_IN_FLIGHT: usize = 256;

/// Closed-loop or open-loop sending.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LoopMode {
    /// Sends whenever a connection has fewer than `in_flight` requests outstanding.
    Closed {
        /// Requests in flight per connection.
        in_flight: usize,
    },
    /// Sends at scheduled times.
    Open {
        /// Batches per second, all connections together.
        per_s: f64,
        /// Distribution of the send times.
        arrivals: Arrivals,
    },
}

/// A producer workload.
#[derive(Clone, Debug)]
pub(crate) struct Produce {
    /// The system under test.
    pub system: Native,
    /// The topics to write to.
    pub topics: Vec<Topic>,
    /// The shape of the batches.
    pub shape: Shape,
    /// Total number of connections.
    pub connections: usize,
    /// Closed or open loop.
    pub mode: LoopMode,
    /// Acknowledgement level.
    pub acks: Acks,
    /// Whether the producers are idempotent.
    pub idempotent: bool,
    /// See [`ProducerSpec::stamp_since`].
    pub stamp_since: Option<Instant>,
    /// Total bytes to send, instead of running until the window ends. Closed loop only.
    pub bytes_total: Option<u64>,
}

impl Work for Produce {
    type Open = NativeProducer;

    fn connections(&self) -> usize {
        self.connections
    }

    async fn open(&self, number: usize) -> Result<NativeProducer> {
        let spec = ProducerSpec {
            index: ConnectionIndex { number, total: self.connections },
            topics: self.topics.clone(),
            shape: Rc::new(self.shape.clone()),
            acks: self.acks,
            idempotent: self.idempotent,
            stamp_since: self.stamp_since,
        };
        self.system.producer(spec).await
    }

    async fn run(&self, open: Vec<(usize, NativeProducer)>, window: Window) -> Result<Measured> {
        let measured = Rc::new(RefCell::new(Measured::new(&window, self.is_finite())));
        let mine = open.len();
        let task = |(number, producer): (usize, NativeProducer)| Sender {
            partitions: PartitionPicker::new(
                &self.shape,
                producer.partition_count(),
                number as u64,
            ),
            batch: producer.batch(),
            producer,
            measured: Rc::clone(&measured),
            bytes_left: self.bytes_total.map_or(u64::MAX, |bytes| bytes / self.connections as u64),
            window,
        };
        let senders: Vec<_> = open.into_iter().map(task).collect();
        match self.mode {
            LoopMode::Closed { in_flight } => {
                try_join_all(senders.into_iter().map(|s| s.closed(in_flight)).collect()).await?
            }
            LoopMode::Open { per_s, arrivals } => {
                let due: Vec<Rc<DueQueue>> =
                    senders.iter().map(|_| Rc::new(DueQueue::default())).collect();
                let gaps = Gaps::new(
                    per_s * mine as f64 / self.connections as f64,
                    arrivals,
                    self.shape.seed,
                );
                let late = Rc::new(RefCell::new(crate::measure::latencies()));
                let pacer = dispatch(gaps, window, due.clone(), Rc::clone(&late));
                let sending = try_join_all(
                    senders.into_iter().zip(due).map(|(s, due)| s.open(due)).collect(),
                );
                tokio::try_join!(pacer, sending)?;
                measured.borrow_mut().late = unshare(late)?;
            }
        }
        unshare(measured)
    }

    fn is_finite(&self) -> bool {
        self.bytes_total.is_some()
    }
}

/// Picks among a connection's partitions: round-robin or, with keys, by the key distribution.
struct PartitionPicker {
    picker: Picker,
    partitions: u64,
}

impl PartitionPicker {
    fn new(shape: &Shape, partitions: usize, seed: u64) -> Self {
        let (bound, distribution) = if shape.keys == 0 {
            (partitions as u64, Distribution::Sequential)
        } else {
            (shape.keys, shape.distribution)
        };
        Self {
            picker: Picker::new(
                bound,
                distribution,
                shape.seed ^ seed.wrapping_mul(0x9E37_79B9_7F4A_7C15),
            ),
            partitions: partitions as u64,
        }
    }

    fn next(&mut self) -> usize {
        (self.picker.pick() % self.partitions) as usize
    }
}

struct Sender {
    producer: NativeProducer,
    partitions: PartitionPicker,
    batch: (u64, u64),
    measured: Rc<RefCell<Measured>>,
    bytes_left: u64,
    window: Window,
}

impl Sender {
    /// Keeps `in_flight` requests outstanding until the window ends or all bytes are sent.
    async fn closed(mut self, in_flight: usize) -> Result<()> {
        let mut slots = vec![self.window.begin; in_flight];
        let mut free: Vec<usize> = (0..in_flight).collect();
        let mut acks = Vec::with_capacity(in_flight);
        loop {
            let now = Instant::now();
            let goes_on = if self.bytes_left == u64::MAX {
                now < self.window.to
            } else {
                self.bytes_left > 0
            };
            while let Some(slot) = free.pop_if(|_| goes_on && self.bytes_left > 0) {
                let partition = self.partitions.next();
                self.producer.put(slot, partition, now)?;
                slots[slot] = now;
                if self.bytes_left != u64::MAX {
                    self.bytes_left = self.bytes_left.saturating_sub(self.batch.1);
                }
            }
            if free.len() == in_flight {
                self.measured.borrow_mut().ended = Instant::now();
                return Ok(());
            }
            acks.clear();
            self.producer.receive_acks(&mut acks).await?;
            self.count(&acks, &slots);
            free.extend(acks.iter().map(|ack| ack.slot));
        }
    }

    /// Sends a batch at each scheduled time.
    async fn open(mut self, due: Rc<DueQueue>) -> Result<()> {
        let mut slots = vec![self.window.begin; OPEN_IN_FLIGHT];
        let mut free: Vec<usize> = (0..OPEN_IN_FLIGHT).collect();
        let mut acks = Vec::with_capacity(OPEN_IN_FLIGHT);
        loop {
            while !free.is_empty()
                && let Some(send_at) = due.pop()
            {
                let slot = free.pop().expect("just seen not to be empty");
                let partition = self.partitions.next();
                self.producer.put(slot, partition, send_at)?;
                slots[slot] = send_at;
            }
            let idle = free.len() == OPEN_IN_FLIGHT;
            if idle && due.is_over() {
                self.measured.borrow_mut().ended = Instant::now();
                return Ok(());
            }
            acks.clear();
            tokio::select! {
                turned = self.producer.receive_acks(&mut acks), if !idle => turned?,
                () = due.changed(), if !free.is_empty() && !due.is_over() => {}
            }
            self.count(&acks, &slots);
            free.extend(acks.iter().map(|ack| ack.slot));
        }
    }

    fn count(&self, acks: &[crate::system::Ack], slots: &[Instant]) {
        let now = Instant::now();
        let mut measured = self.measured.borrow_mut();
        for ack in acks {
            let intended = slots[ack.slot];
            let latency = now.saturating_duration_since(intended);
            if !ack.accepted {
                measured.refused += 1;
                continue;
            }
            let (records, bytes) = self.batch;
            measured.acknowledged.add(Totals { requests: 1, records, bytes });
            measured.requests.record_completion(now, latency, records, bytes);
            measured.requests.record_latency(intended, latency);
        }
    }
}

impl Produce {
    /// Validates the workload.
    ///
    /// # Errors
    /// If a parameter is out of range or the parameters conflict.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(
            self.connections >= 1 && !self.topics.is_empty(),
            "a run needs a connection and a topic"
        );
        if let LoopMode::Closed { in_flight } = self.mode {
            ensure!(
                (1..=100_000).contains(&in_flight),
                "requests in flight must be between 1 and 100,000"
            );
        }
        ensure!(
            self.bytes_total.is_none() || matches!(self.mode, LoopMode::Closed { .. }),
            "a byte limit requires a closed loop"
        );
        Ok(())
    }
}

/// Records the end-to-end latency of each received timestamp that lies within the window.
pub(super) fn record_arrivals(
    measured: &mut Measured,
    since: Instant,
    window: &Window,
    stamps: &[u64],
) {
    let now = Instant::now();
    for ns in stamps {
        let intended = since + std::time::Duration::from_nanos(*ns);
        if intended >= window.from && intended < window.to {
            record(&mut measured.end_to_end, now.saturating_duration_since(intended));
        }
    }
}
