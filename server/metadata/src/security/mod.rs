//! Authentication and authorization: stored credentials, SCRAM and ACLs.
//!
//! This module does no I/O and knows nothing about connections. Key derivation deliberately takes
//! milliseconds of CPU time, so callers run [`Credential::of_password`] and [`check_password`] off
//! the cores (`Rt::offload`).
//!
//! - `credential`: stored credentials
//! - `fake`: credentials for unknown users
//! - `scram`: the SCRAM exchange
//! - `base64`: the encoding that SCRAM uses
//! - `principal`: mapping of certificates to users
//! - [`acl`]: access control lists
//! - [`role`]: MongoDB's built-in roles

pub mod acl;
pub mod base64;
mod credential;
mod fake;
mod principal;
pub mod role;
mod scram;

pub use credential::{
    Credential, ITERATIONS_DEFAULT, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, PASSWORD_BYTES_MAX,
    SALT_BYTES_MAX, USER_BYTES_MAX, check_password, normalize_password,
};
pub use fake::FakeCredentials;
pub use principal::{PrincipalRules, Rule};
pub use scram::{MESSAGE_BYTES_MAX, Scram, ScramError};

use ring::rand::{SecureRandom, SystemRandom};

/// Returns cryptographically secure random bytes for salts, nonces and secrets.
///
/// Uses the operating system's generator, because `Rt::rand` is determined by a seed.
///
/// # Panics
///
/// If the system's generator fails, since no secret can be generated without it.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("cannot generate secrets: the system random number generator failed");
    bytes
}

/// Returns the first bytes of the SHA-256 of a principal, which stand for it in stored sessions.
#[must_use]
pub fn fingerprint(principal: &str) -> [u8; 8] {
    let hash = digest(principal);
    std::array::from_fn(|n| hash[n])
}

/// Returns the SHA-256 of a principal, which identifies it in lists of sessions.
#[must_use]
pub fn digest(principal: &str) -> [u8; 32] {
    let hash = ring::digest::digest(&ring::digest::SHA256, principal.as_bytes());
    std::array::from_fn(|n| hash.as_ref()[n])
}

/// Returns a fresh Base64-encoded SCRAM nonce.
#[must_use]
pub fn nonce() -> String {
    base64::encode(&random::<18>())
}
