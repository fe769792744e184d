//! Frames: messages that are compressed by zstd, and encrypted and authenticated by AES-256-GCM.
//!
//! ```text
//!   frame        | length of the rest u32 | nonce 12 | ciphertext | tag 16 |
//!   descriptor   | "MPBK" | version u32 | cluster u64 | salt 16 | check 32 | CRC-32C u32 |
//! ```
//!
//! Integers are little-endian. The key of the frames is the HMAC-SHA-256 of the descriptor's first
//! 32 bytes, so each repository has its own. A frame does not depend on its place: merging copies
//! it as it is. Its message says where it belongs.

use crate::error::{Error, Result};
use bytes::{Buf, Bytes};
use prost::Message;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};

/// The secret of a repository.
pub type Key = [u8; 32];

/// The name of the descriptor.
pub(crate) const DESCRIPTOR: &str = "repository";
const MAGIC: &[u8] = b"MPBK";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 32;
const LENGTH_BYTES: usize = 4;
const ZSTD_LEVEL: i32 = 1;

/// Returns a random key.
#[must_use]
pub fn new_key() -> Key {
    random()
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}

/// Seals and opens the frames of one repository.
pub struct Cipher {
    key: LessSafeKey,
    descriptor: Bytes,
    cluster: u64,
}

impl Cipher {
    /// Returns the cipher of a new repository.
    pub(crate) fn create(key: &Key, cluster: u64) -> Self {
        let head =
            [MAGIC, &VERSION.to_le_bytes(), &cluster.to_le_bytes(), &random::<16>()].concat();
        Self::derive(key, &head, cluster)
    }

    fn derive(key: &Key, head: &[u8], cluster: u64) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, key);
        let derive = |purpose: &[u8]| hmac::sign(&master, &[purpose, head].concat());
        let mut descriptor = [head, derive(b"check").as_ref()].concat();
        descriptor.extend(crc32c::crc32c(&descriptor).to_le_bytes());
        let key = UnboundKey::new(&AES_256_GCM, derive(b"frames").as_ref());
        let key = LessSafeKey::new(key.expect("a digest has the length of a key"));
        Self { key, descriptor: descriptor.into(), cluster }
    }

    /// Returns the cipher of the repository that has this descriptor.
    pub(crate) fn of(key: &Key, descriptor: &[u8]) -> Result<Self> {
        let is_whole =
            |(rest, crc): &(&[u8], &[u8; 4])| crc32c::crc32c(rest).to_le_bytes() == **crc;
        let (rest, _) = (descriptor.split_last_chunk().filter(is_whole))
            .filter(|(rest, _)| rest.len() >= HEAD_BYTES && rest.starts_with(MAGIC))
            .ok_or_else(|| Error::damaged(DESCRIPTOR, "its checksum is wrong"))?;
        let mut fields = &rest[MAGIC.len()..];
        let (version, cluster) = (fields.get_u32_le(), fields.get_u64_le());
        if version != VERSION {
            let why =
                format!("the repository has the format {version}, which needs a newer release");
            return Err(Error::Refused(why));
        }
        let cipher = Self::derive(key, &rest[..HEAD_BYTES], cluster);
        if cipher.descriptor == descriptor { Ok(cipher) } else { Err(Error::WrongKey) }
    }

    pub(crate) fn descriptor(&self) -> Bytes {
        self.descriptor.clone()
    }

    /// The id of the cluster that writes to the repository.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Returns the frame of a message.
    #[must_use]
    pub fn seal(&self, message: &impl Message) -> Vec<u8> {
        let packed = zstd::bulk::compress(&message.encode_to_vec(), ZSTD_LEVEL);
        let (packed, nonce) = (packed.expect("zstd fails only without memory"), random());
        let length = (NONCE_LEN + packed.len() + AES_256_GCM.tag_len()) as u32;
        let mut frame = Vec::with_capacity(LENGTH_BYTES + length as usize);
        frame.extend(length.to_le_bytes().into_iter().chain(nonce));
        frame.extend_from_slice(&packed);
        let (nonce, body) = (Nonce::assume_unique_for_key(nonce), LENGTH_BYTES + NONCE_LEN);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut frame[body..]);
        frame.extend_from_slice(tag.expect("a frame is shorter than 64 GiB").as_ref());
        frame
    }

    /// Returns the message in a frame of the object `name`.
    pub(crate) fn open<M: Message + Default>(&self, name: &str, frame: &[u8]) -> Result<M> {
        let changed = || Error::damaged(name, "its bytes are not those that were written");
        let rest = frame.get(LENGTH_BYTES..).ok_or_else(changed)?;
        let (nonce, sealed) = rest.split_first_chunk().ok_or_else(changed)?;
        let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let packed = self.key.open_in_place(nonce, Aad::empty(), &mut sealed);
        let packed = packed.map_err(|_| changed())?;
        let size = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
        let size = size.and_then(|size| u32::try_from(size).ok()).ok_or_else(changed)?;
        let plain = zstd::bulk::decompress(packed, size as usize);
        let plain = plain.map_err(|why| Error::damaged(name, why))?;
        M::decode(Bytes::from(plain)).map_err(|why| Error::damaged(name, why))
    }
}

/// Removes the first frame from a part of the object `name`.
pub(crate) fn take_frame(name: &str, rest: &mut Bytes) -> Result<Bytes> {
    let length = rest.first_chunk().map(|it| LENGTH_BYTES + u32::from_le_bytes(*it) as usize);
    let length = length.filter(|length| *length <= rest.len());
    Ok(rest.split_to(length.ok_or_else(|| Error::damaged(name, "it ends within a frame"))?))
}
