"""The cases in which Millpond's answer is not MongoDB's, each with a hash and the reason.

The hash pins Millpond's answer, and a failed case prints it. A reason starts with the page that
states the difference, with "bug", or with "undocumented".
"""

KNOWN = {
    "aggregation/windows/range up to current": (
        "2501e754",
        "docs/queries.md: the window includes all documents with the same sort value",
    ),
    "change_streams/images/updateLookup after a delete": (
        "160f8fee",
        "docs/change-streams.md: updateLookup returns the document as the update left it",
    ),
    "collection_options/default_collation/ids that differ in case": (
        "8ebf51cc",
        "docs/mongodb.md: a duplicate key error has the value, not its collation key",
    ),
    "collection_options/views/count": (
        "5708f85b",
        "undocumented: only in this reply, MongoDB's ok is an integer",
    ),
    "crud/many/error at the third document": (
        "ed9ca9b4",
        "docs/mongodb.md: n and nModified count the documents before the error; MongoDB reports 0",
    ),
    "crud/write_errors/fields": ("1e3bfbce", "undocumented: a write error also has codeName"),
    "indexes/definitions/again": (
        "70c5fce1",
        "undocumented: the reply has createdCollectionAutomatically although no index was created",
    ),
    "indexes/definitions/drop *": ("d45eb068", "undocumented: the reply lacks msg"),
    "indexes/replies/createIndexes": ("b8b11440", "undocumented: the reply lacks commitQuorum"),
    "indexes/unique_keys/collation": (
        "28df9731",
        "undocumented: keyValue is the string; MongoDB has its collation key, and the collation",
    ),
    "queries/cursors/limit equal to batchSize": (
        "38eb927b",
        "undocumented: the cursor stays open after the last document, which costs a getMore",
    ),
    "queries/errors/$where": ("a4b12a00", "docs/queries.md: $where is refused"),
    "queries/groups/MinKey and MaxKey": (
        "e502f61d",
        "docs/queries.md: MongoDB's groups wrap MinKey and MaxKey in a document",
    ),
    "queries/natural_order/no sort": ("7aca814d", "docs/mongodb.md: natural order is _id order"),
    "transactions/new_collections/create": (
        "7eb15ab8",
        "docs/transactions.md: create is refused in a transaction",
    ),
    "transactions/retryable_writes/mark of a retry": (
        "6e66076d",
        "undocumented: the reply to a retried write lacks retriedStmtId or retriedStmtIds",
    ),
    "transactions/write_after_a_concurrent_commit/update without a read": (
        "cdc1b56e",
        "docs/transactions.md: a transaction that has only written by _id uses the later version",
    ),
}
