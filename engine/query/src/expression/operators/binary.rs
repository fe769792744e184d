//! Binary data as text, for `$convert`.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use millpond_bson::SUBTYPE_UUID;

/// The positions of the hyphens in the text of a UUID.
const HYPHENS: [usize; 4] = [8, 13, 18, 23];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    /// The form of a UUID for a UUID, and base64 for anything else.
    Auto,
    Base64,
    Base64Url,
    Hex,
    Utf8,
    Uuid,
}

impl Format {
    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"auto" => Self::Auto,
            b"base64" => Self::Base64,
            b"base64url" => Self::Base64Url,
            b"hex" => Self::Hex,
            b"utf8" => Self::Utf8,
            b"uuid" => Self::Uuid,
            _ => return None,
        })
    }

    pub(super) fn encode(self, subtype: u8, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Auto | Self::Uuid if subtype == SUBTYPE_UUID && bytes.len() == 16 => {
                let mut text = to_hex(bytes).to_ascii_lowercase();
                HYPHENS.into_iter().for_each(|at| text.insert(at, '-'));
                Some(text)
            }
            Self::Uuid => None,
            Self::Auto | Self::Base64 => Some(STANDARD.encode(bytes)),
            Self::Base64Url => Some(URL_SAFE_NO_PAD.encode(bytes)),
            Self::Hex => Some(to_hex(bytes)),
            Self::Utf8 => String::from_utf8(bytes.to_vec()).ok(),
        }
    }

    pub(super) fn decode(self, subtype: u8, text: &str) -> Option<Vec<u8>> {
        match self {
            _ if (self == Self::Uuid) != (subtype == SUBTYPE_UUID) => None,
            Self::Uuid
                if text.len() == 36 && text.match_indices('-').map(|at| at.0).eq(HYPHENS) =>
            {
                from_hex(&text.replace('-', ""))
            }
            Self::Auto | Self::Uuid => None,
            Self::Base64 => STANDARD.decode(text).ok(),
            Self::Base64Url => URL_SAFE_NO_PAD.decode(text).or_else(|_| URL_SAFE.decode(text)).ok(),
            Self::Hex => from_hex(text),
            Self::Utf8 => Some(text.into()),
        }
    }
}

fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|[high, low]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect()
}
