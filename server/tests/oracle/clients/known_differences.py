"""The cases in which Millpond's answer is not MongoDB's, each with the reason.

A reason starts with the page that states the difference, with "bug", or with "undocumented".
"""

WRAPPED_KEYS = "docs/queries.md: MongoDB's groups wrap MinKey and MaxKey in a document"

KNOWN = {
    "aggregation/windows/range up to current": (
        "docs/queries.md: the window includes all documents with the same sort value"
    ),
    "change_streams/images/updateLookup after a delete": (
        "docs/change-streams.md: updateLookup returns the document as the update left it"
    ),
    "change_streams/transactions/descending ids": (
        "bug: the events of a transaction are in the order of _id, not of its statements"
    ),
    "change_streams/transactions/two writes of a document": (
        "docs/transactions.md: a transaction reports the net change of each document"
    ),
    "change_streams/writes/large $set": (
        "docs/change-streams.md: an update of more than 16 KiB is reported as a replacement"
    ),
    "collection_options/default_collation/ids that differ in case": (
        "docs/mongodb.md: _id is unique by its value, not under the collation"
    ),
    "collection_options/views/count": "undocumented: only in this reply, MongoDB's ok is an integer",
    "crud/many/error at the third document": (
        "undocumented: n and nModified count the documents before the error; MongoDB reports 0"
    ),
    "crud/write_errors/fields": "undocumented: a write error also has codeName",
    "indexes/definitions/again": (
        "undocumented: the reply has createdCollectionAutomatically although no index was created"
    ),
    "indexes/definitions/drop *": "undocumented: the reply lacks msg",
    "indexes/definitions/geospatial": "docs/indexes.md: geospatial indexes are refused",
    "indexes/replies/createIndexes": "undocumented: the reply lacks commitQuorum",
    "indexes/unique_keys/collation": (
        "undocumented: keyValue is the string; MongoDB has its collation key, and the collation"
    ),
    "queries/errors/$where": "docs/queries.md: $where is refused",
    **{f"queries/generated/seed 1, query {n}": WRAPPED_KEYS for n in [136, 177, 195, 229]},
    "queries/generated/seed 2, query 153": WRAPPED_KEYS,
    **{f"queries/generated/seed 3, query {n}": WRAPPED_KEYS for n in [34, 48, 121, 203]},
    "queries/natural_order/no sort": "docs/mongodb.md: natural order is _id order",
    "transactions/new_collections/create": "docs/transactions.md: create is refused in a transaction",
    "transactions/retryable_writes/mark of a retry": (
        "undocumented: the reply to a retried write lacks retriedStmtId or retriedStmtIds"
    ),
    "transactions/write_after_a_concurrent_commit/update without a read": (
        "docs/transactions.md: a transaction that has only written by _id uses the later version"
    ),
    "work/queries/distinct": "undocumented: distinct scans the collection instead of an index",
}
