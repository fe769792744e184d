//! The client side of SCRAM-SHA-512 authentication (RFC 5802 and 7677), without channel binding.
//!
//! The password is never sent, and the server must prove that it has the user's credential.
//!
//! ```text
//!   client: n,,n=user,r=NONCE                     server: r=NONCE+THEIRS,s=SALT,i=ITERATIONS
//!   client: c=biws,r=NONCE+THEIRS,p=PROOF         server: v=SIGNATURE
//! ```

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::{
    digest, hmac, pbkdf2,
    rand::{SecureRandom, SystemRandom},
};
use std::{
    fmt,
    num::NonZeroU32,
    sync::{Arc, Mutex, MutexGuard},
};

/// The SASL mechanism name.
pub(crate) const MECHANISM: &str = "SCRAM-SHA-512";

/// Key length in bytes.
const KEY_BYTES: usize = 64;
/// Minimum accepted iteration count. Fewer would let an eavesdropper brute-force the password.
const ITERATIONS_MIN: u32 = 4_096;
/// Maximum accepted iteration count. Each iteration costs the client about a microsecond of CPU.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Maximum length of a server message, in bytes.
const MESSAGE_BYTES_MAX: usize = 4_096;
/// Random bytes of a nonce.
const NONCE_BYTES: usize = 18;
/// The GS2 header `n,,` in base64, meaning no channel binding.
const BINDING: &str = "c=biws";

/// A user name and password. Caches the salted password for later connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct User(Arc<Credentials>);

struct Credentials {
    name: String,
    password: String,
    derived: Mutex<Option<Derived>>,
}

/// Omits the password.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.0.name).finish_non_exhaustive()
    }
}

/// The salted password, which takes milliseconds to derive.
#[derive(Clone)]
struct Derived {
    salt: Vec<u8>,
    iterations: NonZeroU32,
    salted: [u8; KEY_BYTES],
}

/// The parsed server-first message.
struct Challenge {
    nonce: String,
    salt: Vec<u8>,
    iterations: NonZeroU32,
}

/// An exchange that waits for the server's first message.
pub(crate) struct Exchange {
    user: User,
    nonce: String,
    /// The first message without its header.
    bare: String,
}

/// An exchange that waits for the server-final message.
pub(crate) struct Proven {
    expected: hmac::Tag,
}

fn sign(key: &[u8], message: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, key), message)
}

impl User {
    pub(crate) fn new(name: String, password: String) -> Self {
        Self(Arc::new(Credentials { name, password, derived: Mutex::default() }))
    }

    /// Starts an exchange and returns it with the client-first message.
    pub(crate) fn begin(&self) -> Result<(Exchange, String), String> {
        let mut random = [0; NONCE_BYTES];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| "system random number generator failed".to_owned())?;
        Ok(self.begin_with(BASE64_STANDARD.encode(random)))
    }

    fn begin_with(&self, nonce: String) -> (Exchange, String) {
        let name = self.0.name.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={name},r={nonce}");
        let message = format!("n,,{bare}");
        (Exchange { user: self.clone(), nonce, bare }, message)
    }

    fn derived(&self) -> MutexGuard<'_, Option<Derived>> {
        self.0.derived.lock().expect("no code panics while it holds this lock")
    }

    /// Returns the salted password. Takes milliseconds unless it is cached.
    fn salted(&self, salt: &[u8], iterations: NonZeroU32) -> [u8; KEY_BYTES] {
        if let Some(cached) = &*self.derived()
            && cached.salt == salt
            && cached.iterations == iterations
        {
            return cached.salted;
        }
        let mut salted = [0; KEY_BYTES];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA512,
            iterations,
            salt,
            self.0.password.as_bytes(),
            &mut salted,
        );
        *self.derived() = Some(Derived { salt: salt.to_vec(), iterations, salted });
        salted
    }
}

impl Exchange {
    /// Processes the server-first message and returns the client-final message. May take
    /// milliseconds of CPU.
    pub(crate) fn prove(self, server_first: &[u8]) -> Result<(Proven, String), String> {
        let received = text(server_first)?;
        let Challenge { nonce, salt, iterations } = challenge(received, &self.nonce)?;
        let salted = self.user.salted(&salt, iterations);
        let client_key = sign(&salted, b"Client Key");
        let stored_key = digest::digest(&digest::SHA512, client_key.as_ref());
        let without_proof = format!("{BINDING},r={nonce}");
        let signed = format!("{},{received},{without_proof}", self.bare);
        let signature = sign(stored_key.as_ref(), signed.as_bytes());
        let proof: Vec<u8> =
            client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let expected = sign(sign(&salted, b"Server Key").as_ref(), signed.as_bytes());
        Ok((Proven { expected }, format!("{without_proof},p={}", BASE64_STANDARD.encode(proof))))
    }
}

impl Proven {
    /// Verifies the signature in the server-final message.
    pub(crate) fn check(&self, server_final: &[u8]) -> Result<(), String> {
        let received = text(server_final)?
            .strip_prefix("v=")
            .and_then(|v| BASE64_STANDARD.decode(v.split(',').next().unwrap_or(v)).ok());
        let received = received.ok_or("malformed SCRAM server-final message")?;
        if received == self.expected.as_ref() {
            Ok(())
        } else {
            Err("invalid SCRAM server signature: the server does not know the password".into())
        }
    }
}

fn text(message: &[u8]) -> Result<&str, String> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(format!(
            "SCRAM server message has {} bytes, the limit is {MESSAGE_BYTES_MAX}",
            message.len()
        ));
    }
    std::str::from_utf8(message).map_err(|_| "SCRAM server message is not valid UTF-8".into())
}

/// Parses `r=...,s=...,i=...`. Trailing optional extensions are ignored.
fn challenge(received: &str, nonce: &str) -> Result<Challenge, String> {
    let mut parts = received.split(',');
    let mut part = |name: &str| parts.next().and_then(|part| part.strip_prefix(name));
    let (Some(both), Some(salt), Some(iterations)) = (part("r="), part("s="), part("i=")) else {
        return Err("malformed SCRAM server-first message".into());
    };
    if !both.starts_with(nonce) || both.len() == nonce.len() {
        return Err("SCRAM server nonce does not extend the client nonce".into());
    }
    let salt = BASE64_STANDARD
        .decode(salt)
        .ok()
        .filter(|salt| !salt.is_empty())
        .ok_or("SCRAM salt is empty or not valid base64")?;
    let iterations = iterations
        .parse()
        .ok()
        .filter(|n| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(n))
        .and_then(NonZeroU32::new);
    let iterations = iterations.ok_or_else(|| {
        format!("SCRAM iteration count is not between {ITERATIONS_MIN} and {ITERATIONS_MAX}")
    })?;
    Ok(Challenge { nonce: both.to_owned(), salt, iterations })
}

#[cfg(test)]
mod tests;
