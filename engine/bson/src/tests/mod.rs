//! Tests of the public API.

mod corpus;
mod documents;
mod numbers;
mod properties;

use crate::Decimal128;

fn decimal(text: &str) -> Decimal128 {
    text.parse().expect(text)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
