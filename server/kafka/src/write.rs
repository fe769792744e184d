//! Encoder for the primitive types of the Kafka protocol, whose layout is described in
//! [`read`](super::read).
//!
//! The output is a list of chunks to send in order. Record batches are passed through without
//! copying unless they are small.

use crate::TopicId;
use bytes::{BufMut, Bytes, BytesMut};

/// Record slices below this size are copied into the preceding chunk, which is cheaper than a
/// separate chunk.
const COPIED_BYTES_MAX: usize = 1024;
/// Size of a frame's length prefix, in bytes.
const LENGTH_BYTES: usize = 4;
/// The longest string in the legacy form, in bytes.
pub const LEGACY_STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Encoder for one response.
#[derive(Debug)]
pub struct Writer {
    /// The first chunk, once a second exists. Kept mutable so that the frame length can be filled
    /// in.
    first: Option<BytesMut>,
    /// The chunks between the first and the last.
    done: Vec<Bytes>,
    /// The last chunk, which receives new writes.
    open: BytesMut,
    flexible: bool,
}

impl Writer {
    /// Starts an unframed body. `flexible` selects compact lengths and tagged fields.
    #[must_use]
    pub fn new(flexible: bool) -> Self {
        Self { first: None, done: Vec::new(), open: BytesMut::new(), flexible }
    }

    /// Starts a frame and reserves space for its length prefix; [`Writer::finish_frame`] completes
    /// it.
    #[must_use]
    pub fn frame(flexible: bool) -> Self {
        let mut this = Self::new(flexible);
        this.open.put_bytes(0, LENGTH_BYTES);
        this
    }

    /// Completes a frame started by [`Writer::frame`]: fills in the length prefix and returns the
    /// chunks.
    #[must_use]
    pub fn finish_frame(self) -> Vec<Bytes> {
        let bytes = self.len() - LENGTH_BYTES;
        let length = i32::try_from(bytes).expect("callers bound responses far below 2 GiB");
        let mut pieces = self;
        let head = pieces.first.as_mut().unwrap_or(&mut pieces.open);
        head[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        pieces.finish()
    }

    /// Completes a body started by [`Writer::new`] and returns the chunks.
    #[must_use]
    pub fn finish(self) -> Vec<Bytes> {
        let Self { first, done, open, .. } = self;
        let mut pieces = Vec::with_capacity(done.len() + 2);
        pieces.extend(first.map(BytesMut::freeze));
        pieces.extend(done);
        if !open.is_empty() || pieces.is_empty() {
            pieces.push(open.freeze());
        }
        pieces
    }

    /// Bytes written.
    #[must_use]
    pub fn len(&self) -> usize {
        self.first.as_ref().map_or(0, BytesMut::len)
            + self.done.iter().map(Bytes::len).sum::<usize>()
            + self.open.len()
    }

    /// Whether nothing was written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether lengths are compact and structures end with tagged fields.
    #[must_use]
    pub fn is_flexible(&self) -> bool {
        self.flexible
    }

    /// Returns the current buffer, for use by an external encoder.
    pub fn raw(&mut self) -> &mut BytesMut {
        &mut self.open
    }

    /// Writes one byte.
    pub fn i8(&mut self, n: i8) {
        self.open.put_i8(n);
    }

    /// Writes two bytes.
    pub fn i16(&mut self, n: i16) {
        self.open.put_i16(n);
    }

    /// Writes four bytes.
    pub fn i32(&mut self, n: i32) {
        self.open.put_i32(n);
    }

    /// Writes eight bytes.
    pub fn i64(&mut self, n: i64) {
        self.open.put_i64(n);
    }

    /// Writes two bytes, unsigned.
    pub fn u16(&mut self, n: u16) {
        self.open.put_u16(n);
    }

    /// Writes four bytes, unsigned.
    pub fn u32(&mut self, n: u32) {
        self.open.put_u32(n);
    }

    /// Writes eight bytes, a floating-point number.
    pub fn f64(&mut self, n: f64) {
        self.open.put_f64(n);
    }

    /// Writes one byte, 1 for true.
    pub fn bool(&mut self, yes: bool) {
        self.open.put_u8(u8::from(yes));
    }

    /// Writes sixteen bytes.
    pub fn topic_id(&mut self, id: TopicId) {
        self.open.put_slice(&id.0);
    }

    fn uvarlong(&mut self, mut n: u64) {
        while n >= 0x80 {
            self.open.put_u8(n as u8 | 0x80);
            n >>= 7;
        }
        self.open.put_u8(n as u8);
    }

    /// Writes an unsigned number, seven bits a byte, lowest first.
    pub fn uvarint(&mut self, n: u32) {
        self.uvarlong(u64::from(n));
    }

    /// Writes a signed number, zigzag.
    pub fn varint(&mut self, n: i32) {
        self.uvarint(((n << 1) ^ (n >> 31)) as u32);
    }

    /// Writes a signed number of 64 bits, zigzag.
    pub fn varlong(&mut self, n: i64) {
        self.uvarlong(((n << 1) ^ (n >> 63)) as u64);
    }

    fn compact(&mut self, length: Option<usize>) {
        let n = length.map_or(0, |n| n + 1);
        self.uvarint(u32::try_from(n).expect("callers bound responses far below 4 GiB"));
    }

    fn length(&mut self, length: Option<usize>) {
        if self.flexible {
            return self.compact(length);
        }
        let n = length
            .map_or(-1, |n| i32::try_from(n).expect("callers bound responses far below 2 GiB"));
        self.i32(n);
    }

    /// Writes a string.
    ///
    /// A string too long for the legacy encoding is truncated at a character boundary. Names are
    /// far shorter; only human-readable messages can approach the limit.
    pub fn string(&mut self, text: &str) {
        self.nullable_string(Some(text));
    }

    /// [`Writer::string`], or null.
    pub fn nullable_string(&mut self, text: Option<&str>) {
        if self.flexible {
            self.compact(text.map(str::len));
            return self.open.put_slice(text.unwrap_or_default().as_bytes());
        }
        let Some(text) = text else { return self.i16(-1) };
        let text = &text[..text.floor_char_boundary(LEGACY_STRING_BYTES_MAX)];
        self.i16(text.len() as i16);
        self.open.put_slice(text.as_bytes());
    }

    /// Writes bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.nullable_bytes(Some(bytes));
    }

    /// [`Writer::bytes`], or null.
    pub fn nullable_bytes(&mut self, bytes: Option<&[u8]>) {
        self.length(bytes.map(<[u8]>::len));
        self.open.put_slice(bytes.unwrap_or_default());
    }

    /// Writes consecutive record batches, given as any number of slices, or null. Large slices
    /// become chunks of the response without being copied.
    pub fn records(&mut self, records: Option<&[Bytes]>) {
        self.length(records.map(|slices| slices.iter().map(Bytes::len).sum()));
        for slice in records.unwrap_or_default() {
            if slice.len() < COPIED_BYTES_MAX {
                self.open.put_slice(slice);
                continue;
            }
            let before = self.open.split();
            match self.first {
                None => self.first = Some(before),
                Some(_) if before.is_empty() => {}
                Some(_) => self.done.push(before.freeze()),
            }
            self.done.push(slice.clone());
        }
    }

    /// Writes an array's count; its elements are to follow.
    pub fn count(&mut self, n: usize) {
        self.length(Some(n));
    }

    /// [`Writer::count`], or null, which has no elements.
    pub fn nullable_count(&mut self, n: Option<usize>) {
        self.length(n);
    }

    /// Writes an array's count and its elements.
    pub fn array<T>(&mut self, items: &[T], mut one: impl FnMut(&mut Self, &T)) {
        self.count(items.len());
        items.iter().for_each(|item| one(self, item));
    }

    /// Ends a structure with the tagged fields that `fill` adds. Does nothing in non-flexible
    /// versions.
    pub fn tags(&mut self, fill: impl FnOnce(&mut Tags)) {
        if !self.flexible {
            return;
        }
        let mut tags = Tags { count: 0, last: None, fields: Self::new(true) };
        fill(&mut tags);
        self.uvarint(tags.count);
        self.open.put_slice(&tags.fields.open);
    }

    /// Ends a structure without tagged fields.
    pub fn no_tags(&mut self) {
        if self.flexible {
            self.uvarint(0);
        }
    }
}

/// The tagged fields of one structure, in ascending tag order.
#[derive(Debug)]
pub struct Tags {
    count: u32,
    last: Option<u32>,
    fields: Writer,
}

impl Tags {
    /// Adds the next field unless it has its default value.
    ///
    /// Old clients mishandle unknown tagged fields: librdkafka before 2.2.0 skips one byte too few.
    pub fn put<T: PartialEq>(
        &mut self,
        tag: u32,
        value: T,
        default: T,
        write: impl FnOnce(&mut Writer, T),
    ) {
        if value == default {
            return;
        }
        assert!(
            self.last.is_none_or(|last| last < tag),
            "tagged field {tag} written after {:?}: tags must be ascending",
            self.last
        );
        let mut field = Writer::new(true);
        write(&mut field, value);
        (self.count, self.last) = (self.count + 1, Some(tag));
        self.fields.uvarint(tag);
        self.fields.uvarint(
            u32::try_from(field.open.len()).expect("callers bound responses far below 4 GiB"),
        );
        self.fields.open.put_slice(&field.open);
    }
}

#[cfg(test)]
mod tests;
