//! Dotted paths to fields, such as `items.0.price`.

use std::fmt;

use millpond_bson::{DEPTH_MAX, Str};

use crate::{Code, Result, error::fail};

/// A path of 1 to 200 field names. Recursion along a path is therefore bounded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(Box<[Str]>);

impl Path {
    /// Parses a path of a sort, projection or expression. No name is empty or starts with `$`.
    pub fn parse(text: impl AsRef<[u8]>) -> Result<Self> {
        match text.as_ref() {
            [] => fail!(40352, "a field path must not be empty"),
            [.., b'.'] => fail!(40353, "a field path must not end with '.'"),
            _ => {}
        }
        let path = Self::split(text)?;
        path.parts().iter().try_for_each(|part| check_field_name(part))?;
        Ok(path)
    }

    /// Splits a path of a filter or an update, in which any name is allowed.
    pub fn split(text: impl AsRef<[u8]>) -> Result<Self> {
        let parts = text.as_ref().split(|&byte| byte == b'.');
        if parts.clone().count() > DEPTH_MAX {
            fail!(Code::OVERFLOW, "a field path must not have more than {DEPTH_MAX} parts");
        }
        Ok(Self(parts.map(Str::from).collect()))
    }

    /// Returns the field names.
    pub fn parts(&self) -> &[Str] {
        &self.0
    }

    /// Returns the first name, which is that of a top-level field.
    pub fn top(&self) -> &Str {
        &self.0[0]
    }

    /// Returns whether this is the path `_id`.
    pub fn is_id(&self) -> bool {
        matches!(self.parts(), [name] if name == "_id")
    }

    /// Returns an estimate of the memory that the path owns.
    pub fn memory_bytes(&self) -> usize {
        self.0.iter().map(|part| 2 * size_of::<Str>() + part.len()).sum()
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0.join(&b'.')))
    }
}

/// Checks a name that a projection or an expression reads or writes.
pub(crate) fn check_field_name(name: &[u8]) -> Result<()> {
    let shown = || String::from_utf8_lossy(name);
    if name.is_empty() {
        fail!(15998, "a field name must not be empty");
    } else if is_operator(name) {
        fail!(16410, "the field name '{}' starts with '$'; use $getField or $setField", shown());
    } else if name.contains(&0) {
        fail!(16411, "a field name must not contain a null byte");
    } else if name.contains(&b'.') {
        fail!(16412, "the field name '{}' contains '.'; use $getField or $setField", shown());
    }
    Ok(())
}

/// Returns whether `name` starts with `$` and is not a field of a DBRef.
pub(crate) fn is_operator(name: &[u8]) -> bool {
    name.starts_with(b"$") && !matches!(name, b"$ref" | b"$id" | b"$db")
}

/// Returns the array index that `name` spells, without sign or leading zeros.
pub(crate) fn array_index(name: &[u8]) -> Option<usize> {
    match name {
        b"0" => Some(0),
        [b'1'..=b'9', rest @ ..] if rest.len() < 20 => str::from_utf8(name).ok()?.parse().ok(),
        _ => None,
    }
}
