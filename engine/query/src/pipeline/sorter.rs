//! Documents in the order of their keys, in memory or, beyond it, on disk.
//!
//! A sorter uses half of the memory that is available to it, and leaves the rest to later stages,
//! subqueries and other queries. Beyond that it writes what it holds as a sorted run. In the end it
//! merges the runs: in several passes, if their buffers do not fit at once. Of large documents,
//! it sorts only the keys.

use std::collections::VecDeque;

use millpond_bson::{Document, Value};

use super::{
    large::LargeDocuments,
    ranking::{Ranking, check_memory},
    runs::{Merger, Record, Run, RunWriter},
};
use crate::{
    Context, Result,
    expression::writer::{COPY_BYTES_PER_STEP, ENTRY_STEPS},
    request::{BLOCK_BYTES_MAX, Channel},
};

/// The memory that a sorter uses however little is available, so that runs are not tiny.
const RUN_BYTES_MIN: usize = 128 << 10;
/// A document is large if fewer than this many fit into the available memory.
const LARGE_PART: usize = 16;

/// Returns the documents with the smallest keys. Those with equal keys keep their order.
#[derive(Debug)]
pub(super) struct Sorter {
    ranking: Ranking,
    count_max: u64,
    /// The number of documents that may still be returned.
    remaining: u64,
    /// The memory that is available.
    bytes_max: usize,
    disk: Option<Box<Disk>>,
    large: Option<Box<LargeDocuments>>,
    /// The key of a large document while that is being written.
    large_key: Option<Vec<u8>>,
    /// The first record, while its large document is being read.
    first: Option<Record>,
}

#[derive(Debug)]
struct Disk {
    channel: Channel,
    runs: VecDeque<Run>,
    runs_bytes: usize,
    writer: Option<RunWriter>,
    merger: Option<Merger>,
}

impl Sorter {
    pub(super) fn smallest(count_max: u64) -> Self {
        let ranking = Ranking::smallest(count_max);
        Self {
            ranking,
            count_max,
            remaining: count_max,
            bytes_max: 0,
            disk: None,
            large: None,
            large_key: None,
            first: None,
        }
    }

    /// Returns the most documents that the sorter returns.
    pub(super) fn count_max(&self) -> u64 {
        self.count_max
    }

    /// Adds a document for `stage`, which may hold `bytes_max`. No key may be a prefix of another.
    pub(super) fn insert(
        &mut self,
        stage: &str,
        key: impl FnOnce() -> Result<Vec<u8>>,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        self.make_room(bytes_max, context)?;
        let is_large =
            self.large_key.is_some() || context.allows_disk_use() && self.is_large(document);
        if is_large || self.large.is_some() {
            let key = self.large_key.clone().map_or_else(key, Ok)?;
            return self.insert_beside_large(key, document, is_large, context);
        }
        self.ranking.insert(key()?, document.into(), context)?;
        if context.allows_disk_use() {
            return Ok(());
        }
        check_memory(stage, self.memory_bytes(), bytes_max)
    }

    /// Inserts a document that is large, or may displace a large one.
    fn insert_beside_large(
        &mut self,
        key: Vec<u8>,
        document: &Document,
        is_large: bool,
        context: &Context,
    ) -> Result<()> {
        let open = || Box::new(LargeDocuments::new(context.mailbox().channel()));
        let (large, number) = (self.large.get_or_insert_with(open), self.ranking.next_number());
        let displaced = match self.ranking.last_if_full() {
            Some((last, _)) if *last <= key[..] => return Ok(()),
            last => last.map(|(_, number)| number),
        };
        if is_large {
            self.large_key = Some(key.clone());
            large.write(document)?;
            self.ranking.insert(key, (&Document::new()).into(), context)?;
            self.large_key = None;
            large.keep_as(number);
        } else {
            self.ranking.insert(key, document.into(), context)?;
        }
        displaced.into_iter().for_each(|number| large.discard(number));
        Ok(())
    }

    /// Whether a document goes to disk by itself. It does not if the limit lets all fit in memory.
    fn is_large(&self, document: &Document) -> bool {
        let bytes = document.byte_len();
        bytes > BLOCK_BYTES_MAX.max(self.bytes_max / LARGE_PART)
            && self.remaining.saturating_mul(bytes as u64) > self.bytes_max as u64 / 2
    }

    /// Sets the memory for the merge, which may differ from that at the last insertion.
    pub(super) fn set_memory_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Writes a run if the memory is used up. [`insert`](Self::insert) also does this.
    pub(super) fn make_room(&mut self, bytes_max: usize, context: &Context) -> Result<()> {
        self.bytes_max = bytes_max;
        let is_full = self.ranking.memory_bytes() > (bytes_max / 2).max(RUN_BYTES_MIN);
        let is_writing = self.disk.as_ref().is_some_and(|disk| disk.writer.is_some());
        if is_writing || is_full && context.allows_disk_use() {
            let disk = self.disk.get_or_insert_with(|| Disk::new(context));
            disk.write_run(&mut self.ranking)?;
        }
        Ok(())
    }

    /// Removes the first document, after the last insertion. Returns it with its key.
    pub(super) fn pop(&mut self, context: &Context) -> Result<Option<Record>> {
        context.charge(ENTRY_STEPS)?;
        if self.first.is_none() {
            self.first = self.next_record(context)?;
        }
        let Some((key, document)) = &mut self.first else {
            *self = Self { count_max: self.count_max, ..Self::smallest(0) };
            return Ok(None);
        };
        let (_, number) = key.split_last_chunk().expect("the ranking has appended a number");
        if let Some(large) = &mut self.large
            && let Some(stored) = large.take(u64::from_be_bytes(*number))?
        {
            *document = stored;
        }
        key.truncate(key.len() - Ranking::SUFFIX_BYTES);
        self.remaining -= 1;
        Ok(self.first.take())
    }

    fn next_record(&mut self, context: &Context) -> Result<Option<Record>> {
        Ok(match &mut self.disk {
            _ if self.remaining == 0 => None,
            None => pop_record(&mut self.ranking),
            Some(disk) => {
                if disk.merger.is_none() && (disk.writer.is_some() || !self.ranking.is_empty()) {
                    disk.write_run(&mut self.ranking)?;
                }
                let record = disk.merge(self.bytes_max / 2)?;
                let bytes = record.as_ref().map_or(0, |(_, document)| document.byte_len());
                context.uninterrupted(0, || context.charge(bytes / COPY_BYTES_PER_STEP))?;
                record
            }
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let disk_bytes = self.disk.as_ref().map_or(0, |disk| {
            disk.runs_bytes
                + disk.writer.as_ref().map_or(0, RunWriter::memory_bytes)
                + disk.merger.as_ref().map_or(0, Merger::memory_bytes)
        });
        let large_bytes = self.large.as_ref().map_or(0, |large| large.memory_bytes());
        self.ranking.memory_bytes() + disk_bytes + large_bytes
    }
}

impl Disk {
    fn new(context: &Context) -> Box<Self> {
        let channel = context.mailbox().channel();
        Box::new(Self { channel, runs: VecDeque::new(), runs_bytes: 0, writer: None, merger: None })
    }

    fn write_run(&mut self, ranking: &mut Ranking) -> Result<()> {
        let writer = self.writer.get_or_insert_default();
        let run = writer.write_all(&mut self.channel, |_| Ok(pop_record(ranking)))?;
        self.add_run(run);
        Ok(())
    }

    fn add_run(&mut self, run: Run) {
        self.runs_bytes += run.memory_bytes();
        self.runs.push_back(run);
        (self.writer, self.merger) = (None, None);
    }

    /// Returns the next record of the last pass, after all earlier passes.
    fn merge(&mut self, bytes_max: usize) -> Result<Option<Record>> {
        loop {
            let Some(merger) = &mut self.merger else {
                self.merger = Some(Merger::new(self.take_runs(bytes_max)));
                continue;
            };
            if self.runs.is_empty() {
                return merger.next(&mut self.channel);
            }
            let writer = self.writer.get_or_insert_default();
            let run = writer.write_all(&mut self.channel, |channel| merger.next(channel))?;
            self.add_run(run);
        }
    }

    /// Removes the oldest runs: as many as can be merged within `bytes_max`, and at least two.
    fn take_runs(&mut self, bytes_max: usize) -> Vec<Run> {
        let mut bytes = 0;
        let fits = |(index, run): &(usize, &Run)| {
            bytes += run.merge_bytes();
            *index < 2 || bytes <= bytes_max
        };
        let count = self.runs.iter().enumerate().take_while(fits).count();
        let runs: Vec<Run> = self.runs.drain(..count).collect();
        self.runs_bytes -= runs.iter().map(Run::memory_bytes).sum::<usize>();
        runs
    }
}

fn pop_record(ranking: &mut Ranking) -> Option<Record> {
    let (key, Value::Document(document)) = ranking.pop_entry()? else {
        unreachable!("a sorter holds only documents");
    };
    Some((key, document))
}
