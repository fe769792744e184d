//! Errors of the Kafka protocol codec.

/// Error decoding a request or encoding a response.
///
/// Only [`WireError::Encode`] is the server's fault. After a decoding error the connection cannot
/// be read further, except after [`WireError::Version`], whose frame was intact.
///
/// `what` is the field name in Kafka's message schemas, and `at` is a byte offset into the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// A zero or negative frame length.
    #[error("invalid frame length {0}; is the peer using another protocol?")]
    FrameLength(i32),
    /// A frame longer than this side accepts.
    #[error(
        "frame of {claimed} bytes exceeds the limit of {limit}; is the peer using another protocol?"
    )]
    FrameTooLarge {
        /// The declared length, in bytes.
        claimed: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The input ended within a value.
    #[error("{what}: truncated at byte {at}: {wanted} bytes needed, {left} left")]
    Short {
        /// The field being read.
        what: &'static str,
        /// Offset of the value.
        at: usize,
        /// Bytes wanted.
        wanted: usize,
        /// Bytes left.
        left: usize,
    },
    /// A length or a count below zero that does not mean null.
    #[error("{what}: invalid length {length} before byte {at}")]
    Length {
        /// The field being read.
        what: &'static str,
        /// Byte after the length.
        at: usize,
        /// The invalid length.
        length: i32,
    },
    /// More elements than the bytes that are left can hold.
    #[error(
        "{what}: {count} elements of at least {least} bytes declared before byte {at}, but only \
         {left} bytes remain"
    )]
    Count {
        /// The array.
        what: &'static str,
        /// Byte after the count.
        at: usize,
        /// The declared element count.
        count: usize,
        /// Bytes of the shortest element.
        least: usize,
        /// Bytes left.
        left: usize,
    },
    /// The arrays of a message together exceed the element limit.
    #[error("{what}: more than {limit} elements in one message; split the request")]
    Elements {
        /// The array that exceeded the limit.
        what: &'static str,
        /// The maximum number of elements.
        limit: usize,
    },
    /// A null in a field that is not nullable in this version.
    #[error("{what} is null, which this version of the message does not allow")]
    Null {
        /// The field being read.
        what: &'static str,
    },
    /// A varint that is longer than its type allows.
    #[error("{what}: the varint at byte {at} is too long")]
    Varint {
        /// The field being read.
        what: &'static str,
        /// Its first byte.
        at: usize,
    },
    /// A string that is not UTF-8.
    #[error("{what}: the string that ends at byte {at} is not UTF-8")]
    Utf8 {
        /// The field being read.
        what: &'static str,
        /// Byte after it.
        at: usize,
    },
    /// A known tagged field whose declared size does not match its value.
    #[error("{what}: tagged field {tag} is {left} bytes shorter than its declared size")]
    Tag {
        /// The enclosing structure.
        what: &'static str,
        /// The tag number.
        tag: u32,
        /// Bytes left over after the value.
        left: usize,
    },
    /// An invalid presence marker of a nullable structure.
    #[error("{what}: invalid presence marker {found} at byte {at}")]
    Presence {
        /// The structure.
        what: &'static str,
        /// Offset of the marker.
        at: usize,
        /// The invalid marker.
        found: i8,
    },
    /// An unknown API key.
    #[error("unknown API key {key}")]
    Api {
        /// The API key.
        key: i16,
    },
    /// An unsupported API version.
    #[error("unsupported version {version} of {name}; supported versions are {min} to {max}")]
    Version {
        /// Kafka's name of the API.
        name: &'static str,
        /// The requested version.
        version: i16,
        /// The oldest supported version.
        min: i16,
        /// The newest supported version.
        max: i16,
    },
    /// A message with valid lengths that the generated decoder rejected.
    #[error("failed to decode request with API key {key}, version {version}: {why}")]
    Decode {
        /// The API key.
        key: i16,
        /// The version.
        version: i16,
        /// The generated decoder's error message.
        why: String,
    },
    /// A response that cannot be encoded in the requested version.
    #[error("failed to encode {name} response in version {version}: {why}")]
    Encode {
        /// Kafka's name of the API.
        name: &'static str,
        /// The version.
        version: i16,
        /// The generated encoder's error message.
        why: String,
    },
}
