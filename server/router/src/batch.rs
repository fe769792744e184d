//! A batch of the results of a query.

use millpond_bson::Document;
use millpond_resources::MemoryPermit;
use millpond_shard::{CommitTime, Examined};

/// Results of a query.
#[derive(Debug, Default)]
pub struct Batch {
    /// The id of the cursor that has the further results; 0 if there are none.
    pub cursor: i64,
    /// One document, or as many as fit into an array of 16 MiB.
    pub documents: Vec<Document>,
    /// The time of the state that was read last.
    pub time: CommitTime,
    /// The time that a snapshot read sees.
    pub snapshot: Option<CommitTime>,
    /// The full names of the collections that the query joins or watches. The caller checks the
    /// right to read them before it passes the documents on.
    pub foreign: Vec<String>,
    /// For a change stream: the position behind this batch.
    pub resume_token: Option<Document>,
    /// For a `getMore`: the description with which its cursor was opened.
    pub origin: Option<Document>,
    /// For a `getMore`: what it has read. Earlier releases send none.
    pub examined: Option<Examined>,
    /// Whether this is a `getMore` of a cursor that waits for new documents.
    pub awaits_data: bool,
    /// Memory of the documents, to be held until the response is sent.
    pub permit: Option<MemoryPermit>,
}
