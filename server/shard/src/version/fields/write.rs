//! The marks after a local write, found by comparing the document before and after it.

use super::layout::{Layout, Marked, Parts, Path};
use crate::version::{
    counter::{Amount, Share},
    marks::{MARKS_BYTES_MAX, Mark},
    stamp::Stamp,
    state::Version,
};
use millpond_bson::{Document, ValueRef, key};

/// Returns the marks of `after`, or `None` if all of it has `stamp`.
pub(crate) fn written(
    layout: &Layout,
    before: &Document,
    version: &Version,
    after: &Document,
    stamp: Stamp,
) -> Option<Mark> {
    let writer = Writer { layout, stamp };
    let (before, after) = (Marked::root(before, version), ValueRef::Document(after.view()));
    let Mark::Map(_, fields) = writer.changed(&mut Path::new(), &before, after) else {
        return None;
    };
    let mut mark = Mark::Map(stamp, fields);
    if mark.bytes() > MARKS_BYTES_MAX {
        coarsen(&mut mark, stamp);
    }
    (mark.bytes() <= MARKS_BYTES_MAX).then_some(mark)
}

/// Marks all sets as rewritten by `stamp`, which takes no space per element.
fn coarsen(mark: &mut Mark, stamp: Stamp) {
    match mark {
        Mark::Map(_, fields) => fields.iter_mut().for_each(|field| coarsen(field, stamp)),
        Mark::Set(..) => *mark = Mark::Whole(stamp),
        Mark::Whole(_) | Mark::Counter(_) => {}
    }
}

struct Writer<'l> {
    layout: &'l Layout,
    stamp: Stamp,
}

impl Writer<'_> {
    /// Returns the mark of the value at `path` that replaces `before`.
    fn changed<'a>(&self, path: &mut Path<'a>, before: &Marked<'_>, after: ValueRef<'a>) -> Mark {
        let new = Marked::whole(after, self.stamp);
        match (self.layout.parts(path, before), self.layout.parts(path, &new), after) {
            (Parts::Map(created, old), Parts::Map(..), ValueRef::Document(document)) => {
                let fields = document.iter().map(|(name, value)| {
                    path.push(name.as_bytes());
                    let mark = match old.get(&name.as_bytes()) {
                        Some(field) if field.value == value => field.mark.clone().into_owned(),
                        Some(field) => self.changed(path, field, value),
                        None => Mark::Whole(self.stamp),
                    };
                    path.pop();
                    mark
                });
                Mark::Map(created, fields.collect())
            }
            (Parts::Set(created, old), Parts::Set(..), ValueRef::Array(array)) => {
                let additions = array.iter().map(|value| {
                    let element = old.get(&key::encode(value));
                    element.map_or_else(|| vec![self.stamp], |it| it.additions.clone())
                });
                Mark::Set(created, additions.collect())
            }
            (Parts::Counter(shares), Parts::Counter(_), _) => {
                let amount = |value| Amount::of(value).unwrap_or_default();
                Mark::Counter(self.add(shares, amount(after).minus(amount(before.value))))
            }
            _ => Mark::Whole(self.stamp),
        }
    }

    /// Adds `amount` to the share of the writer's region.
    fn add(&self, mut shares: Vec<Share>, amount: Amount) -> Vec<Share> {
        let stamp = self.stamp;
        match shares.binary_search_by_key(&stamp.region, |share| share.stamp.region) {
            Ok(index) => shares[index] = Share { stamp, amount: shares[index].amount.plus(amount) },
            Err(index) => shares.insert(index, Share { stamp, amount }),
        }
        shares
    }
}
