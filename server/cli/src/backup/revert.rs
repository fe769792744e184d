//! Decides what an undo does to one document: a three-way merge of its versions. No I/O.

use millpond_bson::{Document, DocumentBuilder, DocumentRef, ValueRef, doc};
use std::collections::BTreeMap;

/// What an undo does to a document that a mistake has changed.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Reverted {
    /// The document as it is to be; `None` if it is to be absent.
    pub(super) document: Option<Document>,
    /// Whether a later change stays in the place of something that the mistake has changed.
    pub(super) has_conflict: bool,
}

/// Takes back the change from `before` to `after` in the document as it is `now`.
///
/// A field that has changed again since keeps its present value. An array counts as one value.
pub(super) fn revert(
    before: Option<&Document>,
    after: Option<&Document>,
    now: Option<&Document>,
) -> Reverted {
    let [before, after, now] = [before, after, now].map(|it| it.map(ValueRef::from));
    let (mut holder, mut has_conflict) = (DocumentBuilder::new(), false);
    append(&mut holder, b"", [before, after, now], &mut has_conflict);
    let document =
        holder.finish().first().and_then(|(_, it)| Some(it.as_document()?.to_document()));
    Reverted { document, has_conflict }
}

/// Whether two values have the same type and bytes. A query would take 1 and 1.0 for equal.
pub(super) fn is_same(a: Option<ValueRef<'_>>, b: Option<ValueRef<'_>>) -> bool {
    let encode = |value: ValueRef<'_>| doc! {"": value}.into_bytes();
    a.map(encode) == b.map(encode)
}

fn append(
    to: &mut DocumentBuilder,
    name: &[u8],
    versions: [Option<ValueRef<'_>>; 3],
    has_conflict: &mut bool,
) {
    let [before, after, now] = versions;
    let name = String::from_utf8_lossy(name);
    let kept = match versions.map(|it| it?.as_document()) {
        _ if is_same(after, now) => before,
        _ if is_same(before, after) || is_same(before, now) => now,
        [Some(before), Some(after), Some(now)] => {
            to.append(&*name, merge([before, after, now], has_conflict));
            None
        }
        _ => {
            *has_conflict = true;
            now
        }
    };
    to.append_some(&*name, kept);
}

/// The fields of `before` keep their order, and the others follow.
fn merge(versions: [DocumentRef<'_>; 3], has_conflict: &mut bool) -> Document {
    let [before, _, now] = versions.map(|it| it.iter().map(|(name, _)| name));
    let fields = versions
        .map(|it| BTreeMap::from_iter(it.iter().map(|(name, value)| (name.as_bytes(), value))));
    let mut merged = DocumentBuilder::new();
    for name in before.chain(now.filter(|name| !fields[0].contains_key(name.as_bytes()))) {
        let values = fields.each_ref().map(|it| it.get(name.as_bytes()).copied());
        append(&mut merged, name.as_bytes(), values, has_conflict);
    }
    merged.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_changes_of_other_fields_stay() {
        let before = doc! {"_id": 1, "price": 5, "size": {"w": 1, "h": 2}, "tag": "a"};
        let after = doc! {"_id": 1, "price": 0, "size": {"w": 0, "h": 2}, "sale": true};
        let now = doc! {"_id": 1, "price": 0, "size": {"w": 0, "h": 3}, "sale": true, "sold": 1};
        let document =
            Some(doc! {"_id": 1, "price": 5, "size": {"w": 1, "h": 3}, "tag": "a", "sold": 1});
        assert_eq!(
            revert(Some(&before), Some(&after), Some(&now)),
            Reverted { document, has_conflict: false }
        );
    }

    #[test]
    fn later_change_of_the_same_thing_wins_and_is_reported() {
        let [before, after, now] = [1, 2, 3].map(|n| doc! {"_id": 1, "n": n});
        let kept = |now: Option<&Document>| Reverted { document: now.cloned(), has_conflict: true };
        assert_eq!(revert(Some(&before), Some(&after), Some(&now)), kept(Some(&now)));
        assert_eq!(revert(Some(&before), Some(&after), None), kept(None));
        assert_eq!(revert(Some(&before), None, Some(&now)), kept(Some(&now)));
    }

    #[test]
    fn second_undo_changes_nothing() {
        let (before, after) = (doc! {"_id": 1, "n": 1}, doc! {"_id": 1, "n": 1.0});
        for after in [Some(&after), None] {
            let first = revert(Some(&before), after, after);
            assert_eq!(first.document.as_ref().map(Document::as_bytes), Some(before.as_bytes()));
            assert_eq!(revert(Some(&before), after, Some(&before)), first);
        }
    }
}
