//! Change streams of the collection. Each request runs on a random core, and a stream that fails
//! resumes with its last token.

use super::{
    clients::{Client, namespace},
    history::Watch,
};
use millpond_bson::{Document, ValueRef, array};
use millpond_query::Code;
use millpond_router::{Batch, CursorOptions, DocumentError, ReadOptions};
use millpond_runtime::Rt;
use std::time::Duration;

/// How long a request waits for events.
const WAIT_NS: u64 = 80_000_000;

/// What a watcher does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Watcher {
    /// Follows the collection.
    Collection,
    /// Follows its database.
    Database,
    /// Reads from an old position again and again, which log compaction may have passed.
    Late,
}

impl Watcher {
    pub(super) const ALL: [Self; 3] = [Self::Collection, Self::Database, Self::Late];

    pub(super) async fn run(self, client: Client) {
        let (marks, mut token, mut cursor) = (client.marks(), None, 0);
        marks.busy.set(marks.busy.get() + 1);
        while !marks.stopping.get() {
            if self == Self::Late && client.below(3) == 0 {
                client.rt.sleep(Duration::from_secs(1)).await;
                (token, cursor) = (client.old_token(), 0);
            }
            match self.next_batch(&client, cursor, token.clone()).await {
                Ok(Batch { cursor: id, documents, resume_token, .. }) => {
                    let to = resume_token.expect("every batch has a token");
                    if let Some(from) = token.replace(to.clone()) {
                        let mark =
                            if cursor == 0 { "streams resumed" } else { "streams continued" };
                        marks.mark(mark);
                        client.record_watch(Watch { from, events: documents, to });
                    }
                    cursor = id;
                }
                Err(DocumentError::Failed(error))
                    if error.code == Code::CHANGE_STREAM_HISTORY_LOST =>
                {
                    marks.mark("streams behind the history");
                    (token, cursor) = (None, 0);
                }
                Err(error) => {
                    // A cursor ends with its node, and a time may be from a clock that was ahead.
                    if let DocumentError::Failed(error) = error {
                        let expected = [Code::CURSOR_NOT_FOUND, Code::INVALID_OPTIONS];
                        assert!(expected.contains(&error.code), "{error:?}");
                    }
                    cursor = 0;
                    client.rt.sleep(Duration::from_millis(100)).await;
                }
            }
        }
        marks.busy.set(marks.busy.get() - 1);
    }

    async fn next_batch(
        self,
        client: &Client,
        cursor: i64,
        token: Option<Document>,
    ) -> Result<Batch, DocumentError> {
        let (collection, size) = ((self != Self::Database).then(namespace), 1 + client.below(30));
        let request = client.call(async move |documents| {
            if cursor != 0 {
                let name = collection.map_or("shop.$cmd.aggregate".into(), |it| it.to_string());
                let size = Some(size as u64);
                return documents
                    .queries()
                    .get_more_within(cursor, &name, size, Some(WAIT_NS))
                    .await;
            }
            let token = token.as_ref().map(|token| ValueRef::Document(token.view()));
            let stages =
                array![{"$changeStream": {"resumeAfter": token, "fullDocument": "updateLookup"}}];
            let options = ReadOptions::default();
            let query =
                documents.queries().aggregate("shop", collection.as_ref(), stages.view(), &options);
            documents.queries().open(query.await?, CursorOptions::default()).await
        });
        request.await
    }
}
