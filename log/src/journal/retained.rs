//! Retained journal files: older files that are kept for their unflushed entries.
//!
//! Recovery does not replay them; it reads their [`super::index`]. Their numbers need not be
//! consecutive, so each file is freed as soon as its own entries are flushed or removed.

use super::{
    Journal,
    file::{JournalFile, journal_path},
    format::FileHeader,
};
use crate::error::Result;
use millpond_runtime::{GroupId, Open, Rt, Runtime};
use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

/// Maximum number of retained files that are kept open.
const OPEN_MAX: usize = 16;

/// A retained file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedFile {
    /// The header in block 0.
    pub header: FileHeader,
    /// The groups that may still have unflushed entries in it.
    pub groups: Vec<GroupId>,
}

/// The retained files of a journal.
pub(crate) struct Retained {
    files: BTreeMap<u64, RetainedFile>,
    bytes: u64,
    /// Recently read files, the most recent one last.
    open: VecDeque<Rc<JournalFile>>,
}

impl Retained {
    pub(crate) fn new(files: Vec<RetainedFile>) -> Self {
        let mut all = Self { files: BTreeMap::new(), bytes: 0, open: VecDeque::new() };
        files.into_iter().for_each(|file| all.insert(file));
        all
    }

    /// Returns the number of files.
    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    /// Returns the length of all files, without their indexes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn insert(&mut self, file: RetainedFile) {
        self.bytes += file.header.file_len;
        self.files.insert(file.header.file_seq, file);
    }

    /// Returns the oldest file before `end` that no group needs any more.
    pub(crate) fn find_free(
        &mut self,
        end: Option<u64>,
        needs_file: impl Fn(GroupId, u64) -> bool,
    ) -> Option<u64> {
        self.files.range_mut(..end.unwrap_or(u64::MAX)).find_map(|(seq, file)| {
            while file.groups.pop_if(|group| !needs_file(*group, *seq)).is_some() {}
            file.groups.is_empty().then_some(*seq)
        })
    }

    /// Removes a file from the list and returns its header.
    pub(crate) fn remove(&mut self, file_seq: u64) -> Option<FileHeader> {
        self.open.retain(|open| open.header.file_seq != file_seq);
        let header = self.files.remove(&file_seq)?.header;
        self.bytes -= header.file_len;
        Some(header)
    }

    /// Keeps a file open as the most recently read one, if it is still retained.
    fn keep_open(&mut self, file: &Rc<JournalFile>) {
        let file_seq = file.header.file_seq;
        self.open.retain(|open| open.header.file_seq != file_seq);
        if self.files.contains_key(&file_seq) {
            self.open.push_back(file.clone());
        }
        if self.open.len() > OPEN_MAX {
            self.open.pop_front();
        }
    }
}

impl Journal {
    /// Turns the oldest live file, whose index is durable, into a retained file.
    pub(crate) fn retain_oldest(&self, groups: Vec<GroupId>) {
        let state = &mut *self.state.borrow_mut();
        let oldest = state.live.pop_front().expect("only the caller removes live files").file;
        state.retained.insert(RetainedFile { header: oldest.header, groups });
        state.stats.files_indexed += 1;
    }

    /// Returns a live or retained file for reading; `None` if it has been freed.
    pub(crate) async fn open(
        &self,
        rt: &Runtime,
        file_seq: u64,
    ) -> Result<Option<Rc<JournalFile>>> {
        let header = {
            let state = self.state.borrow();
            let mut open = state.live.iter().map(|live| &live.file).chain(&state.retained.open);
            if let Some(file) = open.find(|file| file.header.file_seq == file_seq).cloned() {
                drop(state);
                self.state.borrow_mut().retained.keep_open(&file);
                return Ok(Some(file));
            }
            let Some(retained) = state.retained.files.get(&file_seq) else { return Ok(None) };
            retained.header
        };
        let path = journal_path(&self.dir, file_seq);
        let file = Rc::new(JournalFile { header, file: rt.open(&path, Open::Read).await?, path });
        self.state.borrow_mut().retained.keep_open(&file);
        Ok(Some(file))
    }
}
