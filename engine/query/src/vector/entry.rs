//! The value of an entry in a vector index: a document's quantised vectors and fields for filters.
//!
//! The value is a BSON document. Each vector is binary data, named by its position in the index:
//!
//! ```text
//! element type: u8 | lowest: f32 | step: f32 | one u8 for each dimension
//! ```
//!
//! Floats are little-endian. A byte `n` stands for `lowest + n * step`. Each vector has its own
//! scale, so the index needs no training. In an index with a `nestedRoot`, the vectors are in the
//! array [`ITEMS`], whose items have the form of a whole value.

use super::value::Vector;

/// The name of the fields for filters. They are left out if they exceed [`FIELDS_BYTES_MAX`].
pub(super) const FIELDS: &str = "f";
/// The name of the values of the embedded documents.
pub(super) const ITEMS: &str = "i";
/// Larger fields for filters would slow down every search.
pub(super) const FIELDS_BYTES_MAX: usize = 4096;

pub(super) fn quantise(vector: &Vector) -> Vec<u8> {
    let values = vector.values.iter().copied();
    let lowest = values.clone().fold(f32::MAX, f32::min);
    let above_lowest = |value: f32| f64::from(value) - f64::from(lowest);
    let step = above_lowest(values.clone().fold(f32::MIN, f32::max)) / f64::from(u8::MAX);
    let mut out = vec![vector.element as u8];
    out.extend(lowest.to_le_bytes());
    out.extend((step as f32).to_le_bytes());
    // If all values are equal, this converts NaN to 0.
    out.extend(values.map(|value| (above_lowest(value) / step).round() as u8));
    out
}

/// Returns the elements, each off by at most half a step, unless the vector is not like `query`.
pub(super) fn restore(quantised: &[u8], query: &Vector) -> Option<Vec<f32>> {
    let (&element, rest) = quantised.split_first()?;
    let (&lowest, rest) = rest.split_first_chunk()?;
    let (&step, codes) = rest.split_first_chunk()?;
    let (lowest, step) = (f32::from_le_bytes(lowest), f32::from_le_bytes(step));
    let value = |code: &u8| (lowest + f32::from(*code) * step).min(f32::MAX);
    let is_alike = element == query.element as u8 && codes.len() == query.values.len();
    is_alike.then(|| codes.iter().map(value).collect())
}
