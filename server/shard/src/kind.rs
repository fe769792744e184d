//! The kinds of records in the log of a shard.

/// What a record does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Adds a document.
    Insert,
    /// Changes fields of a document.
    Update,
    /// Replaces a document.
    Replace,
    /// Removes a document.
    Delete,
    /// Changes no document: later leaders commit only after [its ceiling](crate::record::Change::ceiling). The value is
    /// empty. Consumers do not receive it.
    Ceiling,
    /// Changes no document: the value replaces the [definitions](crate::indexes::Definitions) of the
    /// shard's indexes. Consumers do not receive the record.
    Indexes,
    /// Changes no document yet: the value is a [prepared](crate::transaction::Prepared) transaction.
    Prepare,
    /// Follows the changes of a transaction, and makes its session remember the commit. The value is
    /// null.
    Commit,
    /// Removes a prepared transaction. The value is null.
    End,
    /// Ends a generation of the collection: see [`crate::fence::Fence`]. The value is empty.
    Fence,
    /// Gives changes of other shards their offsets in a partition: see [`crate::order`].
    Order,
}

impl ChangeKind {
    /// Whether the record is about a document, and not about the shard itself.
    #[must_use]
    pub fn changes_document(self) -> bool {
        matches!(self, Self::Insert | Self::Update | Self::Replace | Self::Delete)
    }

    /// Whether the value is null, so that log compaction removes the record in the end.
    #[must_use]
    pub fn is_tombstone(self) -> bool {
        matches!(self, Self::Delete | Self::Commit | Self::End)
    }
}
