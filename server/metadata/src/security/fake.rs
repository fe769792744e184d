//! Fake credentials for unknown users, which prevent user name enumeration.
//!
//! SCRAM sends the salt and the iteration count to unauthenticated clients. For an unknown user
//! both must look real, and be the same on every node and after a restart.

use super::credential::{Credential, ITERATIONS_DEFAULT, Mechanism, SALT_BYTES};
use ring::hmac;
use std::fmt;

/// The alphabet of salts from Kafka's Java client, which are numbers in base 36.
const BASE_36: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// The visible properties of a credential, which depend on the tool that created it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    iterations: u32,
    salt_bytes: usize,
    /// The first digit of a salt in base 36, which is not uniform; `None` for a binary salt.
    first_digit: Option<u8>,
}

impl Shape {
    const DEFAULT: Self =
        Self { iterations: ITERATIONS_DEFAULT, salt_bytes: SALT_BYTES, first_digit: None };

    fn of(Credential { salt, iterations, .. }: &Credential) -> Self {
        let is_text = salt.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
        let first_digit = salt.first().copied().filter(|_| is_text);
        Self { iterations: *iterations, salt_bytes: salt.len(), first_digit }
    }
}

/// Generator of fake credentials. No password matches them.
#[derive(Clone, PartialEq, Eq)]
pub struct FakeCredentials {
    secret: [u8; 32],
    /// Shapes of the real credentials, sorted.
    shapes: Vec<Shape>,
}

impl fmt::Debug for FakeCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FakeCredentials")
    }
}

impl FakeCredentials {
    /// Creates a generator keyed by `secret`.
    #[must_use]
    pub fn new(secret: &[u8; 32]) -> Self {
        Self { secret: *secret, shapes: Vec::new() }
    }

    /// Returns a copy whose iteration counts and salt formats are distributed like those of `real`.
    #[must_use]
    pub fn resembling<'a>(&self, real: impl IntoIterator<Item = &'a Credential>) -> Self {
        let mut shapes: Vec<Shape> = real.into_iter().map(Shape::of).collect();
        shapes.sort_unstable();
        Self { secret: self.secret, shapes }
    }

    /// Returns a stable, unpredictable hash of `what`.
    #[must_use]
    pub fn keyed_hash(&self, what: &str) -> u64 {
        self.sign(what)
            .as_ref()
            .iter()
            .take(8)
            .fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Returns a plausible fake credential for `user`.
    #[must_use]
    pub fn credential(&self, mechanism: Mechanism, user: &str) -> Credential {
        // Each name has a fixed quantile, so few names change shape when a real user is added.
        let quantile = u128::from(self.keyed_hash(&format!("shape {user}")));
        let index = ((quantile * self.shapes.len() as u128) >> 64) as usize;
        let Shape { iterations, salt_bytes, first_digit } =
            self.shapes.get(index).copied().unwrap_or(Shape::DEFAULT);
        // A new shape changes the whole salt, as a new password does.
        let digit = first_digit.unwrap_or(0);
        let label = format!("{iterations} {salt_bytes} {digit} {} {user}", mechanism.name());
        let derive = |what: &str, len: usize| -> Vec<u8> {
            let block = |n: usize| self.sign(&format!("{what} {n} {label}")).as_ref().to_vec();
            (0..len).flat_map(block).take(len).collect()
        };
        let mut salt = derive("salt", salt_bytes);
        if let Some(first_digit) = first_digit {
            salt.iter_mut().for_each(|byte| *byte = BASE_36[usize::from(*byte) % BASE_36.len()]);
            salt[0] = first_digit;
        }
        Credential {
            salt,
            iterations,
            // A digest with no known preimage.
            stored_key: derive("stored", mechanism.key_bytes()),
            server_key: derive("server", mechanism.key_bytes()),
        }
    }

    fn sign(&self, message: &str) -> hmac::Tag {
        Mechanism::ScramSha512.hmac(&self.secret, message.as_bytes())
    }
}
