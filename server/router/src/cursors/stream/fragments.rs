//! `$changeStreamSplitLargeEvent`: divides the fields of an event among several documents.

use millpond_bson::{DOCUMENT_BYTES_MAX, Document, DocumentBuilder, doc};
use millpond_query::pipeline::FRAGMENT_FIELD;

pub(super) const SPLIT_EVENT: &str = "splitEvent";
/// Room in a fragment for its token and its number, in bytes.
const HEADER_BYTES: usize = 4096;

/// Returns the fragments of an event, if it is too large. `before` is the token of the position before
/// it. Only the last fragment has the event's own token.
pub(super) fn split(event: &Document, before: &Document) -> Option<Vec<Document>> {
    if event.byte_len() <= DOCUMENT_BYTES_MAX || event.contains_key(SPLIT_EVENT) {
        return None;
    }
    let (mut parts, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for field @ (name, value) in event.iter().filter(|(name, _)| *name != "_id") {
        bytes += name.len() + value.byte_len() + 2;
        match parts.last_mut() {
            Some(part) if bytes + HEADER_BYTES <= DOCUMENT_BYTES_MAX => part.push(field),
            _ => {
                bytes = name.len() + value.byte_len() + 2;
                parts.push(vec![field]);
            }
        }
    }
    let count = parts.len() as i32;
    let fragment = |(number, fields)| {
        let mut fragment = DocumentBuilder::new();
        if number == count {
            fragment.append_some("_id", event.get("_id"));
        } else {
            fragment.document("_id", |id| _ = id.append_all(before).append(FRAGMENT_FIELD, number));
        }
        fragment.append(SPLIT_EVENT, doc! {"fragment": number, "of": count});
        fragment.extend(fields);
        fragment.finish()
    };
    Some((1..).zip(parts).map(fragment).collect::<Vec<_>>()).filter(|all| !all.is_empty())
}
