//! Generates records of a given shape from a seed before the run.
//!
//! There are three kinds of values. *Realistic* values are JSON events that zstd compresses to
//! about a third, so compression has the effect it would have in production.

use crate::args::{Codec, Distribution, Payload, WorkArgs};
use anyhow::{Result, ensure};
use rand::{Rng, RngCore, SeedableRng, rngs::SmallRng};
use std::fmt::Write;

/// Approximate overhead per record in bytes.
const RECORD_BYTES: u64 = 12;
/// Bytes of a key.
pub const KEY_BYTES: usize = 12;
/// Size of the timestamp at the start of a batch's first value.
pub const STAMP_BYTES: usize = 8;
/// Maximum size of a batch pool, chosen to fit in a CPU cache.
const POOL_BYTES: usize = 512 * 1024;
/// Maximum number of batches in a pool.
const POOL_BATCHES_MAX: usize = 64;

/// Parameters of the generated batches.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Records in a batch.
    pub records: usize,
    /// Number of distinct keys; 0 for records without keys.
    pub keys: u64,
    /// Key distribution.
    pub distribution: Distribution,
    /// Compression codec.
    pub compression: Codec,
    /// Kind of values.
    pub payload: Payload,
    /// Seed of the random keys and values.
    pub seed: u64,
}

/// One record.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The record key.
    pub key: Option<Vec<u8>>,
    /// The record value.
    pub value: Vec<u8>,
}

impl Shape {
    /// Builds a shape from the command-line arguments.
    ///
    /// # Errors
    /// If the message size or the batch size is out of range.
    pub(crate) fn of(work: &WorkArgs) -> Result<Self> {
        ensure!(
            work.message_size >= 1 && work.message_size <= 8 << 20,
            "--message-size must be between 1 byte and 8 MiB"
        );
        let key_bytes = if work.keys >= 1.0 { KEY_BYTES as u64 } else { 0 };
        let fit = (work.batch_bytes.saturating_sub(61)
            / (work.message_size + key_bytes + RECORD_BYTES))
            .max(1);
        let records = work.batch_records.unwrap_or(fit as usize);
        let bytes = records as u64 * (work.message_size + key_bytes + RECORD_BYTES);
        ensure!(
            bytes <= 15 << 20,
            "a batch of {bytes} bytes exceeds the server's maximum batch size"
        );
        Ok(Self {
            value_bytes: work.message_size as usize,
            records,
            keys: work.keys as u64,
            distribution: work.key_distribution,
            compression: work.compression,
            payload: work.payload,
            seed: work.seed,
        })
    }

    /// One record per batch, without key.
    #[must_use]
    pub fn single(value_bytes: usize) -> Self {
        Self {
            value_bytes,
            records: 1,
            keys: 0,
            distribution: Distribution::Uniform,
            compression: Codec::None,
            payload: Payload::Realistic,
            seed: 1,
        }
    }

    /// Returns whether a timestamp can be written into an encoded batch.
    #[must_use]
    pub fn supports_stamps(&self) -> bool {
        self.compression == Codec::None && self.value_bytes >= STAMP_BYTES
    }

    /// Returns the number of distinct batches that a connection cycles through.
    #[must_use]
    pub fn pool_size(&self) -> usize {
        (POOL_BYTES / (self.records * self.value_bytes).max(1)).clamp(2, POOL_BATCHES_MAX)
    }

    /// The records of batch `number`.
    #[must_use]
    pub fn batch(&self, number: u64) -> Vec<Record> {
        let mut rng =
            SmallRng::seed_from_u64(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ number);
        let mut picker = Picker::new(self.keys.max(1), self.distribution, self.seed ^ number);
        let record = |_| Record {
            key: (self.keys > 0)
                .then(|| format!("key-{:08}", picker.pick() % 100_000_000).into_bytes()),
            value: value(self.payload, self.value_bytes, &mut rng),
        };
        (0..self.records).map(record).collect()
    }
}

fn value(kind: Payload, len: usize, rng: &mut SmallRng) -> Vec<u8> {
    let mut out = Vec::with_capacity(len + 160);
    match kind {
        Payload::Incompressible => {
            out.resize(len, 0);
            rng.fill_bytes(&mut out);
        }
        Payload::Compressible => {
            const LINE: &[u8] = b"the same line, again and again; ";
            out.extend(LINE.iter().cycle().take(len));
        }
        Payload::Realistic => {
            while out.len() < len {
                event(&mut out, rng);
            }
            out.truncate(len);
        }
    }
    out
}

/// One JSON event, about 200 bytes.
fn event(out: &mut Vec<u8>, rng: &mut SmallRng) {
    const KINDS: [&str; 4] = ["order.placed", "order.paid", "cart.updated", "page.viewed"];
    const CITIES: [&str; 6] = ["Lisbon", "Hamburg", "Osaka", "Nairobi", "Quito", "Montreal"];
    let mut text = String::with_capacity(256);
    let (kind, city) =
        (KINDS[rng.random_range(0..KINDS.len())], CITIES[rng.random_range(0..CITIES.len())]);
    let written = write!(
        text,
        r#"{{"id":"{:016x}{:08x}","type":"{kind}","city":"{city}","user":{},"price":{:.2},"at":17{:011},"trace":"{:016x}","ok":{}}}"#,
        rng.random::<u64>(),
        rng.random::<u32>(),
        rng.random_range(0..2_000_000_u32),
        rng.random_range(1.0..900.0_f64),
        rng.random_range(0..100_000_000_000_u64),
        rng.random::<u64>(),
        rng.random_bool(0.97),
    );
    debug_assert!(written.is_ok(), "writing into a string cannot fail");
    out.extend_from_slice(text.as_bytes());
}

/// Samples numbers below a bound from a distribution.
#[derive(Clone, Debug)]
pub struct Picker {
    bound: u64,
    distribution: Distribution,
    next: u64,
    rng: SmallRng,
}

impl Picker {
    /// Creates a picker of numbers below `bound`, which is raised to at least 1.
    #[must_use]
    pub fn new(bound: u64, distribution: Distribution, seed: u64) -> Self {
        Self {
            bound: bound.max(1),
            distribution,
            next: seed % bound.max(1),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Returns the next sample.
    pub fn pick(&mut self) -> u64 {
        match self.distribution {
            Distribution::Sequential => {
                self.next = if self.next + 1 < self.bound { self.next + 1 } else { 0 };
                self.next
            }
            Distribution::Uniform => self.rng.random_range(0..self.bound),
            // The continuous distribution of density 1/x over [1, bound + 1), rounded down: within
            // a few percent of Zipf's.
            Distribution::Zipf => {
                let x = ((self.bound + 1) as f64).powf(self.rng.random::<f64>());
                (x as u64).clamp(1, self.bound) - 1
            }
        }
    }
}

#[cfg(test)]
mod tests;
