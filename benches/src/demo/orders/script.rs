//! The life of an order: it is placed, its quantity is raised, and it is paid or else deleted.
//!
//! An insert, an increment or a delete that took effect twice would have another result.

use super::COLLECTION;
use bson::{RawDocumentBuf, rawdoc};
use serde_json::{Value, json};

fn item(id: i32) -> &'static str {
    ["honey", "tea", "coffee", "cocoa", "bread"][id as usize % 5]
}

fn is_cancelled(id: i32) -> bool {
    id % 10 == 2
}

/// Returns the writes of an order.
pub(super) fn commands(id: i32) -> [RawDocumentBuf; 3] {
    let order = rawdoc! {"_id": id, "item": item(id), "quantity": 1, "status": "placed"};
    let update = |change: RawDocumentBuf| {
        rawdoc! {"update": COLLECTION, "updates": [{"q": {"_id": id}, "u": change}]}
    };
    [
        rawdoc! {"insert": COLLECTION, "documents": [order]},
        update(rawdoc! {"$inc": {"quantity": 1}}),
        if is_cancelled(id) {
            rawdoc! {"delete": COLLECTION, "deletes": [{"q": {"_id": id}, "limit": 1}]}
        } else {
            update(rawdoc! {"$set": {"status": "paid"}})
        },
    ]
}

/// Returns the order after each of its writes; `None` after a delete.
pub(super) fn versions(id: i32) -> [Option<Value>; 3] {
    let order = |quantity: i32, status: &str| {
        Some(json!({"_id": id, "item": item(id), "quantity": quantity, "status": status}))
    };
    [order(1, "placed"), order(2, "placed"), order(2, "paid").filter(|_| !is_cancelled(id))]
}
