//! Names of collections, by MongoDB's rules, and the names of their topics.
//!
//! The topic of `shop.orders` is `shop.orders`. A byte that a topic's name cannot contain becomes
//! `--` and two upper-case hexadecimal digits: `shop.my orders` is `shop.my--20orders`. So does a
//! hyphen before another hyphen or before such a byte. A result that is too long is cut, and ends
//! with `--h` and 128 bits of the namespace's SHA-256. Different namespaces have different topics.

use super::{
    CatalogError,
    names::{NAME_BYTES_MAX, shorten},
};
use ring::digest::{SHA256, digest};
use std::{borrow::Cow, fmt};

/// Longest name of a database, in bytes.
const DATABASE_BYTES_MAX: usize = 63;
/// Longest namespace, in bytes.
const NAMESPACE_BYTES_MAX: usize = 255;
const HASH_MARK: &str = "--h";
const HASH_BYTES: usize = 16;
/// Bytes of an escaped name that remain before its hash.
const KEPT_BYTES: usize = NAME_BYTES_MAX - HASH_MARK.len() - 2 * HASH_BYTES;

/// The valid name of a collection together with its database: `<database>.<collection>`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Namespace {
    text: Box<str>,
    /// Position of the first dot.
    dot: usize,
}

impl Namespace {
    /// Joins both names. Fails with [`CatalogError::BadNamespace`] if either is invalid.
    pub fn new(database: &str, collection: &str) -> Result<Self, CatalogError> {
        Self::check_database(database)?;
        if database.len() + 1 + collection.len() > NAMESPACE_BYTES_MAX {
            return Err(bad(collection, "with its database it must have at most 255 bytes"));
        }
        if collection.is_empty() || collection.starts_with('.') {
            return Err(bad(collection, "a collection's name cannot be empty or start with `.`"));
        }
        if collection.contains(['$', '\0']) {
            return Err(bad(collection, "a collection's name cannot contain `$` or a null byte"));
        }
        Ok(Self { text: [database, ".", collection].concat().into(), dot: database.len() })
    }

    /// Parses `<database>.<collection>`.
    pub fn parse(text: &str) -> Result<Self, CatalogError> {
        let (database, collection) =
            text.split_once('.').ok_or_else(|| bad(text, "expected DATABASE.COLLECTION"))?;
        Self::new(database, collection)
    }

    /// Checks the name of a database.
    pub fn check_database(name: &str) -> Result<(), CatalogError> {
        if name.is_empty() || name.len() > DATABASE_BYTES_MAX {
            return Err(bad(name, "a database's name must have 1 to 63 bytes"));
        }
        if name.contains(['/', '\\', '.', ' ', '"', '$', '\0']) {
            let why = "a database's name cannot contain / \\ . \" $, a space or a null byte";
            return Err(bad(name, why));
        }
        Ok(())
    }

    /// The name of the database.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.text[..self.dot]
    }

    /// Whether the collection is in the database `config`, on which the server itself depends.
    pub(super) fn is_config(&self) -> bool {
        self.database() == "config"
    }

    /// The name of the collection within its database.
    #[must_use]
    pub fn collection(&self) -> &str {
        &self.text[self.dot + 1..]
    }

    /// Both names, joined by a dot.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The name of the collection's topic.
    #[must_use]
    pub fn topic(&self) -> Cow<'_, str> {
        let escaped = escape(&self.text);
        if escaped.len() <= NAME_BYTES_MAX {
            return escaped;
        }
        let hash = digest(&SHA256, self.text.as_bytes());
        let mut name = [&escaped[..KEPT_BYTES], HASH_MARK].concat();
        name.extend(hash.as_ref()[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")));
        Cow::Owned(name)
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns a text with which the topics of all collections of a database begin.
pub(super) fn topic_prefix(database: &str) -> String {
    let mut prefix = escape(&format!("{database}.")).into_owned();
    prefix.truncate(KEPT_BYTES);
    prefix
}

fn escape(text: &str) -> Cow<'_, str> {
    let bytes = text.as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_');
    let is_kept = |at: usize| {
        is_plain(&bytes[at]) || (bytes[at] == b'-' && bytes.get(at + 1).is_none_or(is_plain))
    };
    if (0..bytes.len()).all(is_kept) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(2 * bytes.len());
    for (at, byte) in bytes.iter().enumerate() {
        if is_kept(at) {
            escaped.push(char::from(*byte));
        } else {
            escaped.push_str(&format!("--{byte:02X}"));
        }
    }
    Cow::Owned(escaped)
}

fn bad(name: &str, why: &'static str) -> CatalogError {
    CatalogError::BadNamespace { name: shorten(name), why }
}
