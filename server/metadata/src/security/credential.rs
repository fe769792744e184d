//! Stored SCRAM credentials (RFC 5802, section 3). They contain neither the password nor anything
//! sufficient to log in.
//!
//! ```text
//!   salted password = PBKDF2(password, salt, iterations)
//!   client key = HMAC(salted password, "Client Key")      stored key = H(client key)
//!   server key = HMAC(salted password, "Server Key")
//! ```
//!
//! A client proves that it can derive the client key from the password. The stored key is enough to
//! verify that proof.

use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use std::{fmt, num::NonZeroU32};

/// Minimum iteration count, as in Kafka.
pub const ITERATIONS_MIN: u32 = 4_096;
/// Maximum iteration count, as in Kafka.
pub const ITERATIONS_MAX: u32 = 16_384;
/// Default iteration count.
pub const ITERATIONS_DEFAULT: u32 = 15_000;
/// Longest salt, in bytes.
pub const SALT_BYTES_MAX: usize = 128;
/// Longest name of a user, in bytes.
pub const USER_BYTES_MAX: usize = 255;
/// Longest password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1_024;

/// Length of a server-generated salt, in bytes.
///
/// MongoDB's C driver accepts no other length for SCRAM-SHA-256.
pub(super) const SALT_BYTES: usize = 28;

/// A SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mechanism {
    /// RFC 7677.
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
    /// RFC 5802, of a password that MongoDB's drivers have digested. Only they can use it.
    ScramSha1,
}

/// Returns the form of a password that MongoDB's drivers use (SASLprep, RFC 4013), if it differs.
#[must_use]
pub fn normalize_password(password: &[u8]) -> Option<Vec<u8>> {
    let prepared = stringprep::saslprep(std::str::from_utf8(password).ok()?).ok()?;
    (!prepared.is_empty() && prepared.as_bytes() != password).then(|| prepared.as_bytes().to_vec())
}

impl Mechanism {
    /// The mechanisms of all protocols, in order of preference.
    pub const ALL: [Self; 2] = [Self::ScramSha512, Self::ScramSha256];

    /// Returns the SASL mechanism name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::ScramSha1 => "SCRAM-SHA-1",
        }
    }

    /// Returns the mechanism with this SASL name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::ScramSha1]).find(|mechanism| mechanism.name() == name)
    }

    /// Returns the code used in the Kafka protocol, in which SCRAM-SHA-1 is unknown.
    #[must_use]
    pub fn number(self) -> i8 {
        match self {
            Self::ScramSha256 => 1,
            Self::ScramSha512 => 2,
            Self::ScramSha1 => 0,
        }
    }

    /// Returns the mechanism with this Kafka protocol code.
    #[must_use]
    pub fn of_number(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.number() == number)
    }

    /// Returns the key length, in bytes.
    #[must_use]
    pub fn key_bytes(self) -> usize {
        self.digest().output_len()
    }

    pub(super) fn digest(self) -> &'static digest::Algorithm {
        match self {
            Self::ScramSha256 => &digest::SHA256,
            Self::ScramSha512 => &digest::SHA512,
            Self::ScramSha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        }
    }

    pub(super) fn hmac(self, key: &[u8], message: &[u8]) -> hmac::Tag {
        let algorithm = match self {
            Self::ScramSha256 => hmac::HMAC_SHA256,
            Self::ScramSha512 => hmac::HMAC_SHA512,
            Self::ScramSha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), message)
    }

    fn pbkdf2(self) -> pbkdf2::Algorithm {
        match self {
            Self::ScramSha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::ScramSha512 => pbkdf2::PBKDF2_HMAC_SHA512,
            Self::ScramSha1 => pbkdf2::PBKDF2_HMAC_SHA1,
        }
    }
}

/// A user's stored credential for one mechanism.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Salt for key derivation, so that equal passwords yield different keys.
    pub salt: Vec<u8>,
    /// PBKDF2 iteration count, which sets the cost of a guess.
    pub iterations: u32,
    /// Key that verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Key that authenticates the server to the client.
    pub server_key: Vec<u8>,
}

/// Omits the keys, which are secret.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl Credential {
    /// Derives a credential from a password and a random salt. Takes milliseconds of CPU time.
    #[must_use]
    pub fn of_password(mechanism: Mechanism, password: &[u8], iterations: NonZeroU32) -> Self {
        // MongoDB's C driver wants four bytes less than a key has.
        let salt =
            super::random::<SALT_BYTES>()[..SALT_BYTES.min(mechanism.key_bytes() - 4)].to_vec();
        Self::of_salted(
            mechanism,
            &salted(mechanism, password, &salt, iterations),
            salt,
            iterations.get(),
        )
    }

    /// Builds a credential from a salted password, as sent by Kafka's tools.
    #[must_use]
    pub fn of_salted(mechanism: Mechanism, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Self {
        let client_key = mechanism.hmac(salted, b"Client Key");
        Self {
            salt,
            iterations,
            stored_key: digest::digest(mechanism.digest(), client_key.as_ref()).as_ref().to_vec(),
            server_key: mechanism.hmac(salted, b"Server Key").as_ref().to_vec(),
        }
    }

    /// Returns the reason why the credential is invalid, if it is.
    #[must_use]
    pub fn validation_error(&self, mechanism: Mechanism) -> Option<String> {
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&self.iterations) {
            return Some(format!(
                "{} iterations, expected {ITERATIONS_MIN} to {ITERATIONS_MAX}",
                self.iterations
            ));
        }
        if self.salt.is_empty() || self.salt.len() > SALT_BYTES_MAX {
            return Some(format!(
                "a salt of {} bytes, expected 1 to {SALT_BYTES_MAX}",
                self.salt.len()
            ));
        }
        let wanted = mechanism.key_bytes();
        let wrong =
            [&self.stored_key, &self.server_key].into_iter().find(|key| key.len() != wanted)?;
        Some(format!("a key of {} bytes, but {} requires {wanted}", wrong.len(), mechanism.name()))
    }
}

fn salted(mechanism: Mechanism, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
    let mut salted = vec![0; mechanism.key_bytes()];
    pbkdf2::derive(mechanism.pbkdf2(), iterations, salt, password, &mut salted);
    salted
}

/// Verifies a password with a constant-time comparison. Takes milliseconds of CPU time.
#[must_use]
pub fn check_password(credential: &Credential, mechanism: Mechanism, password: &[u8]) -> bool {
    let Some(iterations) = NonZeroU32::new(credential.iterations) else { return false };
    if password.len() > PASSWORD_BYTES_MAX {
        return false;
    }
    let salted = salted(mechanism, password, &credential.salt, iterations);
    let client_key = mechanism.hmac(&salted, b"Client Key");
    is_client_key(credential, mechanism, client_key.as_ref())
}

/// Verifies a client key against the stored key in constant time.
pub(super) fn is_client_key(
    credential: &Credential,
    mechanism: Mechanism,
    client_key: &[u8],
) -> bool {
    let presented = digest::digest(mechanism.digest(), client_key);
    // Compare HMACs under a random key, in constant time, so that timing does not reveal how many
    // bytes match.
    let key = hmac::Key::new(hmac::HMAC_SHA256, &super::random::<32>());
    hmac::verify(&key, presented.as_ref(), hmac::sign(&key, &credential.stored_key).as_ref())
        .is_ok()
}
