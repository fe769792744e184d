//! What a parsed specification depends on: fields of its document, and state of its statement.

use std::ops::BitOr;

use millpond_bson::Str;

use crate::Path;

/// The most names that [`Fields`] lists. An index has fewer.
const NAMES_MAX: usize = 64;

/// A set of top-level fields. A set that outgrows its list becomes that of all fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fields(Option<Vec<Str>>);

impl Fields {
    /// The whole document.
    pub const ALL: Self = Self(None);
    /// No field.
    pub const NONE: Self = Self(Some(Vec::new()));

    /// Returns the names in ascending order, or `None` for the whole document.
    pub fn names(&self) -> Option<&[Str]> {
        self.0.as_deref()
    }

    /// Adds a field.
    pub fn insert(&mut self, name: &Str) {
        let Some(names) = &mut self.0 else { return };
        match names.binary_search(name) {
            Ok(_) => {}
            Err(_) if names.len() == NAMES_MAX => *self = Self::ALL,
            Err(index) => names.insert(index, name.clone()),
        }
    }

    /// Adds the field with which a path begins.
    pub(crate) fn insert_path(&mut self, path: &Path) {
        self.insert(path.top());
    }
}

impl FromIterator<Str> for Fields {
    fn from_iter<I: IntoIterator<Item = Str>>(names: I) -> Self {
        let mut fields = Self::NONE;
        names.into_iter().for_each(|name| fields.insert(&name));
        fields
    }
}

/// What a specification uses besides its document. The parser notes it, because the parsed form
/// has constants in place of variables and times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uses(u8);

impl Uses {
    /// `$rand`, `$sampleRate` or `$sample`.
    pub(crate) const RANDOM: Self = Self(1);
    /// `$$NOW`.
    pub(crate) const NOW: Self = Self(2);
    /// What only the router has: variables, the cluster time, other collections, a find's filter.
    pub(crate) const ROUTER: Self = Self(4);
    /// `$meta`.
    pub(crate) const METADATA: Self = Self(8);
    /// `$text`.
    pub(crate) const TEXT: Self = Self(16);
    /// `$near`, which only the first stage can have.
    pub(crate) const NEAR: Self = Self(32);

    pub(crate) fn has_any(self, of: Self) -> bool {
        self.0 & of.0 != 0
    }
}

impl BitOr for Uses {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
