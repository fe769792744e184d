//! Which parts of a document merge on their own, and as what.

use crate::version::{
    counter::{Amount, Share},
    marks::{DEPTH_MAX, Mark},
    stamp::Stamp,
    state::Version,
};
use millpond_bson::{Document, DocumentRef, ValueRef, key};
use millpond_query::{Error, Result};
use std::{borrow::Cow, collections::BTreeMap};

/// The number of counters and sets of a collection.
const DECLARED_MAX: usize = 100;
/// The number of fields of a map or elements of a set. A larger value is an atom.
const PARTS_MAX: usize = 50_000;

/// The parts of a dotted path. The top-level document has none.
pub(super) type Path<'a> = Vec<&'a [u8]>;

/// What a path is declared as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Set,
}

/// The counters and sets of a collection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    declared: Vec<(Vec<String>, Kind)>,
}

/// A value with its mark.
#[derive(Clone)]
pub(super) struct Marked<'a> {
    pub(super) value: ValueRef<'a>,
    pub(super) mark: Cow<'a, Mark>,
    /// The document's stamp, which the parts have if the mark does not fit the value.
    fallback: Stamp,
}

/// The parts of a value with their marks.
pub(super) enum Parts<'a> {
    /// A value that is only written as a whole.
    Atom,
    Map(Stamp, Keyed<&'a [u8], Marked<'a>>),
    Counter(Vec<Share>),
    /// The elements by their keys, so `1` and `1.0` are one element.
    Set(Stamp, Keyed<Vec<u8>, Element<'a>>),
}

/// An element of a set, and the writes that added it.
pub(super) struct Element<'a> {
    pub(super) value: ValueRef<'a>,
    pub(super) additions: Vec<Stamp>,
}

/// Items with distinct keys, in the order of their insertion.
pub(super) struct Keyed<K, V> {
    items: Vec<(K, V)>,
    positions: BTreeMap<K, usize>,
}

impl<K, V> Default for Keyed<K, V> {
    fn default() -> Self {
        Self { items: Vec::new(), positions: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, V> Keyed<K, V> {
    /// Adds an item. Returns false, without effect, if its key is present.
    fn insert(&mut self, key: K, item: V) -> bool {
        let is_new = !self.positions.contains_key(&key);
        if is_new {
            self.positions.insert(key.clone(), self.items.len());
            self.items.push((key, item));
        }
        is_new
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.positions.get(key).map(|&position| &self.items[position].1)
    }

    /// Returns each key with its item in both lists: first the keys of this list, then the others.
    pub(super) fn union<'s>(
        &'s self,
        other: &'s Self,
    ) -> impl Iterator<Item = (&'s K, [Option<&'s V>; 2])> {
        let ours = self.items.iter().map(|(key, item)| (key, [Some(item), other.get(key)]));
        let theirs = other.items.iter().filter(|(key, _)| self.get(key).is_none());
        ours.chain(theirs.map(|(key, item)| (key, [None, Some(item)])))
    }
}

impl<'a> Marked<'a> {
    /// Returns a top-level document with the marks of its version.
    pub(super) fn root(document: &'a Document, version: &'a Version) -> Self {
        let whole = Cow::Owned(Mark::Whole(version.stamp));
        let mark = version.marks.as_deref().map_or(whole, Cow::Borrowed);
        Self { value: ValueRef::Document(document.view()), mark, fallback: version.stamp }
    }

    /// Returns a value that one write made.
    pub(super) fn whole(value: ValueRef<'a>, stamp: Stamp) -> Self {
        Self { value, mark: Cow::Owned(Mark::Whole(stamp)), fallback: stamp }
    }

    /// The stamp of all parts if the mark has none for each.
    fn common_stamp(&self) -> Stamp {
        if let Mark::Whole(stamp) = *self.mark { stamp } else { self.fallback }
    }
}

impl Layout {
    /// Declares a dotted path as a counter or a set.
    pub(crate) fn declare(&mut self, path: &str, kind: Kind) -> Result<()> {
        let parts: Vec<String> = path.split('.').map(String::from).collect();
        let overlaps = |other: &Vec<String>| other.starts_with(&parts) || parts.starts_with(other);
        let problem = if parts.iter().any(|part| part.is_empty() || part.starts_with('$')) {
            "it is not a field path".into()
        } else if parts[0] == "_id" {
            "the _id cannot change".into()
        } else if parts.len() > DEPTH_MAX {
            format!("it has more than {DEPTH_MAX} parts")
        } else if self.declared.iter().any(|(other, _)| overlaps(other)) {
            "it overlaps another counter or set".into()
        } else if self.declared.len() == DECLARED_MAX {
            format!("the limit is {DECLARED_MAX} counters and sets")
        } else {
            self.declared.push((parts, kind));
            return Ok(());
        };
        Err(Error::bad_value(format!("'{path}' cannot be a counter or a set: {problem}")))
    }

    fn kind(&self, path: &[&[u8]]) -> Option<Kind> {
        let is_path =
            |parts: &[String]| parts.iter().map(String::as_bytes).eq(path.iter().copied());
        self.declared.iter().find(|(parts, _)| is_path(parts)).map(|(_, kind)| *kind)
    }

    /// Divides the value at `path` into its parts.
    pub(super) fn parts<'a>(&self, path: &[&[u8]], marked: &'a Marked<'_>) -> Parts<'a> {
        let parts = match (self.kind(path), marked.value) {
            (Some(Kind::Counter), value) => Amount::of(value).map(|it| counter(marked, it)),
            (Some(Kind::Set), ValueRef::Array(array)) => set(marked, array.as_document()),
            (None, ValueRef::Document(document)) if path.len() < DEPTH_MAX => map(marked, document),
            _ => None,
        };
        parts.unwrap_or(Parts::Atom)
    }
}

fn counter(marked: &Marked<'_>, amount: Amount) -> Parts<'static> {
    Parts::Counter(match &*marked.mark {
        Mark::Counter(shares) if !shares.is_empty() => shares.clone(),
        _ => vec![Share { stamp: marked.common_stamp(), amount }],
    })
}

fn set<'a>(marked: &Marked<'_>, array: DocumentRef<'a>) -> Option<Parts<'a>> {
    let count = Some(array.len()).filter(|count| *count <= PARTS_MAX)?;
    let (stamp, marks) = match &*marked.mark {
        Mark::Set(stamp, marks) if marks.len() == count => (*stamp, &marks[..]),
        _ => (marked.common_stamp(), &[][..]),
    };
    let mut elements = Keyed::default();
    for (position, (_, value)) in array.iter().enumerate() {
        let additions = marks.get(position).cloned().unwrap_or_else(|| vec![stamp]);
        elements.insert(key::encode(value), Element { value, additions });
    }
    Some(Parts::Set(stamp, elements))
}

/// Returns `None` for a document with too many fields or a repeated name.
fn map<'a>(marked: &'a Marked<'_>, document: DocumentRef<'a>) -> Option<Parts<'a>> {
    let count = Some(document.len()).filter(|count| *count <= PARTS_MAX)?;
    let (stamp, marks) = match &*marked.mark {
        Mark::Map(stamp, marks) if marks.len() == count => (*stamp, &marks[..]),
        _ => (marked.common_stamp(), &[][..]),
    };
    let mut fields = Keyed::default();
    for (position, (name, value)) in document.iter().enumerate() {
        let mark = marks.get(position).map_or(Cow::Owned(Mark::Whole(stamp)), Cow::Borrowed);
        let field = Marked { value, mark, fallback: marked.fallback };
        fields.insert(name.as_bytes(), field).then_some(())?;
    }
    Some(Parts::Map(stamp, fields))
}
