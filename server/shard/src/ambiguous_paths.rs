//! `disambiguatedPaths` of an update event: the paths in which a number is the name of a field, and
//! not a position in an array.

use millpond_bson::{Array, ArrayBuilder, Document, DocumentBuilder, ValueRef};

/// Bytes that the lookups of one event may scan.
const SCANNED_BYTES_MAX: usize = 64 << 20;

/// Returns the components of each ambiguous path of a description. `after` is the updated document.
/// Returns `None` if that would take too long.
pub(crate) fn disambiguate(description: &Document, after: &Document) -> Option<Document> {
    let items = |name| description.get(name).and_then(ValueRef::as_array).into_iter().flatten();
    let updated = description.get("updatedFields").and_then(ValueRef::as_document);
    let truncated = items("truncatedArrays").filter_map(|it| it.as_document()?.get("field"));
    let others = items("removedFields").chain(truncated).filter_map(ValueRef::as_string);
    let all = updated.into_iter().flatten().map(|(path, _)| path).chain(others);
    let all = all.filter_map(|path| str::from_utf8(path.as_bytes()).ok());
    let paths = Vec::from_iter(all.filter(|path| path.split('.').skip(1).any(is_number)));
    if paths.len() * after.byte_len() > SCANNED_BYTES_MAX {
        return None;
    }
    let mut ambiguous = DocumentBuilder::new();
    for path in paths {
        ambiguous.append_some(path, components(path, after));
    }
    Some(ambiguous.finish())
}

fn is_number(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the names and the positions of a path, if one of its names after the first is a number.
fn components(path: &str, document: &Document) -> Option<Array> {
    let (mut all, mut is_ambiguous) = (ArrayBuilder::new(), false);
    let mut parent = Some(ValueRef::Document(document.view()));
    for name in path.split('.') {
        parent = match (parent, name.parse::<u32>()) {
            (Some(ValueRef::Array(array)), Ok(position)) => {
                all.push(position as i32);
                array.get(position as usize)
            }
            _ => {
                is_ambiguous |= !all.is_empty() && is_number(name);
                all.push(name);
                parent.and_then(ValueRef::as_document).and_then(|fields| fields.get(name))
            }
        };
    }
    is_ambiguous.then(|| all.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::doc;

    #[test]
    fn only_paths_with_a_numeric_name_are_listed() {
        let after = doc! {"a": [{"1": 2}, 5], "b": {"0": []}, "7": 1};
        let description = doc! {
            "updatedFields": {"a.0.1": 2, "a.1": 5, "7": 1},
            "removedFields": ["b.3"],
            "truncatedArrays": [{"field": "b.0", "newSize": 0}],
        };
        let expected = doc! {"a.0.1": ["a", 0, "1"], "b.3": ["b", "3"], "b.0": ["b", "0"]};
        assert_eq!(disambiguate(&description, &after), Some(expected));
    }
}
