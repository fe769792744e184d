//! Strings and field names: bytes that are usually, but not always, UTF-8.

use std::{
    borrow::{Borrow, Cow},
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    ops::Deref,
};

use bytes::Bytes;

/// Returns `bytes` as a part of `owner`, in which they lie, or else as a copy.
pub(crate) fn share(bytes: &[u8], owner: Option<&Bytes>) -> Bytes {
    owner.map_or_else(|| Bytes::copy_from_slice(bytes), |owner| owner.slice_ref(bytes))
}

/// A borrowed string. It dereferences to its bytes, and compares with anything that has bytes.
#[derive(Clone, Copy, Default)]
pub struct StrRef<'a> {
    bytes: &'a [u8],
    owner: Option<&'a Bytes>,
}

impl<'a> StrRef<'a> {
    #[inline]
    pub(crate) fn within(bytes: &'a [u8], owner: Option<&'a Bytes>) -> Self {
        Self { bytes, owner }
    }

    /// Returns the bytes.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the text if it is valid UTF-8.
    #[inline]
    pub fn as_str(self) -> Option<&'a str> {
        str::from_utf8(self.bytes).ok()
    }

    /// Returns the text, with U+FFFD in place of invalid UTF-8.
    pub fn to_str_lossy(self) -> Cow<'a, str> {
        String::from_utf8_lossy(self.bytes)
    }
}

impl<'a> From<&'a [u8]> for StrRef<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::within(bytes, None)
    }
}

impl<'a> From<&'a str> for StrRef<'a> {
    fn from(text: &'a str) -> Self {
        text.as_bytes().into()
    }
}

/// An owned string. It dereferences to its bytes, and compares with anything that has bytes.
#[derive(Clone, Default)]
pub struct Str(Bytes);

impl Str {
    /// Wraps a constant without allocating.
    pub const fn from_static(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }

    /// Borrows the string.
    #[inline]
    pub fn view(&self) -> StrRef<'_> {
        StrRef::within(&self.0, Some(&self.0))
    }

    /// Returns the bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the bytes without copying.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Returns the text if it is valid UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        self.view().as_str()
    }

    /// Returns the text, with U+FFFD in place of invalid UTF-8.
    pub fn to_str_lossy(&self) -> Cow<'_, str> {
        self.view().to_str_lossy()
    }
}

impl From<StrRef<'_>> for Str {
    fn from(text: StrRef<'_>) -> Self {
        Self(share(text.bytes, text.owner))
    }
}

impl From<&[u8]> for Str {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<&str> for Str {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl From<String> for Str {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<Vec<u8>> for Str {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<Bytes> for Str {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

macro_rules! behave_as_bytes {
    ($string:ty) => {
        impl Deref for $string {
            type Target = [u8];

            #[inline]
            fn deref(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl AsRef<[u8]> for $string {
            #[inline]
            fn as_ref(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl Borrow<[u8]> for $string {
            fn borrow(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl<T: AsRef<[u8]> + ?Sized> PartialEq<T> for $string {
            fn eq(&self, other: &T) -> bool {
                self.as_bytes() == other.as_ref()
            }
        }

        impl Eq for $string {}

        impl PartialOrd for $string {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $string {
            fn cmp(&self, other: &Self) -> Ordering {
                self.as_bytes().cmp(other.as_bytes())
            }
        }

        impl Hash for $string {
            fn hash<H: Hasher>(&self, state: &mut H) {
                self.as_bytes().hash(state);
            }
        }

        impl fmt::Display for $string {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.to_str_lossy())
            }
        }

        impl fmt::Debug for $string {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.to_str_lossy(), f)
            }
        }
    };
}

behave_as_bytes!(Str);
behave_as_bytes!(StrRef<'_>);
