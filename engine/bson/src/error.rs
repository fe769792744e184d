//! The errors of this crate.

/// The reason why bytes or text are not a value, or why a value cannot be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are not BSON.
    #[error("invalid BSON at byte {at}: {reason}")]
    Malformed {
        /// The position of the element or document that is wrong.
        at: usize,
        /// What is wrong.
        reason: &'static str,
    },
    /// Documents and arrays are nested too deeply.
    #[error("the document is nested more than {depth_max} levels deep")]
    TooDeep {
        /// The limit.
        depth_max: usize,
    },
    /// The JSON of a value exceeds the caller's limit.
    #[error("the JSON is longer than {bytes_max} bytes")]
    TooLong {
        /// The limit.
        bytes_max: usize,
    },
    /// The text is not Extended JSON.
    #[error("invalid Extended JSON at byte {at}: {reason}")]
    Json {
        /// The position at which parsing stopped.
        at: usize,
        /// What is wrong.
        reason: &'static str,
    },
    /// The text is not an ObjectId.
    #[error("an ObjectId has 24 hexadecimal digits")]
    ObjectId,
    /// The text is not a decimal number.
    #[error("not a decimal number")]
    DecimalSyntax,
    /// The number is too large, too small or too precise for a Decimal128.
    #[error("the number does not fit a Decimal128")]
    DecimalRange,
}
