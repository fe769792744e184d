//! A cursor's end of its temporary file. A task owns the file, and removes it when this is dropped.

use bytes::Bytes;
use millpond_query::{
    Code, Error,
    request::{BlockId, Response},
};
use tokio::sync::{mpsc, oneshot};

/// An operation on a temporary file.
pub(crate) enum BlockOperation {
    Write(Bytes),
    Read(BlockId),
}

/// An operation, and the receiver of its result; `None` closes the file until the next one.
pub(crate) type SpillJob = Option<(BlockOperation, oneshot::Sender<Result<Response, Error>>)>;

/// The temporary file of a cursor.
pub(crate) struct SpillFile(mpsc::Sender<SpillJob>);

impl SpillFile {
    /// Returns the handle, and the jobs that the task of the file has to execute.
    pub(crate) fn new() -> (Self, mpsc::Receiver<SpillJob>) {
        let (sender, jobs) = mpsc::channel(1);
        (Self(sender), jobs)
    }

    /// Releases the file's descriptor, of which idle cursors would otherwise hold thousands.
    pub(crate) fn rest(&self) {
        // A full queue has this request already.
        let _ = self.0.try_send(None);
    }

    pub(crate) async fn execute(&self, operation: BlockOperation) -> Result<Response, Error> {
        let closed = || Error::new(Code::INTERNAL_ERROR, "the query's temporary file is closed");
        let (sender, result) = oneshot::channel();
        self.0.send(Some((operation, sender))).await.map_err(|_| closed())?;
        result.await.map_err(|_| closed())?
    }
}
