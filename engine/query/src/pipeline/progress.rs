//! What a stage reports when it is pulled.

use millpond_bson::Document;

/// The result of a pull.
pub(super) enum Progress {
    Document(Document),
    /// The stage has done some work, and must be pulled again.
    Working,
    /// The stage has no output until it gets more input.
    Drained,
}

impl From<Option<Document>> for Progress {
    fn from(output: Option<Document>) -> Self {
        output.map_or(Self::Drained, Self::Document)
    }
}
