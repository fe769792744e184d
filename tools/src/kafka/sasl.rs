//! The client's side of PLAIN (RFC 4616) and SCRAM (RFC 5802).

use crate::error::{Error, Result};
use base64::{Engine, prelude::BASE64_STANDARD as BASE64};
use ring::{digest, hmac, pbkdf2, rand};
use std::num::NonZeroU32;

/// Fewer iterations would help an eavesdropper, and more would only cost time.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4_096..=1_000_000;

#[derive(Clone, Copy)]
pub(super) struct Mechanism {
    pub(super) name: &'static str,
    /// `None` for PLAIN.
    scram: Option<(hmac::Algorithm, pbkdf2::Algorithm)>,
}

impl Mechanism {
    pub(super) fn of_name(wanted: &str) -> Option<Self> {
        let all = [
            ("PLAIN", None),
            ("SCRAM-SHA-256", Some((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256))),
            ("SCRAM-SHA-512", Some((hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512))),
        ];
        let (name, scram) = all.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
        Some(Self { name, scram })
    }
}

pub(super) struct Login {
    pub(super) mechanism: Mechanism,
    pub(super) user: String,
    pub(super) password: String,
}

impl Login {
    /// Logs in. `exchange` sends a message, and returns the server's response.
    pub(super) async fn run(
        &self,
        mut exchange: impl AsyncFnMut(String) -> Result<String>,
    ) -> Result {
        let Self { mechanism, user, password } = self;
        let Some((algorithm, derivation)) = mechanism.scram else {
            return exchange(format!("\0{user}\0{password}")).await.map(drop);
        };
        let random = rand::generate::<[u8; 32]>(&rand::SystemRandom::new());
        let nonce =
            BASE64.encode(random.map_err(|_| Error::fatal("no random numbers", ""))?.expose());
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let challenge = exchange(format!("n,,{first}")).await?;
        let (both, salt, iterations) = parse_challenge(&challenge, &nonce)
            .ok_or_else(|| Error::malformed("an invalid challenge of SCRAM"))?;
        let sign =
            |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes());
        let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
        let client_key = sign(&salted, "Client Key");
        let transcript = format!("{first},{challenge},c=biws,r={both}");
        let stored_key = digest::digest(algorithm.digest_algorithm(), client_key.as_ref());
        let signature = sign(stored_key.as_ref(), &transcript);
        let proof =
            Vec::from_iter(client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b));
        let last = exchange(format!("c=biws,r={both},p={}", BASE64.encode(proof))).await?;
        let expected = BASE64.encode(sign(sign(&salted, "Server Key").as_ref(), &transcript));
        if last.split(',').next().and_then(|it| it.strip_prefix("v=")) != Some(&expected) {
            return Err(Error::fatal("the broker does not know the password", "check its address"));
        }
        Ok(())
    }
}

fn parse_challenge<'a>(challenge: &'a str, nonce: &str) -> Option<(&'a str, Vec<u8>, NonZeroU32)> {
    let mut parts = challenge.split(',');
    let mut part = |name| parts.next()?.strip_prefix(name);
    let (both, salt) =
        (part("r=").filter(|it| it.starts_with(nonce))?, BASE64.decode(part("s=")?).ok()?);
    let iterations = part("i=")?.parse().ok().filter(|it| ITERATIONS.contains(it))?;
    Some((both, salt, NonZeroU32::new(iterations)?))
}
