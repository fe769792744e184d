//! Server side of SCRAM (RFC 5802, RFC 7677), without channel binding, as in Kafka. Each side sends
//! two messages; the password is never sent.
//!
//! ```text
//!   client: n,,n=user,r=NONCE                     server: r=NONCE+OURS,s=SALT,i=ITERATIONS
//!   client: c=biws,r=NONCE+OURS,p=PROOF           server: v=SIGNATURE
//! ```
//!
//! The exchange does not reveal whether a user exists: an unknown user gets a fake salt and fails
//! at the end as with a wrong password. Names and passwords are compared as raw UTF-8, as in Kafka,
//! without the SASLprep normalization of RFC 5802.

use super::{
    base64,
    credential::{Credential, Mechanism, USER_BYTES_MAX, is_client_key},
    fake::FakeCredentials,
};

/// Longest message of a client, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 2_048;
/// Longest nonce of a client, in bytes.
const NONCE_BYTES_MAX: usize = 256;

/// Reason why SCRAM authentication failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message is not valid SCRAM.
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    /// The client requested an unsupported feature.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// The authorization id differs from the user name.
    #[error("the authorization id must match the user name")]
    OtherUser,
    /// The user is unknown or the password is wrong.
    #[error("the name or the password is wrong")]
    InvalidCredentials,
}

/// An exchange that waits for the client's second message.
#[derive(Debug)]
pub struct Scram {
    mechanism: Mechanism,
    user: String,
    credential: Credential,
    /// Whether `credential` belongs to a real user.
    known: bool,
    /// Accepted prefixes of the client-final message: `c=...,r=...`, and the variant of librdkafka
    /// before 2.6.1, which repeats the client nonce. Both end with the server nonce, which is what
    /// security depends on.
    expected: [String; 2],
    /// The first two messages, in the form covered by the signature.
    transcript: String,
}

impl Scram {
    /// Handles the client-first message and returns the exchange state and the server-first
    /// message.
    ///
    /// `nonce` must be fresh ([`super::nonce`]). `find` looks up a user's stored credential.
    pub fn begin(
        mechanism: Mechanism,
        client_first: &[u8],
        nonce: &str,
        fakes: &FakeCredentials,
        find: impl FnOnce(&str) -> Option<Credential>,
    ) -> Result<(Self, Vec<u8>), ScramError> {
        let ClientFirst { header, bare, user, nonce: theirs } =
            parse_client_first(text(client_first)?)?;
        let found = find(&user);
        let known = found.is_some();
        // Derived for known users too, so that both responses take equally long.
        let fake = fakes.credential(mechanism, &user);
        let credential = found.unwrap_or(fake);
        let server_first = format!(
            "r={theirs}{nonce},s={},i={}",
            base64::encode(&credential.salt),
            credential.iterations
        );
        let expected = [theirs, &format!("{theirs}{theirs}")]
            .map(|theirs| format!("c={},r={theirs}{nonce}", base64::encode(header.as_bytes())));
        let transcript = format!("{bare},{server_first}");
        Ok((
            Self { mechanism, user, credential, known, expected, transcript },
            server_first.into_bytes(),
        ))
    }

    /// Replaces the name that [`Scram::finish`] returns, for a user that is stored under another.
    #[must_use]
    pub fn with_user(self, user: String) -> Self {
        Self { user, ..self }
    }

    /// Verifies the client-final message and returns the user name and the server-final message.
    pub fn finish(self, client_final: &[u8]) -> Result<(String, Vec<u8>), ScramError> {
        let (without_proof, proof) =
            text(client_final)?.rsplit_once(",p=").ok_or(ScramError::Malformed("missing proof"))?;
        // Optional extensions may appear between the nonce and the proof.
        let extensions = self.expected.iter().find_map(|expected| {
            without_proof
                .strip_prefix(&**expected)
                .filter(|rest| rest.is_empty() || rest.starts_with(','))
        });
        check_extensions(
            extensions.ok_or(ScramError::Malformed("nonce or channel binding mismatch"))?,
        )?;
        let proof =
            base64::decode(proof).ok_or(ScramError::Malformed("the proof is not valid base64"))?;
        if proof.len() != self.mechanism.key_bytes() {
            return Err(ScramError::Malformed("the proof has the wrong length"));
        }
        let signed = format!("{},{without_proof}", self.transcript);
        let signature = self.mechanism.hmac(&self.credential.stored_key, signed.as_bytes());
        let client_key: Vec<u8> =
            proof.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let is_valid = is_client_key(&self.credential, self.mechanism, &client_key);
        if !(is_valid && self.known) {
            return Err(ScramError::InvalidCredentials);
        }
        let server_signature = self.mechanism.hmac(&self.credential.server_key, signed.as_bytes());
        Ok((self.user, format!("v={}", base64::encode(server_signature.as_ref())).into_bytes()))
    }
}

struct ClientFirst<'a> {
    /// The GS2 header: channel binding flag and authorization id.
    header: &'a str,
    /// The message without the GS2 header.
    bare: &'a str,
    user: String,
    nonce: &'a str,
}

fn text(message: &[u8]) -> Result<&str, ScramError> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(ScramError::Malformed("message too long"));
    }
    std::str::from_utf8(message).map_err(|_| ScramError::Malformed("invalid UTF-8"))
}

fn parse_client_first(message: &str) -> Result<ClientFirst<'_>, ScramError> {
    let mut parts = message.splitn(3, ',');
    let malformed = |why| Err(ScramError::Malformed(why));
    // `y`: the client supports channel binding but assumes, correctly, that the server does not.
    match parts.next() {
        Some("n" | "y") => {}
        Some(binding) if binding.starts_with("p=") => {
            return Err(ScramError::Unsupported("channel binding"));
        }
        _ => return malformed("the channel binding flag must be n, y or p"),
    }
    let (Some(authzid), Some(bare)) = (parts.next(), parts.next()) else {
        return malformed("truncated message");
    };
    let header = &message[..message.len() - bare.len()];
    if bare.starts_with("m=") {
        return Err(ScramError::Unsupported("a mandatory extension"));
    }
    let Some((name, rest)) = bare.strip_prefix("n=").and_then(|rest| rest.split_once(',')) else {
        return malformed("missing user name");
    };
    let user = name_of(name)?;
    match authzid.strip_prefix("a=") {
        None if authzid.is_empty() => {}
        None => return malformed("the authorization id must have the form a=..."),
        Some(other) if name_of(other)? == user => {}
        Some(_) => return Err(ScramError::OtherUser),
    }
    let Some(rest) = rest.strip_prefix("r=") else { return malformed("missing nonce") };
    let end = rest.find(',').unwrap_or(rest.len());
    let (nonce, extensions) = rest.split_at(end);
    if nonce.is_empty()
        || nonce.len() > NONCE_BYTES_MAX
        || !nonce.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return malformed("the nonce is empty, too long or not printable");
    }
    check_extensions(extensions)?;
    Ok(ClientFirst { header, bare, user, nonce })
}

/// Unescapes a user name, in which `,` is written as `=2C` and `=` as `=3D`.
fn name_of(written: &str) -> Result<String, ScramError> {
    let mut name = String::with_capacity(written.len());
    let mut rest = written;
    while let Some(at) = rest.find('=') {
        name.push_str(&rest[..at]);
        name.push(match rest.get(at + 1..at + 3) {
            Some("2C") => ',',
            Some("3D") => '=',
            _ => {
                return Err(ScramError::Malformed(
                    "invalid escape in the user name: expected =2C or =3D",
                ));
            }
        });
        rest = &rest[at + 3..];
    }
    name.push_str(rest);
    if name.is_empty() || name.len() > USER_BYTES_MAX || name.contains('\0') {
        return Err(ScramError::Malformed(
            "the user name is empty, too long or contains a NUL byte",
        ));
    }
    Ok(name)
}

/// Validates extensions, each preceded by a comma. Optional ones are ignored, except Kafka's
/// delegation tokens: ignoring those would authenticate the token's owner as a different user.
fn check_extensions(extensions: &str) -> Result<(), ScramError> {
    let Some(extensions) = extensions.strip_prefix(',') else {
        return if extensions.is_empty() {
            Ok(())
        } else {
            Err(ScramError::Malformed("expected a comma before the extension"))
        };
    };
    for extension in extensions.split(',') {
        match extension.split_once('=') {
            Some(("m", _)) => return Err(ScramError::Unsupported("a mandatory extension")),
            Some(("tokenauth", value)) if value != "false" => {
                return Err(ScramError::Unsupported("a delegation token"));
            }
            Some((name, _))
                if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic()) => {}
            _ => return Err(ScramError::Malformed("missing or invalid extension name")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
