//! Background tasks of a log directory. All run on its core until the log closes.
//!
//! - [`journal_writer`]: writes and syncs appends
//! - [`journal_files`]: prepares, retains and recycles journal files
//! - [`checkpoint`]: writes the checkpoint of many groups in steps; started on first need
//! - [`flusher`]: moves entries from memory to segments
//! - [`backlog`]: moves large batches from the journal to segments once the disk is quiet
//! - [`retention`]: trims groups by age and size
//! - [`compaction`]: keeps the newest record of each key, and runs [`collections`]
//! - [`trash`]: frees the space of deleted files

mod backlog;
mod checkpoint;
mod collections;
mod compaction;
mod flusher;
pub(crate) mod journal_files;
pub(crate) mod journal_writer;
mod maintenance;
mod oldest_file;
pub(crate) mod retention;
mod trash;

use crate::log_dir::LogDir;
use millpond_runtime::SchedulingClass;
use std::rc::Rc;

/// Starts all tasks.
pub(crate) fn spawn(log_dir: &Rc<LogDir>) {
    log_dir.start("journal writer", SchedulingClass::First, journal_writer::run(log_dir.clone()));
    log_dir.start(
        "journal marker",
        SchedulingClass::Serve,
        journal_writer::run_marker(log_dir.clone()),
    );
    log_dir.start(
        "journal files",
        SchedulingClass::Background,
        journal_files::run(log_dir.clone()),
    );
    log_dir.start("flusher", SchedulingClass::Background, flusher::run(log_dir.clone()));
    log_dir.start("backlog", SchedulingClass::Background, backlog::run(log_dir.clone()));
    log_dir.start("trash", SchedulingClass::Background, trash::run(log_dir.clone()));
    log_dir.start("retention", SchedulingClass::Background, retention::run(log_dir.clone()));
    log_dir.start("log compaction", SchedulingClass::Background, compaction::run(log_dir.clone()));
    log_dir.journal.files.notify_one();
    log_dir.wake_flusher.notify_one();
}
