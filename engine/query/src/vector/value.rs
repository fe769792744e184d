//! Vectors as documents and queries hold them, and their similarity.

use millpond_bson::ValueRef;

/// The subtype of BSON's binary vectors.
const SUBTYPE_VECTOR: u8 = 9;
/// The number of independent sums, which lets the compiler use vector instructions.
const LANES: usize = 8;

pub(super) const DIMENSIONS_MAX: usize = 8192;

/// The type of a vector's elements, with its tag in BSON. Only vectors of one type are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Element {
    Float32 = 0x27,
    Int8 = 0x03,
    Bit = 0x10,
}

/// Up to 8,192 finite numbers.
#[derive(Clone, Debug)]
pub(super) struct Vector {
    pub(super) element: Element,
    pub(super) values: Vec<f32>,
}

impl Vector {
    /// Reads an array of numbers, or a binary vector without padding.
    pub(super) fn read(value: ValueRef<'_>) -> Option<Self> {
        let enough = DIMENSIONS_MAX + 1;
        let (element, values): (_, Vec<f32>) = match value {
            ValueRef::Array(items) => {
                let numbers = items.iter().take(enough).map(|item| match item {
                    ValueRef::Decimal128(_) => None,
                    _ => item.as_f64().map(|number| number as f32),
                });
                (Element::Float32, numbers.collect::<Option<_>>()?)
            }
            ValueRef::Binary { subtype: SUBTYPE_VECTOR, bytes: [tag, 0, data @ ..] } => {
                match (*tag, data.as_chunks::<4>()) {
                    (0x27, (floats, [])) => {
                        let numbers = floats.iter().copied().map(f32::from_le_bytes);
                        (Element::Float32, numbers.take(enough).collect())
                    }
                    (0x03, _) => {
                        let numbers = data.iter().map(|byte| f32::from(byte.cast_signed()));
                        (Element::Int8, numbers.take(enough).collect())
                    }
                    (0x10, _) => {
                        let bits =
                            |byte| (0..8).rev().map(move |bit| f32::from(byte >> bit & 1_u8));
                        (Element::Bit, data.iter().copied().flat_map(bits).take(enough).collect())
                    }
                    _ => return None,
                }
            }
            _ => return None,
        };
        let is_valid = values.len() <= DIMENSIONS_MAX && values.iter().all(|it| it.is_finite());
        is_valid.then_some(Self { element, values })
    }
}

/// The measure by which an index compares vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Similarity {
    Cosine,
    DotProduct,
    Euclidean,
}

impl Similarity {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "cosine" => Some(Self::Cosine),
            "dotProduct" => Some(Self::DotProduct),
            "euclidean" => Some(Self::Euclidean),
            _ => None,
        }
    }

    /// Returns whether the measure is defined for `vector`.
    pub(super) fn accepts(self, vector: &Vector) -> bool {
        match self {
            Self::Euclidean => true,
            _ if vector.element == Element::Bit => false,
            Self::DotProduct => true,
            Self::Cosine => vector.values.iter().any(|value| *value != 0.0),
        }
    }

    /// Returns a score that grows with the similarity: from 0 to 1 for vectors of length 1.
    pub(super) fn score(self, query: &Vector, other: &[f32]) -> f64 {
        let product = || sum(&query.values, other, |a, b| a * b);
        match self {
            Self::Euclidean => 1.0 / (1.0 + sum(&query.values, other, |a, b| (a - b) * (a - b))),
            Self::DotProduct if query.element == Element::Int8 => {
                0.5 + product() / (other.len() << 15) as f64
            }
            Self::DotProduct => 0.5 + product() / 2.0,
            Self::Cosine => {
                let length = |values| sum(values, values, |a, b| a * b).sqrt();
                let lengths = (length(&query.values) * length(other)).max(f64::MIN_POSITIVE);
                (0.5 + product() / lengths / 2.0).clamp(0.0, 1.0)
            }
        }
    }
}

/// Sums `term` over the pairs of elements, in doubles, which cannot overflow.
#[inline]
fn sum(a: &[f32], b: &[f32], term: impl Fn(f64, f64) -> f64) -> f64 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane].into(), b[lane].into());
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term((*a).into(), (*b).into()));
    sums.into_iter().chain(rest).sum()
}
