//! The changes that regions exchange.
//!
//! A change carries the whole state of its document, so receiving it twice, late or by a detour has
//! no further effect.

use crate::{
    provenance::Copied,
    record::{Change, ChangeKind, Origin},
    version::{Version, Versioned},
};
use millpond_bson::{Document, ValueRef};

/// A change on its way to another region.
#[derive(Clone, Debug, PartialEq)]
pub struct Shipped {
    /// The document after the change, and its version.
    pub state: Versioned,
    /// For a delete: `{_id: ...}`.
    pub deleted_id: Option<Document>,
    /// For an update: its description, after the checksum of the document that it applies to.
    pub description: Option<(u32, Document)>,
    /// For a retryable write: the statement.
    pub origin: Option<Origin>,
    /// Its author, and the sender.
    pub source: Copied,
}

impl Shipped {
    /// Returns a record of the region `from` as it goes to others; `None` unless it is a change.
    #[must_use]
    pub fn of(change: Change, stream: u64, from: u8) -> Option<Self> {
        let time = change.kind.changes_document().then(|| change.commit_time())?;
        let provenance = change.provenance.filter(|it| it.stream == stream);
        let copied = provenance.as_ref().and_then(|it| it.copied);
        let description = provenance.as_ref().map(|it| it.base_checksum).zip(change.description);
        let version = provenance.map_or_else(|| Version::implicit(from, time), |it| it.version);
        let own = Copied { author: from, time: change.time, via: from };
        Some(Self {
            state: Versioned { version, document: change.document },
            deleted_id: change.deleted_id,
            description,
            origin: change.origin,
            source: Copied { via: from, ..copied.unwrap_or(own) },
        })
    }

    /// Returns the `_id` of its document.
    #[must_use]
    pub fn id(&self) -> Option<ValueRef<'_>> {
        self.state.document.as_ref().or(self.deleted_id.as_ref())?.get("_id")
    }

    /// Returns its approximate size in a message.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let description = self.description.as_ref().map(|(_, it)| it);
        let documents = [self.state.document.as_ref(), self.deleted_id.as_ref(), description];
        128 + documents.into_iter().flatten().map(Document::byte_len).sum::<usize>()
    }
}

/// Changes for a shard that has a home, in their order. Each takes effect unless its document has a
/// later stamp. In a transaction, they commit with it.
#[derive(Clone, Debug, PartialEq)]
pub struct Replay {
    /// The id of the collection's stream.
    pub stream: u64,
    /// The changes.
    pub changes: Vec<Shipped>,
}

/// Returns the kind of record that replaces a document, or its absence, with `after`.
#[must_use]
pub fn kind_of(exists: bool, after: Option<&Document>, is_described: bool) -> ChangeKind {
    match (exists, after) {
        (_, None) => ChangeKind::Delete,
        (false, Some(_)) => ChangeKind::Insert,
        (true, Some(_)) if is_described => ChangeKind::Update,
        (true, Some(_)) => ChangeKind::Replace,
    }
}
