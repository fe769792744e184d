//! Validation of produced batches, done first and on the receiving core.
//!
//! Most batches take one step. A large one takes several and yields in between; later batches of
//! its producer wait, which preserves order. Decompressors hold memory between steps, so only one
//! batch per core may be partly decompressed. That takes at most 16 MiB from the reserve in
//! [`MemoryPlan`](millpond_resources::MemoryPlan).

use bytes::BytesMut;
use millpond_batch::{
    BatchError, DecompressLimits, Header, RecordError, RecordFault, Rules, Scratch, Validated,
    Validation,
};
use millpond_metadata::catalog::TopicSettings;
use millpond_partition::{NodeError, check_length};
use millpond_runtime::{Rt, Runtime};
use millpond_telemetry::metrics::RefusedRecords;
use std::cell::RefCell;

/// A topic's validation rules for produced batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceRules {
    /// The longest batch, in bytes (`max.message.bytes`).
    batch_bytes_max: usize,
    needs_keys: bool,
    /// How far timestamps may lie before and after the server's clock, in milliseconds; `None`
    /// where the server sets them.
    timestamps: Option<(i64, i64)>,
}

impl From<&TopicSettings> for ProduceRules {
    fn from(settings: &TopicSettings) -> Self {
        let range = (settings.timestamp_before_max_ms, settings.timestamp_after_max_ms);
        Self {
            batch_bytes_max: settings.message_bytes_max,
            needs_keys: settings.compact,
            timestamps: (!settings.append_time).then_some(range),
        }
    }
}

impl ProduceRules {
    fn rules(self, now_ms: i64) -> Rules {
        let (timestamp_min, timestamp_max) = match self.timestamps {
            Some((before, after)) => (now_ms.saturating_sub(before), now_ms.saturating_add(after)),
            None => (i64::MIN, i64::MAX),
        };
        Rules {
            needs_keys: self.needs_keys,
            append_time: self.timestamps.is_none(),
            timestamp_min,
            timestamp_max,
            is_import: false,
        }
    }
}

/// Per-core state for batch validation.
#[derive(Debug, Default)]
pub(crate) struct Validator {
    /// Kept for the next batch; empty while one is validated.
    scratch: RefCell<Scratch>,
    /// Held by the one batch that keeps a decompressor between its steps.
    decompress_lock: tokio::sync::Mutex<()>,
    refused: RefCell<RefusedRecords>,
}

impl Validator {
    /// Counts of the records refused since startup.
    pub(crate) fn refused(&self) -> RefusedRecords {
        *self.refused.borrow()
    }

    /// Validates a received batch and corrects its header.
    pub(crate) async fn validate(
        &self,
        rt: &Runtime,
        now_ms: i64,
        accepts: ProduceRules,
        batch: &mut BytesMut,
    ) -> Result<Header, NodeError> {
        // First, as in Kafka: producers split a batch that is too long, whatever else is wrong with
        // it.
        check_length(batch.len(), accepts.batch_bytes_max)?;
        self.validate_by(rt, accepts.rules(now_ms), batch).await
    }

    /// Validates a batch of any length by these rules, and corrects its header.
    pub(crate) async fn validate_by(
        &self,
        rt: &Runtime,
        rules: Rules,
        batch: &mut BytesMut,
    ) -> Result<Header, NodeError> {
        let mut scratch = self.scratch.take();
        let validated = self.validate_in_steps(rt, rules, batch, &mut scratch).await;
        scratch.shrink();
        self.scratch.replace(scratch);
        match validated {
            Ok(validated) => check_producer(validated.apply(batch)),
            Err(error) => {
                self.refused.borrow_mut().count(&error);
                Err(refusal(error))
            }
        }
    }

    async fn validate_in_steps(
        &self,
        rt: &Runtime,
        rules: Rules,
        batch: &[u8],
        scratch: &mut Scratch,
    ) -> Result<Validated, BatchError> {
        let limits = DecompressLimits::default();
        let mut validation = Validation::begin(batch, rules, limits, scratch)?;
        let mut guard = None;
        loop {
            if let Some(validated) = validation.step()? {
                return Ok(validated);
            }
            if validation.holds_memory() && guard.is_none() {
                guard = self.decompress_lock.try_lock().ok();
                if guard.is_none() {
                    // Release all memory while waiting for the lock, then restart.
                    drop(validation);
                    *scratch = Scratch::default();
                    guard = Some(self.decompress_lock.lock().await);
                    validation = Validation::begin(batch, rules, limits, scratch)?;
                }
            }
            rt.yield_if_needed().await;
        }
    }
}

/// Refuses the producer ids with which the server appends the events of transactions. A client
/// that used one could suppress events.
fn check_producer(header: Header) -> Result<Header, NodeError> {
    if !millpond_batch::Producer::is_publisher(header.producer_id) {
        return Ok(header);
    }
    let reason = format!("the producer id {} is reserved", header.producer_id);
    Err(NodeError::BatchRejected { reason, advice: "use an id from InitProducerId" })
}

/// Classifies a validation error for the producer.
fn refusal(error: BatchError) -> NodeError {
    let is_untimely = |record: &RecordError| matches!(record.fault, RecordFault::Timestamp { .. });
    match &error {
        BatchError::Crc { .. } => NodeError::DamagedBatch(error),
        BatchError::AppendTime => NodeError::BadTimestamp(error),
        BatchError::Records { first, .. } if first.iter().any(is_untimely) => {
            NodeError::BadTimestamp(error)
        }
        _ => NodeError::InvalidBatch(error),
    }
}
