//! Decodes chunks into batches and records on demand.
//!
//! The reader tracks each partition's position. A record is *delivered* when it is returned, and
//! *processed* when the caller marks it so.

use super::{
    Chunk, Fetcher, Handle,
    record::{ConsumerRecord, RecordBatch, damaged},
};
use crate::{
    error::{Error, Result},
    isolation::AbortedFilter,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Marker, Record, Records, check, records};
use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A cursor over the chunk being read.
pub(crate) struct ChunkCursor {
    chunk: Chunk,
    /// The batch that is being read.
    records: Option<(Records, u64)>,
    /// Filter for the chunk's aborted transactions.
    aborted: AbortedFilter,
}

impl ChunkCursor {
    pub(crate) fn new(mut chunk: Chunk) -> Self {
        let aborted = AbortedFilter::new(std::mem::take(&mut chunk.aborted));
        Self { chunk, records: None, aborted }
    }

    pub(crate) fn handle(&self) -> &Arc<Handle> {
        &self.chunk.handle
    }

    /// Discards the rest of a corrupt chunk and returns the error.
    fn fail(&mut self, offset: u64, source: millpond_batch::BatchError) -> Error {
        self.chunk.bytes = Bytes::new();
        self.records = None;
        damaged(&self.chunk.handle.topic, self.chunk.handle.partition, offset, source)
    }

    /// Returns the next data batch, skipping control and aborted batches, or `None` at the end of
    /// the chunk.
    pub(crate) fn next_batch(&mut self) -> Option<Result<RecordBatch>> {
        while !self.chunk.bytes.is_empty() {
            let at = self.chunk.handle.delivered().max(self.chunk.from);
            let header = match millpond_batch::Header::parse(&self.chunk.bytes) {
                Ok(header) if header.batch_len <= self.chunk.bytes.len() => header,
                Ok(header) => {
                    let (claimed, found) = (header.batch_len as i64, self.chunk.bytes.len());
                    return Some(Err(
                        self.fail(at, millpond_batch::BatchError::Length { claimed, found })
                    ));
                }
                Err(error) => return Some(Err(self.fail(at, error))),
            };
            let bytes = self.chunk.bytes.split_to(header.batch_len);
            if header.next_offset() <= self.chunk.from {
                continue;
            }
            let is_aborted = self.aborted.is_aborted(&header);
            if is_aborted && header.is_control() {
                // Missing a corrupt abort marker would skip all later batches of its producer.
                if let Err(error) = check(&bytes) {
                    return Some(Err(self.fail(header.base_offset, error)));
                }
                if let Some(marker) = Marker::of(&bytes, &header) {
                    self.aborted.on_marker(&header, marker);
                }
            }
            if is_aborted || header.is_control() {
                continue;
            }
            if header.base_offset >= self.chunk.end {
                self.chunk.bytes = Bytes::new();
                break;
            }
            if let Err(error) = check(&bytes) {
                return Some(Err(self.fail(header.base_offset, error)));
            }
            let handle = &self.chunk.handle;
            let (topic, topic_id, partition) =
                (Arc::clone(&handle.topic), handle.topic_id, handle.partition);
            let Chunk { from, end, times, .. } = self.chunk;
            return Some(Ok(RecordBatch {
                topic,
                topic_id,
                partition,
                header,
                bytes,
                from,
                end,
                times,
            }));
        }
        None
    }

    /// The next record; `None` at the end of the chunk.
    pub(crate) fn next_record(&mut self) -> Option<Result<ConsumerRecord>> {
        loop {
            if let Some((records, base)) = &mut self.records {
                let base = *base;
                let Chunk { from, end, times, .. } = self.chunk;
                let wanted = |record: &Record| {
                    (from..end).contains(&record.offset) && times.contains(record.timestamp)
                };
                match records.find(|r| r.as_ref().map_or(true, wanted)) {
                    Some(Ok(record)) => {
                        let handle = &self.chunk.handle;
                        handle.deliver(record.offset + 1);
                        return Some(Ok(ConsumerRecord {
                            topic: Arc::clone(&handle.topic),
                            topic_id: handle.topic_id,
                            partition: handle.partition,
                            record,
                        }));
                    }
                    Some(Err(error)) => return Some(Err(self.fail(base, error))),
                    None => self.records = None,
                }
            }
            match self.next_batch()? {
                Err(error) => return Some(Err(error)),
                Ok(batch) => match records(&batch.bytes, DecompressLimits::default()) {
                    Ok(records) => self.records = Some((records, batch.header.base_offset)),
                    Err(error) => return Some(Err(self.fail(batch.header.base_offset, error))),
                },
            }
        }
    }

    /// Advances the position past the chunk's whole range, including offset gaps.
    pub(crate) fn close(&self) {
        self.chunk.handle.deliver(self.chunk.next.max(self.chunk.handle.delivered()));
    }
}

/// Reads records or batches from a fetcher and tracks the delivered and processed offsets.
pub(crate) struct Reader {
    pub(crate) fetcher: Arc<Fetcher>,
    open: Option<ChunkCursor>,
    /// Partially read chunks of paused partitions.
    parked: Vec<ChunkCursor>,
    /// Partitions with delivered records that are not marked as processed yet.
    unprocessed: Vec<Arc<Handle>>,
}

impl Reader {
    pub(crate) fn new(fetcher: Arc<Fetcher>) -> Self {
        Self { fetcher, open: None, parked: Vec::new(), unprocessed: Vec::new() }
    }

    /// Marks all delivered records as processed.
    pub(crate) fn mark_processed(&mut self) {
        self.unprocessed.drain(..).for_each(|handle| handle.mark_processed());
        self.open.iter().chain(&self.parked).for_each(|open| open.handle().mark_processed());
    }

    /// The next record; `None` when all partitions were read to their end.
    pub(crate) fn poll_record(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumerRecord>>> {
        self.poll(cx, ChunkCursor::next_record)
    }

    /// Polls for the next batch. A batch that [`Reader::poll_record`] has started is not returned
    /// again.
    pub(crate) fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<RecordBatch>>> {
        self.poll(cx, |open| {
            open.records = None;
            let batch = open.next_batch()?;
            if let Ok(batch) = &batch {
                open.handle().deliver(batch.header.next_offset().min(batch.end));
            }
            Some(batch)
        })
    }

    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut next: impl FnMut(&mut ChunkCursor) -> Option<Result<T>>,
    ) -> Poll<Option<Result<T>>> {
        loop {
            if let Some(paused) = self.open.take_if(|open| open.handle().is_paused()) {
                self.parked.push(paused);
            }
            if self.open.is_none() && !self.parked.is_empty() {
                let resumed = self.parked.iter().position(|open| !open.handle().is_paused());
                self.open = resumed.map(|n| self.parked.swap_remove(n));
            }
            if let Some(open) = &mut self.open {
                if !open.handle().is_revoked() {
                    match next(open) {
                        Some(Err(error)) => {
                            self.fetcher.refetch(open.handle());
                            self.open = None;
                            return Poll::Ready(Some(Err(error)));
                        }
                        Some(item) => return Poll::Ready(Some(item)),
                        None => open.close(),
                    }
                }
                let handle = Arc::clone(open.handle());
                self.open = None;
                if self.unprocessed.iter().all(|h| h.id != handle.id) {
                    self.unprocessed.push(handle);
                }
                continue;
            }
            match ready!(self.fetcher.poll_chunk(cx)) {
                Some(Ok(chunk)) => self.open = Some(ChunkCursor::new(chunk)),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}
