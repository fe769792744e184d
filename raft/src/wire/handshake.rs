//! Connection handshake between nodes: identification and version negotiation. The layout of its
//! two messages never changes.

use super::WireError;
use bytes::{BufMut, Bytes, BytesMut};
use millpond_runtime::{NodeId, Versions, codec::Reader};

/// Magic bytes of a handshake. Read as a frame length in any other protocol, they exceed the limit.
pub const MAGIC: [u8; 4] = *b"MPRG";
/// Magic bytes of a handshake response.
const RESPONSE_MAGIC: [u8; 4] = *b"MPRW";
/// Size of a handshake.
pub const HANDSHAKE_BYTES: usize = 60;
/// Size of a handshake response.
pub const HANDSHAKE_REPLY_BYTES: usize = 20;

/// The versions that this build supports.
pub const VERSIONS: Versions = Versions { oldest: 3, newest: 4 };

fn checked_versions(oldest: u32, newest: u32) -> Result<Versions, WireError> {
    if oldest == 0 || oldest > newest {
        return Err(WireError::Malformed(format!("versions from {oldest} to {newest}")));
    }
    Ok(Versions { oldest, newest })
}

/// First message on a connection, identifying both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// The cluster id. Nodes of other clusters are rejected.
    pub cluster: u64,
    /// The dialling node.
    pub from: NodeId,
    /// The intended recipient.
    pub to: NodeId,
    /// The target log directory. All replicas of a group are in log directories with the same
    /// number.
    pub log_dir: u32,
    /// Disk generation of the dialling node. The recipient may know of a newer one.
    pub disk_generation: u64,
    /// Id of the node start that produced this generation.
    pub start: u64,
}

impl Handshake {
    /// Encodes the handshake with the sender's supported versions.
    #[must_use]
    pub fn encode(&self, versions: Versions) -> Bytes {
        let mut out = BytesMut::with_capacity(HANDSHAKE_BYTES);
        out.put_slice(&MAGIC);
        out.put_u32_le(versions.oldest);
        out.put_u32_le(versions.newest);
        for n in [self.cluster, self.from.0, self.to.0] {
            out.put_u64_le(n);
        }
        out.put_u32_le(self.log_dir);
        out.put_u64_le(self.disk_generation);
        out.put_u64_le(self.start);
        with_checksum(out)
    }

    /// Decodes the [`HANDSHAKE_BYTES`] bytes written by [`Handshake::encode`].
    pub fn decode(bytes: &[u8]) -> Result<(Self, Versions), WireError> {
        let mut r = Reader::new(bytes);
        if r.take(4)? != MAGIC {
            return Err(WireError::UnexpectedPeer(
                "the handshake is not from a Millpond node".into(),
            ));
        }
        let (oldest, newest) = (r.u32()?, r.u32()?);
        let this = Self {
            cluster: r.u64()?,
            from: NodeId(r.u64()?),
            to: NodeId(r.u64()?),
            log_dir: r.u32()?,
            disk_generation: r.u64()?,
            start: r.u64()?,
        };
        check(bytes, r)?;
        Ok((this, checked_versions(oldest, newest)?))
    }
}

/// Response to the handshake of an accepted peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandshakeReply {
    /// The negotiated version. `None` if there is no common one, which ends the connection.
    pub version: Option<u32>,
    /// The versions the responding node supports.
    pub versions: Versions,
}

impl HandshakeReply {
    /// Creates the response to a peer that supports `theirs`.
    #[must_use]
    pub fn new(theirs: Versions, ours: Versions) -> Self {
        Self { version: theirs.common(ours), versions: ours }
    }

    /// Encodes the response.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HANDSHAKE_REPLY_BYTES);
        out.put_slice(&RESPONSE_MAGIC);
        for n in [self.version.unwrap_or(0), self.versions.oldest, self.versions.newest] {
            out.put_u32_le(n);
        }
        with_checksum(out)
    }

    /// Decodes the [`HANDSHAKE_REPLY_BYTES`] bytes written by [`HandshakeReply::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(bytes);
        if r.take(4)? != RESPONSE_MAGIC {
            return Err(WireError::UnexpectedPeer(
                "the handshake response is not from a Millpond node".into(),
            ));
        }
        let (version, oldest, newest) = (r.u32()?, r.u32()?, r.u32()?);
        check(bytes, r)?;
        Ok(Self {
            version: Some(version).filter(|version| *version > 0),
            versions: checked_versions(oldest, newest)?,
        })
    }

    /// Returns the negotiated version, checked against `ours`.
    pub fn agreed(&self, ours: Versions) -> Result<u32, WireError> {
        match self.version {
            Some(version) if (ours.oldest..=ours.newest).contains(&version) => Ok(version),
            Some(version) => Err(WireError::Malformed(format!(
                "the peer selected version {version}, but this node supports {ours}"
            ))),
            None => Err(version_mismatch(self.versions, ours)),
        }
    }
}

/// Returns the error for two nodes without a common protocol version.
pub(crate) fn version_mismatch(theirs: Versions, ours: Versions) -> WireError {
    let older = if theirs.newest < ours.oldest { "the peer" } else { "this node" };
    WireError::UnexpectedPeer(format!(
        "the peer supports protocol {theirs}, this node {ours}: upgrade {older} first, one \
         release at a time"
    ))
}

fn with_checksum(mut out: BytesMut) -> Bytes {
    out.put_u32_le(crc32fast::hash(&out));
    out.freeze()
}

/// Verifies the trailing checksum against the preceding bytes.
fn check(bytes: &[u8], mut r: Reader<'_>) -> Result<(), WireError> {
    let found = crc32fast::hash(&bytes[..r.at()]);
    let expected = r.u32()?;
    if expected == found { Ok(()) } else { Err(WireError::Checksum { expected, found }) }
}

#[cfg(test)]
mod tests;
