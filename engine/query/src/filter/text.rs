//! The places in which a filter may have `$text`.

use millpond_bson::{DocumentRef, ValueRef};

use crate::{Code, Result, error::fail};

/// Returns whether the specification of a filter has `$text`.
///
/// # Errors
/// It has more than one, or one below `$nor`.
pub fn has_text(spec: DocumentRef<'_>) -> Result<bool> {
    let mut count = 0;
    for (name, argument) in spec {
        if name == "$text" {
            count += 1;
        } else if let (b"$and" | b"$or" | b"$nor", ValueRef::Array(items)) = (&*name, argument) {
            for branch in items.iter().filter_map(ValueRef::as_document) {
                match has_text(branch)? {
                    true if name == "$nor" => fail!(Code::BAD_VALUE, "$nor cannot contain $text"),
                    found => count += usize::from(found),
                }
            }
        }
    }
    if count > 1 {
        fail!(Code::BAD_VALUE, "a filter can have only one $text");
    }
    Ok(count == 1)
}
