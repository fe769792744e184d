//! A log of test actions and observations, stored next to the node logs and using the same clock.

use anyhow::{Context, Result};
use std::{fs::File, io::Write, path::Path};

/// A file of timestamped test events.
#[derive(Debug)]
pub(crate) struct Timeline(File);

impl Timeline {
    /// Creates the timeline file in `dir`.
    pub(crate) fn new(dir: &Path) -> Result<Self> {
        let path = dir.join("timeline");
        File::create(&path).map(Self).with_context(|| format!("creating {}", path.display()))
    }

    /// Appends an event with the current time.
    pub(crate) fn record(&self, what: &str) -> Result<()> {
        (&self.0)
            .write_all(format!("{:.6} {what}\n", jiff::Timestamp::now()).as_bytes())
            .context("writing the timeline")
    }
}
