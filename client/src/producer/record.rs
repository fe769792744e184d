//! The record type for producing.

/// A record to be sent. It borrows its bytes: they are copied once, into the batch.
///
/// ```
/// use millpond_client::ProducerRecord;
/// let record = ProducerRecord::to("orders")
///     .key("customer-7")
///     .value(r#"{"total":12}"#)
///     .header("source", "web");
/// # let _ = record;
/// ```
#[derive(Clone, Debug, Default)]
pub struct ProducerRecord<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<u32>,
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl<'a> ProducerRecord<'a> {
    /// A record for `topic`, with neither key nor value.
    #[must_use]
    pub fn to(topic: &'a str) -> Self {
        Self { topic, ..Self::default() }
    }

    /// Sets the key. Records with the same key keep their order.
    #[must_use]
    pub fn key<K: AsRef<[u8]> + ?Sized>(mut self, key: &'a K) -> Self {
        self.key = Some(key.as_ref());
        self
    }

    /// Sets the value. A record without a value is a tombstone, which deletes its key in a
    /// compacted topic.
    #[must_use]
    pub fn value<V: AsRef<[u8]> + ?Sized>(mut self, value: &'a V) -> Self {
        self.value = Some(value.as_ref());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header<V: AsRef<[u8]> + ?Sized>(mut self, name: &'a str, value: &'a V) -> Self {
        self.headers.push((name.as_bytes(), Some(value.as_ref())));
        self
    }

    /// Adds a header that may be null. Most clients expect its name to be UTF-8.
    #[must_use]
    pub fn header_or_null<N: AsRef<[u8]> + ?Sized>(
        mut self,
        name: &'a N,
        value: Option<&'a [u8]>,
    ) -> Self {
        self.headers.push((name.as_ref(), value));
        self
    }

    /// Sets the partition explicitly, bypassing the partitioner.
    #[must_use]
    pub fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp in milliseconds since 1970. Default: the current time.
    #[must_use]
    pub fn timestamp_ms(mut self, ms: i64) -> Self {
        self.timestamp_ms = Some(ms);
        self
    }
}
