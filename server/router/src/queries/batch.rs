//! Runs a cursor until it has a batch of results, and reads the pages that this takes.

use super::Queries;
use crate::{
    address::{Address, Routed},
    batch::Batch,
    change_streams::{Patience, Round},
    cursors::{BlockOperation, Cursor, CursorId, Input, Position},
    error::{DocumentError, Result},
    reservation::Reservation,
    target::Target,
};
use millpond_bson::{DOCUMENT_BYTES_MAX, Document, ValueRef};
use millpond_query::{
    Code, Error, Pipeline,
    pipeline::{OplogEnd, Step, Work},
    request::{self, Page, Request, Requester, Subquery},
};
use millpond_resources::{Activity, bytes_of};
use millpond_runtime::{Nanos, Rt};
use millpond_shard::{ReadConcern, Scanned};
use std::sync::Arc;

/// Bytes that an array adds to an element, at most: its type, and its index as text.
const ELEMENT_BYTES: usize = 9;
/// A batch ends at this much memory, which millions of tiny documents reach before its size limit.
const BATCH_MEMORY_MAX: usize = 2 * DOCUMENT_BYTES_MAX;
/// Factor by which each page of a batch may have more documents than the one before.
const PAGE_GROWTH: u64 = 4;
/// A batch of an oplog ends from this size on, at the next new time.
const OPLOG_BATCH_BYTES: usize = 512 << 10;
/// How long a change stream that is behind reads on, even if its batch should not wait.
const CATCH_UP_NS: Nanos = 200_000_000;

/// When a batch ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) documents_max: u64,
    pub(crate) bytes_max: usize,
    /// Whether no batch follows. Any other batch ends early rather than wait for memory.
    pub(crate) is_last: bool,
    /// The id by which the cursor can be killed.
    pub(crate) id: Option<CursorId>,
    /// How long a change stream waits for its first event.
    pub(crate) wait: Nanos,
}

impl Limits {
    /// For results that the server itself consumes.
    pub(crate) const INTERNAL: Self = Self { bytes_max: 1 << 20, ..Self::of_client(1024) };

    pub(super) const fn of_client(documents_max: u64) -> Self {
        Self { documents_max, bytes_max: DOCUMENT_BYTES_MAX, is_last: false, id: None, wait: 0 }
    }
}

/// The state of a cursor after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Open,
    Exhausted,
}

impl Queries<'_> {
    /// Computes the next batch, without its cursor id. After an error the cursor is unusable.
    pub(super) async fn next_batch(
        self,
        cursor: &mut Cursor,
        limits: Limits,
    ) -> Result<(Batch, Progress)> {
        let needed = cursor.pipeline().and_then(Pipeline::input_limit).unwrap_or(u64::MAX);
        let mut builder = BatchBuilder {
            docs: self,
            cursor,
            limits,
            memory: Reservation::new(&self.router.responses),
            results: Vec::new(),
            array_bytes: 0,
            memory_bytes: 0,
            page_documents: needed.min(limits.documents_max).max(1),
            last_page_bytes: 0,
            first_round: None,
        };
        let progress = self.until_deadline(builder.fill()).await?;
        Ok((builder.finish(), progress))
    }

    /// Reads the page at the cursor's position, without moving it.
    async fn read_page(self, cursor: &mut Cursor, documents_max: u64) -> Result<Scanned> {
        loop {
            let page = match &mut cursor.input {
                Input::Shard(position) => {
                    self.shards()
                        .at_range(position.address, &position.next_page(documents_max))
                        .await?
                }
                Input::Shards(scatter) => {
                    let page = Box::pin(self.gather(scatter, documents_max)).await?;
                    cursor.charge_running()?;
                    page
                }
                _ => Routed::Reply(Scanned::default()),
            };
            match page {
                Routed::Reply(page) => return Ok(page),
                Routed::Gone => Box::pin(self.follow_name(cursor)).await?,
                Routed::Moved => {
                    let owner = |it: &Position| Address { is_for_owner: true, ..it.address };
                    let former = cursor.positions().map(owner).collect();
                    Box::pin(self.restart(cursor, former)).await?;
                }
            }
        }
    }

    /// Begins a query that has no input yet again, at the shards that have the keys of others.
    async fn restart(self, cursor: &mut Cursor, former: Vec<Address>) -> Result<()> {
        let unread = cursor.positions().find(|it| it.time().is_none());
        let mut concern = unread.ok_or_else(DocumentError::collection_gone)?.concern();
        if concern == ReadConcern::Snapshot {
            concern = ReadConcern::At(self.shards().common_time(former.clone()).await?);
            cursor.snapshot = self.snapshot_time(concern);
        }
        cursor.restart(&self.router.successors(&former, concern)?, concern);
        Ok(())
    }

    /// Lets a query that has read nothing yet take place after the drop or the rename of its
    /// collection. Any other fails.
    async fn follow_name(self, cursor: &mut Cursor) -> Result<()> {
        let unread = cursor.position().filter(|_| cursor.time().is_none());
        let old = Arc::clone(&unread.ok_or_else(DocumentError::collection_gone)?.collection);
        let found = self.metadata().resolve_for(&old.namespace, cursor.concern).await?;
        let Some(target) = found else {
            cursor.input = Input::Nothing;
            return Ok(());
        };
        let Target { topic_id, collection } = target.clone();
        let was_sharded_since = old.sharding.is_none() && collection.sharding.is_some();
        match &mut cursor.input {
            // The collection was empty when it was sharded.
            input
                if collection.uuid == old.uuid
                    && was_sharded_since
                    && !collection.shards.has_handovers() =>
            {
                *input = Input::Nothing
            }
            _ if collection.options != old.options || collection.sharding != old.sharding => {
                return Err(DocumentError::collection_gone());
            }
            _ if collection.shards != old.shards => {
                return self.restart(cursor, target.shards().collect()).await;
            }
            Input::Shard(position) => position.address.shard.topic_id = topic_id,
            Input::Shards(all) => {
                all.positions_mut().for_each(|at| at.address.shard.topic_id = topic_id)
            }
            _ => {}
        }
        Ok(())
    }
}

struct BatchBuilder<'a> {
    docs: Queries<'a>,
    cursor: &'a mut Cursor,
    limits: Limits,
    /// Covers the results and the cursor's page.
    memory: Reservation<'a>,
    results: Vec<Document>,
    /// Size of the results as a BSON array.
    array_bytes: usize,
    /// Memory of the results.
    memory_bytes: usize,
    /// Documents to request next. Starts small, so that an idle cursor holds little input.
    page_documents: u64,
    last_page_bytes: usize,
    /// When a change stream began to read its shards for this batch.
    first_round: Option<Nanos>,
}

impl BatchBuilder<'_> {
    async fn fill(&mut self) -> Result<Progress> {
        self.cursor.admit().await;
        self.cursor.charge_running()?;
        // A list is read one result ahead, so that its last batch closes the cursor.
        let reads_ahead = self.cursor.position().is_none()
            && self.cursor.stream().is_none()
            && self.limits.documents_max > 0;
        // So is an oplog, whose readers continue after the last time that they have seen.
        while reads_ahead || !self.has_all_documents() || self.last_oplog_time().is_some() {
            let has_room = match self.step().await? {
                Step::Document(result) => self.add(result).await?,
                Step::NeedsInput if self.cursor.stream().is_some() => {
                    Box::pin(self.add_events()).await?
                }
                Step::NeedsInput => self.add_input().await?,
                Step::Request => Box::pin(self.serve_request()).await?,
                Step::Yield => self.pause().await.map(|()| true)?,
                Step::Done => return Ok(Progress::Exhausted),
            };
            if !has_room {
                break;
            }
        }
        self.fix_snapshot().await?;
        if !self.limits.is_last {
            self.cursor.charge_running()?;
            if let Some(bytes) = self.cursor.scarce_bytes()
                && Box::pin(self.docs.has_room_to_spill(bytes)).await
            {
                self.cursor.charge_running()?;
                self.cursor.spool();
            }
        }
        while self.cursor.is_spooling() {
            match self.step().await? {
                Step::Request if self.cursor.is_spooling() => {
                    Box::pin(self.serve_request()).await?;
                }
                _ => self.pause().await?,
            }
        }
        Ok(Progress::Open)
    }

    async fn step(&mut self) -> Result<Step> {
        let step = match self.cursor.step() {
            Err(error) if error.is_deferred() => {
                self.cursor.step_on_pool(self.docs.router.evaluator()).await.map(|()| Step::Yield)
            }
            step => step,
        };
        Ok(step.map_err(|error| self.without_contents(error))?)
    }

    /// Removes the message from an error of the stages of a change stream on several collections.
    /// It may quote an event, and the caller checks its rights only on a batch.
    fn without_contents(&self, mut error: Error) -> Error {
        let is_wide = self.cursor.stream().is_some_and(|stream| !stream.is_one_collection());
        let quotes_nothing = [Code::CHANGE_STREAM_FATAL_ERROR, Code::NO_MATCHING_DOCUMENT];
        if is_wide && self.docs.router.config.authorizes && !quotes_nothing.contains(&error.code) {
            let message = "a stage failed on an event; watch its collection alone for the reason";
            error = Error::new(error.code, message);
        }
        error
    }

    fn has_all_documents(&self) -> bool {
        self.results.len() as u64 >= self.limits.documents_max
    }

    fn last_oplog_time(&self) -> Option<ValueRef<'_>> {
        self.cursor.stream()?.oplog().and(self.results.last())?.get("ts")
    }

    fn may_end_early(&self) -> bool {
        !self.results.is_empty() && !self.limits.is_last
    }

    /// Adds a result. Returns false, and leaves it to the next batch, if this one is full.
    async fn add(&mut self, result: Document) -> Result<bool> {
        let array_bytes = self.array_bytes + result.byte_len() + ELEMENT_BYTES;
        let memory_bytes = self.memory_bytes + bytes_of(&result);
        let needed = memory_bytes + self.cursor.page_bytes();
        let is_between_times = self.last_oplog_time().map(|time| result.get("ts") != Some(time));
        let is_full = (self.has_all_documents() && is_between_times != Some(false))
            || (array_bytes > OPLOG_BATCH_BYTES && is_between_times == Some(true))
            || (array_bytes > self.limits.bytes_max && !self.results.is_empty())
            || (memory_bytes > BATCH_MEMORY_MAX && self.may_end_early());
        if is_full || !self.memory.try_cover(needed) {
            if is_full || self.may_end_early() {
                self.cursor.put_back(result);
                return Ok(false);
            }
            self.cursor.charge_running()?;
            self.memory.cover(needed, self.docs.charge()).await?;
        }
        self.results.push(result);
        (self.array_bytes, self.memory_bytes) = (array_bytes, memory_bytes);
        Ok(true)
    }

    /// Gives the cursor its next page. Returns false if the batch should end instead.
    async fn add_input(&mut self) -> Result<bool> {
        self.memory.shrink(self.memory_bytes);
        self.pause().await?;
        let is_nearly_full = self.array_bytes + self.last_page_bytes > self.limits.bytes_max;
        if self.may_end_early() && (is_nearly_full || self.memory.is_contended()) {
            return Ok(false);
        }
        // A scan can repeat documents, so the last pages still have some in reserve.
        let needed = self.cursor.pipeline().filter(|it| !it.has_filter());
        let needed = needed.and_then(Pipeline::input_limit).map_or(u64::MAX, |it| it.max(64));
        loop {
            let page = self.docs.read_page(self.cursor, self.page_documents.min(needed)).await?;
            self.last_page_bytes = page.documents.iter().map(bytes_of).sum();
            if !self.cursor.has_memory_for(self.last_page_bytes) && self.results.is_empty() {
                drop(page);
                self.memory.shrink(0);
                self.cursor.admit().await;
                continue;
            }
            let needed = self.memory_bytes + self.last_page_bytes;
            if self.memory.try_cover(needed) {
                let is_at_end = page.examined == 0;
                self.cursor.push_page(page);
                self.cursor.charge_running()?;
                self.page_documents = self.page_documents.saturating_mul(PAGE_GROWTH);
                return Ok(!(is_at_end && self.cursor.is_tail()));
            }
            if self.may_end_early() {
                return Ok(false);
            }
            drop(page);
            let mut results = self.docs.charge();
            results.resize(self.memory_bytes, Activity::Running)?;
            self.memory.wait_for(needed).await;
        }
    }

    /// Lets a change stream read its shards. Returns false if the batch should end instead.
    async fn add_events(&mut self) -> Result<bool> {
        self.pause().await?;
        let is_enough = self.may_end_early() || self.has_all_documents();
        let Input::Changes(stream) = &mut self.cursor.input else { return Ok(false) };
        let now = self.docs.router.rt.mono();
        let waited = self.first_round.map(|began| now - began);
        let left = self.limits.wait.saturating_sub(waited.unwrap_or(0));
        let catches_up = waited.is_none_or(|waited| stream.is_behind() && waited < CATCH_UP_NS);
        let has_end = stream.oplog() == Some(OplogEnd::Present);
        let has_waited = !self.results.is_empty() || (left == 0 && !catches_up);
        if if has_end { is_enough } else { has_waited } {
            return Ok(false);
        }
        let left = if has_end { CATCH_UP_NS } else { left };
        self.first_round.get_or_insert(now);
        let patience = Patience { waited: waited.unwrap_or(0), left };
        let round = self.docs.change_streams().read_round(stream, patience).await?;
        self.cursor.charge_running()?;
        Ok(round == Round::Continues)
    }

    /// Executes the I/O that the pipeline requests. Returns false if the batch should end instead.
    async fn serve_request(&mut self) -> Result<bool> {
        self.pause().await?;
        let (held_bytes, mut held) =
            (self.memory_bytes + self.cursor.page_bytes(), self.docs.charge());
        // A subquery may wait for the pool, so this batch must hold none of it meanwhile.
        let releases_pool = self.cursor.requests_subquery();
        if releases_pool {
            match held.resize(held_bytes, Activity::Running) {
                Err(_) if self.may_end_early() => return Ok(false),
                charged => charged?,
            }
            self.memory.shrink(0);
        }
        let Some((requester, request)) = self.cursor.take_request() else { return Ok(true) };
        let response = match request {
            Request::Query(subquery) => self.next_page(requester, Some(subquery)).await?,
            Request::More => self.next_page(requester, None).await?,
            Request::Write(block) => self.spill(BlockOperation::Write(block)).await?,
            Request::Read(id) => self.spill(BlockOperation::Read(id)).await?,
        };
        self.cursor.respond(requester, response);
        if releases_pool {
            self.memory.cover(held_bytes, held).await?;
        }
        self.cursor.charge_running()?;
        Ok(true)
    }

    /// Returns the first page of a subquery or, without one, the next page of the open one.
    async fn next_page(
        &mut self,
        requester: Requester,
        subquery: Option<Subquery>,
    ) -> Result<request::Response> {
        let open = self.cursor.subqueries.remove(&requester).filter(|_| subquery.is_none());
        let started = u64::from(subquery.is_some());
        let mut open = match subquery {
            Some(subquery) => self.docs.plan_subquery(self.cursor, subquery).await?,
            None => open.ok_or_else(|| Error::new(Code::INTERNAL_ERROR, "no subquery is open"))?,
        };
        let limits = Limits { id: self.limits.id, ..Limits::INTERNAL };
        let before = open.cursor.work();
        let (batch, progress) = self.docs.next_batch(&mut open.cursor, limits).await?;
        let collection_scans = if open.is_scan { started } else { 0 };
        let mut work = Work { subqueries: started, collection_scans, ..Work::default() };
        work += open.cursor.work() - before;
        self.cursor.count_subqueries(work);
        let has_more = progress == Progress::Open;
        let page = Page { documents: batch.documents, has_more, is_scan: open.is_scan };
        if has_more {
            open.cursor.charge_idle()?;
            self.cursor.subqueries.insert(requester, open);
        }
        Ok(request::Response::Page(page))
    }

    async fn spill(&mut self, operation: BlockOperation) -> Result<request::Response> {
        let file = self.cursor.spill_file.get_or_insert_with(|| self.docs.open_spill_file());
        Ok(file.execute(operation).await?)
    }

    /// Reads the first page of a snapshot read whose first batch is empty: that decides its time.
    async fn fix_snapshot(&mut self) -> Result<()> {
        let is_unread = self.cursor.position().is_some() && self.cursor.time().is_none();
        if self.cursor.snapshot.is_some() && is_unread {
            self.add_input().await?;
        }
        Ok(())
    }

    /// Lets other tasks run. Fails if the query must not continue.
    async fn pause(&mut self) -> Result<()> {
        let router = self.docs.router;
        self.cursor.charge_running()?;
        router.rt.yield_if_needed().await;
        if self.limits.id.is_some_and(|id| !router.cursors.contains(id)) {
            return Err(DocumentError::failed(Code::CURSOR_KILLED, "the cursor was killed"));
        }
        if router.cluster().is_stopping() {
            return Err(DocumentError::stopping());
        }
        self.cursor.charge_running()?;
        Ok(())
    }

    fn finish(mut self) -> Batch {
        self.memory.shrink(self.memory_bytes);
        let read_at = self.cursor.time();
        Batch {
            cursor: 0,
            resume_token: self.cursor.resume_token(self.results.last()),
            documents: self.results,
            time: read_at.unwrap_or_else(|| self.docs.router.cluster().cluster_time()),
            snapshot: self.cursor.snapshot_read(),
            foreign: self.cursor.foreign_namespaces(),
            permit: self.memory.into_permit(),
            ..Batch::default()
        }
    }
}
