//! Merges two concurrent states field by field.
//!
//! A pair holds first what belongs to the state with the higher stamp, then what belongs to the
//! other one. The result thus does not depend on which of them is the local state.

use super::layout::{Element, Keyed, Layout, Marked, Parts};
use crate::version::{
    counter::{self, Share},
    marks::{MARKS_BYTES_MAX, Mark},
    stamp::{Stamp, Vector},
    state::Versioned,
};
use millpond_bson::{ArrayBuilder, DOCUMENT_BYTES_MAX, Document, DocumentBuilder, Value};
use std::collections::BTreeMap;

/// The number of paths that a conflict lists.
const CONFLICTS_MAX: usize = 100;

/// The result of a merge.
pub(crate) struct Merged {
    pub(crate) document: Option<Document>,
    pub(crate) marks: Option<Mark>,
    /// The paths at which a value was discarded.
    pub(crate) fields: Vec<String>,
    /// Whether an update has undone a delete that did not see it.
    pub(crate) undoes_delete: bool,
}

/// Merges two concurrent states. Returns `None` if the result would exceed a limit.
pub(crate) fn merge(layout: &Layout, states: [&Versioned; 2]) -> Option<Merged> {
    let vectors = states.map(|state| &state.version.vector);
    let roots = states.map(|it| it.document.as_ref().map(|doc| Marked::root(doc, &it.version)));
    let mut merged =
        Merged { document: None, marks: None, fields: Vec::new(), undoes_delete: false };
    if let [Some(_), Some(_)] = &roots {
        let mut merger = Merger { layout, vectors, path: Vec::new(), conflicts: Vec::new() };
        let (Value::Document(document), mark) =
            merger.value(roots.each_ref().map(Option::as_ref))?
        else {
            return None;
        };
        let fits = document.byte_len() <= DOCUMENT_BYTES_MAX && mark.bytes() <= MARKS_BYTES_MAX;
        (merged.document, merged.marks) = (Some(document), Some(mark));
        merged.fields = merger.conflicts;
        return fits.then_some(merged);
    }
    for (side, root) in roots.into_iter().enumerate() {
        if let Some(root) = root.filter(|root| !root.mark.is_seen_by(vectors[1 - side])) {
            merged.document.clone_from(&states[side].document);
            (merged.marks, merged.undoes_delete) = (Some(root.mark.into_owned()), true);
        }
    }
    Some(merged)
}

struct Merger<'m> {
    layout: &'m Layout,
    vectors: [&'m Vector; 2],
    /// The path of the value that is being merged.
    path: Vec<Vec<u8>>,
    conflicts: Vec<String>,
}

type Pair<'p, T> = [Option<&'p T>; 2];

impl Merger<'_> {
    /// Merges the values at the current path. Returns `None` if the field is removed.
    fn value(&mut self, pair: Pair<'_, Marked<'_>>) -> Option<(Value, Mark)> {
        let is_id = matches!(&self.path[..], [name] if name == b"_id");
        match pair {
            [Some(a), Some(b)] if is_id || (a.value == b.value && a.mark == b.mark) => {
                return Some(copy(a));
            }
            [Some(only), None] if only.mark.is_seen_by(self.vectors[1]) => return None,
            [None, Some(only)] if only.mark.is_seen_by(self.vectors[0]) => return None,
            _ => {}
        }
        let path: Vec<&[u8]> = self.path.iter().map(Vec::as_slice).collect();
        let parts = pair.map(|marked| marked.map(|marked| self.layout.parts(&path, marked)));
        let merged = match parts {
            [Some(Parts::Map(s, a)), Some(Parts::Map(t, b))] => {
                Some(self.map(self.creation(s, t), &a, &b))
            }
            [Some(Parts::Map(s, a)), None] => Some(self.map(s, &a, &Keyed::default())),
            [None, Some(Parts::Map(t, b))] => Some(self.map(t, &Keyed::default(), &b)),
            [Some(Parts::Set(s, a)), Some(Parts::Set(t, b))] => {
                Some(self.set(self.creation(s, t), &a, &b))
            }
            [Some(Parts::Set(s, a)), None] => Some(self.set(s, &a, &Keyed::default())),
            [None, Some(Parts::Set(t, b))] => Some(self.set(t, &Keyed::default(), &b)),
            [Some(Parts::Counter(a)), Some(Parts::Counter(b))] => self.counter(pair, [&a, &b]),
            [Some(Parts::Counter(a)), None] => self.counter(pair, [&a, &[]]),
            [None, Some(Parts::Counter(b))] => self.counter(pair, [&[], &b]),
            _ => None,
        };
        merged.or_else(|| self.atom(pair))
    }

    /// Chooses one of the values: the one that the other state has not seen, else the later one.
    fn atom(&mut self, pair: Pair<'_, Marked<'_>>) -> Option<(Value, Mark)> {
        let [Some(a), Some(b)] = pair else { return pair[0].or(pair[1]).map(copy) };
        let is_new = [!a.mark.is_seen_by(self.vectors[1]), !b.mark.is_seen_by(self.vectors[0])];
        if is_new == [true; 2] && a.value != b.value && self.conflicts.len() < CONFLICTS_MAX {
            self.conflicts.push(String::from_utf8_lossy(&self.path.join(&b'.')).into_owned());
        }
        let keeps_first = (is_new[0], a.mark.latest()) >= (is_new[1], b.mark.latest());
        Some(copy(if keeps_first { a } else { b }))
    }

    /// Chooses the stamp of a map or set that both states have, as [`Self::atom`] does.
    fn creation(&self, a: Stamp, b: Stamp) -> Stamp {
        (!self.vectors[1].contains(a), a).max((!self.vectors[0].contains(b), b)).1
    }

    fn map<'a>(
        &mut self,
        stamp: Stamp,
        a: &Keyed<&'a [u8], Marked<'a>>,
        b: &Keyed<&'a [u8], Marked<'a>>,
    ) -> (Value, Mark) {
        let (mut document, mut marks) = (DocumentBuilder::new(), Vec::new());
        for (name, pair) in a.union(b) {
            self.path.push(name.to_vec());
            if let Some((value, mark)) = self.value(pair) {
                document.append(name, value);
                marks.push(mark);
            }
            self.path.pop();
        }
        (Value::Document(document.finish()), Mark::Map(stamp, marks))
    }

    fn set<'a>(
        &self,
        stamp: Stamp,
        a: &Keyed<Vec<u8>, Element<'a>>,
        b: &Keyed<Vec<u8>, Element<'a>>,
    ) -> (Value, Mark) {
        let (mut array, mut marks) = (ArrayBuilder::new(), Vec::new());
        for (_, pair) in a.union(b) {
            let additions = pair.map(|element| element.map_or(&[][..], |it| &it.additions));
            let additions = self.survivors(additions, |stamp| *stamp);
            if let Some(element) = pair[0].or(pair[1]).filter(|_| !additions.is_empty()) {
                array.push(element.value);
                marks.push(additions);
            }
        }
        (Value::Array(array.finish()), Mark::Set(stamp, marks))
    }

    /// Returns `None` if the shares have no finite sum.
    fn counter(&self, pair: Pair<'_, Marked<'_>>, shares: [&[Share]; 2]) -> Option<(Value, Mark)> {
        let merged = self.survivors(shares, |share| share.stamp);
        if merged.is_empty() {
            return None;
        }
        // A sum of doubles can differ by rounding from the value that was written.
        let unchanged = (0..2).find(|&side| shares[side] == merged).and_then(|side| pair[side]);
        let values: Vec<_> = pair.iter().flatten().map(|marked| marked.value).collect();
        let value = unchanged.map(|it| it.value).or_else(|| counter::total(&merged, &values))?;
        Some((value.to_value(), Mark::Counter(merged)))
    }

    /// Returns the items that both states have or that one has not seen, sorted by region.
    fn survivors<T: Copy>(&self, items: [&[T]; 2], stamp_of: impl Fn(&T) -> Stamp) -> Vec<T> {
        let mut by_region = BTreeMap::new();
        for side in 0..2 {
            for item in items[side] {
                let stamp = stamp_of(item);
                let is_shared = items[1 - side].iter().any(|other| stamp_of(other) == stamp);
                if is_shared || !self.vectors[1 - side].contains(stamp) {
                    by_region.entry(stamp.region).or_insert(*item);
                }
            }
        }
        by_region.into_values().collect()
    }
}

fn copy(marked: &Marked<'_>) -> (Value, Mark) {
    (marked.value.to_value(), marked.mark.clone().into_owned())
}
