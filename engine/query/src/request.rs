//! The I/O that stages request from the caller of their pipeline: subqueries and temporary blocks.
//!
//! A stage posts a [`Request`] to the [`Mailbox`] of its context, and fails with a
//! [deferred](Error::is_deferred) error. The pipeline then returns `Step::Request`. Once the caller
//! has responded, the push or pull is repeated, as after any deferred error, and finds the response.
//!
//! Copies of a context share their mailbox. A stage that runs pipelines of its own therefore passes
//! their requests up by turning `Step::Request` into `Err(Error::deferred())`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use millpond_bson::{Array, Document};

use crate::{Code, Error, Result};

/// The largest block of [`Request::Write`]. With a header of 16 bytes it fills 64 KiB.
pub const BLOCK_BYTES_MAX: usize = (64 << 10) - 16;

/// The sender of a request. It has at most one request in progress, and one open subquery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requester(u64);

/// The number under which the caller keeps a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockId(pub u32);

/// I/O that a pipeline needs before it can continue.
#[derive(Debug)]
pub enum Request {
    /// Starts a subquery in place of the requester's previous one. Returns [`Response::Page`].
    Query(Subquery),
    /// Continues the requester's subquery. Returns [`Response::Page`].
    More,
    /// Stores a block. Returns [`Response::Written`].
    Write(Bytes),
    /// Reads a block for the only time. Returns [`Response::Block`].
    Read(BlockId),
}

/// The result of a [`Request`].
#[derive(Debug)]
pub enum Response {
    /// The next results of a subquery.
    Page(Page),
    /// The number of the stored block.
    Written(BlockId),
    /// The bytes of a block, exactly as they were written.
    Block(Bytes),
}

/// An aggregation in the database of the pipeline, with its collation, times and read concern.
#[derive(Clone, Debug)]
pub struct Subquery {
    /// The collection; `None` if the first stage is `$documents`.
    pub collection: Option<String>,
    /// The stages.
    pub stages: Array,
    /// All variables that the stages can read, in the form of a command's `let`.
    pub variables: Document,
}

/// Some results of a subquery. The caller bounds their size.
#[derive(Debug, Default)]
pub struct Page {
    /// The results.
    pub documents: Vec<Document>,
    /// Whether more may follow.
    pub has_more: bool,
    /// Whether the subquery reads its whole collection, because no index applies.
    pub is_scan: bool,
}

/// What passes between the stages of a statement and their caller.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mailbox(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    requesters: u64,
    requests: VecDeque<(Requester, Request)>,
    responses: BTreeMap<Requester, Response>,
    is_paused: bool,
    collections: BTreeSet<String>,
}

impl Mailbox {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn channel(&self) -> Channel {
        let mut contents = self.contents();
        contents.requesters += 1;
        Channel { mailbox: self.clone(), id: Requester(contents.requesters), is_waiting: false }
    }

    pub(crate) fn has_request(&self) -> bool {
        !self.contents().requests.is_empty()
    }

    pub(crate) fn requests_subquery(&self) -> bool {
        matches!(self.contents().requests.front(), Some((_, Request::Query(_) | Request::More)))
    }

    pub(crate) fn take_request(&self) -> Option<(Requester, Request)> {
        self.contents().requests.pop_front()
    }

    pub(crate) fn respond(&self, to: Requester, response: Response) {
        self.contents().responses.insert(to, response);
    }

    /// Returns the error by which a stage lets other tasks run before it is repeated.
    pub(crate) fn pause(&self) -> Error {
        self.contents().is_paused = true;
        Error::deferred()
    }

    /// Returns whether the last deferred error was a pause.
    pub(crate) fn take_pause(&self) -> bool {
        mem::take(&mut self.contents().is_paused)
    }

    /// Records a collection that subqueries may read.
    pub(crate) fn add_collection(&self, name: &str) {
        self.contents().collections.insert(name.into());
    }

    pub(crate) fn collections(&self) -> Vec<String> {
        self.contents().collections.iter().cloned().collect()
    }
}

/// A stage's end of the mailbox. A call that is deferred must be repeated before any other.
#[derive(Debug)]
pub(crate) struct Channel {
    mailbox: Mailbox,
    id: Requester,
    is_waiting: bool,
}

impl Channel {
    /// Returns the first page of `subquery` or, without one, the next page.
    pub(crate) fn page(&mut self, subquery: Option<&Subquery>) -> Result<Page> {
        match self.call(|| subquery.cloned().map_or(Request::More, Request::Query))? {
            Response::Page(page) => Ok(page),
            _ => Err(unexpected_response()),
        }
    }

    pub(crate) fn write(&mut self, block: &[u8]) -> Result<BlockId> {
        match self.call(|| Request::Write(Bytes::copy_from_slice(block)))? {
            Response::Written(id) => Ok(id),
            _ => Err(unexpected_response()),
        }
    }

    pub(crate) fn read(&mut self, id: BlockId) -> Result<Bytes> {
        match self.call(|| Request::Read(id))? {
            Response::Block(block) => Ok(block),
            _ => Err(unexpected_response()),
        }
    }

    fn call(&mut self, request: impl FnOnce() -> Request) -> Result<Response> {
        let mut contents = self.mailbox.contents();
        if !self.is_waiting {
            contents.requests.push_back((self.id, request()));
        }
        let response = contents.responses.remove(&self.id);
        self.is_waiting = response.is_none();
        response.ok_or_else(Error::deferred)
    }
}

fn unexpected_response() -> Error {
    Error::new(Code::INTERNAL_ERROR, "the response does not fit the request of the stage")
}
