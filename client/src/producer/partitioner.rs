//! Partition selection for produced records.

use std::{fmt, sync::Arc};

/// The input of a custom partitioner.
#[derive(Clone, Copy, Debug)]
pub struct Choice<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value.
    pub value: Option<&'a [u8]>,
    /// The topic's partition count, at least 1.
    pub partitions: u32,
}

type Custom = dyn Fn(Choice<'_>) -> u32 + Send + Sync;

/// The strategy for records without an explicit partition.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Partitioner {
    /// Partitions by key hash, compatible with Kafka's Java client. Records without a key stick to
    /// one partition for about a batch, which yields fewer, larger batches.
    #[default]
    Key,
    /// Cycles through the partitions, ignoring the key.
    RoundRobin,
    /// A custom function. Its result is taken modulo the partition count.
    Custom(Arc<Custom>),
}

impl Partitioner {
    /// Creates a partitioner from a function.
    ///
    /// ```
    /// use millpond_client::Partitioner;
    /// let by_length = Partitioner::custom(|choice| choice.key.map_or(0, |k| k.len() as u32));
    /// # let _ = by_length;
    /// ```
    pub fn custom(choose: impl Fn(Choice<'_>) -> u32 + Send + Sync + 'static) -> Self {
        Self::Custom(Arc::new(choose))
    }
}

impl fmt::Debug for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "Key",
            Self::RoundRobin => "RoundRobin",
            Self::Custom(_) => "Custom",
        })
    }
}
