//! Server side of SCRAM (RFC 5802, RFC 7677), without channel binding, as in Kafka. Each side sends two messages; the password is never sent.
//!
//! ```text
//!   client: n,,n=user,r=NONCE                     server: r=NONCE+OURS,s=SALT,i=ITERATIONS
//!   client: c=biws,r=NONCE+OURS,p=PROOF           server: v=SIGNATURE
//! ```
//!
//! The exchange does not reveal whether a user exists: an unknown user gets a fake salt and fails at the end as with a wrong password. Names and passwords are compared as raw UTF-8, as in Kafka, without the SASLprep normalization of RFC 5802.

use super::{
    base64,
    credential::{Credential, Mechanism, Strangers, USER_BYTES_MAX, is_client_key},
};

/// Longest message of a client, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 2_048;
/// Longest nonce of a client, in bytes.
const NONCE_BYTES_MAX: usize = 256;

/// Reason why SCRAM authentication failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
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
    Wrong,
}

/// An exchange that waits for the client's second message.
#[derive(Debug)]
pub struct Scram {
    mechanism: Mechanism,
    user: String,
    credential: Credential,
    /// Whether `credential` belongs to a real user.
    known: bool,
    /// Accepted prefixes of the client-final message: `c=...,r=...`, and the variant of librdkafka before 2.6.1, which repeats the client nonce. Both end with the server nonce, which is what security depends on.
    expected: [String; 2],
    /// The first two messages, in the form covered by the signature.
    said: String,
}

impl Scram {
    /// Handles the client-first message and returns the exchange state and the server-first message.
    ///
    /// `nonce` must be fresh ([`super::nonce`]). `find` looks up a user's stored credential.
    pub fn begin(
        mechanism: Mechanism,
        client_first: &[u8],
        nonce: &str,
        strangers: &Strangers,
        find: impl FnOnce(&str) -> Option<Credential>,
    ) -> Result<(Self, Vec<u8>), Refused> {
        let First { header, bare, user, nonce: theirs } = first(text(client_first)?)?;
        let found = find(&user);
        let known = found.is_some();
        let credential = found.unwrap_or_else(|| strangers.credential(mechanism, &user));
        let answer = format!("r={theirs}{nonce},s={},i={}", base64::encode(&credential.salt), credential.iterations);
        let expected =
            [theirs, &format!("{theirs}{theirs}")].map(|theirs| format!("c={},r={theirs}{nonce}", base64::encode(header.as_bytes())));
        let said = format!("{bare},{answer}");
        Ok((Self { mechanism, user, credential, known, expected, said }, answer.into_bytes()))
    }

    /// Verifies the client-final message and returns the user name and the server-final message.
    pub fn finish(self, client_final: &[u8]) -> Result<(String, Vec<u8>), Refused> {
        let (without_proof, proof) = text(client_final)?.rsplit_once(",p=").ok_or(Refused::Malformed("missing proof"))?;
        // Optional extensions may appear between the nonce and the proof.
        let extensions = self
            .expected
            .iter()
            .find_map(|expected| without_proof.strip_prefix(&**expected).filter(|rest| rest.is_empty() || rest.starts_with(',')));
        check_extensions(extensions.ok_or(Refused::Malformed("nonce or channel binding mismatch"))?)?;
        let proof = base64::decode(proof).ok_or(Refused::Malformed("the proof is not valid base64"))?;
        if proof.len() != self.mechanism.key_bytes() {
            return Err(Refused::Malformed("the proof has the wrong length"));
        }
        let signed = format!("{},{without_proof}", self.said);
        let signature = self.mechanism.hmac(&self.credential.stored_key, signed.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let is_so = is_client_key(&self.credential, self.mechanism, &client_key);
        if !(is_so && self.known) {
            return Err(Refused::Wrong);
        }
        let shown = self.mechanism.hmac(&self.credential.server_key, signed.as_bytes());
        Ok((self.user, format!("v={}", base64::encode(shown.as_ref())).into_bytes()))
    }
}

struct First<'a> {
    /// The GS2 header: channel binding flag and authorization id.
    header: &'a str,
    /// The message without the GS2 header.
    bare: &'a str,
    user: String,
    nonce: &'a str,
}

fn text(message: &[u8]) -> Result<&str, Refused> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(Refused::Malformed("message too long"));
    }
    std::str::from_utf8(message).map_err(|_| Refused::Malformed("invalid UTF-8"))
}

fn first(message: &str) -> Result<First<'_>, Refused> {
    let mut parts = message.splitn(3, ',');
    let malformed = |why| Err(Refused::Malformed(why));
    // `y`: the client supports channel binding but assumes, correctly, that the server does not.
    match parts.next() {
        Some("n" | "y") => {}
        Some(binding) if binding.starts_with("p=") => return Err(Refused::Unsupported("channel binding")),
        _ => return malformed("the channel binding flag must be n, y or p"),
    }
    let (Some(acts_for), Some(bare)) = (parts.next(), parts.next()) else { return malformed("truncated message") };
    let header = &message[..message.len() - bare.len()];
    if bare.starts_with("m=") {
        return Err(Refused::Unsupported("a mandatory extension"));
    }
    let Some((name, rest)) = bare.strip_prefix("n=").and_then(|rest| rest.split_once(',')) else { return malformed("missing user name") };
    let user = name_of(name)?;
    match acts_for.strip_prefix("a=") {
        None if acts_for.is_empty() => {}
        None => return malformed("the authorization id must have the form a=..."),
        Some(other) if name_of(other)? == user => {}
        Some(_) => return Err(Refused::OtherUser),
    }
    let Some(rest) = rest.strip_prefix("r=") else { return malformed("missing nonce") };
    let end = rest.find(',').unwrap_or(rest.len());
    let (nonce, extensions) = rest.split_at(end);
    if nonce.is_empty() || nonce.len() > NONCE_BYTES_MAX || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
        return malformed("the nonce is empty, too long or not printable");
    }
    check_extensions(extensions)?;
    Ok(First { header, bare, user, nonce })
}

/// Unescapes a user name, in which `,` is written as `=2C` and `=` as `=3D`.
fn name_of(written: &str) -> Result<String, Refused> {
    let mut name = String::with_capacity(written.len());
    let mut rest = written;
    while let Some(at) = rest.find('=') {
        name.push_str(&rest[..at]);
        name.push(match rest.get(at + 1..at + 3) {
            Some("2C") => ',',
            Some("3D") => '=',
            _ => return Err(Refused::Malformed("invalid escape in the user name: expected =2C or =3D")),
        });
        rest = &rest[at + 3..];
    }
    name.push_str(rest);
    if name.is_empty() || name.len() > USER_BYTES_MAX || name.contains('\0') {
        return Err(Refused::Malformed("the user name is empty, too long or contains a NUL byte"));
    }
    Ok(name)
}

/// Validates extensions, each preceded by a comma. Optional ones are ignored, except Kafka's delegation tokens: ignoring those would authenticate the token's owner as a different user.
fn check_extensions(extensions: &str) -> Result<(), Refused> {
    let Some(extensions) = extensions.strip_prefix(',') else {
        return if extensions.is_empty() { Ok(()) } else { Err(Refused::Malformed("expected a comma before the extension")) };
    };
    for extension in extensions.split(',') {
        match extension.split_once('=') {
            Some(("m", _)) => return Err(Refused::Unsupported("a mandatory extension")),
            Some(("tokenauth", value)) if value != "false" => return Err(Refused::Unsupported("a delegation token")),
            Some((name, _)) if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic()) => {}
            _ => return Err(Refused::Malformed("missing or invalid extension name")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
